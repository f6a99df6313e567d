//! The form in which a call of a script, or a search, carries its user's permissions to a shard: a
//! list of words, encoded as the arguments of a command.
//!
//! The client's node encodes, and each replica decodes. The bytes of a script's call stay in the
//! log, so the format is a stored one. Commands stand by name, since their numbers differ between
//! versions. The words after a grant's first word belong to that grant.
//!
//! | word | meaning |
//! |---|---|
//! | `0` or `1` | a grant begins, with no commands or with all |
//! | `+name`, `-name` | a command or subcommand is allowed or forbidden |
//! | `=name first` | a command is allowed with this first argument |
//! | `K`, `C` | all keys, all channels are allowed |
//! | `r`, `w` or `b`, then a pattern | these keys may be read, written, or both |
//! | `&`, then a pattern | these channels are allowed |

use super::{CommandSet, Grant, KeyPattern, Pattern, Permissions};
use crate::args::{Args, ArgsBuf};
use crate::command::{KeyUse, Spec, all, by_full_name};

impl Permissions {
    /// Encodes the permissions for [`ScriptSetting`](crate::scripts::ScriptSetting).
    pub fn encode(&self) -> Vec<u8> {
        let mut words = ArgsBuf::new();
        for grant in &self.grants {
            grant.encode(&mut |tag, text| words.push(&[&[tag], text].concat()));
        }
        words.into_bytes()
    }

    /// Decodes permissions. Malformed bytes allow nothing.
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let mut grants: Vec<Grant> = Vec::new();
        let read = |word: &[u8]| match word.split_first()? {
            (tag @ (b'0' | b'1'), _) => {
                let commands = if *tag == b'1' { CommandSet::all() } else { CommandSet::default() };
                grants.push(Grant { commands, ..Grant::default() });
                Some(())
            }
            (tag, text) => grants.last_mut()?.read(*tag, text),
        };
        let is_whole = Args::parse(bytes).ok().and_then(|words| words.iter().try_for_each(read));
        is_whole.map_or_else(Self::default, |()| Self { grants })
    }
}

impl Grant {
    fn encode(&self, put: &mut impl FnMut(u8, &[u8])) {
        let (allowed, forbidden): (Vec<_>, Vec<_>) =
            every_spec().partition(|spec| self.commands.has(spec));
        // The shorter list is written: the exceptions from all commands, or from none.
        let (begin, sign, listed) = if forbidden.len() < allowed.len() {
            (b'1', b'-', forbidden)
        } else {
            (b'0', b'+', allowed)
        };
        put(begin, b"");
        for spec in listed {
            put(sign, spec.name.as_bytes());
        }
        for (number, first) in &self.commands.first_arguments {
            let name = every_spec().find(|spec| spec.number == *number).map_or("", |it| it.name);
            put(b'=', &[name.as_bytes(), b" ", first].concat());
        }
        for (is_all, tag) in [(self.has_all_keys, b'K'), (self.has_all_channels, b'C')] {
            if is_all {
                put(tag, b"");
            }
        }
        for KeyPattern { pattern, allowed } in &self.keys {
            let tag = match (allowed.reads, allowed.writes) {
                (true, true) => b'b',
                (true, false) => b'r',
                (false, _) => b'w',
            };
            put(tag, pattern.text());
        }
        self.channels.iter().for_each(|pattern| put(b'&', pattern.text()));
    }

    /// Reads one word into this grant; `None` if the word is malformed. A command that this version
    /// lacks can't be called, and is skipped.
    fn read(&mut self, tag: u8, text: &[u8]) -> Option<()> {
        match tag {
            b'+' | b'-' => {
                if let Some(spec) = by_full_name(text) {
                    // Subcommands are listed singly, so a container's word must not change them.
                    self.commands.set_bit(spec, tag == b'+');
                }
            }
            b'=' => {
                let (name, first) = text.split_at(text.iter().position(|byte| *byte == b' ')?);
                if let Some(spec) = by_full_name(name) {
                    self.commands.allow_first_argument(spec, &first[1..]);
                }
            }
            b'K' => self.has_all_keys = true,
            b'C' => self.has_all_channels = true,
            b'r' | b'w' | b'b' => {
                let allowed = KeyUse { reads: tag != b'w', writes: tag != b'r' };
                self.keys.push(KeyPattern { pattern: Pattern::new(text)?, allowed });
            }
            b'&' => self.channels.push(Pattern::new(text)?),
            _ => return None,
        }
        Some(())
    }
}

/// All commands and subcommands.
fn every_spec() -> impl Iterator<Item = &'static Spec> {
    all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoded_permissions_allow_the_same() {
        let spec = |name: &str| by_full_name(name.as_bytes()).expect("a command");
        let pattern = |text: &str| Pattern::new(text.as_bytes()).expect("a short pattern");
        let mut few = Grant::default();
        few.commands.set(spec("get"), true);
        few.commands.set(spec("object|encoding"), true);
        few.commands.allow_first_argument(spec("select"), b"3");
        for (text, reads, writes) in [("a*", true, false), ("b", false, true), ("c?", true, true)] {
            few.keys.push(KeyPattern { pattern: pattern(text), allowed: KeyUse { reads, writes } });
        }
        few.channels.push(pattern("news.*"));
        let mut most = Grant::everything();
        most.commands.set(spec("flushall"), false);
        most.commands.set(spec("xgroup|destroy"), false);
        let permissions = Permissions::new(vec![few, most]);
        let bytes = permissions.encode();
        assert_eq!(Permissions::decode(&bytes), permissions);
        assert!(bytes.len() < 200, "the shorter list is written: {} bytes", bytes.len());
        assert_eq!(Permissions::decode(&bytes[..bytes.len() - 1]), Permissions::default());
    }
}
