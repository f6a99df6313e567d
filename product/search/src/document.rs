//! A read-only view of a key's value, and the selection of a field's values in that view.
//!
//! The crate knows no keyspace, so the caller lends each document through [`Documents`]
//! (`kv/indexes/live_documents.rs`). A [`Source`] is the identifier of a field: the name of a
//! hash's field, or a JSON path. Each value that a source selects is an [`Item`].
//!
//! Indexing (`content.rs`) and the loading of rows (`request/load.rs`, `aggregate/input.rs`) both
//! read documents only through this module. Each read counts its work.

use std::borrow::Cow;
use std::fmt;

use flotilla_json::{Budget, Json, Kind, MATCHES_MAX, Node, Path, Pieces, Stored};
use typed_arena::Arena;

use crate::compat::Rules;
use crate::definition::KeyType;
use crate::error::{Error, Result, shown};
use crate::value::Value;
use crate::words::number;
use crate::work::{BYTE, LOOKUP, STEP, Work};

/// The memory of a match of a path, and of its item.
const MATCH_BYTES: usize = size_of::<Node<'_>>() + size_of::<Item<'_>>();

/// The live value of a key.
#[derive(Clone, Copy, Debug)]
pub enum Document<'a> {
    /// The fields and values of a hash, without expired fields.
    Hash(&'a [(&'a [u8], &'a [u8])]),
    /// The compact text of a JSON document.
    Json(&'a [u8]),
    /// A long JSON document, of which a path reads only a few pieces.
    Pieces(&'a JsonPieces<'a>),
}

/// A long JSON document, which is stored in pieces of a few KiB, for the time of one read.
pub struct JsonPieces<'a> {
    pieces: &'a Pieces,
    /// The copies of the selected values that are spread over several pieces. The arena lets an
    /// item borrow such a copy like any other text.
    joined: Arena<Vec<u8>>,
}

impl<'a> JsonPieces<'a> {
    /// Begins to read a document.
    pub fn new(pieces: &'a Pieces) -> Self {
        Self { pieces, joined: Arena::new() }
    }
}

impl fmt::Debug for JsonPieces<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.pieces.fmt(out)
    }
}

