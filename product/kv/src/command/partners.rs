//! The command table's column for *partners*: the keys that a value names, and that a command on
//! that value may use too. A time series names its source, and the destinations of its rules (P42).
//!
//! A read of partners is rare, and runs like a `SORT` with patterns. A write seldom needs the
//! partners, so it goes to the shard of its key like any other. That shard locks the partners that
//! it owns. If the write needs a partner of another shard, the shard refuses the write with
//! [`NEEDS_PARTNERS`], and the client's node starts it again as a call over several shards.

use flotilla_series::Series;

use super::{Family, Flag, Role, Spec};
use crate::args::Args;
use crate::keyspace::{BEFORE_ANY_EXPIRY_MS, Keyspace};

/// The reply to commands that need a partner which their shard neither owns nor has locked. Nothing
/// was applied, and no client gets this reply.
pub const NEEDS_PARTNERS: &[u8] =
    b"-CLUSTERDOWN the command needs a partner key of another shard, and was not applied\r\n";

/// A command's use of partners.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Partners {
    /// The command uses none.
    None,
    /// The command reads them, if the function says so for its arguments.
    Read(fn(Args<'_>) -> bool),
    /// The command may change them, if the function says so.
    Write(NeedsPartnersFn),
}

/// Whether a write needs the partners of a series, given the arguments behind the key of that
/// series, and the time of day.
pub(crate) type NeedsPartnersFn = fn(&Series, &[&[u8]], u64) -> bool;

impl Spec {
    /// Whether the command may change keys that it does not name.
    #[inline]
    pub fn may_write_partners(&self) -> bool {
        matches!(self.partners, Partners::Write(_))
    }

    /// Whether a request reads the partners of the values that it finds.
    #[inline]
    pub fn reads_partners(&self, args: Args<'_>) -> bool {
        matches!(self.partners, Partners::Read(reads) if reads(args))
    }

    /// Whether a request may read or change partners.
    #[inline]
    pub fn may_use_partners(&self, args: Args<'_>) -> bool {
        self.may_write_partners() || self.reads_partners(args)
    }

    /// Whether the command may put a value with partners under a key.
    pub(crate) fn may_place_partners(&self) -> bool {
        let is_flush = matches!(self.role, Role::FlushAll | Role::FlushDatabase);
        let swaps = self.is_write() && self.merge_of_shards().is_some() && !is_flush;
        let transfers = self.has(Flag::DenyOom) || (!self.has_one_key() && self.combine.is_none());
        swaps
            || matches!(self.role, Role::Move | Role::RunScript)
            || (self.family == Family::Generic && self.is_write() && self.has_keys() && transfers)
    }

    /// The partners of a write's keys, whether or not the write needs them.
    pub(crate) fn all_partners<'a>(&self, keyspace: &'a Keyspace, args: Args<'_>) -> Vec<&'a [u8]> {
        self.partners_where(keyspace, args, &|_, _| true)
    }

    /// The partners that a request needs if it runs now, by the shard's clock.
    pub(crate) fn needed_partners<'a>(
        &self,
        keyspace: &'a Keyspace,
        args: Args<'_>,
        now_ms: u64,
    ) -> Vec<&'a [u8]> {
        match self.partners {
            Partners::Read(reads) if reads(args) => self.all_partners(keyspace, args),
            Partners::Read(_) | Partners::None => Vec::new(),
            Partners::Write(needs) => {
                let words: Vec<&[u8]> = args.iter().collect();
                let wall_ms = now_ms.saturating_sub(keyspace.ahead_ms);
                self.partners_where(keyspace, args, &|series, at| {
                    needs(series, &words[at + 1..], wall_ms)
                })
            }
        }
    }

    /// The partners of the named series that `is_wanted` chooses by their argument numbers.
    fn partners_where<'a>(
        &self,
        keyspace: &'a Keyspace,
        args: Args<'_>,
        is_wanted: &dyn Fn(&Series, usize) -> bool,
    ) -> Vec<&'a [u8]> {
        let mut partners = Vec::new();
        for (at, key) in self.keys(args).into_iter().flatten() {
            // While an import has paused expiry, a write finds an expired series too.
            let series = keyspace.series(args.database(), key, BEFORE_ANY_EXPIRY_MS);
            partners.extend(
                series.filter(|it| is_wanted(it, at)).into_iter().flat_map(Series::partners),
            );
        }
        partners.sort_unstable();
        partners.dedup();
        partners
    }
}
