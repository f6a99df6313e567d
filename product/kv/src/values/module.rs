//! The values of the types that Redis has in modules, from feature level 6 on.
//!
//! Each such type is a pure crate's [`ModuleValue`]: a header and pieces. This file lists the
//! types, and makes any such value a [`Large`] one. Nothing else in `kv` knows the types but their
//! commands. Clones share the pieces, so snapshots and the undo log need no journal.
//!
//! A snapshot stores these entries, each with a word:
//!
//! | entry | word | text |
//! |---|---|---|
//! | the first | 0 | the type's name, and the header |
//! | each further one | the tag of a piece | the piece |

use flotilla_module::{HeaderReader, HeaderWriter, ModuleType, ModuleValue, Piece};
use flotilla_rdb::{append_footer, write};

use super::encode::{Emit, STRING_BYTES_PER_COMMAND};
use super::serialize::VERSION;
use super::{Element, Large, Sums, Value};

/// All types.
pub static MODULE_TYPES: &[&ModuleType] = &[
    &flotilla_filters::BLOOM_TYPE,
    &flotilla_filters::CUCKOO_TYPE,
    &flotilla_sketches::CountMin::TYPE,
    &flotilla_sketches::TopK::TYPE,
    &flotilla_sketches::TDigest::TYPE,
    &flotilla_suggestions::Dictionary::TYPE,
    &flotilla_series::SERIES,
];

/// Going through this many bytes of a value may cost as much as one element of a collection, since
/// a type may have to decode them.
pub(crate) const BYTES_PER_ELEMENT: usize = 32;

const LOADED: &str = "a value has its header, except while a snapshot loads it";

/// A value in a table.
#[derive(Debug, Default)]
pub(crate) struct Module {
    /// `None` until a snapshot has given the header.
    value: Option<Box<dyn ModuleValue>>,
    sums: Sums,
}

/// The outcome of [`Module::edit`].
pub(crate) struct Edited {
    pub(crate) is_changed: bool,
    /// The bytes that only clones of the value still have.
    pub(crate) unshared_bytes: usize,
}

impl Module {
    pub(crate) fn new(mut value: Box<dyn ModuleValue>) -> Self {
        value.pieces_mut().take_unshared_bytes();
        Self { sums: sums_of(&*value), value: Some(value) }
    }

    /// Changes the value in place.
    pub(crate) fn edit(&mut self, edit: &mut dyn FnMut(&mut dyn ModuleValue)) -> Edited {
        let value = self.value.as_deref_mut().expect(LOADED);
        edit(value);
        let unshared_bytes = value.pieces_mut().take_unshared_bytes();
        let old_sums = std::mem::replace(&mut self.sums, sums_of(value));
        Edited { is_changed: self.sums != old_sums, unshared_bytes }
    }

    /// Appends an entry from a snapshot; `None` if the header is invalid.
    pub(super) fn push_loaded(&mut self, word: u64, text: &[u8]) -> Option<()> {
        if self.value.is_some() {
            self.edit(&mut |value| value.pieces_mut().push(Piece::new(word, text)));
            return Some(());
        }
        let mut header = HeaderReader::new(text);
        let name = header.string().ok()?;
        let module_type = MODULE_TYPES.iter().find(|it| it.name.as_bytes() == name)?;
        *self = Self::new((module_type.read_header)(&mut header).ok()?);
        header.is_at_end().then_some(())
    }

    /// Frees some pieces; returns whether the rest may be dropped at once.
    pub(super) fn free_step(&mut self) -> bool {
        self.value.as_mut().is_none_or(|value| value.pieces_mut().free_step())
    }

    pub(crate) fn value(&self) -> &dyn ModuleValue {
        self.value.as_deref().expect(LOADED)
    }

    /// The number of entries in a snapshot.
    pub(super) fn len(&self) -> usize {
        self.value.as_ref().map_or(0, |value| 1 + value.pieces().len())
    }

    pub(super) fn sums(&self) -> Sums {
        self.sums
    }

    /// Like [`Large::visit`]; returns whether `visitor` has taken all entries.
    pub(super) fn visit(
        &self,
        position: usize,
        visitor: &mut dyn FnMut(u64, &[Element<'_>]) -> bool,
    ) -> bool {
        let value = self.value();
        if position == 0 {
            let mut text = Vec::new();
            let mut header = HeaderWriter::appending(&mut text);
            header.string(value.module_type().name.as_bytes());
            value.write_header(&mut header);
            if !visitor(0, &[Element::Text(&text)]) {
                return false;
            }
        }
        let pieces = value.pieces();
        let mut rest = pieces.range(position.saturating_sub(1)..pieces.len());
        rest.all(|piece| visitor(piece.tag(), &[Element::Text(piece.bytes())]))
    }
}

impl Clone for Module {
    fn clone(&self) -> Self {
        Self { value: self.value.as_ref().map(|value| value.duplicate()), sums: self.sums }
    }
}

/// A value of a module's type; `None` for any other value.
#[inline]
pub(crate) fn module_of(value: Value<'_>) -> Option<&dyn ModuleValue> {
    if let Value::Large(Large::Module(module)) = value { Some(module.value()) } else { None }
}

/// Emits the commands that create a value at a new key.
pub(super) fn emit_commands(value: &dyn ModuleValue, key: &[u8], emit: Emit<'_>) {
    let is_large = value.pieces().memory_bytes() > STRING_BYTES_PER_COMMAND;
    if is_large && value.emit_commands(key, emit) {
        return;
    }
    let mut payload = Vec::new();
    write::module(value, key, &mut payload);
    append_footer(&mut payload, VERSION);
    emit(&[b"RESTORE", key, b"0", &payload]);
}

fn sums_of(value: &dyn ModuleValue) -> Sums {
    let (bytes, digest) = value.bytes_and_digest();
    Sums { bytes: bytes as u64, digest }
}
