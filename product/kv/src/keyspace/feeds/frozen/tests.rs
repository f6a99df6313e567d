//! A copy's pages, against a twin that serializes each value at once.

use flotilla_rdb::write::KeyHeads;

use super::*;
use crate::feed::{Page, Tag, push_item};
use crate::keyspace::FeedTerms;
use crate::{ArgsBuf, Scope, ShardState};

const SERVER: Server = Server::Redis8;
const NOW_MS: u64 = 100;

/// Commands that build a long value of each kind, and one that changes the value. `#` stands for a
/// number, and `%` for a text.
const VALUES: [(&str, &str); 8] = [
    ("APPEND k %", "SETRANGE k 200000 changed"),
    ("RPUSH k # %", "LPOP k 9"),
    ("SADD k #%", "SPOP k 9"),
    ("ZADD k # #%", "ZPOPMAX k 9"),
    ("HSET k # %", "DEL k"),
    ("HSETEX k PXAT # FIELDS 1 # %", "HDEL k 300"),
    ("XADD k # f %", "XTRIM k MAXLEN 9"),
    (r#"JSON.MERGE k $ {"a#":"%"}"#, "JSON.DEL k $.a300"),
];

fn run(state: &mut ShardState, line: &str) {
    let slot = Some(slot_of(b"k"));
    let scope = Scope { slot, now_ms: 1, ttl_clock_ms: 1, owned: SlotSet::all() };
    let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
    let mut reply = Vec::new();
    state.write(&scope, ArgsBuf::from_slices(&words).as_args(), &mut reply);
    assert_ne!(reply[0], b'-', "{}", reply.escape_ascii());
}

/// A state with the key `k` of about a megabyte, whose copy is open.
fn state_with_copy(template: &str) -> ShardState {
    let mut state = ShardState::new(1);
    state.set_level(flotilla_shard::FEATURE_LEVEL);
    for number in 2..400 {
        let len = if number == 200 { 70_000 } else { 2_500 };
        run(&mut state, &template.replace('#', &number.to_string()).replace('%', &"x".repeat(len)));
    }
    let terms = FeedTerms { id: b"a", bytes_max: 1 << 30, now_ms: NOW_MS, owned: SlotSet::all() };
    state.keyspace.open_copy(terms, NOW_MS);
    state
}

/// The items of a run with only the key `k`.
fn twin(keyspace: &Keyspace) -> Vec<u8> {
    let entry = keyspace.find(slot_of(b"k").into(), b"k", NOW_MS).expect("the key exists");
    let mut body = Vec::new();
    let mut serializer = Serializer::unlimited(SERVER, &keyspace.hasher, NOW_MS, &|at_ms| at_ms);
    serializer.write(b"k", entry.value, &mut body).expect("there is no limit");
    let mut file = Vec::new();
    KeyHeads::default().write((0, b"k"), None, body[0], &mut file);
    file.extend_from_slice(&body[1..]);
    let mut items = Vec::new();
    file.chunks(64 << 10).for_each(|bytes| push_item(Tag::File, 0, &[bytes], &mut items));
    items
}

fn last_run(keyspace: &Keyspace) -> &Mutex<Option<Run>> {
    let copy = keyspace.feeds().and_then(|feeds| feeds.open[&b"a"[..]].copy.as_ref());
    &copy.expect("the copy is open").last_run
}

/// Appends a page, and returns the next cursor.
fn read(keyspace: &Keyspace, from: Cursor, size: usize, out: &mut Vec<u8>) -> Cursor {
    let page = keyspace.copy_page(b"a", from, size, SERVER, usize::MAX).expect("the copy is open");
    let page = Page::parse(&page).expect("a page has a cursor");
    out.extend_from_slice(page.bytes);
    page.next
}

#[test]
fn long_value_leaves_in_pages_without_a_whole_copy_while_it_changes() {
    for (template, change) in VALUES {
        let state = &mut state_with_copy(template);
        let expected = twin(&state.keyspace);
        let mut items = Vec::new();
        let mut cursor = read(&state.keyspace, Cursor::default(), 10_000, &mut items);
        run(state, change);
        while cursor != Cursor::END {
            cursor = read(&state.keyspace, cursor, 10_000, &mut items);
            let run = last_run(&state.keyspace).lock().expect("no read has panicked");
            assert!(run.as_ref().is_some_and(|run| run.bytes() < 300_000), "{template}");
        }
        assert!(items == expected, "{template}");
    }
}

#[test]
fn repeated_read_and_another_replica_continue_a_run() {
    for (template, _) in VALUES {
        let keyspace = &state_with_copy(template).keyspace;
        let mut items = Vec::new();
        let mut cursor = Cursor::default();
        while cursor != Cursor::END {
            read(keyspace, cursor, 300_000, &mut Vec::new());
            cursor = read(keyspace, cursor, 300_000, &mut items);
            *last_run(keyspace).lock().expect("no read has panicked") = None;
        }
        assert!(items == twin(keyspace), "{template}");
    }
}

#[test]
fn only_a_stream_and_a_takeover_within_a_value_leave_the_event_loop() {
    for (template, _) in VALUES {
        let keyspace = &state_with_copy(template).keyspace;
        let is_heavy = |from| {
            matches!(keyspace.copy_page(b"a", from, 10_000, SERVER, 100), Err(CopyError::Heavy))
        };
        assert_eq!(is_heavy(Cursor::default()), template.starts_with("XADD"), "{template}");
        assert!(is_heavy(Cursor { offset: 500_000, ..Cursor::default() }), "{template}");
    }
}
