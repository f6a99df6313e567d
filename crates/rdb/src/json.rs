//! JSON documents, as the module RedisJSON stores them.
//!
//! | field | contents |
//! |---|---|
//! | a byte | 7, the type of all modules' values |
//! | a length | the name `ReJSON-RL` in 54 bits, and a version in 10 |
//! | a length | 5, the tag of a string |
//! | a string | in versions 2 and 3, the text; in version 4, of Redis 8.8, CBOR |
//! | … | further items in version 2; then the tag 0 |

use crate::write;

/// The name of the documents' type, in files and in the reply of `TYPE`.
pub const JSON_TYPE: &str = "ReJSON-RL";

const MODULE_TYPE: u8 = 7;
/// [`JSON_TYPE`] as the id of version 0.
const ID: u64 = 0x45e2_5238_df91_2c00;
const TEXT_VERSION: u64 = 3;
const STRING_TAG: u64 = 5;
const END_TAG: u64 = 0;

/// Appends the type and the value of a JSON document, which RedisJSON 2.0 and later reads.
pub fn json(text: &[u8], out: &mut Vec<u8>) {
    out.push(MODULE_TYPE);
    write::length(ID | TEXT_VERSION, out);
    write::length(STRING_TAG, out);
    write::text(text, out);
    write::length(END_TAG, out);
}
