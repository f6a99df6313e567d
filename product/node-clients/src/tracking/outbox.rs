//! Invalidations on their way to clients.
//!
//! A leader's invalidation of a key may reach this node before the reply to a client's read of that
//! key. Passed on at once, the message would make the client drop the key, and then cache the old
//! value for ever. So a message waits for the replies that the client may cache. The *writer*, the
//! client whose write has caused the message, also gets its message after the reply to that write.
//!
//! One of those replies may be slow, while the client still serves an older value from its cache.
//! So after `WAIT_MICROS` the client gets an *early copy*, and later the message again. A needless
//! invalidation is harmless.
//!
//! A reply slot stays open until its reply is in the client's output. A value called `behind` is a
//! slot's number: the message waits for all slots before that one. The `add_` functions collect
//! messages, and [`Outbox::send`] seals them as one batch and sends the batches that are due.
//!
//! The caller must call `send` at the end of each turn, after the turn's replies, as
//! `Tracking::end_turn` does. `deadline` covers only the early copies: no timer is due for a new
//! message, or for a batch whose replies have just left.
//!
//! Invariant: a batch leaves its queue only by a delivery behind all its replies, or for a null
//! invalidation that replaces it, or with a client that no longer tracks.
//!
//! With `REDIRECT`, the replies and the message use two sockets. The node still emits the message
//! no earlier than the replies, but can't order their arrival. As with Redis, such a client must
//! guard against that race itself.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::rare::Branch;
use flotilla_node_base::event::ConnId;
use flotilla_raft::Time;
use flotilla_resp::encode;

use crate::connection::{Client, Connections};

/// A message waits this long for replies before the client gets the early copy, microseconds. A
/// shorter wait would send more messages twice, and a longer one would keep stale values in use.
const WAIT_MICROS: u64 = 100_000;
/// With more bytes waiting for a client, the null invalidation replaces its messages. Otherwise one
/// reply that takes long would let them pile up without bound. The limit holds for each client.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// The memory of a waiting key, without its name, bytes.
const KEY_BYTES: usize = 64;

/// The value of `behind` for a message that waits for all reply slots which are open now.
pub(super) const BEHIND_OPEN_REPLIES: u64 = u64::MAX;

/// The waiting messages of all clients.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    queues: BTreeMap<ConnId, Queue>,
    /// The number of messages that were sent, early copies included.
    sent: u64,
}

#[derive(Debug, Default)]
struct Queue {
    /// The messages of this turn, in order.
    new: Vec<Keys>,
    /// This turn's keys in broadcast mode: one message for each prefix.
    by_prefix: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
    /// This turn's messages wait for the replies before this reply slot.
    behind: u64,
    /// The sealed messages, oldest first. A batch that waits for fewer replies may overtake an
    /// older one. That is harmless: each message only drops keys, so their order has no effect.
    batches: Vec<Batch>,
    /// The memory of all messages in this queue, with those of `batches`.
    bytes: usize,
}

/// The keys of a message, encoded as an array; a null for all keys.
type Keys = Vec<u8>;

/// The messages of one turn.
#[derive(Debug)]
struct Batch {
    messages: Vec<Keys>,
    /// The messages wait for the replies before this reply slot.
    behind: u64,
    /// The end of the wait; `NEVER` once the client has got the early copy.
    until: Time,
    /// This batch's part of its queue's `bytes`.
    bytes: usize,
}

impl Outbox {
    /// Adds a message with one key, which waits for the replies before the reply slot `behind`. The
    /// caller passes the slot after the client's last read of the key, or `BEHIND_OPEN_REPLIES` for
    /// the writer.
    pub(super) fn add_key(&mut self, client: &Client, key: &[u8], behind: u64) {
        if let Some(queue) = self.queue(client, key.len(), behind) {
            queue.new.push(array([key].into_iter()));
        }
    }

    /// Adds a key to this turn's message for a prefix. `is_writer` says that this client has
    /// changed the key.
    pub(super) fn add_broadcast(
        &mut self,
        client: &Client,
        prefix: &[u8],
        key: &[u8],
        is_writer: bool,
    ) {
        if let Some(queue) = self.queue(client, key.len(), behind_all(client, is_writer)) {
            queue.by_prefix.entry(prefix.to_vec()).or_default().insert(key.to_vec());
        }
    }

    /// Adds the message that drops the client's whole cache. `is_writer` says that this client has
    /// caused the message, by a flush.
    pub(super) fn add_null(&mut self, client: &Client, is_writer: bool) {
        if let Some(queue) = self.queue(client, 0, behind_all(client, is_writer)) {
            queue.new.push(null());
        }
    }

    /// Removes those of `keys` whose message already waits for all open replies of a client.
    pub(super) fn drop_waiting(&self, client: &Client, keys: &mut BTreeSet<&[u8]>) {
        let Some(queue) = self.queues.get(&ConnId(client.id())) else { return };
        let end = client.open_reply_slots().end;
        let sealed = queue.batches.iter().map(|batch| (batch.behind, &batch.messages));
        let batches = sealed.chain([(queue.behind, &queue.new)]);
        let waiting: BTreeSet<&Keys> =
            batches.filter(|(behind, _)| *behind == end).flat_map(|(_, keys)| keys).collect();
        keys.retain(|key| !waiting.contains(&array([*key].into_iter())));
    }

