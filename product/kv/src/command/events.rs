//! The command table's column for a write's keyspace events, which Redis calls keyspace
//! notifications.
//!
//! While some client subscribes to events, `execute/events.rs` notes which of its keys a command
//! changes, and emits the events that the row names for those keys. That file also adds `expired`
//! and `new`. `execute/effects.rs` reads the names of list events as the names of commands, such as
//! `lpop`.

use crate::args::Args;

/// The events that a command emits for the keys that it changed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Events {
    /// The command has no event of its own.
    None,
    /// The same event for each key.
    Each(Event),
    /// The function chooses the event for each key.
    ByArguments(EventFn),
    /// Like `ByArguments`, but the destination's event comes before the source's.
    Transfer(EventFn),
    /// One change, for the key at this argument index. A source may be the same key.
    Destination(usize, &'static str),
    /// The command's function reports the events of its one key.
    Reported,
    /// An event of a stream; a stream is never removed for being empty.
    Stream(&'static str),
    /// `xgroup-createconsumer`, if the stream has a new consumer.
    NewConsumer,
}

/// Returns the event for the key at an argument index.
pub(crate) type EventFn = fn(Args<'_>, usize) -> Event;

/// The event for one key, with Redis's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A change. If the command removed the key instead, `del` replaces the event.
    Change(&'static str),
    /// The removal of elements. If the key is removed too, `del` follows the event.
    Shrink(&'static str),
    /// The removal of the key.
    Removal(&'static str),
    /// The change `set`, followed by `expire`.
    SetWithExpiry,
}
