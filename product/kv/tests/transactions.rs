//! A shard's part in transactions over several shards (P16).

mod lines;

use std::path::Path;

use flotilla_kv::cache_settings::{CacheSettings, Policy};
use flotilla_kv::command::{Spec, resolve, table_version};
use flotilla_kv::eviction::{Choice, Evictor};
use flotilla_kv::execute::home_call::HomeCall;
use flotilla_kv::execute::read_batch;
use flotilla_kv::rare::{Limit, simulate};
use flotilla_kv::scripts::ScriptCall;
use flotilla_kv::{
    Answers, ArgsBuf, Audit, ChunkHead, ChunkWriter, EntryWriter, KeySums, Machine, Origin,
    Restorer, TABLE_VERSION, TransactionId, WHOLE_SHARD, WatchCheck,
};
use flotilla_shard::{FEATURE_LEVEL, SLOTS, Slot, slot_of};
use lines::request;

const SEED: u64 = 7;

/// A shard with all slots, and two nodes that ask it.
struct Shard {
    machine: Machine,
    index: u64,
    now_ms: u64,
    seq: u64,
    /// The incarnation of the nodes that send the next batches.
    incarnation: u64,
    /// Whether batches go on with their epoch, so that earlier commands keep waiting.
    keeps_epoch: bool,
    /// The command table version of the next entries.
    version: u16,
}

impl Shard {
    fn new() -> Self {
        let machine = Machine::new(SEED, &[(Slot(0), Slot(SLOTS - 1))]);
        Self {
            machine,
            index: 0,
            now_ms: 1_000_000,
            seq: 0,
            incarnation: 1,
            keeps_epoch: false,
            version: TABLE_VERSION,
        }
    }

    /// Applies joined commands of a node in one entry, and gives all replies that this has brought,
    /// by the positions of the commands.
    fn apply(&mut self, node: u32, lines: &[&str]) -> Vec<(u64, String)> {
        let requests: Vec<ArgsBuf> = lines.iter().map(|line| request(line)).collect();
        self.apply_args(node, &requests)
    }

    fn apply_args(&mut self, node: u32, requests: &[ArgsBuf]) -> Vec<(u64, String)> {
        let origin = Origin { node, incarnation: self.incarnation, nonce: 1, lane: 0 };
        let unsettled = (!self.keeps_epoch).then(Vec::new);
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled };
        let mut chunk = ChunkWriter::begin(&head);
        for (at, args) in requests.iter().enumerate() {
            let args = args.as_args();
            let keys = resolve(args).ok().filter(|spec| spec.has_keys());
            let first = keys.and_then(|spec| spec.keys(args).ok()?.next());
            let slot = first.map_or(WHOLE_SHARD, |(_, key)| slot_of(key).0);
            self.seq += 1;
            chunk.push(self.seq, slot, 0, at + 1 < requests.len(), args);
        }
        let mut entry = EntryWriter::new(self.version, self.now_ms, None);
        entry.push_chunk(&chunk.finish());
        self.index += 1;
        let mut answers = Answers::default();
        self.machine.apply(self.index, &entry.finish(), &mut answers).expect("nobody diverges");
        let text = |reply: &[u8]| String::from_utf8_lossy(reply).replace("\r\n", " ");
        answers.iter().map(|answer| (answer.seq, text(answers.reply(answer)))).collect()
    }

    /// The replies alone.
    fn replies(&mut self, node: u32, lines: &[&str]) -> Vec<String> {
        self.apply(node, lines).into_iter().map(|(_, reply)| reply).collect()
    }

    /// Applies an entry that only sets the offset of the shard's clock from the wall clock.
    fn set_ahead_ms(&mut self, ahead_ms: u64) {
        let mut entry = EntryWriter::new(self.version, self.now_ms, None);
        entry.set_ahead_ms(ahead_ms);
        self.index += 1;
        let mut answers = Answers::default();
        self.machine.apply(self.index, &entry.finish(), &mut answers).expect("nobody diverges");
    }

    /// The entry that a leader proposes when no key has room.
    fn eviction_entry(&self, settings: &CacheSettings) -> Vec<u8> {
        let excess = self.machine.excess(settings, 1).expect("the key has no room");
        let mut evictor = Evictor::default();
        let entry = (0..100).find_map(|_| match evictor.choose(&self.machine, excess) {
            Choice::Entry(entry) => Some(entry),
            _ => None,
        });
        entry.expect("the key is chosen")
    }

    fn snapshot(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.machine.start_snapshot();
        while !self.machine.walk_snapshot(1 << 20, &mut bytes).complete {}
        bytes
    }

    /// The keys and their values.
    fn keys(&mut self) -> KeySums {
        let mut audit = Audit::new();
        audit.read(&self.snapshot(), &mut |_| {}).expect("it was just written");
        audit.finish().expect("it is whole").live
    }

    /// As another replica has it that begins with a snapshot.
    fn restored(&mut self) -> Self {
        let mut restorer = Restorer::new(SEED);
        restorer.chunk(&self.snapshot()).expect("it was just written");
        let machine = restorer.finish().expect("it is whole");
        assert_eq!(machine.state_hash(), self.machine.state_hash());
        Self { machine, ..*self }
    }
}

