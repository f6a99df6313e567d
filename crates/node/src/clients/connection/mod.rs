//! The protocol state of one client connection: decodes commands and encodes replies.
//!
//! A [`Client`] is one connection of either [`PortKind`]. The node feeds in received bytes and
//! polls for the next command. The connection itself rejects protocol errors, unknown commands,
//! wrong arity and exceeded limits. [`answer_local`] answers every command whose
//! [`Reach`](flotilla_kv::command::Reach) is the node, and [`Client::complete_local`] applies the
//! result. All other commands are deferred: the node reserves a place in the reply queue and fills
//! it when the shards have answered.
//!
//! ```
//! use flotilla_access::Users;
//! use flotilla_node::client::{Client, Connected, Next};
//! use flotilla_node::{PortKind, Now, Options};
//! use flotilla_raft::Time;
//!
//! let now = Now { time: Time(0), wall_ms: 0 };
//! let (remote, local) = ("10.0.0.9:40000".to_owned(), "10.0.0.1:7001".to_owned());
//! let connected = Connected { id: 1, port_kind: PortKind::Plain, remote, local };
//! let options = Options::default();
//! let mut client = Client::new(connected, &options, &Users::default(), now);
//!
//! client.feed(b"GET cart:7\r\nNOSUCH\r\n", now);
//! let next = client.next(&options, 0);
//! let Next::Command(spec) = next else { panic!("a whole request has arrived") };
//! assert_eq!(spec.name, "get");
//! let place = client.defer();
//! assert!(matches!(client.next(&options, 0), Next::Idle));
//!
//! client.fill(place, b"_\r\n");
//! let mut out = Vec::new();
//! assert!(!client.take_output(&mut out));
//! assert!(out.starts_with(b"$-1\r\n-ERR unknown command 'NOSUCH'"));
//! ```
//!
//! # Invariants
//! - Replies leave in the order of their requests, each in the protocol that was in force when its
//!   request was decoded (`HELLO` in mid-pipeline changes only what follows, and its own reply).
//! - The connection closes only after every earlier reply has been sent, so neither `QUIT` nor a
//!   protocol error hides the outcome of a write.
//! - Buffers grow with bytes received, never with lengths declared (P15).

mod acl;
mod caller;
mod callers;
mod cluster;
mod config;
mod connections;
mod control;
mod debug;
mod document_waits;
mod identity;
mod idle_clients;
mod info;
mod latency;
mod local;
mod long_requests;
mod memory;
mod monitors;
mod open_requests;
mod output;
mod output_buffers;
mod pause;
mod ready_queue;
mod refusal;
mod replies;
mod schedule;
mod session_commands;
mod slow_clients;
mod slow_log;
mod subscriptions;
#[cfg(test)]
mod tests;
mod tracking;
mod transaction;
mod view;
mod wait;
mod waiting_client;
mod watch;

use std::sync::Arc;

use flotilla_access::{Denial, Place, Reason, User, Users};
use flotilla_kv::command::{Spec, resolve};
use flotilla_kv::execute::with_trimming_block;
use flotilla_kv::{Args, ArgsBuf};
use flotilla_raft::Time;
use flotilla_resp::limits::{ARGUMENTS_MAX, INLINE_BYTES_MAX};
use flotilla_resp::{Limits, RequestDecoder, encode};
use flotilla_shard::{FEATURE_LEVEL, LEVEL_2, ShardId};

use crate::{Now, Options, PortKind};

pub use crate::Connected;
use crate::clients::node_actions::NodeAction;
pub use crate::clients::settings::Settings;
pub use crate::clients::stats::timing::Timing;
use crate::clients::stats::timing::{TimedCommand, line_of, shortened};
pub(crate) use config::Reconfigured;
pub use local::{Change, answer as answer_local};
pub use view::View;

