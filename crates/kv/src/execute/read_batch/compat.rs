//! Read batches below feature level 4: `FLOTILLA peek key command [key command ...]`.
//!
//! Each part has one key. The reply has no index, and a mark is a hash, which only a second round
//! can check.

use crate::args::ArgsBuf;
use crate::execute::{Failure, ReadCall};
use crate::internal::Internal;
use crate::keyspace::Keyspace;

/// Begins a read batch in one database.
pub fn begin(database: u8) -> ArgsBuf {
    let mut batch = Internal::Peek.encode([]);
    batch.set_database(database);
    batch
}

/// `FLOTILLA peek key command [key command ...]`
pub(crate) fn serve(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    super::serve_parts(call, Keyspace::mark_of, out)
}
