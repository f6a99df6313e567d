//! Splits `XREAD` and `XREADGROUP` into one command per stream.
//!
//! These commands list all keys and then all ids, so `split.rs` can't split them. The coordinator
//! uses the parts for streams in several shards, and [`Merge::Streams`](super::Merge::Streams)
//! joins the replies. A move of keys uses a part to replay the command on one stream
//! (`execute/effects.rs`).

use super::{Role, entry_of};
use crate::args::{Args, ArgsBuf};
use crate::commands::stream::reading::{XreadArgs, has_claim};

/// The most bytes of options that the parts of one command may repeat in total.
const REPEATED_BYTES_MAX: usize = 16 << 20;

/// An `XREAD` or `XREADGROUP`, split by stream.
#[derive(Clone, Debug)]
pub struct StreamReads {
    /// The group's name, for `XREADGROUP`.
    pub group: Option<Vec<u8>>,
    /// The parts, in the order of the keys.
    pub each: Vec<StreamRead>,
}

/// The command for one stream.
#[derive(Clone, Debug)]
pub struct StreamRead {
    /// The stream's key.
    pub key: Vec<u8>,
    /// The original options, with only this key and its id.
    pub args: ArgsBuf,
    /// Whether the command accepts the id; otherwise the reply is an error.
    pub is_id_valid: bool,
}

/// Splits a request by stream. Returns `None` for other commands, for invalid options, and if the
/// parts would repeat more than 16 MiB of options.
pub fn stream_reads(args: Args<'_>) -> Option<StreamReads> {
    entry_of(args).filter(|spec| matches!(spec.role, Role::StreamRead | Role::GroupRead))?;
    let parsed = XreadArgs::parse(args).ok()?;
    let (first_key, count) = parsed.keys();
    let options: Vec<&[u8]> = args.iter().take(first_key).collect();
    let options = ArgsBuf::from_slices(&options).with_context_of(args);
    // Each part repeats the options, so a long name and many keys would multiply the request's
    // size.
    if options.as_args().bytes().len().saturating_mul(count) > REPEATED_BYTES_MAX {
        return None;
    }
    let each = parsed.streams().map(|(key, _, id)| {
        let mut args = options.clone();
        args.push(key);
        args.push(id);
        StreamRead { key: key.to_vec(), args, is_id_valid: parsed.accepts(id) }
    });
    Some(StreamReads { group: parsed.group().map(<[u8]>::to_vec), each: each.collect() })
}

/// Whether time alone can bring a blocked command data: `XREADGROUP` with `CLAIM`.
pub fn awaits_idle_entries(args: Args<'_>) -> bool {
    entry_of(args).is_some_and(|spec| spec.role == Role::GroupRead) && has_claim(args)
}
