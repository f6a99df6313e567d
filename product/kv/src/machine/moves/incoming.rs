//! The receiver's copy of the keys that move to it from the sender (P14).
//!
//! The copy is a keyspace of its own, which no client, count, event or expiry sees. The sender's
//! pages fill the copy; [`crate::moves`] has their format. The last page, read while both shards
//! are locked, ends with the number and the digest of the sender's keys. A copy with the same sums
//! is *verified*, and only such a copy may be committed.
//!
//! The copy keeps the sender's clock until the commit, so that the digests can be equal. Each
//! shard's clock is ahead of the wall clock by an offset of its own, so the commit converts all
//! times.
//!
//! Each page of a sender that pauses the expiry of some keys begins with their selection (P31). The
//! copy replays commands under that pause, and the receiver adopts the pause of the last page.
//!
//! The pieces are the replicated state, and a restored replica builds the copy from them again.

use std::sync::Arc;

use flotilla_resp::parse_value;
use flotilla_shard::sharding::from_json;
use flotilla_shard::{SLOTS, slot_of};

use crate::args::{Args, ArgsBuf};
use crate::feed::{Tag, take_item};
use crate::hashing::chain;
use crate::keyspace::{BEFORE_ANY_EXPIRY_MS, DATABASES, Keyspace, MovingWatch};
use crate::level::Gate;
use crate::machine::FREED_PER_ENTRY;
use crate::metadata::Metadata;
use crate::moves::from_word;
use crate::scope::{Scope, SlotSet};
use crate::selection::Selection;
use crate::snapshot::KeyLoader;
use crate::state::ShardState;
use crate::transactions::ReplayContext;
use crate::values::Kind;
use crate::values::hash::expiries;

/// The copy, and the pieces that it was built from.
#[derive(Debug)]
pub(super) struct Incoming {
    pieces: Vec<Arc<[u8]>>,
    /// A hash of the pieces, for the state hash.
    digest: u64,
    state: ShardState,
    /// Decodes keys, of which one may span several pieces.
    loader: KeyLoader,
    /// The sender's clock and its offset, both in milliseconds, while the copy has the sums of the
    /// locked sender. `None` means that the copy is not verified.
    verified_at: Option<(u64, u64)>,
    /// The intact watches of the moving keys, from the last page.
    watches: Vec<MovingWatch>,
    /// Whether the locked sender has a backlog, so that the receiver needs one too.
    pub(super) has_readers: bool,
}

impl Incoming {
    /// The bytes of the pieces and of their keys.
    pub(super) fn memory(&self) -> u64 {
        self.state.keyspace.memory() + self.pieces.iter().map(|it| it.len() as u64).sum::<u64>()
    }

    pub(super) fn new(hash_seed: u64) -> Self {
        let mut state = ShardState::new(hash_seed);
        let loader = KeyLoader::new(hash_seed);
        state.set_level(Gate::KeyMoves.level());
        Self {
            pieces: Vec::new(),
            digest: 0,
            state,
            loader,
            verified_at: None,
            watches: Vec::new(),
            has_readers: false,
        }
    }

    /// Applies the next piece. Returns false if it is malformed, or has other sums than the copy.
    pub(super) fn add(&mut self, mut items: &[u8]) -> bool {
        // A refused piece is kept too: it may have changed the copy, and a restore must repeat
        // that.
        self.digest = chain(self.digest, items);
        self.pieces.push(items.into());
        self.state.keyspace.free(FREED_PER_ENTRY);
        self.take_pause();
        std::iter::from_fn(|| take_item(&mut items))
            .all(|(tag, words)| self.apply(tag, words).is_some())
    }

    /// Takes the records by which the sender paused expiry at the last piece.
    pub(super) fn take_pause(&mut self) -> Option<Box<Metadata>> {
        self.state.metadata.take()
    }

    /// Adds the keys and their watches to the shard. Panics unless the copy is verified.
    pub(super) fn commit_into(mut self, keyspace: &mut Keyspace, now_ms: u64) {
        let watches = std::mem::take(&mut self.watches);
        keyspace.adopt(self.into_keys(now_ms, keyspace.ahead_ms), watches, now_ms);
    }

    /// The keys, with their times on the receiver's clock. A key or field that had expired at the
    /// sender has expired there too, even if that clock is behind.
    fn into_keys(mut self, now_ms: u64, ahead_ms: u64) -> Keyspace {
        let (sent_ms, sent_ahead_ms) = self.verified_at.expect("only a verified copy is adopted");
        // The time on the receiver's clock; `None` if that is the same. A stored 0 would mean
        // never.
        let convert = |at_ms: u64| {
            let shifted = at_ms.saturating_add(ahead_ms).saturating_sub(sent_ahead_ms).max(1);
            Some(if at_ms <= sent_ms { shifted.min(now_ms) } else { shifted })
                .filter(|it| *it != at_ms)
        };
        let is_shifted = ahead_ms != sent_ahead_ms;
        if is_shifted {
            self.shift_streams(sent_ahead_ms, ahead_ms);
        } else if self.state.keyspace.next_expiry_ms().is_none_or(|at_ms| at_ms > sent_ms) {
            // The offsets are equal and nothing has expired, so no time changes.
            return self.state.keyspace;
        }
        // `HPEXPIREAT` adds the offset to its argument, and the times below have theirs already.
        self.state.keyspace.ahead_ms = 0;
        let is_due = |due_ms| is_shifted || due_ms <= sent_ms;
        for (database, key) in self.state.keyspace.keys_where(|it| it.due_ms().is_some_and(is_due))
        {
            let at = self.state.keyspace.table(slot_of(&key), database);
            let Some(entry) = self.state.keyspace.find(at, &key, BEFORE_ANY_EXPIRY_MS) else {
                continue;
            };
            let of_key = entry.expires_at_ms;
            let of_fields = expiries(entry.value);
            for (at_ms, field) in of_fields {
                if let Some(at_ms) = convert(at_ms).map(|it| it.to_string()) {
                    self.run(
                        database,
                        &[b"HPEXPIREAT", &key, at_ms.as_bytes(), b"FIELDS", b"1", &field],
                    );
                }
            }
            if let Some(at_ms) = of_key.and_then(convert) {
                self.state.keyspace.set_expiry(at, &key, Some(at_ms), BEFORE_ANY_EXPIRY_MS);
            }
        }
        self.state.keyspace
    }

