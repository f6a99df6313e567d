//! Commands as a client sees them: golden scripts of exact replies, and what the table promises.
//!
//! A script in `scripts/commands` is a list of `> command` lines, each followed by its reply as
//! RESP3 with a space in place of each line end but the last. `now N` sets the applied clock to N
//! milliseconds, and `level N` starts an empty shard at that feature level. A word is written as it
//! is, `''` is the empty one, and `\xNN` is a byte.
//! `UPDATE_SCRIPTS=1` writes the replies that were given. Those of scripts without `now` are what
//! Redis 7.0 answers, byte for byte, unless the script's first line says otherwise.

mod lines;

use flotilla_kv::command::{self, Combine, Flag, Merge, Part, PartReply, Route, Spec};
use flotilla_kv::{Args, ArgsBuf, Scope, ShardState, Slot, SlotSet, execute};
use flotilla_shard::{SLOTS, slot_of};
use lines::request;
use std::path::Path;

/// A shard of all slots, and its clock.
struct Shard {
    state: ShardState,
    owned: SlotSet,
    now_ms: u64,
    /// Whether reads go through the log too, as they do in a script with a feature level.
    logs_reads: bool,
}

impl Shard {
    fn new() -> Self {
        let owned = SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]);
        Self { state: ShardState::new(7), owned, now_ms: 1_000_000, logs_reads: false }
    }

    /// The reply of a whole request, answered as a node answers it.
    fn answer(&mut self, args: Args<'_>) -> Vec<u8> {
        let mut out = Vec::new();
        let spec = match command::resolve(args) {
            Ok(spec) => spec,
            Err(rejected) => {
                rejected.write_to(&mut out);
                return out;
            }
        };
        if let Some(error) = spec.argument_error(args) {
            flotilla_resp::encode::error(&mut out, error);
        } else if spec.name.starts_with("command") {
            command::command_reply(args, &mut out);
        } else if spec.has_keys() {
            self.answer_by_slot(spec, args, &mut out);
        } else {
            self.execute(spec, None, args, &mut out);
            if let Some(merge) = spec.merge_of_shards() {
                let whole = std::mem::take(&mut out);
                merge.replies(&[PartReply { reply: &whole, positions: &[] }], &mut out);
            }
        }
        out
    }

    fn answer_by_slot(&mut self, spec: &Spec, args: Args<'_>, out: &mut Vec<u8>) {
        if spec.combine.is_none() {
            let first = spec.keys(args).expect("it was resolved").next();
            let slot = slot_of(first.expect("it has a key").1);
            return self.execute(spec, Some(slot), args, out);
        }
        let parts = command::split(spec, args).expect("resolved, and cut by slot");
        let mut replies = Vec::new();
        for part in &parts {
            let mut reply = Vec::new();
            self.execute(spec, Some(part.slot), part.args.as_args(), &mut reply);
            replies.push(reply);
        }
        if let Some(combine) = spec.combine {
            combine_parts(combine, &parts, &replies, out);
        }
    }

    fn execute(&mut self, spec: &Spec, slot: Option<Slot>, args: Args<'_>, out: &mut Vec<u8>) {
        let scope =
            Scope { slot, now_ms: self.now_ms, ttl_clock_ms: self.now_ms, owned: &self.owned };
        if spec.is_write() || self.logs_reads {
            self.state.write(&scope, args, out);
        } else {
            self.state.read(&scope, args, out);
        }
    }
}

fn combine_parts(combine: Combine, parts: &[Part], replies: &[Vec<u8>], out: &mut Vec<u8>) {
    let answered: Vec<PartReply<'_>> = parts
        .iter()
        .zip(replies)
        .map(|(part, reply)| PartReply { reply, positions: &part.positions })
        .collect();
    combine.replies(&answered, out);
}

fn shown(reply: &[u8]) -> String {
    let ended = reply.strip_suffix(b"\r\n").expect("a reply ends its line");
    ended.escape_ascii().to_string().replace("\\r\\n", " ").replace("\\'", "'")
}

/// The script with the replies that a fresh shard gives.
fn replayed(script: &str) -> String {
    let mut shard = Shard::new();
    let mut given = Vec::new();
    for line in script.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            let reply = shard.answer(request(command).as_args());
            given.push(line.to_owned());
            given.push(shown(&reply));
        } else if let Some(now_ms) = line.strip_prefix("now ") {
            shard.now_ms = now_ms.parse().expect("now and milliseconds");
            given.push(line.to_owned());
        } else if let Some(level) = line.strip_prefix("level ") {
            shard.state = ShardState::new(7);
            shard.state.set_level(level.parse().expect("a level"));
            shard.logs_reads = true;
            given.push(line.to_owned());
        } else if line.is_empty() || line.starts_with("# ") {
            given.push(line.to_owned());
        }
    }
    given.join("\n") + "\n"
}

