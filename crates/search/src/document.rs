//! Documents, and how a field's identifier selects values in them.

use std::borrow::Cow;

use flotilla_json::{Budget, Json, Kind, Path};

use crate::definition::KeyType;
use crate::error::{Error, Result, shown};
use crate::value::Value;
use crate::words::number;
use crate::work::{BYTE, LOOKUP, STEP, Work};

/// The live value of a key.
#[derive(Clone, Copy, Debug)]
pub enum Document<'a> {
    /// The fields and values of a hash, without expired fields.
    Hash(&'a [(&'a [u8], &'a [u8])]),
    /// The compact text of a JSON document.
    Json(&'a [u8]),
}

/// The keys of a shard, in the state that its index holds.
pub trait Documents {
    /// Calls `visit` once with the value of `key`, or never if the key has no document.
    fn read(&self, key: &[u8], visit: &mut dyn FnMut(Document<'_>));
}

impl Document<'_> {
    pub(crate) fn key_type(self) -> KeyType {
        match self {
            Self::Hash(_) => KeyType::Hash,
            Self::Json(_) => KeyType::Json,
        }
    }

    pub(crate) fn bytes(self) -> usize {
        match self {
            Self::Hash(pairs) => pairs.iter().map(|(name, value)| name.len() + value.len()).sum(),
            Self::Json(text) => text.len(),
        }
    }
}

/// A field of hashes, or a path into JSON documents.
#[derive(Debug, PartialEq)]
pub(crate) struct Source {
    pub(crate) identifier: Vec<u8>,
    path: Option<Path>,
}

impl Source {
    pub(crate) fn parse(identifier: &[u8], key_type: KeyType) -> Result<Self> {
        let invalid = |cause| Error::InvalidPath { path: shown(identifier), cause };
        let path = match key_type {
            KeyType::Hash => None,
            KeyType::Json => Some(Path::parse_at_level_4(identifier).map_err(invalid)?),
        };
        Ok(Self { identifier: identifier.to_vec(), path })
    }

    pub(crate) fn select<'a>(
        &self,
        document: Document<'a>,
        work: &mut Work,
    ) -> Result<Vec<Item<'a>>> {
        work.spend(1, LOOKUP)?;
        match (document, &self.path) {
            (Document::Hash(pairs), _) => {
                work.spend(pairs.len(), STEP)?;
                let pair = pairs.iter().find(|(name, _)| *name == self.identifier);
                Ok(Vec::from_iter(pair.map(|(_, value)| Item::Bytes(value))))
            }
            (Document::Json(text), Some(path)) => {
                let mut budget = Budget::for_bytes(text.len()).at_most(work.left() as usize);
                let matches = path.select_within(Json::new(text), &mut budget);
                work.spend(budget.spent(), 1)?;
                let matches = matches.map_err(Error::Path)?;
                // Callers walk through an array, even if all its elements are null.
                let arrays = matches.iter().filter(|it| it.kind() == Kind::Array);
                work.spend(arrays.map(|array| array.text().len()).sum(), BYTE)?;
                Ok(matches.into_iter().map(Item::Json).collect())
            }
            (Document::Json(_), None) => Ok(Vec::new()),
        }
    }

    /// The value for a reply: the first match, shown as an array of all matches if `as_array`.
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

/// One match of a [`Source`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Item<'a> {
    Bytes(&'a [u8]),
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

    pub(crate) fn is(self, kind: Kind) -> bool {
        matches!(self, Self::Json(json) if json.kind() == kind)
    }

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
            Self::Bytes(bytes) => number(bytes),
            Self::Json(json) => Some(json.as_f64()? + 0.0),
        }
    }

    pub(crate) fn value(self) -> Value {
        if let Some(text) = self.text() {
            return Value::Text(text.into_owned());
        }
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
