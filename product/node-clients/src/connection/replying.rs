//! The node replies to a [`Client`] at once, or later in a reserved reply slot (`place`).
//! `replies.rs` has the queue itself.
//!
//! Each command must call exactly one of [`Client::reply`] and [`Client::defer`], or a function
//! that builds on them. Both take the command's position in the order of replies, and count the
//! command for `CLIENT REPLY SKIP`.
//!
//! # Back pressure
//! Nobody knows a reply's length before the command runs. So a client keeps an estimate from its
//! recent replies, `expected_bytes`, and decodes no request while its outstanding replies are
//! expected to exceed a limit.
//!
//! The same estimate *pauses the pipeline*: set to that limit, the estimate lets one outstanding
//! reply hold back the next command. Each filled reply slot changes the estimate, and so may end
//! the pause. So a pause is reliable only for a client without other outstanding replies.

use flotilla_node_base::options::Options;
use flotilla_node_requests::shard_reply::is_error;
use flotilla_resp::encode;

use super::replies::Encoding;
use super::{Client, Conversion};
use crate::stats::errors::Errors;
use crate::stats::timing::TimedCommand;

/// Back pressure: with this many reply bytes unsent, a client's next requests wait. A short request
/// may have a long reply.
pub const REPLY_BYTES_MAX: usize = 1 << 20;

/// The limit on the expected total size of a client's outstanding replies; later requests wait.
/// Long replies delay other clients of the shard, and fill memory if the client does not read.
const EXPECTED_BYTES_MAX: usize = 1 << 20;

/// The expected size of a connection's first reply, bytes. A new client so begins with a short
/// pipeline.
pub(super) const EXPECTED_INITIAL_BYTES: usize = 64 << 10;

/// The least expected reply size, bytes. Long replies may follow many short ones, and all commands
/// in flight by then are executed.
const EXPECTED_MIN_BYTES: usize = 1 << 10;

/// Replies up to this many bytes are short: a shard's session can store one for every request that
/// a node may have unacknowledged.
const SHORT_REPLY_BYTES: usize = 16 << 10;

impl Client {
    /// Replies to the current command; the reply is given in RESP3.
    pub fn reply(&mut self, resp3: &[u8]) {
        if is_error(resp3) {
            self.errors.add_code(resp3);
        }
        let encoding = self.next_encoding();
        self.replies.push(encoding, resp3);
    }

