//! One search index of a replica, with its build, and the limits under which a document enters.
//!
//! A build walks over all keys, in steps between entries. The cursor is the place that the walk has
//! reached. A changed key behind the cursor is read at once. One ahead of the cursor is ignored,
//! since the walk will find its latest value. [`super`] calls these methods; nothing here is
//! replicated.
//!
//! A document that does not fit into the node's memory, its *room*, leaves the index. The index
//! then has a build again, and answers no search until that key is read. So an index without a
//! build never lacks a document silently.

use std::collections::BTreeSet;

use flotilla_search::{Definition, Document, Excess, Index, Rules};
use flotilla_shard::SLOTS;

use super::{Room, WORK_PER_ELEMENT};
use crate::keyspace::{BuildCursor, DirtyKeys, Keyspace};
use crate::rare::Limit;

/// A document that takes at most this much memory enters without room, and leaves if its index has
/// grown. So a full node still indexes the documents that shrink.
const TRIED_BYTES_MAX: u64 = 4 << 20;
/// A document that did not fit is tried again once the room has grown by a sixteenth. Without that
/// margin, a full node would repeat the failed work at each call.
const RETRY_PARTS: u64 = 16;

/// An index, with its name in `FT.CREATE`.
#[derive(Debug)]
pub(super) struct LocalIndex {
    pub(super) name: Vec<u8>,
    pub(super) index: Index,
    /// `None` once the index has read all keys.
    pub(super) build: Option<Build>,
}

/// The progress of a walk over all keys. The index holds no key that lies ahead of the cursor.
#[derive(Debug, Default)]
pub(super) struct Build {
    cursor: BuildCursor,
    /// The keys behind the cursor that the index lacks: those of the last table, and those that
    /// did not fit into the memory.
    pub(super) unread: BTreeSet<Vec<u8>>,
    /// The build pauses with less room, bytes.
    room_bytes_min: u64,
    /// Whether this replica has had no earlier index of that name.
    pub(super) is_first: bool,
    /// The complete index from before an `FT.ALTER`, which stays current and answers meanwhile.
    pub(super) predecessor: Option<Index>,
}

/// The reading of one key's value into indexes, within limits.
pub(super) struct Reading<'a> {
    pub(super) key: &'a [u8],
    pub(super) document: Option<Document<'a>>,
    /// The work that is left for this key.
    pub(super) work_left: u64,
    pub(super) room: &'a mut Room,
}

impl LocalIndex {
    pub(super) fn new(
        name: Vec<u8>,
        definition: &Definition,
        rules: Rules,
        keyspace: &Keyspace,
        build: Build,
    ) -> Self {
        let mut index = Index::new(definition.clone(), keyspace.hash_seed());
        index.set_rules(rules);
        if Limit::VectorScans.of(false, true) {
            index.use_tiny_vector_blocks();
        }
        Self { name, index, build: Some(build) }
    }

    /// Changes the rules of the index and its predecessor, and marks the keys that may enter now.
    pub(super) fn set_rules(&mut self, rules: Rules, dirty: &mut DirtyKeys) {
        let predecessor = self.build.as_mut().and_then(|build| build.predecessor.as_mut());
        for index in predecessor.into_iter().chain([&mut self.index]) {
            index.set_rules(rules);
            for key in index.failed_keys() {
                dirty.mark(key);
            }
        }
    }

    /// Whether a definition differs from that of the index only in its synonyms.
    pub(super) fn lacks_only_synonyms_of(&self, definition: &Definition) -> bool {
        let own = self.index.definition();
        own.has_words_of(definition) && own.synonyms() != definition.synonyms()
    }

    /// The same index and build, with the synonyms of `definition`.
    pub(super) fn redefined(mut self, definition: &Definition) -> Self {
        self.index.redefine(definition);
        if let Some(build) = &mut self.build {
            // Under its earlier number, another replica may have answered from the whole index.
            build.is_first = false;
            if let Some(predecessor) = &mut build.predecessor {
                let synonyms = definition.synonyms().clone();
                predecessor.redefine(&predecessor.definition().with_synonyms(synonyms));
            }
        }
        self
    }

    /// Takes over a changed key at this place. A document that does not fit into the memory is left
    /// to a build. Fails if the work might be too much. An index that is given up goes to
    /// `dropped`, to be freed in steps.
    pub(super) fn read_change(
        &mut self,
        reading: &mut Reading<'_>,
        place: BuildCursor,
        dropped: &mut Vec<(Index, u32)>,
    ) -> Result<(), Excess> {
        if let Some(build) = &mut self.build {
            match build.predecessor.as_mut().map(|index| reading.put_into(index)) {
                // Without this document, the predecessor would give wrong answers.
                Some(Err(Excess::Memory)) => build.drop_predecessor(dropped),
                Some(result) => result?,
                None => {}
            }
            if place >= build.cursor {
                return Ok(());
            }
        }
        self.read(reading)
    }