const HOLD: &str = "FLOTILLA HOLD 1 1 1 9 WAIT 0";
const COMMIT: &str = "FLOTILLA FINISH 1 1 1 COMMIT";
const ABORT: &str = "FLOTILLA FINISH 1 1 1 ABORT";

#[test]
fn who_wants_a_locked_key_waits_in_order() {
    let mut shard = Shard::new();
    shard.apply(1, &["SET a 1"]);
    assert_eq!(shard.replies(1, &[HOLD, "INCR a", "GET a"]), ["+OK ", ":2 ", "$1 2 "]);
    let get = request("GET a");
    let reads = |shard: &Shard, before| {
        shard.machine.has_lock_conflict((1, 0), get.as_args(), slot_of(b"a").0, before)
    };
    let end = shard.machine.lock_queue_end().expect("a key is locked");
    assert!(reads(&shard, end) && !reads(&shard, 0));
    assert!(shard.apply(2, &["APPEND a x"]).is_empty(), "it waits");
    assert!(shard.apply(2, &["SET b 1"]).is_empty(), "its connection has sent it later");
    assert_eq!(shard.replies(1, &["SET c 1"]), ["+OK "]);
    let busy = "FLOTILLA HOLD 1 1 2 9 TRY 0";
    assert_eq!(shard.replies(1, &[busy, "DEL a"]), ["-BUSY its keys are locked ", "_ "]);
    let mut other = shard.restored();
    for shard in [&mut shard, &mut other] {
        let told = shard.apply(1, &[COMMIT]);
        let expected = [(10, "+OK "), (5, ":2 "), (6, "+OK ")];
        assert!(told.iter().map(|(seq, reply)| (*seq, reply.as_str())).eq(expected), "{told:?}");
        assert_eq!(shard.replies(1, &["GET a"]), ["$2 2x "]);
        assert!(shard.machine.lock_queue_end().is_none() && !shard.machine.has_open_transactions());
    }
    assert_eq!(shard.machine.state_hash(), other.machine.state_hash());
}

/// The primary shard may have committed the transaction, so only a decision ends the locks.
#[test]
fn prepared_transaction_keeps_its_locks_when_its_node_restarts() {
    let mut shard = Shard::new();
    shard.apply(1, &[HOLD, "SET a 1"]);
    shard.incarnation = 2;
    assert_eq!(shard.replies(1, &["SET b 1"]), ["+OK "]);
    assert!(shard.apply(2, &["APPEND a x"]).is_empty(), "the key is still locked");
    assert_eq!(shard.replies(1, &[COMMIT]), ["+OK ", ":2 "]);
    assert_eq!(shard.replies(1, &["GET a"]), ["$2 1x "]);
}

/// The reply to the first `GETEX` fills the session, so the shard postpones the second.
#[test]
fn no_write_overtakes_a_waiting_write_that_is_postponed() {
    simulate(None, &[Limit::LongReplyBytes]);
    let mut shard = Shard::new();
    shard.apply(1, &["SETRANGE a 300 x"]);
    shard.apply(1, &[HOLD, "APPEND a y"]);
    for line in ["GETEX a", "GETEX a", "SET b 1"] {
        assert!(shard.apply(2, &[line]).is_empty(), "{line} waits");
        shard.keeps_epoch = true;
    }
    shard.keeps_epoch = false;
    shard.apply(1, &[COMMIT]);
    assert_eq!(shard.replies(1, &["EXISTS b"]), [":0 "]);
}

#[test]
fn a_transaction_that_is_given_up_has_changed_nothing() {
    let mut shard = Shard::new();
    shard.apply(1, &["RPUSH l a b c"]);
    let before = shard.keys();
    assert_eq!(shard.replies(1, &[HOLD, "RPOP l", "DEL l", "SET m 1"]).len(), 4);
    assert_eq!(shard.keys(), before);
    assert_eq!(shard.replies(1, &[ABORT]), ["+OK "]);
    assert_eq!(shard.replies(1, &["LLEN l", "EXISTS m"]), [":3 ", ":0 "]);
    // One that waits is given up in the same way, and what waits behind it goes on.
    shard.apply(2, &["FLOTILLA HOLD 2 1 1 9 WAIT 0", "DEL l"]);
    assert!(shard.apply(1, &[HOLD, "RPUSH l d"]).is_empty());
    assert!(shard.apply(1, &["LPOP l"]).is_empty());
    shard.apply(1, &[ABORT]);
    let told = shard.replies(2, &["FLOTILLA FINISH 2 1 1 ABORT"]);
    assert_eq!(told, ["+OK ", "$1 a "]);
}

