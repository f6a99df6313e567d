//! The replicated table by which the group applies each batch at most once [Thesis §6.3].
//!
//! A log may have several copies of a batch (`batch.rs`). A *session* is one run of a replica, or
//! one series of tickets, and numbers its batches. A session keeps the replies of its batches until
//! a later batch raises its *floor*, the lowest number for which a caller may still wait.
//! `Differs:` a session needs no entry to register it. Instead each batch names an index `since`
//! that lies before all of its copies. If the table has evicted no session that was used after that
//! index, a batch without a record is new. Otherwise the batch may have been applied, and is
//! refused.
//!
//! The replies have a limit too, at which the table follows the group's rule of [`Eviction`].
//!
//! Invariant: the table is a function of the applied entries, so its limits are part of the format.
//!
//! In a snapshot, the table is `evicted_through` and a count. Each session follows as its id,
//! `used_at`, `complete_since`, `floor` and a count, and each of its batches as a number and bytes.
//! A reply that the table has dropped has no bytes.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_raft::codec::{DecodeError, Reader, put_bytes, put_number};
use flotilla_raft::{Index, Payload};

use super::batch::Header;

/// The table evicts sessions beyond this number. Replicas with different limits would refuse
/// different batches, and so diverge.
const SESSIONS_MAX: usize = 1 << 16;
/// The table also evicts while all replies together are longer than this.
const REPLY_BYTES_MAX: usize = 64 << 20;
/// A batch's replies up to this length stay as long as their session. One such batch in each
/// session takes a quarter of [`REPLY_BYTES_MAX`].
const SHORT_BYTES_MAX: usize = 256;
/// About the encoded size of a session without its replies.
const SESSION_BYTES: usize = 32;

/// The way in which the table makes room for replies, least recently used first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Eviction {
    /// The rule of protocol 0, under which a long reply makes the table refuse new batches.
    WholeSessions,
    /// The table drops only long replies, and still knows that their batches were applied.
    LongReplies,
}

/// The most recently used sessions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    by_id: BTreeMap<u64, Session>,
    /// Each session's id, by its `used_at`. An entry has one batch, so these indexes differ.
    by_last_use: BTreeMap<Index, u64>,
    /// The `used_at` of the sessions that have a long reply.
    with_long_replies: BTreeSet<Index>,
    /// The last use of the last evicted session.
    evicted_through: Index,
    /// The total length of all sessions' replies.
    reply_bytes: usize,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Session {
    /// The index of the session's last entry.
    used_at: Index,
    /// The session has a record of every batch that was applied above this index and the floor.
    complete_since: Index,
    /// The highest floor in the session's batches. No batch below it is applied.
    floor: u64,
    /// The replies of each batch, by its number.
    replies: BTreeMap<u64, Payload>,
}

impl Session {
    fn has_long_reply(&self) -> bool {
        self.replies.values().any(|replies| replies.len() > SHORT_BYTES_MAX)
    }
}

impl Sessions {
    /// Calls `apply` for the batch at `index`, unless an earlier entry had the same batch. Returns
    /// the replies, each a length and that many bytes. Returns `None`, and applies nothing, if the
    /// table can't tell whether the batch was applied. `index` must rise with each call. After an
    /// error, the table is invalid.
    pub(super) fn apply<E>(
        &mut self,
        index: Index,
        header: Header,
        eviction: Eviction,
        apply: impl FnOnce() -> Result<Payload, E>,
    ) -> Result<Option<Payload>, E> {
        self.evict(eviction);
        let Header { id, floor, since } = header;
        // The batch's session may have been evicted, with the record of an earlier copy.
        if !self.by_id.contains_key(&id.session) && since < self.evicted_through {
            return Ok(None);
        }
        // An evicted session of this id may have had batches up to `evicted_through`.
        let new = Session { complete_since: self.evicted_through, ..Session::default() };
        let session = self.by_id.entry(id.session).or_insert(new);
        self.by_last_use.remove(&session.used_at);
        self.with_long_replies.remove(&session.used_at);
        self.by_last_use.insert(index, id.session);
        session.used_at = index;

        session.floor = session.floor.max(floor);
        while let Some(oldest) = session.replies.first_entry()
            && *oldest.key() < session.floor
        {
            self.reply_bytes -= oldest.remove().len();
        }
        // The record of this batch, if it had one, went with the floor or with an eviction.
        let may_be_forgotten = id.number < session.floor || since < session.complete_since;
        if !may_be_forgotten && !session.replies.contains_key(&id.number) {
            let replies = apply()?;
            self.reply_bytes += replies.len();
            session.replies.insert(id.number, replies);
        }
        if session.has_long_reply() {
            self.with_long_replies.insert(index);
        }
        Ok(session.replies.get(&id.number).cloned())
    }

    /// Brings the table within its limits.
    fn evict(&mut self, eviction: Eviction) {
        while eviction == Eviction::LongReplies
            && self.reply_bytes > REPLY_BYTES_MAX
            && let Some(used_at) = self.with_long_replies.pop_first()
        {
            let session = self.by_id.get_mut(&self.by_last_use[&used_at]);
            let replies = session.expect("both maps have the same sessions").replies.values_mut();
            for long in replies.filter(|replies| replies.len() > SHORT_BYTES_MAX) {
                self.reply_bytes -= std::mem::take(long).len();
            }
        }
        while self.by_id.len() > SESSIONS_MAX || self.reply_bytes > REPLY_BYTES_MAX {
            let (used_at, id) = self.by_last_use.pop_first().expect("a full table has a session");
            let session = self.by_id.remove(&id).expect("both maps have the same sessions");
            self.with_long_replies.remove(&used_at);
            self.reply_bytes -= session.replies.values().map(Payload::len).sum::<usize>();
            self.evicted_through = used_at;
        }
    }

