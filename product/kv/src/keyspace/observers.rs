//! The *observers*: everything beside the tables that must learn when a key changes.
//!
//! | observer | needs | replicated | see |
//! |---|---|---|---|
//! | watches | to break when a watched key changes | yes | `watches.rs` |
//! | blocked clients | the changes of their awaited keys | no | here, `machine/awaited.rs` |
//! | subscribers | the events and messages of each command | no | here, `publications.rs` |
//! | clients that cache values | the names of changed keys | no | `changed_keys.rs` |
//! | eviction | the uses of keys | no | `usage.rs` |
//! | feeds, backlog and moves | effects and old values | in part | `feeds.rs` |
//! | search indexes | the dirty keys | no | `dirty_keys.rs` |
//! | the undo log | the old states during a run that may be rolled back | within one entry | `undo.rs` |
//!
//! `change.rs` notifies the observers while an entry is applied. A keyspace without an active
//! observer has no [`Observers`] at all, so that its writes pay one check. An observer that the
//! replicas don't share must not affect the result of any logged command.
//!
//! A `SET` may bypass `change.rs` if `ignores_strings` holds, and `drop_idle_observers` drops all
//! state if `is_empty` holds. So a new observer must appear in these predicates.

use std::borrow::Cow;
use std::collections::BTreeSet;

use flotilla_shard::Slot;

use super::changed_keys::ChangedKeys;
use super::dirty_keys::DirtyKeys;
use super::feeds::Feeds;
use super::slots::TableId;
use super::undo::Undo;
use super::usage::Usage;
use super::watches::{Watched, Watches};
use crate::keyspace::{Publication, Recorded};

/// The state of all observers.
#[derive(Debug, Default)]
pub(super) struct Observers {
    pub(super) watches: Watches,
    /// Whether the running edit breaks no watch.
    spares_watches: bool,
    /// The keys for which this replica's node has blocked clients, by table and hash.
    awaited: BTreeSet<Watched>,
    /// The changes of those keys that the node has yet to take.
    changes: AwaitedChanges,
    /// The undo log, during an attempt. Watches and blocked clients then learn of a change only
    /// when the attempt is kept.
    pub(super) undo: Option<Box<Undo>>,
    /// The messages and keyspace events that the node has yet to take.
    pub(super) publications: Vec<Publication>,
    /// Whether any client may get a keyspace event.
    has_listeners: bool,
    /// Whether the events include `new`, for each key that a command creates.
    has_new_key_events: bool,
    /// The keys that the current command has changed, while its keyspace events are being derived.
    touched: Option<Vec<Watched>>,
    /// The events that the current command has named itself meanwhile.
    reported: Vec<&'static str>,
    /// The names of the running entry's changed keys, if any client caches values.
    pub(super) changed_keys: Option<ChangedKeys>,
    /// The uses of keys, on a leader that may evict keys.
    pub(super) usage: Option<Usage>,
    /// The recording of effects, while there is a feed, a backlog or a move.
    pub(super) feeds: Option<Box<Feeds>>,
    /// The changed keys, while the replica has search indexes.
    pub(super) dirty_keys: Option<Box<DirtyKeys>>,
}

/// A change of a key, for watches and blocked clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Touch {
    pub(super) key: Watched,
    breaks_watches: bool,
}

/// A key event, as in Redis's keyspace notifications.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// The key's database.
    pub database: u8,
    /// The key.
    pub key: Vec<u8>,
    /// The event's name, usually that of a command.
    pub event: Cow<'static, str>,
}

/// Changes to awaited keys since the last poll.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AwaitedChanges {
    /// The keys that have changed.
    pub changed: BTreeSet<AwaitedKey>,
    /// Databases were swapped, or keys have moved between shards. All [`AwaitedKey`] identifiers
    /// may be stale, so the node must register its blocked clients again.
    pub databases_swapped: bool,
}

/// A replica's identifier of a key for which a blocked client waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AwaitedKey(pub(super) TableId, pub(super) u64);

