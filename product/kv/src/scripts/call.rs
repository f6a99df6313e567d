//! The command with which a node asks a shard to run a script.
//!
//! `FLOTILLA EVAL how sha1 text function numkeys [key ...] [arg ...]`
//!
//! | argument | meaning |
//! |---|---|
//! | how | `W`, or `R` for a script that may not write; from level 2 on, then the setting |
//! | sha1 | the 20-byte SHA-1 of the text |
//! | text | the script, or the code of the function's library; empty if the shard has cached it |
//! | function | the function's name; empty for a script |
//!
//! The client's node turns `EVAL`, `EVALSHA`, `FCALL` and their read-only forms into this command.
//! The [setting](super::setting) is what only that node knows, such as the user's permissions. Logs
//! store the command, so its encoding and the tolerance of its parser must not change.

use flotilla_lua::sha1;
use flotilla_shard::FEATURE_LEVEL;
use smallvec::SmallVec;

use super::{Named, ScriptSetting};
use crate::args::{Args, ArgsBuf};
use crate::command::entry_of;
use crate::internal::Internal;
use crate::parse::parse_i64;
use crate::values::Element;

/// Index of the argument `how`.
pub(super) const HOW_AT: usize = 2;

/// Index of the first key argument.
const KEYS_AT: usize = 7;

/// A script or function with its keys and arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptCall<'a> {
    /// The SHA-1 of the text.
    pub sha1: [u8; 20],
    /// The text of the script, or the code of the function's library; `None` if it is cached.
    pub text: Option<&'a [u8]>,
    /// The function's name, as it was registered.
    pub function: Option<&'a str>,
    /// Whether the script is forbidden to write.
    pub is_read_only: bool,
    /// The declared keys.
    pub keys: Vec<&'a [u8]>,
    /// The other arguments.
    pub args: Vec<&'a [u8]>,
}

/// A [`ScriptCall`] that borrows its lists of keys and arguments.
#[derive(Clone, Copy, Debug)]
pub struct CallView<'a> {
    /// The SHA-1 of the text.
    pub sha1: [u8; 20],
    /// The text of the script, or the code of the function's library; `None` if it is cached.
    pub text: Option<&'a [u8]>,
    /// The function's name, as it was registered.
    pub function: Option<&'a str>,
    /// Whether the script is forbidden to write.
    pub is_read_only: bool,
    /// The declared keys.
    pub keys: &'a [&'a [u8]],
    /// The other arguments.
    pub args: &'a [&'a [u8]],
}

/// The keys and then the arguments of a call. Most calls need no allocation for them.
pub type CallWords<'a> = SmallVec<&'a [u8], 8>;

impl<'a> ScriptCall<'a> {
    /// A call of a script.
    pub fn new(text: &'a [u8]) -> Self {
        Self { sha1: sha1(text), text: Some(text), ..Self::default() }
    }

    /// Encodes the call as a command for a shard, in the form of feature level 1.
    pub fn to_args(&self) -> ArgsBuf {
        self.view().to_args()
    }

    /// Encodes the call with its setting, which needs feature level 2.
    pub fn to_args_with(&self, setting: &ScriptSetting<'_>) -> ArgsBuf {
        self.view().to_args_with(setting)
    }

