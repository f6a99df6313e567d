//! Encodes the merged units: as commands for a Redis replica, or as items for Flotilla's readers.
//!
//! A unit is a sequence of tagged *items* (`kv/feed.rs`). A transaction over several shards has one
//! part in each, and `merge.rs` passes all parts together. An [`Output`] collects the units of one
//! step (`stream.rs`).
//!
//! # Invariants
//! - A unit stays atomic: in `MULTI` for a Redis replica, and with one `End` for the other readers.
//! - The bytes of a step depend on no earlier step, so each step begins with its own `SELECT`. A
//!   node that continues another node's stream then computes the same offsets.

use flotilla_kv::changes::numbers_item;
use flotilla_kv::feed::{Tag, push_args, push_item, take_item};
use flotilla_kv::{Args, Loss, StreamStateEffect};
use flotilla_rdb::shown;
use flotilla_resp::{encode, encode_command};
use flotilla_shard::ShardId;
use smallvec::SmallVec;

use super::format::CommandSet;
use super::losses::KeyLoss;
use super::slots::{Part, ReplicaSlots};

/// The result of one step of a stream.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) out: Output,
    /// False if all units of some shard still wait for another shard.
    pub(super) has_advanced: bool,
}

/// The bytes of one step of a stream. They depend on no earlier step.
#[derive(Debug, Default)]
pub(super) struct Output {
    /// The commands of a Redis replica; `None` for Flotilla's readers.
    commands: Option<CommandSet>,
    /// Whether the reader may see the users, with their password hashes.
    pub(super) shows_settings: bool,
    /// The slots of a Redis replica that does not get all.
    pub(super) filter: Option<ReplicaSlots>,
    /// Describes a change of these slots that no command can express. The step must then not be
    /// sent.
    pub(super) untold_change: Option<String>,
    pub(super) bytes: Vec<u8>,
    /// The properties that the step has left out. If one changes data, the step must not be sent.
    pub(super) losses: Vec<KeyLoss>,
    /// The number of commands so far, while the step's units share one `MULTI`.
    atomic_commands: Option<usize>,
    /// The database of the last `SELECT` in this step.
    database: Option<u8>,
    /// The shard and the entry of the last unit.
    origin: Option<(ShardId, u64)>,
}

impl Output {
    pub(super) fn new(commands: Option<CommandSet>) -> Self {
        Self { commands, ..Self::default() }
    }

    /// Writes a unit, given as its part in each shard. The entry `index` of `shard` committed it.
    pub(super) fn unit(&mut self, shard: ShardId, index: u64, parts: &[&[u8]]) {
        if let Some(known) = self.commands {
            return self.commands(parts, known);
        }
        // A restore needs the origin in order to skip the changes that its base backup has.
        if self.origin != Some((shard, index)) {
            self.origin = Some((shard, index));
            numbers_item([index, shard.0.into()], &mut self.bytes);
        }
        if let [only] = parts {
            if only.first() == Some(&(Tag::Settings as u8)) && !self.shows_settings {
                // The unit stays, so that all readers give a change the same id.
                push_item(Tag::Settings, 0, &[b""], &mut self.bytes);
                return push_item(Tag::End, 0, &[b""], &mut self.bytes);
            }
            return self.bytes.extend_from_slice(only);
        }
        // The parts become one unit, without the items that end each part.
        each_item(parts, |tag, words| push_args(tag, words, &mut self.bytes));
        push_item(Tag::End, 0, &[b""], &mut self.bytes);
    }

    /// Writes a unit for a Redis replica. `MULTI` keeps several commands atomic.
    fn commands(&mut self, parts: &[&[u8]], known: CommandSet) {
        let start = self.bytes.len();
        let mut count = 0;
        each_item(parts, |tag, words| count += self.effect(tag, words, known));
        match &mut self.atomic_commands {
            Some(total) => *total += count,
            None if count > 1 => self.enclose(start),
            None => {}
        }
    }

