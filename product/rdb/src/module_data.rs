//! The data that a module stores outside the keys. Only the module knows the meaning of its items.
//!
//! | field | contents |
//! |---|---|
//! | a length | the name of the module's type in 54 bits, and a version in 10 |
//! | two lengths | 2, the tag of a number; 1 before the keys, or 2 after them |
//! | … | items, each a tag and a number or a string; then the tag 0 |
//!
//! `file.rs` reads such a record so that a caller can tell whether an import would lose data. A
//! module's value in a key has the same items, so `module_value.rs` reads them with this code.

use crate::Problem;
use crate::module_value::module_name;
use crate::value::Parser;

/// The most memory for the texts of one record, bytes.
const TEXTS_BYTES_MAX: usize = 64 << 20;

/// The tags that precede a module's items.
pub(crate) const END_TAG: u64 = 0;
const SIGNED_TAG: u64 = 1;
pub(crate) const UNSIGNED_TAG: u64 = 2;
pub(crate) const FLOAT_TAG: u64 = 3;
pub(crate) const DOUBLE_TAG: u64 = 4;
pub(crate) const STRING_TAG: u64 = 5;

/// The contents of a [`Record::ModuleData`](crate::Record::ModuleData).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ModuleContents {
    /// Whether any item is other than the integer 0, which a module without data stores.
    pub has_data: bool,
    /// The strings among the items, in their order.
    pub texts: Vec<Vec<u8>>,
    /// Whether further strings were skipped for their size.
    pub is_cut: bool,
}

/// An item that a module has stored.
pub(crate) enum ModuleItem<'a> {
    Integer(u64),
    Float(f32),
    Double(f64),
    Text(&'a [u8]),
}

impl Parser<'_> {
    /// Reads the data of a module. Also returns the name of its type.
    pub(crate) fn module_data(&mut self) -> Result<(String, ModuleContents), Problem> {
        let id = self.input.length()?;
        let mut contents = ModuleContents::default();
        let mut is_first = true;
        let mut bytes = 0;
        self.input.has_skipped = false;
        self.module_items(&mut |item| {
            // The first item only says whether the record precedes or follows the keys.
            let is_phase = std::mem::take(&mut is_first);
            contents.has_data |= !is_phase && !matches!(item, ModuleItem::Integer(0));
            if let ModuleItem::Text(text) = item {
                // Empty strings take memory too.
                bytes = (size_of::<Vec<u8>>() + text.len()).saturating_add(bytes);
                if bytes <= TEXTS_BYTES_MAX {
                    contents.texts.push(text.to_vec());
                }
            }
        })?;
        contents.is_cut = bytes > TEXTS_BYTES_MAX || self.input.has_skipped;
        Ok((module_name(id), contents))
    }

    /// Passes a module's items to `visit`, up to the end tag.
    pub(crate) fn module_items(
        &mut self,
        visit: &mut dyn FnMut(ModuleItem<'_>),
    ) -> Result<(), Problem> {
        while let Some(item) = self.module_item()? {
            visit(item);
        }
        Ok(())
    }

    /// Reads a module's next item; `None` at the end tag.
    pub(crate) fn module_item(&mut self) -> Result<Option<ModuleItem<'_>>, Problem> {
        Ok(Some(match self.input.length()? {
            END_TAG => return Ok(None),
            SIGNED_TAG | UNSIGNED_TAG => ModuleItem::Integer(self.input.length()?),
            FLOAT_TAG => ModuleItem::Float(f32::from_le_bytes(self.input.array()?)),
            DOUBLE_TAG => ModuleItem::Double(f64::from_le_bytes(self.input.array()?)),
            STRING_TAG => ModuleItem::Text(self.text()?),
            _ => return Err(Problem::Damaged("module data")),
        }))
    }
}
