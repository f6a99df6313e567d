//! Back pressure for long requests: leaves them in their sockets when memory is short (P15).
//!
//! A value of megabytes takes memory from its first byte on, and its sender must wait for the
//! shard's log anyway. So once long requests fill their memory budget, the node reads from only a
//! few of their clients. The others resume in the order in which they were paused.
//!
//! Invariant: while any client is paused, another client with a long request is not. So some
//! request always completes.

use std::collections::VecDeque;

use crate::clients::Clients;
use crate::clients::callers::Caller;
use crate::event::ConnId;

/// A request of at least this many bytes is long.
const LONG_BYTES: usize = 256 << 10;
/// The memory budget for long requests that are not in a request queue yet, bytes.
const ROOM_BYTES: usize = 64 << 20;
/// The most paused clients that may be resumed at the same time.
const READ_ON_MAX: usize = 4;

/// The clients with long requests.
#[derive(Debug, Default)]
pub(crate) struct LongRequests {
    /// The total bytes of all long requests.
    bytes: usize,
    /// The number of clients with a long request that are not paused.
    reading: usize,
    /// The number of resumed clients among `reading`; the node reads their requests to the end.
    reading_on: usize,
    /// The paused clients, oldest first. May include closed connections.
    stopped: VecDeque<ConnId>,
    /// Whether a client may have begun a long request since the last accounting.
    has_news: bool,
}

/// One client's long request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LongRequest {
    /// Bytes received; 0 if the client has no long request.
    bytes: usize,
    /// Whether the node reads from the client.
    turn: Turn,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Turn {
    /// The node reads from the client.
    #[default]
    Reads,
    /// The client is paused.
    Stopped,
    /// The client was resumed, and the node reads until the request is complete.
    ReadsOn,
}

impl LongRequest {
    /// Whether the client is paused.
    pub(crate) fn is_stopped(self) -> bool {
        self.turn == Turn::Stopped
    }
}

impl LongRequests {
    /// Records that a client has `unread` undecoded bytes after a receive.
    #[inline]
    pub(crate) fn note(&mut self, unread: usize) {
        self.has_news |= unread >= LONG_BYTES;
    }

    /// Whether any client may have a long request. Usually none has, and accounting is skipped.
    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.has_news || self.bytes > 0
    }

    /// Records that all clients with new bytes are accounted for.
    pub(crate) fn forget_news(&mut self) {
        self.has_news = false;
    }

    /// Sets the size of a client's long request; 0 means none.
    fn count(&mut self, request: &mut LongRequest, bytes: usize) {
        self.bytes = self.bytes - request.bytes + bytes;
        match (request.bytes, bytes) {
            (0, 1..) => self.reading += 1,
            (1.., 0) => {
                self.leave(request.turn);
                request.turn = Turn::Reads;
            }
            _ => {}
        }
        request.bytes = bytes;
    }

    /// Removes a client in state `turn` from the counts of reading clients.
    fn leave(&mut self, turn: Turn) {
        self.reading -= usize::from(turn != Turn::Stopped);
        self.reading_on -= usize::from(turn == Turn::ReadsOn);
    }

    /// Pauses a client if the budget is exceeded. Returns true if the client was paused.
    fn stop(&mut self, conn: ConnId, request: &mut LongRequest) -> bool {
        let stops = request.bytes > 0
            && request.turn == Turn::Reads
            && self.bytes > ROOM_BYTES
            && self.reading > 1;
        if stops {
            self.leave(request.turn);
            request.turn = Turn::Stopped;
            self.stopped.push_back(conn);
        }
        stops
    }

    /// The next client that may resume.
    fn next(&mut self) -> Option<ConnId> {
        let has_room = self.bytes <= ROOM_BYTES && self.reading_on < READ_ON_MAX;
        if has_room || self.reading == 0 { self.stopped.pop_front() } else { None }
    }

    fn read_on(&mut self, request: &mut LongRequest) {
        request.turn = Turn::ReadsOn;
        self.reading += 1;
        self.reading_on += 1;
    }
}

