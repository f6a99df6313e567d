//! The leases, limits and pages of feeds, and their memory beside a backlog.

use super::*;

/// The effects of [`write`]: one item and the end of its unit.
const ENTRY_BYTES: u64 = 1_000 + 2 * END.len() as u64;

fn lease(id: &[u8], now_ms: u64) -> FeedTerms<'_> {
    FeedTerms { id, bytes_max: 100 * ENTRY_BYTES, now_ms, owned: SlotSet::all() }
}

/// A keyspace whose entry 1 has opened the feed `a` at the time 100.
fn with_feed() -> Keyspace {
    let mut keyspace = Keyspace::new(1);
    keyspace.begin_entry(1);
    keyspace.open_feed(lease(b"a", 100), 100);
    keyspace.end_entry(100);
    keyspace
}

/// Applies so many entries with one effect each.
fn write(keyspace: &mut Keyspace, entries: usize) {
    for _ in 0..entries {
        keyspace.begin_entry(keyspace.index + 1);
        keyspace.with_feeds(|_, feeds| feeds.push(Tag::Command, 0, &[&[7; 1_000]]));
        keyspace.end_entry(100);
    }
}

fn is_open(keyspace: &Keyspace, id: &[u8]) -> bool {
    keyspace.feeds().is_some_and(|feeds| feeds.open.contains_key(id))
}

/// The length of a page of the feed `a`, and its next cursor.
fn page(keyspace: &Keyspace, from: Cursor, size: usize) -> Option<(u64, Cursor)> {
    let bytes = keyspace.effects_page(b"a", from, size)?;
    Page::parse(&bytes).map(|page| (page.bytes.len() as u64, page.next))
}

#[test]
fn feed_ends_a_lease_time_after_its_last_acknowledgement() {
    let mut keyspace = with_feed();
    keyspace.acknowledge_feed(lease(b"a", 500), Cursor::default(), 0);
    keyspace.end_entry(499 + LEASE_MS);
    assert!(is_open(&keyspace, b"a"));
    keyspace.end_entry(500 + LEASE_MS);
    assert!(keyspace.feeds().is_none());
}

#[test]
fn feed_ends_above_its_limit() {
    let mut keyspace = with_feed();
    write(&mut keyspace, 100);
    assert_eq!(keyspace.feed_bytes(), 100 * ENTRY_BYTES);
    write(&mut keyspace, 1);
    assert_eq!(keyspace.feed_bytes(), 0);
}

#[test]
fn entry_above_the_limit_of_all_feeds_is_not_recorded_to_its_end() {
    let mut keyspace = with_feed();
    let feeds = keyspace.feeds_mut().expect("a feed is open");
    (0..500).for_each(|_| feeds.push(Tag::Command, 0, &[&[7; 1_000]]));
    assert_eq!(feeds.len() as u64 / ENTRY_BYTES, 100);
}

#[test]
fn only_silent_feeds_make_room_for_one_above_their_number() {
    let mut keyspace = with_feed();
    (1..FEEDS_MAX as u8).for_each(|id| keyspace.open_feed(lease(&[id], 200), 200));
    keyspace.open_feed(lease(b"new", 99 + SILENCE_MS), 200);
    assert!(is_open(&keyspace, b"a") && !is_open(&keyspace, b"new"));
    keyspace.open_feed(lease(b"new", 100 + SILENCE_MS), 200);
    assert!(!is_open(&keyspace, b"a") && is_open(&keyspace, b"new") && is_open(&keyspace, &[1]));
    keyspace.close_feed(b"new");
    assert!(!is_open(&keyspace, b"new") && is_open(&keyspace, &[1]));
}

#[test]
fn pages_continue_within_an_entry_and_fail_for_acknowledged_entries() {
    let mut keyspace = with_feed();
    write(&mut keyspace, 3);
    let at = Cursor::in_entry;
    assert_eq!(page(&keyspace, at(2, 26), 1_010), Some((1_010, at(3, 10))));
    keyspace.acknowledge_feed(lease(b"a", 100), Cursor::END, 3);
    assert_eq!(keyspace.feed_bytes(), 2 * ENTRY_BYTES);
    assert_eq!(page(&keyspace, at(2, 0), 10), None);
    assert_eq!(page(&keyspace, at(3, 0), 9_000), Some((2 * ENTRY_BYTES, at(5, 0))));
}

