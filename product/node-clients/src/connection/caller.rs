//! One client as the node schedules it: its protocol state, open requests and flow control.
//!
//! [`Client`] knows only the protocol. A [`Caller`] adds the facts by which the node decides
//! whether the client's next command may start, whether the driver reads from its socket, and when
//! the connection closes. `schedule.rs` acts on these facts.
//!
//! A command is *parked* if it is decoded and admitted, but can't start yet. Its arguments stay in
//! [`Client::args`]. A request is *open* from its submission to a shard's queue until its reply. A
//! client is *idle* while it has neither an outstanding reply nor undecoded input.
//!
//! | `wait` | `parked` | state of the client |
//! |---|---|---|
//! | `None` | `None` | may decode its next request |
//! | `Some` | `None` | waits, and decodes its next request afterwards |
//! | `Some` | `Some` | waits, and tries the parked command again afterwards |
//!
//! # Invariants
//! - Nothing decodes a request or frees the buffers while a command is parked: that would replace
//!   the command's arguments.
//! - A client with a parked command has a `wait`. `schedule.rs` keeps this rule: only
//!   `Connection::park` parks a command, and it sets both.

use flotilla_kv::command::Spec;
use flotilla_node_base::event::Now;
use flotilla_node_base::options::Options;
use flotilla_node_requests::{OpenByShard, RequestKind};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::long_requests::LongRequest;
use super::{Client, MetadataLeaseWait, Subscriptions, VersionCheck, Wait};
use crate::connection::Census;

/// A client connection and its scheduling state.
///
/// `wait` alone says why the client's next command cannot start. The other fields are facts from
/// which [`Caller::obstacle`] and the parts of the node derive that reason. A field that is visible
/// outside `connection` has methods of its own, or is used only by `metadata`.
#[derive(Debug)]
pub struct Caller {
    /// The connection's protocol state.
    pub client: Client,
    /// The client's share of the totals over all clients.
    pub(super) counted: Census,
    /// Why the client's next command cannot start; `None` if nothing holds the client back.
    pub(super) wait: Option<Wait>,
    /// The command that waits, if it is decoded already.
    pub(super) parked: Option<&'static Spec>,
    /// The client's open requests, by shard.
    pub open: OpenByShard,
    /// Whether a command was refused because the node is cut off.
    is_refused: bool,
    /// Whether the client's pipelines change shards, so that its commands form batches (P8).
    pub(crate) changes_shards: bool,
    /// Whether the node lets the driver read from the socket.
    is_reading: bool,
    /// Whether the client has closed its sending side.
    pub(super) ended: bool,
    /// Whether the client seems to have closed its receiving side too (`closed_clients.rs`).
    pub(super) has_given_up: bool,
    /// The time from which no write of the client leaves the node.
    pub(super) writes_until: Time,
    /// Whether the node has withdrawn a write. No command of the client starts again after that.
    pub(crate) has_withdrawn_write: bool,
    /// Whether unread replies are piling up.
    pub(super) is_congested: bool,
    /// Whether a write was applied, or may have been, since the client was last idle. No error may
    /// then invite the client to resend its pipeline (`error_codes.rs`).
    pub(super) has_written: bool,
    /// Whether a write has got `UNCERTAIN` since the client was last idle. The rest of the pipeline
    /// is then refused, since it could take effect before that write.
    pub(crate) has_uncertain_write: bool,
    /// Whether the client waits for the reply to a change of metadata, such as a user or a
    /// function.
    changes_metadata: bool,
    /// The client's last wait for the node's metadata lease.
    pub(crate) lease_wait: Option<MetadataLeaseWait>,
    /// The client's last read of the metadata's version.
    pub(crate) version_check: Option<VersionCheck>,
    /// The state of the client's long request, if any.
    pub(super) long_request: LongRequest,
    /// The client's number among the blocked clients, while blocked on a key.
    blocked_id: Option<u64>,
    pub(crate) subscriptions: Subscriptions,
}

