//! Steps 1 and 2 of recovery (`recovery.rs`): lists the files, and finds the chain of segments that
//! form the log, and the end of the log.
//!
//! A frame's header attests earlier frames, and records the floor. A segment's header names the
//! `previous` segment, and the last sequence there that this segment `continues`.
//!
//! The search follows `previous` from the newest segment down to the floor, and judges each frame:
//!
//! | the frame is | conclusion |
//! |---|---|
//! | above the next segment's `continues` | an earlier recovery has cut the frame off |
//! | intact | the frame belongs to the log |
//! | not intact, but attested | damage: the frame stays, with whatever is still known about it |
//! | not attested, but unreadable blocks or a short file may hide a frame that attests it | damage too |
//! | neither intact nor attested | a torn write: the log ends before the first such frame |
//!
//! Nobody has acknowledged a frame after a torn write, since a frame counts as durable only with
//! all earlier ones. The search goes from new to old because later frames attest earlier ones.
//!
//! Invariant: a search never ends the log at or below a sequence that any readable frame attests.

use crate::disk::Disk;
use crate::error::RecoverError;
use crate::outline::outlines;
use crate::recovery::Cut;
use crate::scan::{Claim, Found, Head, Scan, read_claim, read_head, scan};
use crate::segment::file_number;
use crate::snapshot::{UNFINISHED_SUFFIX, is_snapshot};

/// The files in a node's data directory, by kind.
pub(crate) struct Survey {
    /// Segments with a readable header, newest first.
    pub(crate) found: Vec<Found>,
    /// Segment files without a readable header.
    pub(crate) others: Vec<Headless>,
    /// The names of the complete snapshots.
    pub(crate) snapshots: Vec<String>,
    /// The names of the unfinished snapshots.
    pub(crate) temporary: Vec<String>,
    /// The highest number in a segment file's name.
    pub(crate) last_file: u64,
}

/// A segment file without a readable header.
pub(crate) struct Headless {
    pub(crate) file: String,
    pub(crate) size: u64,
    /// A summary of the file's frames, if any were found. The summary may show that the log has
    /// lost a newer segment.
    pub(crate) claim: Option<Claim>,
    /// Whether unreadable blocks of the file may hide frames. False for a file that was never used.
    hides: bool,
}

/// Whether a file of this name is a segment or a snapshot, finished or not.
pub fn is_own_file(name: &str) -> bool {
    is_snapshot(name.strip_suffix(UNFINISHED_SUFFIX).unwrap_or(name)) || file_number(name).is_some()
}

impl Survey {
    /// Lists the directory, and reads the header of each segment file. Ignores foreign files.
    pub(crate) fn take(disk: &mut dyn Disk) -> Result<Self, RecoverError> {
        let mut names = disk.list()?;
        // The directory's order is arbitrary, and must not change the result.
        names.sort();
        let mut survey = Self {
            found: Vec::new(),
            others: Vec::new(),
            snapshots: Vec::new(),
            temporary: Vec::new(),
            last_file: 0,
        };
        for name in names {
            if name.strip_suffix(UNFINISHED_SUFFIX).is_some_and(is_snapshot) {
                survey.temporary.push(name);
            } else if is_snapshot(&name) {
                survey.snapshots.push(name);
            } else if let Some(number) = file_number(&name) {
                survey.last_file = survey.last_file.max(number);
                survey.segment(disk, name)?;
            }
        }
        survey.found.sort_by_key(|found| std::cmp::Reverse(found.header.number));
        survey.check_one_log()?;
        Ok(survey)
    }

    /// Adds a segment file to `found` or `others`.
    fn segment(&mut self, disk: &mut dyn Disk, file: String) -> Result<(), RecoverError> {
        // After a crash of the process alone, the file may have writes that are only in a cache. A
        // power failure must not take a frame that this recovery has relied on.
        disk.sync(&file)?;
        let size = disk.size(&file)?;
        match read_head(disk, &file, size) {
            Head::Segment(header) => self.found.push(Found { file: file.into(), size, header }),
            Head::Version(found) => return Err(RecoverError::Version { file, found }),
            // Even a blank header may have been zeroed by a fault, so the frames are checked too.
            head @ (Head::Blank | Head::Unreadable) => {
                let (claim, is_readable) = read_claim(disk, &file, size)?;
                let hides = !is_readable && matches!(head, Head::Unreadable);
                self.others.push(Headless { file, size, claim, hides });
            }
        }
        Ok(())
    }

    /// Rejects segment files that were copied in from elsewhere.
    fn check_one_log(&self) -> Result<(), RecoverError> {
        for pair in self.found.windows(2) {
            let detail = if pair[0].header.log != pair[1].header.log {
                format!("it is of another log than {}", pair[1].file)
            } else if pair[0].header.number == pair[1].header.number {
                format!("{} has the same segment number", pair[1].file)
            } else {
                continue;
            };
            let file = pair[0].file.to_string();
            return Err(RecoverError::Inconsistent { file, offset: 0, detail });
        }
        Ok(())
    }
}

