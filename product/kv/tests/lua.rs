//! Scripts in a shard: each is one command, which every replica runs, and does all or nothing.

mod lines;
mod trials;

use flotilla_kv::command::{resolve, table_version};
use flotilla_kv::scripts::{
    Message, ScriptCall, ScriptNeeds, ScriptOutput, ScriptReply, ScriptSetting,
};
use flotilla_kv::{
    Answers, ArgsBuf, ChunkHead, ChunkWriter, EntryWriter, Machine, Origin, Restorer,
    TABLE_VERSION, WHOLE_SHARD,
};
use flotilla_kv::{Publication, Recorded};
use flotilla_shard::{SLOTS, Slot, slot_of};
use lines::request;

const SEED: u64 = 7;

/// Two replicas of a shard, one of which begins anew with a snapshot now and then.
struct Shard {
    machines: [Machine; 2],
    now_ms: u64,
    seq: u64,
    /// The command table version of the entries.
    version: u16,
}

impl Shard {
    /// One that has the slots up to this one.
    fn new(last: u16) -> Self {
        let machine = || Machine::new(SEED, &[(Slot(0), Slot(last))]);
        Self { machines: [machine(), machine()], now_ms: 1_000_000, seq: 0, version: TABLE_VERSION }
    }

    fn whole() -> Self {
        Self::new(SLOTS - 1)
    }

    fn at_level_1() -> Self {
        Self { version: table_version(1), ..Self::whole() }
    }

    /// Applies joined commands of a node in one entry, and gives the replies that it has brought.
    fn apply(&mut self, node: u32, requests: &[ArgsBuf]) -> Vec<ScriptReply> {
        self.apply_entry(node, requests, true)
    }

    fn apply_entry(&mut self, node: u32, requests: &[ArgsBuf], joins: bool) -> Vec<ScriptReply> {
        let origin = Origin { node, incarnation: 1, nonce: 1, lane: 0 };
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled: Some(Vec::new()) };
        let mut chunk = ChunkWriter::begin(&head);
        for (at, args) in requests.iter().enumerate() {
            let args = args.as_args();
            let keys = resolve(args).ok().filter(|spec| spec.has_keys());
            let first = keys.and_then(|spec| spec.keys(args).ok()?.next());
            let slot = first.map_or(WHOLE_SHARD, |(_, key)| slot_of(key).0);
            self.seq += 1;
            chunk.push(self.seq, slot, 0, joins && at + 1 < requests.len(), args);
        }
        let mut entry = EntryWriter::new(self.version, self.now_ms, None);
        if !requests.is_empty() {
            entry.push_chunk(&chunk.finish());
        }
        self.commit(&entry.finish())
    }

    /// Applies an entry on both replicas, and gives its replies.
    fn commit(&mut self, entry: &[u8]) -> Vec<ScriptReply> {
        if self.seq.is_multiple_of(3) {
            self.machines[1] = restored(&mut self.machines[1]);
        }
        let [one, other] = self.machines.each_mut().map(|machine| {
            let (index, mut answers) = (machine.applied_index() + 1, Answers::default());
            machine.apply(index, entry, &mut answers).expect("nobody diverges");
            let replies = answers.iter().map(|answer| ScriptReply::read(answers.reply(answer)));
            (replies.collect::<Vec<_>>(), machine.state_hash())
        });
        assert_eq!(one, other, "all replicas do the same");
        one.0
    }

    fn run(&mut self, text: &str, keys: &[&str], args: &[&str]) -> Vec<ScriptReply> {
        self.apply(1, &[script(text, keys, args)])
    }

    fn ask(&mut self, line: &str) -> String {
        text(&self.apply(1, &[request(line)])[0])
    }
}

fn restored(machine: &mut Machine) -> Machine {
    let (mut bytes, mut restorer) = (Vec::new(), Restorer::new(SEED));
    machine.start_snapshot();
    while !machine.walk_snapshot(1 << 20, &mut bytes).complete {}
    restorer.chunk(&bytes).expect("it was just written");
    restorer.finish().expect("it is whole")
}