/// The keys of a shard, in the state that its index holds.
pub trait Documents {
    /// Calls `visit` once with the value of `key`, or never if the key has no document.
    fn read(&self, key: &[u8], visit: &mut dyn FnMut(Document<'_>));
}

impl<'a> Document<'a> {
    /// The document, if it is JSON.
    pub fn json(self) -> Option<Stored<'a>> {
        match self {
            Self::Hash(_) => None,
            Self::Json(text) => Some(Stored::Flat(text)),
            Self::Pieces(long) => Some(Stored::Pieces(long.pieces)),
        }
    }

    /// The type of the key.
    pub(crate) fn key_type(self) -> KeyType {
        match self {
            Self::Hash(_) => KeyType::Hash,
            Self::Json(_) | Self::Pieces(_) => KeyType::Json,
        }
    }

    /// The size of all names and values, or of the JSON text.
    pub(crate) fn bytes(self) -> usize {
        match self {
            Self::Hash(pairs) => pairs.iter().map(|(name, value)| name.len() + value.len()).sum(),
            Self::Json(text) => text.len(),
            Self::Pieces(long) => long.pieces.text_len(),
        }
    }

    /// Returns the whole text, with `as_array` as the only element of an array. Panics for a hash.
    pub(crate) fn whole_json(self, as_array: bool) -> Value {
        let text = self.json().expect("the document is JSON").root().text();
        Value::Text(if as_array { [b"[", &*text, b"]"].concat() } else { text.into_owned() })
    }

    /// Converts a match of a path in this document into an item with one contiguous text.
    fn item_of(self, node: Node<'a>) -> Item<'a> {
        Item::Json(match (node, self) {
            (Node::Flat(json), _) => json,
            (Node::Spread(_), Self::Pieces(long)) => {
                Json::new(long.joined.alloc(node.text().into_owned()))
            }
            (Node::Spread(_), _) => unreachable!("only pieces have spread values"),
        })
    }
}

/// A field of hashes, or a path into JSON documents.
#[derive(Debug, PartialEq)]
pub(crate) struct Source {
    /// The field's name in the hash, or the text of the path.
    pub(crate) identifier: Vec<u8>,
    /// The parsed identifier, in an index of JSON documents.
    path: Option<Path>,
}

impl Source {
    /// Parses the identifier of a field, which in JSON documents is a path.
    pub(crate) fn parse(identifier: &[u8], key_type: KeyType) -> Result<Self> {
        let invalid = |cause| Error::InvalidPath { path: shown(identifier), cause };
        // A stored definition is parsed again on each node, and must keep its meaning. So paths
        // keep the rules of feature level 4, the first level with search.
        let path = match key_type {
            KeyType::Hash => None,
            KeyType::Json => Some(Path::parse_at_level_4(identifier).map_err(invalid)?),
        };
        Ok(Self { identifier: identifier.to_vec(), path })
    }

    /// Returns the selected values, in the order of the path's matches. A hash has at most one.
    pub(crate) fn select<'a>(
        &self,
        document: Document<'a>,
        work: &mut Work,
    ) -> Result<Vec<Item<'a>>> {
        work.spend(1, LOOKUP)?;
        if let Document::Hash(pairs) = document {
            work.spend(pairs.len(), STEP)?;
            let pair = pairs.iter().find(|(name, _)| *name == self.identifier);
            return Ok(Vec::from_iter(pair.map(|(_, value)| Item::Bytes(value))));
        }
        let Some((json, path)) = document.json().zip(self.path.as_ref()) else {
            return Ok(Vec::new());
        };
        let mut budget = budget_for(json.text_len(), work);
        let matches = path.nodes_within(json.root(), &mut budget);
        // This comes before the path's own error, so that a path that has used up the search's work
        // fails with `OutOfWork`.
        work.spend(budget.spent(), 1)?;
        // If the lack of memory has set the limit on matches, the caller must learn that.
        if matches!(matches, Err(flotilla_json::Error::TooManyMatches)) && !work.is_at_level_5() {
            work.reserve(budget.matches_max() + 1, MATCH_BYTES)?;
        }
        let matches = matches.map_err(Error::Path)?;
        // Callers walk through an array, even one of nulls, and `item_of` copies a spread value.
        let read = matches.iter().filter(|it| it.kind() == Kind::Array || it.as_flat().is_none());
        work.spend(read.map(|it| it.text_len()).sum(), BYTE)?;
        Ok(matches.into_iter().map(|node| document.item_of(node)).collect())
    }

    /// Returns the value for a reply, or `None` if the source selects nothing.
    ///
    /// The value is the first match. With `as_array`, as from dialect 3 on, the reply shows the
    /// JSON array of all matches, while computations still use the first scalar.
    pub(crate) fn load(
        &self,
        document: Document<'_>,
        as_array: bool,
        work: &mut Work,
    ) -> Result<Option<Value>> {
        let items = self.select(document, work)?;
        let Some(first) = items.first() else { return Ok(None) };
        if !as_array {
            work.spend(first.bytes().len(), BYTE)?;
            return Ok(Some(first.value()));
        }
        let texts: Vec<_> = items.iter().map(|item| item.bytes()).collect();
        work.spend(texts.iter().map(|text| text.len()).sum(), 2 * BYTE)?;
        let array = [b"[", texts.join(&b',').as_slice(), b"]"].concat();
        let first = first.scalars().next().map_or(Value::Null, Item::value);
        Ok(Some(first.shown_as(array)))
    }
}

/// The budget of a path in a document of this length.
fn budget_for(len: usize, work: &Work) -> Budget {
    let budget = if work.indexing() == Some(Rules::Current) {
        Budget::for_indexing(len, MATCHES_MAX.max(work.bytes_left().unwrap_or(0) / MATCH_BYTES))
    } else {
        Budget::for_bytes(len)
    };
    budget.at_most(work.left() as usize)
}

