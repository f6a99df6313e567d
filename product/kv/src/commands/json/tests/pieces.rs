//! Documents in pieces: the same replies as packed ones, their levels, and their costs.

use super::*;
use crate::rare::{Limit, simulate};
use crate::values::Value;

const PIECES_LEVEL: u8 = Gate::JsonPieces.level();

const DOCUMENT: &str = concat!(
    r#"{"a":[1,[2,3],{"a":"x,y"},4.5,true],"n":1,"#,
    r#""s":"a\"long,text]","o":{"a":[],"n":2,"b":false}}"#
);
const PATHS: &str = "$ . $.a a $.o o $.n .s $.a[1] a[-1] $.a[1:4] $.o.new $.o.a $.* $..a $..* \
    $.a[?(@>1)] $[?(@.n==2)] $.a[9]";
/// `@` stands for the key, and `%` for a path.
const COMMANDS: &str = r#"GET @ %;GET @ % $.n;GET @ INDENT _ %;MGET @ none %;TYPE @ %;RESP @ %;
    STRLEN @ %;ARRLEN @ %;OBJLEN @ %;OBJKEYS @ %;DEBUG MEMORY @ %;ARRINDEX @ % [2,3];
    SET @ % {"a":[5,6,7],"n":"some,text"};SET @ % 1 NX;MSET @ % [1,2] @ $.z 3;DEL @ %;CLEAR @ %;
    MERGE @ % {"n":null,"p":{"q":1}};MERGE @ % {};TOGGLE @ %;NUMINCRBY @ % 10;STRAPPEND @ % "]";
    ARRAPPEND @ % 8 {"a":9};ARRINSERT @ % 1 null;ARRPOP @ %;ARRPOP @ % 1;ARRTRIM @ % 1 -2"#;

fn reply(machine: &mut Machine, args: &ArgsBuf) -> Vec<u8> {
    let slot = Some(slot_of(b"k"));
    let scope = Scope { slot, now_ms: 1, ttl_clock_ms: 1, owned: SlotSet::all() };
    let mut out = Vec::new();
    machine.state.write(&scope, args.as_args(), &mut out);
    out
}

fn is_in_pieces(machine: &Machine) -> bool {
    let keyspace = &machine.state.keyspace;
    let entry = keyspace.find(keyspace.table(slot_of(b"k"), 0), b"k", 1);
    matches!(entry.expect("the key exists").value, Value::Large(_))
}

/// Finishes a snapshot, and returns the machine that it holds.
fn restored(machine: &mut Machine, level: u8) -> Machine {
    let mut snapshot = Vec::new();
    while !machine.walk_snapshot(4_096, &mut snapshot).complete {}
    let mut restorer = Restorer::new(1);
    restorer.chunk(&snapshot).expect("a machine wrote the snapshot");
    let mut restored = restorer.finish().expect("the snapshot is complete");
    restored.state.set_level(level);
    restored
}

