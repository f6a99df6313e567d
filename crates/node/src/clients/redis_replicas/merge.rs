//! Merges the effects of all shards into one stream, with each transaction in one `MULTI`.
//!
//! A transaction takes the place of its commit in the primary. A secondary applies its part later,
//! but has its keys locked since it prepared. So that part can move forward to any place behind the
//! prepare. Every shard prepares before the commit and finishes after it, so no cycle of shards
//! waits for each other.

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::Args;
use flotilla_kv::feed::Tag;
use flotilla_resp::encode_command;
use flotilla_shard::{META, ShardId};

use crate::small_map::SmallMap;

/// The encoded id of a transaction.
type Id = Vec<u8>;

/// The units that have arrived and are not in the stream yet.
#[derive(Debug, Default)]
pub(super) struct Merge {
    shards: SmallMap<ShardId, Queue>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Queue {
    units: VecDeque<(Unit, Role)>,
    /// The unit whose end has not arrived.
    open: Unit,
    /// The number of each transaction's prepares among `units`.
    prepares: BTreeMap<Id, usize>,
    /// This shard's parts of transactions that other shards have committed.
    finished: BTreeMap<Id, Unit>,
}

#[derive(Debug)]
enum Role {
    Plain,
    Prepared(Id),
    Committed(Id, Vec<ShardId>),
    /// The place of a unit in [`Queue::finished`], which later units must not overtake.
    Finished(Id),
}

/// The commands of a unit, in the Redis protocol.
#[derive(Debug, Default)]
struct Unit {
    /// Commands on keys and one command on whole databases, in turn. Each begins with `SELECT`.
    sections: Vec<Vec<u8>>,
    database: Option<u8>,
    commands: usize,
    bytes: usize,
}

impl Merge {
    /// Adds a shard's next item.
    pub(super) fn push(&mut self, shard: ShardId, tag: Tag, words: Args<'_>) {
        let queue = self.shards.get_or_default(shard);
        self.bytes += words.bytes().len();
        queue.open.bytes += words.bytes().len();
        let id = || words.get(0).unwrap_or_default().to_vec();
        let role = match tag {
            Tag::End => Role::Plain,
            Tag::Prepared => {
                *queue.prepares.entry(id()).or_default() += 1;
                Role::Prepared(id())
            }
            Tag::Committed => {
                let numbers = words.get(1).unwrap_or_default().as_chunks().0.iter();
                let others = numbers.map(|number| ShardId(u32::from_le_bytes(*number)));
                Role::Committed(id(), others.filter(|other| *other != META).collect())
            }
            Tag::Finished => {
                queue.finished.insert(id(), std::mem::take(&mut queue.open));
                Role::Finished(id())
            }
            _ => return queue.open.push(words, tag == Tag::Databases),
        };
        queue.units.push_back((std::mem::take(&mut queue.open), role));
    }

    /// Appends all units that wait for no other shard. Returns whether the others have advanced,
    /// or there are no others.
    pub(super) fn drain(&mut self, out: &mut Vec<u8>) -> bool {
        let mut is_stuck: SmallMap<_, _> =
            self.shards.iter().map(|(shard, it)| (*shard, !it.units.is_empty())).collect();
        while let Some(shard) = { self.shards.keys().copied().find(|it| self.is_ready(*it)) } {
            let parts = self.pop(shard);
            self.bytes -= parts.iter().map(|part| part.bytes).sum::<usize>();
            write_atomically(&parts, out);
            is_stuck.remove(&shard);
        }
        !is_stuck.values().copied().any(|it| it)
    }

    /// The size of the waiting items.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn is_ready(&self, shard: ShardId) -> bool {
        let queue = &self.shards[&shard];
        queue.units.front().is_some_and(|(_, role)| match role {
            Role::Plain | Role::Prepared(_) => true,
            Role::Finished(id) => !queue.finished.contains_key(id),
            Role::Committed(id, others) => others.iter().all(|other| {
                let other = self.shards.get(other);
                other
                    .is_some_and(|it| it.finished.contains_key(id) && !it.prepares.contains_key(id))
            }),
        })
    }

    /// Takes a shard's first unit, and the other parts of its transaction.
    fn pop(&mut self, shard: ShardId) -> Vec<Unit> {
        let queue = self.shards.get_or_default(shard);
        let Some((unit, role)) = queue.units.pop_front() else { return Vec::new() };
        let mut parts = vec![unit];
        match role {
            Role::Plain | Role::Finished(_) => {}
            Role::Prepared(id) => {
                let rest = queue.prepares.remove(&id).filter(|count| *count > 1);
                queue.prepares.extend(rest.map(|count| (id, count - 1)));
            }
            Role::Committed(id, others) => {
                let take = |other| self.shards.get_mut(other)?.finished.remove(&id);
                parts.extend(others.iter().filter_map(take));
            }
        }
        parts
    }
}

impl Unit {
    fn push(&mut self, command: Args<'_>, is_of_databases: bool) {
        let begun = self.sections.len();
        let section = if is_of_databases { begun | 1 } else { begun & !1 };
        if section >= begun {
            self.sections.resize(section + 1, Vec::new());
            self.database = None;
        }
        let (out, database) = (&mut self.sections[section], command.database());
        if self.database.replace(database) != Some(database) {
            encode_command(&[b"SELECT", database.to_string().as_bytes()], out);
        }
        encode_command(&command.iter().collect::<Vec<_>>(), out);
        self.commands += 1;
    }
}

/// Writes the parts of a transaction. Each part has every flush, which must run only once.
fn write_atomically(parts: &[Unit], out: &mut Vec<u8>) {
    let needs_multi = parts.iter().map(|part| part.commands).sum::<usize>() > 1;
    if needs_multi {
        encode_command(&[b"MULTI"], out);
    }
    for section in 0..parts.iter().map(|part| part.sections.len()).max().unwrap_or(0) {
        let of_parts = parts.iter().filter_map(|part| part.sections.get(section));
        for bytes in of_parts.take(if section % 2 == 1 { 1 } else { parts.len() }) {
            out.extend_from_slice(bytes);
        }
    }
    if needs_multi {
        encode_command(&[b"EXEC"], out);
    }
}
