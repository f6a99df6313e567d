//! Records the effects of a write: plain commands that repeat it on another server (P30).
//!
//! [`Recording::begin`] notes the state of the command's keys, and [`Recording::finish`] derives
//! the effects in the way that the command's [`Effect`] names. Most commands are their own effect.
//! `SPOP` becomes `SREM`, `EXPIRE` becomes `PEXPIREAT`, and the last resort is the whole new value.
//!
//! Every replica records, while the shard has a reader or sends keys. The backlog and the feeds
//! keep the effects; both are in `Feeds`. The receiver of a move of keys *follows* a large value:
//! it replays the value's commands, so that the value is sent only once.
//!
//! Outside a move, the receiver is the server that applies the effects. A key is *touched* if the
//! command has changed it; the keyspace lists those keys in `Feeds::touched`.
//!
//! # Invariants
//! - Effects use no script, no relative time and no random choice, and nothing blocks. A replay for
//!   a move is no effect, and may be the original command: the replay carries the clock and the
//!   random seed, so the other shard gets the same result.
//! - The receiver expires nothing itself, so a command that meets an expired key or field first
//!   deletes it there. A plain `SET` needs no such deletion, and neither does a command that
//!   changes nothing.
//! - Effects name only this shard's keys. A key that another shard has lent to a cross-shard call
//!   gets its effects in that shard.

use flotilla_rdb::append_footer;
use flotilla_resp::{Value as Reply, parse_value};
use flotilla_shard::slot_of;
use smallvec::SmallVec;

use super::Failure;
use super::event_loop::{FRESH_BYTES_PER_ELEMENT, check_step, is_paused};
use crate::args::Args;
use crate::command::{Effect, Event, Events, Role, Spec, stream_reads};
use crate::commands::stream::trims_oldest_only;
use crate::feed::{Tag, is_flush_by_key};
use crate::functions::library_codes;
use crate::keyspace::{BEFORE_ANY_EXPIRY_MS, Entry, Feeds, Keyspace, TableId};
use crate::level::Gate;
use crate::metadata::MetadataKind;
use crate::scripts::key_in_other_database_at;
use crate::state::ShardState;
use crate::transactions::ReplayContext;
use crate::values::encode::STRING_BYTES_PER_COMMAND;
use crate::values::hash::{each_expiry, expiries};
use crate::values::list::rows_of;
use crate::values::serialize::{Loss, Serializer, Server};
use crate::values::stream::stream_of;
use crate::values::{Hash, Owned, Rows, SortedSet, StringView, Value};

/// The most members in one `SREM`.
const MEMBERS_MAX: usize = 1_000;

/// A write whose effects are being recorded, and the state before it.
pub(super) struct Recording<'a> {
    spec: &'static Spec,
    args: Args<'a>,
    now_ms: u64,
    level: u8,
    /// The command's keys in this shard.
    keys: SmallVec<NamedKey<'a>, 2>,
    /// Whether the command also names a key of another shard.
    has_lent_key: bool,
    shortcut: Option<Shortcut>,
    /// The length of the entry's items before this command.
    start: usize,
}

/// A cheaper way to a command's effects. `Set` and `Append` are only for a backlog.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shortcut {
    /// A plain `SET` is its own and only effect. A replica without a feed, a move or a listener
    /// records such a `SET` in `write_recorded`, and all replicas must record the same bytes.
    Set,
    /// An `XADD` whose trimming ignores the groups records its effects itself.
    Append,
    /// A JSON write records a `JSON.SET` for each path that it has written.
    JsonSets,
}

/// A key of the command, and its state before the command.
struct NamedKey<'a> {
    arg_index: usize,
    database: u8,
    at: TableId,
    name: &'a [u8],
    /// The old value, if the effect needs it.
    old: Option<Owned>,
    /// The old length of a list.
    old_len: usize,
}

/// The writer of one key's effects.
struct KeyEffects<'a> {
    keyspace: &'a Keyspace,
    feeds: &'a mut Feeds,
    key: &'a NamedKey<'a>,
    now_ms: u64,
    level: u8,
}