#[test]
fn a_prepare_that_is_aborted_while_it_waits_is_answered_and_never_locks() {
    let mut shard = Shard::new();
    shard.apply(2, &["FLOTILLA HOLD 2 1 1 9 WAIT 0", "DEL a"]);
    let before = shard.seq;
    assert!(shard.apply(1, &[HOLD, "SET a 1"]).is_empty());
    shard.keeps_epoch = true;
    let aborted = ["-ABORTED the transaction was taken for dead ", "_ ", "+OK "];
    assert_eq!(shard.replies(1, &[ABORT]), aborted);
    shard.apply(2, &["FLOTILLA FINISH 2 1 1 ABORT"]);
    // The origin resends the prepare.
    shard.seq = before;
    assert_eq!(shard.replies(1, &[HOLD, "SET a 1"]), aborted[..2]);
    assert!(!shard.machine.has_open_transactions());
}

#[test]
fn home_decides_once() {
    let mut shard = Shard::new();
    assert_eq!(shard.replies(1, &["FLOTILLA RUN 1 1 5 0 2 3", "SET a 1"]), ["+OK ", "+OK "]);
    assert_eq!(shard.replies(2, &["FLOTILLA RESOLVE 1 1 5"]), [":1 "]);
    assert_eq!(shard.replies(2, &["FLOTILLA RESOLVE 1 1 6"]), [":0 "]);
    // This shard has not heard of the next boot, whose numbers begin anew.
    assert_eq!(shard.replies(2, &["FLOTILLA RESOLVE 1 2 3"]), [":0 "]);
    let of_next_boot = shard.replies(1, &["FLOTILLA RUN 1 2 3 0 2", "SET a 2"]);
    assert_eq!(of_next_boot[1], "_ ", "{of_next_boot:?}");
    let late = shard.replies(1, &["FLOTILLA RUN 1 1 6 0 2 3", "SET a 2"]);
    assert_eq!(late, ["-ABORTED the transaction was taken for dead ", "_ "]);
    // A last part that waits for its keys is not done when the others were given up.
    shard.apply(2, &["FLOTILLA HOLD 2 1 1 9 WAIT 0", "GET a"]);
    assert!(shard.apply(1, &["FLOTILLA RUN 1 1 7 0 2", "SET a 3"]).is_empty());
    assert_eq!(shard.replies(2, &["FLOTILLA RESOLVE 1 1 7"]), [":0 "]);
    let told = shard.replies(2, &["FLOTILLA FINISH 2 1 1 ABORT"]);
    assert_eq!(told, ["+OK ", "-ABORTED the transaction was taken for dead ", "_ "]);
    assert_eq!(shard.replies(2, &["GET a"]), ["$1 1 "]);
}

#[test]
fn aborted_transaction_waits_for_no_lock() {
    let mut shard = Shard::new();
    assert_eq!(shard.replies(2, &["FLOTILLA RESOLVE 1 1 6"]), [":0 "]);
    shard.apply(2, &["FLOTILLA HOLD 2 1 1 9 WAIT 0", "GET a"]);
    let late = shard.replies(1, &["FLOTILLA RUN 1 1 6 0 2", "SET a 2"]);
    assert_eq!(late, ["-ABORTED the transaction was taken for dead ", "_ "]);
}

#[test]
fn snapshot_without_locks_or_commits_keeps_an_abort() {
    let mut shard = Shard::new();
    assert_eq!(shard.replies(2, &["FLOTILLA RESOLVE 1 1 6"]), [":0 "]);
    let late = shard.restored().replies(1, &["FLOTILLA RUN 1 1 6 0 2", "SET a 2"]);
    assert_eq!(late, ["-ABORTED the transaction was taken for dead ", "_ "]);
}

#[test]
fn recovery_finds_the_results_of_a_call_or_prevents_the_call() {
    let (mut shard, push) = (Shard::new(), request("RPOPLPUSH a b"));
    let call = |number| HomeCall {
        id: TransactionId { node: 1, incarnation: 1, number },
        home: 1,
        waits: true,
        watch: WatchCheck::default(),
        is_watched: false,
        is_long: false,
        // Shard 2 lends the absent key `b`.
        dumps: vec![(2, b"\0\0\0\0\0\0\0\0\0\x01\0\0\0b\0\0\0\0")],
        commands: vec![push.as_args()],
    };
    shard.apply(1, &["RPUSH a stays moves"]);
    shard.apply_args(1, &[call(5).to_args()]);
    let results = shard.replies(2, &["FLOTILLA RESOLVE 1 1 5"]);
    assert!(results[0].contains("moves"), "{results:?}");
    assert_eq!(shard.replies(2, &["FLOTILLA RESOLVE 1 1 6"]), [":0 "]);
    shard.apply_args(1, &[call(6).to_args()]);
    assert_eq!(shard.replies(1, &["LRANGE a 0 -1"]), ["*1 $5 stays "]);
}

