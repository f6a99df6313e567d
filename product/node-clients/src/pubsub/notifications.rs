//! Keyspace notifications: which events are wanted, and their messages (P18).
//!
//! `notify-keyspace-events` selects classes of events, as in Redis. The
//! nodes share this setting, and the latest change wins. While the setting is empty, a subscription
//! that names the events' channels asks for all events.
//!
//! A replica records the events of a command that it applies only while
//! [`PubSub::wants_key_events`] holds. `sending.rs` publishes them with the entry's other messages.
//!
//! The setting is no metadata: each node keeps it in memory, and tells its peers. The letters are
//! those of Redis. `K` and `E` choose the channels, `A` stands for all classes but `n`, and the
//! others are classes ([`class_of`]).

use flotilla_kv::scripts::Message;
use flotilla_kv::{KeyEvent, Recorded};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{ChannelItem, ChannelUpdate, Topic};

use super::PubSub;
use super::subscribers::Subscribers;
use crate::settings::{Settings, table};

/// The name of the setting.
pub const SETTING: &str = table::EVENTS;
/// The prefix of the events' channels.
const PREFIX: &[u8] = b"__key";

/// The cluster's value of the setting.
#[derive(Debug, Default)]
pub(super) struct EventClasses {
    /// The letters, as `CONFIG GET` shows them.
    letters: String,
    /// Orders the changes: the time of day of the last one, milliseconds, or one more than the
    /// version before. 0 if nobody has set the value. Of two changes with one version, the greater
    /// text wins.
    version: u64,
}

impl EventClasses {
    /// Adopts a peer's value of the setting, if that value is newer.
    pub(super) fn adopt(&mut self, settings: &mut Settings, letters: &[u8], version: u64) {
        if (version, letters) > (self.version, self.letters.as_bytes()) {
            *self = Self { letters: String::from_utf8_lossy(letters).into_owned(), version };
            settings.change(vec![(SETTING, self.letters.clone())]);
        }
    }

    /// The item that tells a peer of the setting, if anybody has set it.
    pub(super) fn item(&self) -> Option<ChannelItem<'_>> {
        let update = ChannelUpdate::EventClasses(self.version);
        (self.version > 0).then_some((Topic::Channel, self.letters.as_bytes(), update))
    }

    /// Whether events of a class are published.
    fn has(&self, class: char) -> bool {
        let is_usual = class != 'n' && (self.letters.is_empty() || self.letters.contains('A'));
        is_usual || self.letters.contains(class)
    }

    /// Whether the channels of keys (`K`) or of events (`E`) get messages.
    fn uses(&self, channels: char) -> bool {
        self.letters.is_empty() || self.letters.contains(channels)
    }

    /// Whether any subscriber may get an event. Without the setting, a pattern such as `*` does not
    /// count: Redis then sends no events, so such a subscriber expects none.
    #[expect(clippy::indexing_slicing, reason = "the positions lie within a constant")]
    fn are_wanted_by(&self, subscribers: &Subscribers) -> bool {
        let has = |topic: Topic, prefix: &[u8]| {
            let mut from = subscribers.totals(topic).range(prefix.to_vec()..);
            from.next().is_some_and(|(name, _)| name.starts_with(prefix))
        };
        // A pattern may match if it begins with `PREFIX`, or with a part of `PREFIX` and a
        // wildcard.
        let has_wildcard_at = |at: usize| {
            b"*?[".iter().any(|sign| has(Topic::Pattern, &[&PREFIX[..at], &[*sign]].concat()))
        };
        // Without the setting, a pattern must begin with `__` at least.
        let least_literal = if self.letters.is_empty() { 2 } else { 0 };
        let may_match =
            || has(Topic::Pattern, PREFIX) || (least_literal..PREFIX.len()).any(has_wildcard_at);
        (self.uses('K') || self.uses('E'))
            && (has(Topic::Channel, PREFIX)
                || (!subscribers.totals(Topic::Pattern).is_empty() && may_match()))
    }

    /// The messages for an event: its name on the key's channel, and the key on its own channel.
    pub(super) fn messages_of(
        &self,
        KeyEvent { database, key, event }: KeyEvent,
    ) -> [Option<Message>; 2] {
        if !self.has(class_of(&event)) {
            return [None, None];
        }
        let message = |channel, message| Message { is_sharded: false, channel, message };
        let of_key = self.uses('K').then(|| {
            message(
                [format!("__keyspace@{database}__:").as_bytes(), &key].concat(),
                event.as_bytes().into(),
            )
        });
        let channel = || format!("__keyevent@{database}__:{event}").into_bytes();
        [of_key, self.uses('E').then(|| message(channel(), key))]
    }
}

/// The letter of an event's class, as in Redis. Most events begin with the letter of their type;
/// `g` begins the geo commands, which change sorted sets. The events of modules have a dot.
fn class_of(event: &str) -> char {
    match event {
        "new" => 'n',
        "expired" => 'x',
        "evicted" => 'e',
        "set" | "setrange" | "setbit" | "append" | "incrby" | "incrbyfloat" | "pfadd" => '$',
        "rpush" | "rpop" | "sortstore" => 'l',
        _ if event.contains('.') => 'd',
        _ => match event.as_bytes().first() {
            Some(b'l') => 'l',
            Some(b's') => 's',
            Some(b'h') => 'h',
            Some(b'z' | b'g') => 'z',
            Some(b'x') => 't',
            _ => 'g',
        },
    }
}

/// The key that a message is about, if the message is a keyspace notification.
pub(super) fn key_of_event(message: &Message) -> Option<&[u8]> {
    if message.is_sharded {
        return None;
    }
    if message.channel.starts_with(b"__keyevent@") {
        return Some(&message.message);
    }
    message.channel.strip_prefix(b"__keyspace@")?.splitn(2, |byte| *byte == b':').nth(1)
}

impl PubSub {
    /// Makes this node's `notify-keyspace-events` the cluster's, after a `CONFIG SET`.
    pub(crate) fn share_event_classes(&mut self, facts: &Facts, io: &mut Io, settings: &Settings) {
        let letters = settings.text(SETTING);
        if facts.is_founded() && letters != self.classes.letters {
            // With the time of day, a change also wins against a version that this node has not
            // heard of.
            let version = self.classes.version.saturating_add(1).max(facts.last_now.wall_ms);
            self.classes = EventClasses { letters: letters.to_owned(), version };
            self.version += 1;
            let update = ChannelUpdate::EventClasses(version);
            self.tell_peers(facts, io, (Topic::Channel, letters.as_bytes(), update));
            self.update_wants_key_events();
        }
    }

    /// Decides anew whether any subscriber wants events, after a change of the subscribers or of
    /// the setting.
    pub(super) fn update_wants_key_events(&mut self) {
        self.wants_key_events =
            [&self.subscribers, &self.joining].iter().any(|it| self.classes.are_wanted_by(it));
        self.is_busy = true;
    }

    /// Whether any subscriber may get a keyspace event.
    pub(crate) fn wants_key_events(&self) -> bool {
        self.wants_key_events
    }

    /// The publications that the replicas must record.
    pub(super) fn recorded(&self) -> Recorded {
        if self.wants_key_events && self.classes.has('n') {
            Recorded::All
        } else if self.wants_key_events {
            Recorded::Events
        } else if self.subscribers.has_any() || self.joining.has_any() {
            Recorded::Messages
        } else {
            Recorded::Nothing
        }
    }
}