/// Reserves the work of a write's effects. Readers may get the whole document after a JSON write.
pub(super) fn reserve(
    keyspace: &Keyspace,
    spec: &Spec,
    args: Args<'_>,
    now_ms: u64,
) -> Result<(), Failure> {
    if spec.effect != Effect::JsonSets || !keyspace.has_readers() {
        return Ok(());
    }
    let keys = spec.keys(args).into_iter().flatten();
    let find = |(_, key)| keyspace.find(keyspace.table(slot_of(key), args.database()), key, now_ms);
    let bytes: u64 = keys.filter_map(find).map(|entry| entry.value.bytes()).sum();
    check_step(bytes as usize / FRESH_BYTES_PER_ELEMENT)
}

impl<'a> Recording<'a> {
    /// Prepares for a command; `None` if no feed is open, or the command writes no keys itself.
    pub(super) fn begin(
        keyspace: &mut Keyspace,
        spec: &'static Spec,
        args: Args<'a>,
        now_ms: u64,
        level: u8,
    ) -> Option<Self> {
        let feeds = keyspace.feeds()?;
        if !spec.is_write() || spec.is_own() || spec.is_of_meta() {
            return None;
        }
        let start = feeds.len();
        let keys = SmallVec::new();
        let mut shortcut = if feeds.has_backlog() { shortcut_of(spec, args) } else { None };
        if spec.effect == Effect::JsonSets
            && feeds.has_readers()
            && Gate::JsonPathEffects.is_open(level)
        {
            shortcut = Some(Shortcut::JsonSets);
        }
        let mut recording =
            Self { spec, args, now_ms, level, keys, has_lent_key: false, shortcut, start };
        // `MOVE` and `COPY … DB` have their destination in another database.
        let destination = key_in_other_database_at(args, level);
        for (arg_index, name) in spec.keys_at(args, level).into_iter().flatten() {
            let is_source = arg_index == 1;
            let is_elsewhere = spec.role == Role::Copy && destination.is_some() && !is_source;
            if !is_elsewhere {
                recording.add_key(keyspace, arg_index, args.database(), name);
            }
        }
        if let Some((database, name)) = destination {
            // The index 2 marks the key as the destination, also for `MOVE`, which names only one
            // key.
            recording.add_key(keyspace, 2, database, name);
        }
        let feeds = keyspace.feeds_mut()?;
        feeds.touched.clear();
        feeds.awaits_entry = shortcut == Some(Shortcut::Append) && !recording.has_lent_key;
        feeds.awaits_json_sets = shortcut == Some(Shortcut::JsonSets);
        Some(recording)
    }

    /// Notes a key's state before the command, and records the removal of its expired parts.
    fn add_key(&mut self, keyspace: &mut Keyspace, arg_index: usize, database: u8, name: &'a [u8]) {
        let at = keyspace.table(slot_of(name), database);
        if keyspace.feeds().is_some_and(|feeds| !feeds.owns(at, name)) {
            self.has_lent_key = true;
            return;
        }
        // Without readers, only the keys of a move matter.
        if !keyspace.feeds_mut().is_some_and(|feeds| feeds.has_readers() || feeds.follows(at, name))
        {
            return;
        }
        let found = keyspace.find(at, name, self.now_ms);
        let compares = matches!(
            self.spec.effect,
            Effect::Fields | Effect::Ranks | Effect::Stream | Effect::Append | Effect::Producers
        );
        let old = match found {
            Some(entry) if compares && self.shortcut.is_none() && entry.value.kind().is_some() => {
                Some(Owned::of(entry.value))
            }
            _ => None,
        };
        let old_len = found.map_or(0, |entry| list_len(entry.value));
        self.keys.push(NamedKey { arg_index, database, at, name, old, old_len });
        // A plain `SET` replaces an expired value in the receiver too.
        if self.shortcut == Some(Shortcut::Set) {
            return;
        }
        // The key has expired, but is not purged. Without the removal, an `RPUSH` would begin a
        // list here, and extend the expired list in the receiver.
        if found.is_none() && keyspace.find(at, name, BEFORE_ANY_EXPIRY_MS).is_some() {
            keyspace.feed_removal(at, name);
        } else if found.and_then(|entry| entry.due_ms()).is_some_and(|due_ms| due_ms <= self.now_ms)
        {
            keyspace.feed_expired_fields(at, name, self.now_ms, usize::MAX);
        }
    }

