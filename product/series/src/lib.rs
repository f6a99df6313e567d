//! Time series, as Redis's commands `TS.*` have them.
//!
//! A [`Series`] has samples in the order of their timestamps, labels, and [rules](Rule) that
//! compact its samples into other series. This crate knows no keyspace. A rule names its
//! destination by bytes, and a write returns the [changes](Compaction) that the caller must apply
//! to the destinations.
//!
//! | module | job |
//! |---|---|
//! | `gorilla`, `chunk`, `samples` | the compression, one piece of samples, and the list of pieces |
//! | `series`, `rule`, `labels` | a series with its policies, its rules and its labels |
//! | `aggregate`, `range` | aggregators and buckets, and the evaluation of a range |
//! | `header`, `items` | the formats of snapshots and of Redis |
//! | [`request`], [`reply`], [`parts`] | arguments, replies, and the merge of the shards' replies |
//!
//! All arithmetic is exactly specified by IEEE 754, so replicas agree on every platform.

mod aggregate;
mod chunk;
mod gorilla;
mod header;
mod items;
mod labels;
pub mod parts;
mod range;
pub mod reply;
pub mod request;
mod rule;
mod samples;
mod series;

pub use aggregate::{Aggregator, Buckets};
pub use labels::{Filter, Labels};
pub use range::{Budget, Exhausted, Range};
pub use rule::{Change, Compaction, Rule};
pub use series::{DuplicatePolicy, SERIES, Series, Settings};

/// The highest timestamp, in milliseconds.
pub const TIMESTAMP_MAX: u64 = i64::MAX as u64;

/// The text of an error reply.
pub type Error = &'static str;

/// One value of a series.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sample {
    /// Milliseconds, up to [`TIMESTAMP_MAX`].
    pub timestamp: u64,
    /// The measured value.
    pub value: f64,
}

impl Sample {
    /// A sample whose NaN, if any, has the same bits on all processors.
    pub fn new(timestamp: u64, value: f64) -> Self {
        Self { timestamp, value: canonical(value) }
    }
}

/// Processors differ in the sign of the NaN that they compute, and replicas must not.
fn canonical(value: f64) -> f64 {
    const NAN_BITS: u64 = 0x7ff8 << 48;
    if value.is_nan() { f64::from_bits(NAN_BITS) } else { value }
}
