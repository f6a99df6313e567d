//! The items in which Redis stores a module's value. The methods are those of Redis's API for
//! modules, such as `RedisModule_SaveUnsigned`. The crate `flotilla-rdb` implements both traits.

use crate::Invalid;

/// The source of a value's items. Each method fails if the next item is of another sort.
pub trait ItemReader {
    /// Reads an unsigned integer.
    fn unsigned(&mut self) -> Result<u64, Invalid>;

    /// Reads a number of 32 bits.
    fn float(&mut self) -> Result<f32, Invalid>;

    /// Reads a number of 64 bits.
    fn double(&mut self) -> Result<f64, Invalid>;

    /// Reads a string.
    fn string(&mut self) -> Result<&[u8], Invalid>;

    /// Reads a signed integer, which Redis stores as an unsigned one.
    fn signed(&mut self) -> Result<i64, Invalid> {
        self.unsigned().map(u64::cast_signed)
    }
}

/// The receiver of a value's items.
pub trait ItemWriter {
    /// Writes an unsigned integer.
    fn unsigned(&mut self, number: u64);

    /// Writes a number of 32 bits.
    fn float(&mut self, number: f32);

    /// Writes a number of 64 bits.
    fn double(&mut self, number: f64);

    /// Begins a string of this length, whose bytes may follow in later parts of the value.
    fn begin_string(&mut self, len: usize);

    /// Writes the next bytes of the string that has begun.
    fn string_bytes(&mut self, bytes: &[u8]);

    /// Writes a whole string.
    fn string(&mut self, string: &[u8]) {
        self.begin_string(string.len());
        self.string_bytes(string);
    }

    /// Writes a signed integer, which Redis stores as an unsigned one.
    fn signed(&mut self, number: i64) {
        self.unsigned(number.cast_unsigned());
    }
}
