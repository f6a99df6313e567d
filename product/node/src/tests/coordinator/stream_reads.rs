//! Tests of `coordinator::stream_reads` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::Event;
use flotilla_shard::slot_of;

use crate::testing::{CLIENT, Host};

/// A node with this many data shards. With two, the keys `a`, `b` and `c` span both.
fn host(shards: usize) -> Host {
    let host = Host::with_shards(shards, None, BTreeMap::new());
    let map = host.node.facts.map.as_ref().expect("the cluster is founded");
    let owners = [b"a", b"b", b"c"].map(|key| map.owner(slot_of(key)));
    assert!(shards == 1 || owners.iter().any(|it| *it != owners[0]), "{owners:?}");
    host
}

fn answer(host: &mut Host, lines: &str) -> String {
    host.tell(Event::Received { conn: CLIENT, bytes: format!("{lines}\n").as_bytes() });
    host.wait(100_000);
    host.take_answer()
}

#[test]
fn several_shards_answer_as_one_does() {
    for protocol in ["HELLO 2", "HELLO 3"] {
        let mut hosts = [1, 2].map(host);
        for host in &mut hosts {
            answer(host, protocol);
            for key in ["a", "b", "c"] {
                answer(host, &format!("XGROUP CREATE {key} g 0 MKSTREAM"));
                (1..4).for_each(|id| drop(answer(host, &format!("XADD {key} {id} f {key}"))));
            }
            answer(host, "SET text x");
        }
        for line in [
            "XREAD COUNT 2 STREAMS c a none b a 0 1 0 3 2",
            "XREAD STREAMS a b c $ + 9",
            "XREAD STREAMS a b c 9 9 9",
            "XREAD BLOCK 10 STREAMS a b c 9 2 $",
            "XREAD STREAMS a b c text 0 x 0 0",
            "XREAD STREAMS a text b c 0 0 > 0",
            "XREADGROUP GROUP g x STREAMS a b c none > > > >",
            "XREADGROUP GROUP g x STREAMS a b text c > > > $",
            "XREADGROUP GROUP g x STREAMS a b c text > > $ >",
            "XREADGROUP GROUP h x STREAMS c b a > > >",
            "XINFO GROUPS a\nXINFO GROUPS b\nXINFO GROUPS c",
            "XREADGROUP GROUP g x COUNT 1 STREAMS c a b a > > > >",
            "XREADGROUP GROUP g x STREAMS a b c 0 5 >",
            "MULTI\nXREAD COUNT 1 STREAMS a b c 0 0 0\nEXEC",
            "WATCH text\nMULTI\nXREAD COUNT 1 STREAMS a b c 0 0 0\nEXEC",
            "WATCH text\nMULTI\nPING\nXREADGROUP GROUP g y COUNT 1 STREAMS a b c > > >\nEXEC",
            "XREADGROUP GROUP g x BLOCK 10 NOACK STREAMS a b c > > >",
            "XREADGROUP GROUP g x BLOCK 10 STREAMS a b c > > >",
            "XPENDING a g\nXPENDING b g\nXPENDING c g",
        ] {
            let [one, two] = hosts.each_mut().map(|host| answer(host, line));
            assert!(!one.is_empty(), "{line}");
            assert_eq!(two, one, "{protocol}: {line}");
        }
    }
}

/// The number of entries in the replies to these lines.
fn entries_in(host: &mut Host, lines: &str) -> usize {
    answer(host, lines).matches("\r\nfield\r\n").count()
}

/// Adds an entry of 1 MiB to the stream `a`, which has the group `g`.
fn add_long_entry(host: &mut Host) {
    answer(host, "XGROUP CREATE a g 0 MKSTREAM");
    host.ask_args(&["XADD", "a", "1", "field", &"x".repeat(1 << 20)]);
    answer(host, "PING");
}

/// The words after `STREAMS` that read the stream `a` from its start, this many times.
fn repeated(times: usize) -> String {
    format!("{}{}", "a ".repeat(times), "0 ".repeat(times))
}

#[test]
fn long_replies_have_all_entries() {
    let mut host = host(2);
    add_long_entry(&mut host);
    answer(&mut host, "XREADGROUP GROUP g x STREAMS a >");
    let streams = repeated(40);
    for lines in [
        format!("XREAD STREAMS {streams}"),
        format!("XREAD STREAMS b c {streams} 0 0"),
        format!("MULTI\nDEL {{a}}other\nXREAD STREAMS {streams}\nEXEC"),
        format!("XREADGROUP GROUP g x STREAMS {streams}"),
        format!("XCLAIM a g y 0 {}", "1 ".repeat(40)),
    ] {
        assert_eq!(entries_in(&mut host, &lines), 40, "{lines}");
    }
}