impl Observers {
    /// Whether no observer is active, and none has anything left to report.
    pub(super) fn is_empty(&self) -> bool {
        self.ignores_strings() && self.dirty_keys.is_none() && self.publications.is_empty()
    }

    /// Whether no observer must learn that one string replaces another. No index holds a string.
    #[inline(never)]
    pub(super) fn ignores_strings(&self) -> bool {
        !self.tracks_keys()
            && self.changes == AwaitedChanges::default()
            && !self.has_listeners
            && self.feeds.is_none()
    }

    /// Whether an observer besides events, feeds and search indexes must learn which keys change.
    #[inline]
    pub(super) fn tracks_keys(&self) -> bool {
        !self.watches.is_empty()
            || !self.awaited.is_empty()
            || self.undo.is_some()
            || self.changed_keys.is_some()
            || self.usage.is_some()
    }

    /// Tells watches and blocked clients that a key has changed.
    pub(super) fn touch(&mut self, key: Watched) {
        if let Some(touched) = &mut self.touched {
            touched.push(key);
        }
        self.tell(Touch { key, breaks_watches: !self.spares_watches });
    }

    /// Like `touch`, also for a change that an attempt has collected.
    pub(super) fn tell(&mut self, touch: Touch) {
        // A rollback could not mend a broken watch. So the undo log collects the key, and calls
        // this function again if the attempt is kept.
        if let Some(undo) = &mut self.undo {
            return undo.touch(touch);
        }
        let Touch { key, breaks_watches } = touch;
        if breaks_watches {
            self.watches.touch(key);
        }
        if self.awaited.contains(&key) {
            self.changes.changed.insert(AwaitedKey(key.0, key.1));
        }
    }

    /// The watched and the awaited keys of the tables that `is_in` selects.
    pub(super) fn keys_in(&self, is_in: impl Fn(TableId) -> bool) -> Vec<Watched> {
        let mut keys = self.watches.keys_in(&is_in);
        keys.extend(self.awaited.iter().filter(|(at, _)| is_in(*at)));
        keys
    }

    /// Records that the identifiers of awaited keys may be stale, if there are any.
    pub(super) fn note_swap(&mut self) {
        self.changes.databases_swapped |= !self.awaited.is_empty();
    }
}

impl super::Keyspace {
    /// The identifier of a key for which a blocked client waits.
    pub fn awaited_key(&self, slot: Slot, database: u8, key: &[u8]) -> AwaitedKey {
        AwaitedKey(self.table(slot, database), self.hasher.hash(key))
    }

    /// Starts or stops reporting changes of a key.
    pub fn set_awaited(&mut self, key: AwaitedKey, is_awaited: bool) {
        let AwaitedKey(at, hash) = key;
        if is_awaited {
            self.observers.get_or_insert_default().awaited.insert((at, hash));
        } else if let Some(observers) = &mut self.observers {
            observers.awaited.remove(&(at, hash));
            self.drop_idle_observers();
        }
    }

    /// Takes the changes to awaited keys since the last call; `None` if there are none.
    pub fn take_awaited_changes(&mut self) -> Option<AwaitedChanges> {
        let changes = std::mem::take(&mut self.observers.as_mut()?.changes);
        self.drop_idle_observers();
        (changes != AwaitedChanges::default()).then_some(changes)
    }

    /// Whether changes to awaited keys are pending.
    pub(crate) fn has_awaited_changes(&self) -> bool {
        self.observers.as_ref().is_some_and(|it| it.changes != AwaitedChanges::default())
    }

    /// Whether keyspace events are recorded.
    #[inline]
    pub(crate) fn has_listeners(&self) -> bool {
        self.observers.as_ref().is_some_and(|observers| observers.has_listeners)
    }

    /// Whether keyspace events or effects are recorded.
    #[inline]
    pub(crate) fn records_commands(&self) -> bool {
        self.observers.as_ref().is_some_and(|it| it.has_listeners || it.feeds.is_some())
    }

