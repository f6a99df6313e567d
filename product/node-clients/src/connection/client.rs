//! The protocol state of one connection: the fields of [`Client`], and their plain accessors.
//!
//! A [`Client`] does no IO, and knows no shard. The other files of this folder add its behaviour:
//!
//! | fields | file |
//! |---|---|
//! | `buffer`, `start`, `decoder`, `args` | `input.rs` decodes requests, and `admission.rs` checks them |
//! | `replies`, `encoding`, `skipped`, `expected_bytes` | `replying.rs` orders the replies, and applies back pressure |
//! | `session`, `pending_session`, `denials` | `session.rs`, `identity.rs` |
//! | `transaction`, `watch`, `tracker` | `queueing.rs`, `watch.rs`, `tracking_mode.rs` |
//!
//! The *current command* is the one that [`Client::next`] has returned last: `last` and `args`.

use std::sync::Arc;

use flotilla_access::{Denial, User, Users};
use flotilla_kv::ArgsBuf;
use flotilla_kv::command::Spec;
use flotilla_node_base::event::{Connected, Now, PortKind};
use flotilla_node_base::options::Options;
use flotilla_raft::Time;
use flotilla_resp::limits::{ARGUMENTS_MAX, INLINE_BYTES_MAX};
use flotilla_resp::{Limits, RequestDecoder};
use flotilla_shard::NodeId;

use super::control_progress::ControlProgress;
use super::description::Counters;
use super::queueing::Transaction;
use super::replies::{Encoding, Replies};
use super::replying::EXPECTED_INITIAL_BYTES;
use super::session::{PendingSession, Protocol, Session};
use super::tracking_mode::Tracker;
use super::watch::Watch;
use crate::stats::errors::Errors;
use crate::stats::profile::Sender;

/// Each node has this many public ids. A driver numbers its connections below this, and the ids of
/// 900 nodes stay exact in a double.
const IDS_PER_NODE: u64 = 10_000_000_000_000;

/// The number that a node adds to its connections' numbers, to make them unique in the cluster.
pub(crate) fn id_base_of(node: NodeId) -> u64 {
    u64::from(node.0.saturating_sub(1)) * IDS_PER_NODE
}

/// One client's connection.
#[derive(Debug)]
pub struct Client {
    pub(super) connected: Connected,
    /// The node's part of the client's public id.
    pub(crate) id_base: u64,
    /// The time at which the client connected.
    pub(super) since: Time,
    /// The time at which the client last read the map of slots here, or else connected.
    pub(crate) map_read_at: Time,
    pub(super) last_input_at: Time,
    /// All bytes that have arrived on the connection.
    pub(super) received_bytes: u64,
    pub(crate) counters: Counters,
    pub(super) session: Session,
    /// The decoder's limits once the client is authenticated.
    pub(super) limits: Limits,
    pub(super) decoder: RequestDecoder,
    /// The received bytes. Those before `start` are decoded already.
    pub(super) buffer: Vec<u8>,
    /// The offset in `buffer` of the first undecoded request.
    pub(super) start: usize,
    /// The name and the arguments of the current command.
    pub(super) args: ArgsBuf,
    /// The current command's row in the command table; `None` before the first command.
    pub(super) last: Option<&'static Spec>,
    pub(super) replies: Replies,
    /// The encoding of the next reply.
    pub(super) encoding: Encoding,
    /// The number of replies still to suppress for `CLIENT REPLY SKIP`.
    pub(super) skipped: u8,
    /// Whether the current command starts again because it needs partners of other shards (P42).
    pub(crate) needs_partners: bool,
    /// The expected size of a reply from the shards, bytes: a maximum that decays by a quarter with
    /// each reply.
    pub(super) expected_bytes: usize,
    /// A reusable buffer for encoding local replies.
    pub(super) scratch: Vec<u8>,
    pub(super) transaction: Transaction,
    pub(super) pending_session: Option<Box<PendingSession>>,
    pub(crate) watch: Watch,
    /// Set once a command has begun to run on all nodes.
    pub(super) control: Option<Box<ControlProgress>>,
    /// Set while `CLIENT TRACKING` is on.
    pub(crate) tracker: Option<Box<Tracker>>,
    /// The error replies since the node last collected them.
    pub(super) errors: Errors,
    /// The ACL denials since the node last collected them.
    pub(super) denials: Vec<Denial>,
    /// Whether the client has subscriptions.
    pub(super) is_subscribed: bool,
    /// The number of subscribed channels, patterns and shard channels.
    pub(super) subscription_counts: [usize; 3],
    /// Whether the client is in `MONITOR` mode.
    pub(super) is_monitor: bool,
    /// Whether the client reads the stream of changes, after `SYNC` or `PSYNC`.
    pub(super) is_replica: bool,
    /// The bytes that wait in the driver's send buffer.
    pub(super) unsent: usize,
    /// Whether the node lacks its metadata lease, and so may lack a change of users. A denial may
    /// then be wrong, and gets another error.
    pub(crate) has_stale_permissions: bool,
    /// Whether the node decodes no more requests, and closes the connection after the replies.
    pub(super) closing: bool,
    /// The setting `stream-node-max-entries`, unless that is the default or sets no limit.
    pub(super) stream_block_entries: Option<u64>,
}

