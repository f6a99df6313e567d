//! The command table's column for writes of a large value in an [exclusive call](crate::exclusive).
//!
//! An exclusive call locks all data shards, and runs on one node, which fetches the values that the
//! call uses. A large value would be costly to fetch and to write back. So the node may *ship* a
//! command instead (`exclusive/shipping.rs`): the value's shard runs the command on a copy, for its
//! reply, and the commit repeats the write. This column says in which form that repetition gives
//! the same result.

use crate::args::Args;

/// The form in which the commit repeats a write that a shard has dry-run on a copy.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shipping {
    /// Not at all: the node fetches the value.
    Never,
    /// As it is. The command depends on neither time, chance nor the feature level, and its short
    /// reply can't be refused.
    Command,
    /// As it is, if the two score limits after the key mean the same at every feature level.
    ScoreRange,
    /// As it is, if one shard has both keys. The command gives a value a new name or a copy.
    Renaming,
    /// A pop of one element becomes a trim. The three words are that command's name, and the range
    /// that follows the key.
    Trim(&'static [&'static [u8]; 3]),
    /// As it is, but with the id that the first run has generated, at the position that this
    /// function finds.
    WithId(fn(Args<'_>) -> Option<usize>),
}

/// The position of the id in an `XADD`. `None` if the command has an option other than
/// `NOMKSTREAM`, `MAXLEN`, `MINID` and `LIMIT`, or has no id.
pub(crate) fn id_position(args: Args<'_>) -> Option<usize> {
    // The options begin after the name and the key.
    let mut at = 2;
    loop {
        at += match &args.get(at)?.to_ascii_lowercase()[..] {
            b"nomkstream" => 1,
            b"maxlen" | b"minid" | b"limit" => {
                // The keyword, its operand, and perhaps `=` or `~` between them.
                2 + usize::from(matches!(args.get(at + 1)?, b"=" | b"~"))
            }
            [b'*' | b'0'..=b'9', ..] => return Some(at),
            _ => return None,
        };
    }
}
