//! The messages of workers (P18). A subscriber gets one publisher's messages in order and at most
//! once, at every feature level. `deliveries.rs` judges the rest.
//!
//! A script publishes each value of a counter. So a subscriber must get consecutive numbers, also
//! those whose publishers have had no reply (R3).

use std::collections::BTreeMap;

/// The counter's key, and its channel.
pub(crate) const COUNTER: &str = "news:count";
/// The script that raises the counter.
pub(crate) const COUNT: &str = "return redis.call('PUBLISH', KEYS[1], redis.call('INCR', KEYS[1]))";

/// A publishing client, and the number of its connection.
pub(crate) type Publisher = (usize, u64);

/// The messages that one connection has received.
#[derive(Debug, Default)]
pub(crate) struct Heard {
    latest: BTreeMap<(Publisher, Vec<u8>), u64>,
    /// Whether the subscriber has the promise of R3.
    pub(crate) is_ordered: bool,
    /// The last value of the counter.
    count: Option<u64>,
}

/// The text of a message.
pub(crate) fn message((client, dials): Publisher, number: u64) -> String {
    format!("{client} {dials} {number}")
}

impl Heard {
    /// Records and checks a message on a channel.
    pub(crate) fn hear(&mut self, channel: &[u8], text: &[u8]) -> Result<(), String> {
        let words = str::from_utf8(text).unwrap_or_default().split(' ');
        let numbers: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
        let &[client, dials, number] = numbers.as_slice() else {
            return Err(format!("no client has published {}", text.escape_ascii()));
        };
        let from = ((client as usize, dials), channel.to_vec());
        match self.latest.insert(from, number) {
            Some(latest) if latest >= number => {
                Err(format!("received message {number} of client {client} after {latest}"))
            }
            _ => Ok(()),
        }
    }

    /// Records and checks a value of the counter.
    pub(crate) fn hear_count(&mut self, text: &[u8]) -> Result<(), String> {
        let count = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
        let count = count.ok_or_else(|| format!("{} is no count", text.escape_ascii()))?;
        match self.count.replace(count) {
            Some(last) if self.is_ordered && count != last + 1 => {
                Err(format!("received the count {count} after {last}"))
            }
            _ => Ok(()),
        }
    }

    /// Whether this is the publisher's latest message on the channel.
    pub(crate) fn has(&self, publisher: Publisher, channel: &[u8], number: u64) -> bool {
        self.latest.get(&(publisher, channel.to_vec())) == Some(&number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_one_publisher_come_in_their_order_and_once() {
        let mut heard = Heard::default();
        let mut hear = |channel: &[u8], publisher, number| {
            heard.hear(channel, message(publisher, number).as_bytes()).is_ok()
        };
        assert!(hear(b"a", (1, 1), 3));
        assert!(hear(b"b", (1, 1), 2), "another channel");
        assert!(hear(b"a", (1, 2), 1), "another connection");
        assert!(!hear(b"a", (1, 1), 3), "twice");
        assert!(!hear(b"a", (1, 2), 0), "too late");
        assert!(heard.has((1, 1), b"b", 2) && !heard.has((1, 1), b"b", 3));
        assert!(heard.hear(b"a", b"hello").is_err());
    }
}