    /// About the length of the encoded table.
    pub(super) fn approximate_bytes(&self) -> usize {
        self.by_id.len() * SESSION_BYTES + self.reply_bytes
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.evicted_through.0);
        put_number(out, self.by_id.len() as u64);
        for (&id, Session { used_at, complete_since, floor, replies }) in &self.by_id {
            for number in [id, used_at.0, complete_since.0, *floor, replies.len() as u64] {
                put_number(out, number);
            }
            for (&number, bytes) in replies {
                put_number(out, number);
                put_bytes(out, bytes.bytes());
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let evicted_through = Index(reader.number("last eviction")?);
        let mut table = Self { evicted_through, ..Self::default() };
        // The 5 here and the 2 below count fields, each of which takes at least a byte.
        for _ in 0..reader.count(5, "sessions")? {
            let id = reader.number("session")?;
            let mut session = Session {
                used_at: Index(reader.number("last use")?),
                complete_since: Index(reader.number("start of a session")?),
                floor: reader.number("floor")?,
                replies: BTreeMap::new(),
            };
            for _ in 0..reader.count(2, "batches")? {
                let number = reader.number("batch")?;
                let replies = reader.bytes("replies")?;
                table.reply_bytes += replies.len();
                session.replies.insert(number, Payload::new(replies.to_vec()));
            }
            if session.has_long_reply() {
                table.with_long_replies.insert(session.used_at);
            }
            table.by_last_use.insert(session.used_at, id);
            table.by_id.insert(id, session);
        }
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::{BatchId, items};
    use super::*;

    /// A table whose machine replies with the number of commands that it has applied.
    #[derive(Default)]
    struct Counter {
        sessions: Sessions,
        index: Index,
        applied: u8,
        padding: usize,
        has_protocol_0: bool,
    }

    impl Counter {
        fn apply(&mut self, session: u64, number: u64, floor: u64, since: u64) -> Option<u8> {
            self.index = self.index.next();
            let header = Header { id: BatchId { session, number }, floor, since: Index(since) };
            let eviction =
                if self.has_protocol_0 { Eviction::WholeSessions } else { Eviction::LongReplies };
            let replies = self.sessions.apply(self.index, header, eviction, || {
                self.applied = self.applied.wrapping_add(1);
                let mut reply = vec![0; 1 + self.padding];
                reply[0] = self.applied;
                let mut replies = Vec::new();
                put_bytes(&mut replies, &reply);
                Ok::<_, ()>(Payload::new(replies))
            });
            Some(items(replies.expect("no error")?.bytes()).next()?[0])
        }
    }

    #[test]
    fn repeated_batch_gets_its_first_reply_also_after_a_snapshot() {
        let mut counter = Counter::default();
        assert_eq!(counter.apply(7, 1, 0, 0), Some(1));
        assert_eq!(counter.apply(7, 0, 0, 0), Some(2), "batches may overtake each other");
        let mut bytes = Vec::new();
        counter.sessions.encode(&mut bytes);
        let restored = Sessions::decode(&mut Reader::new(&bytes)).expect("an encoded table");
        assert_eq!(restored, counter.sessions);
        counter.sessions = restored;
        assert_eq!(counter.apply(7, 1, 0, 0), Some(1));
        assert_eq!(counter.applied, 2);
    }

    #[test]
    fn batch_below_the_floor_is_not_applied() {
        let mut counter = Counter::default();
        assert_eq!(counter.apply(7, 0, 0, 0), Some(1));
        assert_eq!(counter.apply(7, 2, 2, 0), Some(2));
        assert_eq!([counter.apply(7, 0, 0, 0), counter.apply(7, 1, 0, 0)], [None, None]);
        assert_eq!((counter.applied, counter.sessions.reply_bytes), (2, 2));
    }

    #[test]
    fn long_reply_is_dropped_alone_and_its_batch_is_not_applied_again() {
        let mut counter = Counter::default();
        assert_eq!(counter.apply(6, 0, 0, 0), Some(1));
        counter.padding = REPLY_BYTES_MAX;
        assert_eq!(counter.apply(7, 0, 0, 0), Some(2));
        counter.padding = 0;
        assert_eq!([counter.apply(7, 0, 0, 0), counter.apply(6, 0, 0, 0)], [None, Some(1)]);
        assert_eq!([counter.apply(7, 1, 0, 0), counter.apply(8, 0, 0, 0)], [Some(3), Some(4)]);
        assert_eq!(counter.sessions.reply_bytes, 6);
    }

    #[test]
    fn batch_of_an_evicted_session_is_not_applied_again() {
        let mut counter =
            Counter { padding: REPLY_BYTES_MAX, has_protocol_0: true, ..Counter::default() };
        assert_eq!(counter.apply(7, 0, 0, 0), Some(1));
        counter.padding = 0;
        assert_eq!(counter.apply(7, 0, 0, 0), None);
        assert_eq!(counter.apply(7, 1, 0, 1), Some(2), "a later batch opens the session again");
        assert_eq!(counter.apply(7, 0, 0, 0), None);
        assert_eq!(counter.applied, 2);
    }

    #[test]
    fn full_table_evicts_the_least_recently_used_session() {
        let mut counter = Counter::default();
        for session in 0..SESSIONS_MAX as u64 {
            counter.apply(session, 0, 0, 0);
        }
        assert_eq!(counter.apply(0, 0, 0, 0), Some(1));
        assert!(counter.apply(u64::MAX, 0, 0, 0).is_some());
        assert_eq!([counter.apply(0, 0, 0, 0), counter.apply(1, 0, 0, 0)], [Some(1), None]);
    }
}
