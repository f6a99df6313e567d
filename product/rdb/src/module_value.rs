//! Reads and writes the values of modules' types, such as Bloom filters.
//!
//! | field | contents |
//! |---|---|
//! | a byte | 7, the type of all modules' values |
//! | a length | the *id*: the type's name in 54 bits, and a version in 10 |
//! | … | items, as in `module_data.rs`; then the tag 0 |
//!
//! The caller names the types that it wants, and each type gives its items their meaning. `json.rs`
//! handles JSON documents. A value that no type reads is skipped and reported as an omission, so
//! the following keys can still be read.

use flotilla_module::{Invalid, ItemReader, ItemWriter, ModuleType, ModuleValue};

use crate::module_data::{DOUBLE_TAG, END_TAG, FLOAT_TAG, ModuleItem, STRING_TAG, UNSIGNED_TAG};
use crate::value::{Parser, Sink};
use crate::{Kind, Omission, Piece, Problem, write};

/// The type of all modules' values.
pub const MODULE_TYPE: u8 = 7;

/// The letters of a name, each of which takes 6 bits of the id.
const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

/// The first byte of a length of 64 bits, which every id needs.
const LONG_LENGTH: u8 = 0x81;

/// Appends the type and the whole value, which is stored at `key`.
pub fn module(value: &dyn ModuleValue, key: &[u8], out: &mut Vec<u8>) {
    module_head(value.module_type(), out);
    (0..value.saved_parts()).for_each(|part| module_part(value, part, key, out));
    module_end(out);
}

/// Appends the bytes of [`module`] that precede the parts.
pub fn module_head(module_type: &ModuleType, out: &mut Vec<u8>) {
    out.push(MODULE_TYPE);
    write::length(name_bits(module_type) << VERSION_BITS | u64::from(module_type.version), out);
}

/// Appends one of the value's parts.
pub fn module_part(value: &dyn ModuleValue, part: usize, key: &[u8], out: &mut Vec<u8>) {
    value.save(part, key, &mut Saver(out));
}

/// Appends the bytes that follow the items of any module's value.
pub fn module_end(out: &mut Vec<u8>) {
    write::length(END_TAG, out);
}

impl Parser<'_> {
    /// Reads a module's value. A usable value gives one piece, and `None`. Any other value gives no
    /// piece, and the omission.
    pub(crate) fn module_value(&mut self, sink: Sink<'_>) -> Result<Option<Omission>, Problem> {
        let id = self.input.length()?;
        let Some(module_type) = self.type_of(id) else { return self.json_value(id, sink) };
        let version = (id % (1 << VERSION_BITS)) as u16;
        let mut loader = Loader { parser: self, progress: Ok(Progress::Reading) };
        let loaded = (module_type.load)(version, &mut loader);
        // The end tag must follow the last item that the type has read.
        let is_whole = loader.progress_to_end()?;
        match loaded {
            Ok(value) if is_whole => {
                self.emit(Piece::Module(&*value), sink);
                Ok(None)
            }
            _ => Ok(Some(Omission::Module(module_type.name.to_owned()))),
        }
    }

    /// The kind of the module's value that the input has next.
    pub(crate) fn next_module_kind(&mut self) -> Result<Kind, Problem> {
        let Some(&[LONG_LENGTH, ref id @ ..]) = self.input.peek::<9>()? else {
            return Ok(Kind::Other);
        };
        let id = u64::from_be_bytes(*id);
        Ok(self.type_of(id).map_or(Kind::Other, |it| Kind::Module(it.name)))
    }

    fn type_of(&self, id: u64) -> Option<&'static ModuleType> {
        self.module_types.iter().copied().find(|it| name_bits(it) == id >> VERSION_BITS)
    }
}

/// Passes the input's items to a type.
struct Loader<'p, 'a> {
    parser: &'p mut Parser<'a>,
    /// An error here is one of the input, and not of the value.
    progress: Result<Progress, Problem>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Reading,
    /// The end tag is read.
    Ended,
}

impl Loader<'_, '_> {
    fn next(&mut self) -> Result<ModuleItem<'_>, Invalid> {
        if !matches!(self.progress, Ok(Progress::Reading)) {
            return Err(Invalid);
        }
        match self.parser.module_item() {
            Ok(Some(item)) => return Ok(item),
            Ok(None) => self.progress = Ok(Progress::Ended),
            Err(problem) => self.progress = Err(problem),
        }
        Err(Invalid)
    }

    /// Skips the remaining items. Returns whether there was none.
    fn progress_to_end(self) -> Result<bool, Problem> {
        let mut is_whole = true;
        if self.progress? == Progress::Reading {
            self.parser.module_items(&mut |_| is_whole = false)?;
        }
        Ok(is_whole)
    }
}

impl ItemReader for Loader<'_, '_> {
    fn unsigned(&mut self) -> Result<u64, Invalid> {
        if let ModuleItem::Integer(number) = self.next()? { Ok(number) } else { Err(Invalid) }
    }

    fn float(&mut self) -> Result<f32, Invalid> {
        if let ModuleItem::Float(number) = self.next()? { Ok(number) } else { Err(Invalid) }
    }

    fn double(&mut self) -> Result<f64, Invalid> {
        if let ModuleItem::Double(number) = self.next()? { Ok(number) } else { Err(Invalid) }
    }

    fn string(&mut self) -> Result<&[u8], Invalid> {
        if let ModuleItem::Text(text) = self.next()? { Ok(text) } else { Err(Invalid) }
    }
}

/// Appends a type's items.
struct Saver<'a>(&'a mut Vec<u8>);

impl ItemWriter for Saver<'_> {
    fn unsigned(&mut self, number: u64) {
        write::length(UNSIGNED_TAG, self.0);
        write::length(number, self.0);
    }

    fn float(&mut self, number: f32) {
        write::length(FLOAT_TAG, self.0);
        self.0.extend_from_slice(&number.to_le_bytes());
    }

    fn double(&mut self, number: f64) {
        write::length(DOUBLE_TAG, self.0);
        self.0.extend_from_slice(&number.to_le_bytes());
    }

    fn begin_string(&mut self, len: usize) {
        write::length(STRING_TAG, self.0);
        write::length(len as u64, self.0);
    }

    fn string_bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }
}

/// The name in an id.
pub(crate) fn module_name(id: u64) -> String {
    (0..9).map(|at| char::from(LETTERS[(id >> (58 - 6 * at) & 63) as usize])).collect()
}

/// The bits of a type's ids that hold its name.
fn name_bits(module_type: &ModuleType) -> u64 {
    module_type.name.bytes().fold(0, |bits, letter| {
        let number = LETTERS.iter().position(|known| *known == letter);
        bits << 6 | number.expect("the name of a type has only these letters") as u64
    })
}
