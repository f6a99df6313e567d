//! The properties of blocking commands, such as `BLPOP` and `XREAD BLOCK`, that the client's node
//! needs (P17).
//!
//! On a shard, a blocking command is a single try that never waits. The client's node
//! (`node-clients/blocking`) tries again while [`found_nothing`] holds for the reply, until
//! [`blocking_timeout`] has passed. Between two tries, the node waits for a notice from the leader
//! of a key's shard.

use super::{Flag, Role, Spec, Timeout, entry_of};
use crate::args::{Args, ArgsBuf};
use crate::commands::stream::reading::XreadArgs;
use crate::execute::{Failure, timeout};

/// The timeout of a request in milliseconds, where 0 means forever; `None` if the request never
/// blocks.
///
/// # Errors
/// The error text for the client, if the timeout is invalid.
pub fn blocking_timeout(args: Args<'_>) -> Option<Result<u64, Vec<u8>>> {
    let text = match entry_of(args)?.timeout {
        Timeout::None => return None,
        Timeout::First => args.get(1),
        Timeout::Last => args.iter().last(),
        // Invalid options make the command fail at its first attempt, so the command does not
        // block.
        Timeout::Block => return XreadArgs::parse(args).ok()?.timeout_ms.map(Ok),
    };
    Some(timeout::seconds(text?).map_err(Failure::into_text))
}

/// Whether a reply shows that a blocking command found no data. The command has then changed
/// nothing, except that `XREADGROUP` records when the consumer was last seen.
pub fn found_nothing(spec: &Spec, reply: &[u8]) -> bool {
    spec.has(Flag::Blocking) && is_null(reply)
}

/// Whether a reply is null, in RESP3 or as RESP2's null array, as that of a pop from empty keys is.
pub fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"_\r\n" | b"*-1\r\n")
}

/// An id in a request that stands for the current end of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamEnd<'a> {
    /// The stream's key. `FLOTILLA LASTID` resolves the id.
    pub key: &'a [u8],
    /// The argument number of the id.
    pub id_at: usize,
}

/// Returns the streams for which an `XREAD` has the id `$`.
///
/// Repeated attempts must use explicit ids: with `$`, an attempt would skip the entries that
/// arrived since the previous attempt.
pub fn stream_ends(args: Args<'_>) -> Vec<StreamEnd<'_>> {
    let is_read = entry_of(args).is_some_and(|spec| spec.role == Role::StreamRead);
    if !is_read {
        return Vec::new();
    }
    let parsed = XreadArgs::parse(args).ok();
    let streams = parsed.into_iter().flat_map(XreadArgs::streams);
    let at_end = streams.filter(|(.., id)| *id == b"$");
    at_end.map(|(key, id_at, _)| StreamEnd { key, id_at }).collect()
}

/// A copy of the request with the arguments at these indexes replaced.
pub fn with_args_replaced(args: Args<'_>, words: &[(usize, &[u8])]) -> ArgsBuf {
    let mut changed = ArgsBuf::new().with_context_of(args);
    for (at, word) in args.iter().enumerate() {
        let other = words.iter().find(|(other_at, _)| *other_at == at);
        changed.push(other.map_or(word, |(_, word)| word));
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ArgsBuf;
    use crate::command::resolve;

    #[test]
    fn a_request_says_how_long_it_waits() {
        let timeout_of = |line: &str| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            blocking_timeout(ArgsBuf::from_slices(&words).as_args())
        };
        assert_eq!(timeout_of("blpop 1 2 3"), Some(Ok(3_000)));
        assert_eq!(timeout_of("BLMPOP 0 1 9 LEFT"), Some(Ok(0)));
        assert_eq!(timeout_of("BZMPOP 0.0001 1 9 MIN"), Some(Ok(1)));
        assert_eq!(timeout_of("BLMOVE 1 2 LEFT RIGHT 5"), Some(Ok(5_000)));
        assert_eq!(timeout_of("LPOP 1 2"), None);
        let negative = b"ERR timeout is negative".to_vec();
        assert_eq!(timeout_of("BRPOP 1 -2"), Some(Err(negative)));
    }

    #[test]
    fn ends_of_streams_are_told_and_replaced() {
        let words = "XREAD BLOCK 5 STREAMS $ b c $ 7 $".split(' ').map(str::as_bytes);
        let mut args = ArgsBuf::from_slices(&words.collect::<Vec<_>>());
        args.set_database(3);
        let ends = stream_ends(args.as_args());
        let end = |key, id_at| StreamEnd { key, id_at };
        assert_eq!(ends, [end(&b"$"[..], 7), end(b"c", 9)]);
        assert_eq!(blocking_timeout(args.as_args()), Some(Ok(5)));
        let changed = with_args_replaced(args.as_args(), &[(7, b"1-1"), (9, b"0-0")]);
        let words: Vec<&[u8]> = changed.as_args().iter().skip(4).collect();
        assert_eq!(words, [&b"$"[..], b"b", b"c", b"1-1", b"7", b"0-0"]);
        assert_eq!((changed.as_args().database(), stream_ends(changed.as_args())), (3, vec![]));
    }

    #[test]
    fn only_a_null_is_nothing() {
        let found_nothing = |name: &[u8], reply: &[u8]| {
            let args = ArgsBuf::from_slices(&[name, b"k", b"0"]);
            found_nothing(resolve(args.as_args()).expect("a command"), reply)
        };
        assert!(found_nothing(b"BLPOP", b"_\r\n") && found_nothing(b"BLPOP", b"*-1\r\n"));
        assert!(!found_nothing(b"BLPOP", b"*2\r\n$1\r\nk\r\n$1\r\n_\r\n"));
        assert!(!found_nothing(b"LPOP", b"_\r\n"));
    }
}
