//! Serializes a stream in the format of Redis: its nodes, its metadata, its consumer groups and its
//! producers.
//!
//! As in Redis, each radix tree node is a listpack of consecutive entries. `values/stream/group.rs`
//! explains released entries.
//!
//! Redis has five types for a stream, and each adds fields to the one before. Below, `type_index`
//! is the chosen type's position in [`TYPES`]. The serializer chooses the oldest type that holds
//! the stream's state. If the target server lacks that type, the serializer reports each [`Loss`].
//!
//! Servers disagree on the form of a text of two particular lengths (see `Server`). With
//! `guards_lengths`, such a *disputed* text gives its stream the latest type, so that an older
//! server refuses the stream and does not misread it.

use flotilla_rdb::write::{self, StreamNode};

use super::{Excess, Loss, Remainder, Serializer};
use crate::values::Element;
use crate::values::stream::{
    Consumer, Group, Head, Idempotence, OWNER_OF_RELEASED, ReadCounter, StreamId, StreamTree,
};

/// The types, oldest first, each with the format version that introduced it. They add in turn:
/// counters, the times at which consumers last received entries, producers, and released entries.
const TYPES: [(u8, u16); 5] = [(15, 9), (19, 10), (21, 11), (26, 13), (27, 14)];

/// The positions in [`TYPES`], each named after the type's addition.
const PLAIN: usize = 0;
const WITH_COUNTERS: usize = 1;
const WITH_ACTIVE_TIMES: usize = 2;
const WITH_PRODUCERS: usize = 3;
const WITH_RELEASES: usize = 4;

/// The length of an id in the binary form that names a node.
const ID_BYTES: u64 = 16;