    /// Leaves the keys to the shard, which frees them over time.
    pub(super) fn discard_into(self, keyspace: &mut Keyspace) {
        keyspace.discard(self.state.keyspace);
    }

    pub(super) fn is_verified(&self) -> bool {
        self.verified_at.is_some()
    }

    pub(super) fn pieces(&self) -> &[Arc<[u8]>] {
        &self.pieces
    }

    /// A hash of the pieces.
    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    /// The number of keys.
    pub(super) fn len(&self) -> usize {
        self.state.keyspace.len() as usize
    }

    /// Applies one item of a piece; `None` if the item is malformed, or its sums differ.
    fn apply(&mut self, tag: Tag, words: Args<'_>) -> Option<()> {
        let keyspace = &mut self.state.keyspace;
        let first = words.get(0)?;
        // Any item after the sums may change the copy.
        self.verified_at = None;
        match tag {
            Tag::File => self.loader.load(first, keyspace).ok()?,
            Tag::Command => _ = self.write(words.get(1)?, words, BEFORE_ANY_EXPIRY_MS),
            Tag::Settings => {
                let selection = Selection::from_bytes(first)?;
                self.state.metadata = Some(Box::new(Metadata::pausing(&selection)));
            }
            Tag::Databases => keyspace.clear_database(words.database()),
            // A change of a large value runs again with the sender's time, seed and level. An item
            // without a command stands for a purge of expired fields.
            Tag::Replay => {
                let [now_ms, ahead_ms, index, draws] = from_word(words.get(1)?)?;
                if let Ok(command) = Args::parse(words.get(2)?) {
                    if let Some(&[level]) = words.get(3) {
                        self.state.set_level(level);
                    }
                    self.state.switch_to(ReplayContext { now_ms, seed: (index, draws), ahead_ms });
                    self.write(first, command, now_ms);
                } else {
                    keyspace.purge_fields(
                        keyspace.table(slot_of(first), words.database()),
                        first,
                        now_ms,
                    );
                }
            }
            // The end of the last page, with the sender's sums.
            _ => {
                let [count, digest, now_ms, ahead_ms] = from_word(first)?;
                // A sender with a backlog adds a third word (`reads.rs`).
                self.has_readers = words.len() > 2;
                // A watch that is malformed or out of range is dropped, and then counts as broken.
                self.watches = words.get(1).and_then(from_json).unwrap_or_default();
                self.watches
                    .retain(|(_, slot, database, ..)| slot.0 < SLOTS && *database < DATABASES);
                let is_equal = (count, digest) == (keyspace.len(), keyspace.digest());
                if !is_equal {
                    return None;
                }
                self.verified_at = Some((now_ms, ahead_ms));
            }
        }
        Some(())
    }

    /// Converts the times of a stream's deliveries and consumers to the receiver's clock. `DUMP`
    /// writes them as times of day, so a `DUMP` under the sender's offset and a `RESTORE` under the
    /// receiver's convert them. A stream above the limit of `DUMP` keeps its times, so its idle
    /// times are off by the offsets' difference.
    fn shift_streams(&mut self, from_ahead_ms: u64, to_ahead_ms: u64) {
        let streams = self.state.keyspace.keys_where(|it| it.value.kind() == Some(Kind::Stream));
        for (database, key) in streams {
            let at = self.state.keyspace.table(slot_of(&key), database);
            let expires_at_ms = self
                .state
                .keyspace
                .find(at, &key, BEFORE_ANY_EXPIRY_MS)
                .and_then(|it| it.expires_at_ms);
            self.state.keyspace.ahead_ms = from_ahead_ms;
            let dumped = parse_value(&self.run(database, &[b"DUMP", &key])).ok().flatten();
            let Some(payload) = dumped.as_ref().and_then(|(it, _)| it.as_bytes()) else { continue };
            self.state.keyspace.ahead_ms = to_ahead_ms;
            self.run(database, &[b"RESTORE", &key, b"0", payload, b"REPLACE"]);
            self.state.keyspace.set_expiry(at, &key, expires_at_ms, BEFORE_ANY_EXPIRY_MS);
        }
    }

    /// Executes a command whose key comes first, at a time when nothing has expired.
    fn run(&mut self, database: u8, words: &[&[u8]]) -> Vec<u8> {
        let mut args = ArgsBuf::from_slices(words);
        args.set_database(database);
        self.write(words[1], args.as_args(), BEFORE_ANY_EXPIRY_MS)
    }

    fn write(&mut self, key: &[u8], args: Args<'_>, now_ms: u64) -> Vec<u8> {
        let slot = Some(slot_of(key));
        let mut reply = Vec::new();
        let scope = Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: SlotSet::all() };
        self.state.write(&scope, args, &mut reply);
        reply
    }
}
