//! The commands of Redis 7.0 that turn an earlier state of a stream into the present one.
//!
//! Stream commands use the clock, and some exist only in later versions of Redis. So a Redis
//! replica can't get them as they are. `execute/effects.rs` clones the stream before such a
//! command, and asks this file for the difference afterwards. Clones share their unchanged nodes,
//! so the comparison costs only as much as the change (`tree/differences.rs`). From feature level 6
//! on, `state.rs` adds the changes that these commands can't express.
//!
//! The comparison relies on there being just one command between the two states. For example, a new
//! group has no consumers yet, and a command that removes a consumer changes no other delivery.

use super::commands::{add_entry, claim, set_group, set_head};
use super::id::read;
use super::summed::text;
use super::{Entries, Group, Head, Idempotence, StreamId, StreamTree};
use crate::level::Gate;
use crate::values::Element;
use crate::values::encode::Emit;
use crate::values::serialize::Loss;

/// The consumer that gets the entries that `XNACK` has released, on a server without `XNACK`.
pub(crate) const OWNER_OF_RELEASED: &[u8] = b"released";

impl StreamTree {
    /// Emits the commands for one command's changes to `old`, a clone. Below feature level 6,
    /// returns a change that the commands can't express, other than the consumers' times. `wall_ms`
    /// converts the shard's clock to the time of day.
    pub(crate) fn changes_since(
        &self,
        old: &Self,
        key: &[u8],
        level: u8,
        wall_ms: &dyn Fn(u64) -> u64,
        emit: Emit<'_>,
    ) -> Option<Loss> {
        self.entries.changes_since(&old.entries, key, emit);
        for (name, _) in old.groups().filter(|(name, _)| self.group(name).is_none()) {
            emit(&[b"XGROUP", b"DESTROY", key, name]);
        }
        let producers = [old, self].map(|it| it.idempotence().map(Idempotence::sums));
        let mut loss = (producers[0] != producers[1]).then_some(Loss::Producers);
        for (name, group) in self.groups() {
            let position = |it: &Group| (it.last_id, it.entries_read);
            let Some(old) = old.group(name) else {
                set_group(b"CREATE", [key, name], position(group), emit);
                continue;
            };
            loss = loss.or(self.deliveries_since([old, group], [key, name], level, wall_ms, emit));
            if position(old) != position(group) {
                set_group(b"SETID", [key, name], position(group), emit);
            }
        }
        if Gate::ExactStreamEffects.is_open(level) { None } else { loss }
    }

    /// A state with the groups but without entries, from which `XADD` leads to this one.
    pub(crate) fn without_entries(&self) -> Self {
        let head = Head { entries_added: self.entries.head.entries_added, ..Head::default() };
        Self { entries: Entries { head, ..Entries::default() }, ..self.clone() }
    }

    /// Emits the changes of the consumers and the pending entries of the group `name`. Returns a
    /// loss if an entry was released by `XNACK`.
    fn deliveries_since(
        &self,
        [old, new]: [&Group; 2],
        [key, name]: [&[u8]; 2],
        level: u8,
        wall_ms: &dyn Fn(u64) -> u64,
        emit: Emit<'_>,
    ) -> Option<Loss> {
        let mut has_lost_consumer = false;
        let mut loss = None;
        new.numbers.differences(&old.numbers, &mut |_, consumer, [_, exists]| {
            has_lost_consumer |= !exists;
            let subcommand: &[u8] = if exists { b"CREATECONSUMER" } else { b"DELCONSUMER" };
            emit(&[b"XGROUP", subcommand, key, name, text(consumer)]);
        });
        if has_lost_consumer {
            // `DELCONSUMER` has removed the consumer's pending entries too.
            return None;
        }
        new.pending.tree().differences(old.pending.tree(), &mut |ms, seq, _| {
            let id = id_of(ms, seq);
            let Some(delivery) = new.delivery(id) else {
                return emit(&[b"XACK", key, name, id.to_string().as_bytes()]);
            };
            let owner = new.consumer_at(delivery.consumer).map(|it| it.name);
            if owner.is_none() && Gate::ExactStreamEffects.is_open(level) {
                return;
            }
            loss = loss.or(owner.is_none().then_some(Loss::Releases));
            // A claim of a deleted entry would acknowledge it.
            if self.entries.get(id).is_some() {
                let at_ms = delivery.delivered_ms().map_or(0, wall_ms);
                let owner = owner.unwrap_or(OWNER_OF_RELEASED);
                claim([key, name, owner], id, [at_ms, delivery.count], emit);
            }
        });
        loss
    }
}

impl Entries {
    /// Emits the trim, the additions and the deletions that lead from `old` to these entries.
    fn changes_since(&self, old: &Self, key: &[u8], emit: Emit<'_>) {
        // The old entries before the present first one go with a single `XTRIM`.
        let trimmed = self.first_id().map_or(old.len(), |first| old.position(first));
        let mut kept = old.records.tree().clone();
        // `head` follows the metadata that the receiver has after the commands so far.
        let mut head = old.head;
        if trimmed > 0 {
            kept = kept.split_off(trimmed);
            emit(&[b"XTRIM", key, b"MAXLEN", kept.len().to_string().as_bytes()]);
        }
        self.records.tree().differences(&kept, &mut |ms, seq, _| {
            let id = id_of(ms, seq);
            if let Some(fields) = self.get(id) {
                head =
                    Head { last_id: id, entries_added: head.entries_added.wrapping_add(1), ..head };
                add_entry(key, id, fields, emit);
            } else {
                head.max_deleted_id = head.max_deleted_id.max(id);
                emit(&[b"XDEL", key, id.to_string().as_bytes()]);
            }
        });
        if head != self.head {
            set_head(key, self.head, emit);
        }
    }
}

/// The id of a tree's entry, from its sort word and its key.
pub(super) fn id_of(ms: u64, seq: Element<'_>) -> StreamId {
    let [seq] = read(text(seq)).expect("the key of an entry is a number");
    StreamId { ms, seq }
}
