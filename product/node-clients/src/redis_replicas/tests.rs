use std::collections::BTreeMap;

use flotilla_kv::changes::{ShardPosition, numbers_item};
use flotilla_kv::feed::{Tag, push_item};
use flotilla_shard::ShardId;

use super::format::CommandSet;
use super::merge::{Merge, ReaderStart};
use super::output::Output;

/// The words of commands in the Redis protocol, without `SELECT 0`.
fn words(stream: &str) -> String {
    let words = stream.lines().filter(|line| !line.starts_with(['*', '$']));
    words.collect::<Vec<_>>().join(" ").replace("SELECT 0 ", "")
}

/// A merge of shards 1 and 2 from these places, or else from their starts.
fn merge_at(places: &BTreeMap<u32, ShardPosition>) -> Merge {
    let begun = ShardPosition { has_begun: true, ..ShardPosition::default() };
    let place = |shard| (ShardId(shard), places.get(&shard).unwrap_or(&begun).clone());
    Merge::new(ReaderStart { mark: "mine".to_owned(), epoch: 5 }, [1, 2].map(place).into_iter())
}

/// Encodes items, which commas separate.
fn items(shard: u32, items: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for item in items.split(", ") {
        let others = (3 - shard).to_le_bytes();
        let (tag, words): (_, &[&[u8]]) = match item.split_once(' ') {
            Some(("entry", index)) => {
                numbers_item([index.parse().expect("a number"), 0], &mut bytes);
                continue;
            }
            Some(("prepare", id)) => (Tag::Prepared, &[id.as_bytes()]),
            Some(("commit", id)) => (Tag::Committed, &[id.as_bytes(), &others]),
            Some(("finish", id)) => (Tag::Finished, &[id.as_bytes()]),
            Some(("mark", name)) => (Tag::Mark, &[name.as_bytes(), b"0"]),
            Some(("move", epoch)) => (Tag::Mark, &[b"", epoch.as_bytes()]),
            _ if item == "end" => (Tag::End, &[b""]),
            _ if item == "flush" => (Tag::Databases, &[b"flush"]),
            _ => (Tag::Command, &[item.as_bytes()]),
        };
        push_item(tag, 0, words, &mut bytes);
    }
    bytes
}

/// Admits both shards up to an entry, and returns the stream that this releases.
fn drained(merge: &mut Merge, end: u64) -> String {
    let mut out = Output::new(Some(CommandSet::Redis74));
    (1..=2).for_each(|shard| _ = merge.admit(ShardId(shard), end));
    merge.drain(&mut out);
    words(&String::from_utf8_lossy(&out.bytes))
}

fn merged(merge: &mut Merge, shard: u32, text: &str) -> String {
    merge.push(ShardId(shard), &items(shard, text));
    drained(merge, u64::MAX)
}

#[test]
fn transactions_that_finish_in_another_order_stay_whole() {
    let merge = &mut merge_at(&BTreeMap::new());
    assert_eq!(merged(merge, 1, "a, commit 1, b, commit 2, c, end"), "");
    assert_eq!(merged(merge, 2, "x, end, prepare 1, prepare 2, B, finish 2, y, end"), "x");
    assert_eq!(merged(merge, 2, "A, finish 1"), "MULTI a A EXEC MULTI b B EXEC c y");
    assert_eq!(merge.bytes(), 0);
}

#[test]
fn a_secondarys_part_waits_for_the_writes_before_its_prepare() {
    let merge = &mut merge_at(&BTreeMap::new());
    merge.push(ShardId(2), &items(2, "b, commit 2, prepare 1, A, finish 1"));
    let stream = merged(merge, 1, "prepare 2, a, commit 1, B, finish 2");
    assert_eq!(stream, "MULTI b B EXEC MULTI a A EXEC");
}

#[test]
fn a_flush_runs_once_and_in_its_place() {
    let merge = &mut merge_at(&BTreeMap::new());
    assert_eq!(merged(merge, 1, "a, flush, flush, b, commit 1"), "");
    let stream = merged(merge, 2, "x, end, prepare 1, flush, A, flush, B, finish 1");
    assert_eq!(stream, "x MULTI a flush A flush b B EXEC");
}

#[test]
fn a_late_copy_of_a_prepare_holds_nothing_back() {
    let merge = &mut merge_at(&BTreeMap::new());
    assert_eq!(merged(merge, 2, "prepare 1, A, finish 1, prepare 1, y, end"), "");
    assert_eq!(merged(merge, 1, "a, commit 1"), "MULTI a A EXEC y");
}

#[test]
fn a_reader_begins_at_its_mark_or_at_a_later_move() {
    let merge = &mut merge_at(&[1, 2].map(|shard| (shard, ShardPosition::default())).into());
    assert_eq!(merged(merge, 1, "a, commit 1, mark other, b, end, mark mine, c, end"), "c");
    assert_eq!(merged(merge, 2, "move 5, x, end, move 6, y, end"), "y");
}

#[test]
fn a_merge_from_stored_places_takes_no_early_part_twice() {
    let one = [items(1, "entry 1, a, commit 1"), items(1, "entry 2, b, commit 2")];
    let passed = items(2, "entry 1, prepare 1, prepare 2");
    let rest = items(2, "B, finish 2, A, finish 1, y, end, entry 2, z, end");
    let merge = &mut merge_at(&BTreeMap::new());
    merge.push(ShardId(1), &one.concat());
    merge.push(ShardId(2), &[&passed[..], &rest].concat());
    assert_eq!(drained(merge, 1), "MULTI a A EXEC");
    let places = merge.shard_positions(&[(1, 1), (2, 1)].into());
    let offsets: Vec<_> = places.values().map(|it| (it.index, it.offset as usize)).collect();
    assert_eq!(offsets, [(2, 0), (1, passed.len())]);
    let again = &mut merge_at(&places);
    again.push(ShardId(1), &one[1]);
    again.push(ShardId(2), &rest);
    assert_eq!([merge, again].map(|it| drained(it, 2)), ["MULTI b B EXEC y z"; 2]);
}
