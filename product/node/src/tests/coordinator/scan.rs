//! Tests of `coordinator::scan` in a whole node.

use std::collections::BTreeMap;

use crate::testing::Host;

/// The cursor and the elements of a page.
fn page(host: &mut Host, line: &str) -> (u64, Vec<String>) {
    host.take_answer();
    host.ask(line);
    let answer = host.take_answer();
    let mut words = answer.lines().filter(|line| !line.starts_with(['*', '$']));
    let cursor = words.next().and_then(|cursor| cursor.parse().ok());
    (cursor.unwrap_or_else(|| panic!("{line}: {answer}")), words.map(String::from).collect())
}

/// Scans to the end as a client that keeps a signed 32-bit cursor. Returns the pages.
fn pages(host: &mut Host, command: &str, options: &str) -> Vec<Vec<String>> {
    let (mut cursor, mut pages) = (0, Vec::new());
    loop {
        let (next, found) = page(host, &format!("{command} {cursor} {options}"));
        pages.push(found);
        cursor = i32::try_from(next).expect("a cursor has 31 bits");
        if cursor == 0 {
            return pages;
        }
    }
}

fn hosts() -> [Host; 2] {
    [1, 16].map(|shards| Host::with_shards(shards, None, BTreeMap::new()))
}

#[test]
fn a_small_keyspace_is_one_page() {
    for mut host in hosts() {
        assert_eq!(page(&mut host, "SCAN 0"), (0, Vec::new()));
        host.ask("SET foo1 1");
        assert_eq!(page(&mut host, "SCAN 0 COUNT 1000"), (0, vec!["foo1".to_owned()]));
        host.ask("MSET {t}a 1 {t}b 1 {t}c 1 {t}d 1 {t}e 1 {t}f 1 g 1 h 1");
        let (cursor, keys) = page(&mut host, "SCAN 0");
        assert_eq!((cursor, keys.len()), (0, 9));
        assert_eq!(page(&mut host, "SCAN 0 MATCH h"), (0, vec!["h".to_owned()]));
        host.ask("MULTI");
        host.ask("SCAN 0");
        assert_eq!(page(&mut host, "EXEC"), (0, keys));
    }
}

#[test]
fn pages_are_full_and_list_each_key_once() {
    for mut host in hosts() {
        let name = |n: usize| if n < 1_500 { format!("{{t}}{n}") } else { format!("k{n}") };
        let mut names: Vec<String> = (0..2_000).map(name).collect();
        names.chunks(100).for_each(|names| host.ask(&format!("MSET {} 1", names.join(" 1 "))));
        names.sort();
        for count in [7, 300] {
            let pages = pages(&mut host, "SCAN", &format!("COUNT {count}"));
            let lengths: Vec<usize> = pages.iter().map(Vec::len).collect();
            let is_full = |length: &usize| (count..2 * count + 3).contains(length);
            assert!(lengths[..lengths.len() - 1].iter().all(is_full), "{lengths:?}");
            let mut found = pages.concat();
            found.sort();
            assert_eq!(found, names);
        }
    }
}

#[test]
fn cursors_of_collections_have_31_bits() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    let members: Vec<String> = (0..1_000).map(|number| format!("m{number}")).collect();
    host.ask(&format!("SADD s {}", members.join(" ")));
    host.ask(&format!("HSET h {} 1", members.join(" 1 ")));
    host.ask(&format!("ZADD z 1 {}", members.join(" 1 ")));
    for (command, width) in [("SSCAN s", 1), ("HSCAN h", 2), ("ZSCAN z", 2)] {
        assert_eq!(pages(&mut host, command, "COUNT 30").concat().len(), 1_000 * width);
    }
}