use crate::clients::stats::errors::Errors;
pub(crate) use caller::Caller;
pub(crate) use connections::Connections;
pub(crate) use document_waits::{LeaseWait, VersionCheck};
use identity::Identity;
pub(crate) use identity::reason_of;
pub(crate) use open_requests::OpenRequests;
pub(crate) use output::{Closing, Flushed};
pub(crate) use pause::Paused;
pub(crate) use replies::Conversion;
use replies::{Encoding, Replies};
pub(crate) use schedule::{Start, Wait};
use session_commands::Kind;
pub(crate) use subscriptions::{Subscription, Subscriptions};
pub(crate) use transaction::Queued;
use transaction::Transaction;
pub(crate) use waiting_client::WaitingClient;
use watch::Watch;

/// Back pressure: with this many reply bytes unsent, a client's further requests wait. A short
/// request may have a long reply.
pub const REPLY_BYTES_MAX: usize = 1 << 20;

/// The limit on the expected total size of a client's outstanding replies; further requests wait.
/// Long replies delay other clients of the shard, and fill memory if the client does not read.
const EXPECTED_BYTES_MAX: usize = 1 << 20;

/// The expected size of a connection's first reply, bytes.
const EXPECTED_INITIAL_BYTES: usize = 64 << 10;

/// The least expected reply size, bytes. Long replies may follow many short ones, and all commands
/// in flight by then are executed.
const EXPECTED_MIN_BYTES: usize = 1 << 10;

/// Replies up to this many bytes are short: a shard's session can store one for every request that
/// a node may have unacknowledged.
const SHORT_REPLY_BYTES: usize = 16 << 10;

/// The slow log shows at most this many commands of a transaction.
const QUEUED_SHOWN_MAX: usize = 30;

/// A retained argument buffer with more capacity than this is shrunk to fit, bytes.
const POOLED_ARGS_BYTES_MAX: usize = 1 << 10;

/// A buffer that grew beyond this many bytes for one big request is released afterwards.
const IDLE_BUFFER_BYTES_MAX: usize = 256 << 10;

/// The version of the Redis protocol that a connection uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// Version 2, with which every connection begins.
    #[default]
    Resp2,
    /// Version 3, after `HELLO 3`.
    Resp3,
}

impl Protocol {
    /// The version number, 2 or 3.
    pub fn number(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }
}