    /// Records the command, which has run with this reply. `context` is `None` if the command has
    /// failed at a limit; the receiver of a move then replays nothing.
    pub(super) fn finish(
        mut self,
        keyspace: &Keyspace,
        feeds: &mut Feeds,
        reply: &[u8],
        context: Option<ReplayContext>,
    ) {
        feeds.touched.sort_unstable();
        feeds.awaits_entry = false;
        // The command has recorded nothing itself, so each changed key needs its whole value.
        if std::mem::take(&mut feeds.awaits_json_sets) {
            self.shortcut = None;
        }
        // The job records the command anew.
        if is_paused() {
            return feeds.truncate(self.start);
        }
        if matches!(self.spec.events, Events::Transfer(_)) {
            // The push to the destination is recorded before the pop from the source. If both are
            // one list, a pop could otherwise empty that list in the receiver, and its expiry would
            // be lost.
            self.keys.reverse();
        } else {
            // A key that is named twice must get its effects once.
            self.keys.sort_by_key(|key| (key.database, key.name));
            self.keys.dedup_by_key(|key| (key.database, key.name));
        }
        if feeds.has_readers() || !self.spec.has_keys() {
            self.record_effects(keyspace, feeds, reply);
        }
        let Some(ReplayContext { now_ms, seed, ahead_ms }) = context else { return };
        for key in &self.keys {
            if feeds.follows(key.at, key.name) {
                self.record_replay(
                    KeyEffects { keyspace, feeds, key, now_ms, level: self.level },
                    reply,
                    [now_ms, ahead_ms, seed.0, seed.1],
                );
            }
        }
    }

    /// Records the change of a key that is moving. The receiver lacks the command's other keys.
    fn record_replay(&self, effects: KeyEffects<'_>, reply: &[u8], context: [u64; 4]) {
        let KeyEffects { keyspace, feeds, key, now_ms, level } = effects;
        let place = (key.at, key.name);
        let mut named = self.spec.keys_at(self.args, self.level).into_iter().flatten();
        if named.all(|(_, name)| name == key.name)
            && key_in_other_database_at(self.args, self.level).is_none()
        {
            // The command names only this key, so the receiver can run it, once.
            if key.arg_index == self.keys[0].arg_index {
                feeds.replay(place, context, self.args.bytes());
            }
        } else if let Some(reads) = stream_reads(self.args).filter(|_| !reply.starts_with(b"-")) {
            for read in reads.each.iter().filter(|read| read.key == key.name) {
                feeds.replay(place, context, read.args.as_args().bytes());
            }
        } else if key.is_touched(keyspace, feeds) {
            if !matches!(self.spec.effect, Effect::ListEnds | Effect::MovedMember | Effect::Ranks) {
                return feeds.resend(key.at, key.name);
            }
            feeds.replay_effects(place, context, |feeds| {
                self.record_key(&mut KeyEffects { keyspace, feeds, key, now_ms, level }, reply);
            });
        }
    }

    /// Records the command's effects for the readers.
    fn record_effects(&self, keyspace: &Keyspace, feeds: &mut Feeds, reply: &[u8]) {
        let has_failed = reply.starts_with(b"-");
        // A write without keys is a flush or a swap of databases.
        if !self.spec.has_keys() && !has_failed {
            let tag = if is_flush_by_key(self.args) { Tag::ShardFlush } else { Tag::Databases };
            return feeds.push_args(tag, self.args);
        }
        // The command has changed nothing, so its expired keys and fields are still stored here.
        // This takes back the removals that `add_key` has recorded for them.
        if feeds.touched.is_empty() {
            return feeds.truncate(self.start);
        }
        if self.spec.effect == Effect::Reported {
            return;
        }
        match self.shortcut {
            Some(Shortcut::Set) if !self.has_lent_key => {
                return feeds.push_args(Tag::Command, self.args);
            }
            // The command has recorded itself, or the key is another shard's.
            Some(_) => return,
            None => {}
        }
        if feeds.has_backlog() && self.spec.effect == Effect::Producers {
            if !has_failed && !self.has_lent_key {
                feeds.push_args(Tag::StreamState, self.args);
            }
            return;
        }
        // With a lent key, the command itself would repeat the other shard's part too.
        if self.spec.effect == Effect::Command && !self.has_lent_key {
            // A failed command has at most purged what had expired.
            if !has_failed {
                feeds.push_args(Tag::Command, self.args);
            }
            if let [one, other] = &self.keys[..] {
                let key = if one.arg_index > other.arg_index { one } else { other };
                KeyEffects { keyspace, feeds, key, now_ms: self.now_ms, level: self.level }
                    .repeat_field_expiry();
            }
            return;
        }
        for key in &self.keys {
            if key.is_touched(keyspace, feeds) {
                self.record_key(
                    &mut KeyEffects {
                        keyspace,
                        feeds,
                        key,
                        now_ms: self.now_ms,
                        level: self.level,
                    },
                    reply,
                );
            }
        }
    }