/// Whatever a command does, it does the same when it is tried first and done later.
#[test]
fn what_was_tried_is_done_in_the_same_way() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts/commands");
    let mut count = 0;
    for entry in std::fs::read_dir(folder).expect("the folder of scripts") {
        let path = entry.expect("an entry of the folder").path();
        let script = std::fs::read_to_string(&path).expect("a script is text");
        let (mut at_once, mut later) = (Shard::new(), Shard::new());
        for line in script.lines() {
            if let Some(now_ms) = line.strip_prefix("now ") {
                let now_ms: u64 = now_ms.parse().expect("now and milliseconds");
                later.now_ms = later.now_ms.max(now_ms);
                at_once.now_ms = later.now_ms;
            }
            let Some(line) = line.strip_prefix("> ").filter(|line| is_for_one_shard(line)) else {
                continue;
            };
            later.apply(1, &[HOLD, line]);
            later.apply(1, &[ABORT]);
            (0..2).for_each(|_| _ = at_once.apply(1, &[]));
            let expected = at_once.replies(1, &[line]);
            assert_eq!(later.replies(1, &[HOLD, line])[1..], expected, "{line}");
            // Meanwhile time passes: it must not matter that keys would have expired.
            later.now_ms += 5;
            later.apply(1, &[COMMIT]);
            at_once.now_ms += 5;
            at_once.apply(1, &[]);
            count += 1;
        }
        assert_eq!(later.keys(), at_once.keys(), "{}", path.display());
    }
    assert!(count >= 500, "only {count} commands were tried");
}

/// Whether a shard may be asked for it as it stands.
fn is_for_one_shard(line: &str) -> bool {
    let args = request(line);
    let is_asked = |spec: &Spec| {
        let keys =
            spec.keys(args.as_args()).map(|keys| keys.map(|(_, key)| slot_of(key)).collect());
        let slots: Vec<Slot> = keys.unwrap_or_default();
        let is_cut = spec.combine.is_some() && slots.iter().any(|slot| *slot != slots[0]);
        !spec.is_of_node() && !is_cut && spec.argument_error(args.as_args()).is_none()
    };
    resolve(args.as_args()).is_ok_and(is_asked)
}

#[test]
fn the_end_of_a_watch_waits_behind_a_watch_on_a_locked_key() {
    for end in ["FLOTILLA UNTOUCHED 2 1 5", "FLOTILLA UNWATCH 2 1 5"] {
        let mut shard = Shard::new();
        shard.replies(1, &["FLOTILLA HOLD 1 1 9 1 WAIT 0", "SET a 1"]);
        assert_eq!(shard.replies(2, &["FLOTILLA WATCH 2 1 5 a"]), [""; 0]);
        shard.keeps_epoch = true;
        assert_eq!(shard.replies(2, &[end]), [""; 0], "{end}");
        assert_eq!(shard.replies(1, &["FLOTILLA FINISH 1 1 9 COMMIT"]), ["+OK "; 3], "{end}");
    }
}

#[test]
fn a_read_of_two_keys_may_miss_a_transaction_once_one_has_changed() {
    let mut shard = Shard::new();
    let may_miss = |shard: &Shard, line: &str| {
        shard.machine.may_miss_transaction([request(line).as_args()].into_iter())
    };
    shard.replies(1, &[HOLD, "SET a 1"]);
    assert!(!may_miss(&shard, "MGET a b"));
    shard.replies(2, &["SET b 1"]);
    assert!(may_miss(&shard, "MGET a b"));
    assert!(!may_miss(&shard, "MGET b c") && !may_miss(&shard, "FLOTILLA MARK a b"));
}

#[test]
fn a_read_may_miss_a_transaction_that_holds_a_key_from_before_its_expiry() {
    for (prepared_after_ms, is_missed) in [(5, true), (15, false)] {
        let mut shard = Shard::new();
        let may_miss =
            |it: &Shard| it.machine.may_miss_transaction([request("GET a").as_args()].into_iter());
        shard.apply(1, &["SET a 1 PX 10"]);
        shard.now_ms += prepared_after_ms;
        shard.apply(1, &[HOLD, "PERSIST a"]);
        assert!(!may_miss(&shard));
        shard.now_ms += 20;
        shard.apply(2, &["SET b 1"]);
        assert_eq!(may_miss(&shard), is_missed);
    }
}

#[test]
fn a_commit_draws_the_same_members_as_its_prepare() {
    let mut shard = Shard::new();
    let members: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    shard.apply(1, &[&format!("SADD a {}", members.join(" "))]);
    let popped = shard.replies(1, &[HOLD, "SPOP a", "SPOP a", "SPOP a"]);
    shard.apply(1, &[COMMIT]);
    for reply in &popped[1..] {
        let member = reply.split(' ').nth(1).expect("a bulk string");
        assert_eq!(shard.replies(1, &[&format!("SISMEMBER a {member}")]), [":0 "]);
    }
}

