use flotilla_shard::{SLOTS, ShardId, Slot, slot_of};

use crate::entry::{ChunkHead, ChunkWriter, EntryWriter, Grant, Origin, WHOLE_SHARD};
use crate::execute::transaction_commands::{Finish, Hold, Locking};
use crate::execute::{compound, lending};
use crate::scripts::{ScriptCall, ScriptSetting};
use crate::{Answers, ArgsBuf, Machine, TABLE_VERSION, TransactionId, WatchCheck};

const MIB: u64 = 1 << 20;
const ID: TransactionId = TransactionId { node: 1, incarnation: 1, number: 1 };

/// A machine whose leader has `spare_bytes` for a final grant, and nothing for an ordinary one.
struct Shard {
    machine: Machine,
    last_seq: u64,
    spare_bytes: u64,
    final_grants: usize,
}

impl Shard {
    fn new(spare_bytes: u64) -> Self {
        let machine = Machine::new(1, &[(Slot(0), Slot(SLOTS - 1))]);
        Self { machine, last_seq: 0, spare_bytes, final_grants: 0 }
    }

    /// Applies commands as one batch, and further entries until all have their replies. Returns the
    /// start of each reply.
    fn send(&mut self, commands: &[ArgsBuf], are_joined: bool) -> Vec<String> {
        let batch = self.batch(commands, |at| are_joined && at + 1 < commands.len());
        let mut answers = Answers::default();
        self.apply(Some(&batch), &mut answers);
        while self.machine.has_deferred() {
            self.apply(None, &mut answers);
        }
        let start = |answer| {
            let reply = answers.reply(answer);
            String::from_utf8_lossy(&reply[..reply.len().min(4)]).trim().to_owned()
        };
        answers.iter().map(start).collect()
    }

    /// Encodes commands, of which those at some positions are joined to the next one.
    fn batch(&mut self, commands: &[ArgsBuf], is_joined: impl Fn(usize) -> bool) -> Vec<u8> {
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let unsettled = Some(Vec::new());
        let head = ChunkHead { origin, epoch: 1, acked: self.last_seq, floor: 0, unsettled };
        let mut batch = ChunkWriter::begin(&head);
        for (at, command) in commands.iter().enumerate() {
            self.last_seq += 1;
            let args = command.as_args();
            let spec = crate::command::entry_of(args).expect("the command exists");
            let key = spec.keys(args).ok().and_then(|mut keys| keys.next());
            let slot = key.map_or(WHOLE_SHARD, |(_, key)| slot_of(key).0);
            batch.push(self.last_seq, slot, 0, is_joined(at), args);
        }
        batch.finish()
    }

    fn apply(&mut self, batch: Option<&[u8]>, answers: &mut Answers) {
        let is_final = self.machine.memory_wait().is_some();
        self.final_grants += usize::from(is_final);
        let bytes = if is_final { self.spare_bytes } else { 0 };
        let mut entry = EntryWriter::new(TABLE_VERSION, 1, None);
        entry.set_grant(Grant { table_bytes_max: self.machine.bytes() + bytes, is_final });
        if let Some(batch) = batch {
            entry.push_chunk(batch);
        }
        let index = self.machine.applied_index() + 1;
        self.machine.apply(index, &entry.finish(), answers).expect("no checkpoint is named");
    }

    fn pipeline(&mut self, lines: &[&str]) -> Vec<String> {
        self.send(&commands(lines), false)
    }

    /// Checks that a group gets `OOM`, and changes nothing.
    fn refuses(&mut self, group: &[ArgsBuf]) {
        let before = self.machine.keys_digest();
        assert_eq!(self.send(group, true)[0], "-OOM", "{:?}", group.last());
        assert_eq!(self.machine.keys_digest(), before);
    }

    /// Fills a key by repeating a command, in which `#` stands for a unique text of this length.
    fn fill(&mut self, line: &str, count: usize, bytes: usize) {
        let each =
            (0..count).map(|number| command(&line.replace('#', &format!("{number:x<bytes$}"))));
        self.send(&each.collect::<Vec<_>>(), false);
    }
}

