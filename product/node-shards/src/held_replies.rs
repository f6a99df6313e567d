//! Holds back a shard's replies until the subscribers have the messages of its entries (P18).
//!
//! A reply may show any entry that its replica has applied. So after an entry with messages, all
//! later replies of the shard wait for that entry's [`Ticket`]. `node-clients/pubsub` sends the
//! messages, and releases the tickets. The origins' limits on open requests bound the replies.
//!
//! Invariant: a shard's answers leave in their order.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;

use flotilla_kv::entry::Origin;
use flotilla_node_base::small_map::SmallMap;
use flotilla_shard::{META, ShardId};

use crate::replies::{Replies, ShardAnswer};

/// Numbers the messages that a node sends. A node releases its tickets in ascending order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

impl Ticket {
    /// Below all other tickets: all replies wait while a node's subscribers are unknown.
    pub const ALL: Self = Self(0);
    /// Above all other tickets.
    pub const NONE: Self = Self(u64::MAX);

    /// The ticket after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The replies that wait for subscribers.
#[derive(Debug)]
pub struct HeldReplies {
    /// Whether any node has a subscriber.
    pub has_subscribers: bool,
    /// The lowest ticket that is not released.
    first_held: Ticket,
    shards: SmallMap<ShardId, Held>,
}

#[derive(Debug, Default)]
struct Held {
    /// The ticket of the shard's last entry with messages.
    ticket: Ticket,
    answers: VecDeque<HeldAnswer>,
}

#[derive(Debug)]
struct HeldAnswer {
    ticket: Ticket,
    origin: Origin,
    answer: ShardAnswer,
    bytes: Vec<u8>,
}

impl Default for HeldReplies {
    fn default() -> Self {
        Self { has_subscribers: false, first_held: Ticket::NONE, shards: SmallMap::default() }
    }
}

impl HeldReplies {
    /// Makes a shard's further replies wait for this ticket.
    pub fn hold(&mut self, shard: ShardId, ticket: Ticket) {
        self.shards.get_or_default(shard).ticket = ticket;
    }

    /// Releases the tickets below this one.
    pub fn release_below(&mut self, first_held: Ticket) {
        self.first_held = first_held;
    }

    /// Takes the answers that must wait out of `replies`, and adds those that have been released.
    #[inline]
    pub fn exchange(&mut self, replies: &mut Replies) {
        if !self.shards.is_empty() || self.first_held == Ticket::ALL {
            self.exchange_answers(replies);
        }
    }

    fn exchange_answers(&mut self, replies: &mut Replies) {
        let new = mem::take(&mut replies.items);
        let first_held = self.first_held;
        self.shards.retain(|shard, held| {
            while let Some(mut it) = held.answers.pop_front_if(|it| it.ticket < first_held) {
                if let Some(range) = range_in(&mut it.answer) {
                    *range = replies.store(&it.bytes);
                }
                replies.push(*shard, it.origin, it.answer);
            }
            held.ticket >= first_held
        });
        for (shard, origin, mut answer) in new {
            // A refusal shows no data, and lets its origin find the leader.
            let may_pass = matches!(answer, ShardAnswer::Refused { .. })
                && self.shards.get(&shard).is_none_or(|held| held.answers.is_empty());
            if may_pass || !self.holds(shard) {
                replies.push(shard, origin, answer);
                continue;
            }
            let bytes = range_in(&mut answer).map_or_default(|it| replies.bytes[it.clone()].into());
            let held = self.shards.get_or_default(shard);
            held.answers.push_back(HeldAnswer { ticket: held.ticket, origin, answer, bytes });
        }
    }

    /// Whether a shard's replies wait now. A starting node needs those of the meta shard.
    #[inline]
    pub(crate) fn holds(&self, shard: ShardId) -> bool {
        (self.first_held == Ticket::ALL && shard != META)
            || self.shards.get(&shard).is_some_and(|held| held.ticket >= self.first_held)
    }

    /// Whether released answers wait for [`Self::exchange`].
    #[inline]
    pub(crate) fn has_released(&self) -> bool {
        let mut fronts = self.shards.values().filter_map(|held| held.answers.front());
        fronts.any(|it| it.ticket < self.first_held)
    }

    /// The bytes of the held replies.
    pub fn bytes(&self) -> usize {
        self.shards.values().flat_map(|held| &held.answers).map(|it| it.bytes.len()).sum()
    }
}

/// The position of an answer's reply, if the answer has one.
fn range_in(answer: &mut ShardAnswer) -> Option<&mut Range<usize>> {
    match answer {
        ShardAnswer::Written { reply, .. } => Some(reply),
        ShardAnswer::Read { reply, .. } => reply.as_mut(),
        ShardAnswer::NotOwner { .. } | ShardAnswer::Fenced { .. } | ShardAnswer::Refused { .. } => {
            None
        }
    }
}