#[test]
fn commit_runs_at_the_feature_level_of_its_prepare() {
    // The upper limit is infinite at level 4, and 0 at level 5.
    let remove = "ZREMRANGEBYSCORE a 0 0x1p-99999999999999999999";
    for (prepare_level, commit_level, removed, left) in [(4, 5, ":1 ", ":0 "), (5, 4, ":0 ", ":1 ")]
    {
        let mut shard = Shard::new();
        shard.version = table_version(prepare_level);
        shard.apply(1, &["ZADD a 1 member"]);
        assert_eq!(shard.replies(1, &[HOLD, remove]), ["+OK ", removed]);
        shard.version = table_version(commit_level);
        let mut other = shard.restored();
        for shard in [&mut shard, &mut other] {
            shard.apply(1, &[COMMIT]);
            assert_eq!(shard.replies(1, &["ZCARD a"]), [left], "prepared at {prepare_level}");
        }
    }
}

#[test]
fn a_lender_survives_a_result_that_it_can_not_restore() {
    let mut shard = Shard::new();
    shard.apply(1, &["SET a old"]);
    shard.apply(1, &[HOLD, "FLOTILLA lend 0 a"]);
    // The database, no expiry, the key, and a value without a checksum.
    let dump = format!(r"{}\x01\x00\x00\x00a\x03\x00\x00\x00bad", r"\x00".repeat(9));
    let reply = shard.replies(1, &[&format!("FLOTILLA deliver 1 1 1 {dump}")]).concat();
    assert!(reply.starts_with("-ERR ") && reply.contains("keeps its old value"), "{reply}");
    assert_eq!(shard.replies(2, &["GET a"]), ["$3 old "]);
}

#[test]
fn a_prepared_sort_with_patterns_stores_only_at_the_commit() {
    for (decision, length) in [(ABORT, ":1 "), (COMMIT, ":2 ")] {
        let mut shard = Shard::new();
        shard.apply(1, &["RPUSH l 1"]);
        shard.apply(1, &[HOLD, "SORT l BY w* GET # GET # STORE l"]);
        shard.apply(1, &[decision]);
        assert_eq!(shard.replies(1, &["LLEN l"]), [length], "{decision}");
    }
}

#[test]
fn the_check_of_a_watch_waits_for_a_transaction_that_holds_the_key() {
    for check in ["FLOTILLA UNTOUCHED 2 1 5/1", "FLOTILLA ATTEMPT 2 1 5/1"] {
        let mut shard = Shard::new();
        shard.replies(2, &["FLOTILLA WATCH 2 1 5 a"]);
        shard.replies(1, &["FLOTILLA HOLD 1 1 9 1 WAIT 0", "SET a 1"]);
        assert_eq!(shard.replies(2, &[check, "INCR b"]), [""; 0], "{check}");
        assert_eq!(shard.replies(1, &["FLOTILLA FINISH 1 1 9 COMMIT"])[1], "_ ", "{check}");
    }
}

#[test]
fn a_flush_breaks_the_watch_of_a_key_that_it_removes() {
    for flush in ["FLUSHDB", "FLUSHALL"] {
        let mut shard = Shard::new();
        shard.apply(1, &["SET a 1"]);
        assert_eq!(shard.replies(2, &["FLOTILLA WATCH 2 1 5 a"]), ["+OK "]);
        shard.apply(1, &[flush]);
        assert_eq!(shard.replies(2, &["FLOTILLA UNTOUCHED 2 1 5/1"]), ["_ "], "{flush}");
    }
}

#[test]
fn write_of_an_equal_value_breaks_a_watch_from_its_level_on() {
    let writes = [
        ("HSET a f 1", "HSET a f 1"),
        ("HSET a f 1", "HMSET a f 1"),
        ("HSET a f 1", "HSETEX a KEEPTTL FIELDS 1 f 1"),
        ("HSET a f 1", "HINCRBY a f 0"),
        ("HSET a f 1", "HINCRBYFLOAT a f 0"),
        ("RPUSH a x", "LTRIM a 0 -1"),
    ];
    let level = 5;
    for (first, second) in writes {
        assert!(breaks_watch(level, first, second), "{second}");
        assert!(!breaks_watch(level - 1, first, second), "{second}");
    }
}

#[test]
fn write_that_redis_counts_as_no_change_breaks_no_watch() {
    for (first, second) in [
        ("HSET a f 1", "HSETNX a f 1"),
        ("SADD a x", "SADD a x"),
        ("ZADD a 1 x", "ZADD a 1 x"),
        ("DEL a", "LTRIM a 0 -1"),
    ] {
        assert!(!breaks_watch(FEATURE_LEVEL, first, second), "{second}");
    }
}

/// Whether the command `second` breaks a watch on the key `a` that has begun after `first`.
fn breaks_watch(level: u8, first: &str, second: &str) -> bool {
    let mut shard = Shard { version: table_version(level), ..Shard::new() };
    shard.apply(1, &[first]);
    shard.apply(2, &["FLOTILLA WATCH 2 1 5 a"]);
    shard.apply(1, &[second]);
    shard.replies(2, &["FLOTILLA UNTOUCHED 2 1 5/1"]) == ["_ "]
}

