//! A file with about one second of changes. Integers are little-endian.
//!
//! | bytes | field |
//! |---|---|
//! | 8 | `FLOTLOG` and the format, 1 |
//! | 8 + 8 + 8 | the chain, the tick before the first one, and the last tick |
//! | 4 + … | the length of the [ticks](Tick), and these as an LZ4 block |
//! | 8 | CRC-64/NVMe of all before |

use crc_fast::{CrcAlgorithm, checksum};

use crate::tick::Tick;

const MAGIC: &[u8; 8] = b"FLOTLOG\x01";
const HOUR_MS: u64 = 3_600_000;
/// Ids stand still while a clock that was ahead is caught up with, so ticks are counted too.
const TICKS_MAX: usize = 15;

/// The place of a segment in its archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Segment {
    /// The id at which the stream began.
    pub chain: u64,
    /// The tick before the first one.
    pub after: u64,
    /// The last tick.
    pub end: u64,
}

impl Segment {
    /// The empty segment at the start of a chain. It has no file.
    pub fn start_of(chain: u64) -> Self {
        Self { chain, after: chain, end: chain }
    }

    /// The path of the file.
    pub fn name(self) -> String {
        let Self { chain, after, end } = self;
        format!("{chain:013}/log/{:013}/{after:013}-{end:013}", after / HOUR_MS * HOUR_MS)
    }

    /// The segment with this path, if the file is one.
    pub fn of_name(name: &str) -> Option<Self> {
        let [chain, "log", _, ids] = name.split('/').collect::<Vec<_>>()[..] else { return None };
        let (after, end) = ids.split_once('-')?;
        let [chain, after, end] = [chain, after, end].map(|number| number.parse().ok());
        Some(Self { chain: chain?, after: after?, end: end? }).filter(|it| it.after < it.end)
    }

    /// Returns the file with these ticks.
    pub fn encode(self, ticks: &[u8]) -> Vec<u8> {
        let mut file = [self.head(), lz4_flex::compress_prepend_size(ticks)].concat();
        file.extend(checksum(CrcAlgorithm::Crc64Nvme, &file).to_le_bytes());
        file
    }

    /// Returns the ticks, after checking that the file is whole and has the right name.
    pub fn decode(self, file: &[u8]) -> Result<Vec<u8>, &'static str> {
        let (body, sum) = file.split_last_chunk().ok_or("it is too short")?;
        if checksum(CrcAlgorithm::Crc64Nvme, body).to_le_bytes() != *sum {
            return Err("checksum mismatch");
        } else if !body.starts_with(MAGIC) {
            return Err("it has the format of a later version");
        }
        let block = body.strip_prefix(&self.head()[..]).ok_or("it belongs under another name")?;
        let ticks = lz4_flex::decompress_size_prepended(block).map_err(|_| "invalid LZ4")?;
        let mut rest = &ticks[..];
        let last = std::iter::from_fn(|| Tick::take(&mut rest)).last().map(|tick| tick.head.id);
        let is_whole = last == Some(self.end) && rest.is_empty();
        is_whole.then_some(ticks).ok_or("its changes can't be decoded")
    }

    fn head(self) -> Vec<u8> {
        let [chain, after, end] = [self.chain, self.after, self.end].map(u64::to_le_bytes);
        [*MAGIC, chain, after, end].concat()
    }
}

/// Cuts a chain into segments. The cuts depend only on the ticks.
#[derive(Debug)]
pub struct Cutter {
    chain: u64,
    after: u64,
    ticks: Vec<u8>,
    count: usize,
}

impl Cutter {
    /// Begins behind a tick.
    pub fn new(chain: u64, after: u64) -> Self {
        Self { chain, after, ticks: Vec::new(), count: 0 }
    }

    /// Adds a tick. Returns the segment with its ticks if the tick is the first of a later second.
    pub fn push(&mut self, tick: &Tick<'_>) -> Option<(Segment, Vec<u8>)> {
        self.ticks.extend_from_slice(tick.bytes);
        self.count += 1;
        let (chain, after, end) = (self.chain, self.after, tick.head.id);
        (end / 1_000 > after / 1_000 || self.count == TICKS_MAX).then(|| {
            (Segment { chain, after, end }, std::mem::replace(self, Self::new(chain, end)).ticks)
        })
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
            let (head, mut bytes) = (changes::Tick { id: *id, ..Default::default() }, Vec::new());
            push_item(Tag::Tick, 0, &[&to_json(&head), b"{}"], &mut bytes);
            cutter.push(&Tick::take(&mut &bytes[..]).expect("the tick is whole"))
        };
        ids.iter().filter_map(push).collect()
    }

    #[test]
    fn a_segment_ends_with_the_first_tick_of_a_later_second() {
        let cuts = cut(&[1_600, 1_999, 2_050, 2_900, 14_000, 14_100]);
        let ids: Vec<_> = cuts.iter().map(|(it, _)| (it.after, it.end)).collect();
        assert_eq!(ids, [(1_500, 2_050), (2_050, 14_000)]);
        assert_eq!(Segment::of_name(&cuts[1].0.name()), Some(cuts[1].0));
    }

    #[test]
    fn a_cut_or_flipped_or_misplaced_segment_is_refused() {
        let (segment, ticks) = cut(&[1_600, 2_000]).remove(0);
        let file = segment.encode(&ticks);
        assert_eq!(segment.decode(&file).ok(), Some(ticks));
        assert!(Segment { chain: 8, ..segment }.decode(&file).is_err());
        for at in 0..file.len() {
            let mut flipped = file.clone();
            flipped[at] ^= 4;
            assert!(segment.decode(&flipped).is_err() && segment.decode(&file[..at]).is_err());
        }
    }
}
