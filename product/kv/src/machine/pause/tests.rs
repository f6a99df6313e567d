use std::cell::Cell;

use flotilla_shard::{FEATURE_LEVEL, SLOTS, ShardId, Slot, slot_of};

use crate::command::{entry_of, table_version};
use crate::entry::{ChunkHead, ChunkWriter, EntryWriter, Grant, Origin, WHOLE_SHARD};
use crate::execute::event_loop::limit_entry;
use crate::execute::transaction_commands::{Finish, Hold, Locking};
use crate::execute::{compound, take_work};
use crate::level::Gate;
use crate::rare::{self, Branch};
use crate::scope::{Scope, SlotSet};
use crate::scripts::{ScriptCall, ScriptSetting};
use crate::{Answers, ArgsBuf, Machine, TransactionId, WatchCheck};

const ID: TransactionId = TransactionId { node: 1, incarnation: 1, number: 1 };
/// The limit of a node's event loop.
const ELEMENTS: usize = 50_000;

thread_local! {
    /// The reservations that pass before [`pause_when_due`] forces a pause.
    static PASSING: Cell<usize> = const { Cell::new(0) };
}

fn pause_when_due(branch: Branch, is_due: bool) -> bool {
    if branch != Branch::EntryPauses {
        return is_due;
    }
    PASSING.replace(PASSING.get().saturating_sub(1)) == 0
}

/// Commands, each with whether it is joined to the next one.
type Batch = Vec<(ArgsBuf, bool)>;

struct Shard {
    machine: Machine,
    level: u8,
    last_seq: u64,
}

impl Shard {
    fn new(level: u8) -> Self {
        Self { machine: Machine::new(1, &[(Slot(0), Slot(SLOTS - 1))]), level, last_seq: 0 }
    }

    fn with(lines: &[&str]) -> Self {
        let mut shard = Self::new(FEATURE_LEVEL);
        shard.pauses(lines, usize::MAX);
        shard
    }

    /// Applies an entry within a limit, and its rest without one. Returns whether the entry has
    /// paused, and its answers.
    fn apply(&mut self, batches: &[Batch], elements: usize) -> (bool, String) {
        let index = self.machine.applied_index() + 1;
        let mut entry = EntryWriter::new(table_version(self.level), 1_000 * index, None);
        if Gate::MeteredMemory.is_open(self.level) {
            entry.set_grant(Grant { table_bytes_max: 1 << 30, is_final: false });
        }
        for batch in batches {
            entry.push_chunk(&self.encode(batch));
        }
        let entry = entry.finish();
        let mut answers = Answers::default();
        let applied = self.machine.try_apply(index, &entry, elements, |_| true, &mut answers);
        let has_paused = !applied.expect("no checkpoint is named");
        if has_paused {
            self.machine.apply(index, &entry, &mut answers).expect("no checkpoint is named");
        }
        let shown =
            answers.iter().map(|it| format!("{} {}", it.seq, answers.reply(it).escape_ascii()));
        (has_paused, shown.collect::<Vec<_>>().join("\n"))
    }

    fn encode(&mut self, commands: &Batch) -> Vec<u8> {
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled: Some(Vec::new()) };
        let mut batch = ChunkWriter::begin(&head);
        for (command, is_joined) in commands {
            self.last_seq += 1;
            let args = command.as_args();
            let key = entry_of(args).and_then(|spec| spec.keys(args).ok()?.next());
            let slot = key.map_or(WHOLE_SHARD, |(_, key)| slot_of(key).0);
            batch.push(self.last_seq, slot, 0, *is_joined, args);
        }
        batch.finish()
    }

    /// Applies commands as one entry. Returns whether the entry has paused.
    fn pauses(&mut self, lines: &[&str], elements: usize) -> bool {
        let (has_paused, answers) = self.apply(&[batch(lines)], elements);
        assert!(!answers.contains(" -"), "{answers}");
        has_paused
    }

    /// The work that a script would count for a command; `None` above the script's limit.
    fn script_work(&mut self, level: u8, line: &str, elements: usize) -> Option<u64> {
        let slot = Some(slot_of(b"k"));
        let now_ms = self.machine.clock_ms();
        let scope = Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: SlotSet::all() };
        let state = &mut self.machine.state;
        state.set_level(level);
        take_work();
        state
            .write_within(&scope, command(line).as_args(), elements, &mut Vec::new())
            .then(take_work)
    }
}

