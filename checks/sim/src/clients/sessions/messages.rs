//! Messages that sessions publish, alone, in transactions and in scripts (P18).
//! `check/deliveries.rs` judges them.

use flotilla_resp::Value;

use super::key_events::KeyEvents;
use crate::check::deliveries::Deliveries;
use crate::mixed::PREFIX;

#[derive(Debug, Default)]
pub(super) struct Messages {
    pub(super) deliveries: Deliveries,
    pub(super) events: KeyEvents,
}

impl Messages {
    /// Handles what a subscriber has read. Returns whether that is a message.
    pub(super) fn receive(&mut self, connection: u64, reply: &Value) -> Result<bool, String> {
        let Value::Array(parts) = reply else { return Ok(false) };
        let words: Vec<&[u8]> = parts.iter().filter_map(Value::as_bytes).collect();
        let ([b"message" | b"smessage", channel, text] | [b"pmessage", _, channel, text]) =
            words[..]
        else {
            return Ok(false);
        };
        if channel.starts_with(PREFIX.as_bytes()) {
            self.deliveries.receive(connection, text)?;
        } else {
            self.events.receive(channel, text);
        }
        Ok(true)
    }
}