fn script(text: &str, keys: &[&str], args: &[&str]) -> ArgsBuf {
    let mut call = ScriptCall::new(text.as_bytes());
    call.keys = keys.iter().map(|key| key.as_bytes()).collect();
    call.args = args.iter().map(|arg| arg.as_bytes()).collect();
    call.to_args()
}

fn text(reply: &ScriptReply) -> String {
    match reply {
        ScriptReply::Done(done) => String::from_utf8_lossy(&done.reply).replace("\r\n", " "),
        ScriptReply::Needs(needs) => format!("{needs:?}"),
    }
}

fn needs_keys(keys: &[&str]) -> Vec<ScriptReply> {
    let keys = keys.iter().map(|key| (0, key.as_bytes().to_vec())).collect();
    vec![ScriptReply::Needs(ScriptNeeds { keys, ..ScriptNeeds::default() })]
}

#[test]
fn a_script_of_level_1_knows_no_later_command_or_option() {
    let mut shard = Shard::at_level_1();
    for (call, error) in [
        ("'HSETEX', 'k', 'FIELDS', 1, 'a', 1", "ERR Unknown Redis command"),
        ("'ROLE'", "ERR Unknown Redis command"),
        ("'BITOP', 'ONE', 'k', 'k'", "ERR syntax error"),
        ("'XTRIM', 'k', 'MAXLEN', 1, 'ACKED'", "ERR syntax error"),
        ("'XADD', 'k', 'IDMP', 'p', 1, '*', 'a', 1", "ERR Invalid stream ID"),
        ("'XREADGROUP', 'GROUP', 'g', 'c', 'CLAIM', 0, 'STREAMS', 'k', '>'", "ERR syntax error"),
    ] {
        let reply = text(&shard.run(&format!("return redis.pcall({call}).err"), &["k"], &[])[0]);
        assert!(reply.contains(error), "{call}: {reply}");
    }
}

#[test]
fn a_script_of_level_2_knows_no_later_command_or_subcommand() {
    let mut shard = Shard { version: table_version(2), ..Shard::whole() };
    for call in ["'SHUTDOWN'", "'CONFIG', 'REWRITE'", "'CONFIG', 'REWRITE', 'x'", "'CONFIG', 'x'"] {
        let reply = text(&shard.run(&format!("return redis.pcall({call}).err"), &["k"], &[])[0]);
        assert!(reply.contains("ERR Unknown Redis command"), "{call}: {reply}");
    }
}

#[test]
fn a_script_of_level_2_meets_the_same_errors_as_before_level_3() {
    let mut shard = Shard { version: table_version(2), ..Shard::whole() };
    for (call, error) in [
        ("'ZUNION', 1, 'k', 'AGGREGATE', 'COUNT'", "WRONGTYPE"),
        ("'FLOTILLA', 'RELAY', 'a:1'", "ERR Unknown Redis command"),
        ("'FLOTILLA', 'RELAY'", "ERR Unknown Redis command"),
    ] {
        let script = format!("redis.call('SET', 'k', 1) return redis.pcall({call}).err");
        let [reply, unknown] = [script.clone(), script.replace("COUNT", "X").replace("RELAY", "X")]
            .map(|script| text(&shard.run(&script, &["k"], &[])[0]));
        assert!(reply == unknown && reply.contains(error), "{call}: {reply}, {unknown}");
    }
}

/// Keys by whether they are in the lower half of all slots.
const LOWER: &str = "b";
const UPPER: &str = "a";

