//! The keys that a node's clients have read and may have cached. As in Redis, a key counts in all
//! databases.
//!
//! The leaders must track exactly the keys of this table. So each first reader of a key and each
//! removal of its last one adds a [`TableChange`], which `mod.rs` sends before the next read.
//!
//! The table has no index by client. A client that leaves stays among the readers, until a sweep
//! visits all keys in steps. A sweep begins only when such readers may be many.
//!
//! Invariant: every key has a reader, and `items` and `key_bytes` are sums over `readers`.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use flotilla_node_base::event::ConnId;
use flotilla_node_base::limits::TRACKED_KEY_BYTES_MAX;
use flotilla_node_io::transport::codec::TrackingMessage;
use flotilla_node_shards::leader::trackers::tracked_hash;
use smallvec::SmallVec;

/// The memory of a key in the table and at its leader, without the name, bytes.
const KEY_BYTES: usize = 96;

/// A sweep begins once the clients that have left may own one in this many readers.
const STALE_PART: usize = 4;
/// One step of a sweep examines about this many readers.
const SWEPT_READERS: usize = 4_096;

/// A key, and the message that tells its shard's leader to track it or to stop.
pub(super) type TableChange = (Vec<u8>, TrackingMessage<'static>);

/// A client that has read a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reader {
    pub(super) conn: ConnId,
    /// The reply slot behind the client's first command that was sent with the key tracked.
    since: u64,
    /// The reply slot behind the reply to the client's last read of the key.
    pub(super) behind: u64,
}

/// The readers of each key. A closed client stays among them until the next sweep.
#[derive(Debug, Default)]
pub(super) struct Table {
    /// The readers are in ascending order.
    readers: BTreeMap<Box<[u8]>, SmallVec<Reader, 1>>,
    /// The number of pairs of a key and a reader.
    items: usize,
    /// The memory of the keys, with `KEY_BYTES` for each.
    key_bytes: usize,
    /// The changes that the leaders do not know yet.
    changes: Vec<TableChange>,
    /// The last key that a full table has dropped; the next one follows it.
    last_dropped: Box<[u8]>,
    /// The number of keys that each present client has added. Invalidations don't lower the number,
    /// so it is an upper bound.
    added: BTreeMap<ConnId, usize>,
    /// The same for all clients that have left since the last sweep began.
    stale_items: usize,
    /// The key at which the running sweep goes on.
    sweep_from: Option<Box<[u8]>>,
}

impl Table {
    /// Adds a reader of a key, for its command before the reply slot `behind`. Returns whether the
    /// reader is new. The command of a new reader must not be sent yet.
    #[expect(clippy::indexing_slicing, reason = "the search has found the position")]
    pub(super) fn add(&mut self, key: &[u8], conn: ConnId, behind: u64) -> bool {
        let reader = Reader { conn, since: behind, behind };
        if let Some(readers) = self.readers.get_mut(key) {
            match readers.binary_search_by_key(&conn, |it| it.conn) {
                // An invalidation must wait for the reply to the client's latest read.
                Ok(at) => {
                    readers[at].behind = behind;
                    return false;
                }
                Err(at) => readers.insert(at, reader),
            }
        } else {
            self.readers.insert(key.into(), SmallVec::from([reader]));
            self.key_bytes += key.len() + KEY_BYTES;
            self.changes.push((key.to_vec(), TrackingMessage::Track(tracked_hash(key))));
        }
        self.items += 1;
        *self.added.entry(conn).or_default() += 1;
        true
    }

    /// Records that a client has closed, or has turned tracking off.
    pub(super) fn on_left(&mut self, conn: ConnId) {
        self.stale_items += self.added.remove(&conn).unwrap_or(0);
    }

    /// Whether a sweep runs or is due.
    pub(super) fn needs_sweep(&self) -> bool {
        self.sweep_from.is_some() || self.stale_items > self.items / STALE_PART
    }

    /// Removes the clients that have left from the readers of the next keys.
    pub(super) fn sweep(&mut self, is_present: impl Fn(ConnId) -> bool) {
        if self.sweep_from.is_none() {
            self.stale_items = 0;
        }
        let from = self.sweep_from.take().unwrap_or_default();
        let mut keys = Vec::new();
        let mut examined = 0;
        for (key, readers) in self.readers.range::<[u8], _>((Included(&*from), Unbounded)) {
            if examined >= SWEPT_READERS {
                self.sweep_from = Some(key.clone());
                break;
            }
            examined += readers.len();
            keys.push(key.clone());
        }
        for key in keys {
            self.retain(&key, |reader| is_present(reader.conn));
        }
    }

    /// Keeps those readers of a key that `stays` accepts.
    pub(super) fn retain(&mut self, key: &[u8], mut stays: impl FnMut(Reader) -> bool) {
        let Some(readers) = self.readers.get_mut(key) else { return };
        self.items -= readers.len();
        readers.retain(|reader| stays(*reader));
        self.items += readers.len();
        if readers.is_empty() {
            self.readers.remove(key);
            self.key_bytes -= key.len() + KEY_BYTES;
            self.changes.push((key.to_vec(), TrackingMessage::Untrack(tracked_hash(key))));
        } else if readers.len() < readers.capacity() / 2 {
            readers.shrink_to_fit();
        }
    }

    /// The next key to drop, if the table is above a limit. `keys_max` is 0 for no limit. The
    /// choice goes round the table in the order of the keys, so that no key is always the first to
    /// go.
    pub(super) fn surplus_key(
        &mut self,
        keys_max: usize,
        bytes_max: Option<usize>,
    ) -> Option<Box<[u8]>> {
        if self.bytes() <= bytes_max.unwrap_or(usize::MAX).min(TRACKED_KEY_BYTES_MAX)
            && (keys_max == 0 || self.keys() <= keys_max)
        {
            return None;
        }
        let later = self.readers.range::<[u8], _>((Excluded(&*self.last_dropped), Unbounded));
        self.last_dropped = later.chain(&self.readers).next()?.0.clone();
        Some(self.last_dropped.clone())
    }

    /// Whether a key has been tracked for a client since before its command in this reply slot.
    pub(super) fn covers(&self, key: &[u8], conn: ConnId, slot: u64) -> bool {
        let Some(readers) = self.readers.get(key) else { return false };
        let at = readers.binary_search_by_key(&conn, |it| it.conn).ok();
        at.and_then(|at| readers.get(at)).is_some_and(|reader| reader.since <= slot + 1)
    }

    /// Copies of the keys that match a filter.
    pub(super) fn keys_where(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Vec<Box<[u8]>> {
        self.readers.keys().filter(|key| is_wanted(key)).cloned().collect()
    }

    /// Removes all keys, for subscriptions that begin again.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Takes the changes that the leaders do not know yet, oldest first.
    pub(super) fn take_changes(&mut self) -> Vec<TableChange> {
        std::mem::take(&mut self.changes)
    }

    /// The number of keys.
    pub(super) fn keys(&self) -> usize {
        self.readers.len()
    }

    /// The memory of the keys and their readers.
    pub(super) fn bytes(&self) -> usize {
        self.key_bytes + self.items * size_of::<Reader>()
    }

    /// The number of pairs of a key and a reader.
    pub(super) fn items(&self) -> usize {
        self.items
    }
}
