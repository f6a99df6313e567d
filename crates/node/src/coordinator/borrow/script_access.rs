//! Key access for scripts that run on this node, on values borrowed from the shards.
//!
//! A script that uses a key that was not borrowed has no effect, and restarts with that key
//! borrowed too ([`super`]).

use std::collections::BTreeSet;

use flotilla_kv::command::Spec;
use flotilla_kv::exclusive::LockedKeys;
use flotilla_kv::scripts::{ScriptAccess, ScriptNotes, Stop};
use flotilla_kv::{Args, ArgsBuf, Keyspace, ShardState};
use flotilla_shard::SlotMap;

use crate::coordinator::compat::KeyspaceQuery;

/// The keys that a script may use.
pub(super) struct BorrowedKeys<'a, 'b> {
    /// The borrowed keys, with their databases.
    pub(super) borrowed: &'a BTreeSet<(u8, &'a [u8])>,
    /// The scripts' whole-keyspace queries and their results.
    pub(super) known: &'a [(ArgsBuf, Vec<u8>)],
    /// The input that the script still lacks.
    pub(super) missing: MissingInput,
    /// Set in an exclusive computation, which lacks no key.
    pub(super) locked: Option<(LockedKeys<'b>, &'b SlotMap)>,
    /// Whether a run ends at the first input that it lacks, since no other limit would end it soon.
    pub(super) stops_at_once: bool,
}

/// Input that scripts need and do not have yet, and the other findings of a run.
#[derive(Debug, Default)]
pub(in crate::coordinator) struct MissingInput {
    /// Keys that were not borrowed, with their databases.
    pub(in crate::coordinator) keys: BTreeSet<(u8, Vec<u8>)>,
    /// The first whole-keyspace query without a result.
    pub(in crate::coordinator) query: Option<KeyspaceQuery>,
    /// Whether a script used a whole-keyspace command that cannot run here, such as `SWAPDB`.
    pub(in crate::coordinator) all_keys: bool,
    /// The limit that has stopped a script, with the error.
    pub(in crate::coordinator) stop: Option<(Stop, Vec<u8>)>,
    /// The scripts' questions to this node, and their denials.
    pub(in crate::coordinator) notes: ScriptNotes,
}

impl MissingInput {
    /// Whether the run counts.
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
            && self.query.is_none()
            && !self.all_keys
            && self.stop.is_none()
            && self.notes.questions.is_empty()
    }
}

impl ScriptAccess for BorrowedKeys<'_, '_> {
    fn answers(&mut self, state: &mut ShardState, args: Args<'_>, out: &mut Vec<u8>) -> bool {
        self.locked.as_mut().is_some_and(|(keys, _)| keys.answers(state, args, out))
    }

    fn guesses(&self) -> Option<usize> {
        let MissingInput { keys, query, all_keys, .. } = &self.missing;
        let has_failed = self.locked.as_ref().is_some_and(|(keys, _)| keys.has_failed());
        (has_failed || !keys.is_empty() || query.is_some() || *all_keys)
            .then_some(if self.stops_at_once { usize::MAX } else { keys.len() })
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

    fn reply_of_all_shards(&mut self, spec: &Spec, args: Args<'_>) -> Option<Vec<u8>> {
        let Some(combine) = spec.merge_of_shards().filter(|_| !spec.is_write()) else {
            self.missing.all_keys = true;
            return None;
        };
        let known = self.known.iter().find(|(asked, _)| asked.as_args() == args);
        if known.is_none() {
            self.missing.query.get_or_insert_with(|| KeyspaceQuery { args: args.into(), combine });
        }
        known.map(|(_, answer)| answer.clone())
    }
}
