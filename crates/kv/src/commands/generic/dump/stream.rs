//! Streams in the format of Redis.
//!
//! Entries are stored in nodes. A node has the id of its first entry, and a listpack with that
//! entry's field names and all entries; entries with the same names store only their values. The
//! stream's metadata and its groups follow the nodes. The second type, of Redis 7.0, adds counters;
//! the third, of 7.2, adds the times at which consumers last received entries.

use super::compact::ListpackWriter;
use super::payload::{Payload, write_length, write_text};
use crate::execute::{Failure, reply_max, work_max};
use crate::parse::parse_i64;
use crate::values::stream::{
    Consumer, Delivery, Fields, Group, Head, ReadCounter, StreamId, StreamTree,
};
use crate::values::{Element, StreamEdit};

/// The flags of an entry: deleted, and same field names as the node's first entry.
const REMOVED: i64 = 1;
const HAS_SAME_NAMES: i64 = 2;

/// The limits of a node: its number of entries, and the bytes after which it ends.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4 << 10;

/// The types, oldest first, each with the format version that introduced it.
const TYPES: [(u8, u16); 3] = [(15, 9), (19, 10), (21, 11)];

type Field = (Vec<u8>, Vec<u8>);

/// A stream decoded from a payload. Times are Unix milliseconds.
#[derive(Debug, PartialEq)]
pub(super) struct Stream {
    entries: Vec<(StreamId, Vec<Field>)>,
    head: Head,
    groups: Vec<GroupContent>,
    /// Whether the payload includes the groups' counters of read entries.
    has_reads: bool,
}

#[derive(Debug, PartialEq)]
struct GroupContent {
    name: Vec<u8>,
    last_id: StreamId,
    entries_read: Option<u64>,
    consumers: Vec<(Vec<u8>, u64, Option<u64>)>,
    /// Ids of entries, with the positions of their consumers.
    pending: Vec<(StreamId, Delivery)>,
}

impl Stream {
    /// Total number of entries, consumers and pending entries.
    pub(super) fn len(&self) -> usize {
        let groups = self.groups.iter().map(|group| group.consumers.len() + group.pending.len());
        self.entries.len() + groups.sum::<usize>()
    }

    /// Fills a new stream with these contents; the shard's clock is `ahead_ms` ahead of wall time.
    pub(super) fn put(&self, stream: &mut StreamEdit, ahead_ms: u64) {
        for (id, fields) in &self.entries {
            stream.append(*id, fields.iter().map(|(name, value)| (&name[..], &value[..])));
        }
        stream.set_head(self.head);
        let reads = ReadCounter::of(stream.view().entries());
        for content in &self.groups {
            let found = if self.has_reads { None } else { reads.up_to(content.last_id) };
            let entries_read = content.entries_read.or(found);
            let mut group = Group::new(content.last_id, entries_read);
            let by_clock = |at_ms: u64| at_ms.saturating_add(ahead_ms);
            let consumers = content.consumers.iter().map(|(name, seen_ms, active_ms)| {
                group.note_consumer(name, by_clock(*seen_ms), active_ms.map(by_clock))
            });
            let numbers: Vec<u64> = consumers.collect();
            for &(id, delivery) in &content.pending {
                let consumer = numbers[delivery.consumer as usize];
                let at_ms = by_clock(delivery.at_ms);
                group.deliver(id, Delivery { consumer, at_ms, ..delivery });
            }
            stream.put_group(&content.name, group);
        }
    }
}

