//! The state of a cluster that follows a Redis (P31), as [documents](crate::documents).
//!
//! | shard | document | meaning |
//! |---|---|---|
//! | 0 | `importer`, a number | only connections with this token may write |
//! | each other | `paused` | writes see expired keys, and nothing is purged |

use crate::cache_settings::number_in;
use crate::documents::{Documents, Kind};

pub(crate) const IMPORTER: &[u8] = b"importer";
pub(crate) const PAUSED: &[u8] = b"paused";

/// The error for the writes of all other clients.
pub const READ_ONLY: &str = "READONLY You can't write against a read only replica. This cluster \
                             follows another server until `flotilla import --cut-over`";

impl Documents {
    /// The token of the importer for which writes are reserved, or 0.
    #[doc(hidden)]
    pub fn importer(&self) -> u64 {
        self.setting(IMPORTER).and_then(number_in).unwrap_or(0)
    }

    pub(crate) fn pauses_expiry(&self) -> bool {
        self.setting(PAUSED).is_some()
    }

    pub(crate) fn setting(&self, name: &[u8]) -> Option<&[u8]> {
        self.iter_of(Kind::SETTINGS).find(|(it, _)| *it == name).map(|(_, value)| value)
    }
}