fn command(line: &str) -> ArgsBuf {
    ArgsBuf::from_slices(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

fn commands(lines: &[&str]) -> Vec<ArgsBuf> {
    lines.iter().map(|line| command(line)).collect()
}

fn script(text: &str) -> ArgsBuf {
    ScriptCall::new(text.as_bytes()).to_args_with(&ScriptSetting::default())
}

fn hold() -> ArgsBuf {
    let watch = WatchCheck::default();
    Hold { id: ID, primary: ShardId(2), locking: Locking::Wait, watch }.encode()
}

#[test]
fn filter_that_does_not_fit_is_refused_and_changes_nothing() {
    let mut shard = Shard::new(MIB);
    let lines = [
        ("BF.RESERVE k 0.01 300000000", "-OOM"),
        ("CF.RESERVE k 300000000", "-OOM"),
        ("BF.INSERT k CAPACITY 1 EXPANSION 9000000 ITEMS a b", "-OOM"),
        ("EXISTS k", ":0"),
        ("CF.RESERVE k 256 EXPANSION 32768", "+OK"),
        ("CF.INSERT k ITEMS a a a a a", "-OOM"),
        ("CF.COUNT k a", ":0"),
    ];
    assert_eq!(shard.pipeline(&lines.map(|it| it.0)), lines.map(|it| it.1));
}

#[test]
fn pipelined_commands_run_as_far_as_they_fit() {
    let mut shard = Shard::new(5 * MIB);
    let replies = shard.pipeline(&[
        "SETBIT a 16000000 1",
        "SETBIT b 16000000 1",
        "SETBIT c 16000000 1",
        "EXISTS c",
        "SETBIT a 1 1",
    ]);
    assert_eq!(replies, [":0", ":0", "-OOM", ":0", ":0"]);
    assert_eq!(shard.final_grants, 1);
}

#[test]
fn commands_that_store_a_result_are_metered() {
    let mut shard = Shard::new(0);
    shard.fill("GEOADD k 10 10 #", 100, 10_000);
    for line in [
        "SORT k ALPHA STORE {k}2",
        "GEORADIUS k 10 10 1 km STORE {k}2",
        "GEOSEARCHSTORE {k}2 k FROMLONLAT 10 10 BYRADIUS 1 km",
        "ZUNIONSTORE {k}2 1 k",
    ] {
        shard.refuses(&commands(&[line]));
    }
}

#[test]
fn small_requests_never_wait() {
    let mut shard = Shard::new(0);
    shard.pipeline(&["SETRANGE {k}a 9999 x", "RPUSH l 1 2", "LPOP l 2"]);
    shard.send(&commands(&["COPY {k}a {k}b", "GET {k}b"]), true);
    shard.send(&[script("return #string.rep('x', 1e5)")], false);
    assert_eq!((shard.final_grants, shard.machine.key_count()), (0, 2));
}

#[test]
fn transaction_above_its_grant_changes_nothing() {
    let mut shard = Shard::new(3 * MIB);
    shard.pipeline(&["SETRANGE {k} 999999 x", "SET old 1"]);
    let copies = |count| (0..count).map(|number| command(&format!("COPY {{k}} {{k}}{number}")));
    for first in [command("DEL old"), hold()] {
        shard.refuses(&[first].into_iter().chain(copies(4)).collect::<Vec<_>>());
    }
    shard.refuses(&commands(&["FLUSHALL", "SETRANGE a 1999999 x", "SETRANGE b 1999999 x"]));
    let mut pack = compound::begin(true, 0);
    for key in ["a", "b"] {
        let padding = command(&format!("SETRANGE {key} 1999999 x"));
        compound::add(&mut pack, key.as_bytes(), padding.as_args());
    }
    shard.refuses(&[pack]);
    assert_eq!(shard.send(&copies(2).collect::<Vec<_>>(), true), [":1", ":1"]);
}

#[test]
fn prepare_reserves_memory_for_a_commit_without_a_limit() {
    let mut shard = Shard::new(3 * MIB);
    assert_eq!(shard.send(&[hold(), command("SETRANGE a 1999999 x")], true), ["+OK", ":200"]);
    assert!(shard.machine.key_count() == 0 && shard.machine.memory() >= 2_000_000);
    shard.send(&[Finish { id: ID, is_committed: true, results: None }.encode()], false);
    assert!(shard.machine.key_count() == 1 && shard.machine.memory() < 3 * MIB);
}

#[test]
fn abort_of_a_deferred_prepare_ends_its_wait_for_memory() {
    let mut shard = Shard::new(3 * MIB);
    let abort = Finish { id: ID, is_committed: false, results: None }.encode();
    let batch = shard.batch(&[hold(), command("SETRANGE a 1999999 x"), abort], |at| at == 0);
    shard.apply(Some(&batch), &mut Answers::default());
    assert_eq!((shard.machine.has_deferred(), shard.machine.memory_wait()), (false, None));
}

#[test]
fn loan_needs_memory_for_its_reply() {
    let mut shard = Shard::new(3 * MIB);
    shard.pipeline(&["SETRANGE a 1999999 x"]);
    shard.refuses(&[hold(), lending::request(0, u64::MAX, [&b"a"[..]].into_iter())]);
}

#[test]
fn full_shard_drains_a_queue_only_in_pieces() {
    let mut shard = Shard::new(0);
    shard.fill("RPUSH jobs #", 300, 10_000);
    shard.refuses(&commands(&["LPOP jobs 300"]));
    assert_eq!(shard.pipeline(&["LPOP jobs 150"; 2]), ["*150", "*150"]);
    assert_eq!(shard.machine.key_count(), 0);
}

#[test]
fn full_shard_pops_one_long_element_in_each_entry() {
    for (fill, pop, start) in [
        ("RPUSH k #", "LPOP k", "$500"),
        ("RPUSH k #", "BRPOP k 0", "*2"),
        ("RPUSH k #", "LMOVE k {k}2 LEFT LEFT", "$500"),
        ("SADD k #", "SPOP k", "$500"),
        ("ZADD k 1 #", "ZPOPMIN k", "*2"),
        ("ZADD k 1 #", "BZPOPMAX k 0", "*3"),
    ] {
        let mut shard = Shard::new(0);
        for letter in ["a", "b", "c"] {
            shard.pipeline(&[&fill.replace('#', &letter.repeat(5_000_000))]);
        }
        assert_eq!(shard.pipeline(&[pop; 3]), [start; 3], "{pop}");
        assert_eq!(shard.final_grants, 3, "{pop}");
        shard.pipeline(&[&fill.replace('#', &"a".repeat(13 << 20))]);
        shard.refuses(&commands(&[pop]));
    }
}

#[test]
fn lrem_of_a_long_list_builds_no_second_list() {
    let mut shard = Shard::new(0);
    let elements = format!(" x {}", "y".repeat(2_000)).repeat(3_000);
    shard.pipeline(&[&format!("RPUSH k{elements}")]);
    assert_eq!(shard.pipeline(&["LREM k -2500 x", "LPOS k x RANK -1"]), [":250", ":998"]);
    assert!(!shard.machine.has_garbage());
    let mut twin = Shard::new(0);
    let kept =
        [&elements[..500 * 2_003], &format!(" {}", "y".repeat(2_000)).repeat(2_500)].concat();
    twin.pipeline(&[&format!("RPUSH k{kept}")]);
    assert_eq!(shard.machine.keys_digest(), twin.machine.keys_digest());
}

#[test]
fn listing_of_the_keys_of_sort_needs_memory() {
    let mut shard = Shard::new(0);
    shard.fill("RPUSH k #", 1_000, 10);
    let sort = command(&format!("SORT k BY {}*", "w".repeat(10_000)));
    let state = &mut shard.machine.state;
    state.limit_memory(MIB);
    assert_eq!(crate::scripts::pattern_keys(state, sort.as_args(), 1, usize::MAX), None);
    assert!(state.has_exceeded_memory());
}

#[test]
fn library_that_builds_much_while_it_loads_is_refused() {
    let load = |doublings: usize| {
        let code = format!(
            "#!lua name=l\nlocal s = 'x' for i = 1, {doublings} do s = s .. s end \
             redis.register_function('f', function() return #s end)"
        );
        [ArgsBuf::from_slices(&[b"FUNCTION", b"LOAD", code.as_bytes()])]
    };
    let mut shard = Shard::new(0);
    assert_eq!(shard.send(&load(25), false), ["-OOM"]);
    assert_eq!(shard.send(&load(22), false), ["$1"]);
}

#[test]
fn script_is_limited_by_its_heap_its_reply_and_its_data() {
    let mut shard = Shard::new(12 * MIB);
    for text in [
        "redis.call('SET', 'a', 1) return #string.rep('x', 4e8)",
        "return pcall(string.rep, 'x', 4e8)",
        "return string.rep('x', 3e6)",
        "local s = string.rep('x', 1e6) for i = 1, 20 do redis.pcall('SET', i, s) end",
        "local s = string.rep('x', 1e6) for i = 1, 20 do redis.call('PUBLISH', 'c', s) end",
    ] {
        shard.refuses(&[script(text)]);
    }
    let rewrites = "local s = string.rep('x', 1e6) for i = 1, 20 do redis.call('SET', 'a', s) end";
    shard.send(&[script(rewrites)], false);
    assert_eq!(shard.machine.key_count(), 1);
}

#[test]
fn deleted_values_count_until_the_script_ends() {
    let mut shard = Shard::new(0);
    let lines: Vec<_> = (0..10).map(|key| format!("SET {key} {}", "x".repeat(1 << 20))).collect();
    shard.pipeline(&lines.iter().map(String::as_str).collect::<Vec<_>>());
    let replace = "local s = string.rep('y', 2^20) for i = 0, 9 do redis.call('SET', i, s) end";
    shard.refuses(&[script(replace)]);
    shard.send(&[script("for i = 0, 9 do redis.call('DEL', i) end")], false);
    assert_eq!(shard.machine.key_count(), 0);
}

#[test]
fn old_versions_count_against_the_later_requests_of_their_entry() {
    let mut shard = Shard::new(100 * MIB);
    shard.fill("HSET h # value", 20_000, 100);
    shard.send(&[script("for i = 1, 1000 do redis.call('HSET', 'h', i, 'v') end")], false);
    assert!(shard.machine.state.context.meter.held_bytes > MIB);
}

#[test]
fn script_frees_the_old_version_of_its_hash() {
    let mut shard = Shard::new(100 * MIB);
    shard.fill("HSET h # value", 5_000, 100);
    shard.send(&[script("for i = 1, 1000 do redis.call('HSET', 'h', i, 'v') end")], false);
    assert!(!shard.machine.has_garbage());
}
