//! Pre-encoded Redis commands. Only the key's digits and the value's length change between
//! requests.
//!
//! The load generator shares its machine with the servers, so a request must cost it little.
//! `connection.rs` copies a template into its send buffer, and overwrites the digits there. That
//! works because all keys have one length, and a key's number is below [`KEYS_MAX`].

use std::io::Write as _;

use flotilla_resp::encode_command;

/// Digits of a key's number.
const DIGITS: usize = 12;
/// The number of distinct keys that `DIGITS` digits allow.
pub(crate) const KEYS_MAX: u64 = 10_u64.pow(DIGITS as u32);
/// The key prefix. With its number, a key is 16 bytes long.
const PREFIX: &[u8] = b"key:";
/// The length of a key in bytes.
pub(crate) const KEY_BYTES: usize = PREFIX.len() + DIGITS;

/// The number of keys in an MGET.
const MGET_KEYS: u64 = 10;
/// A rate limiter with a fixed window of a minute.
const LIMITER: &[u8] = b"local n = redis.call('INCR', KEYS[1]) \
    if n == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end return n";

/// The templates of the commands.
#[derive(Debug)]
pub(crate) struct Commands {
    get: Vec<u8>,
    mget: Vec<u8>,
    limit: Vec<u8>,
    /// The SET command up to, but excluding, the value's length.
    set: Vec<u8>,
    /// The largest value; smaller values are its prefixes.
    value: Vec<u8>,
}

impl Commands {
    /// Creates templates for values of up to `value_bytes_max` bytes.
    pub(crate) fn new(value_bytes_max: usize) -> Self {
        let key = key(0);
        let mut get = Vec::new();
        let mut set = Vec::new();
        encode_command(&[b"GET", &key], &mut get);
        encode_command(&[b"SET", &key, b""], &mut set);
        set.truncate(set.len() - b"$0\r\n\r\n".len());
        let value = (b'a'..=b'z').cycle().take(value_bytes_max).collect();
        let mut mget = Vec::new();
        let mut limit = Vec::new();
        encode_command(&[&[&b"MGET"[..]][..], &[&key[..]; MGET_KEYS as usize]].concat(), &mut mget);
        encode_command(&[b"EVAL", LIMITER, b"1", &[b"limit:", &key[..]].concat()], &mut limit);
        Self { get, mget, limit, set, value }
    }

    /// Returns a value of the given length, which is at most the maximum of [`Commands::new`].
    pub(crate) fn value(&self, bytes: usize) -> &[u8] {
        &self.value[..bytes]
    }

    /// Appends a GET of this key.
    pub(crate) fn get(&self, key: u64, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.get);
        number_last_key(key, out);
    }

    /// Appends an MGET of this key and the nine before it by number, which lie in unrelated slots.
    /// A key below 9 reads the first ten keys.
    pub(crate) fn mget(&self, key: u64, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.mget);
        let words = out.rchunks_mut(b"$16\r\n\r\n".len() + KEY_BYTES).take(MGET_KEYS as usize);
        for (word, number) in words.zip(key.saturating_sub(MGET_KEYS - 1)..) {
            number_last_key(number, word);
        }
    }

    /// Appends a call of the rate limiter for this key.
    pub(crate) fn limit(&self, key: u64, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.limit);
        number_last_key(key, out);
    }

    /// Appends a SET of this key to a value of `value_bytes` bytes.
    pub(crate) fn set(&self, key: u64, value_bytes: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.set);
        number_last_key(key, out);
        write!(out, "${value_bytes}\r\n").expect("a vector takes everything");
        out.extend_from_slice(self.value(value_bytes));
        out.extend_from_slice(b"\r\n");
    }
}

/// The key with this number.
pub(crate) fn key(number: u64) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..PREFIX.len()].copy_from_slice(PREFIX);
    write_digits(number, &mut key[PREFIX.len()..]);
    key
}

/// Writes `number` into the key at the end of `out`, before the final CRLF.
fn number_last_key(number: u64, out: &mut [u8]) {
    let end = out.len() - b"\r\n".len();
    write_digits(number, &mut out[end - DIGITS..end]);
}

/// Writes a number in decimal, with leading zeros.
fn write_digits(mut number: u64, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_resp::{Value, parse_value};

    fn words(bytes: &[u8]) -> Vec<String> {
        let (value, taken) = parse_value(bytes).expect("RESP").expect("whole");
        assert_eq!(taken, bytes.len());
        let Value::Array(words) = value else { panic!("a command is an array") };
        let word =
            |value: &Value| String::from_utf8_lossy(value.as_bytes().expect("a bulk")).into_owned();
        words.iter().map(word).collect()
    }

    #[test]
    fn commands_are_those_of_the_protocol() {
        let commands = Commands::new(28);
        let mut out = Vec::new();
        commands.get(10, &mut out);
        assert_eq!(words(&out), ["GET", "key:000000000010"]);
        for (bytes, value) in [(28, "abcdefghijklmnopqrstuvwxyzab"), (0, ""), (10, "abcdefghij")] {
            out.clear();
            commands.set(KEYS_MAX - 1, bytes, &mut out);
            assert_eq!(words(&out), ["SET", "key:999999999999", value]);
        }
        assert_eq!(&key(7), b"key:000000000007");
    }
}
