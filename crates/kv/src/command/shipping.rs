//! The column for writes of a large value in an [exclusive call](crate::exclusive).

use crate::args::Args;

/// The form in which the commit repeats a write that a shard has dry-run on a copy.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shipping {
    /// Not at all: the node fetches the value.
    Never,
    /// As it is. It depends on neither time nor chance, and its short reply can't be refused.
    Command,
    /// As it is, if one shard has both keys. The command gives a value a new name or a copy.
    Renaming,
    /// A pop of one element becomes this command, with this range after the key.
    Trim(&'static [&'static [u8]; 3]),
    /// With the generated id, at the position that this function finds.
    WithId(fn(Args<'_>) -> Option<usize>),
}

/// The position of the id in an `XADD` whose options don't depend on the time.
pub(crate) fn id_position(args: Args<'_>) -> Option<usize> {
    let mut at = 2;
    loop {
        at += match &args.get(at)?.to_ascii_lowercase()[..] {
            b"nomkstream" => 1,
            b"maxlen" | b"minid" | b"limit" => {
                2 + usize::from(matches!(args.get(at + 1)?, b"=" | b"~"))
            }
            [b'*' | b'0'..=b'9', ..] => return Some(at),
            _ => return None,
        };
    }
}
