//! The cursors that this node holds, for the clients of all nodes.
//!
//! A cursor belongs to a user and to one definition of an index. The node of the reading client
//! makes each page: that node peeks at the cursor, asks the shards, and then advances the cursor.
//! So a read that fails or starts again leaves its cursor as it was.
//!
//! Invariant: a cursor advances only from the page that the reader has seen, and the client gets
//! its page only after that. So no page is delivered twice.
//!
//! A cursor is the rest of an `FT.AGGREGATE … WITHCURSOR`. The cursor lives only in the memory of
//! the node that has answered that command, its *holder*, and its id names that node.
//! `node-clients/cursors.rs` is the reading node's half, which checks the user's permissions for
//! each page.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::index_catalog::{Catalog, IndexId};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::limits::{CURSORS_MAX, FORWARDED_CURSOR_BYTES_MAX};
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{CursorAction, CursorAnswer, CursorPage, CursorQuestion};
use flotilla_raft::Time;
use flotilla_search::{Cursor, CursorCounts, CursorOptions};
use flotilla_shard::NodeId;

use super::Member;

/// The random bits of an id. The bits above them hold the node, so that an id fits into the 53 bits
/// that JavaScript's numbers keep.
const RANDOM_BITS: u32 = 32;
/// Only [`CURSORS_MAX`] limits the cursors of at most this size.
const SMALL_BYTES_MAX: usize = 1 << 10;

const NO_ROOM: &[u8] = b"-OOM this node has no room for another cursor: read the open cursors to \
    their end, or delete them with FT.CURSOR DEL\r\n";

/// The cursors of a node.
#[derive(Debug, Default)]
pub(crate) struct Cursors {
    all: BTreeMap<u64, Held>,
    /// The time at which each cursor ends, earliest first.
    expiries: BTreeSet<(Time, u64)>,
    /// The memory of all cursors.
    bytes: usize,
}

#[derive(Debug)]
struct Held {
    /// The name of the user that has opened the cursor.
    user: Vec<u8>,
    /// The definition of the index. Each change of a definition gives it a new id.
    index: IndexId,
    /// The arguments of the aggregation, from the index's name on.
    words: Vec<Vec<u8>>,
    /// The position in the aggregation, or its remaining rows.
    cursor: Cursor,
    /// The rows of a page, and the idle time after which the cursor ends.
    options: CursorOptions,
    /// The number of times that the cursor has advanced.
    version: u64,
    expires_at: Time,
    /// The memory that [`Cursors::bytes`] counts for this cursor.
    bytes: usize,
}

/// The node that an id names, if any.
pub(crate) fn holder_of(id: u64) -> Option<NodeId> {
    let node = (id >> RANDOM_BITS).checked_sub(1)?;
    node.try_into().ok().map(NodeId)
}

impl Cursors {
    /// Keeps the rest of an aggregation, and returns the new id. Without room, fails with the
    /// client's reply.
    pub(super) fn open(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        user: &[u8],
        member: Member,
        cursor: Cursor,
    ) -> Result<u64, Vec<u8>> {
        let bytes = cursor.bytes() + member.words.iter().map(Vec::len).sum::<usize>();
        // One cursor may exceed the readers' share of the memory budget, so that every result that
        // fits a reply can be paged.
        let has_room =
            bytes <= SMALL_BYTES_MAX || (self.bytes as u64) < facts.budget.readers_share();
        if !has_room || self.all.len() >= CURSORS_MAX {
            return Err(NO_ROOM.to_vec());
        }
        let id = self.unused_id(facts, io);
        let options = member.gatherer.cursor_options().unwrap_or_default();
        let expires_at = facts.last_now.time + options.idle_ms_max * 1_000;
        let held = Held {
            user: user.to_vec(),
            index: member.index.id,
            words: member.words,
            cursor,
            options,
            version: 0,
            expires_at,
            bytes,
        };
        self.all.insert(id, held);
        self.expiries.insert((expires_at, id));
        self.bytes += bytes;
        Ok(id)
    }

