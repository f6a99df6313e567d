//! The memory that clients hold, and their room for long replies (P35).

use flotilla_raft::Time;
use flotilla_resp::limits::REQUEST_BYTES_MAX;

use super::Connections;
use crate::context::Context;
use crate::event::ConnId;
use crate::requests::ReplyTo;

/// A count of all clients pauses this long for each of them, microseconds.
const MICROS_PER_CLIENT: u64 = 50;
/// A client with this many bytes of waiting replies gets no long reply.
const WAITING_BYTES_MAX: usize = 2 << 20;
/// Under pressure, an idle client keeps no larger buffers than this.
const KEPT_BYTES: usize = 16 << 10;

/// The bytes that all clients held at the last count.
#[derive(Debug, Default)]
pub(super) struct Holdings {
    next_at: Time,
    requests: usize,
    replies: usize,
    /// The commands after `MULTI`, and the client with the most of them.
    queued: usize,
    largest: Option<(usize, ConnId)>,
    /// The clients with large buffers.
    large: Vec<ConnId>,
}

impl Connections {
    /// The bytes of the clients' requests and of their replies.
    pub(crate) fn buffered_bytes(&mut self, now: Time) -> (usize, usize) {
        if now >= self.holdings.next_at {
            let next_at = now + MICROS_PER_CLIENT * self.len();
            let mut sum = Holdings { next_at, ..Holdings::default() };
            for (conn, caller) in self.callers.iter() {
                let (client, queued) = (&caller.client, caller.client.transaction.queued_bytes());
                let (requests, replies) =
                    (client.buffer.capacity() + client.args.capacity(), client.replies.capacity());
                sum.requests += requests + queued;
                sum.replies += replies;
                sum.queued += queued;
                sum.largest = sum.largest.max(Some((queued, *conn)));
                sum.large.extend((requests + replies > KEPT_BYTES).then_some(*conn));
            }
            self.holdings = sum;
        }
        (self.holdings.requests, self.holdings.replies + self.output_buffers.bytes())
    }

    /// Frees the large buffers that hold nothing.
    pub(crate) fn release_long_buffers(&mut self) {
        for conn in std::mem::take(&mut self.holdings.large) {
            if let Some(caller) = self.callers.get_mut(&conn).filter(|it| it.parked.is_none()) {
                caller.client.release_buffers();
            }
        }
    }

    /// The client to close, if open transactions exceed both `room` and the limit of one.
    pub(crate) fn take_largest_transaction(&mut self, room: usize) -> Option<ConnId> {
        let is_over = self.holdings.queued > room.max(REQUEST_BYTES_MAX);
        self.holdings.largest.take_if(|_| is_over).map(|(_, conn)| conn)
    }

    /// The bytes that further replies of this size may take. One reply may exceed that. Slow
    /// readers of huge replies hold up only other huge replies.
    pub(crate) fn reply_room(&self, cx: &Context, bytes: usize) -> usize {
        let (room, buffers) = (cx.budget.readers_share() as usize, &self.output_buffers);
        let is_small = buffers.bytes() >= room && bytes <= WAITING_BYTES_MAX / 2;
        room.saturating_sub(if is_small {
            buffers.bytes_up_to(2 * WAITING_BYTES_MAX)
        } else {
            buffers.bytes()
        })
    }
    /// Whether the owner of a read has room for a long reply; `None` if that client has closed.
    pub(crate) fn takes_long_reply(&self, cx: &Context, to: ReplyTo) -> Option<bool> {
        if to.conn() == ConnId::NOBODY {
            return Some(true);
        }
        let client = &self.get(to.conn())?.client;
        // Held replies leave only after the first one.
        let first = client.replies.open_places().start;
        let is_later = matches!(to, ReplyTo::Client { place, .. } if place > first);
        let waiting = if is_later { client.reply_bytes() } else { client.replies.ready_bytes() };
        // Such a client reads only once it has sent its whole pipeline.
        let is_sending = client.unread() >= cx.options.max_unread_bytes;
        Some(is_sending || waiting + client.unsent() < WAITING_BYTES_MAX)
    }
}