/// The text of a generated file, which `update` tells to be written first.
fn checked_in(path: &Path, generated: &str, update: &str) -> String {
    if std::env::var_os(update).is_some() {
        std::fs::write(path, generated).expect("the file can be written");
    }
    std::fs::read_to_string(path).expect("the file is there")
}

#[test]
fn blocks_of_a_stream_end_by_size_from_level_3() {
    for (level, len) in [(2, 30), (3, 10)] {
        let add = format!("> XADD s MAXLEN ~ 10 * f {}\n", "x".repeat(5_000));
        let given = replayed(&format!("level {level}\n{}> XLEN s", add.repeat(30)));
        assert_eq!(given.lines().last(), Some(&*format!(":{len}")));
    }
}

#[test]
fn scripts_are_answered_exactly() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts/commands");
    let mut count = 0;
    for entry in std::fs::read_dir(folder).expect("the folder of scripts") {
        let path = entry.expect("an entry of the folder").path();
        let script = std::fs::read_to_string(&path).expect("a script is text");
        let given = replayed(&script);
        assert_eq!(checked_in(&path, &given, "UPDATE_SCRIPTS"), given, "{}", path.display());
        count += 1;
    }
    assert!(count >= 10, "only {count} scripts were found");
}

#[test]
fn the_page_of_differences_is_the_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/COMPAT.md");
    // The differ generates the last section.
    let old = std::fs::read_to_string(&path).expect("the page exists");
    let listed = old.find("## Listed differences").expect("the page has the differ's section");
    let page = command::compat_markdown() + &old[listed..];
    assert_eq!(
        checked_in(&path, &page, "UPDATE_COMPAT"),
        page,
        "run UPDATE_COMPAT=1 cargo test -p flotilla-kv"
    );
}

#[test]
fn find_finds_every_command_in_any_case_and_nothing_else() {
    for spec in command::all() {
        let upper = spec.name.to_ascii_uppercase();
        for name in [spec.name, upper.as_str()] {
            let found = command::find(name.as_bytes()).expect("the command is in the table");
            assert!(std::ptr::eq(found, spec), "{name}");
        }
        for at in 0..spec.name.len() {
            let mut near = spec.name.as_bytes().to_vec();
            for byte in 0..=u8::MAX {
                near[at] = byte;
                let known =
                    command::all().find(|spec| near.eq_ignore_ascii_case(spec.name.as_bytes()));
                assert_eq!(command::find(&near).map(|spec| spec.name), known.map(|spec| spec.name));
            }
        }
        for other in [format!("{}x", spec.name), spec.name[1..].to_owned()] {
            let known = command::all().any(|spec| spec.name == other);
            assert_eq!(command::find(other.as_bytes()).is_some(), known, "{other}");
        }
    }
    let mut names: Vec<&str> = command::all().map(|spec| spec.name).collect();
    names.sort_unstable();
    assert!(names.windows(2).all(|pair| pair[0] != pair[1]));
    for name in [&b""[..], b"\x00", b"get\x00", b"GE", b"\xff\xff\xff", b"client|id"] {
        assert!(command::find(name).is_none(), "{name:?}");
    }
}

