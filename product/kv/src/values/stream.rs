//! Streams: entries ordered by id, and consumer groups.
//!
//! This file joins the parts of a stream, and keeps the totals over them. Commands read a
//! [`StreamTree`], and change it only through [`StreamEdit`].
//!
//! | part | holds |
//! |---|---|
//! | [`Entries`] | the entries, and the last id and counters that outlive them |
//! | [`Group`] | a consumer group: its position, its consumers and their pending entries |
//! | [`Progress`] | a summary of all groups |
//! | [`Idempotence`] | the messages that the producers of `XADD IDMP` have sent lately |
//!
//! A clone shares nearly everything, copy on write, so snapshots and the undo log can keep an old
//! state. Invariant: `groups_sums`, `groups_rows` and `progress` are the totals over `groups`.
//!
//! A stream is always a tree, and may be empty: its key exists until it is deleted explicitly.
//!
//! A snapshot stores a stream as these rows, in this order; see [`Large::visit`]. A row is a 64-bit
//! *word* and some elements. Every row except an entry begins with an integer tag.
//! `stream/record.rs` explains shapes.
//!
//! | tag | word | elements after the tag |
//! |---|---|---|
//! | 0 | 0 | the stream's metadata ([`Head`]) |
//! | 1 | position of a shape, from 0 on | names of fields ([`record`]) |
//! | none | time part of an entry's id | the id's sequence part, the entry's fields |
//! | 2 | 0 | name of a group, its last id, entries read, next consumer, 1 if indexed by time |
//! | 3 | number of a consumer of that group | its name, its times |
//! | 4 | time part of a pending entry's id in that group | the sequence part, the delivery |
//! | 5 | 0 | an empty text, the window and counters of [`Idempotence`] |
//! | 6 | 0 | the key of a record, the id of its entry |
//!
//! Tags 5 and 6, the flag for the index by time, and pending entries without a consumer exist from
//! feature level 2 on.

mod changes;
mod commands;
mod content;
mod encode;
mod entries;
mod group;
mod groups;
mod id;
mod idempotence;
mod index;
mod progress;
mod reads;
mod record;
mod state;
mod summed;

pub(crate) use changes::OWNER_OF_RELEASED;
pub(crate) use content::StreamContent;
pub(super) use encode::StreamEncoder;
pub(crate) use entries::{Entries, Head, Measured};
pub(crate) use group::{Consumer, Delivery, Group};
use groups::Groups;
pub(crate) use id::StreamId;
pub(crate) use idempotence::{Idempotence, Message, Window};
pub(crate) use progress::Progress;
pub(crate) use reads::ReadCounter;
pub(crate) use record::Fields;
pub use state::StreamStateEffect;
pub(crate) use state::{set_messages, set_record};

use super::element::Element;
use super::tree::Tree;
use super::{Collection, Form, Kind, Large, Sums, Value};
use crate::hashing::KeyHasher;

/// Approximate bytes of memory of an empty stream.
const STREAM_BYTES: u64 = 400;

/// The tags of the snapshot rows other than entries.
const HEAD: i64 = 0;
const SHAPE: i64 = 1;
const GROUP: i64 = 2;
const CONSUMER: i64 = 3;
const PENDING: i64 = 4;
const IDEMPOTENCE: i64 = 5;
const RECORD: i64 = 6;

/// The number of elements in a snapshot row that begins with this element. The rows from tag 2 on
/// have three.
pub(crate) fn row_width(first: Element<'_>) -> usize {
    if matches!(first, Element::Integer(GROUP..)) { 3 } else { 2 }
}

/// A stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamTree {
    /// Whether the head is present; the head is the first row when a snapshot is loaded.
    has_head: bool,
    pub(super) entries: Entries,
    groups: Groups,
    /// The memory and the digest of all groups.
    groups_sums: Sums,
    /// The number of their snapshot rows.
    groups_rows: usize,
    progress: Progress,
    /// `None` in place of an unused state, so that equal streams have equal rows and digests.
    idempotence: Option<Box<Idempotence>>,
}

/// Views a value as a stream; `None` for another type.
pub(crate) fn stream_of(value: Value<'_>) -> Option<&StreamTree> {
    match value {
        Value::Large(Large::Stream(stream)) => Some(stream),
        _ => None,
    }
}

/// A stream that is being changed.
#[derive(Debug)]
pub(crate) struct StreamEdit {
    stream: Box<StreamTree>,
    is_changed: bool,
    /// Removed parts, to be freed later.
    garbage: Vec<Large>,
}

impl StreamTree {
    /// The entries.
    pub(crate) fn entries(&self) -> &Entries {
        &self.entries
    }

