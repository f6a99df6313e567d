//! A request's access to keys and channels, for access control.
//!
//! `permissions.rs` checks each use that this file finds against a user's patterns. A key that is
//! missing here would escape that check. The command table (`Spec`) gives each key Redis's key
//! flags, and this file reduces them to *reads* and *writes*.
//!
//! Most commands always access their keys in the same way, as the table states. For `SET` and
//! `BITFIELD`, whose keys are marked `variable_flags`, the options decide.

use flotilla_shard::FEATURE_LEVEL;

use super::{KeyFlag, Route, Spec, SubscriptionKind};
use crate::args::Args;

/// A request's access to one of its keys. A request that checks only the key's existence or type
/// neither reads nor writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyUse {
    /// The reply, or data stored elsewhere, depends on the value.
    pub reads: bool,
    /// The request may change or delete the value.
    pub writes: bool,
}

/// A channel, or a pattern of channels, that a request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChannelUse<'a> {
    /// The argument's number.
    pub at: usize,
    /// The channel's name, or the pattern.
    pub name: &'a [u8],
    /// Whether `name` is a pattern.
    pub is_pattern: bool,
}

impl Spec {
    /// The keys of a request, each with its argument number and its access. Empty if the request
    /// has no keys, or if its arguments are too malformed to find them; such a request can't be
    /// executed.
    pub fn key_uses<'a>(
        &self,
        args: Args<'a>,
    ) -> impl Iterator<Item = (usize, &'a [u8], KeyUse)> + use<'a> {
        self.key_uses_at(args, FEATURE_LEVEL)
    }

    /// Like `key_uses`, for the keys that an entry of this feature level finds. A script's commands
    /// are checked in the log, and an old entry must replay with the same result.
    pub(crate) fn key_uses_at<'a>(
        &self,
        args: Args<'a>,
        level: u8,
    ) -> impl Iterator<Item = (usize, &'a [u8], KeyUse)> + use<'a> {
        let first = key_use_of(self.flags_of_key(args, self.first_key as usize));
        let others = if self.other_key_flag_list.is_empty() {
            first
        } else {
            key_use_of(self.other_key_flag_list)
        };
        let first_key = self.first_key as usize;
        let keys = self.keys_at(args, level).into_iter().flatten();
        keys.map(move |(at, key)| (at, key, if at == first_key { first } else { others }))
    }

    /// The channels that a request publishes or subscribes to. Unsubscribing needs no permission.
    pub fn channel_uses<'a>(
        &self,
        args: Args<'a>,
    ) -> impl Iterator<Item = ChannelUse<'a>> + use<'a> {
        let (count, is_pattern) = match self.route {
            Route::Publish(_) => (1, false),
            Route::Subscribe(kind) => (usize::MAX, kind == SubscriptionKind::Pattern),
            _ => (0, false),
        };
        let named = args.iter().enumerate().skip(1).take(count);
        named.map(move |(at, name)| ChannelUse { at, name, is_pattern })
    }

    /// Redis's flags for a request's key at this argument number.
    pub(super) fn flags_of_key(&self, args: Args<'_>, at: usize) -> &'static [KeyFlag] {
        if at != self.first_key as usize && !self.other_key_flag_list.is_empty() {
            return self.other_key_flag_list;
        }
        self.key_flags_by_options.map_or(self.key_flag_list, |flags_of| flags_of(args))
    }

    /// Whether the command both reads and removes data.
    pub(crate) fn pops(&self) -> bool {
        [KeyFlag::Access, KeyFlag::Delete].iter().all(|flag| self.key_flag_list.contains(flag))
    }
}

