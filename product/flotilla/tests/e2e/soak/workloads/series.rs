//! A time series whose rule counts its samples in another series.

use super::Workload;
use crate::soak::ledger::Ledger;
use crate::soak::session::{Outcome, Session, claim, elements};

pub(super) fn workload(pauses: u32) -> Workload {
    Workload::new("time series", pauses, step)
}

fn step(session: &mut Session, _: &Ledger) -> Outcome {
    if elements(&session.run("TS.QUERYINDEX soak=counts")?).is_empty() {
        session.transaction(&[
            "TS.CREATE series:raw DUPLICATE_POLICY last",
            "TS.CREATE series:counts LABELS soak counts",
            "TS.CREATERULE series:raw series:counts AGGREGATION count 4",
        ])?;
    }
    session.run(&format!("TS.ADD series:raw {} 1", session.step))?;
    let replies = session.transaction(&[
        "TS.REVRANGE series:raw - + COUNT 3 AGGREGATION count 4",
        "TS.REVRANGE series:counts - + LATEST COUNT 3",
    ])?;
    claim!(replies[0] == replies[1], "a series and its compaction count {replies:?}");
    Ok(())
}
