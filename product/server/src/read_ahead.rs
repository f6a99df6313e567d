//! Read-ahead for long snapshot files, whose reads bypass the kernel's cache and its read-ahead.
//!
//! The helper thread (`helper.rs`) reads chunks through this filter. Once a file is read in order,
//! another thread reads ahead in windows of a fixed size. So the disk works while the caller checks
//! and decompresses chunks, and gets few large requests. A few buffers circulate between the two
//! threads, which bounds the memory.
//!
//! Invariant: a read returns the same as a read of the disk, since snapshot files never change.
//! After any error of the thread, the caller reads the disk itself.

use std::sync::mpsc::{Receiver, Sender, channel};

use flotilla_disk::FileDisk;
use flotilla_storage::{AlignedBuffer, BLOCK, Disk, DiskError, ReadFilter};

use crate::worker::spawn;

/// The length of one read of the thread, bytes. A write of the log may wait behind such a read.
const WINDOW_BYTES: usize = 1 << 20;
/// The windows that are in use or read ahead.
const WINDOWS: usize = 4;
/// Read-ahead begins after this many windows were read in order. So the buffers are small beside
/// the data, and a snapshot that alternates between its files reads little in vain.
const IN_ORDER_WINDOWS: u64 = 16;

/// A disk for files that never change.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    disk: FileDisk,
    window_bytes: usize,
    /// The file of the last read.
    name: String,
    /// The part of that file that was read in order. The stream's next byte is at its end.
    in_order: std::ops::Range<u64>,
    stream: Option<Stream>,
}

/// The receiving end of a thread that reads a file. The thread ends when this end is dropped.
#[derive(Debug)]
struct Stream {
    /// The windows that the thread has read, in order.
    filled: Receiver<AlignedBuffer>,
    /// Returns used buffers to the thread, which waits for them.
    spent: Sender<AlignedBuffer>,
    /// The window that has the next byte, if it has arrived.
    window: Option<AlignedBuffer>,
    /// The position of the next byte in that window.
    position: usize,
}

impl ReadAhead {
    /// Wraps a disk.
    pub(crate) fn new(disk: FileDisk) -> Self {
        Self { disk, window_bytes: WINDOW_BYTES, name: String::new(), in_order: 0..0, stream: None }
    }

    /// Frees the windows, and closes their file.
    pub(crate) fn stop(&mut self) {
        *self = Self::new(self.disk.another());
    }
}

impl ReadFilter for ReadAhead {
    fn beneath(&mut self) -> &mut dyn Disk {
        &mut self.disk
    }

    fn filtered_read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        // A stream has only the bytes that follow the last read.
        if name != self.name || offset != self.in_order.end {
            name.clone_into(&mut self.name);
            self.in_order = offset..offset;
            self.stream = None;
        }
        if self.stream.is_none()
            && offset - self.in_order.start >= IN_ORDER_WINDOWS * self.window_bytes as u64
        {
            self.stream = Stream::start(self.disk.another(), name, offset, self.window_bytes);
            // If no thread has started, the next attempt waits for as many windows again.
            self.in_order.start = offset;
        }
        self.in_order.end = offset + len as u64;
        if let Some(bytes) = self.stream.as_mut().and_then(|stream| stream.read(len)) {
            return Ok(bytes);
        }
        // The thread has ended, as it does before the file's last, partial window.
        if self.stream.take().is_some() {
            self.in_order.start = offset;
        }
        self.disk.read(name, offset, len)
    }
}

impl Stream {
    /// Starts a thread that reads the whole windows from `offset` on.
    fn start(mut disk: FileDisk, name: &str, offset: u64, window_bytes: usize) -> Option<Self> {
        let (done, filled) = channel();
        let (spent, empty) = channel();
        // Direct reads must begin at a block's boundary, so the first window has some earlier
        // bytes.
        let position = (offset % BLOCK as u64) as usize;
        let name = name.to_owned();
        let read_windows = move || {
            let first = (0..WINDOWS).map(|_| AlignedBuffer::zeroed(window_bytes));
            let offsets = (offset - position as u64..).step_by(window_bytes);
            for (offset, mut window) in offsets.zip(first.chain(empty)) {
                if disk.read_into(&name, offset, &mut window).is_err() || done.send(window).is_err()
                {
                    return;
                }
            }
        };
        spawn("read-ahead", read_windows).ok()?;
        Some(Self { filled, spent, window: None, position })
    }

    /// Returns the next `len` bytes; `None` if the thread has ended before them.
    fn read(&mut self, len: usize) -> Option<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let window = self.window.take().or_else(|| self.filled.recv().ok())?;
            let end = window.len().min(self.position + len - bytes.len());
            bytes.extend_from_slice(&window[self.position..end]);
            // The position wraps to 0 when the window is used up.
            self.position = end % window.len();
            if self.position > 0 {
                self.window = Some(window);
            } else {
                // The thread may have reached the end of the file.
                let _ = self.spent.send(window);
            }
        }
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::Probe;

    #[test]
    fn reads_in_order_come_from_windows_and_equal_the_file() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let mode = Probe::measure_disk(directory.path()).expect("a writable directory").mode;
        let content: Vec<u8> = (0..60_000_u32).flat_map(u32::to_le_bytes).collect();
        std::fs::write(directory.path().join("file"), &content).expect("the disk has space");
        let disk = FileDisk::new(directory.path(), mode);
        let mut disk = ReadAhead { window_bytes: BLOCK, ..ReadAhead::new(disk) };
        for len in [1_000, BLOCK, 3 * BLOCK + 1] {
            let mut has_streamed = false;
            for (offset, expected) in (0..).step_by(len).zip(content.chunks(len)) {
                assert_eq!(disk.read("file", offset, expected.len()).as_deref(), Ok(expected));
                has_streamed |= disk.stream.is_some();
            }
            assert!(has_streamed && disk.stream.is_none(), "{len}");
            assert!(disk.read("file", content.len() as u64, 1).is_err());
        }
    }
}
