//! The archiver's decisions: where to continue, which segments to upload, and what to acknowledge.
//!
//! The archiver cuts the cluster's stream of changes into segments. The caller
//! (`product/tools/src/archive/archiver`) does all IO, and reports each step here:
//!
//! 1. The caller syncs a segment to the spool. The segment's end becomes the *head*, after which
//!    the next stream must continue.
//! 2. One upload at a time takes all segments that wait in the spool, as in a group commit. So a
//!    slow store gets larger files, and never one after a gap. These segments are then *stored*.
//! 3. A stored segment is *restorable* if a base backup precedes it without a gap. The caller
//!    checks that in the store from time to time.
//!
//! A cluster stores two positions for an archiver: the stored end and the head.
//!
//! # Invariants
//! - Within the head's chain: restorable ≤ stored ≤ head.
//! - The store gets the segments in their order.
//! - The cluster may forget only stored changes.

use std::collections::VecDeque;

use crate::catalog::Restorable;
use crate::segment::{Cutter, Point, Segment};
use crate::stream::{Ack, Start};

/// The size of one upload, unless a single segment is larger.
const UPLOAD_BYTES_MAX: u64 = 64 << 20;

/// The state of one process of the archiver.
#[derive(Debug)]
pub struct Archiver {
    /// The last tick in a segment; `None` before a new chain.
    head: Option<Point>,
    /// The segments in the spool, the oldest first.
    waiting: VecDeque<Spooled>,
    /// The total size of their files.
    spooled_bytes: u64,
    /// The furthest segment that the store has taken.
    stored: Option<Segment>,
    /// The chain whose end was restorable at the last check, and has had no gap since.
    whole_chain: Option<u64>,
    /// The newest time that can be restored, or 0 if there is none; `None` before the first check.
    restorable_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Spooled {
    segment: Segment,
    bytes: u64,
}

impl Archiver {
    /// Takes over the segments that an earlier process has left in the spool, with their sizes.
    pub fn new(mut spooled: Vec<(Segment, u64)>) -> Self {
        spooled.sort_unstable();
        let waiting = |(segment, bytes)| Spooled { segment, bytes };
        Self {
            head: spooled.last().map(|(last, _)| last.finish()),
            spooled_bytes: spooled.iter().map(|(_, bytes)| bytes).sum(),
            waiting: spooled.into_iter().map(waiting).collect(),
            stored: None,
            whole_chain: None,
            restorable_ms: None,
        }
    }

    /// Notes the store's last segment, before the first upload. Returns whether that segment lies
    /// beyond the head, so that the stream must begin anew.
    pub fn continue_after(&mut self, last: Segment) -> bool {
        self.stored = Some(last);
        let is_ahead = Some(last.finish()) > self.head;
        if is_ahead {
            self.head = Some(last.finish());
        }
        is_ahead
    }

    /// Lets a new chain begin, since the cluster can't continue after the head. The segments in the
    /// spool are still uploaded.
    pub fn end_chain(&mut self) {
        self.head = None;
    }

    /// Forgets the spool, so that the cluster sends its changes again. Returns the spool's
    /// segments, whose files the caller must delete.
    pub fn rewind(&mut self) -> Vec<Segment> {
        if let Some(first) = self.waiting.front() {
            // The store may have more than the spool's start, from an earlier process.
            self.head = Some(first.segment.start()).max(self.stored.map(Segment::finish));
        }
        self.spooled_bytes = 0;
        self.waiting.drain(..).map(|spooled| spooled.segment).collect()
    }

    /// Notes the start of a stream, and returns the cutter for its ticks.
    ///
    /// # Panics
    /// Unless the stream begins at [`Archiver::start`].
    pub fn on_linked(&mut self, start: Point) -> Cutter {
        assert_eq!(*self.head.get_or_insert(start), start, "a stream continues the head");
        Cutter::new(start.chain, start.tick)
    }

    /// Notes a segment that is synced in the spool, with the size of its file.
    ///
    /// # Panics
    /// Unless the segment follows the head.
    pub fn on_spooled(&mut self, segment: Segment, bytes: u64) {
        assert_eq!(self.head, Some(segment.start()), "no tick before the head is missing");
        self.head = Some(segment.finish());
        self.waiting.push_back(Spooled { segment, bytes });
        self.spooled_bytes += bytes;
    }

    /// Notes that the store has taken the segments of [`Archiver::next_upload`].
    ///
    /// # Panics
    /// If an earlier segment still waits.
    pub fn on_stored(&mut self, upload: &[Segment]) {
        for &segment in upload {
            let first = self.waiting.pop_front().expect("an upload comes from the spool");
            assert_eq!(first.segment, segment, "the store gets the segments in their order");
            self.spooled_bytes -= first.bytes;
            let known = self.stored.map(Segment::finish);
            // An earlier process has stored these changes already.
            if Some(segment.finish()) <= known {
                continue;
            }
            self.stored = Some(segment);
            if self.whole_chain == Some(segment.chain) {
                // A segment extends the restorable time if it is the chain's first, or if it joins
                // the stored end. After a gap, nothing is restorable until the next base.
                if segment.after == segment.chain || Some(segment.start()) <= known {
                    self.restorable_ms = Some(segment.time_ms);
                } else {
                    self.whole_chain = None;
                }
            }
        }
    }

