//! The archiver's decisions: where to continue, which segment to upload, and what to acknowledge.
//!
//! The caller syncs each segment to a local *spool*, and moves it from there into the store.

use std::collections::VecDeque;

use crate::segment::{Cutter, Segment};
use crate::stream::{Ack, Start};

/// A segment that has waited this long is acknowledged, so that the cluster need not keep it. Until
/// then, the loss of the spool leaves no hole.
const TRUSTED_AFTER_MS: u64 = 3_000;

/// The state of one process of the archiver. Times are of any monotonic clock.
#[derive(Debug)]
pub struct Archiver {
    head: Option<Head>,
    /// The spool's segments in their order, each with its size and the time of its arrival.
    waiting: VecDeque<(Segment, u64, u64)>,
    spooled_bytes: u64,
    /// The last segment that the store has taken.
    stored: Option<Segment>,
}

/// The end of the chain that is being written.
#[derive(Clone, Copy, Debug)]
pub struct Head {
    /// The id at which the stream began.
    pub chain: u64,
    /// The last tick in a segment.
    pub end: u64,
    /// The uncompressed bytes since this process began the chain, or continued it.
    pub bytes: u64,
    /// Whether the store has a base of the chain, without which nothing can be restored.
    has_base: bool,
}

impl Archiver {
    /// Takes over the segments that an earlier process has left in the spool, with their sizes.
    pub fn new(mut spooled: Vec<(Segment, u64)>, now_ms: u64) -> Self {
        spooled.sort_unstable();
        Self {
            head: spooled.last().map(|(last, _)| Head::behind(*last)),
            spooled_bytes: spooled.iter().map(|(_, bytes)| bytes).sum(),
            waiting: spooled.into_iter().map(|(it, bytes)| (it, bytes, now_ms)).collect(),
            stored: None,
        }
    }

    /// Continues behind the store's last segment if that is later than the head, as after a start
    /// or beside another archiver. Otherwise a new chain begins. Returns the end of the old chain.
    pub fn continue_behind(&mut self, last: Option<Segment>) -> Option<u64> {
        let own = self.head.map(|head| (head.chain, head.end));
        self.head = last.filter(|it| Some((it.chain, it.end)) > own).map(Head::behind);
        own.filter(|_| self.head.is_none()).map(|(_, end)| end)
    }

    /// Notes the start of a stream, and returns the cutter for its ticks.
    pub fn on_linked(&mut self, chain: u64, after: u64) -> Cutter {
        self.head.get_or_insert(Head::behind(Segment { chain, after, end: after }));
        Cutter::new(chain, after)
    }

    /// Notes a segment that is synced in the spool, with the sizes of its file and of its ticks.
    pub fn on_spooled(&mut self, segment: Segment, [file, ticks]: [u64; 2], now_ms: u64) {
        self.waiting.push_back((segment, file, now_ms));
        self.spooled_bytes += file;
        if let Some(head) = &mut self.head {
            (head.end, head.bytes) = (segment.end, head.bytes + ticks);
        }
    }

    /// Notes that the store has taken the segment of [`Archiver::next_upload`].
    pub fn on_stored(&mut self) {
        if let Some((segment, bytes, _)) = self.waiting.pop_front() {
            (self.stored, self.spooled_bytes) = (Some(segment), self.spooled_bytes - bytes);
        }
    }

    /// Notes that the store has a base of a chain.
    pub fn on_base(&mut self, chain: u64) {
        self.head.iter_mut().for_each(|head| head.has_base |= head.chain == chain);
    }

    /// The end of the chain; `None` before a new chain.
    pub fn head(&self) -> Option<Head> {
        self.head
    }

    /// The start of the next stream.
    pub fn start(&self) -> Start {
        self.head.map_or(Start::New, |it| Start::After { chain: it.chain, tick: it.end })
    }

    /// The segment that the store must get next.
    pub fn next_upload(&self) -> Option<Segment> {
        self.waiting.front().map(|(segment, ..)| *segment)
    }

    /// The size of the spool's segments.
    pub fn spooled_bytes(&self) -> u64 {
        self.spooled_bytes
    }

    /// The progress in the head's chain.
    pub fn ack(&self, now_ms: u64) -> Ack {
        let Some(head) = self.head else { return Ack::default() };
        let is_late = self.waiting.front().is_some_and(|(.., ms)| ms + TRUSTED_AFTER_MS <= now_ms);
        let spooled = self.waiting.back().filter(|_| is_late).map(|(segment, ..)| *segment);
        let end_of = |it: Option<Segment>| it.filter(|it| it.chain == head.chain).map(|it| it.end);
        Ack {
            safe: end_of(spooled.or(self.stored)).unwrap_or(0),
            change: None,
            stored: end_of(self.stored).filter(|_| head.has_base).unwrap_or(0),
        }
    }
}

impl Head {
    fn behind(Segment { chain, end, .. }: Segment) -> Self {
        Self { chain, end, bytes: 0, has_base: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_acknowledged_once_it_is_stored_or_has_waited() {
        let spooled = [2, 1, 3].map(|after| (Segment { chain: 1, after, end: after + 1 }, 9));
        let mut archiver = Archiver::new(spooled.into(), 0);
        let ack = |it: &Archiver, ms| (it.ack(ms).safe, it.ack(ms).stored);
        assert_eq!(ack(&archiver, 0), (0, 0));
        archiver.on_stored();
        assert_eq!(ack(&archiver, 0), (2, 0), "nothing can be restored without a base");
        archiver.on_base(1);
        assert_eq!([2_999, 3_000].map(|ms| ack(&archiver, ms)), [(2, 2), (4, 2)]);
    }
}
