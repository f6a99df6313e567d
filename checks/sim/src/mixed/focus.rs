//! The focus of a generation: a few kinds of calls that its sessions send far more often than
//! usual. Bugs between two features need two or three rare calls on one key within milliseconds.

use crate::features::{Feature, Features};
use crate::random::Random;

/// A kind of calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Focus {
    /// `WATCH`.
    Watches,
    /// Transactions without `WATCH`.
    Transactions,
    /// Scripts and functions, also with undeclared keys.
    Scripts,
    /// Transactions and scripts that are discarded or fail.
    Failures,
    /// Commands with several keys, which take locks in several shards.
    SeveralKeys,
    /// Blocking commands.
    Blocking,
    /// Commands that remove or swap all keys.
    Flushes,
    /// Commands that set a time to live.
    Expiry,
    /// Reads in place of most writes, so that a single change is noticed.
    Reads,
    /// Values so large that a call over several shards runs in their shard.
    LargeValues,
    /// Scripts that need a trial.
    Trials,
    /// Scripts and transactions that are chains on one key.
    Chains,
    /// Searches.
    Searches,
}

/// Each focus, the feature that it needs, and its chance in percent.
const CHANCES: [(Focus, Feature, u64); 12] = [
    (Focus::Watches, Feature::Transactions, 40),
    (Focus::Scripts, Feature::Scripts, 35),
    (Focus::Failures, Feature::Commands, 25),
    (Focus::SeveralKeys, Feature::Commands, 30),
    (Focus::Blocking, Feature::Blocking, 25),
    (Focus::Flushes, Feature::Flushes, 40),
    (Focus::Expiry, Feature::Expiry, 20),
    (Focus::Reads, Feature::Commands, 25),
    (Focus::LargeValues, Feature::Commands, 20),
    (Focus::Trials, Feature::Kills, 40),
    (Focus::Chains, Feature::Commands, 35),
    (Focus::Searches, Feature::Search, 30),
];

/// A set of [`Focus`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Foci(u16);

impl Foci {
    pub(super) fn draw(features: Features, random: &mut Random) -> Self {
        let drawn =
            CHANCES.iter().filter(|(_, it, percent)| features.has(*it) && random.chance(*percent));
        Self(drawn.fold(0, |all, (focus, ..)| all | 1 << *focus as u8))
    }

    /// Draws the foci of a run with few features: each of those features is likely to be one.
    pub(super) fn draw_dense(features: Features, random: &mut Random) -> Self {
        let mut foci = Self::draw(features, random);
        let more =
            CHANCES.iter().filter(|it| it.1 != Feature::Commands || it.0 == Focus::SeveralKeys);
        for (focus, feature, _) in more.chain(&[(Focus::Transactions, Feature::Transactions, 0)]) {
            foci.0 |= u16::from(features.has(*feature) && random.chance(45)) << *focus as u8;
        }
        foci
    }

    pub(super) fn has(self, focus: Focus) -> bool {
        self.0 & 1 << focus as u8 != 0
    }

    /// A chance in percent: `usual`, or four times that for a focus.
    pub(super) fn percent(self, focus: Focus, usual: u64) -> u64 {
        if self.has(focus) { 4 * usual } else { usual }
    }
}
