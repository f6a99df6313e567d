//! Partitions records into temporary files, so that one partition at a time fits into memory.
//!
//! A partition is a *bucket*. The caller hashes each record's key to a bucket, and then reads one
//! bucket after the other. Replays, `compare` and the search for duplicate keys use this. A bucket
//! keeps the order of its records. With more than 4 GiB of input, the buckets grow beyond their
//! usual size.

use std::io::{BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};

use anyhow::Context as _;
use flotilla_kv::Args;
use tempfile::SpooledTempFile;

use super::filter::hash_of;
use super::temporary_trouble;

/// The input per bucket, in bytes.
const BUCKET_BYTES: u64 = 8 << 20;
/// The limit on open files is often 1,024.
const BUCKETS_MAX: u64 = 512;

/// Files of records. A record is a list of words, stored after its length in 4 bytes.
pub(crate) struct Buckets {
    files: Vec<Bucket>,
}

/// The records of one bucket, in the order in which they were added.
pub(crate) struct Bucket(BufWriter<SpooledTempFile>);

impl Buckets {
    /// Creates enough buckets for an input of this many bytes.
    pub(crate) fn for_bytes(bytes: u64) -> Self {
        let count = BUCKETS_MAX.min(1 + bytes / BUCKET_BYTES);
        Self { files: (0..count).map(|_| Bucket::new(0)).collect() }
    }

    pub(crate) fn push(&mut self, bucket: usize, record: Args<'_>) -> anyhow::Result<()> {
        self.files[bucket].push(record)
    }

    pub(crate) fn into_buckets(self) -> impl Iterator<Item = Bucket> {
        self.files.into_iter()
    }

    /// The bucket to which a key hashes, within this process.
    pub(crate) fn of(&self, key: &[u8]) -> usize {
        // The key filter uses the low bits of the same hash.
        (hash_of(key) >> 32) as usize % self.count()
    }

    pub(crate) fn count(&self) -> usize {
        self.files.len()
    }
}

impl Bucket {
    /// Creates a bucket that stays in memory up to this many bytes, and then moves into a file.
    pub(crate) fn new(memory_bytes: usize) -> Self {
        Self(BufWriter::new(SpooledTempFile::new(memory_bytes)))
    }

    pub(crate) fn push(&mut self, record: Args<'_>) -> anyhow::Result<()> {
        let written = self.0.write_all(&(record.bytes().len() as u32).to_le_bytes());
        written.and_then(|()| self.0.write_all(record.bytes())).with_context(temporary_trouble)
    }

    /// Passes each record to `visit`, and deletes the file.
    pub(crate) fn read(self, mut visit: impl FnMut(Args<'_>)) -> anyhow::Result<()> {
        self.try_read(|record| {
            visit(record);
            Ok(())
        })
    }

    /// Like `read`, up to the first error of `visit`.
    pub(crate) fn try_read(
        mut self,
        mut visit: impl FnMut(Args<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        // Seeking also flushes the writer's buffer.
        self.0.rewind().with_context(temporary_trouble)?;
        let mut file = BufReader::new(self.0.get_mut());
        let mut len = [0; 4];
        let mut record = vec![];
        while !file.fill_buf()?.is_empty() {
            file.read_exact(&mut len)?;
            record.resize(u32::from_le_bytes(len) as usize, 0);
            file.read_exact(&mut record)?;
            visit(Args::parse(&record)?)?;
        }
        Ok(())
    }
}
