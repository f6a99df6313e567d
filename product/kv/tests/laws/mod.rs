//! Invariants for any bytes given as a dumped value, shared by tests and fuzzing.

use flotilla_kv::{ArgsBuf, Scope, ShardState, Slot, SlotSet};
use flotilla_shard::slot_of;

/// Gives a value, of which these are type and contents, to `RESTORE` with a sum that fits. What is
/// taken can be dumped, and what was dumped is taken.
pub(crate) fn dumps(bytes: &[u8]) {
    // The versions are those of Redis 7.4, Redis 8.8 and Valkey 9.
    for (level, version) in [(1, 12), (2, 14), (2, 80)] {
        dump_of_version(bytes, level, version);
    }
}

fn dump_of_version(bytes: &[u8], level: u8, version: u8) {
    let mut state = ShardState::new(7);
    state.set_level(level);
    let owned = SlotSet::from_ranges(&[(Slot(0), Slot(16_383))]);
    let mut answer = |words: &[&[u8]]| {
        let scope = Scope { slot: Some(slot_of(b"k")), now_ms: 1, ttl_clock_ms: 1, owned: &owned };
        let mut out = Vec::new();
        state.write(&scope, ArgsBuf::from_slices(words).as_args(), &mut out);
        out
    };
    let mut value = [bytes, &[version, 0]].concat();
    let sum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Redis, &value);
    value.extend_from_slice(&sum.to_le_bytes());
    if answer(&[b"RESTORE", b"k", b"0", &value]).starts_with(b"-") {
        return;
    }
    let dumped = answer(&[b"DUMP", b"k"]);
    // Nothing is left of a hash all of whose fields have expired.
    let Some(line) = dumped.iter().position(|&byte| byte == b'\n').filter(|_| dumped[0] == b'$')
    else {
        return assert_eq!(dumped, b"_\r\n");
    };
    let again = answer(&[b"RESTORE", b"k", b"0", &dumped[line + 1..dumped.len() - 2], b"REPLACE"]);
    assert_eq!(again, b"+OK\r\n", "{}", dumped.escape_ascii());
}
