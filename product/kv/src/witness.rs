//! The host's view of the requests that an entry runs (P13). `machine/witness.rs` has the rules.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Identifies a request in the logs of all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestKey {
    /// The boot nonce of the request's origin.
    pub nonce: u64,
    /// The sequence number of the request's first command.
    pub seq: u64,
}

/// A request that an entry runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningRequest {
    /// The request's identity.
    pub key: RequestKey,
    /// The names of the commands, and the client's node, in printable ASCII.
    pub text: String,
    /// The same with the first key of each command, which not every user may see.
    pub text_with_keys: String,
    /// False if other shards rely on the request, as on the decision of a transaction.
    pub may_skip: bool,
}

/// The host's part in applying one entry.
#[derive(Default)]
pub struct Witness {
    /// Gets each request before that request runs.
    pub on_request: Option<Box<dyn Fn(RunningRequest) + Send + Sync>>,
    /// The requests to refuse.
    pub skipped: Vec<RequestKey>,
    /// The requests of `skipped` that the entry has refused.
    pub refused: Vec<RequestKey>,
    /// Whether the entry's state hash may be of a table that has executed a skipped request.
    pub ignores_state_hash: bool,
}

impl fmt::Debug for Witness {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Witness").field("skipped", &self.skipped).finish_non_exhaustive()
    }
}
