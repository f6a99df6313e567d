//! Read batches: one request with many clients' parts of cross-shard reads (P16).
//!
//! A read batch is `FLOTILLA peek key command [key command ...]`, encoded like a
//! [compound](super::compound). For each key, the reply has a bulk string: the key's mark, and then
//! the command's reply. An empty command asks only for the mark.
//!
//! The parts belong to different clients, so a read batch never waits for a lock or a job. A part
//! that would have to wait gets an empty string, and its read is repeated alone.

use flotilla_resp::encode;
use flotilla_shard::slot_of;

use super::{Failure, ReadCall, compound};
use crate::args::{Args, ArgsBuf};
use crate::internal::Internal;
use crate::keyspace::LOOKED_AT;
use crate::scope::Scope;
use crate::state::ShardView;
use crate::transactions::LockQueue;

/// The most parts of one read batch.
pub const PARTS_MAX: usize = 256;
/// The most elements that one part may process.
const ELEMENTS_MAX: usize = 100;
/// No further command runs once the reply has this many bytes.
const BYTES_MAX: usize = 1 << 20;

/// A value that changes whenever its key does.
pub type Mark = [u8; 8];

/// Begins a read batch in one database.
pub fn begin(database: u8) -> ArgsBuf {
    let mut batch = Internal::ReadBatch.encode([]);
    batch.set_database(database);
    batch
}

/// Adds a part: a key, and a command that reads only this key, if any.
pub fn add(batch: &mut ArgsBuf, key: &[u8], command: Option<Args<'_>>) {
    batch.push(key);
    batch.push(command.map_or(&[], |command| command.bytes()));
}

/// Takes the next part's mark and reply off the reply of a read batch. `None` if the shard has
/// skipped the part, or if the whole read batch has failed.
pub fn next_part<'a>(replies: &mut &'a [u8]) -> Option<(Mark, &'a [u8])> {
    let (mark, reply) = compound::next_bulk(replies)?.split_first_chunk()?;
    Some((*mark, reply))
}

/// `FLOTILLA peek key command [key command ...]`
pub(crate) fn serve(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let ReadCall { keyspace, documents, context, lock_queue, .. } = *call;
    let view = ShardView { keyspace, documents, context, lock_queue };
    let (end, mut part) = (out.len() + BYTES_MAX, Vec::new());
    let mut words = call.args.iter().skip(2);
    let pairs = std::iter::from_fn(|| words.next().zip(words.next()));
    let parts: Vec<_> = pairs.map(|(key, command)| (slot_of(key), key, command)).collect();
    for (number, &(slot, key, command)) in parts.iter().enumerate() {
        if number.is_multiple_of(LOOKED_AT) {
            keyspace.prefetch(parts[number..].iter().map(|(slot, key, _)| (slot.0, Some(*key))));
        }
        let is_locked =
            |queue: &LockQueue| queue.is_taken(keyspace.locked_key(slot.0, key), u64::MAX);
        part.clear();
        if !lock_queue.is_some_and(is_locked) && (command.is_empty() || out.len() < end) {
            let at = keyspace.table(slot, call.args.database());
            part.extend(keyspace.mark_of(at, key, call.scope.now_ms).to_le_bytes());
            let scope = Scope { slot: Some(slot), ..*call.scope };
            if !command.is_empty() && !read(view, &scope, command, &mut part)? {
                part.clear();
            }
        }
        encode::bulk(out, &part);
    }
    Ok(())
}

/// Appends the reply of an encoded command. Returns false if the command is too heavy.
fn read(
    view: ShardView<'_>,
    scope: &Scope<'_>,
    command: &[u8],
    out: &mut Vec<u8>,
) -> Result<bool, Failure> {
    let args = Args::parse(command).map_err(|_| Failure::NotExecutableHere)?;
    Ok(view.try_read(scope, args, ELEMENTS_MAX, out))
}
