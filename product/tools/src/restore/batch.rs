//! Batches of restored keys, with what the cluster must answer about each.
//!
//! A restore reads every key back. An [`Item`] keeps what `verify.rs` needs for that: a short
//! string's whole value, but of any other value only a digest, which the cluster computes too. So a
//! large value does not travel a second time.

use flotilla_kv::SnapshotItem;

use super::streams::StreamState;

/// A batch is full at this size of keys and values, bytes.
const BYTES: u64 = 256 << 10;
/// A batch is full at this number of keys.
const KEYS: usize = 512;

/// Keys that are verified together.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) items: Vec<Item>,
    /// The size of the items' keys and values in the backup.
    bytes: u64,
}

/// A key, with the data needed to verify it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Item {
    /// The key.
    pub(crate) key: Vec<u8>,
    /// The key's database.
    pub(crate) database: u8,
    /// The expiry time, in Unix milliseconds.
    pub(crate) expires_at_ms: Option<u64>,
    /// The time at which a hash loses its last field, in Unix milliseconds; `None` if never.
    pub(crate) emptied_at_ms: Option<u64>,
    /// The size that the key adds to the backup's totals.
    pub(crate) bytes: u64,
    /// The digest that the key adds to the backup's totals.
    pub(crate) key_digest: u64,
    /// The key's value.
    pub(crate) value: ItemValue,
}

/// The expected value.
#[derive(Clone, Debug)]
pub(crate) enum ItemValue {
    /// A short string.
    String(Vec<u8>),
    /// Any other value.
    Digest {
        /// The expected reply to `FLOTILLA DIGEST`.
        digest: String,
        /// The earliest expiry time of a hash field, in Unix milliseconds.
        changes_at_ms: Option<u64>,
        /// The state of a stream that its digest omits.
        stream: Option<StreamState>,
    },
}

impl Default for ItemValue {
    fn default() -> Self {
        Self::String(Vec::new())
    }
}

impl Item {
    fn new(item: &SnapshotItem<'_>) -> anyhow::Result<Self> {
        let value = if item.kind() == "string" && item.bytes() <= BYTES {
            let mut value = Vec::new();
            // A short string's only command is `SET key value`.
            item.commands(&mut |set| value = set[2].to_vec());
            ItemValue::String(value)
        } else {
            ItemValue::Digest {
                digest: format!("{:016x}", item.contents_digest()),
                changes_at_ms: item.first_field_expires_at_ms(),
                stream: StreamState::of_item(item)?,
            }
        };
        Ok(Self {
            key: item.key().to_vec(),
            database: item.database(),
            expires_at_ms: item.expires_at_ms(),
            emptied_at_ms: item.last_field_expires_at_ms(),
            bytes: item.bytes(),
            key_digest: item.key_digest(),
            value,
        })
    }

    /// Whether the key, or every field of its hash, has expired at `now_ms`.
    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        [self.expires_at_ms, self.emptied_at_ms].into_iter().flatten().any(|at| at <= now_ms)
    }
}

impl Batch {
    /// Adds a key, and returns whether the batch is full.
    pub(crate) fn push(&mut self, item: &SnapshotItem<'_>) -> anyhow::Result<bool> {
        self.bytes += item.bytes();
        self.items.push(Item::new(item)?);
        Ok(self.bytes >= BYTES || self.items.len() >= KEYS)
    }
}
