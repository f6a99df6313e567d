//! The searches of this node's clients (P39).
//!
//! A search is a read of every shard, on each port. The client's earlier commands have their
//! replies before the search begins, and its later commands wait. So a client has at most one
//! search, and the number of clients bounds all queues here. The parts of all searches share one
//! limit on their memory (P35).
//!
//! | file | step |
//! |---|---|
//! | `admission` | finds the index, checks the client's rights, and parses the query |
//! | `rounds` | asks the shards; for `FT.DROPINDEX DD`, also deletes the keys that they name |
//! | `merge` | turns the shards' parts into the reply |

mod admission;
mod compat;
mod merge;
mod rounds;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flotilla_kv::index_catalog::Catalog;
use flotilla_kv::rare::Limit;
use flotilla_raft::Time;
use flotilla_resp::encode;

use crate::context::Context;
use crate::coordinator::WaitingClient;
use crate::event::ConnId;
use crate::requests::{OpenByShard, Requests};

pub(crate) use admission::{admit_change, admit_search, request_for_change};
pub(crate) use merge::MergeJob;
pub(crate) use rounds::Search;

/// The running searches.
#[derive(Debug, Default)]
pub(crate) struct Searches {
    /// Whether the cluster has an index, which a flush must drop.
    pub(crate) has_indexes: bool,
    running: BTreeMap<ConnId, (WaitingClient, Search)>,
    /// The searches that wait before they ask a shard again, earliest first.
    paused: BTreeSet<(Time, ConnId)>,
    merges: VecDeque<Box<MergeJob>>,
    /// The bytes of the parts in all searches and unfinished merges.
    part_bytes: usize,
}

/// The parts of the node that a step of one client's search uses.
pub(crate) struct Env<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) catalog: &'a Catalog,
    pub(crate) requests: &'a mut Requests,
    pub(crate) conn: ConnId,
    /// The client's open requests.
    pub(crate) open: &'a mut OpenByShard,
    /// Whether the other searches leave memory for long parts.
    pub(crate) has_room: bool,
}

/// The state of a search after a step.
pub(crate) enum Progress {
    /// The search waits for replies.
    Waits,
    /// The search goes on at this time.
    Pauses(Time),
    /// A job makes the reply.
    Merges(Box<MergeJob>),
    /// The client gets this reply.
    Done(Vec<u8>),
}

impl Searches {
    pub(crate) fn insert(&mut self, client: WaitingClient, search: Search) {
        self.running.insert(client.conn, (client, search));
    }

    /// Lets a client's search take a step. Returns the reply after the last step.
    pub(crate) fn drive(
        &mut self,
        env: &mut Env<'_>,
        step: impl FnOnce(&mut Search, &mut Env<'_>) -> Progress,
    ) -> Option<Vec<u8>> {
        let (_, search) = self.running.get_mut(&env.conn)?;
        self.part_bytes -= search.part_bytes();
        let progress = step(search, env);
        self.part_bytes += search.part_bytes();
        match progress {
            Progress::Waits => {}
            Progress::Pauses(until) => _ = self.paused.insert((until, env.conn)),
            Progress::Merges(job) => {
                self.part_bytes += job.part_bytes;
                self.merges.push_back(job);
            }
            Progress::Done(reply) => return Some(reply),
        }
        None
    }

    /// Forgets a client's search, if any. Returns the place of its reply.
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
        if now < self.deadline() {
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
    pub(crate) fn has_room_for(&self, cx: &Context, conn: ConnId) -> bool {
        let own_bytes = self.running.get(&conn).map_or(0, |(_, search)| search.part_bytes());
        let bytes_max = Limit::Budget.of(cx.budget.readers_share() as usize, 1);
        self.part_bytes - own_bytes < bytes_max
    }

    /// Whether a client's search deletes the keys that it finds.
    pub(crate) fn deletes_keys(&self, conn: ConnId) -> bool {
        self.running.get(&conn).is_some_and(|(_, search)| search.deletes_keys())
    }

    /// The end of the next pause.
    #[inline]
    pub(crate) fn deadline(&self) -> Time {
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