/// Converts Redis's key flags to a key access.
fn key_use_of(flags: &[KeyFlag]) -> KeyUse {
    let changes =
        |flag: &KeyFlag| matches!(flag, KeyFlag::Insert | KeyFlag::Update | KeyFlag::Delete);
    KeyUse { reads: flags.contains(&KeyFlag::Access), writes: flags.iter().any(changes) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ArgsBuf;
    use crate::command::{all, resolve};

    /// Each key as `name`, then `r` if it is read and `w` if it is written.
    fn uses(line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let args = ArgsBuf::from_slices(&words);
        let spec = resolve(args.as_args()).expect("a known command");
        let shown = spec.key_uses(args.as_args()).map(|(at, key, used)| {
            assert_eq!(args.as_args().get(at), Some(key));
            let key = String::from_utf8_lossy(key);
            let (reads, writes) =
                (if used.reads { "r" } else { "" }, if used.writes { "w" } else { "" });
            format!("{key}:{reads}{writes}")
        });
        shown.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn requests_say_what_they_do_with_keys() {
        let cases = [
            ("GET a", "a:r"),
            ("EXISTS a b", "a: b:"),
            ("DEL a b", "a:w b:w"),
            ("INCR a", "a:rw"),
            ("SET a get", "a:w"),
            ("SET a 1 EX 5 GET", "a:rw"),
            ("SET a 1 IFEQ 5", "a:rw"),
            ("BITFIELD a GET u8 0 OVERFLOW SAT", "a:r"),
            ("BITFIELD a GET u8 0 SET u8 0 1", "a:rw"),
            ("BITFIELD a GET u8", "a:rw"),
            ("SORT a GET # STORE b", "a:r b:w"),
            ("SORT a STORE store ALPHA", "a:r store:w"),
            ("SORT a STORE b BY store GET STORE DESC", "a:r b:w"),
            ("SORT a BY store ALPHA", "a:r"),
            ("SORT a STORE by STORE b", "a:r b:w"),
            ("GEORADIUS a 1 1 9 km STORE store ASC", "a:r store:w"),
            ("GEORADIUSBYMEMBER a store 9 km STORE STOREDIST COUNT 1", "a:r STOREDIST:w"),
            ("ZUNIONSTORE a 2 b c", "a:w b:r c:r"),
            ("SINTERSTORE a b c", "a:w b:r c:r"),
            ("EVAL x 2 a b c", "a:rw b:rw"),
            ("EVAL_RO x 1 a b", "a:r"),
            ("PING", ""),
        ];
        for (line, expected) in cases {
            assert_eq!(uses(line), expected, "{line}");
        }
    }

    /// Otherwise a read-only user could write. Two commands write only metadata: `XREADGROUP`
    /// records deliveries to the group, for which Redis requires the same key permission as for
    /// `XREAD`, and `FLOTILLA WATCH` records the watcher.
    #[test]
    fn writes_write_and_reads_do_not() {
        let every = all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        let is_of_data = |spec: &&Spec| spec.has_keys() && !spec.is_of_node();
        for spec in every.filter(is_of_data) {
            let writes =
                [spec.key_flag_list, spec.other_key_flag_list].map(|it| key_use_of(it).writes);
            let writes_only_metadata = matches!(spec.name, "xreadgroup" | "flotilla|watch");
            let changes_key = spec.is_write() && !writes_only_metadata;
            assert_eq!(writes.contains(&true), changes_key, "{}", spec.name);
        }
    }

    #[test]
    fn requests_say_which_channels_they_need() {
        let uses = |line: &str| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let args = ArgsBuf::from_slices(&words);
            let spec = resolve(args.as_args()).expect("a known command");
            let uses = spec.channel_uses(args.as_args());
            uses.map(|it| (it.at, it.name.to_vec(), it.is_pattern)).collect::<Vec<_>>()
        };
        let of = |at, name: &str, is_pattern| (at, name.as_bytes().to_vec(), is_pattern);
        assert_eq!(uses("PUBLISH a b"), [of(1, "a", false)]);
        assert_eq!(uses("SSUBSCRIBE a b"), [of(1, "a", false), of(2, "b", false)]);
        assert_eq!(uses("PSUBSCRIBE a*"), [of(1, "a*", true)]);
        assert_eq!(uses("UNSUBSCRIBE a"), []);
    }
}