    /// Records the change of one key, without naming any other key.
    fn record_key(&self, effects: &mut KeyEffects<'_>, reply: &[u8]) {
        let key = effects.key;
        let Some(new) = effects.keyspace.find(key.at, key.name, self.now_ms) else {
            return effects.push(b"DEL", &[]);
        };
        match (self.spec.effect, key.old.as_ref().map(Owned::as_value)) {
            (Effect::Expiry, _) if new.expires_at_ms.is_none() => effects.push(b"PERSIST", &[]),
            (Effect::Expiry, _) => effects.expiry(new),
            (Effect::Fields, Some(old)) => effects.fields([old, new.value], self.args),
            (Effect::Ranks, Some(old)) => effects.ranks([old, new.value]),
            (Effect::Stream | Effect::Append | Effect::Producers, Some(old)) => {
                effects.stream([old, new.value]);
            }
            (Effect::ListEnds, _) => self.list_ends(effects, list_len(new.value), reply),
            (Effect::MovedMember, _) => {
                let name = if key.arg_index == 1 { b"SREM" } else { b"SADD" };
                effects.push(name, self.args.get(3).as_slice());
            }
            (Effect::PoppedMembers, _) => effects.with_reply(b"SREM", reply),
            // No cheaper form exists, or the key had no old value to compare with.
            _ => effects.value(new),
        }
    }

    /// Records a pop or a move between lists as a plain push or pop.
    fn list_ends(&self, effects: &mut KeyEffects<'_>, len: usize, reply: &[u8]) {
        let event = match self.spec.events {
            Events::ByArguments(of) | Events::Transfer(of) => of(self.args, effects.key.arg_index),
            Events::Each(event) => event,
            _ => return,
        };
        match event {
            Event::Change(push) => effects.with_reply(push.as_bytes(), reply),
            Event::Shrink(pop) => {
                // A move within one list keeps its length.
                let count = effects.key.old_len.saturating_sub(len).max(1);
                effects.push(pop.as_bytes(), &[count.to_string().as_bytes()]);
            }
            Event::Removal(_) | Event::SetWithExpiry => {}
        }
    }
}

impl ShardState {
    pub(super) fn functions_version(&self) -> u64 {
        self.metadata.as_ref().map_or(0, |metadata| metadata.version(MetadataKind::Functions))
    }

    /// Records all function libraries, which replace the reader's.
    #[cold]
    pub(super) fn record_functions(&mut self) {
        let Some(feeds) = self.keyspace.feeds_mut() else { return };
        feeds.push(Tag::Command, 0, &[b"FUNCTION", b"FLUSH"]);
        for code in self.metadata.as_deref().into_iter().flat_map(library_codes) {
            feeds.push(Tag::Command, 0, &[b"FUNCTION", b"LOAD", code]);
        }
    }
}

impl NamedKey<'_> {
    fn is_touched(&self, keyspace: &Keyspace, feeds: &Feeds) -> bool {
        feeds.touched.binary_search(&(self.at, keyspace.hasher().hash(self.name))).is_ok()
    }
}

