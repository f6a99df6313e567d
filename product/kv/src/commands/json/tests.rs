//! The rules for documents that a golden script can't show: levels, work, snapshots.

mod pieces;

use flotilla_json::{DEPTH_MAX, FLAT_BYTES_MAX};
use flotilla_shard::{SLOTS, Slot, slot_of};

use crate::execute::event_loop::limit_entry;
use crate::execute::lending::LentValue;
use crate::execute::{is_paused, padding, take_work};
use crate::feed::{Cursor, Page, Tag, take_item};
use crate::keyspace::FeedTerms;
use crate::level::Gate;
use crate::values::json::ELEMENT_BYTES;
use crate::{ArgsBuf, Machine, Restorer, Scope, SlotSet};

const LEVEL: u8 = Gate::Json.level();

fn machine_at(level: u8) -> Machine {
    let mut machine = Machine::new(1, &[(Slot(0), Slot(SLOTS - 1))]);
    machine.state.set_level(level);
    machine
}

/// A command of a RESP2 client.
fn command(line: &str) -> ArgsBuf {
    let mut args = ArgsBuf::from_slices(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    args.set_resp2();
    args
}

/// The last line of the reply; `None` at the limit of so many elements.
fn run_within(machine: &mut Machine, args: &ArgsBuf, elements: usize) -> Option<String> {
    let args = args.as_args();
    let slot = args.get(1).map(slot_of);
    let scope = Scope { slot, now_ms: 1, ttl_clock_ms: 1, owned: SlotSet::all() };
    let mut out = Vec::new();
    if !machine.state.write_within(&scope, args, elements, &mut out) {
        return None;
    }
    String::from_utf8_lossy(&out).lines().last().map(str::to_owned)
}

fn run(machine: &mut Machine, line: &str) -> String {
    run_within(machine, &command(line), usize::MAX).expect("there is no limit")
}

/// Whether a command pauses an entry that may process so many elements. A command that does not
/// pause is executed.
fn is_heavy(machine: &mut Machine, args: &ArgsBuf, elements: usize) -> bool {
    limit_entry(elements, || {
        run_within(machine, args, usize::MAX);
        is_paused()
    })
}

/// The effects of a command on the document `k`. Asserts that they repeat the command.
fn effects_of(line: &str, level: u8) -> Vec<String> {
    let machine = &mut machine_at(level);
    let receiver = &mut machine_at(level);
    let create = r#"JSON.SET k $ {"a":[2,3],"n":4}"#;
    run(machine, create);
    run(receiver, create);
    let terms = FeedTerms { id: b"a", bytes_max: 1 << 20, now_ms: 1, owned: SlotSet::all() };
    machine.state.keyspace.open_feed(terms, 1);
    run(machine, line);
    machine.state.keyspace.end_entry(1);

    let page = machine.state.keyspace.effects_page(b"a", Cursor::default(), 1 << 20);
    let page = page.expect("the feed is open");
    let mut items = Page::parse(&page).expect("the page is whole").bytes;
    let mut effects = Vec::new();
    while let Some((tag, args)) = take_item(&mut items) {
        if tag == Tag::Command {
            let words: Vec<_> = args.iter().map(String::from_utf8_lossy).collect();
            effects.push(words.join(" "));
        }
    }
    for effect in &effects {
        run(receiver, effect);
    }
    for read in ["JSON.GET k", "JSON.GET new"] {
        assert_eq!(run(receiver, read), run(machine, read), "{line}");
    }
    effects
}

#[test]
fn json_mset_records_the_triples_that_took_effect() {
    let level = Gate::JsonPathEffects.level();
    let line = "JSON.MSET new $ {} k $.no.parent 1 new $.a 2 k $.a[*] 5";
    assert_eq!(
        effects_of(line, level),
        ["JSON.SET new $ {}", "JSON.SET new $.a 2", "JSON.SET k $.a[*] 5"]
    );
    assert!(effects_of("JSON.MSET k $.n 1 new $.a 1", level).is_empty());
    assert_eq!(effects_of("JSON.MSET k $.n 1", level - 1)[0], "DEL k");
}

#[test]
fn json_numpowby_records_a_single_result_or_the_whole_document() {
    let level = Gate::JsonPathEffects.level();
    assert_eq!(effects_of("JSON.NUMPOWBY k $.n 2", level), ["JSON.SET k $.n 16"]);
    assert_eq!(effects_of("JSON.NUMPOWBY k a[0] 0.5", level).len(), 1);
    assert_eq!(effects_of("JSON.NUMPOWBY k $.a[*] 2", level)[0], "DEL k");
    assert_eq!(effects_of("JSON.NUMPOWBY k $.n 2", level - 1)[0], "DEL k");
}

#[test]
fn a_power_is_rounded_as_in_redis_and_an_old_entry_keeps_its_result() {
    let level = Gate::RoundedPowers.level();
    for (level, power) in [(level, "2.8284271247461903"), (level - 1, "2.82842712474619")] {
        let machine = &mut machine_at(level);
        run(machine, "JSON.SET k $ 2");
        assert_eq!(run(machine, "JSON.NUMPOWBY k . 1.5"), power);
    }
}

#[test]
fn resp2_clients_get_numbers_as_text() {
    let machine = &mut machine_at(LEVEL);
    run(machine, "JSON.SET k $ [1,0.5,true]");
    assert_eq!(run(machine, "JSON.NUMMULTBY k $[*] 2"), "[2,1.0,null]");
    assert_eq!(run(machine, "JSON.NUMINCRBY k [*] 2"), "3.0");
    assert!(run(machine, "JSON.NUMINCRBY k [2] 2").starts_with("-ERR Path '$.[2]'"));
}

#[test]
fn failed_json_write_changes_nothing() {
    let machine = &mut machine_at(LEVEL);
    run(machine, "JSON.SET k $ [[1,9223372036854775807],[]]");
    for line in
        ["JSON.MSET k $ 1 other $.a 1", "JSON.NUMINCRBY k $..* 1", "JSON.ARRINSERT k $.* 1 0"]
    {
        let digest = machine.state.keyspace.digest();
        assert!(run(machine, line).starts_with("-ERR"), "{line}");
        assert_eq!(machine.state.keyspace.digest(), digest, "{line}");
    }
}

#[test]
fn failed_edit_counts_its_copies_as_work() {
    let machine = &mut machine_at(LEVEL);
    let long = format!("\"{}\"", "x".repeat(100_000));
    let deep = "[".repeat(DEPTH_MAX) + &"]".repeat(DEPTH_MAX);
    run(machine, &format!("JSON.SET k $ [{}{long}]", "[],".repeat(200)));
    for name in ["JSON.SET", "JSON.ARRAPPEND"] {
        for (path, value, copied) in [("$[0]", &deep, long.len()), ("$[*]", &long, FLAT_BYTES_MAX)]
        {
            take_work();
            let reply = run(machine, &format!("{name} k {path} {value}"));
            assert!(reply.starts_with("-ERR a JSON document has at most"), "{reply}");
            assert!(take_work() >= (copied / ELEMENT_BYTES) as u64, "{name} {path}");
        }
    }
}

#[test]
fn entry_of_level_3_restores_a_document_only_for_another_shard() {
    let mut payload = Vec::new();
    flotilla_rdb::write::json(b"[1]", &mut payload);
    flotilla_rdb::append_footer(&mut payload, 9);
    let of_client = ArgsBuf::from_slices(&[b"RESTORE", b"k", b"0", &payload]);
    let lent = LentValue { database: 0, key: b"k", expires_at_ms: 0, payload: &payload };
    assert!(lent.is_readable());
    for (level, args, reply) in [
        (LEVEL, &of_client, "+OK"),
        (LEVEL - 1, &of_client, "-ERR Bad data format"),
        (LEVEL - 1, &lent.to_write(), "+OK"),
    ] {
        assert_eq!(run_within(&mut machine_at(level), args, usize::MAX).as_deref(), Some(reply));
    }
}

#[test]
fn commands_on_a_long_document_leave_the_event_loop() {
    const ELEMENTS: usize = 100;
    let machine = &mut machine_at(LEVEL);
    run(machine, &format!("JSON.MSET short $ [1] long $ [{}1]", "1,".repeat(10_000)));
    for (key, is_long) in [("short", false), ("long", true)] {
        for line in ["JSON.SET key $[0] 2", "JSON.DEL key $[?(@>5)]", "JSON.ARRLEN key"] {
            let args = command(&line.replace("key", key));
            assert_eq!(is_heavy(machine, &args, ELEMENTS), is_long, "{line}");
            assert_eq!(run_within(machine, &args, ELEMENTS).is_none(), is_long, "{line}");
        }
    }
    assert_eq!(run(machine, "JSON.GET long [0]"), "1");
    let keyspace = &machine.state.keyspace;
    assert!(keyspace.dry_run_bytes(&[keyspace.locked_key(slot_of(b"long").0, b"long")]) > 20_000);
}

#[test]
fn commands_that_multiply_their_work_leave_the_event_loop() {
    const ELEMENTS: usize = 10_000;
    let machine = &mut machine_at(LEVEL);
    run(machine, &format!("JSON.SET k $ [{}1]", "1,".repeat(1_000)));
    for (line, is_long) in [
        (r#"JSON.SET k $[*] "text""#, true),
        (r#"JSON.MERGE k $[0] {"text":null}"#, false),
        (r#"JSON.MERGE k $[*] {"text":null}"#, true),
        ("JSON.DEL k $[?(@==2)]", false),
        ("JSON.DEL k $[?(@==$)]", true),
        ("JSON.TYPE k $[?(@=='text')]", true),
    ] {
        let args = command(&line.replace("text", &"x".repeat(1_000)));
        assert_eq!(is_heavy(machine, &args, ELEMENTS), is_long, "{line}");
    }
}

#[test]
fn write_for_many_matches_counts_as_long_in_request_queues() {
    for (line, is_long) in [
        ("JSON.SET k $.a [1,2]", false),
        ("JSON.SET k $[*] 1", true),
        ("JSON.MSET a:1 $ [1,2] a:2 $.a 1", false),
        ("JSON.MSET a:1 $ [1,2] a:2 $..a 1", true),
    ] {
        assert_eq!(padding(command(line).as_args(), false) > 0, is_long, "{line}");
    }
}

#[test]
fn snapshot_has_a_document_as_it_was_at_the_start() {
    let machine = &mut machine_at(LEVEL);
    run(machine, r#"JSON.SET k $ {"b":[1.50,"é"],"a":null}"#);
    run(machine, "PEXPIREAT k 5000");
    machine.start_snapshot();
    run(machine, "JSON.SET k $.a true");
    let mut snapshot = Vec::new();
    while !machine.walk_snapshot(4_096, &mut snapshot).complete {}
    for bytes in [&snapshot[..], include_bytes!("../../../tests/fixtures/json-of-level-4.snap")] {
        let mut restorer = Restorer::new(1);
        restorer.chunk(bytes).expect("a machine wrote the snapshot");
        let restored = &mut restorer.finish().expect("the snapshot is complete");
        assert_eq!(run(restored, "JSON.GET k"), r#"{"b":[1.5,"é"],"a":null}"#);
        assert_eq!(run(restored, "PEXPIRETIME k"), ":5000");
    }
}
