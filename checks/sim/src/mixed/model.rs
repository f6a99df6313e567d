//! The sequential specification: one plain `kv` machine that executes one command at a time.
//!
//! The model has no nodes, shards, locks, Lua, `MULTI` or `WATCH`, and its clock stands still. A
//! [`Data`] holds the keys of one generation as serialized values, so that a search can copy it
//! and go back.

use std::rc::Rc;

use flotilla_kv::command::{PartReply, resolve, split};
use flotilla_kv::scripts::key_in_other_database;
use flotilla_kv::{
    Answers, Args, ArgsBuf, ChunkHead, ChunkWriter, EntryWriter, Machine, Origin, TABLE_VERSION,
    WHOLE_SHARD,
};
use flotilla_resp::Value;
use flotilla_shard::{SLOTS, Slot, slot_of};

use super::arguments::SHORT_LIFE_MAX_MS;
use super::replies::canonical;
use super::{DATABASES, KEYS, KeySet, Keys, Step, members};
use crate::clock::right_ms;
use crate::trace::{digest_of, mixed};

/// The number of cells. A *cell* is a key in a database.
const CELLS: usize = KEYS * DATABASES;
/// The model's clock is an hour before every clock of a run.
const NOW_MS: u64 = right_ms(0) - 3_600_000;

/// A set of cells, one bit each.
pub(crate) type CellSet = u8;

/// The cells of these keys in one database.
pub(crate) fn cells_in(database: u8, keys: KeySet) -> CellSet {
    keys << (KEYS * usize::from(database))
}

/// The cells of these keys in all databases.
pub(crate) fn cells_everywhere(keys: KeySet) -> CellSet {
    cells_in(0, keys) | cells_in(1, keys)
}

/// The cells that a command may read or change.
pub(crate) fn cells_of(step: &Step) -> CellSet {
    let args = step.args.as_args();
    if step.is_of_keyspace() || key_in_other_database(args).is_some() {
        cells_everywhere(step.keys)
    } else {
        cells_in(args.database(), step.keys)
    }
}

/// The value of a cell.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    /// A hash of the other fields.
    pub(crate) digest: u64,
    payload: Vec<u8>,
    /// Unix milliseconds on the model's clock; 0 for never.
    expires_at_ms: u64,
    /// The short times to live in milliseconds: of the key, or of a hash's field.
    pub(crate) lives: Vec<(u64, Option<Vec<u8>>)>,
}

/// The cells that may lose their keys at any moment (P27).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Evictable {
    pub(crate) cells: CellSet,
    /// Whether the other cells may too, if their keys have an expiry.
    pub(crate) has_volatile: bool,
}

impl Evictable {
    /// Whether a cell may lose this value.
    pub(crate) fn has(self, cell: usize, stored: &Stored) -> bool {
        self.cells >> cell & 1 > 0 || (self.has_volatile && stored.expires_at_ms > 0)
    }
}

/// The values of all cells.
pub(crate) type Data = [Option<Rc<Stored>>; CELLS];

/// A machine, and the data that the machine holds at present.
#[derive(Debug)]
pub(crate) struct Model {
    pub(crate) keys: Keys,
    /// Whether wall clocks have jumped ahead, by up to a year.
    pub(crate) has_clock_jumps: bool,
    machine: Machine,
    answers: Answers,
    loaded: Data,
}

impl Model {
    pub(crate) fn new(keys: Keys) -> Self {
        let machine = Machine::new(1, &[(Slot(0), Slot(SLOTS - 1))]);
        Self {
            keys,
            has_clock_jumps: false,
            machine,
            answers: Answers::default(),
            loaded: Data::default(),
        }
    }

    /// The string with which an empty model replies to the last of these commands.
    pub(super) fn last_reply(commands: &[&[&[u8]]]) -> Vec<u8> {
        let mut model = Self::new(Keys::new(0, false));
        let mut reply = Value::Null;
        for words in commands {
            reply = model.ask(0, words);
        }
        reply.as_bytes().expect("the last command replies with a string").to_vec()
    }

    /// Makes these cells of the machine equal to `data`.
    pub(crate) fn load(&mut self, data: &Data, cells: CellSet) {
        for cell in members(cells) {
            if self.loaded[cell] == data[cell] {
                continue;
            }
            let (database, key) = self.place(cell);
            self.ask(database, &[b"DEL", &key]);
            if let Some(stored) = &data[cell] {
                let at = stored.expires_at_ms.to_string();
                let words = [b"RESTORE", &key[..], at.as_bytes(), &stored.payload, b"ABSTTL"];
                let reply = self.ask(database, &words);
                assert_eq!(reply.as_error(), None, "the model restores its own values");
            }
            self.loaded[cell].clone_from(&data[cell]);
        }
    }

    /// Copies these cells from the machine into `data`, after a command that may have changed them.
    pub(crate) fn store(&mut self, data: &mut Data, cells: CellSet) {
        for cell in members(cells) {
            self.loaded[cell] = self.capture(cell).map(Rc::new);
            data[cell].clone_from(&self.loaded[cell]);
        }
    }

