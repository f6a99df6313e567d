//! Appends a periodic no-op entry to idle shards.
//!
//! A replica whose snapshot file has become unreadable writes a new snapshot, but only at a higher
//! index than the old one (P11). In an idle shard the index would never rise: one replica after
//! another could lose its snapshot, and the next power loss would destroy the shard.

use flotilla_node_base::facts::Facts;
use flotilla_node_base::options::Options;
use flotilla_raft::Time;

use crate::replicas::Replicas;

/// The timer of the check for idle shards.
#[derive(Debug)]
pub struct IdleCheck {
    at: Time,
}

impl IdleCheck {
    /// Schedules the first check.
    ///
    /// An interval of 0 turns the checks off.
    pub(crate) fn new(options: &Options, now: Time) -> Self {
        let at = match options.idle_entry_ms {
            0 => Time::NEVER,
            every => now + every * 1_000,
        };
        Self { at }
    }

    /// Requests a no-op entry in every shard led here whose log has not grown since the last check.
    pub(crate) fn run_if_due(&mut self, facts: &Facts, replicas: &mut Replicas, now: Time) {
        if now < self.at {
            return;
        }
        *self = Self::new(&facts.options, now);
        for replica in replicas.values_mut() {
            if let Some(lead) = &mut replica.lead {
                lead.request_noop_if_idle(replica.raft.last_index());
            }
        }
    }

    /// The time of the next check.
    pub fn deadline(&self) -> Time {
        self.at
    }
}
