//! A runaway stream in a database with a quota. All other workloads must get no `OOM`.

use super::Workload;
use crate::soak::ledger::Ledger;
use crate::soak::session::{Outcome, Session, Setback, claim, number, text};

/// The quota of database 4, and the size of the stream's entries, bytes.
const QUOTA: i64 = 6_000;
const ENTRY_BYTES: i64 = 2_000;
/// The entries beyond the quota that nodes may take until they learn of the stream's size.
const LATE_ENTRIES_MAX: i64 = 10;

pub(super) fn workload() -> Workload {
    Workload::new("writes beyond a quota", 1, run_away)
}

pub(in crate::soak) fn prepare(session: &mut Session) -> Outcome {
    session.run(&format!("FLOTILLA QUOTA 4 {QUOTA}")).map(drop)
}

/// Checks that a cluster has the quota, also one that is restored from a backup.
pub(in crate::soak) fn check_setting(session: &mut Session) -> Outcome {
    let info = session.run("INFO memory")?;
    claim!(text(&info).contains(&format!("quota_db4:quota={QUOTA},")), "the quota is lost");
    Ok(())
}

/// Adds an entry to the stream. Succeeds if the quota refuses that, and may then trim the stream.
fn run_away(session: &mut Session, _: &Ledger) -> Outcome {
    let value = "x".repeat(ENTRY_BYTES as usize);
    session.run("SELECT 4")?;
    let reply = session.exchange(&[vec!["XADD", "runaway", "*", "field", &value]])?.remove(0);
    if reply.as_error().is_some_and(|error| error.contains("The database 4 has")) {
        if session.random.chance(30) {
            session.run("XTRIM runaway MAXLEN 0")?;
        }
        return Ok(());
    }
    session.judge(reply)?;
    let entries = number(&session.run("XLEN runaway")?)?;
    claim!(entries <= QUOTA / ENTRY_BYTES + LATE_ENTRIES_MAX, "the quota takes {entries} entries");
    Err(Setback::Idle)
}