/// The result of polling a connection for its next command.
#[derive(Clone, Copy, Debug)]
pub enum Next {
    /// No complete request has arrived.
    Idle,
    /// A command, with its arguments in [`Client::args`]. The node must reply or defer exactly once
    /// before polling for the next command.
    Command(&'static Spec),
    /// Back pressure: too many replies are outstanding ([`Options::max_client_pipeline`],
    /// [`REPLY_BYTES_MAX`]), or they are expected to be long. Try again after the next
    /// [`Client::take_output`].
    Full,
    /// No more commands: the connection closes once its replies are sent.
    Closing,
}

/// One client's connection.
#[derive(Debug)]
pub struct Client {
    connected: Connected,
    since: Time,
    last_input_at: Time,
    received_bytes: u64,
    session: Session,
    limits: Limits,
    decoder: RequestDecoder,
    buffer: Vec<u8>,
    /// The offset in `buffer` of the first undecoded request.
    start: usize,
    args: ArgsBuf,
    last: Option<&'static Spec>,
    replies: Replies,
    /// The encoding of the next reply.
    encoding: Encoding,
    /// The number of replies still to suppress for `CLIENT REPLY SKIP`.
    skipped: u8,
    /// The expected size of a reply from the shards, bytes: a maximum that decays by a quarter with
    /// each reply.
    expected_bytes: usize,
    /// A reusable buffer for encoding local replies.
    scratch: Vec<u8>,
    transaction: Transaction,
    pending_session: Option<Box<PendingSession>>,
    pub(crate) watch: Watch,
    /// The error replies since the node last collected them.
    errors: Errors,
    /// The ACL denials since the node last collected them.
    denials: Vec<Denial>,
    /// Whether the client has subscriptions.
    is_subscribed: bool,
    /// The number of subscribed channels, patterns and shard channels.
    subscription_counts: [usize; 3],
    is_monitor: bool,
    /// The bytes that wait in the driver's send buffer.
    unsent: usize,
    /// Whether the node may lack a change of users, so that a denial may be wrong (P19).
    pub(crate) has_stale_rights: bool,
    closing: bool,
}

/// The settings that a client has made. `RESET` clears all but the library name and version.
#[derive(Clone, Debug)]
struct Session {
    identity: Identity,
    protocol: Protocol,
    database: u8,
    name: Vec<u8>,
    library_name: Vec<u8>,
    library_version: Vec<u8>,
    no_evict: bool,
    no_touch: bool,
    read_only: bool,
    /// Whether `CLIENT REPLY OFF` is in force.
    is_silent: bool,
}

impl Session {
    /// The session of a new connection.
    fn new(users: &Users) -> Self {
        Self {
            identity: Identity::anonymous(users),
            protocol: Protocol::default(),
            database: 0,
            name: Vec::new(),
            library_name: Vec::new(),
            library_version: Vec::new(),
            no_evict: false,
            no_touch: false,
            read_only: false,
            is_silent: false,
        }
    }
}

/// A copy of the connection's session, for [`Client::defer_session_change`].
#[derive(Debug)]
pub(crate) struct SavedSession(Session);

/// The pending session change of a transaction that may abort.
#[derive(Debug)]
enum PendingSession {
    /// The reply's place, and the session to adopt if the transaction commits.
    Waiting(u64, Session),
    /// The reply has arrived.
    Resolved,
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
            since: now.time,
            last_input_at: now.time,
            received_bytes: 0,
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
            expected_bytes: EXPECTED_INITIAL_BYTES,
            scratch: Vec::new(),
            transaction: Transaction::default(),
            pending_session: None,
            watch,
            errors: Errors::default(),
            denials: Vec::new(),
            is_subscribed: false,
            subscription_counts: [0; 3],
            is_monitor: false,
            unsent: 0,
            has_stale_rights: false,
            closing: false,
        };
        client.limit_requests();
        client
    }

    /// Buffers received bytes. After a protocol error or `QUIT` they are dropped.
    pub fn feed(&mut self, bytes: &[u8], now: Now) {
        self.last_input_at = now.time;
        self.received_bytes += bytes.len() as u64;
        if self.closing {
            return;
        }
        if self.start > 0 && self.start >= self.buffer.len() - self.start {
            // Compaction moves at most as many bytes as were decoded since the last compaction.
            self.buffer.drain(..self.start);
            self.start = 0;
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Decodes the next command for a cluster at feature level `level`. Answers any earlier
    /// requests that do not need the node.
    #[inline(always)]
    pub fn next(&mut self, options: &Options, level: u8) -> Next {
        loop {
            if self.closing {
                return Next::Closing;
            }
            if self.buffer.is_empty() {
                return Next::Idle;
            }
            if self.is_full(options) {
                return Next::Full;
            }
            match self.decode() {
                Ok(true) => {
                    if let Some(spec) = self.admit(options, level) {
                        self.last = Some(spec);
                        return Next::Command(spec);
                    }
                }
                Ok(false) => return Next::Idle,
                Err(error) => {
                    self.reply_error(&format!("ERR {error}"));
                    self.close();
                }
            }
        }
    }

    /// Replies to the current command; the reply is given in RESP3.
    pub fn reply(&mut self, resp3: &[u8]) {
        if resp3.starts_with(b"-") {
            self.errors.add_code(resp3);
        }
        let encoding = self.next_encoding();
        self.replies.push(encoding, resp3);
    }

    /// The encoding of the reply that is being written or deferred.
    #[inline]
    fn next_encoding(&mut self) -> Encoding {
        if self.encoding == Encoding::Silent {
            self.skip_reply();
            return Encoding::Silent;
        }
        self.encoding
    }

    #[cold]
    fn skip_reply(&mut self) {
        self.skipped = self.skipped.saturating_sub(1);
        if self.skipped == 0 {
            self.encoding = self.default_encoding();
        }
    }

    /// The encoding of replies outside `CLIENT REPLY SKIP`.
    fn default_encoding(&self) -> Encoding {
        if self.session.is_silent { Encoding::Silent } else { self.session.protocol.into() }
    }

    fn set_session(&mut self, session: Session) {
        self.session = session;
        self.limit_requests();
        if self.skipped == 0 {
            self.encoding = self.default_encoding();
        }
    }

    /// Sends the client a push message, given in RESP3.
    pub(crate) fn push(&mut self, resp3: &[u8]) {
        self.replies.push_out_of_band(self.session.protocol, resp3);
    }

    /// Sends the client unsolicited lines that are identical in both protocols.
    pub(crate) fn push_lines(&mut self, lines: &[u8]) {
        self.replies.push_plain(lines);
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

    /// Whether the client is a subscriber or a monitor.
    pub(crate) fn is_listening(&self) -> bool {
        self.is_subscribed || self.is_monitor
    }

    /// Records the number of bytes in the driver's send buffer.
    pub(crate) fn set_unsent(&mut self, bytes: usize) {
        self.unsent = bytes;
    }

    /// The number of bytes in the driver's send buffer.
    pub(crate) fn unsent(&self) -> usize {
        self.unsent
    }

    /// The client's type for `CLIENT LIST TYPE`.
    fn kind(&self) -> Kind {
        if self.is_subscribed { Kind::Subscriber } else { Kind::Normal }
    }

    /// Completes a node-local command: applies its change to the connection, then replies.
    pub fn complete_local(&mut self, change: Change, resp3: &[u8]) {
        let closes = change.closes;
        // The command's own reply is the first to be suppressed.
        let skipped = u8::from(change.skips_reply && !self.session.is_silent);
        self.apply_change(change, resp3);
        self.skipped += skipped;
        if self.encoding == Encoding::Silent
            && self.last.is_some_and(|it| it.name.ends_with("subscribe"))
            && resp3.starts_with(b">")
        {
            // `CLIENT REPLY` does not suppress the confirmations of subscriptions.
            self.replies.push(self.session.protocol, resp3);
        }
        self.reply(resp3);
        if closes {
            self.close();
        }
    }

    /// Applies a node-local command's change to the connection, without replying yet.
    pub(crate) fn apply_change(&mut self, change: Change, resp3: &[u8]) {
        if change.ends_skipping {
            self.skipped = 0;
        }
        if let Some(session) = change.session {
            self.set_session(session);
        }
        if let Some((name, command)) = change.wrong_password {
            let place = self.place();
            identity::add(&mut self.denials, place, (Reason::Auth, command), &name);
        }
        if change.skips_reply && !self.session.is_silent {
            (self.skipped, self.encoding) = (1, Encoding::Silent);
        }
        if resp3.starts_with(b"-")
            && let Some(spec) = self.last
        {
            self.errors.add_failed(spec);
        }
        if change.begins_transaction {
            self.transaction = Transaction::begin();
        }
        if change.ends_transaction {
            self.transaction = Transaction::Closed;
        }
    }

    /// The ACL context of the next command: top level or inside `MULTI`.
    fn place(&self) -> Place {
        if self.transaction.is_open() { Place::Multi } else { Place::TopLevel }
    }

    /// Copies the session, for [`Client::defer_session_change`] to restore.
    pub(crate) fn save_session(&self) -> SavedSession {
        SavedSession(self.session.clone())
    }

    /// Restores the session from `before` a transaction that may abort. The transaction's changes
    /// take effect with its reply at `place`, so the client must wait for that reply.
    pub(crate) fn defer_session_change(&mut self, place: u64, before: SavedSession) {
        let after = self.session.clone();
        self.set_session(before.0);
        self.pending_session = Some(Box::new(PendingSession::Waiting(place, after)));
    }

    /// Resolves the session change that waits for the reply at `place`: a commit applies it.
    pub(crate) fn resolve_session_change(&mut self, place: u64, resp3: &[u8]) {
        if let Some(pending_session) = &mut self.pending_session
            && matches!(**pending_session, PendingSession::Waiting(waited, _) if waited == place)
            && let PendingSession::Waiting(_, after) =
                std::mem::replace(&mut **pending_session, PendingSession::Resolved)
            && resp3.starts_with(b"*")
        {
            self.set_session(after);
        }
    }

    /// Whether a pending session change still awaits its transaction's reply; `None` without such a
    /// change. Clears a resolved change.
    pub(crate) fn awaits_transaction(&mut self) -> Option<bool> {
        let waits = matches!(**self.pending_session.as_ref()?, PendingSession::Waiting(..));
        if !waits {
            self.pending_session = None;
        }
        Some(waits)
    }

    /// Whether the client is in a transaction with no rejected command.
    pub(crate) fn may_execute(&self) -> bool {
        self.transaction.is_open() && !self.transaction.is_refused()
    }

    /// Records that the client watches `keys` more keys in `shard`.
    pub(crate) fn note_watch(&mut self, shard: ShardId, keys: usize) {
        self.watch.add(shard, keys, self.last_input_at);
    }

    /// The commands of the transaction that `EXEC` ends.
    pub(crate) fn queued(&self) -> Option<&[Queued]> {
        self.transaction.commands()
    }

    /// Ends the transaction and returns its commands.
    pub(crate) fn take_queued(&mut self) -> Vec<Queued> {
        self.transaction.take()
    }

    /// Replaces the command that [`Client::next`] returned.
    pub(crate) fn put_command(&mut self, queued: Queued) {
        (self.last, self.args) = (Some(queued.spec), queued.args);
    }

    /// Replies to the current command with an error. `text` begins with the code, such as `ERR`.
    pub fn reply_error(&mut self, text: &str) {
        let mut out = std::mem::take(&mut self.scratch);
        out.clear();
        encode::error(&mut out, text);
        self.reply(&out);
        self.scratch = out;
    }

    /// Sends this error after the outstanding replies, then closes the connection.
    pub(crate) fn close_with_error(&mut self, text: &str) {
        if !self.closing {
            self.reply_error(text);
            self.close();
        }
    }

    /// Reserves a place in the reply queue for the current command; pass it to [`Client::fill`].
    pub fn defer(&mut self) -> u64 {
        let encoding = self.next_encoding();
        self.replies.defer(encoding, self.timed_command())
    }

    /// Like `defer`, for a command that is executed in parts. Stores a shortened copy of the
    /// command for [`Client::take_command`].
    pub(crate) fn defer_with_command(&mut self) -> u64 {
        let place = self.defer();
        let queued = self.transaction.commands().unwrap_or_default();
        let mut command = shortened(self.args());
        let lines = queued.iter().take(QUEUED_SHOWN_MAX);
        lines.for_each(|queued| command.push(&line_of(queued.args.as_args())));
        if let Some(more) = queued.len().checked_sub(QUEUED_SHOWN_MAX).filter(|more| *more > 0) {
            command.push(format!("... ({more} more commands)").as_bytes());
        }
        self.replies.store_command(place, command);
        place
    }

    /// Takes the command that `defer_with_command` stored for `place`.
    pub(crate) fn take_command(&mut self, place: u64) -> Option<ArgsBuf> {
        self.replies.take_command(place)
    }

    /// The command that [`Client::next`] returned, and its arrival time.
    #[inline]
    pub(crate) fn timed_command(&self) -> TimedCommand {
        TimedCommand { spec: self.last, since: self.last_input_at }
    }

    /// Sets the reply of a deferred command, given in RESP3. Does nothing if the place is unknown
    /// or already filled.
    pub fn fill(&mut self, place: u64, resp3: &[u8]) {
        self.answer(place, resp3);
    }

    /// Like `fill`, and returns the command that the reply belongs to.
    #[inline(always)]
    pub(crate) fn answer(&mut self, place: u64, resp3: &[u8]) -> TimedCommand {
        let decayed = self.expected_bytes - self.expected_bytes / 4;
        self.expected_bytes = resp3.len().max(decayed).max(EXPECTED_MIN_BYTES);
        let timed_command = self.replies.fill(place, resp3);
        if resp3.starts_with(b"-") {
            self.errors.add_code(resp3);
            timed_command.spec.inspect(|spec| self.errors.add_failed(spec));
        }
        timed_command
    }

    /// Returns the next long reply that a job must convert to RESP2.
    #[inline]
    pub(crate) fn take_conversion(&mut self) -> Option<Conversion> {
        self.replies.take_conversion()
    }

    /// Sets the reply that a job has converted.
    pub(crate) fn finish_conversion(&mut self, conversion: Conversion) {
        self.replies.finish_conversion(conversion);
    }

    /// Makes the next command wait for the reply of the command deferred last. Returns the previous
    /// expected reply size, for [`Client::resume_pipeline`].
    pub(crate) fn pause_pipeline(&mut self) -> usize {
        std::mem::replace(&mut self.expected_bytes, EXPECTED_BYTES_MAX)
    }

    /// Whether the client waits for a reply after `pause_pipeline`.
    pub(crate) fn is_pipeline_paused(&self) -> bool {
        self.expected_bytes >= EXPECTED_BYTES_MAX && self.replies.pending() > 0
    }

    /// Ends `pause_pipeline` and restores the expected reply size.
    pub(crate) fn resume_pipeline(&mut self, usual_bytes: usize) {
        self.expected_bytes = usual_bytes;
    }

    /// Whether commands were answered with an error since the last [`Client::take_errors`].
    pub(crate) fn has_errors(&self) -> bool {
        self.errors.has_any()
    }

    /// The commands that were answered with an error since the last call.
    pub(crate) fn take_errors(&mut self) -> Errors {
        std::mem::take(&mut self.errors)
    }

    /// Whether reply bytes are ready to send.
    pub fn has_output(&self) -> bool {
        self.replies.has_ready()
    }

    /// Appends the ready reply bytes to `out`. Returns whether to close the connection after
    /// sending them.
    pub fn take_output(&mut self, out: &mut Vec<u8>) -> bool {
        self.replies.take(out);
        self.closing && self.replies.pending() == 0
    }

    /// The arguments of the command that [`Client::next`] returned, its name first.
    pub fn args(&self) -> Args<'_> {
        self.args.as_args()
    }

    /// Takes the current arguments, and keeps `memory` as the buffer for the next request.
    pub(crate) fn take_args(&mut self, memory: ArgsBuf) -> ArgsBuf {
        let mut args = std::mem::replace(&mut self.args, memory);
        if args.capacity() > POOLED_ARGS_BYTES_MAX {
            args.shrink_to_fit();
        }
        args
    }

    /// All bytes that have arrived.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// Bytes that arrived and are not decoded yet.
    pub fn unread(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// The number of replies that are outstanding or queued behind an outstanding one.
    pub fn pending(&self) -> usize {
        self.replies.pending()
    }

    /// Bytes of replies that have not been taken.
    pub fn reply_bytes(&self) -> usize {
        self.replies.bytes()
    }

    /// Whether recent replies were short enough for every replica to store the next ones.
    pub(crate) fn expects_short_replies(&self) -> bool {
        self.expected_bytes <= SHORT_REPLY_BYTES
    }

    /// The client's id, as in `CLIENT ID`.
    pub fn id(&self) -> u64 {
        self.connected.id
    }

    /// The client's address, `ip:port`.
    pub(crate) fn remote(&self) -> &str {
        &self.connected.remote
    }

    /// The IP at which this client can reach a node that advertises `ip`.
    pub(crate) fn reachable_ip<'a>(&'a self, ip: &'a str) -> &'a str {
        cluster::reachable_ip(ip, &self.connected.local)
    }

    /// Whether the client has sent `READONLY`.
    pub(crate) fn is_read_only(&self) -> bool {
        self.session.read_only
    }

    /// The client's ACL user.
    pub(crate) fn user(&self) -> &Arc<User> {
        self.session.identity.user()
    }

    /// The client's line in `CLIENT LIST`.
    pub(crate) fn description(&self, now: Now) -> String {
        session_commands::line(self, session_commands::Activity::Other, now)
    }

    /// The port that the client connected to.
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

    /// Frees the buffers of an idle connection. Does nothing while requests or replies are pending.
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

    fn is_full(&self, options: &Options) -> bool {
        let pending = self.replies.pending();
        pending >= options.max_client_pipeline
            || self.replies.bytes() >= REPLY_BYTES_MAX
            || (pending > 0 && pending * self.expected_bytes >= EXPECTED_BYTES_MAX)
    }

    /// Decodes one request into `args`. Returns whether the request was complete.
    fn decode(&mut self) -> Result<bool, flotilla_resp::ProtocolError> {
        if self.args.as_args().bytes().len() > IDLE_BUFFER_BYTES_MAX {
            self.args = ArgsBuf::new();
        }
        let (args, arrived) = (&mut self.args, &self.buffer[self.start..]);
        args.clear();
        let whole = self.decoder.decode_whole(arrived, |arg| args.push(arg));
        let (taken, is_whole) = if let Some(taken) = whole {
            (taken, true)
        } else if let Some(request) = self.decoder.decode(arrived)? {
            args.set(request.args());
            (request.consumed(), true)
        } else {
            (self.decoder.take_skipped(), false)
        };
        self.start += taken;
        if self.start == self.buffer.len() {
            self.start = 0;
            self.buffer.clear();
            self.buffer.shrink_to(IDLE_BUFFER_BYTES_MAX);
        }
        Ok(is_whole)
    }

    /// Looks up and checks the request just decoded. Returns `None` after replying to it here.
    fn admit(&mut self, options: &Options, level: u8) -> Option<&'static Spec> {
        let args = self.args.as_args();
        // If the total is within the limit, so is each argument.
        let is_long = args.bytes().len() > options.max_value_bytes
            && args.iter().any(|arg| arg.len() > options.max_value_bytes);
        match resolve(args) {
            Ok(spec)
                if !is_long
                    && (level >= FEATURE_LEVEL || spec.level_of(args) <= level)
                    && !self.transaction.is_open()
                    && !self.is_resp2_subscriber()
                    && spec.argument_error(args).is_none()
                    && self.session.identity.may(spec, args) =>
            {
                self.add_context(spec, options, level);
                Some(spec)
            }
            _ => self.refuse(options, level).inspect(|spec| self.add_context(spec, options, level)),
        }
    }

    /// Adds the client's context for the shard to the arguments: the database, the protocol if
    /// the reply depends on it, and the block size for trimming a stream.
    #[inline]
    fn add_context(&mut self, spec: &Spec, options: &Options, level: u8) {
        if let Some(entries) = options.stream_block_entries
            && level >= LEVEL_2
            && matches!(spec.name, "xadd" | "xtrim")
            && let Some(args) = with_trimming_block(self.args(), entries)
        {
            self.args = args;
        }
        if self.session.database > 0 {
            self.args.set_database(self.session.database);
        }
        if spec.replies_by_protocol && self.session.protocol == Protocol::Resp2 {
            self.args.set_resp2();
        }
    }

    /// Whether the client is a RESP2 subscriber, which cannot tell replies from messages.
    #[inline]
    fn is_resp2_subscriber(&self) -> bool {
        self.is_subscribed && self.session.protocol == Protocol::Resp2
    }

    /// Stops decoding. The connection closes once the replies are sent.
    pub(crate) fn close(&mut self) {
        self.closing = true;
        self.start = 0;
        self.buffer = Vec::new();
    }
}

/// The error for a feature that needs feature level `needed` in a cluster at a lower level.
pub(crate) fn needs_level(what: &str, needed: u8, level: u8) -> String {
    format!(
        "ERR {what} needs feature level {needed} and this cluster is at {level}: run \"flotilla \
         upgrade --finish\" when all nodes run this version"
    )
}