#[test]
fn replica_without_the_feed_joins_it_with_the_next_entry() {
    let mut keyspace = Keyspace::new(1);
    write(&mut keyspace, 5);
    keyspace.acknowledge_feed(lease(b"a", 100), Cursor::END, 2);
    write(&mut keyspace, 1);
    assert_eq!(page(&keyspace, Cursor::in_entry(5, 0), 10), None);
    assert!(page(&keyspace, Cursor::in_entry(6, 0), 10).is_some_and(|(bytes, _)| bytes == 10));
}

#[test]
fn copy_counts_the_old_values_until_it_is_read_and_keeps_no_effects() {
    let mut keyspace = Keyspace::new(1);
    let table = keyspace.table(flotilla_shard::slot_of(b"k"), 0);
    keyspace.set(table, b"k", &[1; 5_000], None);
    keyspace.open_copy(lease(b"a", 100), 100);
    keyspace.set(table, b"k", b"new", None);
    write(&mut keyspace, 3);
    assert!((5_000..6_000).contains(&keyspace.feed_bytes()), "{}", keyspace.feed_bytes());
    keyspace.acknowledge_feed(lease(b"a", 100), Cursor::END, 0);
    assert_eq!(keyspace.feed_bytes(), 0);
}

#[test]
fn shortage_of_memory_costs_the_longest_feed_or_the_oldest_part_of_the_backlog() {
    let mut keyspace = with_feed();
    write(&mut keyspace, 10);
    keyspace.open_backlog(SlotSet::all(), b"mark", 0);
    write(&mut keyspace, 80);
    keyspace.open_feed(lease(b"b", 100), 100);
    write(&mut keyspace, 1);
    keyspace.drop_longest_feed(1);
    assert!(!is_open(&keyspace, b"a") && is_open(&keyspace, b"b"));
    assert_eq!(keyspace.feed_bytes() / ENTRY_BYTES, 84);
    keyspace.drop_longest_feed(30_000);
    assert!(is_open(&keyspace, b"b"));
    assert_eq!(keyspace.feed_bytes() / ENTRY_BYTES, 19);
}

#[test]
fn second_reader_leaves_the_effects_of_the_first_in_the_backlog() {
    let mut keyspace = Keyspace::new(1);
    for mark in [b"one", b"two"] {
        keyspace.open_backlog(SlotSet::all(), mark, 0);
        write(&mut keyspace, 5);
    }
    assert_eq!(keyspace.feed_bytes() / ENTRY_BYTES, 10);
}

#[test]
fn late_stop_spares_a_backlog_that_a_new_reader_has_opened() {
    let mut keyspace = Keyspace::new(1);
    write(&mut keyspace, 5);
    keyspace.open_backlog(SlotSet::all(), b"mark", 0);
    keyspace.trim_backlog(3);
    keyspace.stop_backlog(4);
    assert_eq!(keyspace.backlog().map(|it| (it.span().first, it.opened())), Some((3, 5)));
    keyspace.stop_backlog(5);
    assert!(keyspace.feeds().is_none());
}

#[test]
fn removal_is_recorded_only_for_a_key_of_this_shard() {
    for (owned, is_recorded) in [(SlotSet::all(), true), (&SlotSet::new(), false)] {
        let mut keyspace = Keyspace::new(1);
        keyspace.open_feed(FeedTerms { owned, ..lease(b"a", 100) }, 100);
        keyspace.feed_removal(keyspace.table(flotilla_shard::slot_of(b"k"), 0), b"k");
        assert_eq!(keyspace.feeds().is_some_and(|feeds| feeds.len() > 0), is_recorded);
    }
}

#[test]
fn only_the_expired_fields_that_are_removed_are_recorded() {
    for (now_ms, at_most, recorded) in [(199, 9, 0), (200, 9, 3), (200, 2, 2)] {
        let mut state = crate::ShardState::new(1);
        state.set_level(flotilla_shard::FEATURE_LEVEL);
        for line in ["HSET h a 1 b 1 c 1 d 1", "HPEXPIREAT h 200 FIELDS 3 a b c"] {
            let args =
                ArgsBuf::from_slices(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
            let scope = crate::exclusive::scope_of(args.as_args(), 100);
            state.write(&scope, args.as_args(), &mut Vec::new());
        }
        let keyspace = &mut state.keyspace;
        keyspace.open_feed(lease(b"a", 100), 100);
        let table = keyspace.table(flotilla_shard::slot_of(b"h"), 0);
        keyspace.feed_expired_fields(table, b"h", now_ms, at_most);
        let items = &keyspace.feeds().expect("a feed is open").items;
        assert_eq!(items.windows(4).filter(|word| word == b"HDEL").count(), recorded);
    }
}