/// Writes the stream in the oldest type that loses nothing, and returns that type's format version.
/// `wall_ms` converts the shard's clock to wall-clock time.
pub(super) fn write(
    stream: &StreamTree,
    wall_ms: impl Fn(u64) -> u64,
    out: &mut Vec<u8>,
) -> Result<u16, Failure> {
    let (entries, start) = (stream.entries(), out.len());
    let number = type_of(stream);
    let (kind, version) = TYPES[number];
    out.push(kind);
    let nodes = nodes(stream)?;
    write_length(nodes.len() as u64, out);
    for (first, listpack) in nodes {
        write_length(16, out);
        write_id(first, out);
        write_text(&listpack, out);
    }
    write_length(entries.len() as u64, out);
    let Head { last_id, max_deleted_id, entries_added } = entries.head();
    let write_pair = |id: StreamId, out: &mut Vec<u8>| {
        write_length(id.ms, out);
        write_length(id.seq, out);
    };
    write_pair(last_id, out);
    if number > 0 {
        write_pair(entries.first_id().unwrap_or(StreamId::ZERO), out);
        write_pair(max_deleted_id, out);
        write_length(entries_added, out);
    }
    write_length(stream.groups().len() as u64, out);
    for (name, group) in stream.groups() {
        if group.pending_len() + group.consumers_len() > work_max() {
            return Err(Failure::TooMuchWork);
        }
        write_text(name, out);
        write_pair(group.last_id, out);
        if number > 0 {
            write_length(group.entries_read.unwrap_or(u64::MAX), out);
        }
        write_length(group.pending_len() as u64, out);
        for (id, delivery) in group.pending(StreamId::ZERO) {
            write_id(id, out);
            out.extend_from_slice(&wall_ms(delivery.at_ms).to_le_bytes());
            write_length(delivery.count, out);
        }
        write_length(group.consumers_len() as u64, out);
        for consumer in group.consumers() {
            write_text(consumer.name, out);
            out.extend_from_slice(&wall_ms(consumer.seen_ms).to_le_bytes());
            if number > 1 {
                let active_ms = consumer.active_ms.map_or(u64::MAX, &wall_ms);
                out.extend_from_slice(&active_ms.to_le_bytes());
            }
            write_length(group.owned_len(consumer.number) as u64, out);
            group.owned(consumer.number, StreamId::ZERO).for_each(|(id, _)| write_id(id, out));
        }
        if out.len() - start > reply_max() {
            return Err(Failure::ReplyTooLong);
        }
    }
    Ok(version)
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

fn write_id(id: StreamId, out: &mut Vec<u8>) {
    out.extend_from_slice(&id.ms.to_be_bytes());
    out.extend_from_slice(&id.seq.to_be_bytes());
}

/// The entries in listpacks, with the first id of each.
fn nodes(stream: &StreamTree) -> Result<Vec<(StreamId, Vec<u8>)>, Failure> {
    let entries = stream.entries();
    if entries.len() > work_max() {
        return Err(Failure::TooMuchWork);
    }
    let (mut nodes, mut bytes) = (Vec::new(), 0);
    let mut node: Option<Node<'_>> = None;
    let mut end = |node: Node<'_>| {
        let (first, listpack) = node.finish();
        bytes += listpack.len();
        nodes.push((first, listpack));
        if bytes > reply_max() { Err(Failure::ReplyTooLong) } else { Ok(()) }
    };
    for (id, fields) in entries.from(0) {
        if let Some(full) = node.take_if(|node| node.is_full()) {
            end(full)?;
        }
        node.get_or_insert_with(|| Node::new(id, fields.clone())).push(id, fields);
    }
    node.map_or(Ok(()), end)?;
    Ok(nodes)
}

/// A node that is being written.
struct Node<'a> {
    first: StreamId,
    names: Vec<Element<'a>>,
    count: usize,
    entries: ListpackWriter,
}

impl<'a> Node<'a> {
    fn new(first: StreamId, fields: Fields<'a>) -> Self {
        let names = fields.map(|(name, _)| name).collect();
        Self { first, names, count: 0, entries: ListpackWriter::default() }
    }

    fn is_full(&self) -> bool {
        self.count == NODE_ENTRIES || self.entries.len() > NODE_BYTES
    }

    fn push(&mut self, id: StreamId, fields: Fields<'_>) {
        let has_same_names = fields.len() == self.names.len()
            && fields.clone().zip(&self.names).all(|((name, _), first)| name == *first);
        let (len, entries) = (fields.len() as i64, &mut self.entries);
        entries.push_integer(if has_same_names { HAS_SAME_NAMES } else { 0 });
        entries.push_integer(id.ms.wrapping_sub(self.first.ms) as i64);
        entries.push_integer(id.seq.wrapping_sub(self.first.seq) as i64);
        if !has_same_names {
            entries.push_integer(len);
        }
        for (name, value) in fields {
            if !has_same_names {
                entries.push(name);
            }
            entries.push(value);
        }
        entries.push_integer(if has_same_names { len + 3 } else { 2 * len + 4 });
        self.count += 1;
    }

    fn finish(self) -> (StreamId, Vec<u8>) {
        let mut whole = ListpackWriter::default();
        for number in [self.count, 0, self.names.len()] {
            whole.push_integer(number as i64);
        }
        self.names.iter().for_each(|name| whole.push(*name));
        whole.push_integer(0);
        (self.first, whole.finish_with(self.entries))
    }
}