/// A document of about this many bytes, most of which are in the array `a`.
fn long_document(bytes: usize) -> String {
    let element = format!("\"{}\",", "x".repeat(97));
    format!(r#"{{"a":[{}0],"o":{{}},"n":1}}"#, element.repeat(bytes / element.len()))
}

#[test]
fn every_command_answers_alike_in_pieces_and_is_undone() {
    let packed = &mut machine_at(PIECES_LEVEL);
    let pieces = &mut machine_at(PIECES_LEVEL);
    let mut both = |line: &str, is_undone: bool| {
        let replies = [(&mut *packed, &[][..]), (&mut *pieces, &[Limit::PieceBytes][..])].map(
            |(machine, shrunk)| {
                simulate(None, shrunk);
                let keyspace = &mut machine.state.keyspace;
                let before = (keyspace.digest(), keyspace.bytes());
                keyspace.begin_attempt(true);
                let replies = [line, "DUMP k"].map(|line| reply(machine, &command(line)));
                let keyspace = &mut machine.state.keyspace;
                if is_undone {
                    keyspace.undo_attempt();
                    assert_eq!((keyspace.digest(), keyspace.bytes()), before, "{line}");
                }
                keyspace.keep_attempt();
                assert_eq!(is_in_pieces(machine), !shrunk.is_empty());
                replies.map(|reply| reply.escape_ascii().to_string())
            },
        );
        assert_eq!(replies[0], replies[1], "{line}");
    };
    both(&format!("JSON.SET k $ {DOCUMENT}"), false);
    for template in COMMANDS.split(';') {
        let template = template.trim().replace('@', "k").replace("none", "{k}none");
        for path in PATHS.split(' ') {
            both(&format!("JSON.{}", template.replace('%', path)), true);
        }
    }
}

#[test]
fn pieces_survive_snapshots_and_dumps() {
    let machine = &mut machine_at(PIECES_LEVEL);
    run(machine, &format!("JSON.SET k $ {}", long_document(50_000)));
    run(machine, "PEXPIREAT k 5000");
    run(machine, &format!("JSON.ARRINSERT k $.a 100 {}", long_document(7_000)));
    let text = run(machine, "JSON.GET k");
    let digest = machine.state.keyspace.digest();
    let dump = reply(machine, &command("DUMP k"));
    let contents = reply(machine, &command("FLOTILLA DIGEST k"));
    machine.start_snapshot();
    run(machine, "JSON.ARRPOP k $.a 100");

    let copy = &mut restored(machine, PIECES_LEVEL);
    assert_eq!(copy.state.keyspace.digest(), digest);
    assert_eq!(run(copy, "JSON.GET k"), text);
    run(copy, "JSON.ARRPOP k $.a 100");
    assert_eq!(copy.state.keyspace.digest(), machine.state.keyspace.digest());
    assert_eq!(run(copy, "PEXPIRETIME k"), ":5000");

    let payload = &dump[dump.iter().position(|&it| it == b'\n').expect("a header") + 1..];
    let payload = payload.strip_suffix(b"\r\n").expect("a bulk string");
    for level in [LEVEL, PIECES_LEVEL] {
        let other = &mut machine_at(level);
        reply(other, &ArgsBuf::from_slices(&[b"RESTORE", b"k", b"0", payload]));
        assert_eq!(is_in_pieces(other), level == PIECES_LEVEL);
        assert_eq!(run(other, "JSON.GET k"), text);
        assert_eq!(reply(other, &command("FLOTILLA DIGEST k")), contents);
    }
}

#[test]
fn document_is_cut_by_its_first_write_at_level_5() {
    let machine = &mut machine_at(LEVEL);
    run(machine, &format!("JSON.SET k $ {}", long_document(20_000)));
    run(machine, "JSON.NUMINCRBY k n 1");
    assert!(!is_in_pieces(machine));
    machine.state.set_level(PIECES_LEVEL);
    run(machine, "JSON.NUMINCRBY k n 1");
    assert!(is_in_pieces(machine));

    // A move may bring pieces to a shard whose leader has yet to learn of the level.
    machine.start_snapshot();
    let behind = &mut restored(machine, LEVEL);
    assert_eq!(run(behind, "JSON.NUMINCRBY k n 1"), "4");
    run(behind, "JSON.CLEAR k a");
    assert!(!is_in_pieces(behind));
}

#[test]
fn document_exceeds_16_mib_only_from_level_5() {
    let text = format!("\"{}\"", "x".repeat(FLAT_BYTES_MAX - 1));
    let mut payload = Vec::new();
    flotilla_rdb::write::json(text.as_bytes(), &mut payload);
    flotilla_rdb::append_footer(&mut payload, 9);
    let set = ArgsBuf::from_slices(&[b"JSON.SET", b"k", b"$", text.as_bytes()]);
    let restore = ArgsBuf::from_slices(&[b"RESTORE", b"k", b"0", &payload]);
    let lent = LentValue { database: 0, key: b"k", expires_at_ms: 0, payload: &payload };
    for (level, args, start) in [
        (LEVEL, &set, "-ERR a JSON document has at most 16777216 bytes"),
        (LEVEL, &restore, "-ERR Bad data format"),
        (LEVEL, &lent.to_write(), "+OK"),
        (PIECES_LEVEL, &set, "+OK"),
    ] {
        let machine = &mut machine_at(level);
        assert!(reply(machine, args).starts_with(start.as_bytes()), "{start}");
        assert!(start != "+OK" || is_in_pieces(machine));
    }
}

#[test]
fn work_follows_the_path() {
    const BYTES: usize = 2_000_000;
    const ELEMENTS: usize = BYTES / ELEMENT_BYTES / 4;
    let machine = &mut machine_at(PIECES_LEVEL);
    run(machine, &format!("JSON.SET k $ {}", long_document(BYTES)));
    for (line, is_long) in [
        ("JSON.NUMINCRBY k $.n 1", false),
        ("JSON.ARRAPPEND k $.a 1", false),
        ("JSON.ARRPOP k $.a 0", false),
        ("JSON.SET k $.o.new 1", false),
        ("JSON.MSET k $.a[777] 1", false),
        (r#"JSON.MERGE k $ {"n":5}"#, false),
        ("JSON.GET k $.a[-3:]", false),
        ("JSON.DEL k $.a[?(@==5)]", true),
        ("JSON.ARRINDEX k $.a 5", true),
        ("JSON.RESP k $.a", true),
    ] {
        assert_eq!(is_heavy(machine, &command(line), ELEMENTS), is_long, "{line}");
        machine.take_computed();
        take_work();
        assert!(!run(machine, line).starts_with('-'), "{line}");
        assert_eq!(take_work() > ELEMENTS as u64, is_long, "{line}");
        assert!(is_long || machine.take_computed() < BYTES / 10, "{line}");
    }
}
