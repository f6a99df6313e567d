//! The searches of this node's clients (P39).
//!
//! Each replica keeps its own search indexes. The client's node asks every data shard's leader, and
//! merges their parts of the result. One such exchange is a *round*; a search may need several.
//! `indexes.rs` starts a search, passes each [`Event`] to [`Searches::drive`], and answers the
//! client.
//!
//! A search reads every shard, also on the cluster port. The client's earlier commands have their
//! replies before the search begins, and its later commands wait. So a client has at most one
//! search, and the number of clients bounds all queues here. The parts of all searches together may
//! take the readers' share of the memory budget.
//!
//! | file | step |
//! |---|---|
//! | `admission` | finds the index, and checks the client's permissions |
//! | `member` | parses one command |
//! | `rounds` | asks the shards for all commands of a transaction, or for a single one |
//! | `ranking` | asks for the matches at the cut that has given the counts of words |
//! | `merge` | turns the shards' parts into replies, or into the next round |
//! | `task` | turns those replies into the client's |
//! | `deletion` | for `FT.DROPINDEX DD` below level 6, deletes the keys that the shards name |
//! | `cursors`, `questions` | hold the rest of an aggregation; wait for the node that holds one |

mod admission;
mod cursors;
mod deletion;
pub mod member;
mod merge;
mod questions;
mod ranking;
mod rounds;
mod task;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flotilla_kv::index_catalog::Catalog;
use flotilla_kv::rare::Limit;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::cut::CutOutcome;
use flotilla_node_coordinator::{Coordinator, WaitingClient};
use flotilla_node_requests::{Intent, OpenByShard, ReplyTo, RequestList, Requests};
use flotilla_raft::Time;
use flotilla_resp::encode;
use flotilla_shard::ShardId;

pub(crate) use admission::{admit_change, admit_cursor, admit_search, request_for_change};
pub(crate) use cursors::{Cursors, holder_of};
pub(crate) use member::Member;
pub use merge::MergeJob;
pub(crate) use merge::Merged;
pub(crate) use questions::{CursorRef, Question, Questions};
pub(crate) use task::{PageRead, Replies, Search};

/// The running searches.
#[derive(Debug, Default)]
pub struct Searches {
    /// Whether the cluster has an index, which a flush must drop.
    pub(crate) has_indexes: bool,
    /// The cursors that this node holds.
    pub(crate) cursors: Cursors,
    /// The commands that wait for the node which holds their cursor.
    pub(crate) questions: Questions,
    /// Each client's search, with the handle for answering the client.
    running: BTreeMap<ConnId, (WaitingClient, Search)>,
    /// The searches that wait before they ask a shard again, earliest first.
    paused: BTreeSet<(Time, ConnId)>,
    /// The merges that wait for a job thread.
    merges: VecDeque<Box<MergeJob>>,
    /// The bytes of the parts in all searches and unfinished merges.
    part_bytes: usize,
}

/// The parts of the node that a step of one client's search uses.
pub(crate) struct Env<'a> {
    pub(crate) facts: &'a Facts,
    pub(crate) catalog: &'a Catalog,
    pub(crate) requests: &'a mut Requests,
    pub(crate) coordinator: &'a mut Coordinator,
    pub(crate) conn: ConnId,
    /// The client's open requests.
    pub(crate) open: &'a mut OpenByShard,
    /// Whether the other searches leave memory for long parts.
    pub(crate) has_room: bool,
}

/// The cause of a search's next step.
pub(crate) enum Event<'a> {
    Start,
    PauseEnded,
    /// A shard has replied, or its request has failed.
    Reply(ShardId, &'a [u8]),
    /// The round's read at a cut has ended.
    Cut(CutOutcome),
    /// A job has merged the parts of a round.
    Merged(Merged),
}

