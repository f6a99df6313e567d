//! The format of a segment, a file with the changes between two ticks, and the [`Cutter`] that
//! divides a stream into segments.
//!
//! The archiver encodes each new segment as one block, and an upload joins the blocks of
//! consecutive segments. A file's name says which ticks it has. The file repeats those ids, so a
//! reader notices a file under a wrong name.
//!
//! Files come from a store, so damage is an error, and never a panic. Integers are little-endian.
//!
//! | bytes | field |
//! |---|---|
//! | 8 | `FLOTLOG` and the format, 2 |
//! | 8 + 8 + 8 | the chain, the tick before the first one, and the last tick |
//! | 4 + 4 + … | each block: the length of the rest, the length of its ticks, and these in LZ4 |
//! | 8 | CRC-64/NVMe of all before |
//!
//! Format 1 has exactly one block, without the first length.

use crc_fast::{CrcAlgorithm, checksum};

use crate::tick::TickChanges;

const MAGIC: &[u8; 7] = b"FLOTLOG";
const FORMAT: u8 = 2;
/// The segments that begin in one hour share a folder, so that a reader can list only some.
const HOUR_MS: u64 = 3_600_000;
/// The most ticks before a cut. A clock may stand still, so the time alone would not end a segment.
pub(crate) const TICKS_MAX: u64 = 15;
/// Under load a segment ends early, since the shards hold its changes until it is spooled.
const CUT_BYTES: usize = 1 << 20;

/// A position in an archive's order: right after a tick of a chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    /// The id at which the stream began.
    pub chain: u64,
    /// The tick's id.
    pub tick: u64,
}

/// The ticks that a segment has, which are also the name of its file. Segments sort by their start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Segment {
    /// The id at which the stream began.
    pub chain: u64,
    /// The tick before the first one.
    pub after: u64,
    /// The last tick.
    pub end: u64,
    /// The time of the last tick, which equals `end` unless the clocks were set back.
    pub time_ms: u64,
}

/// Compressed ticks.
#[derive(Clone, Copy, Debug)]
pub struct Block<'a>(&'a [u8]);

impl Segment {
    /// A segment whose ids are its times.
    pub fn between(chain: u64, after: u64, end: u64) -> Self {
        Self { chain, after, end, time_ms: end }
    }

    /// The empty segment at the start of a chain, which has no file.
    pub fn start_of(chain: u64) -> Self {
        Self::between(chain, chain, chain)
    }

    /// Parses the path that [`Segment::name`] gives; `None` for any other file.
    pub fn of_name(name: &str) -> Option<Self> {
        let [chain, "log", _, ids] = name.split('/').collect::<Vec<_>>()[..] else { return None };
        let (after, rest) = ids.split_once('-')?;
        let (end, time_ms) = rest.split_once("-at-").unwrap_or((rest, rest));
        let [chain, after, end, time_ms] =
            [chain, after, end, time_ms].map(|text| text.parse().ok());
        let segment = Self { chain: chain?, after: after?, end: end?, time_ms: time_ms? };
        (segment.after < segment.end).then_some(segment)
    }

    /// The path of the file.
    pub fn name(self) -> String {
        let Self { chain, after, end, time_ms } = self;
        let name = format!("{chain:013}/log/{:013}/{after:013}-{end:013}", after - after % HOUR_MS);
        if time_ms == end { name } else { format!("{name}-at-{time_ms:013}") }
    }

    /// The point before the first tick.
    pub fn start(self) -> Point {
        Point { chain: self.chain, tick: self.after }
    }

    /// The point after the last tick.
    pub fn finish(self) -> Point {
        Point { chain: self.chain, tick: self.end }
    }

    /// The segment with the ticks of both.
    ///
    /// # Panics
    /// Unless `next` follows at once.
    #[must_use]
    pub fn join(self, next: Self) -> Self {
        assert_eq!(self.finish(), next.start(), "a segment's name hides no gap");
        Self { after: self.after, ..next }
    }

    /// Returns the file with these ticks.
    pub fn encode(self, ticks: &[u8]) -> Vec<u8> {
        self.file_of(&[Block(&lz4_flex::block::compress_prepend_size(ticks))])
    }