    /// Answers the node of a reading client. That node `is_remote` unless it is this one.
    pub(crate) fn answer(
        &mut self,
        question: CursorQuestion,
        is_remote: bool,
        now: Time,
    ) -> CursorAnswer {
        let CursorQuestion { id, user, index, action } = question;
        let Some(held) = self.all.get_mut(&id) else { return CursorAnswer::NotFound };
        // Another user must not learn even that the cursor exists.
        if held.user != user || held.index != IndexId(index) {
            return CursorAnswer::NotFound;
        }
        self.expiries.remove(&(held.expires_at, id));
        held.expires_at = now + held.options.idle_ms_max * 1_000;
        self.expiries.insert((held.expires_at, id));
        match action {
            CursorAction::Peek { count } => held.peek(count, is_remote),
            // Another reader has taken this page since the peek.
            CursorAction::Advance { version, .. } if version != held.version => {
                CursorAnswer::Overtaken
            }
            CursorAction::Advance { progress: Some(progress), .. } => {
                held.version += 1;
                match held.cursor.advance(&progress) {
                    Ok(()) => CursorAnswer::Done,
                    Err(_) => CursorAnswer::NotFound,
                }
            }
            // An advance without progress follows the last page.
            CursorAction::Advance { progress: None, .. } | CursorAction::Delete => {
                self.remove(id);
                CursorAnswer::Done
            }
        }
    }

    /// Ends the cursors that have been idle for too long.
    pub(crate) fn expire(&mut self, now: Time) {
        while let Some(&(_, id)) = self.expiries.first().filter(|(at, _)| *at <= now) {
            self.remove(id);
        }
    }

    /// Ends the cursors whose indexes were dropped or altered.
    pub(crate) fn follow(&mut self, catalog: &Catalog) {
        if self.all.is_empty() {
            return;
        }
        let defined: BTreeSet<IndexId> = catalog.indexes().map(|index| index.id).collect();
        let outdated = self.all.iter().filter(|(_, held)| !defined.contains(&held.index));
        let ids: Vec<u64> = outdated.map(|(id, _)| *id).collect();
        for id in ids {
            self.remove(id);
        }
    }

    /// Gives a command the counts of these cursors, which `FT.INFO` shows.
    pub(crate) fn shown_to(&self, mut member: Member) -> Member {
        member.gatherer.show_cursors(|| CursorCounts {
            on_node: self.all.len(),
            of_index: self.all.values().filter(|held| held.index == member.index.id).count(),
            capacity: CURSORS_MAX,
        });
        member
    }

    /// The time at which the next cursor ends.
    #[inline]
    pub(super) fn deadline(&self) -> Time {
        self.expiries.first().map_or(Time::NEVER, |(at, _)| *at)
    }

    fn remove(&mut self, id: u64) {
        if let Some(held) = self.all.remove(&id) {
            self.expiries.remove(&(held.expires_at, id));
            self.bytes -= held.bytes;
        }
    }

    /// A random id, so that the id of an ended cursor is unlikely to name a later one.
    fn unused_id(&self, facts: &Facts, io: &mut Io) -> u64 {
        loop {
            // The node's number counts from 1 here, so that no id is 0, which means "no more
            // pages".
            let id = (u64::from(facts.me.0) + 1) << RANDOM_BITS | io.jitter(1 << RANDOM_BITS);
            if !self.all.contains_key(&id) {
                return id;
            }
        }
    }
}

impl Held {
    /// The input for the next page. As in Redis, a `count` also holds for the later pages.
    fn peek(&mut self, count: Option<usize>, is_remote: bool) -> CursorAnswer {
        self.options.count = count.unwrap_or(self.options.count);
        let portion = self.cursor.portion(self.options.count);
        if is_remote && portion.len() > FORWARDED_CURSOR_BYTES_MAX {
            return CursorAnswer::TooLarge;
        }
        CursorAnswer::Page(CursorPage { version: self.version, words: self.words.clone(), portion })
    }
}
