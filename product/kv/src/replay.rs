//! Replays the commands of an append-only file of Redis on a keyspace of its own.
//!
//! The tools use this to turn such a file into keys that they can import, and the simulator to
//! check the stream of changes. No replica does.
//!
//! No key may expire during a replay: a later command may extend an expiry that is now in the past,
//! and Redis logs the deletion of each key that did expire. So the clock stands at [`START_MS`],
//! and absolute times are stored [`AHEAD_MS`] later. A smaller stored time comes from a relative
//! expiry, and counts from the present.

use std::io::{self, Write};

use flotilla_rdb::Writer;
use flotilla_shard::{FEATURE_LEVEL, SLOTS, Slot, slot_of};

use crate::args::Args;
use crate::command::Spec;
use crate::functions::library_codes;
use crate::keyspace::Entry;
use crate::machine::{FREED_PER_ENTRY, Machine};
use crate::scope::{Scope, SlotSet};
use crate::snapshot::PART_MAX;
use crate::state::ShardState;
use crate::values::Value;
use crate::values::serialize::{Serializer, Server};

/// The time of the clock during a replay: the earliest one.
const START_MS: u64 = 1;
/// About 139 years.
const AHEAD_MS: u64 = 1 << 42;

/// The keys and functions that the commands so far have left.
#[derive(Debug)]
pub struct Replay {
    state: ShardState,
    /// The present, in Unix milliseconds.
    wall_ms: u64,
    reply: Vec<u8>,
}

impl Replay {
    /// The format in which [`Replay::write_to`] loses nothing.
    pub const SERVER: Server = Server::Valkey9;

    /// Creates an empty keyspace; `wall_ms` is the present.
    pub fn new(wall_ms: u64) -> Self {
        let mut state = ShardState::new(0);
        state.set_level(FEATURE_LEVEL);
        state.context.is_replay = true;
        state.keyspace.ahead_ms = AHEAD_MS;
        Self { state, wall_ms, reply: Vec::new() }
    }

    /// Executes a write, and returns its error, if any.
    pub fn apply(&mut self, spec: &Spec, args: Args<'_>) -> Option<&[u8]> {
        let key = spec.keys(args).ok().and_then(|mut keys| keys.next()).map(|(_, key)| key);
        let now_ms = self.state.clock_without_expiry(spec, args, AHEAD_MS + self.wall_ms);
        let slot = key.map(slot_of);
        let scope = Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: SlotSet::all() };
        self.reply.clear();
        self.state.write(&scope, args, &mut self.reply);
        self.state.keyspace.free(FREED_PER_ENTRY);
        self.reply.strip_prefix(b"-").map(<[u8]>::trim_ascii_end)
    }

    /// The memory of the keys, as a shard counts it.
    pub fn memory(&self) -> u64 {
        self.state.keyspace.memory()
    }

    /// The same for one string of this length.
    pub fn string_memory(key: &[u8], length: usize, expires: bool) -> u64 {
        let empty = Entry { value: Value::String(b""), expires_at_ms: expires.then_some(START_MS) };
        empty.memory_bytes(key) + length as u64
    }

    /// Allocates the table of a key's slot, as the key's first write would.
    pub fn touch_slot(&mut self, database: u8, key: &[u8]) {
        let keyspace = &mut self.state.keyspace;
        keyspace.allocate(keyspace.table(slot_of(key), database));
    }

    /// The memory of the slots' tables, without their keys.
    pub fn table_bytes(&self) -> u64 {
        self.state.keyspace.table_bytes()
    }

    /// Passes on a snapshot of the keys, whether expired or not, in chunks for an
    /// [`Audit`](crate::Audit).
    pub fn into_snapshot(self, write: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let empty = Machine::new(self.state.keyspace.hash_seed(), &[(Slot(0), Slot(SLOTS - 1))]);
        let mut machine = Machine { state: self.state, clock_ms: START_MS, ..empty };
        machine.start_snapshot();
        let mut chunk = Vec::new();
        let mut is_complete = false;
        while !is_complete {
            is_complete = machine.walk_snapshot(PART_MAX, &mut chunk).complete;
            write(&chunk)?;
            chunk.clear();
        }
        Ok(())
    }

    /// Adds the functions and keys to a file for [`Replay::SERVER`], whether expired or not.
    pub fn write_to(&self, file: &mut Writer<impl Write>) -> io::Result<()> {
        let wall_ms = |at_ms: u64| {
            at_ms.checked_sub(AHEAD_MS).unwrap_or_else(|| self.wall_ms + at_ms - START_MS)
        };
        write_state(&self.state, &wall_ms, file)
    }
}

impl Machine {
    /// Like [`Replay::write_to`], for a comparison of the table with a replay of its effects.
    pub fn write_to(&self, file: &mut Writer<impl Write>) -> io::Result<()> {
        write_state(&self.state, &|at_ms| at_ms.saturating_sub(self.ahead_ms()).max(1), file)
    }
}