impl Clients {
    /// Accounts for a change in a client's buffered requests; may pause or resume clients.
    pub(crate) fn weigh_requests(&mut self, conn: ConnId) {
        let Some(caller) = self.callers.get_mut(conn) else { return };
        let waiting = caller.waiting_bytes();
        let bytes = if waiting >= LONG_BYTES { waiting } else { 0 };
        if bytes == caller.long_request.bytes {
            return;
        }
        self.long_requests.count(&mut caller.long_request, bytes);
        if self.long_requests.stop(conn, &mut caller.long_request) {
            self.answered.insert(conn);
        }
        self.let_read_on();
    }

    /// Releases the budget of a client that has disconnected.
    pub(crate) fn forget_requests(&mut self, caller: &mut Caller) {
        self.long_requests.count(&mut caller.long_request, 0);
        self.let_read_on();
    }

    fn let_read_on(&mut self) {
        while let Some(next) = self.long_requests.next() {
            if let Some(caller) = self.callers.get_mut(next)
                && caller.long_request.is_stopped()
            {
                self.long_requests.read_on(&mut caller.long_request);
                self.answered.insert(next);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::event::{Event, Face, Output};
    use crate::single_node::Host;

    const VALUE: usize = 8 << 20;
    const CLIENTS: u64 = 64;

    /// A client with bytes left to send.
    struct Sender {
        conn: ConnId,
        left: usize,
        paused: bool,
    }

    /// All clients send a long value concurrently, piece by piece, while they are not paused.
    #[test]
    fn many_long_values_are_read_a_few_at_a_time_and_all_to_the_end() {
        let mut host = Host::start(None, BTreeMap::new());
        let head = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${VALUE}\r\n");
        let mut senders = Vec::new();
        for number in 10..10 + CLIENTS {
            let conn = ConnId(number);
            let (remote, local) = ("127.0.0.1:5".to_owned(), "127.0.0.1:7001".to_owned());
            host.tell(Event::Accepted { conn, face: Face::Plain, remote, local });
            host.tell(Event::Received { conn, bytes: head.as_bytes() });
            senders.push(Sender { conn, left: VALUE + 2, paused: false });
        }
        let piece = vec![b'x'; 256 << 10];
        let mut most = 0;
        for _ in 0..10_000 {
            for sender in senders.iter_mut().filter(|sender| sender.left > 0 && !sender.paused) {
                let count = piece.len().min(sender.left);
                sender.left -= count;
                let mut bytes = piece[..count].to_vec();
                if sender.left == 0 {
                    bytes.truncate(count - 2);
                    bytes.extend_from_slice(b"\r\n");
                }
                host.node.handle(host.now, Event::Received { conn: sender.conn, bytes: &bytes });
            }
            let mut outputs = Vec::new();
            let write = host.node.end_turn(host.now, &mut outputs);
            for output in &outputs {
                let (conn, paused) = match output {
                    Output::Pause { conn } => (conn, true),
                    Output::Resume { conn } => (conn, false),
                    _ => continue,
                };
                let sender = senders.iter_mut().find(|sender| sender.conn == *conn);
                sender.expect("a known sender").paused = paused;
            }
            most = most.max(host.node.clients.long_requests.bytes);
            host.carry_out_all(outputs, write);
            if senders.iter().all(|sender| sender.left == 0) {
                break;
            }
        }
        assert!(senders.iter().all(|sender| sender.left == 0), "every client finishes sending");
        assert!(most <= 2 * ROOM_BYTES, "{most}");
        host.wait(1_000_000);
        assert_eq!(host.sent.len(), CLIENTS as usize, "every client is answered");
        let requests = &host.node.clients.long_requests;
        assert_eq!((requests.bytes, requests.reading, requests.reading_on), (0, 0, 0));
    }
}