    /// Answers the current command with the bytes that `read` writes, and returns their number.
    /// Returns `None`, and leaves the command unanswered, if `read` does so or if the reply is
    /// long. A long reply must take the path on which it can wait for memory (`holdings.rs`).
    pub(crate) fn try_reply(
        &mut self,
        read: impl FnOnce(flotilla_kv::Args<'_>, &mut Vec<u8>) -> Option<()>,
    ) -> Option<usize> {
        // This reply is probably long too, so the read would be wasted.
        if self.expected_bytes > EXPECTED_INITIAL_BYTES {
            return None;
        }
        let mut out = std::mem::take(&mut self.scratch);
        out.clear();
        let bytes = read(self.args(), &mut out)
            .map(|()| out.len())
            .filter(|bytes| *bytes <= EXPECTED_INITIAL_BYTES);
        if let Some(bytes) = bytes {
            self.expect(bytes);
            self.reply(&out);
        }
        if out.capacity() <= SHORT_REPLY_BYTES {
            self.scratch = out;
        }
        bytes
    }

    /// Adds a reply's length to the estimate for the next ones. The estimate follows a longer reply
    /// at once, and falls by at most a quarter with each shorter one.
    fn expect(&mut self, bytes: usize) {
        let decayed = self.expected_bytes - self.expected_bytes / 4;
        self.expected_bytes = bytes.max(decayed).max(EXPECTED_MIN_BYTES);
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

    /// Returns the encoding of the reply that is being written or deferred, and counts that reply
    /// for `CLIENT REPLY SKIP`.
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
        // After `CLIENT REPLY OFF`, the default encoding is silent too.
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

    /// Reserves a reply slot for the current command; pass it to [`Client::fill`].
    #[inline(always)]
    pub fn defer(&mut self) -> u64 {
        let encoding = self.next_encoding();
        self.replies.defer(encoding, self.timed_command())
    }

    /// The reply slot that the next [`Client::defer`] reserves.
    pub(crate) fn next_place(&self) -> u64 {
        self.replies.open_reply_slots().end
    }

    /// Sets the reply of a deferred command, given in RESP3. Does nothing if the reply slot is
    /// unknown or already filled.
    pub fn fill(&mut self, place: u64, resp3: &[u8]) {
        self.answer(place, resp3);
    }

    /// Like `fill`, and returns the command that the reply belongs to.
    #[inline(always)]
    pub(crate) fn answer(&mut self, place: u64, resp3: &[u8]) -> TimedCommand {
        self.expect(resp3.len());
        let timed_command = self.replies.fill(place, resp3);
        if is_error(resp3) {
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

    /// Ends `pause_pipeline` and restores the expected reply size.
    pub(crate) fn resume_pipeline(&mut self, usual_bytes: usize) {
        self.expected_bytes = usual_bytes;
    }

    /// Holds back the current command's reply, and all later replies and pushes, until
    /// [`Client::release_output`]. No reply may be outstanding.
    pub(crate) fn hold_output(&mut self) {
        self.replies.set_barrier();
    }

    /// Ends [`Client::hold_output`], and a pause of the pipeline.
    pub(crate) fn release_output(&mut self) {
        self.replies.lift_barrier();
        self.resume_pipeline(EXPECTED_INITIAL_BYTES);
    }

    /// Whether [`Client::hold_output`] holds back the output.
    pub(crate) fn has_barrier(&self) -> bool {
        self.replies.has_barrier()
    }

    /// Takes the counts of the error replies since the last call, for `INFO`.
    pub(crate) fn take_errors(&mut self) -> Errors {
        std::mem::take(&mut self.errors)
    }

    /// Appends the ready reply bytes to `out`. Returns whether to close the connection after
    /// sending them.
    pub fn take_output(&mut self, out: &mut Vec<u8>) -> bool {
        self.replies.take(out);
        self.closing && self.replies.pending() == 0
    }

    /// Whether the client waits for a reply after `pause_pipeline`.
    pub(crate) fn is_pipeline_paused(&self) -> bool {
        self.expected_bytes >= EXPECTED_BYTES_MAX && self.replies.pending() > 0
    }

    /// Whether commands were answered with an error since the last [`Client::take_errors`].
    pub(crate) fn has_errors(&self) -> bool {
        self.errors.has_any()
    }

    /// Whether reply bytes are ready to send.
    pub fn has_output(&self) -> bool {
        self.replies.has_ready()
    }

    /// The command that [`Client::next`] returned, and its arrival time.
    #[inline]
    pub(crate) fn timed_command(&self) -> TimedCommand {
        TimedCommand { spec: self.last, since: self.last_input_at }
    }

    /// The command of a reply slot that waits for its reply.
    pub(crate) fn waiting_command(&self, place: u64) -> Option<TimedCommand> {
        self.replies.waiting_command(place)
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

    /// The encoding of replies outside `CLIENT REPLY SKIP`.
    pub(super) fn default_encoding(&self) -> Encoding {
        if self.session.is_silent { Encoding::Silent } else { self.session.protocol.into() }
    }

    /// Whether back pressure holds back the next request. The estimate alone never stops a client
    /// without outstanding replies, since no reply would wake that client.
    pub(super) fn is_full(&self, options: &Options) -> bool {
        let pending = self.replies.pending();
        pending >= options.max_client_pipeline
            || self.replies.bytes() >= REPLY_BYTES_MAX
            || (pending > 0 && pending * self.expected_bytes >= EXPECTED_BYTES_MAX)
    }
}