#[test]
fn watch_of_an_unpurged_key_emits_its_expiry_once() {
    let mut shard = Shard::new();
    shard.apply(1, &["SET c 1 PX 5", "SET b 1 PX 9"]);
    // The purge stops at a locked key.
    shard.apply(1, &[HOLD, "INCR c"]);
    shard.now_ms += 9;
    shard.machine.record(flotilla_kv::Recorded::Events);
    shard.apply(2, &["FLOTILLA WATCH 2 1 5 b"]);
    let expired = flotilla_kv::KeyEvent { database: 0, key: b"b".into(), event: "expired".into() };
    assert_eq!(shard.machine.take_publications(), [flotilla_kv::Publication::Event(expired)]);
}

#[test]
fn a_resend_of_an_aborted_transaction_runs_no_command() {
    let mut shard = Shard::new();
    shard.apply(2, &["FLOTILLA WATCH 2 1 5 a"]);
    shard.apply(1, &["SET a 1"]);
    let seq = shard.seq;
    for _ in 0..2 {
        shard.seq = seq;
        assert_eq!(shard.replies(2, &["FLOTILLA UNTOUCHED 2 1 5/1", "INCR a"]), ["_ ", "_ "]);
    }
    assert_eq!(shard.replies(1, &["GET a"]), ["$1 1 "]);
}

#[test]
fn an_eviction_spares_a_key_that_was_locked_or_rewritten_since_its_choice() {
    let policy = Policy::parse(b"allkeys-random").expect("it is a policy");
    let settings = CacheSettings { policy, ..CacheSettings::default() };
    for (meanwhile, left) in [(&["GET a"][..], 0), (&[HOLD, "APPEND a 2"], 1), (&["SET a 2"], 1)] {
        let mut shard = Shard::new();
        shard.apply(1, &["SET a 1"]);
        let entry = shard.eviction_entry(&settings);
        shard.apply(1, meanwhile);
        let answers = &mut Answers::default();
        shard.machine.apply(shard.index + 1, &entry, answers).expect("nobody diverges");
        assert_eq!(shard.machine.key_count(), left, "{meanwhile:?}");
    }
}

/// An incremental snapshot reuses the parts of unchanged slots, with all their keys.
#[test]
fn eviction_directly_after_a_snapshot_marks_its_slot_as_changed() {
    let policy = Policy::parse(b"allkeys-random").expect("it is a policy");
    let settings = CacheSettings { policy, ..CacheSettings::default() };
    let mut shard = Shard::new();
    shard.apply(1, &["SET a 1"]);
    let snapshot_index = shard.index;
    assert!(shard.machine.unchanged_since(snapshot_index).contains(slot_of(b"a")));

    let entry = shard.eviction_entry(&settings);
    let applied = shard.machine.apply(snapshot_index + 1, &entry, &mut Answers::default());
    applied.expect("nobody diverges");
    assert_eq!(shard.machine.key_count(), 0);
    assert!(!shard.machine.unchanged_since(snapshot_index).contains(slot_of(b"a")));
}

#[test]
fn a_prepared_write_commits_on_the_value_that_it_has_seen_although_that_has_expired() {
    let mut shard = Shard::new();
    shard.apply(1, &["SET a 1 PX 10"]);
    assert_eq!(shard.replies(1, &[HOLD, "APPEND a 2"]), ["+OK ", ":2 "]);
    shard.now_ms += 20;
    shard.apply(1, &[COMMIT]);
    assert_eq!(shard.replies(2, &["EXISTS a"]), [":0 "]);
}

#[test]
fn prepared_delete_counts_an_expired_key_while_expiry_is_paused() {
    let level = 5;
    for (level, count) in [(level - 1, ":0 "), (level, ":1 ")] {
        let mut shard = Shard { version: table_version(level), ..Shard::new() };
        shard.apply(1, &["SET a 1 PX 5"]);
        assert_eq!(shard.replies(1, &["FLOTILLA EXPIRY PAUSE"]), ["+OK "]);
        shard.now_ms += 9;
        assert_eq!(shard.replies(1, &[HOLD, "DEL a"]), ["+OK ", count], "level {level}");
        shard.apply(1, &[COMMIT]);
        assert_eq!(shard.machine.key_count(), 0, "level {level}");
    }
}

/// The first reply to a transaction of this age on `key`, behind the places that `ahead` makes.
fn vote_behind(ahead: &[[&str; 2]], request: &str, key: &str) -> Option<String> {
    let mut shard = Shard::new();
    for (node, lines) in (1..).zip(ahead) {
        shard.apply(node, lines);
    }
    shard.restored().replies(9, &[request, &format!("INCR {key}")]).into_iter().next()
}

