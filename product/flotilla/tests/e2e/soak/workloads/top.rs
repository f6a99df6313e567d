//! An operator who keeps looking at `FLOTILLA TOP`, so that the nodes measure beside all faults.

use flotilla_server::top::Top;

use super::{BALLAST_BYTES, BALLAST_KEYS, Workload};
use crate::soak::ledger::Ledger;
use crate::soak::session::{Outcome, Session, Setback, claim, text};

pub(super) fn workload() -> Workload {
    Workload::new("looks at the load", 10, look)
}

/// Succeeds with a report that shows load, and the ballast at its size. A scan that has met a move
/// of keys may miss some of them, or count them twice.
fn look(session: &mut Session, _: &Ledger) -> Outcome {
    let reply = session.run("FLOTILLA TOP")?;
    let top: Top = serde_json::from_str(text(&reply))
        .map_err(|error| Setback::Wrong(format!("the report is malformed: {error}")))?;
    claim!(!top.nodes.is_empty(), "no node reports its load");
    let Some(ballast) = top.memory.prefixes.iter().find(|it| it.name == "ballast:") else {
        return Err(Setback::Idle);
    };
    let keys = ballast.keys.unwrap_or_default();
    let bytes = keys * BALLAST_BYTES / 2..keys * BALLAST_BYTES * 2;
    claim!(bytes.contains(&ballast.bytes), "the ballast shows as {ballast:?}");
    let is_whole = keys.abs_diff(BALLAST_KEYS) <= BALLAST_KEYS / 10 && !top.commands.is_empty();
    if is_whole { Ok(()) } else { Err(Setback::Idle) }
}