#[test]
fn a_script_is_one_command() {
    let mut shard = Shard::whole();
    assert!(slot_of(LOWER.as_bytes()).0 < SLOTS / 2 && slot_of(UPPER.as_bytes()).0 >= SLOTS / 2);
    let moves = "redis.call('SET', KEYS[1], ARGV[1]) redis.call('EXPIRE', KEYS[1], 10) \
                 return {redis.call('INCR', KEYS[2]), redis.call('TIME')[1], ARGV[1]}";
    assert_eq!(text(&shard.run(moves, &["k", "n"], &["v"])[0]), "*3 :1 $4 1000 $1 v ");
    assert_eq!(shard.ask("TTL k"), ":10 ");
    let fails = "redis.call('SET', KEYS[1], 'w') redis.call('LPUSH', KEYS[1], 'x') \
                 redis.call('SET', KEYS[1], 'y')";
    let failed = text(&shard.run(fails, &["k"], &[])[0]);
    assert!(failed.starts_with("-WRONGTYPE "), "{failed}");
    assert_eq!(shard.ask("GET k"), "$1 w ", "what was done before an error stays");
    let random =
        "redis.call('SADD', KEYS[1], 1, 2, 3, 4, 5, 6, 7) return redis.call('SPOP', KEYS[1])";
    shard.run(random, &["s"], &[]);
    let says = "redis.call('PUBLISH', 'news', 'x') return redis.call('SPUBLISH', 'more', 'y')";
    let messages =
        [(false, "news", "x"), (true, "more", "y")].map(|(is_sharded, channel, message)| Message {
            is_sharded,
            channel: channel.into(),
            message: message.into(),
        });
    let done = ScriptOutput { reply: b":0\r\n".to_vec(), has_published: true, ..<_>::default() };
    shard.machines[0].record(Recorded::Messages);
    assert_eq!(shard.run(says, &[], &[]), [ScriptReply::Done(done)]);
    assert_eq!(shard.machines[0].take_publications(), messages.map(Publication::Message));
}

#[test]
fn a_script_that_needs_keys_of_other_shards_changes_nothing() {
    let mut shard = Shard::new(SLOTS / 2);
    shard.ask("SET b 1");
    shard.ask("RPUSH {b}l x y z");
    let before = shard.machines[0].bytes();
    let uses = "redis.call('SET', KEYS[1], 2) redis.call('APPEND', '{b}n', 'x') \
                redis.call('RPOP', '{b}l') local v = redis.call('GET', 'a') \
                redis.call('SET', 'x', v or 'none') return 1";
    assert!(slot_of(b"x").0 > SLOTS / 2);
    assert_eq!(shard.run(uses, &["b"], &[]), needs_keys(&["a", "x", "{b}l", "{b}n"]));
    let commands = [
        request("FLOTILLA ATTEMPT 1 1 0"),
        request("INCR b"),
        request("DEL {b}l"),
        script(uses, &["b"], &[]),
        request("SET b 9"),
    ];
    let replies = shard.apply(1, &commands);
    assert_eq!(replies[..1], needs_keys(&["a", "x", "{b}n"]), "{{b}}l is named beside it");
    assert!(replies[1..].iter().all(|reply| text(reply) == "_ "), "{replies:?}");
    assert_eq!((shard.ask("GET b"), shard.ask("LLEN {b}l")), ("$1 1 ".into(), ":3 ".into()));
    assert_eq!(shard.machines[0].bytes(), before);
    let own = "redis.call('SET', KEYS[1], 2) return redis.call('RPOP', '{b}l')";
    let [ScriptReply::Done(done)] = &shard.run(own, &["b"], &[])[..] else { panic!("it has run") };
    assert_eq!(done.reply, b"$1\r\nz\r\n", "keys of the shard need no name");
    assert!(done.used_undeclared_keys, "the node is told, since the next key may be elsewhere");
    for all in ["DBSIZE", "KEYS *", "FLUSHALL", "RANDOMKEY", "SCAN 0"] {
        let words: Vec<String> = all.split(' ').map(|word| format!("'{word}'")).collect();
        let asks = format!("return redis.call({})", words.join(","));
        let [ScriptReply::Needs(needs)] = &shard.run(&asks, &["b"], &[])[..] else {
            panic!("{all} needs all keys")
        };
        assert!(needs.all);
    }
    assert_eq!(shard.ask("GET b"), "$1 2 ");
}

