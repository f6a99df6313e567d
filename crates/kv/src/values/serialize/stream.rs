//! Serializes a stream: its nodes, its metadata and its groups.

use flotilla_rdb::write::{self, StreamNode};

use super::{Excess, Loss, Serializer, Server};
use crate::values::Element;
use crate::values::stream::{Consumer, Head, ReadCounter, StreamId, StreamTree};

/// The types, oldest first, each with the format version that introduced it. The second type adds
/// counters, and the third the times at which consumers last received entries.
const TYPES: [(u8, u16); 3] = [(15, 9), (19, 10), (21, 11)];

impl Serializer<'_> {
    /// Writes the oldest type that loses nothing, or else the server's latest type.
    pub(super) fn stream(&mut self, stream: &StreamTree, out: &mut Vec<u8>) -> Result<u16, Excess> {
        let (entries, start, wall_ms) = (stream.entries(), out.len(), self.wall_ms);
        let mut number = type_of(stream);
        if TYPES[number].1 > self.server.version() {
            self.losses.push(Loss::ActiveTimes);
            number -= 1;
        }
        let (kind, version) = TYPES[number];
        out.push(kind);
        self.nodes(stream, out)?;
        write::length(entries.len() as u64, out);
        let Head { last_id, max_deleted_id, entries_added } = entries.head();
        let write_pair = |id: StreamId, out: &mut Vec<u8>| {
            write::length(id.ms, out);
            write::length(id.seq, out);
        };
        write_pair(last_id, out);
        if number > 0 {
            write_pair(entries.first_id().unwrap_or(StreamId::ZERO), out);
            write_pair(max_deleted_id, out);
            write::length(entries_added, out);
        }
        write::length(stream.groups().len() as u64, out);
        for (name, group) in stream.groups() {
            if group.pending_len() + group.consumers_len() > self.elements_max {
                return Err(Excess::Elements);
            }
            write::text(name, out);
            write_pair(group.last_id, out);
            if number > 0 {
                write::length(group.entries_read.unwrap_or(u64::MAX), out);
            }
            write::length(group.pending_len() as u64, out);
            for (id, delivery) in group.pending(StreamId::ZERO) {
                write::id(id.into(), out);
                out.extend_from_slice(&wall_ms(delivery.at_ms).to_le_bytes());
                write::length(delivery.count, out);
            }
            write::length(group.consumers_len() as u64, out);
            for consumer in group.consumers() {
                write::text(consumer.name, out);
                out.extend_from_slice(&wall_ms(consumer.seen_ms).to_le_bytes());
                if number > 1 {
                    let active_ms = consumer.active_ms.map_or(u64::MAX, wall_ms);
                    out.extend_from_slice(&active_ms.to_le_bytes());
                }
                write::length(group.owned_len(consumer.number) as u64, out);
                group
                    .owned(consumer.number, StreamId::ZERO)
                    .for_each(|(id, _)| write::id(id.into(), out));
            }
            if out.len() - start > self.bytes_max {
                return Err(Excess::Bytes);
            }
        }
        Ok(version)
    }

    fn nodes(&mut self, stream: &StreamTree, out: &mut Vec<u8>) -> Result<(), Excess> {
        let entries = stream.entries();
        if entries.len() > self.elements_max {
            return Err(Excess::Elements);
        }
        let is_for_redis_7 = self.server == Server::Redis7;
        let (mut nodes, mut bytes, mut is_ambiguous) = (Vec::new(), 0, false);
        let mut end = |node: StreamNode<'_>| {
            let (first, listpack, is_disputed) = node.finish();
            bytes += listpack.len();
            is_ambiguous |= is_disputed;
            nodes.push((first, listpack));
            if bytes > self.bytes_max { Err(Excess::Bytes) } else { Ok(()) }
        };
        let mut node: Option<StreamNode<'_>> = None;
        for (id, fields) in entries.from(0) {
            if let Some(full) = node.take_if(|node| node.is_full()) {
                end(full)?;
            }
            let fields = fields.map(|(name, value)| [name, value].map(element));
            let names = || fields.clone().map(|[name, _]| name).collect();
            node.get_or_insert_with(|| StreamNode::new(id.into(), names(), is_for_redis_7))
                .push(id.into(), fields);
        }
        node.map_or(Ok(()), end)?;
        if is_ambiguous && is_for_redis_7 {
            self.losses.push(Loss::Portability);
        }
        write::length(nodes.len() as u64, out);
        for (first, listpack) in nodes {
            write::length(16, out);
            write::id(first, out);
            write::text(&listpack, out);
        }
        Ok(())
    }
}

/// The position of the type among [`TYPES`].
fn type_of(stream: &StreamTree) -> usize {
    let entries = stream.entries();
    let (head, reads) = (entries.head(), ReadCounter::of(entries));
    let is_active_when_seen = |it: Consumer<'_>| it.active_ms == Some(it.seen_ms);
    if !stream.groups().all(|(_, group)| group.consumers().all(is_active_when_seen)) {
        return 2;
    }
    // For an empty stream of the oldest type, Redis takes the highest id as the first id.
    let is_plain = entries.len() > 0
        && head.max_deleted_id == StreamId::ZERO
        && head.entries_added == entries.len() as u64
        && stream.groups().all(|(_, group)| group.entries_read == reads.up_to(group.last_id));
    usize::from(!is_plain)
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