/// A segment of the log, valid up to sequence `last_kept`.
pub(crate) struct Link {
    /// The segment's position in the survey.
    pub(crate) position: usize,
    pub(crate) scan: Scan,
    pub(crate) last_kept: u64,
}

/// The segments of the log, and any that are missing at either end.
#[derive(Default)]
pub(crate) struct Chain {
    /// Oldest first.
    pub(crate) links: Vec<Link>,
    /// A description for the operator, if a needed segment before the first link is missing.
    pub(crate) missing_before: Option<String>,
    /// A description for the operator, if a segment after the last link is missing.
    pub(crate) missing_after: Option<String>,
}

impl Chain {
    /// The last valid sequence; 0 if there is none.
    pub(crate) fn last_kept(&self) -> u64 {
        self.links.last().map_or(0, |link| link.last_kept)
    }
}

/// The state of the search for the chain.
pub(crate) struct Search<'a> {
    pub(crate) survey: &'a Survey,
    /// The highest sequence that any scanned frame attests.
    attested: u64,
    /// The highest floor that any scanned frame records.
    floor: u64,
    /// The highest sequence seen, also in frames that are cut off. New frames begin above this one.
    pub(crate) highest_sequence: u64,
    /// The highest segment number seen. New segments begin above this one.
    pub(crate) highest_number: u64,
    /// The torn tail, if one was found.
    pub(crate) cut: Option<Cut>,
    /// The bytes of the segments scanned so far.
    kept_bytes: u64,
    /// Whether the payloads of the data shards stay on disk. The search then keeps only each
    /// frame's outline (`outline.rs`).
    pub(crate) leaves_payloads: bool,
}

/// The maximum bytes of segments, newest first, to keep in memory until replay. The rest of a
/// longer log is read twice, unless its payloads stay on disk.
const KEPT_BYTES_MAX: u64 = 16 << 20;

impl<'a> Search<'a> {
    pub(crate) fn new(survey: &'a Survey) -> Self {
        let claims = || survey.others.iter().filter_map(|other| other.claim.as_ref());
        // Frames that no chain will include count too: their numbers must never be used again.
        let sequences = claims().map(|claim| claim.last_sequence);
        let begun = survey.found.iter().map(|found| found.header.first_sequence);
        let numbers = survey.found.iter().map(|found| found.header.number);
        Self {
            survey,
            attested: 0,
            floor: 0,
            highest_sequence: sequences.chain(begun).max().unwrap_or(0),
            highest_number: numbers.chain(claims().map(|c| c.segment)).max().unwrap_or(0),
            cut: None,
            kept_bytes: 0,
            leaves_payloads: false,
        }
    }

    /// Finds the segments of the log. The chain is empty if nothing was ever made durable.
    pub(crate) fn find_chain(&mut self, disk: &mut dyn Disk) -> Result<Chain, RecoverError> {
        let mut chain = Chain::default();
        // The newest segments may be ones that a crash has left unfinished. `follow` skips those.
        let mut head = 0;
        while head < self.survey.found.len() {
            match self.follow(disk, head)? {
                Ok(found) => {
                    chain = found;
                    break;
                }
                Err(next) => head = next,
            }
        }
        chain.links.reverse();
        chain.missing_after = self.missing_after(&chain);
        Ok(chain)
    }

    /// Returns the chain from the segment at position `head` of the survey down, newest first. The
    /// outer error is a failure of the disk. If a segment was started but never became durable, the
    /// inner error is the position at which to resume the search.
    fn follow(
        &mut self,
        disk: &mut dyn Disk,
        head: usize,
    ) -> Result<Result<Chain, usize>, RecoverError> {
        let survey = self.survey;
        let mut chain = Chain::default();
        let mut position = head;
        // No newer segment limits the first one.
        let mut continues = u64::MAX;
        loop {
            let found = &survey.found[position];
            let mut scan = self.scan(disk, found)?;
            let is_newest = chain.links.is_empty();
            let last_kept = self.last_kept(found, &mut scan, continues, is_newest);
            // Not even the segment's first frame counts, so the log ends in an older segment.
            if last_kept < found.header.first_sequence {
                return Ok(Err(position + 1));
            }
            if last_kept < continues {
                // All newer segments follow a frame that never became durable, so are invalid.
                chain.links.clear();
            }
            // The newer segment's first frame has the second copy of this segment's last table.
            let repeated = chain.links.last().and_then(|newer| newer.scan.repeated.as_deref());
            scan.end_at(last_kept, repeated);
            chain.links.push(Link { position, scan, last_kept });
            let header = &found.header;
            // The log begins here, or the older segments are dead and may have been reused.
            if header.previous == 0 || header.previous < self.floor {
                return Ok(Ok(chain));
            }
            continues = header.continues;
            // All three values must match, so that no other segment with this number passes for the
            // predecessor.
            let older = survey.found.iter().position(|other| {
                (other.header.number, other.header.first_sequence, other.header.nonce)
                    == (header.previous, header.previous_first, header.previous_nonce)
            });
            match older {
                Some(older) => position = older,
                // Nothing says that the previous segment ever became durable. The crash has then
                // lost its first write, and this segment follows a torn write.
                None if self.attested < header.previous_first => return Ok(Err(position + 1)),
                None => {
                    chain.missing_before = Some(self.missing(header.previous, &found.file));
                    return Ok(Ok(chain));
                }
            }
        }
    }

