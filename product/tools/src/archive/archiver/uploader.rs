//! The archiver's task that moves segments from the spool into the store.
//!
//! The task uploads once in each `--interval`, and only while the archiver holds the archive lease.
//! One upload joins consecutive segments into one file, as `flotilla_archive::Archiver` chooses
//! them. A segment leaves the spool only after the store has taken it. A crash in between merely
//! repeats the upload, perhaps in a longer file: readers accept overlapping segments.

use std::time::Duration;

use anyhow::bail;
use flotilla_archive::Segment;

use super::{IDLE, Shared, Task};

/// An upload is due this much before its interval ends. Segments are cut about once a second, so a
/// full interval would often just miss the next one.
const EARLY: Duration = Duration::from_millis(200);
/// So many bytes are worth a request before the interval has passed.
const WORTHWHILE_BYTES: u64 = 8 << 20;

#[derive(Default)]
pub(super) struct Uploader {
    /// The time of the next upload, since the start of the process.
    due_at: Duration,
}

impl Task for Uploader {
    fn step(&mut self, shared: &Shared) -> anyhow::Result<Duration> {
        let began = shared.now();
        let state = shared.state();
        // A small spool must not fill up within one interval.
        let worthwhile_bytes = WORTHWHILE_BYTES.min(shared.options.spool_bytes / 2);
        let is_due = self.due_at <= began || state.archiver.spooled_bytes() >= worthwhile_bytes;
        let newest = state.archiver.waiting().last();
        drop(state);
        if !is_due || !shared.holds_lease() || !upload_next(shared)? {
            return Ok(IDLE);
        }
        // An upload also ends at its size limit, a chain's end or a clock's step. The next interval
        // begins only once all segments that waited at the start are gone.
        if shared.state().archiver.waiting().next().is_none_or(|next| Some(next) > newest) {
            self.due_at = began + shared.options.interval.saturating_sub(EARLY);
        }
        Ok(Duration::ZERO)
    }
}

/// Uploads the next file. Returns false if the spool is empty.
pub(super) fn upload_next(shared: &Shared) -> anyhow::Result<bool> {
    let segments = shared.state().archiver.next_upload();
    let Some(whole) = segments.iter().copied().reduce(Segment::join) else { return Ok(false) };
    let file = match join_files(shared, whole, &segments) {
        Ok(file) => file,
        Err(cause) => {
            // The later segments go too, since the stream must resume before the damaged one.
            let mut state = shared.state();
            shared.spool.remove(&state.archiver.rewind());
            state.restart_stream();
            bail!("a file in the spool is damaged ({cause}), so the cluster must send it anew");
        }
    };
    let bytes = file.len() as u64;
    shared.note_write(shared.store.put(&whole.name(), file))?;
    shared.spool.remove(&segments);
    let mut state = shared.state();
    state.archiver.on_stored(&segments);
    // The next check of the store need not read this file back.
    state.verified.insert(whole, bytes);
    Ok(true)
}

/// Returns the file `whole`, with the blocks of all `segments`. The error describes a damaged one.
fn join_files(
    shared: &Shared,
    whole: Segment,
    segments: &[Segment],
) -> Result<Vec<u8>, &'static str> {
    let files: Vec<_> = segments.iter().map(|segment| shared.spool.read(*segment)).collect();
    let mut blocks = Vec::new();
    for (segment, file) in segments.iter().zip(&files) {
        blocks.extend(segment.blocks(file)?);
    }
    Ok(whole.file_of(&blocks))
}