#[test]
fn where_one_shard_has_all_keys_scripts_can_list_and_delete_them() {
    let mut shard = Shard::whole();
    shard.ask("MSET {t}a 1 {t}b 2");
    shard.ask("SADD s 2 1");
    let lists = "local k = redis.call('KEYS', '{t}*') table.sort(k) \
                 for _, name in ipairs(k) do redis.call('DEL', name) end \
                 return {k, redis.call('DBSIZE'), redis.call('RANDOMKEY'), \
                 redis.call('SCAN', 0)[2], redis.call('SORT', 's', 'BY', 'w_*', 'GET', '#')}";
    let listed = text(&shard.run(lists, &[], &[])[0]);
    assert_eq!(listed, "*5 *2 $4 {t}a $4 {t}b :1 $1 s *1 $1 s *2 $1 1 $1 2 ");
    let other = "redis.call('SELECT', 3) redis.call('SET', 'k', 1) redis.call('SWAPDB', 0, 3) \
                 return redis.call('DBSIZE')";
    assert_eq!(text(&shard.run(other, &[], &[])[0]), ":1 ");
    assert_eq!(shard.ask("GET k"), "$1 1 ");
    let empties = "redis.call('SET', 'x', 1) redis.call('FLUSHALL') redis.call('SET', 'y', 1) \
                   return redis.call('DBSIZE')";
    assert_eq!(text(&shard.run(empties, &[], &[])[0]), ":1 ");
}

#[test]
fn a_text_is_sent_once() {
    let mut shard = Shard::whole();
    let mut call = ScriptCall::new(b"return ARGV[1]");
    let text_of = call.text.take();
    call.args = vec![b"x"];
    let needs = ScriptNeeds { text: true, ..ScriptNeeds::default() };
    assert_eq!(shard.apply(1, &[call.to_args()]), [ScriptReply::Needs(needs)]);
    call.text = text_of;
    assert_eq!(text(&shard.apply(1, &[call.to_args()])[0]), "$1 x ");
    call.text = None;
    assert_eq!(text(&shard.apply(2, &[call.to_args()])[0]), "$1 x ");
}

#[test]
fn a_script_waits_for_keys_that_others_hold() {
    let mut shard = Shard::whole();
    shard.ask("MSET {t}a 1 {t}b 2");
    let hold = [request("FLOTILLA HOLD 2 1 1 9 WAIT 0"), request("INCR {t}a")];
    shard.apply(2, &hold);
    let reads =
        |key: &str| format!("redis.call('SET', 'mine', 1) return redis.call('GET', '{key}')");
    assert_eq!(text(&shard.run(&reads("{t}b"), &["x"], &[])[0]), "$1 2 ");
    shard.ask("DEL mine");
    assert!(shard.run(&reads("{t}a"), &["x"], &[]).is_empty(), "it waits");
    assert_eq!(text(&shard.apply(3, &[request("EXISTS mine")])[0]), ":0 ", "and has done nothing");
    assert!(shard.apply(1, &[request("SET x 7")]).is_empty(), "its connection has sent it later");
    assert!(shard.run("return redis.call('DBSIZE')", &[], &[]).is_empty());
    let told = shard.apply(2, &[request("FLOTILLA FINISH 2 1 1 COMMIT")]);
    let told: Vec<String> = told.iter().map(text).collect();
    assert_eq!(told, ["+OK ", "$1 2 ", "+OK ", ":4 "]);
    assert!(!shard.machines[0].has_open_transactions());
}

#[test]
fn scripts_that_do_much_wait_for_the_next_entry() {
    let mut shard = Shard::at_level_1();
    let long = "for i = 1, 9e6 do end return redis.call('INCR', KEYS[1])";
    assert_eq!(shard.apply_entry(1, &vec![script(long, &["n"], &[]); 5], false).len(), 3);
    for machine in &shard.machines {
        assert_eq!(machine.next_expiry_ms(), Some(0), "the leader sees to the next entry");
    }
    shard.machines[1] = restored(&mut shard.machines[1]);
    let next = shard.apply(2, &[request("GET n")]);
    assert_eq!(next.iter().map(text).collect::<Vec<_>>(), [":4 ", ":5 ", "$1 5 "]);
    assert_eq!(shard.machines[0].next_expiry_ms(), None);
}