    /// Borrows the call.
    pub(super) fn view(&self) -> CallView<'_> {
        let Self { sha1, text, function, is_read_only, .. } = *self;
        CallView { sha1, text, function, is_read_only, keys: &self.keys, args: &self.args }
    }

    /// Parses a script call; `None` for another command or a malformed call.
    pub fn of(args: Args<'a>) -> Option<Self> {
        let (head, count, mut words) = Self::head_of(args)?;
        Some(Self { keys: words.by_ref().take(count).collect(), args: words.collect(), ..head })
    }

    /// Whether a command is a call of a script that may not write.
    pub fn forbids_writes(args: Args<'a>) -> bool {
        Self::head_of(args).is_some_and(|(call, ..)| call.is_read_only)
    }

    /// The script of an encoded call.
    pub(crate) fn named_by(args: Args<'a>) -> Option<Named<'a>> {
        Self::head_of(args).map(|(Self { sha1, text, .. }, ..)| Named { sha1, text })
    }

    /// The declared keys of an encoded call.
    pub fn keys_of(args: Args<'a>) -> Option<impl Iterator<Item = &'a [u8]>> {
        Self::head_of(args).map(|(_, count, words)| words.take(count))
    }

    /// Parses a call up to its keys. Also returns their number, and the remaining words.
    #[inline(always)]
    fn head_of(args: Args<'a>) -> Option<(Self, usize, impl Iterator<Item = &'a [u8]>)> {
        if !is_script(args) {
            return None;
        }
        let mut words = args.iter();
        for _ in 0..HOW_AT {
            words.next()?;
        }
        let is_read_only = words.next()?.starts_with(b"R");
        let sha1 = words.next()?.try_into().ok()?;
        let text = words.next().filter(|text| !text.is_empty());
        let function = match words.next()? {
            [] => None,
            name => std::str::from_utf8(name).ok(),
        };
        let count = usize::try_from(parse_i64(words.next()?)?).ok()?;
        // The call must have as many keys as it declares. `is_script` has checked the other words.
        (args.len() - KEYS_AT).checked_sub(count)?;
        Some((Self { sha1, text, function, is_read_only, ..Self::default() }, count, words))
    }
}

impl<'a> CallView<'a> {
    /// Like [`ScriptCall::of`]. The empty list `words` receives the keys and arguments.
    pub(super) fn of<'b: 'a>(args: Args<'b>, words: &'a mut CallWords<'b>) -> Option<Self> {
        let (head, count, rest) = ScriptCall::head_of(args)?;
        let ScriptCall { sha1, text, function, is_read_only, .. } = head;
        rest.for_each(|word| words.push(word));
        let (keys, args) = words.split_at_checked(count)?;
        Some(Self { sha1, text, function, is_read_only, keys, args })
    }

    /// Like [`ScriptCall::to_args`].
    pub fn to_args(&self) -> ArgsBuf {
        self.encode(&[self.mode()])
    }

    /// Like [`ScriptCall::to_args_with`].
    pub fn to_args_with(&self, setting: &ScriptSetting<'_>) -> ArgsBuf {
        let head = [self.mode(), setting.flags()];
        match setting.records() {
            None => self.encode(&head),
            Some(records) => self.encode(&[&head, records.as_args().bytes()].concat()),
        }
    }

    fn mode(&self) -> u8 {
        if self.is_read_only { b'R' } else { b'W' }
    }

    fn encode(&self, how: &[u8]) -> ArgsBuf {
        let mut digits = [0; 20];
        let count = Element::Integer(self.keys.len() as i64).text(&mut digits);
        let text: &[u8] = match self.text {
            // An empty word stands for a cached text, so the shard would ask for an empty script
            // without end. A space is the same script.
            Some([]) => b" ",
            text => text.unwrap_or_default(),
        };
        let function = self.function.unwrap_or_default();
        let head: [&[u8]; KEYS_AT - 2] = [how, &self.sha1, text, function.as_bytes(), count];
        Internal::Eval.encode_lists(&[&head, self.keys, self.args])
    }
}

/// The keys of a command, or the declared keys of a call of a script.
pub fn declared_keys(args: Args<'_>) -> Vec<&[u8]> {
    declared_keys_at(args, FEATURE_LEVEL)
}

/// Like `declared_keys`, for an entry of this feature level.
pub(crate) fn declared_keys_at(args: Args<'_>, level: u8) -> Vec<&[u8]> {
    let named = || {
        let keys = entry_of(args).and_then(|spec| spec.keys_at(args, level).ok());
        keys.into_iter().flatten().map(|(_, key)| key).collect()
    };
    ScriptCall::keys_of(args).map_or_else(named, Iterator::collect)
}

/// Whether a command is a call of a script.
#[inline]
pub(crate) fn is_script(args: Args<'_>) -> bool {
    // Most commands fail at the length of their name.
    let is_ours = args.name().is_some_and(|name| name.len() == b"FLOTILLA".len());
    is_ours && args.len() >= KEYS_AT && names_script(args)
}

/// Whether a command is `FLOTILLA EVAL`. The machine asks about ten times for each call, so the
/// spelling of nodes takes a single comparison.
#[inline(never)]
fn names_script(args: Args<'_>) -> bool {
    /// The encoded name and verb, which follow the number of arguments.
    const WORDS: &[u8; 20] = b"\x08\0\0\0FLOTILLA\x04\0\0\0EVAL";
    args.bytes()[size_of::<u32>()..].first_chunk() == Some(WORDS) || Internal::Eval.matches(args)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_script_does_not_count_as_cached() {
        let encoded = ScriptCall::new(b"").to_args();
        assert!(ScriptCall::of(encoded.as_args()).is_some_and(|call| call.text.is_some()));
    }

    #[test]
    fn a_call_is_read_as_it_was_written() {
        let mut call = ScriptCall::new(b"return 1");
        for (function, keys, args) in [
            (None, vec![], vec![]),
            (Some("f"), vec![b"k".as_slice(), b""], vec![b"a".as_slice()]),
            (None, vec![], vec![b"".as_slice()]),
        ] {
            (call.function, call.keys, call.args) = (function, keys, args);
            call.is_read_only = !call.is_read_only;
            let encoded = call.to_args();
            assert_eq!(ScriptCall::of(encoded.as_args()), Some(call.clone()));
        }
        call.text = None;
        assert_eq!(ScriptCall::of(call.to_args().as_args()), Some(call));
        for other in [&[&b"GET"[..], b"k"][..], &[b"FLOTILLA", b"EVAL", b"W", b"", b"", b"", b"0"]]
        {
            assert_eq!(ScriptCall::of(ArgsBuf::from_slices(other).as_args()), None);
        }
    }
}
