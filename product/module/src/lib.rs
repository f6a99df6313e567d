//! The common form of the types that Redis has in modules, such as Bloom filters and time series.
//!
//! A value is a short *header* and a list of [`Pieces`]. The header consists of the fields of the
//! type's own struct, and the pieces hold all bytes that grow with the data. A type implements
//! [`ModuleValue`], and describes itself in a [`ModuleType`]. The key-value machine derives the
//! rest from those two: snapshots, digests, memory, copy on write, `DUMP` and `RESTORE`, imports
//! and exports. This crate knows neither keys nor commands, and loads no code.
//!
//! A value has two formats. Snapshots store the header and the pieces as they are. Redis stores a
//! sequence of *items*, which are numbers and strings.
//!
//! # Rules for a type
//! - The header and the pieces are the whole state, and are replicated: they must not depend on
//!   the platform, on a clock or on unseeded randomness.
//! - Each write hashes the header, and each clone copies the header. So the header must be short.
//! - Items come from clients. [`ModuleType::load`] checks all that later operations rely on, and
//!   allocates only in proportion to the items that it has read.

mod array;
mod digest;
mod header;
mod items;
mod pieces;

use std::any::Any;
use std::fmt::Debug;
use std::num::TryFromIntError;

pub use array::{Array, PIECE_BYTES};
pub use header::{HeaderReader, HeaderWriter};
pub use items::{ItemReader, ItemWriter};
pub use pieces::{Piece, Pieces};

/// The memory of a value beside its header and its pieces: its struct, and the allocations.
const VALUE_OVERHEAD_BYTES: usize = 64;

/// The bytes of a header, or the items of a value, are not those of a usable value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the value is damaged, too large, or of an unknown version")]
pub struct Invalid;

impl From<TryFromIntError> for Invalid {
    fn from(_: TryFromIntError) -> Self {
        Self
    }
}

/// A value that was read, or the failure to read it.
pub type Loaded = Result<Box<dyn ModuleValue>, Invalid>;

/// The description of a type.
#[derive(Debug)]
pub struct ModuleType {
    /// The nine letters that name the type in `TYPE`, in Redis's files and in snapshots.
    pub name: &'static str,
    /// The version of the items that [`ModuleValue::save`] writes.
    pub version: u16,
    /// Reads all items of a value, which have this version.
    pub load: fn(u16, &mut dyn ItemReader) -> Loaded,
    /// Reads the output of [`ModuleValue::write_header`]. The value has no pieces yet; the caller
    /// then appends them. The hash of the snapshot vouches for their contents.
    pub read_header: fn(&mut HeaderReader<'_>) -> Loaded,
}

/// A value of a module's type.
pub trait ModuleValue: Any + Debug + Send + Sync + Duplicate {
    /// The value's type.
    fn module_type(&self) -> &'static ModuleType;

    /// Writes all state outside the pieces.
    fn write_header(&self, header: &mut HeaderWriter<'_>);

    /// The pieces.
    fn pieces(&self) -> &Pieces;

    /// The pieces, to be loaded or freed.
    fn pieces_mut(&mut self) -> &mut Pieces;

    /// The number of parts that [`ModuleValue::save`] has.
    fn saved_parts(&self) -> usize;

    /// Writes one part of the items that Redis stores for this value at `key`. A file is written
    /// in slices, so a part should take about as long as a piece.
    fn save(&self, part: usize, key: &[u8], items: &mut dyn ItemWriter);

    /// Emits commands of a few MiB at most that create this value at `key`, also in Redis. Returns
    /// `false` if the type has no such commands, so that even a large value needs one `RESTORE`.
    fn emit_commands(&self, _key: &[u8], _emit: &mut dyn FnMut(&[&[u8]])) -> bool {
        false
    }

    /// A hash of all that clients can see, which must survive the way through items or commands.
    /// A type whose header or pieces depend on the value's history overrides this method.
    fn contents_digest(&self) -> u64 {
        let mut header = HeaderWriter::hashing();
        self.write_header(&mut header);
        header.digest().wrapping_add(self.pieces().digest())
    }
}

/// Clones a value behind a reference to its trait. Every type that is `Clone` has this trait.
pub trait Duplicate {
    /// Returns a clone, which shares the pieces.
    fn duplicate(&self) -> Box<dyn ModuleValue>;
}

impl<T: ModuleValue + Clone> Duplicate for T {
    fn duplicate(&self) -> Box<dyn ModuleValue> {
        Box::new(self.clone())
    }
}

impl dyn ModuleValue {
    /// The value as its own type; `None` for another type.
    pub fn downcast<T: ModuleValue>(&self) -> Option<&T> {
        (self as &dyn Any).downcast_ref()
    }

    /// Like `downcast`, for a change.
    pub fn downcast_mut<T: ModuleValue>(&mut self) -> Option<&mut T> {
        (self as &mut dyn Any).downcast_mut()
    }

    /// The value's bytes of memory, and a hash of its whole state. Both are equal on all replicas.
    pub fn bytes_and_digest(&self) -> (usize, u64) {
        let mut header = HeaderWriter::hashing();
        self.write_header(&mut header);
        let pieces = self.pieces();
        let bytes = VALUE_OVERHEAD_BYTES + header.written_bytes() + pieces.memory_bytes();
        (bytes, header.digest().wrapping_add(pieces.digest()))
    }
}

impl PartialEq for dyn ModuleValue {
    fn eq(&self, other: &Self) -> bool {
        self.module_type().name == other.module_type().name
            && self.contents_digest() == other.contents_digest()
    }
}