#[test]
#[ignore = "slow"]
fn an_entry_is_charged_once_for_the_compilation_of_each_script() {
    let answered = |scripts: usize| {
        let call =
            |at| script(&format!("{}return {}", " ".repeat(300_000), at % scripts), &[], &[]);
        Shard::whole().apply_entry(1, &(0..32).map(call).collect::<Vec<_>>(), false).len()
    };
    assert_eq!(answered(2), 32);
    assert!(answered(32) < 32);
}

#[test]
fn a_long_script_is_undone_and_makes_the_next_entry_heavy_also_after_a_snapshot() {
    let spins = "redis.call('INCR', 'n') for i = 1, 4e6 do end return redis.call('INCR', 'n')";
    let sorts = "redis.call('INCR', 'n') redis.call('SORT', 'l', 'LIMIT', 0, 1) \
                 return redis.call('INCR', 'n')";
    let mut shard = Shard::whole();
    shard.ask(&format!("RPUSH l {}", "1 ".repeat(50_001).trim_end()));
    for (long, reply) in [(spins, ":2 "), (sorts, ":4 ")] {
        let next = EntryWriter::new(TABLE_VERSION, shard.now_ms, None).finish();
        let pauses = |machine: &mut Machine| {
            let mut copy = restored(machine);
            let index = copy.applied_index() + 1;
            let applied =
                copy.try_apply(index, &next, 1_000_000, |_| true, &mut Answers::default());
            !applied.expect("no checkpoint is named")
        };
        assert!(!pauses(&mut shard.machines[0]));
        assert_eq!(shard.run(long, &[], &[]), []);
        shard.machines[1] = restored(&mut shard.machines[1]);
        assert!(shard.machines.iter_mut().all(pauses));
        assert_eq!(shard.apply(1, &[]).iter().map(text).collect::<Vec<_>>(), [reply]);
    }
}

#[test]
fn sort_that_names_too_many_keys_stops_its_script_from_level_5_on() {
    // The whole pattern counts, but its field is no part of a key, so level 4 needs little memory.
    let long = format!("w*->field\0{}", "x".repeat(64 << 10));
    let sorts = "redis.call('INCR', 'n') \
                 return redis.pcall('SORT', 'l', 'BY', ARGV[1], 'LIMIT', 0, 1)";
    let refusal = "-ERR the BY and GET patterns of SORT would name over 576 MiB of keys";
    for (level, pattern, reply, exists) in [
        (5, long.as_str(), refusal, ":0 "),
        (5, "w*->field", "*1 $1 1 ", ":1 "),
        (4, long.as_str(), "*1 $1 1 ", ":1 "),
    ] {
        let mut shard = Shard { version: table_version(level), ..Shard::whole() };
        shard.ask(&format!("RPUSH l {}", "1 ".repeat(10_000).trim_end()));
        let mut replies = shard.run(sorts, &["l", "n"], &[pattern]);
        // A script that meets a limit runs again as a long one, in the next entry.
        replies.extend(shard.apply(1, &[]));
        assert!(text(&replies[0]).starts_with(reply), "level {level}: {replies:?}");
        assert_eq!(shard.ask("EXISTS n"), exists);
    }
}

/// These replies and effects are those of commit `708b51f`, whose logs must replay alike.
#[test]
fn entries_of_level_1_keep_their_meaning() {
    let mut shard = Shard::at_level_1();
    shard.ask("SADD s a b aa c");
    for (script, reply) in [
        ("return math.random(1000000)", ":170829 "),
        ("redis.call('TIME') return redis.call('TIME')[2]", "$1 0 "),
        ("return redis.call('TIME')[2]", "$1 0 "),
        ("return redis.call('SCAN', 7, 'COUNT', 1)", "*2 $1 0 *1 $1 s "),
        ("return redis.pcall('INFO').err:sub(1, 32)", "$32 ERR This command is not possible "),
        (
            "redis.call('SET', 'kept', 1) while true do end",
            "-ERR script stopped: it took more than 20000000 instructions ",
        ),
    ] {
        assert_eq!(text(&shard.run(script, &[], &[])[0]), reply);
    }
    assert_eq!(shard.ask("GET kept"), "$1 1 ");
}