impl Serializer<'_> {
    /// Writes the oldest type that loses nothing, or else the server's latest type. The nodes
    /// beyond `limit`, and all that follows them, are left to the remainder.
    pub(super) fn stream(
        &mut self,
        stream: &StreamTree,
        limit: usize,
        out: &mut Vec<u8>,
    ) -> Result<(u16, Remainder), Excess> {
        let entries = stream.entries();
        let start = out.len();
        let mut type_index = type_of(stream);
        // Only the type with active times can be too new here, for Redis 7.0.
        if TYPES[type_index].1 > self.server.version() {
            self.losses.push(Loss::ActiveTimes);
            type_index -= 1;
        }
        let has_released = stream.groups().any(|(_, group)| group.released_len() > 0);
        let has_producers = stream.idempotence().is_some();
        if !self.has_latest_streams {
            self.losses.extend(has_producers.then_some(Loss::Producers));
            self.losses.extend(has_released.then_some(Loss::Releases));
        } else if has_released || has_producers {
            type_index = if has_released { WITH_RELEASES } else { WITH_PRODUCERS };
        }
        // The type's byte is set below, since only the nodes show whether a text is disputed.
        out.push(0);
        let mut remainder = Remainder::default();
        let has_disputed_text = self.nodes(stream, &mut remainder.position, limit, out)?;
        let tail_start = out.len();
        if has_disputed_text {
            if self.guards_lengths && self.has_latest_streams {
                type_index = WITH_RELEASES;
            } else if self.guards_lengths || self.server.pads_lengths() {
                self.losses.push(Loss::Portability);
            }
        }
        let (kind, version) = TYPES[type_index];
        out[start] = kind;
        write::length(entries.len() as u64, out);
        let Head { last_id, max_deleted_id, entries_added } = entries.head();
        write_pair(last_id, out);
        if type_index >= WITH_COUNTERS {
            write_pair(entries.first_id().unwrap_or(StreamId::ZERO), out);
            write_pair(max_deleted_id, out);
            write::length(entries_added, out);
        }
        write::length(stream.groups_len() as u64, out);
        for (name, group) in stream.groups() {
            if group.pending_len() + group.consumers_len() > self.elements_max {
                return Err(Excess::Elements);
            }
            write::text(name, out);
            write_pair(group.last_id, out);
            if type_index >= WITH_COUNTERS {
                // Redis stores -1 for an unknown count.
                write::length(group.entries_read.unwrap_or(u64::MAX), out);
            }
            self.pending(group, type_index, out);
            if out.len() - start > self.bytes_max {
                return Err(Excess::Bytes);
            }
        }
        if type_index >= WITH_PRODUCERS {
            self.producers(stream.idempotence().unwrap_or(&Idempotence::default()), out)?;
        }
        if remainder.position < entries.len() {
            remainder.tail = out.split_off(tail_start);
        }
        Ok((version, remainder))
    }

    /// Writes a group's pending entries and its consumers, in the type at position `type_index`.
    fn pending(&self, group: &Group, type_index: usize, out: &mut Vec<u8>) {
        let wall_ms = self.wall_ms;
        write::length(group.pending_len() as u64, out);
        for (id, delivery) in group.pending(StreamId::ZERO) {
            write::id(id.into(), out);
            out.extend_from_slice(&delivery.delivered_ms().map_or(0, wall_ms).to_le_bytes());
            write::length(delivery.count, out);
        }
        let write_consumer = |name: &[u8], seen_ms: u64, active_ms: u64, out: &mut Vec<u8>| {
            write::text(name, out);
            out.extend_from_slice(&seen_ms.to_le_bytes());
            if type_index >= WITH_ACTIVE_TIMES {
                out.extend_from_slice(&active_ms.to_le_bytes());
            }
        };
        // In an older type, each pending entry needs a consumer. So the released entries get an
        // extra one, under a name that the group does not use.
        let needs_owner = type_index < WITH_RELEASES && group.released_len() > 0;
        write::length(group.consumers_len() as u64 + u64::from(needs_owner), out);
        for consumer in group.consumers() {
            let active_ms = consumer.active_ms.map_or(u64::MAX, wall_ms);
            write_consumer(consumer.name, wall_ms(consumer.seen_ms), active_ms, out);
            write::length(group.owned_len(consumer.number) as u64, out);
            group.owned(consumer.number, StreamId::ZERO).for_each(|it| write::id(it.0.into(), out));
        }
        if needs_owner {
            let mut name = OWNER_OF_RELEASED.to_vec();
            while group.consumer(&name).is_some() {
                name.push(b'+');
            }
            write_consumer(&name, 0, u64::MAX, out);
        }
        // The same list is the extra consumer's entries, or the latest type's released entries.
        if needs_owner || type_index >= WITH_RELEASES {
            write::length(group.released_len() as u64, out);
            group.released().for_each(|(id, _)| write::id(id.into(), out));
        }
    }

    /// Writes the limits, the records and the counters of `XADD IDMP`.
    fn producers(&self, state: &Idempotence, out: &mut Vec<u8>) -> Result<(), Excess> {
        if state.len() > self.elements_max {
            return Err(Excess::Elements);
        }
        write::length(state.window.seconds, out);
        write::length(state.window.records, out);
        write::length(state.producers().count() as u64, out);
        let mut records = state.records_from(0);
        for (producer, len) in state.producers() {
            write::text(producer, out);
            self.count(len, out)?;
            for (message, id) in records.by_ref().take(len) {
                write::text(message.name, out);
                write_pair(id, out);
                if out.len() > self.bytes_max {
                    return Err(Excess::Bytes);
                }
            }
        }
        write::length(state.added, out);
        write::length(state.duplicates, out);
        Ok(())
    }

    /// Writes the number of nodes, and the first nodes up to `limit`; `position` passes their
    /// entries. Returns whether servers disagree on the form of any entry.
    fn nodes(
        &self,
        stream: &StreamTree,
        position: &mut usize,
        limit: usize,
        out: &mut Vec<u8>,
    ) -> Result<bool, Excess> {
        if stream.entries().len() > self.elements_max {
            return Err(Excess::Elements);
        }
        let start = out.len();
        let mut count = 0;
        let mut bytes = 0;
        let mut is_disputed = false;
        for node in self.nodes_from(stream, 0) {
            count += 1;
            bytes += node.listpack.len();
            is_disputed |= node.is_disputed;
            if bytes > self.bytes_max {
                return Err(Excess::Bytes);
            }
            if out.len() < limit {
                node.write(out);
                *position += node.entries;
            }
        }
        // The number precedes the nodes, but is known only now.
        let mut length = Vec::new();
        write::length(count, &mut length);
        out.splice(start..start, length);
        Ok(is_disputed)
    }

    /// Writes whole nodes from the entry at `position` on, until `out` has `limit` bytes. Returns
    /// whether all nodes are written.
    pub(super) fn resume_nodes(
        &self,
        stream: &StreamTree,
        position: &mut usize,
        limit: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        let mut nodes = self.nodes_from(stream, *position);
        while out.len() < limit
            && let Some(node) = nodes.next()
        {
            node.write(out);
            *position += node.entries;
        }
        *position == stream.entries().len()
    }

    /// Encodes the nodes from the one that begins with the entry at `position`.
    fn nodes_from<'a>(
        &self,
        stream: &'a StreamTree,
        position: usize,
    ) -> impl Iterator<Item = EncodedNode> + use<'a> {
        let pads = self.server.pads_lengths();
        let mut rest = stream.entries().from(position);
        std::iter::from_fn(move || {
            let mut open: Option<StreamNode<'_>> = None;
            let mut entries = 0;
            while !open.as_ref().is_some_and(StreamNode::is_full)
                && let Some((id, fields)) = rest.next()
            {
                let fields = fields.map(|(name, value)| [name, value].map(element));
                // A node's first entry gives the node its field names.
                let names = || fields.clone().map(|[name, _]| name).collect();
                open.get_or_insert_with(|| StreamNode::new(id.into(), names(), pads))
                    .push(id.into(), fields);
                entries += 1;
            }
            let (first, listpack, is_disputed) = open?.finish();
            Some(EncodedNode { first, entries, listpack, is_disputed })
        })
    }
}