impl Client {
    /// A connection that was just accepted.
    pub fn new(connected: Connected, options: &Options, users: &Users, now: Now) -> Self {
        let limits = Limits {
            max_bulk: options.max_request_bytes,
            max_request_bytes: options.max_request_bytes,
            max_elements: ARGUMENTS_MAX,
            max_inline: INLINE_BYTES_MAX,
        };
        let watch = Watch::new(connected.id);
        let mut client = Self {
            connected,
            id_base: 0,
            since: now.time,
            map_read_at: now.time,
            last_input_at: now.time,
            received_bytes: 0,
            counters: Counters::default(),
            session: Session::new(users),
            limits,
            decoder: RequestDecoder::new(limits),
            buffer: Vec::new(),
            start: 0,
            args: ArgsBuf::new(),
            last: None,
            replies: Replies::default(),
            encoding: Encoding::default(),
            skipped: 0,
            needs_partners: false,
            expected_bytes: EXPECTED_INITIAL_BYTES,
            scratch: Vec::new(),
            transaction: Transaction::default(),
            pending_session: None,
            watch,
            control: None,
            tracker: None,
            errors: Errors::default(),
            denials: Vec::new(),
            is_subscribed: false,
            subscription_counts: [0; 3],
            is_monitor: false,
            is_replica: false,
            unsent: 0,
            has_stale_permissions: false,
            closing: false,
            stream_block_entries: None,
        };
        // A client that must log in first gets lower limits.
        client.limit_requests();
        client
    }

    /// Sets the number of subscribed channels, patterns and shard channels. A RESP2 subscriber may
    /// use only a few commands.
    pub(crate) fn set_subscription_counts(&mut self, subscription_counts: [usize; 3]) {
        self.subscription_counts = subscription_counts;
        self.is_subscribed = subscription_counts != [0; 3];
    }

    /// Sets whether the client is in `MONITOR` mode.
    pub(crate) fn set_monitor(&mut self, is_monitor: bool) {
        self.is_monitor = is_monitor;
    }

    /// Whether the client is a Redis that replicates the cluster.
    pub(crate) fn is_replica(&self) -> bool {
        self.is_replica
    }

    /// Whether the client is a subscriber, a monitor or a Redis replica.
    pub(crate) fn is_listening(&self) -> bool {
        self.is_subscribed || self.is_monitor || self.is_replica
    }

    /// Records the number of bytes in the driver's send buffer.
    pub(crate) fn set_unsent(&mut self, bytes: usize) {
        self.unsent = bytes;
    }

    /// The number of bytes in the driver's send buffer.
    pub(crate) fn unsent(&self) -> usize {
        self.unsent
    }

