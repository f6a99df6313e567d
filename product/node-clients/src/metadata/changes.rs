//! Delays the reply to a change of metadata until the change counts on every node.
//!
//! Each node reads the metadata from its own replica. So a commit alone is not enough: the client
//! could go on at a node that has not applied the change yet, and a deleted user could still run
//! commands there.
//!
//! The meta shard's reply names no version. So the node then reads the version from that shard's
//! leader, and waits until that version is *acknowledged*: every node has it, or has lost its
//! metadata lease (`lease.rs`). The client's later commands wait meanwhile. `answers.rs` passes the
//! reply here, and `permissions.rs` sends it on.
//!
//! Invariant: a client gets a success only for an acknowledged change. Any other committed change
//! ends with `UNCERTAIN`.

use flotilla_kv::Args;
use flotilla_kv::command::{Route, Spec};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_node_base::event::{ConnId, PortKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_requests::shard_reply::is_error;
use flotilla_node_requests::{ReplyTo, RequestKind, Requests, VersionRead, commands};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::META;

use super::{MetadataState, read_version, voters_of};
use crate::connection::Client;

/// The error for a committed change that too few nodes have confirmed in time.
const UNCONFIRMED: &[u8] =
    b"-UNCERTAIN the change is stored, but too few nodes have confirmed it: \
    some nodes may still serve without the change; repeat it once each shard has a leader\r\n";

/// The start of the errors for a library that exists already, or does not exist.
const LIBRARY_ERROR: &[u8] = b"-ERR Library ";

/// A committed change whose reply waits.
#[derive(Debug)]
pub(super) struct Change {
    reply: ChangeReply,
    /// Whether the change is a part of a transaction over several shards. Such a transaction is
    /// committed before the meta shard applies its part.
    is_cross_shard: bool,
    progress: Progress,
    /// The time at which the node gives up; `NEVER` until it has asked for the version.
    deadline: Time,
}

/// The reply to a change, and its reply slot.
#[derive(Debug)]
pub(crate) struct ChangeReply {
    pub(crate) conn: ConnId,
    pub(crate) place: u64,
    pub(crate) reply: Vec<u8>,
    /// Whether every node has the metadata that the command has left or found.
    pub(crate) is_confirmed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// The node must ask the meta shard's leader for the version.
    Committed,
    /// The request has this number.
    Asked(u64),
    /// This version includes the change.
    Spreads(u64),
    /// The meta shard's leader has not named the version.
    Failed,
}

/// Whether a client's command changes functions, scripts or indexes, alone or as a transaction.
pub(crate) fn changes_metadata(
    facts: &Facts,
    shards: &Shards,
    client: &Client,
    spec: &Spec,
) -> bool {
    let changes = |spec: &Spec, args| {
        spec.is_write() && (spec.is_of_meta() || flush_changes_metadata(facts, shards, spec, args))
    };
    if changes(spec, client.args()) {
        return true;
    }
    let mut queued = client.queued().unwrap_or_default().iter();
    spec.route == Route::Exec && queued.any(|queued| changes(queued.spec, queued.args.as_args()))
}

/// Whether a command is a flush whose transaction drops search indexes.
#[inline]
pub(crate) fn flush_changes_metadata(
    facts: &Facts,
    shards: &Shards,
    spec: &Spec,
    args: Args<'_>,
) -> bool {
    spec.drops_indexes(args)
        && facts.has(Gate::AtomicDrops)
        && !shards.indexing.catalog().is_empty()
}

/// Whether the meta shard's reply to a change must wait until all nodes have that shard's metadata.
/// Each success must. So must a cluster client's error about a library: the client may have made
/// the same change through another node, and then gets a success ([unclaimed](super::unclaimed)).
pub(crate) fn awaits_confirmation(client: &Client, reply: &[u8]) -> bool {
    !is_error(reply)
        || (client.port_kind() == PortKind::Cluster && reply.starts_with(LIBRARY_ERROR))
}

impl MetadataState {
    /// The newest version that counts on every node.
    pub fn acknowledged(&self, facts: &Facts) -> u64 {
        let shards = facts.data_shards.iter().chain([&META]);
        self.lease.acknowledged(facts.me, shards.map(|shard| voters_of(facts, *shard)))
    }

    /// Delays the reply to a client's committed change.
    #[cold]
    pub(crate) fn delay_reply(
        &mut self,
        conn: ConnId,
        place: u64,
        reply: &[u8],
        is_cross_shard: bool,
    ) {
        let reply = ChangeReply { conn, place, reply: reply.to_vec(), is_confirmed: false };
        self.changes.push(Change {
            reply,
            is_cross_shard,
            progress: Progress::Committed,
            deadline: Time::NEVER,
        });
        self.has_news = true;
    }

    /// Returns the replies to the changes that count on every node or have run out of time.
    #[must_use]
    pub(crate) fn acknowledge_changes(
        &mut self,
        facts: &Facts,
        requests: &mut Requests,
        now: Time,
    ) -> Vec<ChangeReply> {
        let mut replies = Vec::new();
        for mut change in std::mem::take(&mut self.changes) {
            match change.progress {
                Progress::Spreads(version) if version <= self.acknowledged(facts) => {
                    replies.push(ChangeReply { is_confirmed: true, ..change.reply });
                }
                progress if progress == Progress::Failed || change.deadline <= now => {
                    // An error has changed nothing, and stays true.
                    if !is_error(&change.reply.reply) {
                        change.reply.reply = UNCONFIRMED.to_vec();
                    }
                    replies.push(change.reply);
                }
                Progress::Committed => {
                    let number = if change.is_cross_shard {
                        read_version_behind_locks(facts, requests)
                    } else {
                        read_version(facts, requests, VersionRead::Change)
                    };
                    change.progress = Progress::Asked(number);
                    // A silent node delays the acknowledgement until its last grant ends.
                    change.deadline = facts.request_deadline() + self.lease.grant_micros();
                    self.changes.push(change);
                }
                _ => self.changes.push(change),
            }
        }
        replies
    }

    /// Records the version that includes a change; a `version` of `None` is a failed read. Returns
    /// `None` if that change has run out of time already.
    pub(super) fn on_change_version(&mut self, number: u64, version: Option<u64>) -> Option<()> {
        let change = self.changes.iter_mut().find(|it| it.progress == Progress::Asked(number))?;
        change.progress = version.map_or(Progress::Failed, Progress::Spreads);
        Some(())
    }
}

/// Asks for the version once the meta shard's present locks are gone. Returns the request's number.
fn read_version_behind_locks(facts: &Facts, requests: &mut Requests) -> u64 {
    let number = requests.next_number();
    let read = |args, purpose| (WHOLE_SHARD, args, ReplyTo::Metadata { number, purpose });
    let reads = [
        read(commands::lock_meta(), VersionRead::Locks),
        read(commands::versions(), VersionRead::Change),
    ];
    requests.submit_joined(META, RequestKind::Read, reads, facts.request_deadline());
    number
}