/// The state of a search after a step.
pub(crate) enum Progress {
    /// The search waits for replies.
    Waits,
    /// The search goes on at this time.
    Pauses(Time),
    /// A job merges the parts of a round.
    Merges(Box<MergeJob>),
    /// The client gets this reply.
    Done(Vec<u8>),
    /// The client gets these replies, with the ids of their cursors.
    Replies(Replies),
    /// The client gets this page, once its cursor has advanced.
    Page(Box<PageRead>),
}

impl Env<'_> {
    /// Sends requests whose replies go to the search. Returns their number.
    fn send(&mut self, requests: RequestList, intent: Intent) -> usize {
        let count = requests.len();
        let reply_to = ReplyTo::Search { conn: self.conn };
        self.requests.submit_for_client(self.facts, self.open, requests, intent, |_| reply_to);
        count
    }
}

impl Searches {
    /// Adds a client's search, which [`Event::Start`] then begins. The client must have no other.
    pub(crate) fn insert(&mut self, client: WaitingClient, search: Search) {
        self.running.insert(client.conn, (client, search));
    }

    /// Lets a client's search take a step. Returns the outcome of the last step, after which the
    /// caller must [`Searches::end`] the search. `None` if the search goes on, or is gone.
    pub(crate) fn drive(&mut self, env: &mut Env<'_>, event: Event<'_>) -> Option<Progress> {
        let (_, search) = self.running.get_mut(&env.conn)?;
        self.part_bytes -= search.part_bytes();
        let progress = search.handle(env, event);
        self.part_bytes += search.part_bytes();
        match progress {
            Progress::Waits => {}
            Progress::Pauses(until) => _ = self.paused.insert((until, env.conn)),
            Progress::Merges(job) => {
                self.part_bytes += job.part_bytes;
                self.merges.push_back(job);
            }
            Progress::Done(_) | Progress::Replies(_) | Progress::Page(_) => return Some(progress),
        }
        None
    }

    /// Forgets a client's search, if any. Returns the handle for answering the client.
    pub(crate) fn end(&mut self, conn: ConnId) -> Option<WaitingClient> {
        let (client, search) = self.running.remove(&conn)?;
        self.part_bytes -= search.part_bytes();
        Some(client)
    }

    /// Stops counting the parts of a merge whose job has run.
    pub(crate) fn on_merged(&mut self, job: &MergeJob) {
        self.part_bytes -= job.part_bytes;
    }

    /// Takes a client whose search has paused long enough.
    pub(crate) fn take_due(&mut self, now: Time) -> Option<ConnId> {
        if now < self.next_resumption() {
            return None;
        }
        self.paused.pop_first().map(|(_, conn)| conn)
    }

    #[inline]
    pub(crate) fn take_merge_job(&mut self) -> Option<Box<MergeJob>> {
        self.merges.pop_front()
    }

    /// Whether a client's search may keep long parts. Its own parts don't count, so that one search
    /// can always go on.
    pub(crate) fn has_room_for(&self, facts: &Facts, conn: ConnId) -> bool {
        let own_bytes = self.running.get(&conn).map_or(0, |(_, search)| search.part_bytes());
        // The simulator may shrink the share to one byte.
        let bytes_max = Limit::Budget.of(facts.budget.readers_share() as usize, 1);
        self.part_bytes - own_bytes < bytes_max
    }

    /// Whether a client's search deletes the keys that it finds.
    pub(crate) fn deletes_keys(&self, conn: ConnId) -> bool {
        self.running.get(&conn).is_some_and(|(_, search)| search.deletes_keys())
    }

    /// The time of the next timer.
    #[inline]
    pub fn deadline(&self) -> Time {
        self.next_resumption().min(self.cursors.deadline()).min(self.questions.deadline())
    }

    /// The end of the next pause.
    #[inline]
    fn next_resumption(&self) -> Time {
        self.paused.first().map_or(Time::NEVER, |(until, _)| *until)
    }
}

fn error_reply(text: impl AsRef<[u8]>) -> Vec<u8> {
    let mut reply = Vec::new();
    encode::error(&mut reply, text);
    reply
}

fn refusal(error: flotilla_search::Error) -> Vec<u8> {
    error_reply(error.reply_text())
}