    /// Whether a plain `SET` of this key in database 0 needs no more than an item for the backlog:
    /// no event, and no old value for a copy or a move.
    #[inline]
    pub(crate) fn records_only_backlog(&self, slot: Slot, key: &[u8]) -> bool {
        let is_enough =
            |it: &Feeds| it.has_backlog() && !it.saves_keys() && it.owns(self.table(slot, 0), key);
        !self.has_listeners() && self.feeds().is_some_and(is_enough)
    }

    /// Sets the publications that are recorded from now on.
    #[inline]
    pub fn record(&mut self, recorded: Recorded) {
        self.records_messages = recorded >= Recorded::Messages;
        let events = if recorded >= Recorded::Events { recorded } else { Recorded::Nothing };
        if events != self.recorded_events() {
            self.record_events(events);
        }
    }

    /// Like `record`, only for keyspace events. The end of a dry run takes this back.
    pub(crate) fn record_events(&mut self, recorded: Recorded) {
        let observers = self.observers.get_or_insert_default();
        observers.has_listeners = recorded >= Recorded::Events;
        observers.has_new_key_events = recorded == Recorded::All;
        self.drop_idle_observers();
    }

    /// The keyspace events that are recorded.
    #[inline]
    pub(crate) fn recorded_events(&self) -> Recorded {
        match &self.observers {
            Some(observers) if observers.has_new_key_events => Recorded::All,
            Some(observers) if observers.has_listeners => Recorded::Events,
            _ => Recorded::Nothing,
        }
    }

    /// Takes the publications since the last call.
    #[inline]
    pub fn take_publications(&mut self) -> Vec<Publication> {
        let Some(observers) = self.observers.as_mut().filter(|it| !it.publications.is_empty())
        else {
            return Vec::new();
        };
        let publications = std::mem::take(&mut observers.publications);
        self.drop_idle_observers();
        publications
    }

    /// Records a message, or an event of a command that has run elsewhere.
    pub(crate) fn publish(&mut self, publication: Publication) {
        if self.records_messages {
            self.observers.get_or_insert_default().publications.push(publication);
        }
    }

    /// Records a keyspace event.
    pub(crate) fn emit_event(&mut self, at: TableId, key: &[u8], event: &'static str) {
        let database = self.database_of(at.database());
        if let Some(observers) = self.observers.as_mut().filter(|it| it.has_listeners) {
            let event = KeyEvent { database, key: key.to_vec(), event: event.into() };
            observers.publications.push(Publication::Event(event));
        }
    }

    /// Starts recording which keys the current command changes. Only events need these keys, so the
    /// caller has checked `has_listeners`, and calls `take_touched` after the command.
    pub(crate) fn note_touched(&mut self) {
        self.observers.get_or_insert_default().touched = Some(Vec::new());
    }

    /// Lets the following changes break no watch, or ends that exception.
    pub(crate) fn spare_watches(&mut self, spares: bool) {
        if let Some(observers) = &mut self.observers {
            observers.spares_watches = spares;
        }
    }

    /// Takes the changed keys and stops recording.
    pub(crate) fn take_touched(&mut self) -> Vec<Watched> {
        self.observers.as_mut().and_then(|it| it.touched.take()).unwrap_or_default()
    }

    /// Records an event of the current command, if changed keys are being recorded.
    #[inline]
    pub(crate) fn report(&mut self, event: &'static str) {
        if let Some(observers) = self.observers.as_mut().filter(|it| it.touched.is_some()) {
            observers.reported.push(event);
        }
    }

    /// Takes the events that the current command has reported.
    pub(crate) fn take_reported(&mut self) -> Vec<&'static str> {
        self.observers.as_mut().map_or_default(|it| std::mem::take(&mut it.reported))
    }

    /// Drops the observers if none is active, so that most keyspaces pay nothing for them.
    pub(super) fn drop_idle_observers(&mut self) {
        let Some(mut idle) = self.observers.take_if(|observers| observers.is_empty()) else {
            return;
        };
        // In the middle of a command, these fields differ from those of new observers.
        if !idle.spares_watches && idle.touched.is_none() && idle.reported.is_empty() {
            idle.watches = Watches::default();
            self.spare_observers = Some(idle);
        }
    }
}
