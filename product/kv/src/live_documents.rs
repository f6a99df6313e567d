//! Shows the keys of a shard to the search crate as documents. Indexes cover only database 0, as in
//! Redis.
//!
//! Indexing and searches read through here, between entries and on one replica. So does the entry
//! that deletes the documents of an index. The file has three jobs:
//!
//! 1. **Nothing expired is shown.** A key or hash field that has expired at `now_ms`, the timestamp
//!    of the last entry, is absent although it may wait for its purge.
//! 2. **A search on the event loop reads a limited number of bytes.** Beyond the limit, every key
//!    looks absent. The caller must then drop the result, and repeat the search as a job.
//! 3. **Indexes learn of every expiry.** The keyspace lists only the earliest expiry of a key and
//!    its fields. While an expired field waits for its purge, the key's next expiry is therefore
//!    *hidden*, and the indexes must remember that time themselves.

use std::cell::Cell;
use std::collections::BTreeMap;

use flotilla_json::Stored;
use flotilla_search::{Definition, Document, Documents, JsonPieces, is_indexed};
use flotilla_shard::slot_of;

use crate::keyspace::{Entry, Keyspace};
use crate::values::hash::each_expiry;
use crate::values::{Element, Hash, Kind, Large, Value, json};

/// The database whose keys indexes cover.
pub(crate) const INDEXED_DATABASE: u8 = 0;
/// The length of the longest 64-bit integer in decimal, with its sign.
const INTEGER_DIGITS_MAX: usize = 20;

/// The keys of database 0 at one time of the shard's clock.
pub(crate) struct LiveDocuments<'a> {
    pub(crate) keyspace: &'a Keyspace,
    now_ms: u64,
    /// The bytes that a search may still read; `None` once the search has asked for more.
    bytes_left: Cell<Option<u64>>,
}

/// The value of one key.
pub(crate) struct LiveValue<'a> {
    keyspace: &'a Keyspace,
    now_ms: u64,
    key: &'a [u8],
    /// `None` if the key is absent, or has a type that no index holds.
    entry: Option<Entry<'a>>,
}

impl<'a> LiveDocuments<'a> {
    pub(crate) fn new(keyspace: &'a Keyspace, now_ms: u64) -> Self {
        Self { keyspace, now_ms, bytes_left: Cell::new(Some(u64::MAX)) }
    }

    /// Limits the bytes that [`Documents::read`] shows. The caller must check
    /// [`Self::has_exceeded_limit`] after the search. [`Self::value_of`] ignores the limit.
    pub(crate) fn limited_to(self, bytes: u64) -> Self {
        Self { bytes_left: Cell::new(Some(bytes)), ..self }
    }

    /// Whether existing keys have looked absent, so that the search's result is incomplete.
    pub(crate) fn has_exceeded_limit(&self) -> bool {
        self.bytes_left.get().is_none()
    }

    /// Looks up a key.
    pub(crate) fn value_of(&self, key: &'a [u8]) -> LiveValue<'a> {
        let Self { keyspace, now_ms, .. } = *self;
        let table = keyspace.table(slot_of(key), INDEXED_DATABASE);
        let entry = keyspace.find(table, key, now_ms).filter(|entry| {
            matches!(entry.value.kind(), Some(Kind::Hash | Kind::ExpiringHash | Kind::Json))
        });
        LiveValue { keyspace, now_ms, key, entry }
    }
}

impl Documents for LiveDocuments<'_> {
    fn read(&self, key: &[u8], visit: &mut dyn FnMut(Document<'_>)) {
        let value = self.value_of(key);
        let Some(bytes_left) = self.bytes_left.get() else { return };
        if value.bytes() > bytes_left {
            self.bytes_left.set(None);
            return;
        }
        self.bytes_left.set(Some(bytes_left - value.bytes()));
        value.with_document(|document| {
            if let Some(document) = document {
                visit(document);
            }
        });
    }
}

impl LiveValue<'_> {
    /// Records when the indexes must read this key again, if that expiry is hidden.
    /// `Indexes::mark_expired` makes the key dirty at that time.
    pub(crate) fn note_hidden_expiry(&self, hidden_expiries: &mut BTreeMap<Vec<u8>, u64>) {
        // Keep the earlier time: the build of a new index reads the key only into that index, and
        // the other indexes may not have seen the earlier expiry yet.
        if let Some(due_ms) = self.hidden_expiry_ms() {
            let known_ms = hidden_expiries.entry(self.key.to_vec()).or_insert(due_ms);
            *known_ms = due_ms.min(*known_ms);
        }
    }

    /// Calls `visit` with the document, or with `None` if the key has none.
    pub(crate) fn with_document<R>(&self, visit: impl FnOnce(Option<Document<'_>>) -> R) -> R {
        let Some(Entry { value, .. }) = self.entry else { return visit(None) };
        let Some(hash) = Hash::of(self.keyspace.hasher(), value, self.now_ms) else {
            // The value is no hash. A long JSON document is stored in pieces.
            return match json::json_of(value) {
                None => visit(None),
                Some(Stored::Flat(text)) => visit(Some(Document::Json(text))),
                Some(Stored::Pieces(pieces)) => {
                    visit(Some(Document::Pieces(&JsonPieces::new(pieces))))
                }
            };
        };
        // A hash stores a decimal number as an integer, whose text needs a buffer: one for each
        // field's name, and one for its value.
        let mut buffers = vec![[[0; INTEGER_DIGITS_MAX]; 2]; hash.len()];
        let mut fields = Vec::with_capacity(hash.len());
        for ([name, text], [for_name, for_text]) in hash.entries().zip(&mut buffers) {
            fields.push((Element::text(name, for_name), Element::text(text, for_text)));
        }
        visit(Some(Document::Hash(&fields)))
    }

    /// The next expiry of the key or a field, if a field has expired and is not yet purged.
    fn hidden_expiry_ms(&self) -> Option<u64> {
        let entry = self.entry?;
        // No field has expired, so the keyspace lists the key's next expiry.
        if entry.due_ms()? > self.now_ms {
            return None;
        }
        // The fields come earliest first, and the visit goes on while the closure returns true.
        let mut of_field = None;
        each_expiry(entry.value, &mut |at_ms, _| {
            let has_expired = at_ms <= self.now_ms;
            if !has_expired {
                of_field = Some(at_ms);
            }
            has_expired
        });
        of_field.into_iter().chain(entry.expires_at_ms).min()
    }

    /// The bytes that count for reading this value. A JSON document in pieces counts as one piece:
    /// a path reads only the pieces that it needs, and counts those as its own work.
    pub(crate) fn bytes(&self) -> u64 {
        self.entry.map_or(0, |entry| match entry.value {
            Value::Large(Large::Json(_)) => json::piece_bytes() as u64,
            value => value.bytes(),
        })
    }
}

/// The keys that a complete index with this definition holds at `now_ms`, in ascending order.
pub(crate) fn keys_indexed_by(
    definition: &Definition,
    keyspace: &Keyspace,
    now_ms: u64,
) -> Vec<Box<[u8]>> {
    let mut keys: Vec<Box<[u8]>> = Vec::new();
    keyspace.keys_of_database(INDEXED_DATABASE, now_ms, &mut |key| {
        if definition.covers(key) {
            keys.push(key.into());
        }
    });
    let documents = LiveDocuments::new(keyspace, now_ms);
    keys.retain(|key| {
        let value = documents.value_of(key);
        value.with_document(|it| it.is_some_and(|document| is_indexed(definition, key, document)))
    });
    // Replicas walk their tables in different orders, but must record the same effects.
    keys.sort_unstable();
    keys
}