    /// Returns the file with these blocks.
    pub fn file_of(self, blocks: &[Block<'_>]) -> Vec<u8> {
        let mut file = [&MAGIC[..], &[FORMAT], &self.ids()].concat();
        for Block(block) in blocks {
            let len = u32::try_from(block.len()).expect("the archiver limits a block");
            file.extend(len.to_le_bytes());
            file.extend_from_slice(block);
        }
        file.extend(checksum(CrcAlgorithm::Crc64Nvme, &file).to_le_bytes());
        file
    }

    /// Returns the blocks, after checking that the file is whole and has the right name. The error
    /// describes the damage.
    pub fn blocks(self, file: &[u8]) -> Result<Vec<Block<'_>>, &'static str> {
        let (body, sum) = file.split_last_chunk().ok_or("it is too short")?;
        if checksum(CrcAlgorithm::Crc64Nvme, body).to_le_bytes() != *sum {
            return Err("checksum mismatch");
        }
        let Some([format @ 1..=FORMAT, rest @ ..]) = body.strip_prefix(MAGIC) else {
            return Err("it has the format of a later version");
        };
        let mut rest = rest.strip_prefix(&self.ids()[..]).ok_or("it belongs under another name")?;
        if *format == 1 {
            return Ok(vec![Block(rest)]);
        }
        let mut blocks = Vec::new();
        while let Some((len, after)) = rest.split_first_chunk() {
            rest = after;
            let block = rest.split_off(..u32::from_le_bytes(*len) as usize);
            blocks.push(Block(block.ok_or("a block is cut")?));
        }
        Ok(blocks)
    }

    /// Passes the ticks after the id `from` to `visit`, with one block in memory at a time. An
    /// error describes the damage, and may come after some ticks were visited.
    ///
    /// # Panics
    /// If the segment begins after `from`.
    pub fn read(
        self,
        file: &[u8],
        from: u64,
        visit: &mut dyn FnMut(&TickChanges<'_>),
    ) -> Result<(), &'static str> {
        assert!(self.after <= from, "a reader skips no gap");
        let mut previous = self.after;
        for Block(block) in self.blocks(file)? {
            let ticks =
                lz4_flex::block::decompress_size_prepended(block).map_err(|_| "invalid LZ4")?;
            let mut rest = &ticks[..];
            while !rest.is_empty() {
                let tick = TickChanges::take(&mut rest).ok_or("its changes can't be decoded")?;
                if tick.head.id > from {
                    // `from` is the end of an overlapping file. Files of one cluster have the same
                    // ticks, so this file must have that tick too.
                    if previous < from {
                        return Err("it continues another history of the cluster");
                    }
                    visit(&tick);
                }
                previous = tick.head.id;
            }
        }
        if previous == self.end { Ok(()) } else { Err("it ends with another tick") }
    }

    /// The ids as the file's header stores them.
    fn ids(self) -> Vec<u8> {
        [self.chain, self.after, self.end].map(u64::to_le_bytes).concat()
    }
}

/// Cuts a chain into segments of about a second.
#[derive(Debug)]
pub struct Cutter {
    /// The ticks since the last cut, as a segment and as bytes.
    open: Segment,
    ticks: Vec<u8>,
    /// The number of those ticks.
    count: u64,
}

impl Cutter {
    /// Begins after a tick.
    pub fn new(chain: u64, after: u64) -> Self {
        Self { open: Segment::between(chain, after, after), ticks: Vec::new(), count: 0 }
    }

    /// Adds a tick. Returns the segment with its ticks if the tick ends one.
    ///
    /// # Panics
    /// Unless the id rises, which [`Incoming`](crate::Incoming) has checked.
    pub fn push(&mut self, tick: &TickChanges<'_>) -> Option<(Segment, Vec<u8>)> {
        assert!(tick.head.id > self.open.end, "no change is archived twice");
        // A step of the clock ends a segment too, so the names show every step.
        let is_other_second = tick.head.time_ms() / 1_000 != self.open.time_ms / 1_000;
        self.open.end = tick.head.id;
        self.open.time_ms = tick.head.time_ms();
        self.ticks.extend_from_slice(tick.bytes);
        self.count += 1;
        if !is_other_second && self.count < TICKS_MAX && self.ticks.len() < CUT_BYTES {
            return None;
        }
        let segment = self.open;
        // The next segment begins empty, at the end of this one.
        self.open.after = segment.end;
        self.count = 0;
        Some((segment, std::mem::take(&mut self.ticks)))
    }
}

#[cfg(test)]
mod tests {
    use flotilla_kv::changes;
    use flotilla_kv::feed::{Tag, push_item};
    use flotilla_shard::sharding::to_json;

    use super::*;

    fn cut(ids: &[u64]) -> Vec<(Segment, Vec<u8>)> {
        let mut cutter = Cutter::new(7, 1_500);
        let push = |id: &u64| {
            let head = changes::Tick { id: *id, ..Default::default() };
            let mut bytes = Vec::new();
            push_item(Tag::Tick, 0, &[&to_json(&head), b"{}"], &mut bytes);
            cutter.push(&TickChanges::take(&mut &bytes[..]).expect("the tick is whole"))
        };
        ids.iter().filter_map(push).collect()
    }

    fn read(segment: Segment, file: &[u8], from: u64) -> Option<Vec<u64>> {
        let mut ids = Vec::new();
        segment.read(file, from, &mut |tick| ids.push(tick.head.id)).ok()?;
        Some(ids)
    }

    #[test]
    fn a_segment_ends_with_the_first_tick_of_a_later_second() {
        let cuts = cut(&[1_600, 1_999, 2_050, 2_900, 14_000, 14_100]);
        let ids: Vec<_> = cuts.iter().map(|(it, _)| (it.after, it.end)).collect();
        assert_eq!(ids, [(1_500, 2_050), (2_050, 14_000)]);
        for segment in [cuts[1].0, Segment { time_ms: 9, ..cuts[1].0 }] {
            assert_eq!(Segment::of_name(&segment.name()), Some(segment));
        }
    }

    #[test]
    fn a_cut_or_flipped_or_misplaced_segment_is_refused() {
        let (segment, ticks) = cut(&[1_600, 2_000]).remove(0);
        let file = segment.encode(&ticks);
        assert_eq!(read(segment, &file, 1_500), Some(vec![1_600, 2_000]));
        assert_eq!(read(Segment { chain: 8, ..segment }, &file, 1_500), None);
        for at in 0..file.len() {
            let mut flipped = file.clone();
            flipped[at] ^= 4;
            assert_eq!(read(segment, &flipped, 1_500), None);
            assert_eq!(read(segment, &file[..at], 1_500), None);
        }
    }

    #[test]
    fn an_overlapping_segment_continues_only_at_one_of_its_ticks() {
        let (segment, ticks) = cut(&[1_600, 2_000]).remove(0);
        let file = segment.encode(&ticks);
        assert_eq!(read(segment, &file, 1_600), Some(vec![2_000]));
        assert_eq!(read(segment, &file, 1_601), None);
    }
}
