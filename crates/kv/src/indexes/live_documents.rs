//! Shows the hashes and JSON documents of database 0 to an index, without all that has expired.

use std::cell::Cell;
use std::collections::BTreeMap;

use flotilla_json::Stored;
use flotilla_search::{Document, Documents, JsonPieces};
use flotilla_shard::slot_of;

use crate::keyspace::{Entry, Keyspace};
use crate::values::hash::each_expiry;
use crate::values::{Element, Hash, Kind, Large, Value, json};

/// The keys of database 0 at one time of the shard's clock.
pub(super) struct LiveDocuments<'a> {
    pub(super) keyspace: &'a Keyspace,
    now_ms: u64,
    /// The bytes that a search may still read; `None` once the search has asked for more.
    bytes_left: Cell<Option<u64>>,
}

/// The value of one key.
pub(super) struct LiveValue<'a> {
    keyspace: &'a Keyspace,
    now_ms: u64,
    key: &'a [u8],
    /// `None` if the key is absent, or has a type that no index holds.
    entry: Option<Entry<'a>>,
}

impl<'a> LiveDocuments<'a> {
    pub(super) fn new(keyspace: &'a Keyspace, now_ms: u64) -> Self {
        Self { keyspace, now_ms, bytes_left: Cell::new(Some(u64::MAX)) }
    }

    /// Hides all further keys once a search has read this many bytes.
    pub(super) fn limited_to(self, bytes: u64) -> Self {
        Self { bytes_left: Cell::new(Some(bytes)), ..self }
    }

    /// Whether keys were hidden, so that the search's result is worthless.
    pub(super) fn has_hidden_keys(&self) -> bool {
        self.bytes_left.get().is_none()
    }

    pub(super) fn value_of(&self, key: &'a [u8]) -> LiveValue<'a> {
        let Self { keyspace, now_ms, .. } = *self;
        let entry = keyspace.find(keyspace.table(slot_of(key), 0), key, now_ms).filter(|entry| {
            matches!(entry.value.kind(), Some(Kind::Hash | Kind::ExpiringHash | Kind::Json))
        });
        LiveValue { keyspace, now_ms, key, entry }
    }
}

impl Documents for LiveDocuments<'_> {
    fn read(&self, key: &[u8], visit: &mut dyn FnMut(Document<'_>)) {
        let value = self.value_of(key);
        self.bytes_left.update(|left| left?.checked_sub(value.bytes()));
        if !self.has_hidden_keys() {
            value.with_document(|document| document.map(visit));
        }
    }
}

impl LiveValue<'_> {
    /// Notes when the value must be read again, if the keyspace won't tell.
    pub(super) fn note_hidden_expiry(&self, hidden_expiries: &mut BTreeMap<Vec<u8>, u64>) {
        // A build reads for one index, so the others may still need an earlier time.
        if let Some(due_ms) = self.hidden_expiry_ms() {
            let known_ms = hidden_expiries.entry(self.key.to_vec()).or_insert(due_ms);
            *known_ms = due_ms.min(*known_ms);
        }
    }

    pub(super) fn with_document<R>(&self, visit: impl FnOnce(Option<Document<'_>>) -> R) -> R {
        let Some(Entry { value, .. }) = self.entry else { return visit(None) };
        let Some(hash) = Hash::of(self.keyspace.hasher(), value, self.now_ms) else {
            return match json::json_of(value) {
                None => visit(None),
                Some(Stored::Flat(text)) => visit(Some(Document::Json(text))),
                Some(Stored::Pieces(pieces)) => {
                    visit(Some(Document::Pieces(&JsonPieces::new(pieces))))
                }
            };
        };
        // A hash stores a decimal number as an integer, whose text needs a buffer.
        let mut buffers = vec![[[0; 20]; 2]; hash.len()];
        let mut fields = Vec::with_capacity(hash.len());
        for ([name, text], [for_name, for_text]) in hash.entries().zip(&mut buffers) {
            fields.push((Element::text(name, for_name), Element::text(text, for_text)));
        }
        visit(Some(Document::Hash(&fields)))
    }

    /// The next expiry of the key or a field, if a field has expired and is not yet purged.
    fn hidden_expiry_ms(&self) -> Option<u64> {
        let entry = self.entry?;
        if entry.due_ms()? > self.now_ms {
            return None;
        }
        let mut of_field = None;
        each_expiry(entry.value, &mut |at_ms, _| {
            of_field = (at_ms > self.now_ms).then_some(at_ms);
            of_field.is_none()
        });
        of_field.into_iter().chain(entry.expires_at_ms).min()
    }

    /// The bytes that a reader may touch without counting them. A path in pieces counts its own.
    pub(super) fn bytes(&self) -> u64 {
        self.entry.map_or(0, |entry| match entry.value {
            Value::Large(Large::Json(_)) => json::piece_bytes() as u64,
            value => value.bytes(),
        })
    }
}