#[test]
fn flags_route_and_keys_agree() {
    for spec in command::all() {
        let is_script = spec.name.starts_with("eval") || spec.name.starts_with("fcall");
        // The node asks the shards of these keys, in words of its own.
        let goes_to_one_shard = matches!(spec.route, Route::Keyed | Route::Meta);
        let shared_prefixes = ["function|", "script|", "flotilla|versions"];
        let is_shared = spec.family == command::Family::Search
            || shared_prefixes.iter().any(|it| spec.name.starts_with(it));
        assert_eq!(spec.is_of_meta(), goes_to_one_shard && is_shared, "{}", spec.name);
        let keyed = (goes_to_one_shard && !spec.is_of_meta()) || spec.name == "watch" || is_script;
        assert_eq!(spec.has_keys(), keyed, "{}", spec.name);
        assert_eq!(spec.has(Flag::Write), spec.is_write(), "{}", spec.name);
        let reads = matches!(spec.route, Route::Keyed | Route::EveryShard(_) | Route::Scan)
            && !spec.is_write();
        // A script or a search reads no key by itself, and LOLWUT reads nothing.
        let is_search = matches!(spec.route, Route::Search(_) | Route::Cursor(_));
        let is_free = is_script || is_search || spec.name == "lolwut";
        assert!(is_free || spec.has(Flag::ReadOnly) == reads, "{}", spec.name);
        if spec.combine.is_some() {
            assert_eq!(spec.last_key, -1, "{} is cut by slot to its end", spec.name);
        }
        // Newer commands of several keys need them in one shard, except those that add samples.
        let has_several = spec.last_key != spec.first_key;
        let splits = spec.level == 0 || spec.name == "ts.madd";
        assert_eq!(spec.combine.is_some(), has_several && splits, "{}", spec.name);
        assert!(!spec.summary.is_empty(), "{}", spec.name);
        for sub in spec.subcommands {
            assert_eq!(sub.name, format!("{}|{}", spec.name, sub.verb()));
            assert!(!sub.is_of_node() || !sub.has_keys(), "{}", sub.name);
            assert!(!sub.summary.is_empty(), "{}", sub.name);
            assert_eq!(sub.family, spec.family, "{}", sub.name);
        }
        assert_eq!(
            spec.subcommands.is_empty(),
            spec.subcommand(b"HELP").is_none(),
            "every container has HELP: {}",
            spec.name
        );
    }
}

#[test]
fn every_command_of_a_shard_is_executed() {
    for spec in command::all() {
        let argc = spec.arity.unsigned_abs() as usize;
        let mut words = vec![spec.name.as_bytes()];
        words.resize(argc, b"7");
        let args = ArgsBuf::from_slices(&words);
        let mut shard = Shard::new();
        let slot = spec.has_keys().then(|| slot_of(b"7"));
        let mut out = Vec::new();
        shard.execute(spec, slot, args.as_args(), &mut out);
        let refused = out.starts_with(b"-ERR the command can't be executed by a shard");
        assert_eq!(refused, spec.is_of_node(), "{} {}", spec.name, shown(&out));
    }
}

#[test]
fn keys_are_told_with_their_argument_numbers() {
    let cases: [(&str, &[(usize, &str)]); 5] = [
        ("GET a", &[(1, "a")]),
        ("SORT a STORE b GET # STORE c", &[(1, "a"), (7, "c")]),
        ("SET a v EX 10", &[(1, "a")]),
        ("MSET a 1 b 2 a 3", &[(1, "a"), (3, "b"), (5, "a")]),
        ("DEL x y", &[(1, "x"), (2, "y")]),
    ];
    for (line, expected) in cases {
        let args = request(line);
        let spec = command::resolve(args.as_args()).expect("a known command");
        let keys: Vec<_> = spec.keys(args.as_args()).expect("it has keys").collect();
        let expected: Vec<_> = expected.iter().map(|(at, key)| (*at, key.as_bytes())).collect();
        assert_eq!(keys, expected, "{line}");
    }
    let ping = request("PING");
    let spec = command::resolve(ping.as_args()).expect("a known command");
    assert!(spec.keys(ping.as_args()).is_err());
}

#[test]
fn parts_are_by_slot_and_keep_their_order() {
    // foo is in slot 12182, bar in 5061; the tag puts the third beside foo.
    let args = request("MSET foo 1 bar 2 {foo}x 3 foo 4");
    let spec = command::resolve(args.as_args()).expect("a known command");
    let parts = command::split(spec, args.as_args()).expect("it has keys");
    let seen: Vec<_> = parts.iter().map(|part| (part.slot, part.positions.as_slice())).collect();
    assert_eq!(seen, [(Slot(5061), &[1][..]), (Slot(12182), &[0, 2, 3])]);
    assert_eq!(parts[0].args, request("MSET bar 2"));
    assert_eq!(parts[1].args, request("MSET foo 1 {foo}x 3 foo 4"));

    let set = request("SET foo v EX 10");
    let spec = command::resolve(set.as_args()).expect("a known command");
    let parts = command::split(spec, set.as_args()).expect("it has a key");
    assert_eq!((parts.len(), &parts[0].args, parts[0].slot), (1, &set, Slot(12182)));
}

