//! Records keys with a time to live, and their expiry, in the history.

use flotilla_shard::slot_of;

use super::BasicClients;
use crate::check::shard_clock::ExpiringValue;
use crate::clock::{Micros, right_ms};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::history::{Call, KeyReply, OperationId};
use crate::marks::Mark;
use crate::workload::Command;

/// The connection of an expiry, which no client has requested.
const NOBODY: u64 = u64::MAX;
/// One in this many times to live is sent as an absolute time.
const ABSOLUTE_ONE_OF: u64 = 3;

impl BasicClients {
    /// Records that these values may be gone from now on, by their shard's clock.
    pub(crate) fn record_expired(&mut self, expired: Vec<ExpiringValue>, now: Micros) {
        for ExpiringValue { key, value, .. } in expired {
            self.history.invoke(&key, Call::Expire(value), now, NOBODY);
        }
    }

    /// Records that a value with a time to live is about to be written.
    pub(super) fn expect_expiry(
        &mut self,
        cluster: &mut Cluster,
        key: &str,
        value: &[u8],
        lives_ms: u64,
        is_absolute: bool,
    ) {
        self.history.record_ttl(value, lives_ms * 1_000);
        if is_absolute {
            // By a wrong wall clock, the absolute time may have passed already.
            self.history.invoke(key, Call::Expire(value.to_vec()), cluster.now, NOBODY);
            return;
        }
        let (key_name, value) = (key.to_string(), value.to_vec());
        let expiring = ExpiringValue { key: key_name, value, lives_ms };
        if cluster.config.features.has(Feature::Moves) {
            let earliest_ms = right_ms(cluster.now) - cluster.config.wall_error_ms();
            cluster.checkers.shard_clocks.expect_anywhere(earliest_ms, expiring);
        } else {
            cluster.checkers.shard_clocks.expect(slot_of(key.as_bytes()).0, expiring);
        }
    }

    /// Counts a read that finds a key expired.
    pub(super) fn note_expiry(
        &mut self,
        cluster: &mut Cluster,
        id: OperationId,
        key: &str,
        answer: &KeyReply,
    ) {
        if key.starts_with('x') && *answer == KeyReply::Value(None) {
            let mut operations = self.history.operations(id).iter();
            if operations.any(|one| matches!(one.call, Call::Expire(_))) {
                cluster.counters.marks.reach(Mark::Expired);
            }
        }
    }
}

/// Turns some times to live into absolute times, by a correct clock.
pub(super) fn make_expiry_absolute(cluster: &Cluster, command: &mut Command) {
    if let Some(lives_ms) = command.lives_ms
        && lives_ms.is_multiple_of(ABSOLUTE_ONE_OF)
        && !command.has_absolute_expiry()
    {
        command.set_absolute_expiry(right_ms(cluster.now) + lives_ms);
    }
}
