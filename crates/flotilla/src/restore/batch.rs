//! Keys on their way from a backup to a cluster, many at a time.

use flotilla_kv::SnapshotItem;

use super::parts::Parts;

/// A batch is closed when it has so many bytes; one large value can make it larger.
const BYTES: usize = 256 << 10;
/// A batch is closed when it has so many keys.
const KEYS: usize = 512;

/// Some keys.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) items: Vec<Item>,
    bytes: usize,
}

/// A key with all that the cluster is asked for its sake.
#[derive(Clone, Debug, Default)]
pub(crate) struct Item {
    /// The key.
    pub(crate) key: Vec<u8>,
    /// Its database.
    pub(crate) database: u8,
    /// When it expires, in Unix milliseconds.
    pub(crate) expires_at_ms: Option<u64>,
    /// What it adds to the sums of the backup: bytes, and a word of the digest.
    pub(crate) sums: (u64, u64),
    /// What it has.
    pub(crate) value: Wanted,
}

/// The value that a key is to have.
#[derive(Clone, Debug)]
pub(crate) enum Wanted {
    /// A string.
    String(Vec<u8>),
    /// A collection.
    Collection {
        /// What `FLOTILLA DIGEST` is to give.
        digest: String,
        /// When the first field of a hash expires, in Unix milliseconds.
        changes_at_ms: Option<u64>,
        /// The commands that make it.
        commands: Parts,
    },
}

impl Default for Wanted {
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
            Some(value) => Wanted::String(value),
            None => Wanted::Collection {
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

    /// Whether it has expired at `now_ms`.
    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_some_and(|at| at <= now_ms)
    }
}

impl Batch {
    /// Adds a key; says whether the batch is full.
    pub(crate) fn push(&mut self, item: &SnapshotItem<'_>) -> bool {
        let item = Item::new(item);
        self.bytes += item.key.len();
        self.bytes += match &item.value {
            Wanted::String(value) => value.len(),
            Wanted::Collection { commands, .. } => commands.bytes(),
        };
        self.items.push(item);
        self.bytes >= BYTES || self.items.len() >= KEYS
    }
}
