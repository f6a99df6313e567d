//! Buffers a client's bytes and decodes its requests.

use flotilla_kv::command::Spec;
use flotilla_kv::{Args, ArgsBuf};
use flotilla_shard::FEATURE_LEVEL;

use super::admission::no_room;
use super::{Client, Queued};
use crate::{Now, Options};

/// A retained argument buffer with more capacity than this is shrunk to fit, bytes.
const POOLED_ARGS_BYTES_MAX: usize = 1 << 10;

/// A buffer that grew beyond this many bytes for one big request is released afterwards.
const IDLE_BUFFER_BYTES_MAX: usize = 256 << 10;

/// The result of polling a connection for its next command.
#[derive(Clone, Copy, Debug)]
pub enum Next {
    /// No complete request has arrived.
    Idle,
    /// A command, with its arguments in [`Client::args`]. The node must reply or defer exactly once
    /// before polling for the next command.
    Command(&'static Spec),
    /// Back pressure: too many replies are outstanding ([`Options::max_client_pipeline`],
    /// [`REPLY_BYTES_MAX`](super::REPLY_BYTES_MAX)), or they are expected to be long. Try again
    /// after the next [`Client::take_output`].
    Full,
    /// No more commands: the connection closes once its replies are sent.
    Closing,
}

impl Client {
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
                    if let Some(tracker) = &mut self.tracker {
                        tracker.on_request(self.args.as_args(), self.transaction.is_open());
                    }
                    if let Some(spec) = self.admit(options, level) {
                        self.last = Some(spec);
                        return Next::Command(spec);
                    }
                }
                Ok(false) if self.unread() > options.size_limits(FEATURE_LEVEL).1 => {
                    self.close_with_error(&no_room(self.unread()));
                }
                Ok(false) => return Next::Idle,
                Err(error) => {
                    self.reply_error(&format!("ERR {error}"));
                    self.close();
                }
            }
        }
    }

    /// Decodes one request into `args`. Returns whether the request was complete.
    fn decode(&mut self) -> Result<bool, flotilla_resp::ProtocolError> {
        if self.args.as_args().bytes().len() > IDLE_BUFFER_BYTES_MAX {
            self.args = ArgsBuf::new();
        }
        let Some(arrived) = self.buffer.get(self.start..) else { return Ok(false) };
        let args = &mut self.args;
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

    /// Takes the current arguments, and keeps `memory` as the buffer for the next request.
    pub(crate) fn take_args(&mut self, memory: ArgsBuf) -> ArgsBuf {
        let mut args = std::mem::replace(&mut self.args, memory);
        if args.capacity() > POOLED_ARGS_BYTES_MAX {
            args.shrink_to_fit();
        }
        args
    }

    /// Replaces the command that [`Client::next`] returned.
    pub(crate) fn put_command(&mut self, queued: Queued) {
        (self.last, self.args) = (Some(queued.spec), queued.args);
    }

    /// Stops decoding. The connection closes once the replies are sent.
    pub(crate) fn close(&mut self) {
        self.closing = true;
        self.start = 0;
        self.buffer = Vec::new();
    }

    /// The arguments of the command that [`Client::next`] returned, its name first.
    pub fn args(&self) -> Args<'_> {
        self.args.as_args()
    }

    /// All bytes that have arrived.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// Bytes that arrived and are not decoded yet.
    pub fn unread(&self) -> usize {
        self.buffer.len() - self.start
    }
}
