//! The messages and keyspace events of an entry, which each replica passes to its node (P18).
//!
//! Publications are no replicated state. A replica records them only while its node knows of a
//! subscriber, in the order of their commands, and a rollback takes them back.
//!
//! | source | reaches the list by |
//! |---|---|
//! | a write | its keyspace events (`execute/events.rs`) |
//! | a script | its `PUBLISH` calls (`scripts/node_commands.rs`) |
//! | `PUBLISH` in `MULTI`, or a command that has run elsewhere | the command [`publish`] |
//!
//! A transaction over several shards publishes everything in its primary shard's entry, since that
//! entry commits it. So each other shard's prepare ends with [`report_events`], and the coordinator
//! passes these events on. A publication is encoded as three words:
//!
//! | kind | second word | third word |
//! |---|---|---|
//! | `m`, or `s` for a shard channel | the channel | the message |
//! | `e` and the database in one byte | the event | the key |

use flotilla_resp::encode;

use crate::args::{Args, ArgsBuf};
use crate::execute::compound::next_bulk;
use crate::execute::{Failure, WriteCall};
use crate::internal::Internal;
use crate::keyspace::{KeyEvent, Message};
pub use crate::keyspace::{Publication, Recorded};

impl Publication {
    fn write_words(&self, mut put: impl FnMut(&[u8])) {
        match self {
            Self::Message(Message { is_sharded, channel, message }) => {
                put(if *is_sharded { b"s" } else { b"m" });
                put(channel);
                put(message);
            }
            Self::Event(KeyEvent { database, key, event }) => {
                put(&[b'e', *database]);
                put(event.as_bytes());
                put(key);
            }
        }
    }

    fn read<'a>(mut next_word: impl FnMut() -> Option<&'a [u8]>) -> Option<Self> {
        let kind = next_word()?;
        let name = next_word()?.to_vec();
        let payload = next_word()?.to_vec();
        Some(if let &[b'e', database] = kind {
            let event = String::from_utf8(name).ok()?.into();
            Self::Event(KeyEvent { database, key: payload, event })
        } else {
            Self::Message(Message { is_sharded: kind == b"s", channel: name, message: payload })
        })
    }
}

/// Builds the command that publishes in a shard, and replies with the number `receivers`.
pub fn publish(receivers: u64, publications: &[Publication]) -> ArgsBuf {
    let mut args = Internal::Publish.encode_with_numbers(&[], &[receivers]);
    for publication in publications {
        publication.write_words(|word| args.push(word));
    }
    args
}

/// Whether a command is one that [`publish`] has built.
pub fn is_publish(args: Args<'_>) -> bool {
    Internal::Publish.matches_exactly(args)
}

/// Executes [`publish`].
pub(crate) fn run_publish(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut words = call.args().iter().skip(2);
    let receivers = words.next().and_then(crate::parse::parse_i64);
    let receivers = receivers.ok_or(Failure::NotExecutableHere)?;
    while let Some(publication) = Publication::read(|| words.next()) {
        call.state.keyspace.publish(publication);
    }
    encode::integer(out, receivers);
    Ok(())
}

/// Builds the last command of a prepare, which replies with the keyspace events of the others. The
/// shard then publishes none of those events at the commit.
pub fn report_events() -> ArgsBuf {
    Internal::ReportEvents.encode([])
}

/// Whether a command is one that [`report_events`] has built.
pub(crate) fn is_report(args: Args<'_>) -> bool {
    Internal::ReportEvents.matches_exactly(args)
}

/// Appends the reply to [`report_events`]: for each command, its events and then an empty word.
pub(crate) fn write_report(events: &[Vec<Publication>], out: &mut Vec<u8>) {
    let mut words = Vec::new();
    for of_command in events {
        for event in of_command {
            event.write_words(|word| encode::bulk(&mut words, word));
        }
        encode::bulk(&mut words, b"");
    }
    encode::bulk(out, words);
}

/// Decodes the reply to [`report_events`] into the events of each command; `None` for an error.
pub fn read_report(mut reply: &[u8]) -> Option<Vec<Vec<Publication>>> {
    let mut words = next_bulk(&mut reply)?;
    let mut events = Vec::new();
    while !words.is_empty() {
        let mut of_command = Vec::new();
        while let Some(kind) = next_bulk(&mut words).filter(|kind| !kind.is_empty()) {
            let mut kind = Some(kind);
            of_command.push(Publication::read(|| kind.take().or_else(|| next_bulk(&mut words)))?);
        }
        events.push(of_command);
        // A malformed word is never consumed.
        if !words.is_empty() && next_bulk(&mut { words }).is_none() {
            return None;
        }
    }
    Some(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_read_as_it_was_written() {
        let event = |key: &[u8]| {
            Publication::Event(KeyEvent { database: 3, key: key.to_vec(), event: "set".into() })
        };
        let events = vec![vec![event(b"a"), event(b"")], Vec::new(), vec![event(b"b")]];
        let mut reply = Vec::new();
        write_report(&events, &mut reply);
        assert_eq!(read_report(&reply), Some(events));
        assert_eq!(read_report(b"-CLUSTERDOWN no leader\r\n"), None);
        assert_eq!(read_report(b"$1\r\nx\r\n"), None);
    }
}