#[test]
fn transaction_with_a_timestamp_waits_only_for_older_ones() {
    let older = ["FLOTILLA HOLD 1 1 1 9 TRY 0 @10", "INCR a"];
    let younger = ["FLOTILLA HOLD 2 1 1 9 TRY 0 @30", "INCR a"];
    let sequential = ["FLOTILLA HOLD 2 1 1 9 WAIT 0", "INCR b"];
    let command = ["INCR b", "INCR c"];
    let busy = |end: &str| Some(format!("-BUSY its keys are locked {end}"));
    for request in ["FLOTILLA HOLD 9 1 1 9 TRY 0 @20", "FLOTILLA RUN 9 1 1 0 5 @20"] {
        assert_eq!(vote_behind(&[older], request, "a"), None);
        assert_eq!(vote_behind(&[older, sequential], request, "a"), None);
        assert_eq!(vote_behind(&[younger], request, "a"), busy("since 30 "));
        assert_eq!(vote_behind(&[older, younger], request, "a"), busy("since 30 "));
        assert_eq!(vote_behind(&[older, sequential], request, "b"), busy(""));
        assert_eq!(vote_behind(&[sequential, command], request, "c"), busy(""));
        assert_eq!(vote_behind(&[younger, sequential], request, "c").as_deref(), Some("+OK "));
    }
}

#[test]
fn a_prepared_transaction_locks_all_its_watched_keys() {
    for key in ["a", "b"] {
        let mut shard = Shard::new();
        shard.replies(1, &["FLOTILLA WATCH 1 1 5 a"]);
        shard.replies(1, &["FLOTILLA WATCH 1 1 5 b"]);
        assert_eq!(shard.replies(1, &["FLOTILLA HOLD 1 1 1 9 WAIT 5/2"]), ["+OK "]);
        assert_eq!(shard.replies(2, &[&format!("SET {key} 1")]), [""; 0], "{key}");
    }
}

#[test]
fn a_prepared_transaction_locks_the_keys_of_its_later_rounds() {
    let mut shard = Shard::new();
    shard.apply(1, &[HOLD, "EXISTS a"]);
    assert_eq!(shard.replies(1, &["FLOTILLA HOLD 1 1 1 9 MORE 0", "EXISTS b"]), ["+OK ", ":0 "]);
    assert_eq!(shard.replies(2, &["SET b 1"]), [""; 0]);
    assert_eq!(shard.replies(1, &[ABORT]), ["+OK "; 2]);
}

#[test]
fn a_script_waits_behind_its_connections_write_to_a_locked_key() {
    let mut shard = Shard::new();
    shard.apply(1, &[HOLD, "SET a 1"]);
    assert_eq!(shard.replies(2, &["INCR a"]), [""; 0]);
    let script = ScriptCall { keys: vec![b"b"], ..ScriptCall::new(b"return 7") };
    assert_eq!(shard.apply_args(2, &[script.to_args()]), []);
    assert_eq!(shard.replies(1, &[COMMIT]), ["+OK ", ":2 ", ":7 "]);
}

#[test]
fn resumed_script_writes_no_undeclared_key_that_a_later_transaction_holds() {
    let mut shard = Shard::new();
    shard.apply(1, &[HOLD, "SET a 1"]);
    let text = b"return redis.call('INCR', 'u')";
    let script = ScriptCall { keys: vec![b"a"], ..ScriptCall::new(text) };
    assert_eq!(shard.apply_args(2, &[script.to_args()]), []);
    let prepared = shard.replies(3, &["FLOTILLA HOLD 3 1 1 9 WAIT 0", "INCR u"]);
    assert_eq!(prepared, ["+OK ", ":1 "]);

    let replies = shard.replies(1, &[COMMIT]);
    assert_eq!(replies.len(), 2, "the commit resumes the script");
    assert!(!shard.machine.contains_key(0, b"u"), "{replies:?}");
    shard.apply(3, &["FLOTILLA FINISH 3 1 1 COMMIT"]);
    assert_eq!(shard.replies(1, &["GET u"]), ["$1 1 "]);
}

/// Reads `MGET a b` in a read batch. Returns the shard's index, and the mark unless it is skipped.
fn read_versions(shard: &Shard) -> (u64, Option<read_batch::ReadVersion>) {
    let mut batch = read_batch::begin(0);
    read_batch::add(&mut batch, [&b"a"[..], b"b"].into_iter(), Some(request("MGET a b").as_args()));
    let mut reply = Vec::new();
    shard.machine.read(batch.as_args(), slot_of(b"a").0, 0, shard.now_ms, &mut reply);
    let mut reply = &reply[..];
    let index = read_batch::take_index(&mut reply).expect("the shard serves the batch");
    (index, read_batch::next_part(&mut reply).map(|(mark, _)| mark))
}

#[test]
fn version_of_a_part_passes_the_known_index_with_any_change_of_its_keys() {
    for line in ["SET a 2", "SET b 2", "DEL b", "PEXPIRE b 9", "FLUSHDB", "SWAPDB 0 1", "SET c 2"] {
        let mut shard = Shard::new();
        shard.apply(1, &["SET a 1", "SET b 1"]);
        let (known, _) = read_versions(&shard);
        shard.apply(1, &[line]);
        let is_unchanged = |shard: &Shard| {
            read_versions(shard).1.map(|it| read_batch::is_unchanged_since(it, known))
        };
        assert_eq!(is_unchanged(&shard), Some(line == "SET c 2"), "{line}");
        assert_eq!(is_unchanged(&shard.restored()), Some(false), "a snapshot has no history");
    }
}

