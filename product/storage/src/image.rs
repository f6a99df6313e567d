//! Reads from a failing medium. Unreadable blocks are zero-filled and recorded.
//!
//! One bad sector makes a read of a whole segment fail. Recovery and the log's other readers use an
//! [`Image`], so that such a sector costs only the frame that holds it.

use std::collections::BTreeSet;

use crate::disk::{Disk, DiskError};
use crate::format::BLOCK;

/// The readable content of part of a file. Zeros are never a valid frame or header, so an
/// unreadable block counts as a damaged block.
#[derive(Clone, Debug)]
pub(crate) struct Image {
    pub(crate) bytes: Vec<u8>,
    /// The numbers of the unreadable blocks, counted from the start of `bytes`.
    pub(crate) unreadable: BTreeSet<usize>,
}

impl Image {
    /// Reads `length` bytes of a file at `offset`, and retries block by block after an error. Fails
    /// if no block is readable, since such a failure is not local damage.
    pub(crate) fn read(
        disk: &mut dyn Disk,
        file: &str,
        offset: u64,
        length: usize,
    ) -> Result<Self, DiskError> {
        let error = match disk.read(file, offset, length) {
            Ok(bytes) => return Ok(Self { bytes, unreadable: BTreeSet::new() }),
            Err(error) => error,
        };
        let mut image = Self { bytes: vec![0; length], unreadable: BTreeSet::new() };
        for (number, block) in image.bytes.chunks_mut(BLOCK).enumerate() {
            match disk.read(file, offset + (number * BLOCK) as u64, block.len()) {
                Ok(bytes) => block.copy_from_slice(&bytes),
                Err(_) => {
                    image.unreadable.insert(number);
                }
            }
        }
        if image.unreadable.len() == length.div_ceil(BLOCK) { Err(error) } else { Ok(image) }
    }

    /// Whether everything could be read.
    pub(crate) fn is_whole(&self) -> bool {
        self.unreadable.is_empty()
    }
}
