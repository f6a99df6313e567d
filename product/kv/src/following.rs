//! The state of a cluster that follows a Redis (P31), as records of [metadata](crate::metadata).
//!
//! `flotilla import --follow` applies the replication stream of a Redis. That *importer* must be
//! the only writer of its keys: all keys, or those of a [`Selection`]. The Redis also decides when
//! such a key expires: its `PERSIST` may arrive late, and must still find the key.
//!
//! | shard | record | meaning |
//! |---|---|---|
//! | the meta shard | `importer`, a number | only connections with this token may write those keys |
//! | each other | `paused` | writes see them although they have expired, and none is purged |
//! | all | `imported`, a selection | the importer's keys; without this record, all keys |
//! | each other | `sweep` | with a selection, the progress in purging the other keys |

use std::sync::Arc;

use crate::cache_settings::number_in;
use crate::keyspace::Sweep;
use crate::metadata::{Kind, Metadata, MetadataChange};
use crate::selection::Selection;

pub(crate) const IMPORTER: &[u8] = b"importer";
pub(crate) const PAUSED: &[u8] = b"paused";
pub(crate) const IMPORTED: &[u8] = b"imported";
const SWEEP: &[u8] = b"sweep";

/// The key in which the importer stores its progress; see [`Selection::database_of_marker`].
pub const MARKER: &[u8] = b"{flotilla.import}";

/// The error for the writes of all other clients.
pub const READ_ONLY: &str = "READONLY You can't write against a read only replica. This cluster \
                             follows another server until `flotilla import --cut-over`";
/// The same for an import of some keys.
pub const KEYS_READ_ONLY: &str = "READONLY You can't write against a read only replica. The \
    command would change keys that follow another server until `flotilla import --cut-over`";

impl Selection {
    /// The database of an importer's [`MARKER`]. No other client may flush that database.
    pub fn database_of_marker(&self) -> u8 {
        self.database().unwrap_or(0)
    }

    /// Whether a key belongs to the importer of this selection.
    pub fn reserves(&self, database: u8, key: &[u8]) -> bool {
        self.has(database, key) || (key == MARKER && database == self.database_of_marker())
    }
}

impl Metadata {
    /// The metadata of a data shard that pauses the expiry of these keys.
    pub(crate) fn pausing(selection: &Selection) -> Self {
        let mut metadata = Self::default();
        metadata.set_for(selection, PAUSED, b"");
        metadata
    }

    /// Sets a record of an import, together with the import's selection.
    pub(crate) fn set_for(&mut self, selection: &Selection, name: &[u8], value: &[u8]) {
        let words = selection.words();
        let of_keys = if selection.is_all() {
            MetadataChange::Delete(IMPORTED)
        } else {
            MetadataChange::Set(IMPORTED, words.as_args().bytes())
        };
        self.change_settings(&[MetadataChange::Set(name, value), of_keys]);
    }

    /// Stores the progress of a sweep.
    pub(crate) fn set_sweep(&mut self, sweep: Sweep) {
        self.change_settings(&[MetadataChange::Set(SWEEP, &sweep.to_bytes())]);
    }

    /// Changes records of the settings.
    pub(crate) fn change_settings(&mut self, changes: &[MetadataChange<'_>]) {
        // All names are short. The only long value is the placement of keys, which `store_sharding`
        // limits to half of the room for settings.
        self.change(Kind::SETTINGS, changes).expect("all settings together are within the limits");
    }

    /// The token of the importer for which writes are reserved, or 0.
    pub fn importer(&self) -> u64 {
        self.setting(IMPORTER).and_then(number_in).unwrap_or(0)
    }

    /// The importer's keys, if the cluster follows a server for only some keys.
    pub fn imported(&self) -> Option<&Arc<Selection>> {
        self.imported.as_ref()
    }

    /// Whether this shard leaves the removal of any expired keys to the followed Redis.
    pub(crate) fn pauses_expiry(&self) -> bool {
        self.setting(PAUSED).is_some()
    }

    /// Whether this shard leaves the removal of this key to the followed Redis.
    pub(crate) fn pauses_expiry_of(&self, database: u8, key: &[u8]) -> bool {
        self.imported().is_none_or(|it| it.reserves(database, key)) && self.pauses_expiry()
    }

    /// The progress in purging the keys whose expiry is not paused.
    pub(crate) fn sweep(&self) -> Sweep {
        self.setting(SWEEP).and_then(Sweep::from_bytes).unwrap_or_default()
    }

    /// The content of the setting with this name.
    pub(crate) fn setting(&self, name: &[u8]) -> Option<&[u8]> {
        self.bytes_of(Kind::SETTINGS, name)
    }
}