    /// Puts all commands that `write` writes for a Redis replica into one `MULTI`.
    pub(super) fn atomically<T>(&mut self, write: impl FnOnce(&mut Self) -> T) -> T {
        let start = self.bytes.len();
        self.atomic_commands = Some(0);
        let result = write(self);
        if self.atomic_commands.take() > Some(1) {
            self.enclose(start);
        }
        result
    }

    /// Makes the commands from `start` on a transaction.
    fn enclose(&mut self, start: usize) {
        self.bytes.splice(start..start, *b"*1\r\n$5\r\nMULTI\r\n");
        encode_command(&[b"EXEC"], &mut self.bytes);
    }

    /// Writes an effect, or notes its loss. Returns the number of commands.
    fn effect(&mut self, tag: Tag, words: Args<'_>, known: CommandSet) -> usize {
        let (needed, loss) = match tag {
            // A Redis replica gets no users and settings, and of a shard's flush only the `DEL`s.
            Tag::Settings | Tag::ShardFlush => return 0,
            Tag::Loss => {
                self.losses.extend(KeyLoss::of_item(words).filter(|it| self.has_key(&it.key)));
                return 0;
            }
            Tag::FieldExpiry => (CommandSet::Redis74, Some(Loss::FieldExpiry)),
            Tag::StreamState => match StreamStateEffect::of(words) {
                StreamStateEffect::Command(loss) => (CommandSet::Redis88, Some(loss)),
                StreamStateEffect::Inexpressible(loss) => (CommandSet::Flotilla, Some(loss)),
                StreamStateEffect::Counters => (CommandSet::Flotilla, None),
                // No replica gets these, so an empty read is no write for a cut-over.
                StreamStateEffect::Times => return 0,
            },
            _ => (CommandSet::Redis7, None),
        };
        if known >= needed {
            return self.filtered_command(words);
        }
        let key = words.first().unwrap_or_default();
        if let Some(loss) = loss.filter(|_| self.has_key(key)) {
            self.losses.push(KeyLoss { database: words.database(), key: key.into(), loss });
        }
        0
    }

    /// Writes the replica's part of an effect, and returns the number of commands, without
    /// `SELECT`.
    fn filtered_command(&mut self, words: Args<'_>) -> usize {
        match self.filter.as_ref().map_or(Part::Whole, |slots| slots.part_of(words)) {
            Part::Whole => {
                self.command(words);
                1
            }
            Part::Commands(commands) => {
                for command in &commands {
                    self.command(command.as_args());
                }
                commands.len()
            }
            Part::Inseparable(key) => {
                let key = shown(key);
                self.untold_change =
                    Some(format!("has joined the key {key} with a key of another primary"));
                0
            }
            Part::Swap => {
                self.untold_change = Some("has swapped two databases".to_owned());
                0
            }
        }
    }

    /// Writes a command, after a `SELECT` if its database is not the current one.
    fn command(&mut self, words: Args<'_>) {
        let out = &mut self.bytes;
        let database = words.database();
        if self.database.replace(database) != Some(database) {
            encode_command(&[b"SELECT", database.to_string().as_bytes()], out);
        }
        encode::array_header(out, words.len());
        words.iter().for_each(|word| encode::bulk(out, word));
    }

    /// Whether the replica gets this key.
    fn has_key(&self, key: &[u8]) -> bool {
        self.filter.as_ref().is_none_or(|slots| slots.has_key(key))
    }
}

/// Visits the effects of a transaction's parts. Each part has every flush, which must run only
/// once: a second flush would remove another shard's later writes.
fn each_item<'a>(parts: &[&'a [u8]], mut visit: impl FnMut(Tag, Args<'a>)) {
    let mut rests: SmallVec<&[u8], 4> = parts.into();
    loop {
        // Each round takes all parts up to their next flush, and then that flush once.
        let mut flush = None;
        for rest in &mut rests {
            while let Some((tag, words)) = take_item(rest).filter(|(tag, _)| !tag.ends_unit()) {
                if tag == Tag::Databases {
                    flush = Some(words);
                    break;
                }
                visit(tag, words);
            }
        }
        let Some(flush) = flush else { return };
        visit(Tag::Databases, flush);
    }
}
