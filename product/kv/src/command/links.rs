//! The command table's column for *links*: the keys that a value names, and that a command on that
//! value may use too. A time series names its source, and the destinations of its rules (P42).
//!
//! A read of links is rare, and runs like a `SORT` with patterns. A write seldom needs the links,
//! so it goes to the shard of its key like any other. That shard locks the links that it owns. If
//! the write needs a link of another shard, the shard refuses the write with [`NEEDS_LINKS`], and
//! the client's node starts it again as a call over several shards.

use flotilla_series::Series;

use super::{Family, Flag, Role, Spec};
use crate::args::Args;
use crate::keyspace::{BEFORE_ANY_EXPIRY_MS, Keyspace};

/// The reply to commands that need a link which their shard neither owns nor has locked. Nothing
/// was applied, and no client gets this reply.
pub const NEEDS_LINKS: &[u8] =
    b"-CLUSTERDOWN the command needs a linked key of another shard, and was not applied\r\n";

/// A command's use of links.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Links {
    /// The command uses none.
    None,
    /// The command reads them, if the function says so for its arguments.
    Read(fn(Args<'_>) -> bool),
    /// The command may change them, if the function says so.
    Write(NeedsLinksFn),
}

/// Whether a write needs the links of a series, given the arguments behind the key of that series,
/// and the time of day.
pub(crate) type NeedsLinksFn = fn(&Series, &[&[u8]], u64) -> bool;

impl Spec {
    /// Whether the command may change keys that it does not name.
    #[inline]
    pub fn may_write_links(&self) -> bool {
        matches!(self.links, Links::Write(_))
    }

    /// Whether a request reads the links of the values that it finds.
    #[inline]
    pub fn reads_links(&self, args: Args<'_>) -> bool {
        matches!(self.links, Links::Read(reads) if reads(args))
    }

    /// Whether a request may read or change links.
    #[inline]
    pub fn may_use_links(&self, args: Args<'_>) -> bool {
        self.may_write_links() || self.reads_links(args)
    }

    /// Whether the command may put a value with links under a key.
    pub(crate) fn may_place_links(&self) -> bool {
        let is_flush = matches!(self.role, Role::FlushAll | Role::FlushDatabase);
        let swaps = self.is_write() && self.merge_of_shards().is_some() && !is_flush;
        let transfers = self.has(Flag::DenyOom) || (!self.has_one_key() && self.combine.is_none());
        swaps
            || matches!(self.role, Role::Move | Role::RunScript)
            || (self.family == Family::Generic && self.is_write() && self.has_keys() && transfers)
    }

    /// The links of a write's keys, whether or not the write needs them.
    pub(crate) fn all_links<'a>(&self, keyspace: &'a Keyspace, args: Args<'_>) -> Vec<&'a [u8]> {
        self.links_where(keyspace, args, &|_, _| true)
    }

    /// The links that a request needs if it runs now, by the shard's clock.
    pub(crate) fn needed_links<'a>(
        &self,
        keyspace: &'a Keyspace,
        args: Args<'_>,
        now_ms: u64,
    ) -> Vec<&'a [u8]> {
        match self.links {
            Links::Read(reads) if reads(args) => self.all_links(keyspace, args),
            Links::Read(_) | Links::None => Vec::new(),
            Links::Write(needs) => {
                let words: Vec<&[u8]> = args.iter().collect();
                let wall_ms = now_ms.saturating_sub(keyspace.ahead_ms);
                self.links_where(keyspace, args, &|series, at| {
                    needs(series, &words[at + 1..], wall_ms)
                })
            }
        }
    }

    /// The links of the named series that `is_wanted` chooses by their argument numbers.
    fn links_where<'a>(
        &self,
        keyspace: &'a Keyspace,
        args: Args<'_>,
        is_wanted: &dyn Fn(&Series, usize) -> bool,
    ) -> Vec<&'a [u8]> {
        let mut links = Vec::new();
        for (at, key) in self.keys(args).into_iter().flatten() {
            // While an import has paused expiry, a write finds an expired series too.
            let series = keyspace.series(args.database(), key, BEFORE_ANY_EXPIRY_MS);
            links.extend(series.filter(|it| is_wanted(it, at)).into_iter().flat_map(Series::links));
        }
        links.sort_unstable();
        links.dedup();
        links
    }
}
