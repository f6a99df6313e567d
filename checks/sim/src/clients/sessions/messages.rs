//! Messages that sessions publish, alone, in transactions and in scripts (P18). A subscriber gets a
//! message at most once, and never from a command that did not run. A subscriber whose connection
//! and link have lasted gets every acknowledged message.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_resp::Value;

use super::key_events::KeyEvents;
use crate::clock::Micros;
use crate::mixed::PREFIX;

#[derive(Debug, Default)]
pub(super) struct Messages {
    /// The subscriber's connection and machine, once its subscriptions are acknowledged.
    subscriber: Option<(u64, usize)>,
    /// The first call that was sent after that.
    since: Option<u64>,
    /// The messages that have arrived, with their connections.
    received: BTreeMap<Vec<u8>, u64>,
    /// The messages of commands that did not run.
    unpublished: BTreeSet<Vec<u8>>,
    /// The messages that the present subscriber must get, with the times of their replies.
    owed: BTreeMap<Vec<u8>, Micros>,
    pub(super) events: KeyEvents,
}

impl Messages {
    pub(super) fn subscribe(&mut self, connection: u64, machine: usize, next_call: u64) {
        (self.subscriber, self.since) = (Some((connection, machine)), Some(next_call));
    }

    /// A connection has ended, perhaps the subscriber's.
    pub(super) fn unsubscribe(&mut self, connection: u64) {
        if self.subscriber.take_if(|(own, _)| *own == connection).is_some() {
            self.owed.clear();
        }
    }

    /// Handles what a subscriber has read. Returns whether that is a message.
    pub(super) fn receive(&mut self, connection: u64, reply: &Value) -> Result<bool, String> {
        let Value::Array(parts) = reply else { return Ok(false) };
        let words: Vec<&[u8]> = parts.iter().filter_map(Value::as_bytes).collect();
        let ([b"message" | b"smessage", channel, text] | [b"pmessage", _, channel, text]) =
            words[..]
        else {
            return Ok(false);
        };
        if !channel.starts_with(PREFIX.as_bytes()) {
            self.events.receive(channel, text);
            return Ok(true);
        }
        if self.received.insert(text.to_vec(), connection) == Some(connection) {
            return Err(format!("message {} has arrived twice", text.escape_ascii()));
        }
        self.check_published(text).map(|()| true)
    }

    /// Records that a command which would have published this message did not run.
    pub(super) fn refuse(&mut self, text: &[u8]) -> Result<(), String> {
        self.unpublished.insert(text.to_vec());
        self.check_published(text)
    }

    /// Records that a call has published a message. `reaches` says whether nothing can have lost
    /// the message on its way to a machine.
    pub(super) fn publish(
        &mut self,
        text: &[u8],
        (call, now): (u64, Micros),
        reaches: impl Fn(usize) -> bool,
    ) {
        if self.subscriber.is_some_and(|(_, at)| reaches(at)) && self.since <= Some(call) {
            self.owed.insert(text.to_vec(), now);
        }
    }

    /// Checks at the end of a run that the subscriber has all that it must.
    pub(super) fn check_delivered(&self) -> Result<(), String> {
        match self.owed.iter().find(|(text, _)| !self.received.contains_key(*text)) {
            Some((text, at)) => {
                Err(format!("message {} of {at} µs never arrives", text.escape_ascii()))
            }
            None => Ok(()),
        }
    }

    fn check_published(&self, text: &[u8]) -> Result<(), String> {
        if self.unpublished.contains(text) && self.received.contains_key(text) {
            return Err(format!("message {} has arrived unpublished", text.escape_ascii()));
        }
        Ok(())
    }
}
