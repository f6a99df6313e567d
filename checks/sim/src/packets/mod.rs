//! The family `packets`: three whole nodes, and a [`schedule`] that decides when each packet
//! arrives, each write is durable and each clock advances. There are no disks and no latencies, and
//! [`judge`] checks the operations against the committed log without a search, so a run takes
//! milliseconds. The family tests the path from a client to the state machine under returning
//! leaders: request queues and their epochs, sessions, and the order of reads and writes.

mod judge;
mod schedule;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

use crate::counters::Counters;
use crate::family;
use crate::features::Features;
use crate::run::{Failure, Report, panic_text};
use crate::trace::{Listener, Trace, mixed};
use world::World;

/// The small worlds per seed, which take about as long as a run of whole machines.
const WORLDS: u64 = 16;
/// Clients of each node.
const CLIENTS: usize = 2;

/// Runs the small worlds of a seed, and sends their traces to `listener`.
pub(crate) fn run(seed: u64, listener: Option<Listener>) -> Result<Report, Failure> {
    let (mut counters, mut digest) = (Counters::default(), 0);
    let listener = listener.map(|listener| Arc::new(Mutex::new(listener)));
    for number in 0..WORLDS {
        let world_seed = mixed(seed.wrapping_mul(WORLDS).wrapping_add(number));
        let mut trace = Trace::new(listener.as_ref().map(|listener| {
            let listener = Arc::clone(listener);
            let trace_line = move |line: &str| listener.lock().expect("no listener panics")(line);
            Box::new(trace_line) as Listener
        }));
        trace.trace_line(|| format!("small world {number}"));
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            schedule::run(World::new(world_seed, CLIENTS, trace))
        }));
        let outcome = outcome.unwrap_or_else(|panic| Err(panic_text(panic.as_ref())));
        let seen = outcome.map_err(|reason| {
            let reason = format!("small world {number}: {reason}");
            Failure { seed, family: family::PACKETS, features: Features::NONE, micros: 0, reason }
        })?;
        digest = mixed(digest ^ seen.digest);
        counters.packet_runs += 1;
        counters.packet_flips += seen.flips;
        counters.packet_operations += seen.operations;
        counters.packet_moments += seen.placed;
    }
    Ok(Report::new(seed, family::PACKETS, digest, counters))
}