impl Caller {
    /// A client that has not sent anything yet.
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            parked: None,
            open: OpenByShard::default(),
            counted: Census::default(),
            wait: None,
            is_refused: false,
            changes_shards: false,
            is_reading: true,
            ended: false,
            has_given_up: false,
            writes_until: Time::NEVER,
            has_withdrawn_write: false,
            is_congested: false,
            has_written: false,
            has_uncertain_write: false,
            changes_metadata: false,
            lease_wait: None,
            version_check: None,
            long_request: LongRequest::default(),
            blocked_id: None,
            subscriptions: Subscriptions::default(),
        }
    }

    /// Buffers received bytes.
    #[inline(always)]
    pub(super) fn feed(&mut self, bytes: &[u8], now: Now) {
        // Bytes that arrive at an idle client begin a new pipeline.
        if self.client.pending() == 0 && !self.has_input() {
            self.has_written = false;
            self.has_uncertain_write = false;
        }
        self.client.feed(bytes, now);
    }

    /// Bytes of the client's requests that are not in a request queue yet.
    pub(super) fn waiting_bytes(&self) -> usize {
        let parked = if self.parked.is_some() { self.client.args().bytes().len() } else { 0 };
        self.client.unread() + parked
    }

    /// Whether the client has open requests in another shard than this one. Only a shard orders
    /// requests, so a command for `shard` must then wait (P8).
    #[inline]
    pub fn is_open_outside(&self, shard: ShardId) -> bool {
        self.open.iter().any(|(of, open)| *of != shard && open.reads + open.logged > 0)
    }

    /// Whether the current command should take the commands behind it into a batch. Otherwise the
    /// pipeline would wait at each change of shard.
    #[inline]
    pub(crate) fn wants_batch(&self) -> bool {
        self.changes_shards && self.client.unread() > 0
    }

    /// Records that a request to `shard` has completed.
    #[inline]
    pub fn complete(&mut self, shard: ShardId, kind: RequestKind) {
        if let Some(open) = self.open.get_mut(&shard) {
            open.complete(kind);
        }
    }

    /// Records a reply; `has_written` if the command has changed data, or may have.
    #[inline]
    pub(crate) fn note_reply(&mut self, has_written: bool) {
        self.has_written |= has_written;
    }

    /// Records that a command was refused because the node is cut off. The node closes such a
    /// client after its replies, so that the client tries another node.
    pub(crate) fn note_refusal(&mut self) {
        self.is_refused = true;
    }

    /// Holds back the next commands until the current one, a change of metadata, has its reply.
    pub(crate) fn begin_metadata_change(&mut self) {
        self.changes_metadata = true;
    }

    /// Ends the client's change of metadata, if any.
    #[inline]
    pub(crate) fn end_metadata_change(&mut self) {
        self.changes_metadata = false;
    }

    /// Records that the client is blocked on a key under this number.
    pub fn block(&mut self, number: u64) {
        self.blocked_id = Some(number);
    }

    /// Records that the client is no longer blocked.
    pub(crate) fn unblock(&mut self) {
        self.blocked_id = None;
    }

    /// Frees the buffers of a client that does not wait. The buffers of a waiting client may hold
    /// the arguments of its parked command.
    pub(super) fn release_buffers(&mut self) {
        if !self.is_waiting() {
            self.client.release_buffers();
            if self.open.values().all(|open| open.reads + open.logged == 0) {
                self.open = OpenByShard::default();
            }
        }
    }

    /// Starts no more commands, not even a parked one. The connection closes after its replies.
    pub fn stop(&mut self) {
        // The wait stays, so that the last reply still wakes the client. A command that a shard has
        // refused after a move of keys starts again only then (`replanning.rs`).
        self.parked = None;
        self.client.close();
    }

    /// Checks the permissions for a parked command again. Returns false after rejecting the
    /// command, and true if the command stays or there is none.
    pub fn readmit_parked(&mut self) -> bool {
        self.parked.take_if(|spec| !self.client.readmit(spec)).is_none()
    }

    /// Decides whether the driver reads from the socket: `Some(true)` to resume, `Some(false)` to
    /// pause, `None` for no change.
    #[inline]
    pub(super) fn update_reading(&mut self, options: &Options) -> Option<bool> {
        // The node stops reading once a waiting client is too far ahead. A congested client may
        // read nothing before it has sent its whole pipeline. A blocked client may hang up, which
        // the driver sees only behind all input. For any other client, the node buffers an eighth
        // of a request queue, and the rest stays in the socket.
        let is_served = || !self.is_congested && self.blocked_id.is_none();
        let ahead = || if is_served() { options.max_pending_bytes / 8 } else { usize::MAX };
        let is_full = self.long_request.is_paused()
            || (self.is_waiting() && self.client.unread() >= options.max_unread_bytes.min(ahead()));
        let must_read = !is_full;
        if self.is_reading == must_read {
            return None;
        }
        self.is_reading = must_read;
        Some(must_read)
    }

    /// The reason why the client may not go on, whichever command comes next. `None` lets the
    /// client try its parked command, or decode the next one.
    #[inline(always)]
    pub(super) fn obstacle(&self, options: &Options) -> Option<Wait> {
        // Many libraries read no reply before they have sent their whole pipeline. Such a client
        // must be able to finish sending.
        if self.is_congested && self.client.unread() < options.max_unread_bytes {
            Some(Wait::Congestion)
        } else if self.changes_metadata {
            Some(Wait::Metadata)
        } else if self.parked.is_some() && self.client.is_pipeline_paused() {
            // A paused pipeline stops only the decoding. A parked command is decoded already, and
            // would otherwise start ahead of the reply for which the pipeline is paused.
            Some(Wait::Replies)
        } else {
            None
        }
    }

    /// Whether the client's next command waits. A client with a parked command always does.
    #[inline]
    pub(crate) fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    /// The client's number among the blocked clients, while blocked on a key.
    pub(crate) fn blocked_id(&self) -> Option<u64> {
        self.blocked_id
    }

    /// Whether the client waits for the reply to a change of users, functions or scripts.
    #[inline]
    pub(crate) fn changes_metadata(&self) -> bool {
        self.changes_metadata
    }

    /// Whether a command was refused because the node is cut off.
    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Whether the client has closed its sending side.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended
    }

    /// Whether the client seems to have closed its connection without waiting for its replies.
    pub(crate) fn has_given_up(&self) -> bool {
        self.has_given_up
    }

    /// Whether the client awaits a reply, or has changed data since it was last idle. A node that
    /// leaves the cluster finishes such a pipeline (`leaving.rs`).
    pub(crate) fn is_in_pipeline(&self) -> bool {
        self.client.pending() > 0 || self.has_written
    }

    /// Whether the client has sent bytes whose command has not started.
    pub(crate) fn has_input(&self) -> bool {
        self.parked.is_some() || self.client.unread() > 0
    }

    /// Whether the client may need an output to the driver at the end of the turn: replies, a
    /// close, or a change in reading.
    pub(super) fn has_pending_output(&self) -> bool {
        self.client.has_output()
            || self.client.is_closing()
            || self.is_waiting()
            || !self.is_reading
            || self.ended
    }

    /// Whether a reply may unblock the client: a command or undecoded bytes are waiting.
    pub(super) fn may_resume(&self) -> bool {
        self.is_waiting() || self.client.unread() > 0
    }

    /// Whether the client has stopped sending and awaits no reply. A partial request is ignored.
    pub(super) fn should_close(&self) -> bool {
        self.ended && !self.is_waiting() && self.client.pending() == 0
    }
}
