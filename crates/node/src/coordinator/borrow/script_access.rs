//! Key access for scripts that run on this node, on values borrowed from the shards.
//!
//! A script that uses a key that was not borrowed has no effect, and restarts with that key
//! borrowed too ([`crate::coordinator::restart`]).
//!
//! Such a run is *void*, but goes on with invented replies, to find more of the missing keys at
//! once. In an *exclusive* call all shards are locked, so a script gets each key when it asks.
//! [`ScriptAccess`] documents the methods.

use std::collections::BTreeSet;

use flotilla_kv::command::Spec;
use flotilla_kv::exclusive::LockedKeys;
use flotilla_kv::scripts::ScriptAccess;
use flotilla_kv::{Args, Keyspace, ShardState};

use crate::coordinator::restart::MissingInput;

/// The keys that a script may use.
pub(super) struct BorrowedKeys<'a, 'b> {
    /// The borrowed keys, with their databases.
    pub(super) borrowed: BTreeSet<(u8, &'a [u8])>,
    /// The input that the script still lacks.
    pub(super) missing: MissingInput,
    /// Set in an exclusive computation, which lacks no key.
    pub(super) locked: Option<LockedKeys<'b>>,
    /// Whether a run ends at the first input that it lacks, since no other limit would end it soon.
    pub(super) stops_at_once: bool,
}

impl ScriptAccess for BorrowedKeys<'_, '_> {
    fn answers(&mut self, state: &mut ShardState, args: Args<'_>, out: &mut Vec<u8>) -> bool {
        self.locked.as_mut().is_some_and(|keys| keys.answers(state, args, out))
    }

    fn guesses(&self) -> Option<usize> {
        let MissingInput { keys, needs_all_keys, .. } = &self.missing;
        let has_failed = self.locked.as_ref().is_some_and(LockedKeys::has_failed);
        let is_void = has_failed || !keys.is_empty() || *needs_all_keys;
        if !is_void {
            return None;
        }
        // A void run goes on to find further keys, until their number is above the runner's limit.
        Some(if self.stops_at_once { usize::MAX } else { keys.len() })
    }

    fn admits(&mut self, _: &Keyspace, database: u8, key: &[u8]) -> bool {
        let is_borrowed = self.locked.is_some() || self.borrowed.contains(&(database, key));
        if !is_borrowed {
            self.missing.keys.insert((database, key.to_vec()));
        }
        is_borrowed
    }

    fn admits_all(&mut self, _: &mut Keyspace) -> bool {
        self.locked.is_some()
    }

    fn reply_of_all_shards(&mut self, _: &Spec, _: Args<'_>) -> Option<Vec<u8>> {
        self.missing.needs_all_keys = true;
        None
    }
}
