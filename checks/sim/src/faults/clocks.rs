//! Wall clocks that jump, stand still, or run far ahead.

use crate::cluster::Cluster;
use crate::event::FaultEvent;
use crate::fault::Fault;
use crate::random::Random;

const HOUR_MS: u64 = 3_600_000;
const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

pub(super) fn inject(cluster: &mut Cluster, fault: Fault, at: usize, random: &mut Random) -> bool {
    let skew = cluster.config.skew_ms;
    let (now, lasts) = (cluster.now, cluster.fault_duration_from(random));
    let clocks = &mut cluster.machines[at].clocks;
    if fault == Fault::FrozenClock {
        clocks.frozen_at = Some(now);
        cluster.after(lasts, FaultEvent::ClockResumes { at });
    } else {
        clocks.set_wall(random.between(0, 2 * skew) as i64 - skew as i64);
        return skew > 0;
    }
    true
}

/// Sets the wall clocks of all machines, as on one host, or of a majority ahead. The clocks return
/// together or one by one.
pub(super) fn put_clocks_ahead(cluster: &mut Cluster, first: usize, random: &mut Random) -> bool {
    let (seconds, hours) = (random.between(1_000, 20_000), random.between(1, 9) * HOUR_MS);
    let by_ms = *random.pick(&[seconds, hours, YEAR_MS]);
    let lasts = cluster.fault_duration_from(random);
    let machines = cluster.machines.len();
    let jumping = if random.chance(50) { machines } else { machines / 2 + 1 };
    let apart = if random.chance(50) { 0 } else { lasts / 4 };
    for number in 0..jumping {
        let until = cluster.now + lasts + random.below(apart + 1);
        let clocks = &mut cluster.machines[(first + number) % machines].clocks;
        clocks.jump_ahead(by_ms as i64, until);
    }
    cluster.trace_line(|| format!("{jumping} wall clocks go ahead by {by_ms} ms"));
    true
}
