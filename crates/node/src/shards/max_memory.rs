//! A node's memory limit, as set by `--max-memory` and `CONFIG SET maxmemory`.
//!
//! This file parses the limit, and says how much of it the data may fill. `shards/growth.rs`
//! enforces the limit.

use crate::budget::LEAST_BYTES;

/// Parses a number of bytes with the units of Redis's `maxmemory`: `k` is 1000 and `kb` 1024. An
/// error says why the value is invalid.
pub fn memory_bytes(text: &str) -> Result<u64, String> {
    let bytes = Some(size_bytes(text)?).filter(|bytes| *bytes >= LEAST_BYTES);
    bytes.ok_or_else(|| format!("a node needs {} MiB at least", LEAST_BYTES >> 20))
}

/// Parses a size like [`memory_bytes`], but without a lower limit.
pub(crate) fn size_bytes(text: &str) -> Result<u64, String> {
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
    use std::collections::BTreeMap;

    use super::*;
    use crate::event::Event;
    use crate::event::MemoryUse;
    use crate::testing::Host;

    #[test]
    fn sizes_of_memory_are_read_as_redis_reads_them() {
        let sizes = ["100mb", "100M", "1gb", "33554432"].map(|text| memory_bytes(text).ok());
        assert_eq!(sizes, [Some(100 << 20), Some(100_000_000), Some(1 << 30), Some(32 << 20)]);
        for wrong in ["", "mb", "0", "-1", "1tb", "1.5gb", "99999999999gb", "1 gb", "é"] {
            assert!(memory_bytes(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_running_node_is_given_more_memory() {
        let mut host = Host::start(None, BTreeMap::new());
        host.may_warn = true;
        host.take_answer();
        let ask = |host: &mut Host, command: &str| {
            host.ask(command);
            host.take_answer()
        };
        let full =
            MemoryUse { used_bytes: 200 << 20, max_bytes: 200 << 20, ..MemoryUse::default() };
        host.tell(Event::Memory(full));
        assert!(ask(&mut host, "SET key value").starts_with("-OOM "));
        assert_eq!(ask(&mut host, "CONFIG SET maxmemory 1gb"), "+OK\r\n");
        assert_eq!(ask(&mut host, "SET key value"), "+OK\r\n");
        let told = "*2\r\n$9\r\nmaxmemory\r\n$10\r\n1073741824\r\n";
        assert_eq!(ask(&mut host, "CONFIG GET maxmemory"), told);
        assert_eq!(host.node.take_max_memory(), Some(1 << 30));
        assert_eq!(host.node.take_max_memory(), None);
        host.tell(Event::Memory(MemoryUse {
            used_bytes: 1 << 20,
            max_bytes: 1 << 30,
            ..MemoryUse::default()
        }));
        for (limit, reply) in [(1, "-OOM "), (0, "+OK")] {
            ask(&mut host, &format!("CONFIG SET maxmemory {limit}"));
            assert!(ask(&mut host, "SET key value").starts_with(reply), "{limit}");
        }
    }
}
