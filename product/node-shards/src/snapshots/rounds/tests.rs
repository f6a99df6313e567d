//! Tests of when a node creates its own snapshots.

use flotilla_raft::{Body, Entry, EntryKind, Index, Payload, Term};

use crate::snapshots::rounds::strip_entries;

/// Otherwise later appends would conflict, and the leader would resend all of them.
#[test]
fn an_append_to_a_full_log_is_a_heartbeat_that_fits_any_log() {
    let append = |prev: u64, entries: Vec<Entry>| Body::AppendEntries {
        prev_index: Index(prev),
        prev_term: Term(prev.min(1)),
        commit: Index(5),
        round: 3,
        entries,
    };
    let entry = Entry {
        index: Index(8),
        term: Term(1),
        kind: EntryKind::Normal,
        payload: Payload::default(),
    };
    for entries in [vec![entry], Vec::new()] {
        let mut body = append(7, entries);
        strip_entries(&mut body);
        assert_eq!(body, append(0, Vec::new()));
    }
}
