//! The peers' log: group commit on a thread, with the same system call as Flotilla's log.
//!
//! The file is a ring that was filled with zeros, so no write changes metadata. Nothing reads the
//! file back. A real log could only be slower.

use std::path::Path;
use std::sync::mpsc::{Sender, channel};

use flotilla_disk::{FileDisk, choose_write_mode};
use flotilla_storage::{AlignedBuffer, BLOCK, Disk as _};

const RING_BYTES: usize = 16 << 20;
const HEADER_BYTES: usize = 8;

type Callback = Box<dyn FnOnce() + Send>;

#[derive(Clone)]
pub struct Log(Sender<(Vec<u8>, Callback)>);

impl Log {
    pub fn create(directory: &Path) -> Self {
        std::fs::create_dir_all(directory).expect("a new directory");
        let (mode, _) = choose_write_mode(directory).expect("a working disk");
        let mut disk = FileDisk::new(directory, mode);
        disk.create("ring", RING_BYTES as u64).expect("a working disk");
        let file = disk.open_log("ring").expect("a working disk");
        let (queue, appends) = channel::<(Vec<u8>, Callback)>();
        std::thread::spawn(move || {
            let mut buffer = AlignedBuffer::zeroed(RING_BYTES);
            let mut offset = 0;
            while let Ok(first) = appends.recv() {
                let mut end = HEADER_BYTES;
                let mut callbacks = Vec::new();
                for (bytes, callback) in std::iter::once(first).chain(appends.try_iter()) {
                    buffer[end..end + bytes.len()].copy_from_slice(&bytes);
                    end += bytes.len();
                    callbacks.push(callback);
                }
                let crc = crc_fast::crc32_iscsi(&buffer[HEADER_BYTES..end]);
                buffer[..4].copy_from_slice(&(end as u32).to_le_bytes());
                buffer[4..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
                let length = end.next_multiple_of(BLOCK);
                if offset + length > RING_BYTES {
                    offset = 0;
                }
                file.write_durably(offset as u64, &buffer[..length]).expect("a working disk");
                offset += length;
                callbacks.into_iter().for_each(|callback| callback());
            }
        });
        Self(queue)
    }

    /// Appends bytes, and calls back on the log's thread once they are durable.
    pub fn append(&self, bytes: Vec<u8>, on_durable: impl FnOnce() + Send + 'static) {
        self.0.send((bytes, Box::new(on_durable))).expect("the log's thread runs");
    }
}