    /// Removes a cell's key, or one field of its hash.
    pub(crate) fn expire(&mut self, data: &mut Data, cell: usize, field: Option<&[u8]>) {
        let Some(field) = field else {
            data[cell] = None;
            return;
        };
        let (database, key) = self.place(cell);
        self.load(data, 1 << cell);
        self.ask(database, &[b"HDEL", &key, field]);
        self.store(data, 1 << cell);
    }

    /// Whether the machine holds a key.
    pub(super) fn has(&self, database: u8, key: usize) -> bool {
        self.loaded[usize::from(database) * KEYS + key].is_some()
    }

    /// Executes a command in a database.
    pub(super) fn ask(&mut self, database: u8, words: &[&[u8]]) -> Value {
        let mut args = ArgsBuf::from_slices(words);
        args.set_database(database);
        self.execute(&args)
    }

    /// Executes a command, and returns the reply as a RESP2 client sees it.
    pub(crate) fn execute(&mut self, args: &ArgsBuf) -> Value {
        let args = args.as_args();
        let spec = resolve(args).expect("only known commands reach the model");
        if let Some(error) = spec.argument_error(args) {
            return Value::Error(String::from_utf8_lossy(&error).into_owned());
        }
        let (Ok(None), Some(combine)) = (spec.one_slot(args), spec.combine) else {
            let first = spec.keys(args).ok().and_then(|mut keys| keys.next());
            let slot = first.map_or(WHOLE_SHARD, |(_, key)| slot_of(key).0);
            return canonical(&self.apply(slot, args));
        };
        let parts = split(spec, args).expect("the command has keys");
        let replies: Vec<_> =
            parts.iter().map(|it| self.apply(it.slot.0, it.args.as_args())).collect();
        let each = parts.iter().zip(&replies);
        let each = each.map(|(part, reply)| PartReply { reply, positions: &part.positions });
        let mut reply = Vec::new();
        combine.replies(&each.collect::<Vec<_>>(), &mut reply);
        canonical(&reply)
    }

    fn apply(&mut self, slot: u16, args: Args<'_>) -> Vec<u8> {
        let acked = self.machine.applied_index();
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let unsettled = (acked == 0).then(Vec::new);
        let mut batch =
            ChunkWriter::begin(&ChunkHead { origin, epoch: 1, acked, floor: 0, unsettled });
        batch.push(acked + 1, slot, 0, false, args);
        let mut entry = EntryWriter::new(TABLE_VERSION, NOW_MS, None);
        entry.push_chunk(&batch.finish());
        self.answers.clear();
        let applied = self.machine.apply(acked + 1, &entry.finish(), &mut self.answers);
        applied.expect("the entry names no checkpoint");
        self.answers.bytes().to_vec()
    }

    fn capture(&mut self, cell: usize) -> Option<Stored> {
        let (database, key) = self.place(cell);
        let Value::Bulk(payload) = self.ask(database, &[b"DUMP", &key]) else { return None };
        let expires_at_ms = time_in(&self.ask(database, &[b"PEXPIRETIME", &key]));
        let mut times = vec![(expires_at_ms, None)];
        if let Value::Array(fields) = self.ask(database, &[b"HKEYS", &key]) {
            let fields: Vec<&[u8]> = fields.iter().filter_map(Value::as_bytes).collect();
            let count = fields.len().to_string();
            let words = [&[b"HPEXPIRETIME", &key[..], b"FIELDS", count.as_bytes()], &fields[..]];
            if let Value::Array(replies) = self.ask(database, &words.concat()) {
                times.extend(
                    replies.iter().map(time_in).zip(fields.iter().map(|it| Some(it.to_vec()))),
                );
            }
        }
        times.retain(|(at_ms, _)| (NOW_MS..=NOW_MS + SHORT_LIFE_MAX_MS).contains(at_ms));
        let lives = times.into_iter().map(|(at_ms, field)| (at_ms - NOW_MS, field)).collect();
        let digest = mixed(digest_of(&payload) ^ expires_at_ms);
        Some(Stored { digest, payload, expires_at_ms, lives })
    }

    fn place(&self, cell: usize) -> (u8, Vec<u8>) {
        ((cell / KEYS) as u8, self.keys.names[cell % KEYS].clone())
    }
}

/// The time in a reply of `PEXPIRETIME`; 0 if there is none.
fn time_in(reply: &Value) -> u64 {
    match reply {
        Value::Integer(at_ms) => u64::try_from(*at_ms).unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_without_entries_and_groups_is_restored() {
        let (mut model, mut data) = (Model::new(Keys::new(0, false)), Data::default());
        model.ask(0, &[b"XGROUP", b"CREATE", b"mix:0:a", b"g", b"0", b"MKSTREAM"]);
        model.ask(0, &[b"XGROUP", b"DESTROY", b"mix:0:a", b"g"]);
        model.store(&mut data, 1);
        let mut other = Model::new(Keys::new(0, false));
        other.load(&data, 1);
        assert_eq!(other.ask(0, &[b"EXISTS", b"mix:0:a"]), Value::Integer(1));
    }
}
