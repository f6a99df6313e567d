//! Receives a master's stream on a thread of its own, and spools it to temporary files. A master
//! closes the link of a replica that stops reading, as the importer does while it loads a snapshot.
//!
//! The thread appends to the files, and sends `REPLCONF ACK` ten times a second. The importer's
//! thread takes the bytes in their order with [`Link::read`]. After the connection has failed, the
//! spooled bytes can still be read. A file is deleted once it is full and read.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead as _, ErrorKind, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::Thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use flotilla_resp::encode_command;

use super::Interrupted;
use crate::migrate::live::Connection;
use crate::migrate::{temporary_file, temporary_trouble};
use crate::patience::PATIENCE;

/// The time between two acknowledgements, which is also the timeout of a read.
const ACK_EVERY: Duration = Duration::from_millis(100);
/// The most bytes of one read from a file, and the size at which the next file begins.
const READ_BYTES: u64 = 1 << 20;
const FILE_BYTES: u64 = 64 << 20;

/// The reading end. The connection closes when this is dropped.
pub(super) struct Link(Arc<Mutex<Spool>>);

/// The state that both threads share.
#[derive(Default)]
struct Spool {
    /// The files, each with the range of its unread bytes.
    files: VecDeque<(File, Range<u64>)>,
    /// The offset to acknowledge: one less than the cluster has committed.
    committed: u64,
    /// The reason why no more bytes come.
    failure: Option<anyhow::Error>,
}

impl Spool {
    fn append(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        if self.files.back().is_none_or(|(_, unread)| unread.end >= FILE_BYTES) {
            self.files.push_back((temporary_file()?, 0..0));
        }
        let (file, unread) = self.files.back_mut().expect("there is a file");
        file.write_all_at(bytes, unread.end).with_context(temporary_trouble)?;
        unread.end += bytes.len() as u64;
        Ok(())
    }
}

impl Link {
    /// Begins to receive. New bytes unpark the calling thread.
    pub(super) fn start(connection: Connection) -> Self {
        let link = Self(Arc::default());
        let reader = std::thread::current();
        // The thread ends when it finds the link dropped.
        let spool = Arc::downgrade(&link.0);
        std::thread::spawn(move || {
            let failure = receive(connection, &spool, &reader).context(Interrupted).err();
            spool.upgrade().inspect(|spool| lock(spool).failure = failure);
        });
        link
    }

    /// Appends the next bytes, and returns whether there were any.
    pub(super) fn read(&self, out: &mut Vec<u8>) -> anyhow::Result<bool> {
        let files = &mut lock(&self.0).files;
        let Some((file, unread)) = files.front_mut() else { return Ok(false) };
        let count = (unread.end - unread.start).min(READ_BYTES);
        let len = out.len();
        out.resize(len + count as usize, 0);
        file.read_exact_at(&mut out[len..], unread.start)?;
        unread.start += count;
        // Only a full file gets no more bytes.
        if unread.start >= unread.end.max(FILE_BYTES) {
            files.pop_front();
        }
        Ok(count > 0)
    }

    /// The number of bytes that wait to be read.
    pub(super) fn unread(&self) -> u64 {
        lock(&self.0).files.iter().map(|(_, unread)| unread.end - unread.start).sum()
    }

    /// Notes the offset that the cluster has committed. Fails once if the connection has ended.
    pub(super) fn acknowledge(&self, offset: u64) -> anyhow::Result<()> {
        let mut spool = lock(&self.0);
        // The master sees the importer as a replica, and its `FAILOVER` promotes a replica that has
        // acknowledged everything. One byte less keeps the importer from being chosen.
        spool.committed = offset.saturating_sub(1);
        spool.failure.take().map_or(Ok(()), Err)
    }
}

fn lock(spool: &Mutex<Spool>) -> MutexGuard<'_, Spool> {
    spool.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The thread's loop. Returns `Ok` once the link is dropped, and an error if the connection or a
/// file fails.
fn receive(
    mut link: Connection,
    spool: &Weak<Mutex<Spool>>,
    reader: &Thread,
) -> anyhow::Result<()> {
    link.get_ref().set_read_timeout(ACK_EVERY)?;
    let mut ack_at = Instant::now();
    let mut heard_at = Instant::now();
    while let Some(spool) = spool.upgrade() {
        if ack_at <= Instant::now() {
            let offset = lock(&spool).committed.to_string();
            let mut ack = Vec::new();
            encode_command(&[b"REPLCONF", b"ACK", offset.as_bytes()], &mut ack);
            link.get_mut().write_all(&ack).and_then(|()| link.get_mut().flush())?;
            ack_at = Instant::now() + ACK_EVERY;
        }
        match link.fill_buf() {
            Ok([]) => bail!("the server has closed the connection"),
            Ok(bytes) => {
                let count = bytes.len();
                lock(&spool).append(bytes)?;
                link.consume(count);
                heard_at = Instant::now();
                reader.unpark();
            }
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                ensure!(heard_at.elapsed() < PATIENCE, "the server has been silent for a minute");
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
