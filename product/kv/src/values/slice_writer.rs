//! Writes the entries of a value in slices of bounded size, for snapshots and RDB files.
//!
//! A slice may end at any byte of an entry. The caller then encodes that entry again for the next
//! slice, and the writer skips the bytes that earlier slices have. So no buffer holds a whole
//! entry, however long that is.

/// The writer of one slice.
pub(crate) struct SliceWriter<'a> {
    out: &'a mut Vec<u8>,
    /// The length of `out` at which the slice ends.
    limit: usize,
    /// Bytes of this entry that remain to be skipped.
    skipped: usize,
    /// Bytes of this entry that this slice and earlier ones have.
    written: usize,
}

impl<'a> SliceWriter<'a> {
    /// Begins a slice with an entry of which earlier slices have `written` bytes.
    pub(crate) fn new(out: &'a mut Vec<u8>, limit: usize, written: usize) -> Self {
        Self { out, limit, skipped: written, written }
    }

    /// Starts the next entry.
    pub(crate) fn begin_entry(&mut self) {
        self.skipped = 0;
        self.written = 0;
    }

    /// Writes as many of the entry's next bytes as fit; returns whether all are written.
    pub(crate) fn put(&mut self, bytes: &[u8]) -> bool {
        let skipped = self.skipped.min(bytes.len());
        self.skipped -= skipped;
        let rest = &bytes[skipped..];
        let taken = rest.len().min(self.limit.saturating_sub(self.out.len()));
        self.out.extend_from_slice(&rest[..taken]);
        self.written += taken;
        taken == rest.len()
    }

    /// The bytes of the present entry that are written.
    pub(crate) fn written(&self) -> usize {
        self.written
    }
}