/// A node of consecutive entries.
struct EncodedNode {
    first: flotilla_rdb::StreamId,
    entries: usize,
    listpack: Vec<u8>,
    /// Whether servers disagree on the form of one of its texts.
    is_disputed: bool,
}

impl EncodedNode {
    fn write(&self, out: &mut Vec<u8>) {
        write::length(ID_BYTES, out);
        write::id(self.first, out);
        write::text(&self.listpack, out);
    }
}

fn write_pair(id: StreamId, out: &mut Vec<u8>) {
    write::length(id.ms, out);
    write::length(id.seq, out);
}

/// The oldest of the first three [`TYPES`] from which a reader derives the stream's counters and
/// times as they are, by its position.
fn type_of(stream: &StreamTree) -> usize {
    let entries = stream.entries();
    // The counter is used only for a stream without deleted entries, where all feature levels
    // agree.
    let head = entries.head();
    let reads = ReadCounter::of(entries, 0);
    let is_active_when_seen = |it: Consumer<'_>| it.active_ms == Some(it.seen_ms);
    if !stream.groups().all(|(_, group)| group.consumers().all(is_active_when_seen)) {
        return WITH_ACTIVE_TIMES;
    }
    // For an empty stream of the oldest type, Redis takes the highest id as the first id.
    let is_plain = entries.len() > 0
        && head.max_deleted_id == StreamId::ZERO
        && head.entries_added == entries.len() as u64
        && stream.groups().all(|(_, group)| group.entries_read == reads.up_to(group.last_id));
    if is_plain { PLAIN } else { WITH_COUNTERS }
}

fn element(element: Element<'_>) -> flotilla_rdb::Element<'_> {
    match element {
        Element::Text(text) => flotilla_rdb::Element::Text(text),
        Element::Integer(number) => flotilla_rdb::Element::Integer(number),
    }
}

impl From<StreamId> for flotilla_rdb::StreamId {
    fn from(StreamId { ms, seq }: StreamId) -> Self {
        Self { ms, seq }
    }
}

impl From<flotilla_rdb::StreamId> for StreamId {
    fn from(flotilla_rdb::StreamId { ms, seq }: flotilla_rdb::StreamId) -> Self {
        Self { ms, seq }
    }
}
