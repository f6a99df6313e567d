//! Parses a stream in the RDB format, for `value.rs`.
//!
//! Entries are stored in nodes. A node has the id of its first entry, and a listpack with that
//! entry's field names and all entries; entries with the same names store only their values. The
//! stream's metadata and its groups follow the nodes.
//!
//! | type | adds |
//! |---|---|
//! | 19 | the counters of the stream and of its groups |
//! | 21 | the times at which consumers last received entries |
//! | 26 | the producers of `XADD IDMP`, at the end |
//! | 27 | the entries that `XNACK` has released, at the end of each group |
//!
//! The bytes are untrusted. The parser fails unless the ids of the entries ascend and end at or
//! below the last id, their number is the stored length, and each pending entry is in a consumer's
//! list or released. Pieces are passed on as they are read, so the caller must discard them after
//! an error.

use flotilla_resp::parse_i64;

use crate::compact::{Elements, Encoding, Text};
use crate::input::Input;
use crate::value::{Parser, Sink};
use crate::{Delivery, Piece, Problem, StreamHead, StreamId};

/// The flags of an entry: deleted, and same field names as the node's first entry.
const REMOVED: i64 = 1;
pub(crate) const HAS_SAME_NAMES: i64 = 2;

/// The first type that has each addition of the table above.
const WITH_COUNTERS: u8 = 19;
const WITH_ACTIVE_TIMES: u8 = 21;
const WITH_PRODUCERS: u8 = 26;
const WITH_RELEASES: u8 = 27;

const DAMAGED: Problem = Problem::Damaged("stream");
const DAMAGED_GROUP: Problem = Problem::Damaged("consumer group");

/// A summary of the entries that were read, for the checks at the end.
#[derive(Default)]
struct Seen {
    count: u64,
    top_id: Option<StreamId>,
    is_unsorted: bool,
}

/// Reads a stream of the type `code`.
pub(crate) fn read(parser: &mut Parser<'_>, code: u8, sink: Sink<'_>) -> Result<(), Problem> {
    let mut seen = Seen::default();
    parser.repeat(|parser| {
        let first = id_of(parser.text()?.try_into().map_err(|_| DAMAGED)?);
        let node = parser.packed(Encoding::Listpack)?;
        node.map_or(Ok(()), |node| read_node(first, node, &mut seen, sink))
    })?;
    if seen.is_unsorted {
        return Err(DAMAGED);
    }
    let input = &mut parser.input;
    let len = input.length()?;
    let last_id = id_in_lengths(input)?;
    let mut head = StreamHead { last_id, entries_added: len, ..StreamHead::default() };
    if code >= WITH_COUNTERS {
        let _first_id = id_in_lengths(input)?;
        // A deleted id can't lie above the last id.
        head.max_deleted_id = id_in_lengths(input)?.min(last_id);
        head.entries_added = input.length()?;
        head.has_counters = true;
    }
    // After a node was skipped for its size, the entries can't be counted.
    if seen.top_id.is_some_and(|top_id| last_id < top_id)
        || (len != seen.count && !input.has_skipped)
    {
        return Err(DAMAGED);
    }
    parser.emit(Piece::Head(head), sink);
    parser.repeat(|parser| read_group(parser, code, sink))?;
    if code >= WITH_PRODUCERS { read_producers(parser, sink) } else { Ok(()) }
}

/// Passes on the entries of a node that were not removed. The node's listpack has:
///
/// | part | elements |
/// |---|---|
/// | head | the numbers of live and of removed entries; the number of names, and the names; 0 |
/// | each entry | flags; both parts of the id, as offsets from `first`; the values alone, or else the number of fields, and names with values; the number of these elements |
fn read_node(
    first: StreamId,
    mut node: Elements<'_>,
    seen: &mut Seen,
    sink: Sink<'_>,
) -> Result<(), Problem> {
    let number = |node: &mut Elements<'_>| parse_i64(&node.text()?).ok_or(DAMAGED);
    // These counts, the 0 behind the names and the count behind each entry are skipped unchecked.
    // The end marker of the listpack ends the entries.
    let _live = number(&mut node)?;
    let _removed = number(&mut node)?;
    let len = usize::try_from(number(&mut node)?).map_err(|_| DAMAGED)?;
    let names = (0..len).map(|_| node.text()).collect::<Result<Vec<_>, _>>()?;
    number(&mut node)?;
    let mut stored: Vec<Text<'_>> = Vec::new();
    while !node.is_at_end() {
        let flags = number(&mut node)?;
        let ms = first.ms.wrapping_add(number(&mut node)? as u64);
        let id = StreamId { ms, seq: first.seq.wrapping_add(number(&mut node)? as u64) };
        let has_same_names = flags & HAS_SAME_NAMES != 0;
        let count = if has_same_names { len as i64 } else { number(&mut node)?.saturating_mul(2) };
        stored.clear();
        for _ in 0..count {
            stored.push(node.text()?);
        }
        number(&mut node)?;
        if stored.is_empty() {
            return Err(DAMAGED);
        }
        if flags & REMOVED != 0 {
            continue;
        }
        let texts: Vec<&[u8]> = if has_same_names {
            names.iter().zip(&stored).flat_map(|(name, value)| [&**name, &**value]).collect()
        } else {
            stored.iter().map(|text| &**text).collect()
        };
        seen.count += 1;
        seen.is_unsorted |= seen.top_id.is_some_and(|top_id| top_id >= id);
        seen.top_id = Some(id);
        sink(Piece::Entry(id, &texts));
    }
    Ok(())
}