    /// A consumer group.
    pub(crate) fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name)
    }

    /// The consumer groups by name.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, group))
    }

    /// The number of consumer groups.
    pub(crate) fn groups_len(&self) -> usize {
        self.groups.len()
    }

    /// The progress of all groups.
    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// The state of idempotent producers, unless that state is unused.
    pub(crate) fn idempotence(&self) -> Option<&Idempotence> {
        self.idempotence.as_deref()
    }

    /// Whether some group has this id pending, or has yet to read that far.
    pub(crate) fn refers_to(&self, id: StreamId) -> bool {
        self.groups().any(|(_, group)| group.last_id < id || group.delivery(id).is_some())
    }

    /// The ids among the first `count` entries that no group has pending. Walks the entries and the
    /// groups' pending entries side by side, without a search for each id.
    pub(crate) fn acknowledged(&self, count: usize) -> impl Iterator<Item = StreamId> {
        let first = self.entries.first_id().unwrap_or_default();
        // Without pending entries, no group need be visited.
        let visited = if count > 0 && self.progress.pending() > 0 { self.groups.len() } else { 0 };
        let groups = self.groups().take(visited).map(|(_, group)| group);
        let groups = groups.filter(|group| group.pending_len() > 0);
        let mut pending: Vec<_> = groups.map(|it| it.pending.keys_from(first).peekable()).collect();
        // Each group's cursor skips its ids below the key. Encoded ids have the order of the ids.
        let is_acknowledged = move |key: &_| {
            pending.iter_mut().all(|keys| {
                if keys.next_if_eq(key).is_some() {
                    return false;
                }
                while keys.next_if(|it| it < key).is_some() {}
                keys.next_if_eq(key).is_none()
            })
        };
        let keys = self.entries.records.keys_from(first).take(count).filter(is_acknowledged);
        keys.filter_map(|(ms, seq)| id::read(seq).map(|[seq]| StreamId { ms, seq }))
    }

    /// The totals over the whole stream.
    pub(super) fn sums(&self) -> Sums {
        let Sums { bytes, digest } = self.entries.sums();
        let groups = self.groups_sums;
        let bytes = STREAM_BYTES + bytes;
        let sums = Sums { bytes: bytes + groups.bytes, digest: digest.wrapping_add(groups.digest) };
        self.idempotence().map_or(sums, |it| sums.with(it.sums()))
    }

    /// Number of rows of a snapshot.
    pub(super) fn rows_len(&self) -> usize {
        let entries = self.entries.shapes.iter().count() + self.entries.len();
        let idempotence = self.idempotence().map_or(0, |it| 1 + it.len());
        usize::from(self.has_head) + entries + self.groups_rows + idempotence
    }

    /// Passes the snapshot rows from a position on to `visitor`, until `visitor` returns `false`.
    /// Returns whether all rows were passed.
    pub(super) fn visit(
        &self,
        mut position: usize,
        visitor: &mut dyn FnMut(u64, &[Element<'_>]) -> bool,
    ) -> bool {
        // The number of rows to skip in the next section, which has `len` rows. Each call uses up a
        // part of `position`, so there is one call for each section, in their order.
        let mut from = |len: usize| {
            let skipped = position.min(len);
            position -= skipped;
            skipped
        };
        let shapes = &self.entries.shapes;
        let entries = &self.entries;
        // A section of one row is visited if `from(1)` skips nothing.
        let head = [Element::Integer(HEAD), Element::Text(&entries.head().write())];
        if from(1) == 0 && !visitor(0, &head) {
            return false;
        }
        for (at, names) in shapes.iter().skip(from(shapes.iter().count())) {
            if !visitor(at as u64, &[Element::Integer(SHAPE), Element::Text(names)]) {
                return false;
            }
        }
        for (ms, entry) in entries.rows().entries(from(entries.len())) {
            if !visitor(ms, &entry) {
                return false;
            }
        }
        for (name, group) in self.groups() {
            if from(1) == 0 {
                let head = group.head();
                let row = [Element::Integer(GROUP), Element::Text(name), Element::Text(&head)];
                if !visitor(0, &row) {
                    return false;
                }
            }
            let consumers = group.consumer_rows();
            for (number, [name, times]) in consumers.entries(from(consumers.len())) {
                if !visitor(number, &[Element::Integer(CONSUMER), name, times]) {
                    return false;
                }
            }
            let pending = group.pending_rows();
            for (ms, [seq, delivery]) in pending.entries(from(pending.len())) {
                if !visitor(ms, &[Element::Integer(PENDING), seq, delivery]) {
                    return false;
                }
            }
        }
        let Some(idempotence) = self.idempotence() else { return true };
        if from(1) == 0 {
            let head = idempotence.head();
            let row = [Element::Integer(IDEMPOTENCE), Element::Text(b""), Element::Text(&head)];
            if !visitor(0, &row) {
                return false;
            }
        }
        let mut records = idempotence.rows().entries(from(idempotence.len()));
        records.all(|(_, [key, id])| visitor(0, &[Element::Integer(RECORD), key, id]))
    }

    /// Appends a row in the form that [`StreamTree::visit`] produces; `None` if the row is invalid
    /// or out of order.
    pub(super) fn push_loaded(&mut self, word: u64, row: &[Element<'_>]) -> Option<()> {
        // The order of the arms enforces that of the rows: the head first, and after the state of
        // the producers only their records.
        match *row {
            [Element::Integer(HEAD), Element::Text(head)] if !self.has_head && word == 0 => {
                self.entries.head = Head::read(head)?;
                self.has_head = true;
                Some(())
            }
            _ if !self.has_head => None,
            [Element::Integer(RECORD), Element::Text(key), Element::Text(id)] if word == 0 => {
                self.idempotence.as_mut()?.push_loaded(key, id)
            }
            _ if self.idempotence.is_some() => None,
            [Element::Integer(IDEMPOTENCE), Element::Text([]), Element::Text(head)]
                if word == 0 =>
            {
                self.idempotence = Some(Box::new(Idempotence::from_head(head)?));
                Some(())
            }
            [Element::Integer(SHAPE), Element::Text(names)] if self.entries.len() == 0 => {
                self.entries.shapes.push_loaded(word, names)
            }
            [Element::Text(seq), Element::Text(record)] if self.groups.len() == 0 => {
                self.entries.push_loaded(word, seq, record)
            }
            [Element::Integer(kind), Element::Text(name), Element::Text(about)] => {
                self.push_loaded_of_group(kind, word, name, about)
            }
            _ => None,
        }
    }

    /// Appends a group, or a consumer or a pending entry of the last group. `key` and `about` are
    /// the two texts of the row.
    fn push_loaded_of_group(
        &mut self,
        kind: i64,
        word: u64,
        key: &[u8],
        about: &[u8],
    ) -> Option<()> {
        if kind == GROUP {
            let is_after = self.groups.last_name().is_none_or(|last| **last < *key);
            if !is_after || word != 0 {
                return None;
            }
            let group = Group::from_head(about)?;
            self.groups_sums = self.groups_sums.with(group.sums(key));
            self.groups_rows += 1;
            self.progress.add(group.progress());
            self.groups.insert(key, group);
            return Some(());
        }
        let name = self.groups.last_name()?.clone();
        let group = self.groups.get_mut(&name)?;
        let before = group.sums(&name);
        let progress_before = group.progress();
        match kind {
            CONSUMER if group.pending_len() == 0 => group.push_loaded_consumer(word, key, about)?,
            PENDING => group.push_loaded_pending(word, key, about)?,
            _ => return None,
        }
        self.groups_sums = self.groups_sums.changed(before, group.sums(&name));
        self.groups_rows += 1;
        self.progress.replace(progress_before, group.progress());
        Some(())
    }

    /// The tree of the entries.
    pub(super) fn entries_tree_mut(&mut self) -> &mut Tree<2> {
        self.entries.tree_mut()
    }

    /// Frees one leaf; returns whether the rest may be dropped at once.
    pub(super) fn free_step(&mut self) -> bool {
        if !self.entries.free_step() || self.idempotence.as_mut().is_some_and(|it| !it.free_step())
        {
            return false;
        }
        self.groups.free_step()
    }
}

impl StreamEdit {
    /// A view of the current state.
    pub(crate) fn view(&self) -> &StreamTree {
        &self.stream
    }

    /// Appends an entry whose id is above all earlier ids.
    pub(crate) fn append<'a>(
        &mut self,
        id: StreamId,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
    ) {
        self.is_changed = true;
        self.stream.entries.append(id, fields);
    }

    /// Removes an entry; returns whether it existed.
    pub(crate) fn remove(&mut self, id: StreamId) -> bool {
        let existed = self.stream.entries.remove(id);
        self.is_changed |= existed;
        existed
    }

    /// Removes the first `count` entries. Scans these or the remaining ones, whichever are fewer.
    pub(crate) fn remove_front(&mut self, count: usize) {
        self.is_changed |= count > 0;
        if let Some(entries) = self.stream.entries.remove_front(count) {
            self.free_later(StreamTree { entries, ..StreamTree::default() });
        }
    }

    /// Keeps a measure of the first entries for later trims. The measure is a cache, so the stream
    /// does not count as changed.
    pub(crate) fn set_measured(&mut self, measured: Measured) {
        self.stream.entries.measured = measured;
    }

    /// Makes the edit count as a change, so that even a new stream without entries is stored.
    pub(crate) fn mark_changed(&mut self) {
        self.is_changed = true;
    }

    /// Sets the stream's metadata.
    pub(crate) fn set_head(&mut self, head: Head) {
        self.is_changed |= self.stream.entries.head != head;
        self.stream.entries.head = head;
    }

    /// Adds a group, or replaces the one of this name.
    pub(crate) fn put_group(&mut self, name: &[u8], group: Group) {
        self.remove_group(name);
        self.stream.groups_sums = self.stream.groups_sums.with(group.sums(name));
        self.stream.groups_rows += group.rows_len();
        self.stream.progress.add(group.progress());
        self.stream.groups.insert(name, group);
        self.is_changed = true;
    }

    /// Removes a group; returns whether it existed.
    pub(crate) fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some(group) = self.stream.groups.remove(name) else { return false };
        let sums = group.sums(name);
        self.stream.groups_sums = self.stream.groups_sums.changed(sums, Sums::default());
        self.stream.groups_rows -= group.rows_len();
        self.stream.progress.remove(group.progress());
        self.free_group_later(group);
        self.is_changed = true;
        true
    }

    /// Calls `change` with the entries and a group to edit. `None` if there is no such group.
    pub(crate) fn change_group<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&Entries, &mut Group) -> R,
    ) -> Option<R> {
        let StreamTree { entries, groups, groups_sums, groups_rows, progress, .. } =
            &mut *self.stream;
        let group = groups.get_mut(name)?;
        let sums_before = group.sums(name);
        let rows_before = group.rows_len();
        let progress_before = group.progress();
        let result = change(entries, group);
        progress.replace(progress_before, group.progress());
        let sums_after = group.sums(name);
        let rows_after = group.rows_len();
        *groups_sums = groups_sums.changed(sums_before, sums_after);
        *groups_rows = *groups_rows - rows_before + rows_after;
        // The digest covers the whole group, so it shows whether `change` has changed anything.
        self.is_changed |= sums_before != sums_after || rows_before != rows_after;
        Some(result)
    }

    /// Calls `change` with the entries and each group.
    pub(crate) fn change_groups(&mut self, mut change: impl FnMut(&Entries, &mut Group)) {
        let names: Vec<_> = self.stream.groups.iter().map(|(name, _)| name.clone()).collect();
        for name in names {
            self.change_group(&name, &mut change);
        }
    }

    /// Edits the state of idempotent producers.
    pub(crate) fn change_idempotence<R>(
        &mut self,
        change: impl FnOnce(&mut Idempotence) -> R,
    ) -> R {
        let before = self.stream.idempotence().map(Idempotence::sums);
        let result = change(self.stream.idempotence.get_or_insert_default());
        self.stream.idempotence.take_if(|it| it.is_unused());
        self.is_changed |= self.stream.idempotence().map(Idempotence::sums) != before;
        result
    }

    /// Sets the limits for the records of idempotent producers, and removes all records.
    pub(crate) fn set_window(&mut self, window: Window) {
        let old = self.change_idempotence(|it| {
            it.window = window;
            it.clear()
        });
        self.free_later(StreamTree { idempotence: Some(Box::new(old)), ..StreamTree::default() });
    }

    /// Removes a consumer of a group with its pending entries.
    pub(crate) fn remove_consumer(&mut self, group: &[u8], name: &[u8]) {
        let gone = self.change_group(group, |_, group| group.remove_consumer(name));
        gone.flatten().into_iter().for_each(|gone| self.free_group_later(gone));
    }

    /// Wraps a removed group in a stream of its own, since the free queue takes only whole values.
    fn free_group_later(&mut self, group: Group) {
        // The queue judges by the sums whether the value is large enough to wait.
        let groups_sums = group.sums(b"");
        let mut groups = Groups::default();
        groups.insert(b"", group);
        self.free_later(StreamTree { groups, groups_sums, ..StreamTree::default() });
    }

    fn free_later(&mut self, stream: StreamTree) {
        self.garbage.push(Box::new(stream).into());
    }
}

impl Collection for StreamEdit {
    const KIND: Kind = Kind::Stream;
    type Tree = Box<StreamTree>;

    fn open(_: &KeyHasher, form: Form<Self::Tree>) -> Self {
        let stream = match form {
            // A stream has no packed form. The keyspace passes an empty one for a new key.
            Form::Packed(_) => Box::new(StreamTree { has_head: true, ..StreamTree::default() }),
            Form::Tree(stream) => stream,
        };
        Self { stream, is_changed: false, garbage: Vec::new() }
    }

    fn close(self) -> (Form<Self::Tree>, bool) {
        (Form::Tree(self.stream), self.is_changed)
    }

    /// As in Redis, a stream without entries keeps its key.
    fn is_empty(&self) -> bool {
        false
    }

    fn take_garbage(&mut self) -> Vec<Large> {
        std::mem::take(&mut self.garbage)
    }
}

#[cfg(test)]
mod tests;
