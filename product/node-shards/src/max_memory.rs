//! A node's memory limit, as set by `--max-memory` and `CONFIG SET maxmemory`.
//!
//! This file parses the limit, and says how much of it the data may fill. `growth.rs` enforces the
//! limit.

use flotilla_node_base::budget::LEAST_BYTES;

/// Parses a number of bytes with the units of Redis's `maxmemory`: `k` is 1000 and `kb` 1024. An
/// error says why the value is invalid.
pub fn memory_bytes(text: &str) -> Result<u64, String> {
    let bytes = Some(size_bytes(text)?).filter(|bytes| *bytes >= LEAST_BYTES);
    bytes.ok_or_else(|| format!("a node needs {} MiB at least", LEAST_BYTES >> 20))
}

/// Parses a size like [`memory_bytes`], but without a lower limit.
pub fn size_bytes(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let digits = lower.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = match &lower[digits.len()..] {
        "" | "b" => 1,
        "k" => 1_000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        other => return Err(format!("'{other}' is not a unit: use kb, mb or gb")),
    };
    let number: u64 = digits.parse().map_err(|_| "not a number of bytes".to_owned())?;
    number.checked_mul(unit).ok_or_else(|| "the number is too large".to_owned())
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn sizes_of_memory_are_read_as_redis_reads_them() {
        let sizes = ["100mb", "100M", "1gb", "33554432"].map(|text| memory_bytes(text).ok());
        assert_eq!(sizes, [Some(100 << 20), Some(100_000_000), Some(1 << 30), Some(32 << 20)]);
        for wrong in ["", "mb", "0", "-1", "1tb", "1.5gb", "99999999999gb", "1 gb", "é"] {
            assert!(memory_bytes(wrong).is_err(), "{wrong}");
        }
    }
}