/// Between the two swaps, the read may have got its part of another shard.
#[test]
fn read_versions_change_when_databases_are_swapped_and_swapped_back() {
    let read = request("FLOTILLA MARK a");
    let version = |shard: &Shard| {
        let mut reply = Vec::new();
        shard.machine.read(read.as_args(), slot_of(b"a").0, 0, shard.now_ms, &mut reply);
        reply
    };
    let mut shard = Shard::new();
    shard.apply(1, &["SET a 1"]);
    let first = version(&shard);
    shard.apply(1, &["SET c 1"]);
    assert_eq!(version(&shard), first);

    shard.apply(1, &["SWAPDB 0 1"]);
    shard.apply(1, &["SWAPDB 0 1"]);
    assert_ne!(version(&shard), first);
}

#[test]
fn new_clock_offset_changes_read_versions() {
    let read = |shard: &Shard, line: &str| {
        let mut reply = Vec::new();
        shard.machine.read(request(line).as_args(), slot_of(b"a").0, 0, shard.now_ms, &mut reply);
        reply
    };
    let is_unchanged = |shard: &Shard, known: u64| {
        read_versions(shard).1.map(|it| read_batch::is_unchanged_since(it, known))
    };
    let mut shard = Shard::new();
    shard.apply(1, &["SET a 1 PX 9000"]);
    let (known, _) = read_versions(&shard);
    let expiry = read(&shard, "PEXPIRETIME a");
    let hash = read(&shard, "FLOTILLA MARK a");

    shard.set_ahead_ms(700);
    assert_ne!(read(&shard, "PEXPIRETIME a"), expiry);
    assert_ne!(read(&shard, "FLOTILLA MARK a"), hash);
    assert_eq!(is_unchanged(&shard, known), Some(false));

    let (known, _) = read_versions(&shard);
    shard.set_ahead_ms(700);
    assert_eq!(is_unchanged(&shard, known), Some(true), "the offset is the same");
}

/// The thread still has the level of its last logged command, which may be of any shard.
#[test]
fn short_read_runs_at_the_read_level_after_an_older_entry() {
    let mut shard = Shard::new();
    shard.version = table_version(4);
    assert_eq!(shard.replies(1, &["ZADD a 1 one"]), [":1 "]);
    shard.machine.set_read_level(5);

    let count = request("ZCOUNT a 0 0x1p-99999999999999999999");
    let place = (slot_of(b"a").0, 0);
    let mut reply = Vec::new();
    shard.machine.try_read(count.as_args(), place, shard.now_ms, 100, &mut reply);
    assert_eq!(reply, b":0\r\n");
}

#[test]
fn logged_read_version_is_refused_alike_after_a_snapshot() {
    let mut shard = Shard::new();
    shard.apply(1, &["SET a 1"]);
    shard.apply(1, &["SET c 1"]);
    let mut restored = shard.restored();
    let replies = shard.replies(1, &["FLOTILLA MARK a"]);
    assert_eq!(restored.replies(1, &["FLOTILLA MARK a"]), replies);
    assert!(replies[0].starts_with('-'), "{replies:?}");
}

#[test]
fn logged_read_version_of_level_4_ignores_swaps_and_clock_offsets() {
    let mut shard = Shard::new();
    shard.version = table_version(4);
    shard.apply(1, &["SET a 1"]);
    let first = shard.replies(1, &["FLOTILLA MARK a"]);
    assert!(first[0].starts_with(':'), "{first:?}");
    shard.apply(1, &["SWAPDB 0 1"]);
    shard.apply(1, &["SWAPDB 0 1"]);
    assert_eq!(shard.replies(1, &["FLOTILLA MARK a"]), first);
    shard.set_ahead_ms(700);
    assert_eq!(shard.replies(1, &["FLOTILLA MARK a"]), first);
}

#[test]
fn version_of_a_part_shows_an_expiry_before_the_purge() {
    let mut shard = Shard::new();
    shard.apply(1, &["SET c 1 PX 5", "SET b 1 PX 9"]);
    // The purge stops at a locked key.
    shard.apply(1, &[HOLD, "INCR c"]);
    let (known, _) = read_versions(&shard);
    shard.now_ms += 9;
    shard.apply(2, &["SET d 1"]);
    assert_eq!(shard.machine.key_count(), 3);
    let mark = read_versions(&shard).1.expect("no key of the part is locked");
    assert!(!read_batch::is_unchanged_since(mark, known));
}

#[test]
fn version_of_a_part_is_withheld_while_any_of_its_keys_is_locked() {
    for line in ["INCR a", "INCR b"] {
        let mut shard = Shard::new();
        shard.apply(1, &[HOLD, line]);
        assert_eq!(read_versions(&shard).1, None, "{line}");
    }
}