/// One value that a [`Source`] selects.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Item<'a> {
    /// The value of a hash's field.
    Bytes(&'a [u8]),
    /// A match of a JSON path.
    Json(Json<'a>),
}

impl<'a> Item<'a> {
    /// The stored bytes.
    pub(crate) fn bytes(self) -> &'a [u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Json(json) => json.text(),
        }
    }

    /// The elements of an array, or else the item itself; without nulls.
    pub(crate) fn scalars(self) -> impl Iterator<Item = Self> {
        let (single, elements) = match self {
            Self::Json(json) if json.kind() == Kind::Array => (None, Some(json.elements())),
            _ => (Some(self), None),
        };
        let elements = elements.into_iter().flatten().map(Self::Json);
        single.into_iter().chain(elements).filter(|item| !item.is(Kind::Null))
    }

    /// Whether the item is a JSON array that begins with an array.
    pub(crate) fn is_array_of_arrays(self) -> bool {
        self.is(Kind::Array) && self.scalars().next().is_some_and(|first| first.is(Kind::Array))
    }

    /// Whether the item is JSON of this kind.
    pub(crate) fn is(self, kind: Kind) -> bool {
        matches!(self, Self::Json(json) if json.kind() == kind)
    }

    /// The bytes of a hash's value, or a JSON string without its escapes. `None` for other JSON.
    pub(crate) fn text(self) -> Option<Cow<'a, [u8]>> {
        match self {
            Self::Bytes(bytes) => Some(bytes.into()),
            Self::Json(json) => match json.as_str()? {
                Cow::Borrowed(text) => Some(text.as_bytes().into()),
                Cow::Owned(text) => Some(text.into_bytes().into()),
            },
        }
    }

    /// The item's number, which is never a negative zero.
    pub(crate) fn number(self) -> Option<f64> {
        match self {
            // Redis reads the numbers of a hash as C does.
            Self::Bytes([b'0', b'x' | b'X', digits @ ..]) => {
                Some(u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()? as f64)
            }
            Self::Bytes(bytes) => number(bytes),
            // Adding zero turns -0 into 0.
            Self::Json(json) => Some(json.as_f64()? + 0.0),
        }
    }

    /// The value for a reply. A JSON array or object gives its text.
    pub(crate) fn value(self) -> Value {
        if let Some(text) = self.text() {
            return Value::Text(text.into_owned());
        }
        // Only JSON is left. A number keeps all its digits, but a reply shows `100.0` as `100`.
        match (self.bytes(), self.number()) {
            (digits, Some(number)) => Value::Number(number)
                .shown_as(digits.strip_suffix(b".0").unwrap_or(digits).to_vec()),
            (b"null", _) => Value::Null,
            (b"true", _) => Value::boolean(true),
            (b"false", _) => Value::boolean(false),
            (container, _) => Value::Text(container.to_vec()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The texts of a path's matches, and the work of finding them.
    fn selected(path: &str, document: Document<'_>) -> (Vec<Vec<u8>>, u64) {
        let source = Source::parse(path.as_bytes(), KeyType::Json).expect("the path is valid");
        let mut work = Work::up_to(1 << 30);
        let items = source.select(document, &mut work).expect("the work suffices");
        (items.iter().map(|item| item.bytes().to_vec()).collect(), work.done())
    }

    #[test]
    fn field_reads_only_its_own_pieces() {
        let array = |len| format!("[{}0]", "1.5,".repeat(len));
        let text = format!(r#"{{"log":{},"v":{},"t":"cat"}}"#, array(10_000), array(100));
        let pieces = Pieces::cut(Json::new(text.as_bytes()), 64);
        let long = JsonPieces::new(&pieces);
        for path in ["$.t", "$.v", "$['v','t']", "$.log[-1]"] {
            let (expected, flat_work) = selected(path, Document::Json(text.as_bytes()));
            let (texts, work) = selected(path, Document::Pieces(&long));
            assert_eq!(texts, expected, "{path}");
            assert!(work < flat_work / 10, "{path}: {work} of {flat_work}");
        }
    }
}
