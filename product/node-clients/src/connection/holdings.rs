//! Counts the memory that clients hold, and decides whether a long reply has room.
//!
//! The node's memory budget (`node-base/budget.rs`) asks for the count at each measurement, and
//! gives all unread replies one *share of readers*. Nobody knows a reply's length before the read.
//! So a long reply without room is *postponed*: the node drops the reply, and repeats the read
//! later (`replies.rs` at the crate's top).
//!
//! A count visits every client, so counts become rarer as clients become more. The figures in
//! between are stale, which only delays the reaction to pressure.

use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_requests::ReplyTo;
use flotilla_raft::Time;
use flotilla_resp::limits::REQUEST_BYTES_MAX;

use super::Connections;

/// The pause between two counts, for each client, microseconds. With 10,000 clients, the node
/// counts twice a second.
const MICROS_PER_CLIENT: u64 = 50;
/// A client with this many bytes of waiting replies gets no long reply.
const WAITING_BYTES_MAX: usize = 2 << 20;
/// Under pressure, an idle client keeps no larger buffers than this.
const KEPT_BYTES: usize = 16 << 10;

/// The bytes that all clients held at the last count.
#[derive(Debug, Default)]
pub(super) struct ClientMemory {
    /// The earliest time of the next count.
    next_at: Time,
    /// The capacity of the buffers for input, with the commands queued after `MULTI`, bytes.
    requests: usize,
    /// The capacity of the reply queues, bytes.
    replies: usize,
    /// The bytes of all commands that are queued after `MULTI`.
    queued: usize,
    /// The bytes of the largest such transaction, and its client.
    largest: Option<(usize, ConnId)>,
    /// The clients with large buffers.
    large: Vec<ConnId>,
}

impl Connections {
    /// Returns the bytes of the clients' requests and of their replies. Counts them anew if that is
    /// due.
    pub(crate) fn buffered_bytes(&mut self, now: Time) -> (usize, usize) {
        if now >= self.holdings.next_at {
            let next_at = now + MICROS_PER_CLIENT * self.len();
            let mut sum = ClientMemory { next_at, ..ClientMemory::default() };
            for (conn, caller) in self.callers.iter() {
                let client = &caller.client;
                let queued = client.transaction.queued_bytes();
                let requests = client.buffer.capacity() + client.args.capacity();
                let replies = client.replies.capacity();
                sum.requests += requests + queued;
                sum.replies += replies;
                sum.queued += queued;
                sum.largest = sum.largest.max(Some((queued, *conn)));
                if requests + replies > KEPT_BYTES {
                    sum.large.push(*conn);
                }
            }
            self.holdings = sum;
        }
        let unsent = self.output_buffers.bytes() + self.shared_messages.bytes();
        (self.holdings.requests, self.holdings.replies + unsent)
    }

    /// Frees the large buffers that hold nothing.
    pub(crate) fn release_long_buffers(&mut self) {
        for conn in std::mem::take(&mut self.holdings.large) {
            // The buffers of a client with a parked command hold that command's arguments.
            if let Some(caller) = self.callers.get_mut(&conn).filter(|it| it.parked.is_none()) {
                caller.client.release_buffers();
            }
        }
    }

    /// Returns the client to close, if all open transactions together exceed `room` bytes. Names at
    /// most one client for each count. The total may always be as large as one request, so that a
    /// full node still takes a transaction.
    pub(crate) fn take_largest_transaction(&mut self, room: usize) -> Option<ConnId> {
        if self.holdings.queued <= room.max(REQUEST_BYTES_MAX) {
            return None;
        }
        self.holdings.largest.take().map(|(_, conn)| conn)
    }

    /// The bytes that more replies of this size may take. One reply may exceed the result, so
    /// callers go on while the result is above 0.
    pub fn reply_room(&self, facts: &Facts, bytes: usize) -> usize {
        let share = facts.budget.readers_share() as usize;
        let buffers = &self.output_buffers;
        // A *huge* reply has more than half of `WAITING_BYTES_MAX`, and a client with more than
        // twice that limit unsent counts as its reader. Slow readers of huge replies must hold up
        // only other huge replies. So when the share is used up, their bytes don't count against a
        // reply of moderate size.
        let ignores_huge = buffers.bytes() >= share && bytes <= WAITING_BYTES_MAX / 2;
        let used =
            if ignores_huge { buffers.bytes_up_to(2 * WAITING_BYTES_MAX) } else { buffers.bytes() };
        share.saturating_sub(used)
    }
    /// Whether the owner of a read has room for a long reply; `None` if that client has closed.
    pub fn takes_long_reply(&self, facts: &Facts, to: ReplyTo) -> Option<bool> {
        // The node has sent this read for itself.
        if to.conn() == ConnId::NOBODY {
            return Some(true);
        }
        let client = &self.get(to.conn())?.client;
        // The replies behind the first outstanding one leave only after that one. If they counted
        // against it, the client would wait for ever.
        let first = client.replies.open_reply_slots().start;
        let is_later = matches!(to, ReplyTo::Client { place, .. } if place > first);
        let waiting = if is_later { client.reply_bytes() } else { client.replies.ready_bytes() };
        // A client that has sent so far ahead may read only once it has sent its whole pipeline.
        let is_sending = client.unread() >= facts.options.max_unread_bytes;
        Some(is_sending || waiting + client.unsent() < WAITING_BYTES_MAX)
    }
}