#[test]
fn replies_of_parts_become_one() {
    let merged = |merge: Merge, parts: &[(&str, &[u32])]| {
        let parts: Vec<PartReply<'_>> = parts
            .iter()
            .map(|(reply, positions)| PartReply { reply: reply.as_bytes(), positions })
            .collect();
        let mut out = Vec::new();
        merge.replies(&parts, &mut out);
        String::from_utf8(out).expect("the parts are text")
    };
    let combined = |combine, parts: &[(&str, &[u32])]| merged(Merge::Combine(combine), parts);
    assert_eq!(combined(Combine::Sum, &[(":2\r\n", &[]), (":40\r\n", &[])]), ":42\r\n");
    assert_eq!(combined(Combine::AllOk, &[("+OK\r\n", &[]), ("+OK\r\n", &[])]), "+OK\r\n");
    assert_eq!(
        combined(Combine::Concat, &[("*1\r\n$1\r\na\r\n", &[]), ("*0\r\n", &[])]),
        "*1\r\n$1\r\na\r\n"
    );
    assert_eq!(
        combined(
            Combine::Interleave,
            &[("*2\r\n$2\r\n\r\n\r\n_\r\n", &[2, 0]), ("*1\r\n$1\r\nb\r\n", &[1])]
        ),
        "*3\r\n_\r\n$1\r\nb\r\n$2\r\n\r\n\r\n"
    );
    let chosen = [
        ("*3\r\n:0\r\n:5\r\n$1\r\na\r\n", &[][..]),
        ("_\r\n", &[]),
        ("*3\r\n:7\r\n:0\r\n$1\r\nb\r\n", &[]),
    ];
    assert_eq!(merged(Merge::Choose, &chosen), "$1\r\nb\r\n");
    assert_eq!(merged(Merge::Choose, &[("_\r\n", &[])]), "_\r\n");
    let first_error = combined(Combine::Sum, &[(":1\r\n", &[]), ("-ERR no\r\n", &[])]);
    assert_eq!(first_error, "-ERR no\r\n");
    let odd: [(Combine, &str); 7] = [
        (Combine::Sum, "+OK\r\n"),
        (Combine::Sum, ":1\r\n:2\r\n"),
        (Combine::AllOk, ":1\r\n"),
        (Combine::Concat, "*-1\r\n"),
        (Combine::Interleave, "*1\r\n+OK\r\n"),
        (Combine::Interleave, "*1\r\n$5\r\nab\r\n"),
        (Combine::Interleave, "*1\r\n$9223372036854775807\r\n"),
    ];
    for (combine, reply) in odd {
        let told = combined(combine, &[(reply, &[0])]);
        assert_eq!(told, "-ERR a shard gave a reply of an unexpected form\r\n", "{reply:?}");
    }
}

#[test]
fn a_shard_refuses_what_was_sent_to_it_wrongly() {
    let mut shard = Shard::new();
    let mut told = |slot: Option<Slot>, line: &str| {
        let args = request(line);
        let spec = command::find(args.as_args().get(0).expect("a name")).expect("a command");
        let mut out = Vec::new();
        shard.execute(spec, slot, args.as_args(), &mut out);
        shown(&out)
    };
    let cross = "-CROSSSLOT Keys in request don't hash to the same slot";
    assert_eq!(told(Some(Slot(1)), "GET foo"), cross);
    assert_eq!(told(None, "GET foo"), cross);
    assert_eq!(told(None, "SET foo 1"), cross);
    assert_eq!(told(Some(Slot(12182)), "DEL foo bar"), cross);
    assert_eq!(told(Some(Slot(1)), "MGET foo bar"), cross);
    assert_eq!(told(Some(Slot(12182)), "MGET foo bar"), "*2 _ _");
    assert_eq!(told(Some(Slot(12182)), "FLUSHALL"), cross);
    assert_eq!(
        told(Some(Slot(12182)), "SET foo"),
        "-ERR wrong number of arguments for 'set' command"
    );
    assert_eq!(told(Some(Slot(12182)), "GET foo"), "_");
}

#[test]
fn a_failed_command_leaves_what_was_there_before_it() {
    let mut shard = Shard::new();
    let scope =
        Scope { slot: Some(slot_of(b"k")), now_ms: 5, ttl_clock_ms: 5, owned: &shard.owned };
    let mut out = b"earlier".to_vec();
    let args = request("SET k v EX 0");
    shard.state.write(&scope, args.as_args(), &mut out);
    assert_eq!(out, b"earlier-ERR invalid expire time in 'set' command\r\n");
    assert!(shard.state.keyspace.is_empty());
}

#[test]
fn a_string_can_grow_to_the_limit_and_not_beyond() {
    let mut shard = Shard::new();
    let last = execute::MAX_VALUE_BYTES - 1;
    let grown = shard.answer(request(&format!("SETRANGE k {last} x")).as_args());
    assert_eq!(shown(&grown), format!(":{}", execute::MAX_VALUE_BYTES));
    let refused = "-ERR string exceeds maximum allowed size (proto-max-bulk-len)";
    for line in ["APPEND k y", "SETRANGE k 16777216 y", "SETRANGE k 9223372036854775807 y"] {
        assert_eq!(shown(&shard.answer(request(line).as_args())), refused, "{line}");
    }
    assert_eq!(shown(&shard.answer(request("STRLEN k").as_args())), ":16777216");
}