#[test]
fn reply_above_the_limit_is_an_error_and_delivers_nothing() {
    let mut host = host(1);
    add_long_entry(&mut host);
    answer(&mut host, "XREADGROUP GROUP g x STREAMS a >");
    for line in [
        format!("XREADGROUP GROUP g x STREAMS {}", repeated(545)),
        format!("XCLAIM a g y 0 {}", "1 ".repeat(545)),
    ] {
        let reply = answer(&mut host, &line);
        assert!(reply.starts_with("-ERR the reply would be longer than 544 MiB"));
        let pending = answer(&mut host, "XPENDING a g - + 1 x");
        assert!(pending.ends_with(":1\r\n"), "one delivery: {pending}");
    }
}

#[test]
fn level_5_cuts_only_logged_replies() {
    let mut host = Host::knowing(5);
    add_long_entry(&mut host);
    answer(&mut host, "XREADGROUP GROUP g x STREAMS a >");
    let streams = repeated(40);
    assert_eq!(entries_in(&mut host, &format!("XREAD STREAMS {streams}")), 40);
    assert_eq!(entries_in(&mut host, &format!("XREADGROUP GROUP g x STREAMS {streams}")), 32);
}

/// Whether a command breaks its own client's watch of the streams `a` and `new`.
fn breaks_watch(mut host: Host, line: &str) -> bool {
    answer(&mut host, "XADD a 1 f v\nXADD a 2 f v\nXGROUP CREATE a g 0");
    answer(&mut host, "XREADGROUP GROUP g x COUNT 1 STREAMS a >\nWATCH a new");
    assert!(!answer(&mut host, line).starts_with('-'), "{line}");
    answer(&mut host, "MULTI\nPING\nEXEC").ends_with("*-1\r\n")
}

#[test]
fn change_of_groups_or_producers_breaks_no_watch() {
    for line in [
        "XREADGROUP GROUP g y STREAMS a >",
        "XACK a g 1",
        "XNACK a g FAIL IDS 1 1",
        "XCLAIM a g y 0 1",
        "XAUTOCLAIM a g y 0 0",
        "XGROUP CREATE a h 0",
        "XGROUP DESTROY a g",
        "XSETID a 99999999999999",
        "XCFGSET a IDMP-DURATION 5",
        "EVAL return(redis.call([[xack]],KEYS[1],[[g]],1)) 1 a",
    ] {
        assert!(!breaks_watch(host(1), line), "{line}");
        assert!(breaks_watch(Host::knowing(5), line), "level 5: {line}");
    }
    for line in [
        "XDEL a 1",
        "XGROUP CREATE new g 0 MKSTREAM",
        "EVAL redis.call([[xack]],KEYS[1],[[g]],1)redis.call([[xdel]],KEYS[1],1) 1 a",
    ] {
        assert!(breaks_watch(host(1), line), "{line}");
    }
}

#[test]
fn a_read_does_not_move_whole_streams() {
    let mut host = host(2);
    let value = "x".repeat(1_000);
    for key in ["a", "b", "c"] {
        host.ask(&format!("XGROUP CREATE {key} g 0 MKSTREAM"));
        (0..50).for_each(|_| host.ask(&format!("XADD {key} * f {value}")));
    }
    host.take_answer();
    let logged = |host: &Host| -> usize {
        host.disk.values().flat_map(|kept| &kept.entries).map(|it| it.payload.len()).sum()
    };
    let entries = |host: &Host| host.disk.values().map(|it| it.entries.len()).sum::<usize>();
    let before = entries(&host);
    host.ask("XREAD COUNT 1 STREAMS a b c 0 0 0");
    assert_eq!(host.take_answer().matches(&value).count(), 3);
    assert_eq!(entries(&host), before, "XREAD locks nothing");
    let before = logged(&host);
    let reply = answer(&mut host, "XREADGROUP GROUP g x COUNT 1 STREAMS a b c > > >");
    assert_eq!(reply.matches(&value).count(), 3);
    assert!(logged(&host) - before < 50 * value.len(), "the log has no copy of a stream");
}
