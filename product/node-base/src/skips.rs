//! An operator's decision that no replica executes one request of a log (P13).
//!
//! `node-cluster/skips.rs` stores and spreads the decisions, and `node-shards/replica/watch.rs`
//! applies them.

use std::fmt;
use std::str::FromStr;

use flotilla_kv::machine::RequestKey;
use flotilla_shard::ShardId;
use serde::{Deserialize, Serialize};

/// A request in an entry of a shard. Operators see it as `SHARD-ENTRY-NONCE-SEQUENCE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedRequest {
    /// The shard.
    pub shard: ShardId,
    /// The index of the entry that runs the request.
    pub entry: u64,
    /// The request.
    pub key: RequestKey,
}

impl fmt::Display for LoggedRequest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { shard, entry, key } = self;
        write!(formatter, "{shard}-{entry}-{:x}-{}", key.nonce, key.seq)
    }
}

impl FromStr for LoggedRequest {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let [shard, entry, nonce, seq] = text.split('-').collect::<Vec<_>>()[..] else {
                return None;
            };
            let nonce = u64::from_str_radix(nonce, 16).ok()?;
            let key = RequestKey { nonce, seq: seq.parse().ok()? };
            Some(Self { shard: ShardId(shard.parse().ok()?), entry: entry.parse().ok()?, key })
        };
        parse().ok_or_else(|| "a request's id looks like 1-4711-9f3c2a7be01d44c8-17".to_owned())
    }
}

/// A skipped request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skip {
    /// The request.
    pub request: LoggedRequest,
    /// The shard's term at the decision. The leaders up to this term may have executed the request,
    /// so the state hashes in their later entries prove nothing.
    pub term: u64,
    /// This node's snapshots from the request's entry up to this index may have its effects. Each
    /// node sets its own value when it learns of the skip.
    pub outdated_through: u64,
}

impl Skip {
    /// Whether this node's snapshot of the shard at `index` may have the request's effects.
    pub fn outdates(&self, index: u64) -> bool {
        (self.request.entry..=self.outdated_through).contains(&index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_id_is_read_as_it_is_printed() {
        let text = "1-4711-9f3c2a7be01d44c8-17";
        assert_eq!(text.parse().map(|it: LoggedRequest| it.to_string()), Ok(text.to_owned()));
        for wrong in ["", "1-4711", "1-4711-xyz-17", "1-4711-9f-17-2"] {
            assert!(wrong.parse::<LoggedRequest>().is_err(), "{wrong}");
        }
    }
}
