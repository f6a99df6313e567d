//! Reads and writes JSON documents, as the module RedisJSON stores them in the RDB format.
//!
//! | field | contents |
//! |---|---|
//! | a byte | 7, the type of all modules' values |
//! | a length | the name `ReJSON-RL` in 54 bits, and a version in 10 |
//! | a length | 5, the tag of a string |
//! | a string | in versions 2 and 3, the text; in version 4, of Redis 8.8, CBOR |
//! | … | further items in version 2; then the tag 0 |
//!
//! `module_value.rs` calls the reader for each value that no other type reads. A document becomes
//! compact text, since the rest of the product relies on that form.

use flotilla_json::Document;

use crate::module_data::STRING_TAG;
use crate::module_value::{MODULE_TYPE, module_end, module_name};
use crate::value::{Parser, Sink};
use crate::{Omission, Piece, Problem, write};

/// The name of the documents' type, in files and in the reply of `TYPE`.
pub const JSON_TYPE: &str = "ReJSON-RL";

/// [`JSON_TYPE`] as the id of version 0.
const ID: u64 = 0x45e2_5238_df91_2c00;
/// The versions of the module's encoding.
const OLD_TEXT_VERSION: u64 = 2;
const TEXT_VERSION: u64 = 3;
const CBOR_VERSION: u64 = 4;

/// Appends the type and the value of a JSON document, which RedisJSON 2.0 and later reads.
pub fn json(text: &[u8], out: &mut Vec<u8>) {
    json_head(text.len(), out);
    out.extend_from_slice(text);
    module_end(out);
}

/// Appends the bytes of [`json`] that precede a text of this length.
pub fn json_head(len: usize, out: &mut Vec<u8>) {
    out.push(MODULE_TYPE);
    write::length(ID | TEXT_VERSION, out);
    write::length(STRING_TAG, out);
    write::length(len as u64, out);
}

impl Parser<'_> {
    /// Reads the items of a module's value with this id. A valid document within the limits gives
    /// one piece, and `None`. Any other value gives no piece, and the omission.
    pub(crate) fn json_value(
        &mut self,
        id: u64,
        sink: Sink<'_>,
    ) -> Result<Option<Omission>, Problem> {
        // The id of another module gives a number far above all versions.
        let version = id.wrapping_sub(ID);
        let (OLD_TEXT_VERSION | TEXT_VERSION | CBOR_VERSION, Some(bytes_max)) =
            (version, self.json_bytes_max)
        else {
            self.skip_module_items()?;
            return Ok(Some(Omission::Module(module_name(id))));
        };
        let parse =
            if version == CBOR_VERSION { Document::from_cbor } else { Document::parse_within };
        if self.input.length()? != STRING_TAG {
            return Err(Problem::Damaged("JSON document"));
        }
        let document = parse(self.text()?, bytes_max);
        self.skip_module_items()?;
        let Ok(document) = document else { return Ok(Some(Omission::Module(JSON_TYPE.into()))) };
        self.emit(Piece::Text(document.text()), sink);
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Payload, append_footer};

    /// The pieces and the omission of a value with this version and these items.
    fn read(version: u8, items: &[u8], reads_json: bool) -> (Vec<u8>, Option<Omission>) {
        let mut bytes = [b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c", &[version][..], items].concat();
        append_footer(&mut bytes, 12);
        let payload = Payload::open(&bytes).expect("the checksum is right");
        let payload = if reads_json { payload.with_json() } else { payload };
        let mut texts = Vec::new();
        let read = payload.value(usize::MAX, &mut |piece| match piece {
            Piece::Text(text) => texts.extend_from_slice(text),
            other => panic!("a document has no {other:?}"),
        });
        (texts, read.expect("the items are whole").1)
    }

    #[test]
    fn each_version_gives_the_compact_text() {
        let expected = (b"[1]".to_vec(), None);
        assert_eq!(read(2, b"\x05\x04[ 1]\x02\x01\x05\x01a\x05\x01b\x00", true), expected);
        assert_eq!(read(3, b"\x05\x04[ 1]\x00", true), expected);
        assert_eq!(read(4, b"\x05\x02\x81\x01\x00", true), expected);
    }

    #[test]
    fn unwanted_invalid_and_unknown_documents_are_omitted() {
        let expected = (Vec::new(), Some(Omission::Module(JSON_TYPE.into())));
        assert_eq!(read(3, b"\x05\x03[1]\x00", false), expected);
        assert_eq!(read(3, b"\x05\x02[1\x00", true), expected);
        assert_eq!(read(5, b"\x05\x03[1]\x00", true), expected);
    }
}