/// Reads a stream after its type byte; `None` if the stream is malformed.
pub(super) fn read(kind: u8, payload: &mut Payload<'_>) -> Option<Stream> {
    let number = TYPES.iter().position(|(known, _)| *known == kind)?;
    let mut entries = Vec::new();
    for _ in 0..payload.count()? {
        let first = id_of(&payload.text()?)?;
        read_node(first, &payload.packed(super::compact::listpack)?, &mut entries)?;
    }
    if !entries.is_sorted_by(|(a, _), (b, _)| a < b) {
        return None;
    }
    let len = payload.plain_length()?;
    let pair = |payload: &mut Payload<'_>| {
        let (ms, seq) = (payload.plain_length()?, payload.plain_length()?);
        Some(StreamId { ms, seq })
    };
    let top_id = entries.last().map_or(StreamId::ZERO, |(id, _)| *id);
    let last_id = pair(payload)?;
    let mut head = Head { last_id, max_deleted_id: StreamId::ZERO, entries_added: len };
    if number > 0 {
        pair(payload)?;
        head.max_deleted_id = pair(payload)?.min(last_id);
        head.entries_added = payload.plain_length()?;
    }
    if last_id < top_id || len != entries.len() as u64 {
        return None;
    }
    let mut groups = Vec::new();
    for _ in 0..payload.count()? {
        let (name, last_id) = (payload.text()?, pair(payload)?);
        let read = if number > 0 { payload.plain_length()? } else { u64::MAX };
        let entries_read = Some(read).filter(|&read| i64::try_from(read).is_ok());
        let (pending, consumers) = read_pending(number, payload)?;
        groups.push(GroupContent { name, last_id, entries_read, consumers, pending });
    }
    Some(Stream { entries, head, groups, has_reads: number > 0 })
}

type Owners = (Vec<(StreamId, Delivery)>, Vec<(Vec<u8>, u64, Option<u64>)>);

/// Reads the pending entries of a group, and the consumers that own them.
fn read_pending(number: usize, payload: &mut Payload<'_>) -> Option<Owners> {
    const NOBODY: u64 = u64::MAX;
    let mut pending = Vec::new();
    for _ in 0..payload.count()? {
        let id = id_of(&payload.array::<16>()?)?;
        let at_ms = u64::from_le_bytes(payload.array()?);
        let count = payload.plain_length()?;
        pending.push((id, Delivery { consumer: NOBODY, at_ms, count }));
    }
    if !pending.is_sorted_by(|(a, _), (b, _)| a < b) {
        return None;
    }
    let mut consumers = Vec::new();
    for consumer in 0..payload.count()? as u64 {
        let (name, seen_ms) = (payload.text()?, u64::from_le_bytes(payload.array()?));
        let active_ms = if number > 1 { u64::from_le_bytes(payload.array()?) } else { seen_ms };
        consumers.push((name, seen_ms, Some(active_ms).filter(|&at_ms| at_ms != u64::MAX)));
        for _ in 0..payload.count()? {
            let id = id_of(&payload.array::<16>()?)?;
            let at = pending.binary_search_by_key(&id, |(id, _)| *id).ok()?;
            pending[at].1.consumer = consumer;
        }
    }
    let is_owned = |(_, delivery): &(StreamId, Delivery)| delivery.consumer != NOBODY;
    pending.iter().all(is_owned).then_some((pending, consumers))
}

fn id_of(bytes: &[u8]) -> Option<StreamId> {
    let (ms, seq) = bytes.split_first_chunk()?;
    let seq = seq.try_into().ok()?;
    Some(StreamId { ms: u64::from_be_bytes(*ms), seq: u64::from_be_bytes(seq) })
}

/// Adds the entries of a node that were not removed.
fn read_node(
    first: StreamId,
    elements: &[Vec<u8>],
    entries: &mut Vec<(StreamId, Vec<Field>)>,
) -> Option<()> {
    let mut elements = elements.iter();
    let number = |elements: &mut std::slice::Iter<'_, Vec<u8>>| parse_i64(elements.next()?);
    let (_, _) = (number(&mut elements)?, number(&mut elements)?);
    let len = usize::try_from(number(&mut elements)?).ok()?;
    let (names, rest) = elements.as_slice().split_at_checked(len)?;
    elements = rest.iter();
    number(&mut elements)?;
    while elements.len() > 0 {
        let flags = number(&mut elements)?;
        let (ms, seq) = (number(&mut elements)?, number(&mut elements)?);
        let id = StreamId {
            ms: first.ms.wrapping_add(ms as u64),
            seq: first.seq.wrapping_add(seq as u64),
        };
        let mut fields = Vec::new();
        if flags & HAS_SAME_NAMES != 0 {
            for name in names {
                fields.push((name.clone(), elements.next()?.clone()));
            }
        } else {
            for _ in 0..number(&mut elements)? {
                fields.push((elements.next()?.clone(), elements.next()?.clone()));
            }
        }
        number(&mut elements)?;
        if fields.is_empty() {
            return None;
        }
        if flags & REMOVED == 0 {
            entries.push((id, fields));
        }
    }
    Some(())
}
