//! The internal commands with which a node controls and reads a [feed](crate::feed).
//!
//! The node reads a feed's copy of the keys and its later effects in pages, and acknowledges them
//! so that the shard can free them. A feed ends if it takes more than `limit` bytes, or is not
//! acknowledged for a while. `keyspace/feeds.rs` stores the feeds, the rows are in `internal.rs`,
//! and `node-clients/redis_replicas` sends the commands.
//!
//! Invariant: no reply in the log depends on a feed, since a replica may lack a feed or drop it on
//! its own. So the writes reply `OK` whatever they find, and the reads refuse to run in the log.

use flotilla_resp::encode;

use crate::args::Args;
use crate::execute::{Failure, ReadCall, WriteCall, lowered_limit};
use crate::feed::{Cursor, SERVERS};
use crate::keyspace::{CopyError, FeedTerms};
use crate::transactions::number;

const LOST: Failure = Failure::Text(
    b"ERR the shard no longer has the data to send: the replica is too far behind (see \
    client-output-buffer-limit), a large database was flushed, a node has restarted during the \
    copy, or there are too many replicas",
);

/// `FLOTILLA feed_open id limit`: freezes the copy, and begins to record effects.
pub(super) fn open(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let terms = terms_of(call)?;
    call.state.keyspace.open_feed(terms, call.state.expiry_clock_of_copy(terms.now_ms));
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA feed_ack id limit table hash index`: keeps the feed alive. Frees the copy before the
/// cursor (`table`, `hash`, which are `part` and `hash` of a `Cursor`), and the effects before the
/// entry `index`.
pub(super) fn acknowledge(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let terms = terms_of(call)?;
    let [_limit, part, hash, index] = numbers(call.args)?;
    call.state.keyspace.acknowledge_feed(terms, Cursor { part, hash, offset: 0 }, index);
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA feed_close id`
pub(super) fn close(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    call.state.keyspace.close_feed(call.arg(2));
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA feed_copy id table hash offset bytes server`: replies with a page of the copy.
/// `server` is an index into [`SERVERS`], and selects the format that the receiver can read.
pub(super) fn copy(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let [part, hash, offset, size, server] = numbers_of_read(call)?;
    let server = *SERVERS.get(server as usize).ok_or(Failure::Syntax)?;
    let from = Cursor { part, hash, offset };
    match call.keyspace.copy_page(call.arg(2), from, size as usize, server, lowered_limit()) {
        Ok(page) => encode::bulk(out, page),
        // The page is too much for the event loop. On this error, the leader repeats the read as a
        // job.
        Err(CopyError::Heavy) => return Err(Failure::TooMuchWork),
        Err(CopyError::Lost) => return Err(LOST),
    }
    Ok(())
}

/// `FLOTILLA feed_effects id index offset bytes`: replies with a page of effects, from an offset in
/// the effects of the entry `index` on.
pub(super) fn effects(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let [part, offset, size] = numbers_of_read(call)?;
    let from = Cursor { part, hash: 0, offset };
    encode::bulk(out, call.keyspace.effects_page(call.arg(2), from, size as usize).ok_or(LOST)?);
    Ok(())
}

/// The terms on which the shard keeps the feed, from the arguments `id limit`.
fn terms_of<'a>(call: &WriteCall<'a>) -> Result<FeedTerms<'a>, Failure> {
    let [bytes_max] = numbers(call.args)?;
    Ok(FeedTerms { id: call.arg(2), bytes_max, now_ms: call.scope.now_ms, owned: call.scope.owned })
}

/// Like [`numbers`], but fails for a read in the log: replicas may differ in their feeds, and would
/// reply differently.
fn numbers_of_read<const N: usize>(call: &ReadCall<'_>) -> Result<[u64; N], Failure> {
    if call.is_logged { Err(Failure::NotExecutableHere) } else { numbers(call.args) }
}

/// Parses the `N` arguments after `FLOTILLA verb id`.
fn numbers<const N: usize>(args: Args<'_>) -> Result<[u64; N], Failure> {
    let numbers: Vec<u64> = (3..3 + N).map_while(|at| number(args, at)).collect();
    numbers.try_into().map_err(|_| Failure::Syntax)
}

#[cfg(test)]
mod tests {
    use flotilla_shard::slot_of;

    use crate::execute::lending::LentValue;
    use crate::feed::Cursor;
    use crate::keyspace::{DatabaseSet, Position};
    use crate::level::Gate;
    use crate::limits::FEEDS_MAX;
    use crate::{ArgsBuf, Scope, ShardState, SlotSet};

    /// Runs a command, and returns the effects of the feed `id` if that is open.
    fn run(state: &mut ShardState, now_ms: u64, command: &str) -> Option<String> {
        let slot = command.contains(" k").then(|| slot_of(b"k"));
        let scope = Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: SlotSet::all() };
        let words: Vec<_> = command.split(' ').map(str::as_bytes).collect();
        state.set_level(Gate::Feeds.level());
        state.write(&scope, ArgsBuf::from_slices(&words).as_args(), &mut Vec::new());
        state.keyspace.end_entry(now_ms);
        let page = state.keyspace.effects_page(b"id", Cursor::default(), 999)?;
        Some(page.escape_ascii().to_string())
    }

    #[test]
    fn a_watch_that_removes_an_expired_key_has_an_effect() {
        let state = &mut ShardState::new(1);
        run(state, 1, "SET k v PXAT 3");
        run(state, 2, "FLOTILLA feed_open id 999");
        assert!(run(state, 3, "FLOTILLA WATCH 1 1 1 k").is_some_and(|it| it.contains("DEL")));
    }

    #[test]
    fn an_eviction_and_the_deletion_of_a_lent_key_have_effects() {
        let evict = |state: &mut ShardState| {
            let (mut victims, all) = (Vec::new(), (DatabaseSet::ALL, false));
            state
                .keyspace
                .visit_candidates(Position::default(), all, |it| victims.push(it.chosen()));
            state.keyspace.evict(&victims);
        };
        let return_absent = |state: &mut ShardState| {
            let dump = b"\0\0\0\0\0\0\0\0\0\x01\0\0\0k\0\0\0\0";
            assert!(LentValue::all(dump).all(|value| value.store(state, 2)));
        };
        for remove in [evict, return_absent] {
            let state = &mut ShardState::new(1);
            run(state, 1, "SET k v");
            run(state, 2, "FLOTILLA feed_open id 999");
            remove(state);
            assert!(run(state, 3, "GET k").is_some_and(|it| it.contains("DEL")));
        }
    }

    #[test]
    fn a_replica_that_joins_a_feed_late_refuses_reads_of_earlier_effects() {
        let state = &mut ShardState::new(1);
        state.begin_entry(5, Gate::Feeds.level());
        assert!(run(state, 1, "FLOTILLA feed_ack id 999 0 0 0").is_none());
        let later = Cursor { part: 6, ..Cursor::default() };
        assert!(state.keyspace.effects_page(b"id", later, 999).is_some());
    }

    #[test]
    fn a_leader_with_listeners_records_the_same_backlog_as_a_follower() {
        let [leader, follower] =
            [crate::Recorded::Events, crate::Recorded::Nothing].map(|recorded| {
                let state = &mut ShardState::new(1);
                state.keyspace.record(recorded);
                run(state, 1, "SET k v PXAT 3");
                run(state, 2, "FLOTILLA backlog_open mark 0");
                run(state, 4, "set k w");
                state.keyspace.backlog().and_then(|it| it.page(Cursor::default(), 999))
            });
        assert!(leader == follower && leader.is_some_and(|it| it.contains(&b'w')));
    }

    #[test]
    fn an_acknowledgement_keeps_the_effects_of_the_next_entry() {
        let state = &mut ShardState::new(1);
        run(state, 1, "FLOTILLA feed_open id 999");
        state.begin_entry(5, Gate::Feeds.level());
        run(state, 1, "SET k next");
        state.begin_entry(6, Gate::Feeds.level());
        run(state, 1, "FLOTILLA feed_ack id 999 0 0 5");
        let page = state.keyspace.effects_page(b"id", Cursor::in_entry(5, 0), 999);
        assert!(page.is_some_and(|it| it.escape_ascii().to_string().contains("next")));
    }

    #[test]
    fn only_silent_feeds_make_room_for_a_new_one() {
        let state = &mut ShardState::new(1);
        for other in 0..FEEDS_MAX {
            run(state, 1, &format!("FLOTILLA feed_open {other} 999"));
        }
        assert!(run(state, 2_000, "FLOTILLA feed_open id 999").is_none());
        assert!(run(state, 4_000, "FLOTILLA feed_open id 999").is_some());
    }
}