    /// Takes over a key behind the cursor. Fails if the work might be too much.
    pub(super) fn read(&mut self, reading: &mut Reading<'_>) -> Result<(), Excess> {
        match reading.put_into(&mut self.index) {
            Ok(()) => {
                if let Some(build) = &mut self.build
                    && build.unread.remove(reading.key)
                {
                    // A key that was missing has fitted, so the build may try the next one.
                    build.room_bytes_min = 0;
                }
            }
            Err(Excess::Memory) => {
                let after_walk = || Build { cursor: BuildCursor::END, ..Build::default() };
                let build = self.build.get_or_insert_with(after_walk);
                build.unread.insert(reading.key.to_vec());
                let room_bytes = reading.room.bytes;
                build.room_bytes_min = room_bytes.saturating_add(room_bytes / RETRY_PARTS + 1);
            }
            Err(Excess::Work) => return Err(Excess::Work),
        }
        Ok(())
    }

    /// Lists the covered keys of the next table, or ends the build. Returns the work.
    pub(super) fn list_next_keys(
        &mut self,
        keyspace: &Keyspace,
        dropped: &mut Vec<(Index, u32)>,
    ) -> u64 {
        let Some(build) = &mut self.build else { return 0 };
        let mut work = WORK_PER_ELEMENT;
        let next = keyspace.visit_next_table(build.cursor, &mut |key| {
            work += WORK_PER_ELEMENT;
            if self.index.definition().covers(key) {
                build.unread.insert(key.to_vec());
            }
        });
        if let Some(cursor) = next {
            build.cursor = cursor;
        } else {
            build.drop_predecessor(dropped);
            self.build = None;
        }
        work
    }

    /// Drops the predecessor of a paused build, if that memory would let the build end.
    pub(super) fn make_room(&mut self, dropped: &mut Vec<(Index, u32)>) {
        let Some(build) = &mut self.build else { return };
        let Some(predecessor) = &build.predecessor else { return };
        // The share of the keys that is read so far gives an estimate of the rest.
        let missing_bytes = self.index.bytes() as f64 * (1.0 / build.done() - 1.0);
        if !self.index.is_empty() && missing_bytes < predecessor.bytes() as f64 {
            build.drop_predecessor(dropped);
        }
    }

    /// The index and its predecessor.
    pub(super) fn into_indexes(self) -> impl Iterator<Item = Index> {
        self.build.and_then(|build| build.predecessor).into_iter().chain([self.index])
    }

    /// Whether the index or its predecessor must read a change of the key at this place.
    pub(super) fn needs_change(&self, key: &[u8], place: BuildCursor) -> bool {
        let is_due = |build: &Build| place < build.cursor || build.predecessor.is_some();
        self.build.as_ref().is_none_or(is_due) && self.index.definition().covers(key)
    }

    /// The memory of the index and its predecessor.
    pub(super) fn bytes(&self) -> usize {
        let predecessor = self.build.as_ref().and_then(|build| build.predecessor.as_ref());
        self.index.bytes() + predecessor.map_or(0, Index::bytes)
    }
}

impl Build {
    pub(super) fn new(is_first: bool, predecessor: Option<Index>) -> Self {
        Self { is_first, predecessor, ..Self::default() }
    }

    fn drop_predecessor(&mut self, dropped: &mut Vec<(Index, u32)>) {
        dropped.extend(self.predecessor.take().map(|index| (index, 0)));
    }

    /// The share of the keys that the walk has passed, by slots. It stays below 1 while the build
    /// lasts.
    pub(super) fn done(&self) -> f64 {
        f64::from(self.cursor.slot) / f64::from(SLOTS + 1)
    }

    /// Whether the build waits for memory.
    pub(super) fn is_paused(&self, room: Room) -> bool {
        !self.unread.is_empty() && (!room.may_build || room.bytes < self.room_bytes_min)
    }
}

impl Reading<'_> {
    /// Puts the document into an index, or removes the key if it has none, and takes the work and
    /// the memory from the limits. After an excess of work, the index is unchanged; after one of
    /// memory, it lacks the key.
    fn put_into(&mut self, index: &mut Index) -> Result<(), Excess> {
        // The work for a removal is set aside, since a document that does not fit must leave again.
        let removal_work = index.removal_work_max(self.key);
        let work_max = self.work_left.checked_sub(removal_work).ok_or(Excess::Work)?;
        let bytes_max = self.room.bytes.saturating_add(index.bytes() as u64);
        let tried_bytes = self.room.bytes.max(TRIED_BYTES_MAX).try_into().unwrap_or(usize::MAX);
        let put = match self.document {
            Some(document) => index.put_within(self.key, document, work_max, tried_bytes),
            None => Ok(index.remove(self.key)),
        };
        if put == Err(Excess::Work) {
            return Err(Excess::Work);
        }
        let fits = put.is_ok() && index.bytes() as u64 <= bytes_max;
        let work = put.unwrap_or(0) + if fits { 0 } else { index.remove(self.key) };
        self.work_left = self.work_left.saturating_sub(work);
        self.room.bytes = bytes_max.saturating_sub(index.bytes() as u64);
        if fits { Ok(()) } else { Err(Excess::Memory) }
    }
}
