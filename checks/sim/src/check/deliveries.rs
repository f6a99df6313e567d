//! A subscriber gets each message once and in the order of all commands, or is closed (R3).
//!
//! A message must precede another if its command was answered before the other was sent, or if one
//! connection has sent both in that order. A subscriber is owed each answered message that was sent
//! after the reply to its `SUBSCRIBE`. It may lack one only if it is closed, and has got no message
//! that must follow.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::Micros;

/// The answered command that has published a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Publishing {
    pub(crate) connection: u64,
    /// Ascends with the connection's messages.
    pub(crate) position: (u64, usize),
    pub(crate) sent: Micros,
    pub(crate) answered: Micros,
    /// Below level 6, a fault may lose the message on its way from this machine to another.
    pub(crate) faulty_from: Option<usize>,
}

/// The messages of a run, by their unique texts, and their subscribers, by connection.
#[derive(Debug, Default)]
pub(crate) struct Deliveries {
    published: BTreeMap<Vec<u8>, Publishing>,
    /// The messages of commands that did not run.
    unpublished: BTreeSet<Vec<u8>>,
    subscribers: BTreeMap<u64, Subscriber>,
}

#[derive(Debug, Default)]
struct Subscriber {
    /// The time of the reply to the last `SUBSCRIBE`, and the subscriber's machine.
    since: Option<(Micros, usize)>,
    is_ordered: bool,
    is_closed: bool,
    received: Vec<Vec<u8>>,
    texts: BTreeSet<Vec<u8>>,
}

impl Deliveries {
    /// Records that a connection has the replies to all its subscriptions.
    pub(crate) fn subscribe(
        &mut self,
        connection: u64,
        machine: usize,
        now: Micros,
        is_ordered: bool,
    ) {
        let subscriber = self.subscribers.entry(connection).or_default();
        subscriber.since = Some((now, machine));
        subscriber.is_ordered = is_ordered;
    }

    /// Records the end of a connection, which need not be a subscriber's.
    pub(crate) fn close(&mut self, connection: u64) {
        if let Some(subscriber) = self.subscribers.get_mut(&connection) {
            subscriber.is_closed = true;
        }
    }

    pub(crate) fn publish(&mut self, text: &[u8], publishing: Publishing) {
        self.published.insert(text.to_vec(), publishing);
    }

    /// Records that a command which would have published this message did not run.
    pub(crate) fn refuse(&mut self, text: &[u8]) -> Result<(), String> {
        self.unpublished.insert(text.to_vec());
        self.check_published(text)
    }

    pub(crate) fn receive(&mut self, connection: u64, text: &[u8]) -> Result<(), String> {
        let subscriber = self.subscribers.entry(connection).or_default();
        if !subscriber.texts.insert(text.to_vec()) {
            return Err(format!("message {} has arrived twice", text.escape_ascii()));
        }
        subscriber.received.push(text.to_vec());
        self.check_published(text)
    }

    /// Checks the order and the gaps, once all messages have had time to arrive.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.subscribers.values().try_for_each(|subscriber| self.check_subscriber(subscriber))
    }

    fn check_subscriber(&self, subscriber: &Subscriber) -> Result<(), String> {
        let Some((since, machine)) = subscriber.since else { return Ok(()) };
        let wrong = |text: &[u8], it: &Publishing, what: &str| {
            let text = text.escape_ascii();
            Err(format!("message {text} of {} µs {what} at node {}", it.answered, machine + 1))
        };
        let mut seen = Seen::default();
        for text in subscriber.received.iter().filter(|_| subscriber.is_ordered) {
            let Some(publishing) = self.published.get(text) else { continue };
            if seen.must_follow(publishing) {
                return wrong(text, publishing, "arrives after a later one");
            }
            seen.add(publishing);
        }
        for (text, publishing) in &self.published {
            if publishing.sent <= since || subscriber.texts.contains(text) {
                continue;
            }
            if seen.must_follow(publishing) {
                return wrong(text, publishing, "is skipped");
            }
            let may_be_lost = publishing.faulty_from.is_some_and(|from| from != machine);
            if !subscriber.is_closed && (subscriber.is_ordered || !may_be_lost) {
                return wrong(text, publishing, "never arrives");
            }
        }
        Ok(())
    }

    fn check_published(&self, text: &[u8]) -> Result<(), String> {
        let has_arrived = || self.subscribers.values().any(|it| it.texts.contains(text));
        if self.unpublished.contains(text) && has_arrived() {
            return Err(format!("message {} has arrived unpublished", text.escape_ascii()));
        }
        Ok(())
    }
}

/// The latest of the messages that a subscriber has got.
#[derive(Debug, Default)]
struct Seen {
    sent: Micros,
    positions: BTreeMap<u64, (u64, usize)>,
}

impl Seen {
    fn add(&mut self, publishing: &Publishing) {
        self.sent = self.sent.max(publishing.sent);
        self.positions.insert(publishing.connection, publishing.position);
    }

    /// Whether one of these messages must follow this one.
    fn must_follow(&self, publishing: &Publishing) -> bool {
        let last = self.positions.get(&publishing.connection);
        self.sent > publishing.answered || last.is_some_and(|last| *last > publishing.position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges a subscriber of `a` and `b` from one connection, the concurrent `c`, and a later `d`.
    fn is_right(received: &str, is_closed: bool) -> bool {
        let mut deliveries = Deliveries::default();
        for (text, connection, position, sent) in
            [(b"a", 1, 0, 10), (b"b", 1, 1, 10), (b"c", 2, 0, 12), (b"d", 3, 0, 30)]
        {
            let position = (0, position);
            let answered = sent + 5;
            let it = Publishing { connection, position, sent, answered, faulty_from: None };
            deliveries.publish(text, it);
        }
        let subscriber =
            Subscriber { since: Some((1, 0)), is_ordered: true, is_closed, ..<_>::default() };
        deliveries.subscribers.insert(9, subscriber);
        received.bytes().all(|text| deliveries.receive(9, &[text]).is_ok())
            && deliveries.check().is_ok()
    }

    #[test]
    fn only_concurrent_messages_change_places_and_only_a_close_ends_them() {
        assert!(["abcd", "cabd", "acbd"].iter().all(|it| is_right(it, false)));
        assert!(!["bacd", "abdc", "abc", "abccd"].iter().any(|it| is_right(it, false)));
        assert!(["", "a", "c", "abc"].iter().all(|it| is_right(it, true)));
        assert!(!["b", "abd"].iter().any(|it| is_right(it, true)));
    }
}
