//! Buffers a client's bytes and decodes its requests.
//!
//! The node calls [`Client::feed`] with each read from the socket, and [`Client::next`] until that
//! returns no command. The parser is in the crate `resp`, and `admission.rs` checks each decoded
//! request.
//!
//! # Invariants
//! - `start <= buffer.len()`, and the bytes from `start` on are undecoded.
//! - The buffer grows with the bytes received. A declared length raises its capacity to at most
//!   `TRUST_FACTOR` times these bytes, so a header alone allocates next to nothing.
//! - After a protocol error the client decodes nothing more, since the start of the next request is
//!   unknown.

use flotilla_kv::command::Spec;
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::event::Now;
use flotilla_node_base::options::Options;
use flotilla_resp::{Limits, RequestDecoder};

use super::admission::no_room;
use super::{Client, Queued};

/// A retained argument buffer with more capacity than this is shrunk to fit, bytes.
const POOLED_ARGS_BYTES_MAX: usize = 1 << 10;

/// A buffer that grew beyond this many bytes for one big request is released afterwards.
const IDLE_BUFFER_BYTES_MAX: usize = 256 << 10;

/// A request of at least this many bytes takes the input buffer as the buffer of its arguments. A
/// copy would cost a page fault for each page.
const LONG_BYTES: usize = 1 << 20;
/// A declared length is trusted for this many times the bytes that have arrived.
const TRUST_FACTOR: usize = 8;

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
    #[inline]
    pub fn feed(&mut self, bytes: &[u8], now: Now) {
        self.last_input_at = now.time;
        self.received_bytes += bytes.len() as u64;
        self.counters.reads += 1;
        if self.closing {
            return;
        }
        if self.start > 0 && self.start >= self.buffer.len() - self.start {
            // Compaction moves at most as many bytes as were decoded since the last compaction.
            self.buffer.drain(..self.start);
            self.start = 0;
        }
        if self.buffer.capacity() - self.buffer.len() < bytes.len() {
            self.grow_buffer(self.buffer.len() + bytes.len());
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Grows the buffer towards a long argument's declared end, in a few steps of which the last is
    /// the largest. Doubling would copy as many bytes as the argument has.
    #[cold]
    fn grow_buffer(&mut self, needed: usize) {
        // For a short argument, `extend_from_slice` grows the buffer in the usual way.
        let declared = self.start + self.decoder.declared_bytes();
        if declared < LONG_BYTES {
            return;
        }
        // The bytes behind the argument must not cause one more copy.
        let mut capacity = declared + IDLE_BUFFER_BYTES_MAX;
        while capacity > needed.saturating_mul(TRUST_FACTOR) {
            capacity /= TRUST_FACTOR;
        }
        // A request of many arguments still needs amortized growth.
        if capacity >= needed.max(2 * self.buffer.capacity()) {
            self.buffer.reserve_exact(capacity - self.buffer.len());
        }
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
                // An incomplete request is already longer than the node could take.
                Ok(false) if self.unread() > options.affordable_request_max() => {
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
        // The buffer of the previous request is reused, unless that request was long.
        if self.args.as_args().bytes().len() > IDLE_BUFFER_BYTES_MAX {
            self.args = ArgsBuf::new();
        }
        let Some(arrived) = self.buffer.get(self.start..) else { return Ok(false) };
        let args = &mut self.args;
        args.clear();
        // `decode_whole` is the fast path for a request that has arrived whole. `decode` takes all
        // other input, and reports the errors.
        let whole = self.decoder.decode_whole(arrived, |arg| args.push(arg));
        let (taken, is_whole) = if let Some(taken) = whole {
            (taken, true)
        } else if let Some(request) = self.decoder.decode(arrived)? {
            let taken = request.consumed();
            // A long request keeps the buffer, and the bytes behind the request move to a new one.
            // The move pays only if those bytes are fewer than the request's.
            if taken >= LONG_BYTES.max(arrived.len() / 2)
                && let Some(ranges) = request.ranges_in(arrived)
            {
                let ranges = ranges.to_vec();
                let start = std::mem::take(&mut self.start);
                let rest = self.buffer.split_off(start + taken);
                let ranges =
                    ranges.iter().map(|it| start + it.start as usize..start + it.end as usize);
                self.args = ArgsBuf::in_place(std::mem::replace(&mut self.buffer, rest), ranges);
                return Ok(true);
            }
            args.set(request.args());
            (taken, true)
        } else {
            // Empty lines and empty arrays are no requests, and must not pile up.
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

    /// Takes the current command's arguments, and keeps `memory` as the buffer for the next
    /// request.
    #[inline(always)]
    pub(crate) fn take_args(&mut self, memory: ArgsBuf) -> ArgsBuf {
        let mut args = std::mem::replace(&mut self.args, memory);
        // The arguments wait in a request queue, where spare capacity would be wasted.
        if args.capacity() > POOLED_ARGS_BYTES_MAX {
            args.shrink_to_fit();
        }
        args
    }

    /// Replaces the command that [`Client::next`] returned. The node so runs a command of a
    /// transaction or of a script as if the client had just sent it.
    pub(crate) fn put_command(&mut self, queued: Queued) {
        self.last = Some(queued.spec);
        self.args = queued.args;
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

    /// Copies of the current command, and of the whole requests in the next `bytes` of the input.
    pub(crate) fn peek(&self, bytes: usize) -> impl Iterator<Item = ArgsBuf> {
        let input = self.buffer.get(self.start..).unwrap_or_default();
        let mut rest = input.get(..bytes).unwrap_or(input);
        let mut decoder = RequestDecoder::new(Limits::default());
        let later = std::iter::from_fn(move || {
            let request = decoder.decode(rest).ok()??;
            let args = ArgsBuf::from_slices(&request.args().collect::<Vec<_>>());
            rest = rest.get(request.consumed()..)?;
            Some(args)
        });
        let current = (self.args().bytes().len() <= bytes).then(|| self.args().into());
        current.into_iter().chain(later)
    }

    /// Bytes that arrived and are not decoded yet.
    pub fn unread(&self) -> usize {
        self.buffer.len() - self.start
    }
}

#[cfg(test)]
mod tests {
    use flotilla_access::Users;
    use flotilla_node_base::event::{Connected, PortKind};
    use flotilla_raft::Time;
    use flotilla_resp::encode_command;

    use super::*;

    #[test]
    fn long_request_is_decoded_in_the_buffer_that_received_it() {
        let now = Now { time: Time(1), wall_ms: 1 };
        let (remote, local) = (String::new(), String::new());
        let connected = Connected { id: 1, port_kind: PortKind::Plain, remote, local };
        let mut client = Client::new(connected, &Options::default(), &Users::default(), now);
        let value = b"0123456".repeat(LONG_BYTES);
        let words: [&[u8]; 5] = [b"MSET", b"", &value, b"k", b"v"];
        let mut input = b"\r\n".to_vec();
        encode_command(&words, &mut input);
        input.extend(b"PING\r\n");

        let (mut copied, mut block) = (0, std::ptr::null());
        for piece in input.chunks(50_000) {
            assert_eq!(client.decode(), Ok(false));
            let (len, capacity) = (client.buffer.len(), client.buffer.capacity());
            client.feed(piece, now);
            copied += if client.buffer.capacity() == capacity { 0 } else { len };
            assert!(client.buffer.capacity() <= TRUST_FACTOR * client.buffer.len());
            block = client.buffer.as_ptr();
        }
        assert!(copied < value.len() / 4, "growth has copied {copied} bytes");
        assert_eq!(client.decode(), Ok(true));
        assert!(client.args == ArgsBuf::from_slices(&words));
        assert_eq!(client.args().bytes().as_ptr(), block);
        assert_eq!(client.decode(), Ok(true));
        assert_eq!(client.args, ArgsBuf::from_slices(&[b"PING"]));
    }
}
