//! Delays the reply to a change of documents until the change counts on every node.
//!
//! The reply of shard 0 names no version. So the node then reads the version from meta's leader,
//! and waits until the lease lets it acknowledge that version. The client's later commands wait.

use flotilla_kv::command::{Reach, Spec};
use flotilla_raft::Time;
use flotilla_shard::{LEVEL_2, META};

use super::{DocumentState, version_in};
use crate::clients::Clients;
use crate::clients::connection::Client;
use crate::context::Context;
use crate::event::ConnId;

/// The error for a committed change that too few nodes have confirmed in time.
const UNCONFIRMED: &[u8] =
    b"-UNCERTAIN the change is stored, but too few nodes have confirmed it: \
    some nodes may still serve without the change\r\n";

/// A committed change whose reply waits.
#[derive(Debug)]
pub(super) struct Change {
    conn: ConnId,
    place: u64,
    reply: Vec<u8>,
    progress: Progress,
    deadline: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// The node must ask meta's leader for the version.
    Committed,
    /// The request has this number.
    Asked(u64),
    /// This version includes the change.
    Spreads(u64),
    /// Meta's leader has not named the version.
    Failed,
}

/// Whether a client's command changes functions or scripts, alone or as a transaction.
pub(crate) fn changes_documents(client: &Client, spec: &Spec) -> bool {
    let changes = |spec: &Spec| spec.reach == Reach::Write && spec.is_of_meta();
    let queued = client.queued().filter(|_| spec.name == "exec").unwrap_or_default();
    changes(spec) || queued.iter().any(|queued| changes(queued.spec))
}

impl DocumentState {
    /// The newest version that counts on every node; without leases, on this node.
    pub(super) fn acknowledged(&self, cx: &Context) -> u64 {
        if cx.level < LEVEL_2 {
            self.lease.version()
        } else {
            self.lease.acknowledged(cx.me, cx.members.voters_of(META))
        }
    }

    /// Keeps the reply to a client's committed change.
    #[cold]
    pub(crate) fn hold_reply(&mut self, conn: ConnId, place: u64, reply: &[u8]) {
        let (reply, progress, deadline) = (reply.to_vec(), Progress::Committed, Time::NEVER);
        self.changes.push(Change { conn, place, reply, progress, deadline });
        self.has_news = true;
    }

    /// Handles the reply to the version request of a change. Returns false for any other reply.
    pub(super) fn on_change_version(&mut self, number: u64, reply: &[u8]) -> bool {
        let change = self.changes.iter_mut().find(|it| it.progress == Progress::Asked(number));
        let Some(change) = change else { return false };
        change.progress = version_in(reply).map_or(Progress::Failed, Progress::Spreads);
        true
    }
}

impl Clients {
    /// Answers the changes that count on every node, and those that have run out of time.
    pub(super) fn acknowledge_changes(&mut self, cx: &Context, now: Time) {
        if self.documents.changes.is_empty() {
            return;
        }
        let acknowledged = self.documents.acknowledged(cx);
        for mut change in std::mem::take(&mut self.documents.changes) {
            match change.progress {
                Progress::Spreads(version) if version <= acknowledged => {
                    self.answer_change(&change, &change.reply);
                }
                progress if progress == Progress::Failed || change.deadline <= now => {
                    self.answer_change(&change, UNCONFIRMED);
                }
                Progress::Committed => {
                    change.progress = Progress::Asked(self.read_version(cx));
                    change.deadline = cx.request_deadline() + self.documents.lease.grant_micros();
                    self.documents.changes.push(change);
                }
                _ => self.documents.changes.push(change),
            }
        }
    }

    fn answer_change(&mut self, Change { conn, place, .. }: &Change, reply: &[u8]) {
        let Some(caller) = self.connections.get_mut(*conn) else { return };
        (caller.changes_documents, caller.has_written) = (false, true);
        self.answer_combined(*conn, *place, reply);
        self.connections.schedule_flush(*conn);
        self.connections.wake(*conn);
    }
}
