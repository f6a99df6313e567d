//! The state of a cluster that follows a Redis (P31), as records of [metadata](crate::metadata).
//!
//! `flotilla import --follow` applies the replication stream of a Redis. That *importer* must be
//! the only writer. The Redis also decides when a key expires: its `PERSIST` may arrive late, and
//! must still find the key.
//!
//! | shard | record | meaning |
//! |---|---|---|
//! | the meta shard | `importer`, a number | only connections with this token may write |
//! | each other | `paused` | writes see expired keys, and nothing is purged |

use crate::cache_settings::number_in;
use crate::metadata::{Kind, Metadata};

pub(crate) const IMPORTER: &[u8] = b"importer";
pub(crate) const PAUSED: &[u8] = b"paused";

/// The key in database 0 in which the importer stores its progress.
pub const MARKER: &[u8] = b"{flotilla.import}";

/// The error for the writes of all other clients.
pub const READ_ONLY: &str = "READONLY You can't write against a read only replica. This cluster \
                             follows another server until `flotilla import --cut-over`";

impl Metadata {
    /// The token of the importer for which writes are reserved, or 0.
    pub fn importer(&self) -> u64 {
        self.setting(IMPORTER).and_then(number_in).unwrap_or(0)
    }

    /// Whether this shard leaves the removal of expired keys to the followed Redis.
    pub(crate) fn pauses_expiry(&self) -> bool {
        self.setting(PAUSED).is_some()
    }

    /// The content of the setting with this name.
    pub(crate) fn setting(&self, name: &[u8]) -> Option<&[u8]> {
        self.iter_of(Kind::SETTINGS).find(|(it, _)| *it == name).map(|(_, value)| value)
    }
}
