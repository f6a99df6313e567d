//! Moves the spool's segments into the store, as one file for each upload.

use std::time::Duration;

use anyhow::bail;
use flotilla_archive::Segment;

use super::{IDLE, Shared, Task};

/// Segments are cut about once a second. A full interval would often just miss the next one.
const EARLY: Duration = Duration::from_millis(200);
/// So many bytes are worth a request before the interval has passed.
const WORTHWHILE_BYTES: u64 = 8 << 20;

#[derive(Default)]
pub(super) struct Uploader {
    due_at: Duration,
}

impl Task for Uploader {
    fn step(&mut self, shared: &Shared) -> anyhow::Result<Duration> {
        let began = shared.now();
        let state = shared.state();
        let worthwhile_bytes = WORTHWHILE_BYTES.min(shared.options.spool_bytes / 2);
        let is_due = self.due_at <= began || state.archiver.spooled_bytes() >= worthwhile_bytes;
        let newest = state.archiver.waiting().last();
        drop(state);
        if !is_due || !shared.holds_lease() || !upload_next(shared)? {
            return Ok(IDLE);
        }
        // An upload also ends at a chain's end or a clock's step. The rest then follows at once.
        if shared.state().archiver.waiting().next().is_none_or(|next| Some(next) > newest) {
            self.due_at = began + shared.options.interval.saturating_sub(EARLY);
        }
        Ok(Duration::ZERO)
    }
}

/// Returns false if the spool is empty.
pub(super) fn upload_next(shared: &Shared) -> anyhow::Result<bool> {
    let segments = shared.state().archiver.next_upload();
    let Some(whole) = segments.iter().copied().reduce(Segment::join) else { return Ok(false) };
    let file = match join_files(shared, whole, &segments) {
        Ok(file) => file,
        Err(cause) => {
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
    state.verified.insert(whole, bytes);
    Ok(true)
}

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