/// Reads a group. Its pending entries come first, and each consumer then lists the ids it owns.
fn read_group(parser: &mut Parser<'_>, code: u8, sink: Sink<'_>) -> Result<(), Problem> {
    parser.text()?;
    let last_id = id_in_lengths(&mut parser.input)?;
    // Redis stores an unknown number as -1.
    let read = if code >= WITH_COUNTERS { parser.input.length()? } else { u64::MAX };
    let entries_read = Some(read).filter(|&read| i64::try_from(read).is_ok());
    parser.emit(Piece::Group { name: &parser.texts[0], last_id, entries_read }, sink);
    // Each delivery, and whether it has an owner.
    let mut pending = Vec::new();
    parser.repeat(|Parser { input, .. }| {
        let id = id_of(input.array()?);
        let at_ms = input.time()?;
        let count = input.length()?;
        pending.push((Delivery { id, at_ms, count }, false));
        Ok(())
    })?;
    // The binary search below needs that order.
    if !pending.is_sorted_by(|(a, _), (b, _)| a.id < b.id) {
        return Err(DAMAGED_GROUP);
    }
    let mut read_owned = |parser: &mut Parser<'_>, sink: Sink<'_>, is_released: bool| {
        let id = id_of(parser.input.array()?);
        let at = pending.binary_search_by_key(&id, |(delivery, _)| delivery.id);
        let (delivery, is_owned) = &mut pending[at.map_err(|_| DAMAGED_GROUP)?];
        *is_owned = true;
        let piece = if is_released { Piece::Released } else { Piece::Pending };
        parser.emit(piece(*delivery), sink);
        Ok::<(), Problem>(())
    };
    parser.repeat(|parser| {
        parser.text()?;
        let seen_ms = parser.input.time()?;
        // As in Redis, older types count the consumer as active when it was last seen. -1 means
        // never.
        let active_ms = if code >= WITH_ACTIVE_TIMES { parser.input.time()? } else { seen_ms };
        let active_ms = Some(active_ms).filter(|&at_ms| at_ms != u64::MAX);
        parser.emit(Piece::Consumer { name: &parser.texts[0], seen_ms, active_ms }, sink);
        parser.repeat(|parser| read_owned(parser, sink, false))
    })?;
    if code >= WITH_RELEASES {
        parser.repeat(|parser| read_owned(parser, sink, true))?;
    }
    if pending.iter().all(|(_, is_owned)| *is_owned) { Ok(()) } else { Err(DAMAGED_GROUP) }
}

/// Reads two settings, each producer's name and its pairs of name and id, and two counters.
fn read_producers(parser: &mut Parser<'_>, sink: Sink<'_>) -> Result<(), Problem> {
    let seconds = parser.input.length()?;
    let records = parser.input.length()?;
    parser.emit(Piece::Window { seconds, records }, sink);
    parser.repeat(|parser| {
        parser.text()?;
        parser.repeat(|parser| {
            parser.input.text(&mut parser.texts[1])?;
            let id = id_in_lengths(&mut parser.input)?;
            parser.emit(Piece::Record([&parser.texts[0], &parser.texts[1]], id), sink);
            Ok(())
        })
    })?;
    let added = parser.input.length()?;
    let duplicates = parser.input.length()?;
    parser.emit(Piece::Messages { added, duplicates }, sink);
    Ok(())
}

/// Decodes an id of 16 bytes, big-endian.
fn id_of(bytes: [u8; 16]) -> StreamId {
    let both = u128::from_be_bytes(bytes);
    StreamId { ms: (both >> 64) as u64, seq: both as u64 }
}

/// Reads an id that is stored as two lengths.
fn id_in_lengths(input: &mut Input<'_>) -> Result<StreamId, Problem> {
    Ok(StreamId { ms: input.length()?, seq: input.length()? })
}