fn command(line: &str) -> ArgsBuf {
    ArgsBuf::from_slices(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

/// A `&` joins a command to the next one. `HOLD` and `COMMIT` are the steps of one transaction, and
/// `EVAL` is followed by the text of a script.
fn batch(lines: &[&str]) -> Batch {
    let parse = |line: &str| match line {
        "HOLD" => {
            let watch = WatchCheck::default();
            Hold { id: ID, primary: ShardId(1), watch, locking: Locking::Wait }.encode()
        }
        "COMMIT" => Finish { id: ID, is_committed: true, results: None }.encode(),
        _ => line.strip_prefix("EVAL ").map_or_else(
            || command(line),
            |text| ScriptCall::new(text.as_bytes()).to_args_with(&ScriptSetting::default()),
        ),
    };
    lines.iter().map(|line| (parse(line.trim_end_matches(" &")), line.ends_with('&'))).collect()
}

fn numbers(count: usize, form: &str) -> String {
    let each = (0..count).map(|number| form.replace('#', &number.to_string()));
    each.collect::<Vec<_>>().join(" ")
}

/// Entries with each kind of group. Most commands draw random numbers or can't be repeated.
fn history() -> Vec<Vec<Batch>> {
    let fill = format!("SADD s {}", numbers(500, "m#"));
    let script = "EVAL local time = redis.call('TIME') redis.call('INCR', 'n') \
        return {time, math.random(1000), redis.call('SPOP', 's', 2), redis.call('INCR', 'n')}";
    vec![
        vec![batch(&[&fill, "SET gone 1 PX 1", "SPOP s 2"]), batch(&["INCR n", "SPOP s 3"])],
        vec![batch(&["INCR n &", "RPUSH gone a &", "INCR n", "SET a 1"])],
        vec![batch(&["INCR n &", "SPOP s 2 &", "SUNIONSTORE t s t", "SPOP s"])],
        vec![batch(&[script, "INCR n &", script, "SPOP s"])],
        vec![batch(&["HOLD &", "INCR n &", "SPOP s 2 &", "INCR n", "SPOP t 2"])],
        vec![batch(&[script]), batch(&["INCR a &", "INCR a", "INCR n &", "SPOP s 2"])],
        vec![batch(&["COMMIT"]), batch(&["SPOP s 2", "INCR n"])],
        vec![batch(&["SPOP s 2 &", "FLUSHDB &", "INCR n", "INCR n"])],
    ]
}

/// The answers, state hashes and effects of the history, if each entry pauses after so many
/// reservations. Also returns the number of pauses.
fn outcome_of_history(level: u8, passing: usize) -> (Vec<(String, u64, Vec<u8>)>, usize) {
    let mut shard = Shard::new(level);
    shard.machine.state.keyspace.open_backlog(SlotSet::all(), b"", 0);
    let mut pauses = 0;
    let apply = |batches: Vec<Batch>| {
        PASSING.set(passing);
        let (has_paused, answers) = shard.apply(&batches, ELEMENTS);
        pauses += usize::from(has_paused);
        let backlog = shard.machine.state.keyspace.backlog().expect("the backlog is open");
        (answers, shard.machine.state_hash(), backlog.bodies().collect::<Vec<_>>().concat())
    };
    (history().into_iter().map(apply).collect(), pauses)
}

#[test]
fn entry_has_the_same_result_wherever_it_pauses() {
    rare::simulate(Some(pause_when_due), &[]);
    for level in 2..=FEATURE_LEVEL {
        let (expected, pauses) = outcome_of_history(level, usize::MAX);
        assert_eq!(pauses, 0);
        assert!(expected.iter().all(|(answers, ..)| !answers.contains(" -")), "{expected:?}");
        let pauses_at = |passing: &usize| {
            let (outcome, pauses) = outcome_of_history(level, *passing);
            assert_eq!(outcome, expected, "level {level}, after {passing} reservations");
            pauses > 0
        };
        assert!((0..usize::MAX).take_while(pauses_at).count() > 10);
    }
}

#[test]
fn heavy_command_pauses_in_every_kind_of_group() {
    let fill = format!("ZADD k {}", numbers(2_000, "# #"));
    let union = "ZUNIONSTORE k 2 k k";
    let joined = format!("{union} &");
    for lines in [
        &[union][..],
        &[&joined, "INCR n"],
        &["EVAL return redis.call('ZUNIONSTORE', 'k', 2, 'k', 'k')"],
        &["HOLD &", union],
    ] {
        assert!(Shard::with(&[&fill]).pauses(lines, 3_000), "{lines:?}");
        assert!(!Shard::with(&[&fill]).pauses(lines, ELEMENTS), "{lines:?}");
    }
    assert!(Shard::with(&[&fill, "HOLD &", union]).pauses(&["COMMIT"], 3_000));
    assert!(Shard::with(&[&fill, "HOLD &", "ZREM k 1", union]).pauses(&["COMMIT"], 3_000));
}

#[test]
fn work_of_many_commands_adds_up() {
    let document = format!("JSON.SET k $ [{}1]", "1,".repeat(10_000));
    let members = format!("ZADD k {}", numbers(1_000, "1 #"));
    let entry = format!("XADD k 2-0 {}", numbers(2_000, "f# v"));
    for (value, line) in [
        (document.as_str(), "JSON.NUMINCRBY k $[0] 1"),
        (&members, "ZUNION 1 k"),
        (&entry, "XREAD STREAMS k 1-0"),
        ("SETBIT k 8000000 1", "BITOP NOT {k}copy k"),
        ("SETRANGE k 1023999 x", "DELEX k IFDEQ 0123456789abcdef"),
        ("PFADD k a", "PFMERGE k k k"),
    ] {
        for (times, is_heavy) in [(5, false), (500, true)] {
            let lines = [vec![value], vec![line; times]].concat();
            assert_eq!(Shard::with(&[]).pauses(&lines, ELEMENTS), is_heavy, "{times} {line}");
        }
    }
}

#[test]
fn only_the_commands_that_go_through_a_long_string_pause() {
    for (level, line, is_heavy) in [
        (5, "SETRANGE {k}new 999999 x", true),
        (5, "SETRANGE k 999999 y", false),
        (5, "RENAME k {k}new", true),
        (5, "MOVE k 1", true),
        (5, "GETDEL k", true),
        (5, "BITOP NOT {k}new k", true),
        (6, "RENAME k {k}new", false),
        (6, "COPY k {k}new", false),
        (6, "MOVE k 1", false),
    ] {
        let mut shard = Shard::new(level);
        shard.pauses(&["SETRANGE k 999999 x"], usize::MAX);
        assert_eq!(shard.pauses(&[line], 500), is_heavy, "level {level}: {line}");
    }
}

#[test]
fn long_arguments_and_packs_pause() {
    let set = |bytes| format!("SET k {}", "x".repeat(bytes));
    let pauses = |line: &str| Shard::with(&[]).pauses(&[line], 1_000);
    assert!(pauses(&set(300_000)) && !pauses(&set(100_000)));
    assert!(pauses(&format!("SADD k {}", numbers(1_100, "#"))));
    let mut pack = compound::begin(true, 0);
    compound::add(&mut pack, b"k", command("INCR k").as_args());
    assert!(Shard::with(&[]).apply(&[vec![(pack, false)]], ELEMENTS).0);
}

#[test]
fn purge_of_many_fields_pauses() {
    let set = format!("HSETEX k PX 1 FIELDS 5000 {}", numbers(5_000, "# v"));
    let state = &mut Shard::with(&["HSET k lasting v", &set]).machine.state;
    let slot = Some(slot_of(b"k"));
    let scope = Scope { slot, now_ms: 2_000, ttl_clock_ms: 2_000, owned: SlotSet::all() };
    let write = || state.try_write(&scope, command("HSET k f v").as_args(), &mut Vec::new());
    assert!(!limit_entry(1_000, write));
}

#[test]
fn trim_that_removes_entries_one_by_one_pauses_and_is_counted() {
    for (option, read) in [("DELREF", "STREAMS"), ("ACKED", "NOACK STREAMS")] {
        let read = format!("XREADGROUP GROUP g c {read} k >");
        let lines = [vec!["XADD k * f v"; 200], vec!["XGROUP CREATE k g 0", &read]].concat();
        assert!(!Shard::with(&lines).pauses(&["XTRIM k MAXLEN 0"], 2_000));
        let mut shard = Shard::with(&lines);
        assert!(shard.pauses(&[&format!("XTRIM k MAXLEN 0 {option}")], 2_000), "{option}");
        assert!(shard.machine.take_computed() > 200 * 250, "{option}");
    }
}

#[test]
fn long_xread_leaves_the_event_loop() {
    let machine = Shard::with(&["XADD k * f v"; 200]).machine;
    let is_inline = |line| {
        let place = (slot_of(b"k").0, machine.generation(Slot(0)));
        machine.try_read(command(line).as_args(), place, 1, 100, &mut Vec::new()).is_some()
    };
    assert!(!is_inline("XREAD STREAMS k 0"));
    assert!(is_inline("XREAD COUNT 100 STREAMS k 0"));
}

#[test]
fn scripts_count_the_draw_of_randomkey_from_level_5_on() {
    let state = &mut Shard::with(&["SET k v"]).machine.state;
    let work_at = |level| {
        let scope = Scope { slot: None, now_ms: 1, ttl_clock_ms: 1, owned: SlotSet::all() };
        state.set_level(level);
        take_work();
        state.write(&scope, command("RANDOMKEY").as_args(), &mut Vec::new());
        take_work()
    };
    assert_eq!([4, 5].map(work_at), [0, 1_024]);
}

#[test]
fn scripts_count_digests_from_level_5_on() {
    let shard = &mut Shard::with(&["SETRANGE k 1023999 x"]);
    for line in ["DELEX k IFDEQ 0123456789abcdef", "SET k v IFDEQ 0123456789abcdef", "DIGEST k"] {
        assert_eq!(shard.script_work(4, line, ELEMENTS), Some(0), "{line}");
        assert_eq!(shard.script_work(5, line, ELEMENTS), Some(1_000), "{line}");
    }
}

#[test]
fn long_reads_and_claims_of_a_stream_pause_and_scripts_count_them_from_level_5_on() {
    let with_100_pending_and_100_new = |level| {
        let read = ["XGROUP CREATE k g 0", "XREADGROUP GROUP g c COUNT 100 STREAMS k >"];
        Shard { level, ..Shard::with(&[&["XADD k * f v"; 200], &read[..]].concat()) }
    };
    for (line, work) in [
        ("XREAD STREAMS k 0", 200),
        ("XREAD STREAMS k k 0 0", 400),
        ("XREADGROUP GROUP g c STREAMS k >", 1_600),
        ("XREADGROUP GROUP g c STREAMS k 0", 1_600),
        ("XAUTOCLAIM k g d 999999 0", 1_600),
    ] {
        for level in [4, FEATURE_LEVEL] {
            assert!(with_100_pending_and_100_new(level).pauses(&[line], work), "{line}");
            assert!(!with_100_pending_and_100_new(level).pauses(&[line], work + 20), "{line}");
        }
        let shard = &mut with_100_pending_and_100_new(FEATURE_LEVEL);
        assert_eq!(shard.script_work(5, line, work - 1), None, "{line}");
        assert_eq!(shard.script_work(5, line, work), Some(work as u64), "{line}");
        let shard = &mut with_100_pending_and_100_new(FEATURE_LEVEL);
        assert_eq!(shard.script_work(4, line, work - 1), Some(0), "{line}");
    }
}
