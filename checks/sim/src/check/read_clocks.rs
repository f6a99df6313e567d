//! A read outside the log goes by the present time (P9).
//!
//! The clock of a read decides which keys have expired, and a node only estimates that clock. The
//! bounds of an honest estimate follow from the simulator's records: the wall clocks that it has
//! set, their drift, and the longest delay of any bytes with a reading.

use flotilla_node::Inspection;
use flotilla_shard::ShardId;

use super::{Checkers, View, shard_clock};
use crate::clock::{MILLI, Micros};
use crate::counters::Counters;
use crate::fault::Fault;

/// A served read of a table in which keys expire.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimedRead {
    pub(super) shard: ShardId,
    /// The turn in which the read has arrived at its first node.
    pub(super) began: Micros,
    /// The shard's time, as the serving replica knows it.
    pub(super) clock_ms: u64,
    pub(super) source: ClockSource,
}

/// The node that has estimated the clock of a read.
#[derive(Clone, Copy, Debug)]
pub(super) enum ClockSource {
    /// The leader, which has served the read.
    Leader,
    /// A leader, for the follower that has served the read.
    Peer,
    /// A lease holder, whose table has this clock and this lead over the wall clocks.
    Holder { applied_ms: u64, ahead_ms: u64 },
}

/// Checks the clock of a read that the machine `at` has served.
pub(super) fn check(
    view: View<'_>,
    checkers: &Checkers,
    at: usize,
    read: &TimedRead,
    counters: &mut Counters,
) -> Result<(), String> {
    let TimedRead { shard, clock_ms, source, .. } = *read;
    // The network may release a held message at any later time, as if it were new.
    if counters.fault(Fault::Overtake) > 0 {
        return Ok(());
    }
    counters.read_clocks_checked += 1;
    let mut earliest_ms = earliest_ms(view, checkers, at, read);
    if let ClockSource::Holder { applied_ms, ahead_ms } = source {
        counters.leased_clocks_checked += 1;
        earliest_ms += ahead_ms;
        let latest_ms = latest_ms(view, checkers, at, shard, ahead_ms, counters).max(applied_ms);
        if clock_ms > latest_ms {
            let lead_ms = clock_ms - latest_ms;
            return Err(format!("shard {shard}: a leased read's clock is {lead_ms} ms too fast"));
        }
    }
    if clock_ms < earliest_ms {
        let lag_ms = earliest_ms - clock_ms;
        return Err(format!("shard {shard}: a read's clock is {lag_ms} ms too slow ({source:?})"));
    }
    Ok(())
}

/// The lowest median of a quorum's wall clocks that a node can have estimated for a read.
fn earliest_ms(view: View<'_>, checkers: &Checkers, at: usize, read: &TimedRead) -> u64 {
    let earliest =
        |voter: &usize| view.machines[*voter].clocks.earliest_ms(read.began, view.config.drift_ppm);
    let median = |voters: &Vec<usize>| lowest_median_ms(voters.iter().map(earliest).collect());
    let median_ms = checkers.recent_voters(read.shard).map(median).min().unwrap_or(0);
    let frozen_ms = view.config.wall_error_ms() - view.config.skew_ms;
    let delay = match read.source {
        ClockSource::Peer => (0..view.machines.len()).map(|any| delay_max(view, any)).max(),
        ClockSource::Leader | ClockSource::Holder { .. } => Some(delay_max(view, at)),
    };
    // The estimating node rounds its own clock too.
    let delay_ms = delay.unwrap_or(0).div_ceil(MILLI) + 1;
    median_ms.saturating_sub(frozen_ms + delay_ms)
}

/// The longest delay of the bytes that a machine's process has read; unknown once that has ended.
fn delay_max(view: View<'_>, at: usize) -> Micros {
    let process = view.machines[at].process.as_ref();
    process.map_or(Micros::MAX, |process| process.contacts.delay_max())
}

/// The latest time that a holder's estimate may show.
fn latest_ms(
    view: View<'_>,
    checkers: &Checkers,
    at: usize,
    shard: ShardId,
    ahead_ms: u64,
    counters: &Counters,
) -> u64 {
    let mut replicas = view.machines[at].process.iter().flat_map(|it| it.node.inspect());
    let Some(replica) = replicas.find(|it| it.shard == shard) else { return u64::MAX };
    shard_clock::furthest_ms(view, checkers, counters, &Inspection { ahead_ms, ..replica })
        // The check of the shard's clock reports a lead without a cause.
        .unwrap_or(u64::MAX)
}

/// The lowest possible lower median of at least a quorum of these clocks.
fn lowest_median_ms(mut voters: Vec<u64>) -> u64 {
    voters.sort_unstable();
    let quorum = voters.len() / 2 + 1;
    voters.get((quorum - 1) / 2).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_clock_of_five_does_not_lower_the_median() {
        assert_eq!(lowest_median_ms(vec![7]), 7);
        assert_eq!(lowest_median_ms(vec![70, 3, 80]), 3, "the lower one of two known clocks");
        assert_eq!(lowest_median_ms(vec![70, 3, 80, 90, 75]), 70);
    }
}
