//! Lets the subscribers of a long message share one copy.
//!
//! A copy for each subscriber could take many times the node's memory, and all of it in one turn.
//! So such a client gets a [`Backlog`], which refers to the message. Each turn copies one chunk
//! for some of the clients whose sockets have taken all earlier bytes. Publishers wait meanwhile,
//! but not for a subscriber that is slow to read.
//!
//! Invariant: a client's backlog precedes all other output that the driver does not have yet.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use flotilla_kv::rare::Limit;
use flotilla_node_base::event::ConnId;
use flotilla_raft::Time;

use super::Connections;

/// A client gets this many bytes of its backlog in a turn.
const CHUNK_BYTES: usize = 64 << 10;
/// The most clients that get a chunk in one turn.
const CHUNKS_PER_TURN: usize = 64;

/// Bytes in the backlogs of one or more clients.
#[derive(Debug)]
pub(crate) struct SharedBytes {
    bytes: Vec<u8>,
    /// The length of all such bytes on this node.
    total: Arc<AtomicUsize>,
}

impl Drop for SharedBytes {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes.len(), Relaxed);
    }
}

/// The output of one client up to its last shared message.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The bytes for the next flush.
    pub(super) chunk: Vec<u8>,
    /// The later bytes, of which the first `offset` are copied already.
    pieces: VecDeque<Arc<SharedBytes>>,
    offset: usize,
    /// The length of those later bytes.
    pub(super) bytes: usize,
    /// Whether the client is in [`SharedMessages::due`].
    is_due: bool,
}

impl Backlog {
    pub(super) fn push(&mut self, piece: Arc<SharedBytes>) {
        self.bytes += piece.bytes.len();
        self.pieces.push_back(piece);
    }

    /// Fills the chunk. The simulator may shrink it.
    fn copy_chunk(&mut self) {
        let chunk_bytes = Limit::DeliveredBytes.of(CHUNK_BYTES, 32);
        while self.chunk.len() < chunk_bytes
            && let Some(piece) = self.pieces.front()
        {
            let rest = piece.bytes.get(self.offset..).unwrap_or_default();
            let copied = rest.get(..chunk_bytes - self.chunk.len()).unwrap_or(rest);
            self.chunk.extend_from_slice(copied);
            self.bytes -= copied.len();
            self.offset += copied.len();
            if self.offset == piece.bytes.len() {
                self.pieces.pop_front();
                self.offset = 0;
            }
        }
    }
}

/// The backlogs of all clients.
#[derive(Debug, Default)]
pub(super) struct SharedMessages {
    /// The clients that wait for their next chunk.
    due: VecDeque<ConnId>,
    total: Arc<AtomicUsize>,
}

impl SharedMessages {
    /// Wraps bytes, which count as the node's memory until the last backlog drops them.
    pub(super) fn share(&self, bytes: Vec<u8>) -> Arc<SharedBytes> {
        self.total.fetch_add(bytes.len(), Relaxed);
        Arc::new(SharedBytes { bytes, total: Arc::clone(&self.total) })
    }

    /// The memory of all backlogs.
    pub(super) fn bytes(&self) -> usize {
        self.total.load(Relaxed)
    }

    /// The time of the next chunks.
    pub(super) fn deadline(&self) -> Time {
        if self.due.is_empty() { Time::NEVER } else { Time(0) }
    }
}

impl Connections {
    /// Wraps the end of a push message for [`Self::push_shared`].
    pub(crate) fn share(&self, tail: Vec<u8>) -> Arc<SharedBytes> {
        self.shared_messages.share(tail)
    }

    /// Sends a client a push message, given in RESP3 as its own `head` and a shared `tail`.
    pub(crate) fn push_shared(&mut self, conn: ConnId, head: &[u8], tail: &Arc<SharedBytes>) {
        let Some(caller) = self.callers.get_mut(&conn) else { return };
        let client = &mut caller.client;
        // The client is changing its subscriptions, and its output waits anyway.
        if client.has_barrier() {
            client.push(&[head, &tail.bytes].concat());
        } else {
            let earlier = client.replies.take_with_head(client.protocol(), head);
            let backlog = client.replies.backlog.get_or_insert_default();
            backlog.push(self.shared_messages.share(earlier));
            backlog.push(Arc::clone(tail));
            self.output_buffers.has_grown = true;
            self.continue_backlog(conn);
        }
        self.schedule.flush(conn);
    }

    /// Whether the node, and no slow reader, is behind with shared messages.
    #[inline]
    pub(crate) fn is_copying_messages(&self) -> bool {
        !self.shared_messages.due.is_empty()
    }

    /// Lets a client with a backlog get its next chunk, unless its socket is full.
    pub(super) fn continue_backlog(&mut self, conn: ConnId) {
        let Some(caller) = self.callers.get_mut(&conn) else { return };
        let is_blocked = caller.client.unsent() > 0;
        let Some(backlog) = &mut caller.client.replies.backlog else { return };
        if is_blocked {
            // A client that is to be closed gets no more than its socket takes.
            self.schedule.flush(conn);
        } else if backlog.bytes > 0 && !std::mem::replace(&mut backlog.is_due, true) {
            self.shared_messages.due.push_back(conn);
        }
    }

    /// Copies this turn's chunks.
    #[cold]
    pub(super) fn copy_chunks(&mut self) {
        for _ in 0..self.shared_messages.due.len().min(CHUNKS_PER_TURN) {
            let Some(conn) = self.shared_messages.due.pop_front() else { break };
            let Some(caller) = self.callers.get_mut(&conn) else { continue };
            let is_blocked = caller.client.unsent() > 0;
            let Some(backlog) = &mut caller.client.replies.backlog else { continue };
            backlog.is_due = false;
            if !is_blocked {
                backlog.copy_chunk();
                self.schedule.flush(conn);
                self.continue_backlog(conn);
            }
        }
        if !self.is_copying_messages() {
            self.release_throttled();
        }
    }

    /// The clients with the longest backlogs, if all backlogs together exceed `limit` bytes.
    pub(super) fn longest_backlogs(&self, limit: u64) -> Vec<ConnId> {
        if self.shared_messages.bytes() as u64 <= limit {
            return Vec::new();
        }
        let blocked = || self.callers.iter().filter(|(_, caller)| caller.client.unsent() > 0);
        let longest = blocked().map(|(_, it)| it.client.replies.backlog_bytes()).max().unwrap_or(0);
        let behind = blocked().filter(|(_, it)| it.client.replies.backlog_bytes() > longest / 2);
        behind.map(|(conn, _)| *conn).collect()
    }
}
