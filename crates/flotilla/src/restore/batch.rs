//! Batches of keys to restore.

use flotilla_kv::SnapshotItem;

use super::parts::Parts;

/// A batch is full at this size in bytes; one large value can exceed the limit.
const BYTES: usize = 256 << 10;
/// A batch is full at this number of keys.
const KEYS: usize = 512;

/// Keys that are written or verified together.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) items: Vec<Item>,
    bytes: usize,
}

/// A key, with the data needed to write and verify it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Item {
    /// The key.
    pub(crate) key: Vec<u8>,
    /// The key's database.
    pub(crate) database: u8,
    /// The expiry time, in Unix milliseconds.
    pub(crate) expires_at_ms: Option<u64>,
    /// The key's contribution to the backup's totals: its size in bytes and its digest.
    pub(crate) sums: (u64, u64),
    /// The key's value.
    pub(crate) value: ItemValue,
}

/// The value to restore.
#[derive(Clone, Debug)]
pub(crate) enum ItemValue {
    /// A string.
    String(Vec<u8>),
    /// A collection.
    Collection {
        /// The expected reply to `FLOTILLA DIGEST`.
        digest: String,
        /// The earliest expiry time of a hash field, in Unix milliseconds.
        changes_at_ms: Option<u64>,
        /// The commands that build the collection.
        commands: Parts,
    },
}

impl Default for ItemValue {
    fn default() -> Self {
        Self::String(Vec::new())
    }
}

impl Item {
    fn new(item: &SnapshotItem<'_>) -> Self {
        let (mut commands, mut string) = (Parts::default(), None);
        let is_string = item.kind() == "string";
        item.commands(&mut |words| {
            if is_string {
                string = words.last().map(|value| value.to_vec());
            } else {
                commands.push(words);
            }
        });
        if let Some(at) = item.expires_at_ms().filter(|_| !is_string) {
            commands.push(&[b"PEXPIREAT", item.key(), at.to_string().as_bytes()]);
        }
        let value = match string {
            Some(value) => ItemValue::String(value),
            None => ItemValue::Collection {
                digest: format!("{:016x}", item.contents_digest()),
                changes_at_ms: item.first_field_expires_at_ms(),
                commands,
            },
        };
        Self {
            key: item.key().to_vec(),
            database: item.database(),
            expires_at_ms: item.expires_at_ms(),
            sums: (item.bytes(), item.key_digest()),
            value,
        }
    }

    /// Whether the key has expired at `now_ms`.
    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_some_and(|at| at <= now_ms)
    }
}

impl Batch {
    /// Adds a key, and returns whether the batch is full.
    pub(crate) fn push(&mut self, item: &SnapshotItem<'_>) -> bool {
        let item = Item::new(item);
        self.bytes += item.key.len();
        self.bytes += match &item.value {
            ItemValue::String(value) => value.len(),
            ItemValue::Collection { commands, .. } => commands.bytes(),
        };
        self.items.push(item);
        self.bytes >= BYTES || self.items.len() >= KEYS
    }
}