#[test]
fn a_sorted_set_that_was_large_has_the_lexical_ranges_of_its_copy() {
    for (mut shard, is_alike) in [(Shard::whole(), true), (Shard::at_level_1(), false)] {
        let members = (0..200).map(|number| format!("9 m{number}")).collect::<Vec<_>>().join(" ");
        shard.ask(&format!("ZADD {{k}}shrunk 1 a 2 b 3 c {members}"));
        shard.ask("ZREMRANGEBYSCORE {k}shrunk 9 9");
        shard.ask("ZADD {k}small 1 a 2 b 3 c");
        let counts =
            ["shrunk", "small"].map(|key| shard.ask(&format!("ZLEXCOUNT {{k}}{key} - [b")));
        assert_eq!(counts[0] == counts[1], is_alike, "{counts:?}");
    }
}

/// A leader may not know yet that the cluster has reached the level of a call.
#[test]
fn a_call_of_level_2_in_an_older_entry_undoes_a_flush_before_it() {
    let mut shard = Shard::at_level_1();
    shard.ask(&format!("RPUSH list {}", vec!["x"; 1_000].join(" ")));
    let mut setting = ScriptSetting::default();
    (setting.is_long, setting.instructions_max) = (true, Some(9_999));
    let endless = ScriptCall::new(b"while true do end").to_args_with(&setting);
    let [begin, push, flush] = ["FLOTILLA ATTEMPT 1 1 0", "RPUSH list y", "FLUSHALL"].map(request);
    let replies = shard.apply(1, &[begin, push, flush, endless]);
    assert!(text(&replies[0]).ends_with("the script has changed nothing "), "{replies:?}");
    assert_eq!(shard.ask("LLEN list"), ":1000 ");
}

#[test]
#[ignore = "takes long without optimization"]
fn commands_of_scripts_count_as_work() {
    let mut shard = Shard::at_level_1();
    let fills = "for i = 1, 50 do local t = {} for j = 1, 2000 do t[j] = i * 2000 + j end \
                 redis.call('SADD', KEYS[1], unpack(t)) end return redis.call('SCARD', KEYS[1])";
    assert_eq!(text(&shard.run(fills, &["s"], &[])[0]), ":100000 ");
    for slow in ["'SINTERCARD', 2, 's', 's'", "'SMEMBERS', 's'", "'SORT', 's', 'LIMIT', 0, 1"] {
        let repeats = format!("while true do redis.call({slow}) end");
        let reply = text(&shard.run(&repeats, &["s"], &[])[0]);
        assert!(reply.contains("more than 20000000 instructions"), "{reply}");
    }
}