/// Adds all functions and keys to a file. `wall_ms` converts a stored time into a time of day.
fn write_state(
    state: &ShardState,
    wall_ms: &dyn Fn(u64) -> u64,
    file: &mut Writer<impl Write>,
) -> io::Result<()> {
    for code in state.metadata.as_deref().into_iter().flat_map(library_codes) {
        file.functions(code);
    }
    let keyspace = &state.keyspace;
    let mut serializer =
        Serializer::unlimited(Replay::SERVER, keyspace.hasher(), START_MS, wall_ms);
    serializer.has_latest_streams = true;
    let mut body = Vec::new();
    // The visit can't stop, so the keys after an error are skipped.
    let mut outcome = Ok(());
    for database in keyspace.used_databases() {
        keyspace.keys_of_database(database, START_MS, &mut |key| {
            let entry = keyspace.find(keyspace.table(slot_of(key), database), key, START_MS);
            let Some(entry) = entry else { return };
            if outcome.is_err() {
                return;
            }
            body.clear();
            serializer.write(key, entry.value, &mut body).expect("there is no limit");
            outcome = file.key(database.into(), key, entry.expires_at_ms.map(wall_ms), &body);
        });
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::ArgsBuf;
    use crate::command::resolve;
    use crate::feed::{Cursor, Tag, take_item};
    use crate::hashing::hash_words;

    /// Whether the record of an entry at 1,000 s outlasts a record at 2,000 s, in a replay at
    /// `wall_ms`. The default window is 100 s.
    fn keeps_first_record(wall_ms: u64) -> bool {
        let mut replay = Replay::new(wall_ms);
        for command in [
            "XADD s 1000000-0 f v",
            "XIDMPRECORD s p first 1000000-0",
            "XADD s 2000000-0 f v",
            "XIDMPRECORD s p second 2000000-0",
        ] {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let args = ArgsBuf::from_slices(&words);
            let Ok(spec) = resolve(args.as_args()) else { panic!("{command} is rejected") };
            assert_eq!(replay.apply(spec, args.as_args()), None, "{command}");
        }
        let mut file = Writer::new(Vec::new(), Replay::SERVER.version());
        replay.write_to(&mut file).expect("the file is in memory");
        let file = file.finish().expect("the file is in memory");
        file.windows(b"first".len()).any(|bytes| bytes == b"first")
    }

    /// Writes of the stream `s`. Each `?` stands for a small number.
    const STREAM_WRITES: [&str; 21] = [
        "XADD s 1-* f v",
        "XADD s IDMP p? m? * f v",
        "XADD s IDMP p? m? MAXLEN ? * f v",
        "XADD s DELREF IDMP p? m? MAXLEN ? * f v",
        "XCFGSET s IDMP-MAXSIZE ?",
        "XIDMPRECORD s p? m? 1-?",
        "XGROUP CREATE s g 0 MKSTREAM",
        "XGROUP SETID s g 0",
        "XGROUP CREATECONSUMER s g c?",
        "XGROUP DELCONSUMER s g c?",
        "XREADGROUP GROUP g c? COUNT ? STREAMS s >",
        "XREADGROUP GROUP g c? STREAMS s 0",
        "XREADGROUP GROUP g c? CLAIM ? STREAMS s >",
        "XNACK s g FAIL IDS 3 1-? 1-? 1-? FORCE",
        "XNACK s g SILENT IDS 2 1-? 1-?",
        "XCLAIM s g c? 0 1-? 1-?",
        "XAUTOCLAIM s g c? 0 0 COUNT ?",
        "XACK s g 1-?",
        "XDEL s 1-?",
        "XSETSTATE s PENDING g c? 1-? 7 ?",
        "XSETSTATE s RELEASED g 1-? ?",
    ];

    #[test]
    fn effects_repeat_the_whole_state_of_a_stream() {
        let mut state = ShardState::new(0);
        state.set_level(FEATURE_LEVEL);
        let owned = SlotSet::all();
        state.keyspace.open_backlog(owned, b"", 0);
        let mut replay = Replay::new(2_000_000);
        let mut draws = (0..).map(|number| hash_words(number, 0, 0) as usize);
        let mut draw = |end: usize| draws.next().expect("the numbers have no end") % end;
        for index in 1..3_000 {
            let write = match index % 60 {
                0 => "DEL s",
                1..4 => STREAM_WRITES[0],
                _ => STREAM_WRITES[draw(STREAM_WRITES.len())],
            };
            let filled = |byte| if byte == b'?' { b'0' + draw(4) as u8 } else { byte };
            let command: Vec<u8> = write.bytes().map(filled).collect();
            let words: Vec<&[u8]> = command.split(|byte| *byte == b' ').collect();
            let now_ms = 1 + index / 2;
            let scope = Scope { slot: Some(slot_of(b"s")), now_ms, ttl_clock_ms: now_ms, owned };
            state.keyspace.begin_entry(index);
            state.write(&scope, ArgsBuf::from_slices(&words).as_args(), &mut Vec::new());
            state.keyspace.end_entry(now_ms);

            let mut effects = Vec::new();
            let backlog = state.keyspace.backlog().expect("it is open");
            backlog.read(Cursor::in_entry(index, 0), 1 << 20, &mut |it| effects.extend(it));
            let mut rest = &effects[..];
            while let Some((tag, effect)) = take_item(&mut rest) {
                assert_ne!(tag, Tag::Loss);
                if matches!(tag, Tag::Command | Tag::StreamState) {
                    let Ok(spec) = resolve(effect) else { panic!("an effect is rejected") };
                    assert_eq!(replay.apply(spec, effect), None);
                }
            }
            let mut files = [(); 2].map(|()| Writer::new(Vec::new(), Replay::SERVER.version()));
            write_state(&state, &|at_ms| at_ms, &mut files[0]).expect("the file is in memory");
            replay.write_to(&mut files[1]).expect("the file is in memory");
            let [expected, found] = files.map(|file| file.finish().expect("the file is in memory"));
            assert_eq!(found, expected, "write {index}: {}", command.escape_ascii());
        }
    }

    #[test]
    fn replay_of_a_future_id_frees_only_expired_records() {
        assert!(keeps_first_record(1_099_999));
        assert!(!keeps_first_record(1_100_000));
    }
}