    /// Drops the messages of a client that no longer tracks keys.
    pub(super) fn remove(&mut self, conn: ConnId) {
        self.queues.remove(&conn);
    }

    /// Seals the new messages. Then sends and drops each batch that is *free*: none of the reply
    /// slots for which it waits is open. A batch that has waited too long is sent too, but stays.
    pub(super) fn send(&mut self, connections: &mut Connections, now: Time) {
        self.queues.retain(|&conn, queue| {
            let Some(caller) = connections.get(conn) else { return false };
            let first_open = caller.client.open_reply_slots().start;
            queue.end_turn(now + WAIT_MICROS);
            queue.batches.retain_mut(|batch| {
                let is_free = batch.behind <= first_open;
                if is_free || batch.until <= now {
                    batch.until = Time::NEVER;
                    self.sent += batch.messages.len() as u64;
                    batch.messages.iter().for_each(|keys| deliver(connections, conn, keys));
                }
                queue.bytes -= if is_free { batch.bytes } else { 0 };
                !is_free
            });
            !queue.batches.is_empty()
        });
    }

    /// The time of the next early copy.
    pub(super) fn deadline(&self) -> Time {
        let batches = self.queues.values().flat_map(|queue| &queue.batches);
        batches.map(|batch| batch.until).min().unwrap_or(Time::NEVER)
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    /// Prepares a client's queue for a message: charges a key of this length, and lets all new
    /// messages wait for the slots before `behind`. The caller adds the message to the result.
    ///
    /// If the queue overflows, the null invalidation replaces all its messages, and the wait for
    /// the early copy begins anew. The result is then `None`: the null covers the new message too.
    fn queue(&mut self, client: &Client, key_len: usize, behind: u64) -> Option<&mut Queue> {
        let end = client.open_reply_slots().end;
        let queue = self.queues.entry(ConnId(client.id())).or_default();
        // A message must not wait for a reply slot that no command has reserved: that might be for
        // ever. A read that is tracked but has not started needs no wait either. That read will see
        // the change, and is tracked again when it starts.
        queue.behind = queue.behind.max(behind.min(end));
        queue.bytes += key_len + KEY_BYTES;
        // The null invalidation covers all waiting keys. The simulator may also force this branch.
        if Branch::InvalidationsOverflow.or(queue.bytes > WAITING_BYTES_MAX) {
            *queue = Queue { new: vec![null()], behind: end, ..Queue::default() };
            return None;
        }
        Some(queue)
    }
}

impl Queue {
    /// Makes a batch of this turn's messages, which waits until the time given.
    fn end_turn(&mut self, until: Time) {
        let mut messages = std::mem::take(&mut self.new);
        let by_prefix = std::mem::take(&mut self.by_prefix).into_values();
        messages.extend(by_prefix.map(|keys| array(keys.iter().map(Vec::as_slice))));
        if !messages.is_empty() {
            let bytes = self.bytes - self.batches.iter().map(|batch| batch.bytes).sum::<usize>();
            let behind = std::mem::take(&mut self.behind);
            self.batches.push(Batch { messages, behind, until, bytes });
        }
    }
}

/// The `behind` of a message that belongs to no single read. `cached_until` is the slot after the
/// last reply that the client may cache. The slot of a writer's write is unknown here, so a writer
/// waits for all open slots.
fn behind_all(client: &Client, is_writer: bool) -> u64 {
    match &client.tracker {
        Some(tracker) if !is_writer => tracker.cached_until,
        _ => BEHIND_OPEN_REPLIES,
    }
}

/// Sends a message to a client, or to the client of its `REDIRECT`. If the latter is gone, the
/// tracking client is told so instead.
fn deliver(connections: &mut Connections, conn: ConnId, keys: &[u8]) {
    let redirect = connections.get(conn).and_then(|it| it.client.tracker.as_ref()?.mode.redirect);
    let receiver = redirect.map_or(conn, ConnId);
    if let Some(caller) = connections.get_mut(receiver) {
        caller.client.push_invalidation(keys, redirect.is_some());
        connections.schedule_flush(receiver);
    } else if let Some(caller) = connections.get_mut(conn) {
        caller.client.note_broken_redirect(caller.client.id_base + receiver.0);
        connections.schedule_flush(conn);
    }
}

fn array<'a>(keys: impl ExactSizeIterator<Item = &'a [u8]>) -> Keys {
    let mut out = Vec::new();
    encode::array_header(&mut out, keys.len());
    keys.for_each(|key| encode::bulk(&mut out, key));
    out
}

/// The null of RESP3. The reply queue converts the message for a RESP2 client.
fn null() -> Keys {
    let mut out = Vec::new();
    encode::null(&mut out);
    out
}
