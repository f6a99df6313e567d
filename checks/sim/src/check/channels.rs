//! Pub/sub delivery (P18): a subscriber gets one publisher's messages in order and at most once.
//! Without faults it gets every message, and `PUBLISH` returns the number of receivers.

use std::collections::BTreeMap;

/// A publishing client, and the number of its connection.
pub(crate) type Publisher = (usize, u64);

/// The messages that one connection has received.
#[derive(Debug, Default)]
pub(crate) struct Heard {
    latest: BTreeMap<(Publisher, Vec<u8>), u64>,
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