    /// The number of the client's connection on this node.
    pub fn id(&self) -> u64 {
        self.connected.id
    }

    /// The client's id in the whole cluster, as in `CLIENT ID`.
    pub(crate) fn public_id(&self) -> u64 {
        self.id_base + self.connected.id
    }

    /// The client's address, `ip:port`.
    pub(crate) fn remote(&self) -> &str {
        &self.connected.remote
    }

    /// The client as the statistics name it.
    pub(crate) fn sender(&self) -> Sender<'_> {
        let user = self.user().name();
        Sender { id: self.public_id(), address: self.remote(), name: self.name(), user }
    }

    /// The number of the port that the client has connected to; 0 if its address has none.
    pub(crate) fn local_port(&self) -> u16 {
        self.local().rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(0)
    }

    /// Whether the client has sent `READONLY`.
    pub(crate) fn is_read_only(&self) -> bool {
        self.session.read_only
    }

    /// The client's ACL user.
    pub(crate) fn user(&self) -> &Arc<User> {
        self.session.identity.user()
    }

    /// The kind of port that the client has connected to.
    pub fn port_kind(&self) -> PortKind {
        self.connected.port_kind
    }

    /// The protocol in force for the next request.
    pub fn protocol(&self) -> Protocol {
        self.session.protocol
    }

    /// The name from `CLIENT SETNAME`, or empty.
    pub fn name(&self) -> &[u8] {
        &self.session.name
    }

    /// Whether the connection closes once its replies are sent.
    pub fn is_closing(&self) -> bool {
        self.closing
    }

    /// Frees the buffers of an idle connection. Does nothing while input is undecoded or replies
    /// are pending. The current command loses its arguments, so that command must have started.
    pub fn release_buffers(&mut self) {
        if self.unread() > 0 || self.replies.pending() > 0 || self.replies.bytes() > 0 {
            return;
        }
        self.start = 0;
        self.buffer = Vec::new();
        self.args = ArgsBuf::new();
        self.scratch = Vec::new();
        self.decoder.rest();
        self.replies.release_buffers();
    }

    /// The time at which the client last sent bytes.
    pub fn last_input_at(&self) -> Time {
        self.last_input_at
    }

    /// Whether the client is a RESP2 subscriber, which cannot tell replies from messages.
    #[inline]
    pub(crate) fn is_resp2_subscriber(&self) -> bool {
        self.is_subscribed && self.session.protocol == Protocol::Resp2
    }

    /// Whether the client has subscriptions.
    pub(crate) fn is_subscribed(&self) -> bool {
        self.is_subscribed
    }

    /// The time at which the client connected.
    pub(crate) fn connected_at(&self) -> Time {
        self.since
    }

    /// The address that the client connected to, `ip:port`.
    pub(crate) fn local(&self) -> &str {
        &self.connected.local
    }

    /// The IP at which this client can reach a node that advertises `ip`.
    pub(crate) fn reachable_ip<'a>(&'a self, ip: &'a str) -> &'a str {
        reachable_ip(ip, self.local())
    }

    /// The memory of the connection's buffers, bytes.
    pub(crate) fn memory(&self) -> usize {
        self.buffer.capacity() + self.reply_bytes() + self.unsent
    }
}

/// The IP at which a client can reach a node: the node's own or, for a wildcard address, the IP of
/// `dialled` (`ip:port`).
pub(crate) fn reachable_ip<'a>(ip: &'a str, dialled: &'a str) -> &'a str {
    match unbracketed(ip) {
        "" | "0.0.0.0" | "::" => {
            unbracketed(dialled.rsplit_once(':').map_or(dialled, |(ip, _)| ip))
        }
        ip => ip,
    }
}

/// Removes the brackets of an IPv6 address, as in Redis's replies.
fn unbracketed(ip: &str) -> &str {
    ip.strip_prefix('[').and_then(|ip| ip.strip_suffix(']')).unwrap_or(ip)
}