/// It may name one long value many times.
#[test]
fn a_reply_beyond_the_limit_is_not_made() {
    let mut shard = Shard::new();
    let value = vec![b'x'; 1 << 20];
    shard.answer(ArgsBuf::from_slices(&[b"SET", b"long", &value]).as_args());
    let mut mget = |count: usize| {
        let words = [vec![&b"MGET"[..]], vec![&b"long"[..]; count]].concat();
        shard.answer(ArgsBuf::from_slices(&words).as_args())
    };
    assert!(mget(63).len() > 63 << 20);
    assert_eq!(mget(65), execute::REPLY_TOO_LONG);

    let mut shard = Shard::new();
    let mut keys = |more: std::ops::Range<u8>| {
        for number in more {
            let key = vec![number; 1 << 20];
            shard.answer(ArgsBuf::from_slices(&[b"SET", &key, b"value"]).as_args());
        }
        shard.answer(request("KEYS *").as_args())
    };
    assert!(keys(0..63).len() > 63 << 20);
    assert_eq!(keys(63..65), execute::REPLY_TOO_LONG);
    let mut page = |count: usize| shard.answer(request(&format!("SCAN 0 COUNT {count}")).as_args());
    assert!(page(10).len() > 9 << 20);
    assert_eq!(page(1_000), execute::REPLY_TOO_LONG);
}

/// A leader that walked five million keys for `KEYS` was silent for so long that it lost the lead,
/// and the next one was asked.
#[test]
#[ignore = "slow"]
fn keys_of_a_shard_that_is_too_large_to_be_walked_at_once_are_not_listed() {
    let mut shard = Shard::new();
    let mut keys = |numbers: std::ops::Range<u32>| {
        for number in numbers {
            let slot = Slot((number % u32::from(SLOTS)) as u16);
            shard.state.keyspace.set(slot, &number.to_le_bytes(), b"", None);
        }
        let reply = shard.answer(request("KEYS nothing").as_args());
        String::from_utf8(reply).expect("no key is listed")
    };
    assert_eq!(keys(0..1_000_000), "*0\r\n");
    assert!(keys(1_000_000..1_000_001).contains("use SCAN"));
}

#[test]
#[ignore = "slow"]
fn a_description_beyond_the_limit_is_not_made() {
    for what in ["DOCS", "INFO"] {
        let words =
            [vec![&b"COMMAND"[..], what.as_bytes()], vec![&b"cluster"[..]; 100_000]].concat();
        let mut out = b"before".to_vec();
        command::command_reply(ArgsBuf::from_slices(&words).as_args(), &mut out);
        assert_eq!(out, [&b"before"[..], execute::REPLY_TOO_LONG].concat(), "{what}");
    }
}

#[test]
fn ttl_is_counted_from_the_later_clock() {
    let mut shard = Shard::new();
    shard.answer(request("SET k v PX 10000").as_args());
    let scope = |ttl_clock_ms| Scope {
        slot: Some(slot_of(b"k")),
        now_ms: 1_000_000,
        ttl_clock_ms,
        owned: &shard.owned,
    };
    for (clock_ms, left) in [(1_004_000, ":6000"), (1_010_000, ":0"), (2_000_000, ":0")] {
        let mut out = Vec::new();
        let args = request("PTTL k");
        shard.state.read(&scope(clock_ms), args.as_args(), &mut out);
        assert_eq!(shown(&out), left);
    }
}

#[test]
fn scan_goes_through_all_pages() {
    let mut shard = Shard::new();
    for number in 0..500 {
        shard.answer(request(&format!("SET key:{number} v")).as_args());
    }
    let (mut cursor, mut seen, mut pages) = (String::from("0"), Vec::new(), 0);
    loop {
        let line = format!("SCAN {cursor} COUNT 50 MATCH key:*");
        let reply = shown(&shard.answer(request(&line).as_args()));
        let words: Vec<&str> = reply.split(' ').collect();
        assert_eq!(words[0], "*2");
        words[4..].chunks(2).for_each(|key| seen.push(key[1].to_owned()));
        words[2].clone_into(&mut cursor);
        pages += 1;
        if cursor == "0" {
            break;
        }
    }
    seen.sort_unstable();
    assert_eq!(seen.len(), 500);
    seen.dedup();
    assert_eq!((seen.len(), pages >= 10), (500, true));
}
