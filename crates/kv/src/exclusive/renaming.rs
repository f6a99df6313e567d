//! `RENAME`, `COPY` and `MOVE` with a large value, which stays in its shard.
//!
//! The temporary keyspace runs such a command on *stand-ins*: empty strings under the names of the
//! large values. That gives the reply, and makes listings show the new name. Later commands on the
//! new name reach the value at its origin, and the commit repeats the command there.

use flotilla_resp::encode;
use flotilla_shard::slot_of;

use super::{Key, Local, LockedKeys};
use crate::args::{Args, ArgsBuf};
use crate::command::{Role, Spec};
use crate::limits::MAX_REPLY_BYTES;
use crate::state::ShardState;

/// A smaller value is not worth a move of its key.
const GATHERED_BYTES_MIN: u64 = MAX_REPLY_BYTES as u64 / 16;
/// A longer `COPY` names several databases, so its target is unknown.
const WORDS_MAX: usize = 6;

impl LockedKeys<'_> {
    /// The keys of the largest value that the call has sent from one shard to another. A call that
    /// was too large may succeed once one shard has both keys.
    pub fn keys_to_gather(&self) -> Vec<Key> {
        self.largest_sent.iter().flat_map(|(_, keys)| keys.clone()).collect()
    }

    /// Answers a command that gives the value of its first key to its last key, unless the node
    /// needs that value.
    pub(super) fn rename(
        &mut self,
        state: &mut ShardState,
        (spec, args): (&Spec, Args<'_>),
        keys: &[Key],
        out: &mut Vec<u8>,
    ) -> Option<bool> {
        let (from, to) = (keys.first()?, keys.last()?);
        if args.len() > WORDS_MAX || !(self.is_large(from) || self.is_large(to)) {
            return Some(false);
        }
        let Some(large) = self.databases[usize::from(from.0)].large.get(&from.1).cloned() else {
            return self.replace_large(state, args, [from, to], out);
        };
        // No shard can repeat a command whose other key it lacks.
        if self.map.owner_of(&from.1) != self.map.owner_of(&to.1) {
            let pair = (large.bytes >= GATHERED_BYTES_MIN).then(|| [from.clone(), to.clone()]);
            self.largest_sent = self.largest_sent.take().max(pair.map(|pair| (large.bytes, pair)));
            self.fetch_large(state, std::slice::from_ref(from))?;
            return self.rename(state, (spec, args), keys, out);
        }
        self.add_stand_in(state, from);
        self.add_stand_in(state, to);
        // The shard announces the change when it repeats the command.
        let mut quiet = ArgsBuf::from(args);
        quiet.set_quiet();
        let reply = self.run(state, quiet.as_args());
        if has_succeeded(&reply) && from != to {
            self.discard_changes(state, to)?;
            self.add_write(args.into())?;
            if spec.role != Role::Copy {
                self.databases[usize::from(from.0)].large.remove(&from.1);
            }
            let known = &mut self.databases[usize::from(to.0)];
            known.large.insert(to.1.clone(), large.renamed(&to.1));
            known.local.entry(to.1.clone()).or_insert(Local::kept(false)).may_drop = false;
        }
        out.extend(reply);
        Some(true)
    }

    /// Answers a command whose source is local, without fetching the large target.
    fn replace_large(
        &mut self,
        state: &mut ShardState,
        args: Args<'_>,
        [from, to]: [&Key; 2],
        out: &mut Vec<u8>,
    ) -> Option<bool> {
        self.name(state, from.clone())?;
        self.add_stand_in(state, to);
        let reply = self.run(state, args);
        if has_succeeded(&reply) {
            self.databases[usize::from(to.0)].large.remove(&to.1);
            // The old value's hash is unknown. With a made-up one, the commit writes the key.
            self.named.insert(to.clone(), Some(0));
        }
        out.extend(reply);
        Some(true)
    }

    pub(super) fn add_stand_in(&mut self, state: &mut ShardState, (database, key): &Key) {
        let known = &mut self.databases[usize::from(*database)];
        if known.large.contains_key(key) && !known.local.contains_key(key) {
            known.add_local(key, Local::kept(true));
            state.keyspace.set(state.keyspace.table(slot_of(key), *database), key, b"", None);
        }
    }

    /// Drops the call's changes of a key that is overwritten. The shard may still have a value
    /// there, which would stop a `RENAMENX`.
    fn discard_changes(&mut self, state: &mut ShardState, key: &Key) -> Option<()> {
        if self.named.remove(key).is_none() {
            return Some(());
        }
        let awaited = state.keyspace.awaited_key(slot_of(&key.1), key.0, &key.1);
        state.keyspace.set_awaited(awaited, false);
        let mut delete = ArgsBuf::from_slices(&[b"DEL", &key.1]);
        delete.set_database(key.0);
        delete.set_quiet();
        self.add_write(delete)
    }

    /// Fetches the values behind a database's stand-ins, whose types are wrong.
    pub(super) fn replace_stand_ins(&mut self, state: &mut ShardState, database: u8) -> Option<()> {
        let known = &self.databases[usize::from(database)];
        let keys = known.large.keys().filter(|key| known.local.contains_key(*key));
        let keys: Vec<Key> = keys.map(|key| (database, key.clone())).collect();
        self.fetch_large(state, &keys)
    }
}

fn has_succeeded(reply: &[u8]) -> bool {
    reply == encode::OK || reply == b":1\r\n"
}
