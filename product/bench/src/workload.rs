//! Workloads: the mix of operations and the key distribution.
//!
//! A [`Workload`] is a name for `--workload`, and its doc comments are help texts. A [`Mix`] is
//! that workload's definition, from which `requests.rs` draws operations. Invariant:
//! `reads + modifies <= 1`.

use clap::ValueEnum;

use super::keys::Distribution;
use crate::requests::Kind;

/// A named mix of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// SET only
    Set,
    /// GET only
    Get,
    /// GET and SET
    Mixed,
    /// YCSB A: half GET, half SET, zipfian keys
    YcsbA,
    /// YCSB B: 95 % GET, 5 % SET, zipfian keys
    YcsbB,
    /// YCSB C: GET only, zipfian keys
    YcsbC,
    /// YCSB F: half GET, half read-modify-write (GET, then SET of the same key), zipfian keys
    YcsbF,
    /// GET, then SET after a miss, zipfian keys; shows the hit ratio
    Cache,
    /// Like cache, but a quarter of the operations are scans: runs of keys in their order
    CacheScans,
    /// MGET of ten keys
    Mget,
    /// EVAL of a rate limiter, which counts and sets an expiry
    Eval,
}

/// The fraction of each kind of operation, and the key distribution.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Mix {
    /// The name used in reports.
    pub(crate) name: &'static str,
    /// The fraction of operations of the kind `read`, from 0 to 1.
    pub(crate) reads: f64,
    /// The fraction that GET a key, wait for its value, and then SET it. The rest are a single SET.
    pub(crate) modifies: f64,
    /// The kind of those operations: a GET, or another kind that takes the share of the GETs.
    pub(crate) read: Kind,
    /// Whether scans interrupt the keys of the distribution.
    pub(crate) has_scans: bool,
    /// The key distribution.
    pub(crate) distribution: Distribution,
}

impl Workload {
    /// The workload's mix, with its default key distribution.
    pub(crate) fn mix(self) -> Mix {
        let (name, reads, modifies, distribution) = match self {
            Self::Set => ("set", 0.0, 0.0, Distribution::Uniform),
            Self::Get => ("get", 1.0, 0.0, Distribution::Uniform),
            Self::Mixed => ("mixed", 0.5, 0.0, Distribution::Uniform),
            Self::YcsbA => ("ycsb-a", 0.5, 0.0, Distribution::Zipfian),
            Self::YcsbB => ("ycsb-b", 0.95, 0.0, Distribution::Zipfian),
            Self::YcsbC => ("ycsb-c", 1.0, 0.0, Distribution::Zipfian),
            Self::YcsbF => ("ycsb-f", 0.5, 0.5, Distribution::Zipfian),
            Self::Mget => ("mget", 1.0, 0.0, Distribution::Uniform),
            Self::Eval => ("eval", 1.0, 0.0, Distribution::Uniform),
            Self::Cache => ("cache", 1.0, 0.0, Distribution::Zipfian),
            Self::CacheScans => ("cache-scans", 1.0, 0.0, Distribution::Zipfian),
        };
        let has_scans = self == Self::CacheScans;
        let read = match self {
            Self::Cache | Self::CacheScans => Kind::CacheAside,
            Self::Mget => Kind::ReadMany,
            Self::Eval => Kind::Limit,
            _ => Kind::Read,
        };
        Mix { name, reads, modifies, read, has_scans, distribution }
    }
}

impl Mix {
    /// A mix of uniform keys with this fraction of reads, from 0 to 1.
    pub(crate) fn of_share(reads: f64) -> Self {
        let workload = match reads {
            0.0 => Workload::Set,
            1.0 => Workload::Get,
            _ => Workload::Mixed,
        };
        Self { reads, ..workload.mix() }
    }

    /// The name shown in the table.
    pub(crate) fn label(&self) -> String {
        match self.name {
            "mixed" => format!("{} % get", (self.reads * 100.0).round()),
            name => name.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_never_exceed_the_whole() {
        for workload in Workload::value_variants() {
            let mix = workload.mix();
            assert!(mix.reads + mix.modifies <= 1.0, "{mix:?}");
        }
    }

    #[test]
    fn a_share_of_reads_has_a_name() {
        let labels = [0.0, 0.9, 1.0].map(|share| Mix::of_share(share).label());
        assert_eq!(labels, ["set", "90 % get", "get"]);
    }
}
