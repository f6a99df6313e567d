//! A lease or a read rests on a round trip that has happened (P6, P19, P37).
//!
//! A read without a quorum is stale only if another leader commits meanwhile, and a lease that is
//! too long only if its holder is cut off at that moment. The [contacts](crate::contacts) show both
//! faults in a healthy cluster.
//!
//! | claim | needs |
//! |---|---|
//! | a leader's read index | bytes that a majority has sent since the read began, or a lease |
//! | a follower's read index | a round trip since the read began |
//! | a follower's read lease | a round trip to the leader, at most a lease before the lease's end |
//! | a leader's read lease, a lease on users | the same with a majority |

use std::collections::BTreeMap;

use flotilla_node::Node;
use flotilla_shard::ShardId;

use super::{Checkers, View};
use crate::clock::{MILLI, Micros, SECOND};
use crate::machine::Process;

/// The lease on users lasts this many election timeouts.
const METADATA_LEASE_TIMEOUTS: u64 = 3;
/// A leader may use its read lease for this long after a replica was last seen with leases on.
const LEASES_LINGER: Micros = SECOND;

/// A read whose index a node has relied on.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConfirmedRead {
    pub(super) shard: ShardId,
    /// The turn in which the read's origin has queued the read.
    pub(super) began: Micros,
    /// Whether the node is the read's origin, and serves the read as a follower.
    pub(super) is_of_follower: bool,
}

/// The last turn in which a replica of each shard had read leases on.
#[derive(Debug, Default)]
pub(super) struct Confirmations(BTreeMap<ShardId, Micros>);

impl Confirmations {
    pub(super) fn observe(&mut self, node: &Node, now: Micros) {
        for (shard, _) in node.members().placements() {
            if node.core(shard).is_some_and(|core| core.configuration().lease > 0) {
                self.0.insert(shard, now);
            }
        }
    }

    fn had_leases(&self, shard: ShardId, since: Micros) -> bool {
        self.0.get(&shard).is_some_and(|seen| seen + LEASES_LINGER >= since)
    }
}

/// Checks a read index of the process on the machine `at`. Returns whether the index was judged.
pub(super) fn check_read(
    checkers: &Checkers,
    at: usize,
    process: &Process,
    read: &ConfirmedRead,
) -> Result<bool, String> {
    let ConfirmedRead { shard, began, is_of_follower } = *read;
    let confirmed = if is_of_follower {
        process.contacts.last_asked()
    } else if checkers.confirmations.had_leases(shard, began) {
        return Ok(false);
    } else {
        let heard = |voters: &Vec<usize>| process.contacts.of_majority(at, voters, |it| it.sent);
        checkers.recent_voters(shard).map(heard).max().unwrap_or(0)
    };
    if confirmed < began {
        return Err(format!(
            "shard {shard}: a read of {began} µs rests on a confirmation of {confirmed} µs"
        ));
    }
    Ok(true)
}

/// Checks the ends of all leases of the process on the machine `at`, and returns their number.
pub(super) fn check_leases(
    view: View<'_>,
    checkers: &Checkers,
    at: usize,
    process: &Process,
) -> Result<u64, String> {
    let mut count = u64::from(check_metadata_lease(view, checkers, at, process)?);
    for shard in checkers.confirmations.0.keys() {
        count += u64::from(check_read_lease(view, checkers, at, process, *shard)?);
    }
    Ok(count)
}

fn check_read_lease(
    view: View<'_>,
    checkers: &Checkers,
    at: usize,
    process: &Process,
    shard: ShardId,
) -> Result<bool, String> {
    let clocks = view.machines[at].clocks;
    let Some(core) = process.node.core(shard) else { return Ok(false) };
    if core.leased_index(clocks.read(view.now).time).is_none() {
        return Ok(false);
    }
    let asked = match checkers.elections.leader_of(shard, core.term()) {
        Some(leader) if leader == at => majority_asked(checkers, at, process, shard).min(view.now),
        Some(leader) => process.contacts.with(leader).asked,
        None => return Err(format!("shard {shard}: a lease is from a term without a leader")),
    };
    let end = clocks.read(asked).time + core.configuration().lease;
    if core.leased_index(end).is_some() {
        return Err(format!("shard {shard}: a read lease outlasts its round trip of {asked} µs"));
    }
    Ok(true)
}

fn check_metadata_lease(
    view: View<'_>,
    checkers: &Checkers,
    at: usize,
    process: &Process,
) -> Result<bool, String> {
    let clocks = view.machines[at].clocks;
    let (_, until) = process.node.users_freshness();
    if until <= clocks.read(view.now).time {
        return Ok(false);
    }
    let options = process.node.options();
    // A node that was told of a tick lets its lease last six of them.
    let lasts_ms = match options.lease_tick_ms {
        Some(tick_ms) => 2 * METADATA_LEASE_TIMEOUTS * tick_ms,
        None => METADATA_LEASE_TIMEOUTS * options.election_timeout_ms,
    };
    // Without shard 0, the majority of a data shard grants the lease.
    let is_backed = checkers.voters.keys().any(|shard| {
        let asked = majority_asked(checkers, at, process, *shard).min(view.now);
        until <= clocks.read(asked).time + lasts_ms * MILLI
    });
    if !is_backed {
        return Err("has a lease on users that outlasts its round trips to a majority".to_owned());
    }
    Ok(true)
}

/// When a process last began round trips to a majority of a shard's voters.
fn majority_asked(checkers: &Checkers, at: usize, process: &Process, shard: ShardId) -> Micros {
    let asked = |voters: &Vec<usize>| process.contacts.of_majority(at, voters, |it| it.asked);
    checkers.recent_voters(shard).map(asked).max().unwrap_or(0)
}