    /// Notes what a listing of the store has found. Only such a check makes a chain count as
    /// restorable; later uploads merely extend that chain.
    pub fn on_checked(&mut self, found: &Restorable) {
        self.whole_chain = found.whole().map(|span| span.end.chain);
        self.restorable_ms = Some(found.spans.last().map_or(0, |span| span.last_ms));
        // Uploads may have gone on during the check.
        if let Some(stored) = self.stored
            && self.whole_chain == Some(stored.chain)
            && stored.finish() > found.end
        {
            self.restorable_ms = Some(stored.time_ms);
        }
    }

    /// The end of the chain that is being written; `None` before a new chain.
    pub fn head(&self) -> Option<Point> {
        self.head
    }

    /// The furthest segment that the store has taken.
    pub fn stored(&self) -> Option<Segment> {
        self.stored
    }

    /// The point from which a restore must replay, for a base backup that begins now; `None` before
    /// a new chain.
    ///
    /// All changes up to that point are committed, so the base will have them. The point is the
    /// stored end, and not the head: a base's name counts as evidence of the segments before it,
    /// and the spool may yet be lost.
    pub fn base_start(&self) -> Option<Point> {
        let start = Segment::start_of(self.head?.chain);
        Some(self.stored.filter(|stored| stored.chain == start.chain).unwrap_or(start).finish())
    }

    /// Whether the head's chain can be restored up to its stored end.
    pub fn is_whole(&self) -> bool {
        self.head.is_some_and(|head| self.whole_chain == Some(head.chain))
    }

    /// The newest time that can be restored, or 0 if there is none; `None` before the first check.
    pub fn restorable_ms(&self) -> Option<u64> {
        self.restorable_ms
    }

    /// The start of the next stream.
    pub fn start(&self) -> Start {
        self.head.map_or(Start::New, |Point { chain, tick }| Start::After { chain, tick })
    }

    /// The spool's segments, in their order.
    pub fn waiting(&self) -> impl Iterator<Item = Segment> {
        self.waiting.iter().map(|spooled| spooled.segment)
    }

    /// The segments that the store must get next, as one file. Empty if the spool is.
    pub fn next_upload(&self) -> Vec<Segment> {
        let mut upload: Vec<Segment> = Vec::new();
        let mut bytes = 0;
        let mut previous_ms = self.stored.map(|stored| stored.time_ms);
        for Spooled { segment, bytes: size, .. } in &self.waiting {
            bytes += size;
            // A segment in which the clock was set back gets a file of its own, since a restore
            // finds times by the files' names.
            let is_set_back = segment.time_ms < previous_ms.unwrap_or(segment.after);
            // The first segment always goes, whatever its size.
            if let Some(last) = upload.last()
                && (last.finish() != segment.start() || bytes > UPLOAD_BYTES_MAX || is_set_back)
            {
                break;
            }
            upload.push(*segment);
            previous_ms = Some(segment.time_ms);
            if is_set_back {
                break;
            }
        }
        upload
    }

    /// The size of the spool's segments.
    pub fn spooled_bytes(&self) -> u64 {
        self.spooled_bytes
    }

    /// The progress in the head's chain, to be reported to the cluster. Without a head, the result
    /// acknowledges nothing.
    ///
    /// The cluster may forget only stored changes, since the spool can vanish with its pod.
    pub fn ack(&self) -> Ack {
        let Some((head, stored)) = self.head.zip(self.base_start()) else { return Ack::default() };
        assert!(stored <= head, "the stream continues after all that is stored");
        Ack {
            safe: stored.tick,
            // Segments without a base must not show as a working archive in the cluster's status.
            stored: if self.is_whole() { stored.tick } else { 0 },
            spooled: Some(head.tick),
            ..Ack::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BaseBackup, Catalog};

    fn with_spool(starts: &[u64]) -> Archiver {
        let spooled = starts.iter().map(|after| (Segment::between(1, *after, after + 1), 9));
        Archiver::new(spooled.collect())
    }

    fn one_base() -> Restorable {
        let bases = vec![BaseBackup { chain: 1, after: 1, time_ms: 1, bytes: 0 }];
        Catalog { bases, ..Catalog::default() }.restorable()
    }

    #[test]
    fn a_segment_is_acknowledged_once_it_is_stored() {
        let mut archiver = with_spool(&[2, 1, 3]);
        assert_eq!(archiver.ack().safe, 1);
        archiver.on_stored(&archiver.next_upload()[..1]);
        assert_eq!(archiver.ack().stored, 0, "nothing can be restored without a base");
        archiver.on_checked(&one_base());
        let ack = archiver.ack();
        assert_eq!((ack.safe, ack.stored, ack.spooled), (2, 2, Some(4)));
    }

    #[test]
    fn an_upload_ends_at_a_gap_and_nothing_after_the_gap_is_restorable() {
        let mut archiver = with_spool(&[1, 2, 5]);
        archiver.on_checked(&one_base());
        for len in [2, 1] {
            assert_eq!(archiver.next_upload().len(), len);
            archiver.on_stored(&archiver.next_upload());
        }
        assert_eq!((archiver.restorable_ms(), archiver.is_whole()), (Some(3), false));
    }
}
