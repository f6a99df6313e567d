//! Keys that have expired by the leader's clock but not by the *applied clock*, the timestamp of
//! the last entry (P9).
//!
//! Only the applied clock decides whether a key has expired. If the leader hid a key by its own
//! clock, the next leader could show that key again. So before the leader answers a read of such a
//! key, it commits a clock entry. Other reads need not wait.

use flotilla_shard::slot_of;

use crate::args::Args;
use crate::command::entry_of;
use crate::keyspace::Keyspace;

/// The keys of a shard that expire after the applied clock and no later than the leader's clock.
#[derive(Debug)]
pub struct Expiring<'a> {
    keyspace: &'a Keyspace,
    /// The applied clock, Unix milliseconds.
    applied_ms: u64,
    /// The leader's reading of the same clock.
    leader_ms: u64,
    /// Whether any key is due by the leader's clock. That key may have expired by the applied clock
    /// already, and only await a purge.
    has_due_key: bool,
    /// The answer for commands without keys, computed lazily: the check visits each slot with keys
    /// that wait to be purged. Commands with keys must not use this answer: the expiry index lists
    /// a hash only under its earliest time, so an unpurged field hides the later times.
    any: Option<bool>,
}

impl<'a> Expiring<'a> {
    pub(crate) fn new(keyspace: &'a Keyspace, applied_ms: u64, leader_ms: u64) -> Self {
        let has_due_key = keyspace.next_expiry_ms().is_some_and(|at| at <= leader_ms);
        Self { keyspace, applied_ms, leader_ms, has_due_key, any: None }
    }

    /// Whether a read touches one of these keys, or a hash with such a field. A command without
    /// keys touches all keys.
    pub fn is_read_by(&mut self, args: Args<'_>) -> bool {
        if !self.has_due_key {
            return false;
        }
        // An unknown or malformed command gets an error, whatever the keys.
        let Some(spec) = entry_of(args) else { return false };
        let keyspace = self.keyspace;
        let applied_ms = self.applied_ms;
        let leader_ms = self.leader_ms;
        if !spec.has_keys() {
            return *self
                .any
                .get_or_insert_with(|| keyspace.expires_between(applied_ms, leader_ms));
        }
        let Ok(mut keys) = spec.keys(args) else { return false };
        keys.any(|(_, key)| {
            let found =
                keyspace.find(keyspace.table(slot_of(key), args.database()), key, applied_ms);
            found.and_then(|found| found.due_ms()).is_some_and(|at| at <= leader_ms)
        })
    }
}