#[test]
fn meta_keeps_functions_and_scripts() {
    let mut meta = Shard::new(0);
    let mut ask = |words: &[&str]| {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        text(&meta.apply(1, &[ArgsBuf::from_slices(&words)])[0])
    };
    let code = |library: &str, function: &str| {
        format!("#!lua name={library}\nredis.register_function('{function}', function() end)")
    };
    let (one, same, other) = (code("one", "f"), code("two", "F"), code("two", "g"));
    assert_eq!(ask(&["FUNCTION", "LOAD", &one]), "$3 one ");
    assert_eq!(ask(&["FUNCTION", "LOAD", &one]), "-ERR Library 'one' already exists ");
    assert_eq!(ask(&["FUNCTION", "LOAD", "REPLACE", &one]), "$3 one ");
    assert_eq!(ask(&["FUNCTION", "LOAD", "NOPE", &one]), "-ERR Unknown option given: NOPE ");
    assert_eq!(ask(&["FUNCTION", "LOAD", &same]), "-ERR Function F already exists ");
    assert_eq!(ask(&["FUNCTION", "LOAD", &other]), "$3 two ");
    let listed = ask(&["FUNCTION", "LIST", "LIBRARYNAME", "T*", "WITHCODE"]);
    assert!(listed.starts_with("*1 %4 $12 library_name $3 two $6 engine $3 LUA $9 functions *1 "));
    assert!(
        ask(&["FUNCTION", "STATS"]).ends_with("$15 libraries_count :2 $15 functions_count :2 ")
    );
    assert_eq!(ask(&["FUNCTION", "DELETE", "TWO"]), "-ERR Library not found ");
    assert_eq!(ask(&["FUNCTION", "DELETE", "two"]), "+OK ");
    assert_eq!(ask(&["FLOTILLA", "VERSIONS"]), "+4 0 0 ");
    assert_eq!(
        ask(&["FUNCTION", "FLUSH", "X"]),
        "-ERR FUNCTION FLUSH only supports SYNC|ASYNC option "
    );
    assert_eq!(ask(&["FUNCTION", "FLUSH"]), "+OK ");
    assert_eq!(ask(&["FUNCTION", "LIST"]), "*0 ");
    let name = flotilla_lua::sha1_hex(b"return 1");
    assert_eq!(ask(&["SCRIPT", "LOAD", "return 1"]), format!("$40 {name} "));
    assert!(ask(&["SCRIPT", "LOAD", "return }"]).starts_with("-ERR Error compiling script "));
    // A script above the limit of all scripts fails before it can evict the first one.
    let long = format!("return 1{}", " ".repeat(8 << 20));
    assert!(ask(&["SCRIPT", "LOAD", &long]).ends_with("script too long "));
    let metadata = meta.machines[0].metadata().expect("there are some");
    let found = flotilla_kv::functions::loaded_script(metadata, &name);
    assert_eq!(found, Some(&b"return 1"[..]));
}

/// A dump of two libraries from `redis-server` 7.0.15 is accepted, and our own dump round-trips.
#[test]
fn dumps_of_functions_are_those_of_redis() {
    let mut meta = Shard::new(0);
    let mut ask = |words: &[&[u8]]| meta.apply(1, &[ArgsBuf::from_slices(words)]).remove(0);
    let dumped: &[u8] =
        b"\xf5\xc3@E@Z\x1f#!lua name=g3 \nredis.register_fu\x0bnction(\"b\", \xe0\x00\r\
        \x07) return \x06\xe0\x0c.\x04 end)";
    let mut payload = dumped.to_vec();
    payload.extend_from_slice(&10_u16.to_le_bytes());
    let sum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Redis, &payload);
    payload.extend_from_slice(&sum.to_le_bytes());
    assert_eq!(text(&ask(&[b"FUNCTION", b"RESTORE", &payload])), "+OK ");
    let exists = "-ERR Library g3 already exists ";
    assert_eq!(text(&ask(&[b"FUNCTION", b"RESTORE", &payload, b"APPEND"])), exists);
    let ScriptReply::Done(done) = ask(&[b"FUNCTION", b"DUMP"]) else { panic!("a payload") };
    let whole = flotilla_resp::parse_value(&done.reply);
    let Ok(Some((flotilla_resp::Value::Bulk(own), _))) = whole else { panic!("a payload") };
    assert_eq!(text(&ask(&[b"FUNCTION", b"RESTORE", &own, b"REPLACE"])), "+OK ");
    assert_eq!(text(&ask(&[b"FUNCTION", b"RESTORE", &own, b"FLUSH"])), "+OK ");
    let wrong = "-ERR DUMP payload version or checksum are wrong ";
    assert_eq!(text(&ask(&[b"FUNCTION", b"RESTORE", &own[1..]])), wrong);
    let policy =
        "-ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE. ";
    assert_eq!(text(&ask(&[b"FUNCTION", b"RESTORE", &own, b"X"])), policy);
}