impl KeyEffects<'_> {
    /// Adds a command whose first argument is the key.
    fn push(&mut self, name: &[u8], rest: &[&[u8]]) {
        let words = [name, self.key.name].into_iter().chain(rest.iter().copied());
        self.feeds.push_words(Tag::Command, self.key.database, words);
    }

    /// Adds commands whose arguments are the texts of a reply.
    fn with_reply(&mut self, name: &[u8], reply: &[u8]) {
        let texts = match parse_value(reply) {
            Ok(Some((Reply::Array(all) | Reply::Set(all), _))) => all,
            Ok(Some((one, _))) => vec![one],
            _ => Vec::new(),
        };
        for texts in texts.chunks(MEMBERS_MAX) {
            self.push(name, &texts.iter().filter_map(Reply::as_bytes).collect::<Vec<_>>());
        }
    }

    /// Replaces the key with its whole new value.
    fn value(&mut self, new: Entry<'_>) {
        // The feeds would drop these effects. No budget counts the copies, and a script can change
        // a long JSON document millions of times.
        if !self.feeds.is_within_limits() {
            return;
        }
        // A flat string is one `SET` at any length, as it was in older entries.
        if let Some(string) = StringView::of(new.value)
            && (matches!(string, StringView::Flat(_)) || string.len() <= STRING_BYTES_PER_COMMAND)
        {
            let text = &*string.contiguous();
            return match new.expires_at_ms.map(|at_ms| self.time(at_ms)) {
                Some(at) => self.push(b"SET", &[text, b"PXAT", &at]),
                None => self.push(b"SET", &[text]),
            };
        }
        self.push(b"DEL", &[]);
        if let Some(stream) = stream_of(new.value) {
            // Servers disagree on the format of some entries.
            let mut groups = stream.without_entries();
            if Gate::ExactStreamEffects.is_open(self.level) {
                groups = groups.without_later_state();
            }
            let groups = Box::new(groups).into();
            self.restore(Value::Large(&groups));
            self.stream([Value::Large(&groups), new.value]);
        } else {
            let NamedKey { database, name, .. } = *self.key;
            new.value
                .adding_commands(name, &mut |words| self.feeds.push(Tag::Command, database, words));
            for (at_ms, field) in expiries(new.value) {
                self.field_expiry(&field, at_ms);
            }
        }
        self.expiry(new);
    }

    /// Only `RESTORE` keeps the pending entries that were deleted from a stream.
    fn restore(&mut self, stream: Value<'_>) {
        let keyspace = self.keyspace;
        let mut payload = Vec::new();
        let wall_ms = |at_ms: u64| at_ms.saturating_sub(keyspace.ahead_ms);
        let mut serializer =
            Serializer::unlimited(Server::Redis7, keyspace.hasher(), self.now_ms, &wall_ms);
        let version =
            serializer.write(self.key.name, stream, &mut payload).expect("there is no limit");
        append_footer(&mut payload, version);
        // A time to live of 0 means none. The caller adds the key's expiry.
        self.push(b"RESTORE", &[b"0", &payload]);
        self.losses(serializer.losses);
    }

    fn expiry(&mut self, new: Entry<'_>) {
        if let Some(at_ms) = new.expires_at_ms {
            self.push(b"PEXPIREAT", &[&self.time(at_ms)]);
        }
    }

    fn field_expiry(&mut self, field: &[u8], at_ms: u64) {
        let words = [b"HPEXPIREAT", self.key.name, &self.time(at_ms), b"FIELDS", b"1", field];
        self.feeds.push(Tag::FieldExpiry, self.key.database, &words);
    }

    /// Repeats one field's expiry of a renamed or copied hash. A reader whose server lacks expiring
    /// fields then warns of that loss under the new name too.
    fn repeat_field_expiry(&mut self) {
        let Some(new) = self.keyspace.find(self.key.at, self.key.name, self.now_ms) else { return };
        each_expiry(new.value, &mut |at_ms, field| {
            self.field_expiry(field, at_ms);
            false
        });
    }

    /// Records the fields that differ between the old and the new hash. Treats every argument as a
    /// field: an option or a value names no field that differs.
    fn fields(&mut self, values: [Value<'_>; 2], args: Args<'_>) {
        let hashes = values.map(|value| Hash::of(self.keyspace.hasher(), value, self.now_ms));
        for field in args.iter().skip(2) {
            match hashes.map(|hash| Some((hash?.get(field)?[1], hash?.expires_at_ms(field)))) {
                [old, new] if old == new => {}
                [_, None] => self.push(b"HDEL", &[field]),
                [_, Some((value, expiry))] => {
                    // The value is sent even if only the expiry differs: a replica of Redis 8
                    // ignores a field that has expired by its own clock.
                    self.push(b"HSET", &[field, value.text(&mut [0; 20])]);
                    if let Some(at_ms) = expiry {
                        self.field_expiry(field, at_ms);
                    }
                }
            }
        }
    }

    /// Records the removal of adjacent members of a sorted set. Bisection finds the first one.
    fn ranks(&mut self, values: [Value<'_>; 2]) {
        let sets = values.map(|value| SortedSet::of(self.keyspace.hasher(), value));
        let [Some(old), Some(new)] = sets else { return };
        // The number of removed members after the first one. If none was removed, there is no
        // effect.
        let Some(further) = old.len().checked_sub(new.len() + 1) else { return };
        let mut first = 0;
        let mut end = new.len();
        while first < end {
            let middle = usize::midpoint(first, end);
            if old.entries(middle).next() == new.entries(middle).next() {
                first = middle + 1;
            } else {
                end = middle;
            }
        }
        let [first, last] = [first, first + further].map(|rank| rank.to_string());
        self.push(b"ZREMRANGEBYRANK", &[first.as_bytes(), last.as_bytes()]);
    }

    /// Records the commands that turn the old stream into the new one.
    fn stream(&mut self, values: [Value<'_>; 2]) {
        let [Some(old), Some(new)] = values.map(stream_of) else { return };
        let wall_ms = |at_ms: u64| at_ms.saturating_sub(self.keyspace.ahead_ms);
        let NamedKey { database, name, .. } = *self.key;
        let emit = &mut |words: &[&[u8]]| self.feeds.push(Tag::Command, database, words);
        let loss = new.changes_since(old, name, self.level, &wall_ms, emit);
        if Gate::ExactStreamEffects.is_open(self.level) {
            let emit = &mut |words: &[&[u8]]| self.feeds.push(Tag::StreamState, database, words);
            new.state_changes_since(old, name, &wall_ms, emit);
        }
        self.losses(loss);
    }

    /// Records the *losses*, the properties of a value that the effects can't express, so that the
    /// reader can warn.
    fn losses(&mut self, losses: impl IntoIterator<Item = Loss>) {
        for loss in losses {
            let words = [self.key.name, loss.description().as_bytes()];
            self.feeds.push(Tag::Loss, self.key.database, &words);
        }
    }

    /// A time of the shard's clock as the argument for a time of day.
    fn time(&self, at_ms: u64) -> Vec<u8> {
        at_ms.saturating_sub(self.keyspace.ahead_ms).max(1).to_string().into_bytes()
    }
}

fn list_len(value: Value<'_>) -> usize {
    rows_of(value).map_or(0, Rows::len)
}

fn shortcut_of(spec: &Spec, args: Args<'_>) -> Option<Shortcut> {
    if args.plain_set().is_some() {
        Some(Shortcut::Set)
    } else if spec.effect == Effect::Append && trims_oldest_only(args) {
        Some(Shortcut::Append)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::FeedTerms;
    use crate::scope::SlotSet;
    use crate::values::{Kind, Large};

    #[test]
    fn value_is_not_read_once_the_entry_is_above_the_limit_of_all_feeds() {
        let mut keyspace = Keyspace::new(1);
        let terms = FeedTerms { id: b"a", bytes_max: 100, now_ms: 1, owned: SlotSet::all() };
        keyspace.open_feed(terms, 1);
        let at = keyspace.table(slot_of(b"k"), 0);
        let key = NamedKey { arg_index: 1, database: 0, at, name: b"k", old: None, old_len: 0 };
        // Any read of a document without pieces panics.
        let unreadable = Large::new(Kind::Json);
        let new = Entry { value: Value::Large(&unreadable), expires_at_ms: None };

        let mut full_len = 0;
        keyspace.with_feeds(|keyspace, feeds| {
            feeds.push(Tag::Command, 0, &[&[7; 1_000]]);
            full_len = feeds.len();
            KeyEffects { keyspace, feeds, key: &key, now_ms: 1, level: 0 }.value(new);
        });
        assert_eq!(keyspace.feeds().map(Feeds::len), Some(full_len));
    }
}