    /// Scans a segment, adds its facts to the search, and keeps only as much content as replay may
    /// have in memory.
    fn scan(&mut self, disk: &mut dyn Disk, found: &Found) -> Result<Scan, RecoverError> {
        let mut scan = scan(disk, found)?;
        self.kept_bytes += found.size;
        if self.leaves_payloads
            && let Some(image) = scan.image.take()
        {
            scan.outlines = outlines(&image.bytes, &scan.spans, found.id().entries_max);
        } else if self.kept_bytes > KEPT_BYTES_MAX {
            scan.image = None;
        }
        self.attested = self.attested.max(scan.attests);
        self.floor = self.floor.max(scan.floor);
        self.highest_sequence = self.highest_sequence.max(scan.highest_sequence);
        Ok(scan)
    }

    /// Returns the last valid sequence of a segment. The result is at most `continues`, after which
    /// a newer segment takes over. Records in `scan` any acknowledged frames missing at the end.
    /// Records a torn tail in `self.cut`. `is_newest` says that the chain has no newer segment so
    /// far, and `continues` is then `u64::MAX`.
    fn last_kept(
        &mut self,
        found: &Found,
        scan: &mut Scan,
        continues: u64,
        is_newest: bool,
    ) -> u64 {
        let doubtful = scan.first_doubtful(self.attested);
        // `end` is the first sequence that is torn or absent.
        let (end, offset, reason) =
            doubtful.unwrap_or((scan.end_sequence, scan.end_offset, "the segment ends"));
        // All frames that the newer segment continues are intact or attested.
        if end > continues {
            return continues;
        }
        // Unreadable blocks or a truncation may hide a further frame. Assume that one was there and
        // was acknowledged: reporting a loss is safe, and cutting the log is not.
        let unsure = if scan.is_unsure_from(offset) { scan.end_sequence } else { 0 };
        // The last sequence of this segment that must be kept, readable or not. An `unsure` of 0
        // adds nothing.
        let acknowledged = self.attested.max(unsure).min(continues);
        if acknowledged >= scan.end_sequence {
            scan.lacks_through(acknowledged);
        }
        // The flaw at `end` is damage, and no torn write.
        if acknowledged >= end {
            return acknowledged;
        }
        // The newest segment ending after an intact frame is the normal case, and no cut.
        if doubtful.is_some() || !is_newest || scan.spans.is_empty() {
            self.cut = Some(Cut {
                file: found.file.to_string(),
                offset,
                sequence: end,
                reason: reason.to_string(),
            });
        }
        end - 1
    }

    /// Describes a required segment that is missing.
    fn missing(&self, number: u64, needed_by: &str) -> String {
        let suspects: Vec<_> = self.survey.others.iter().map(|other| &other.file[..]).collect();
        let suspects = match suspects.len() {
            0 => "no file lacks a header".to_string(),
            _ => format!("files without a header: {}", suspects.join(", ")),
        };
        format!(
            "segment {number} of the log is missing or has no readable header; {needed_by} names \
             it; {suspects}"
        )
    }

    /// Describes a missing segment that is newer than the chain, if there is evidence of one. A
    /// file without a readable header is evidence if its frames attest that they were durable. An
    /// unreadable file is evidence too, because it may hold such frames.
    fn missing_after(&self, chain: &Chain) -> Option<String> {
        let head = chain.links.last().map(|link| &self.survey.found[link.position]);
        // Segment numbers begin at 1, so any segment is newer than an empty chain.
        let number = head.map_or(0, |head| head.header.number);
        // A frame has recorded a floor above the chain's last segment, so that segment has existed.
        if number < self.floor
            && let Some(head) = head
        {
            return Some(self.missing(self.floor, &head.file));
        }
        self.survey.others.iter().find_map(|other| {
            let Headless { file, claim, hides, .. } = other;
            match claim {
                Some(claim) if claim.segment > number && claim.is_attested() => {
                    Some(format!("{file} is segment {}: neither header can be read", claim.segment))
                }
                None if *hides => Some(format!("{file} can't be read")),
                _ => None,
            }
        })
    }
}
