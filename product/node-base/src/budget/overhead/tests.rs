use super::*;

const MIB: u64 = 1 << 20;
const LIMIT: u64 = 512 * MIB;

fn mib(bytes: u64, tables: u64) -> Overhead {
    Overhead { bytes: bytes * MIB, table_bytes: tables * MIB }
}

fn after(times: usize, from: Overhead, measured: Overhead) -> u64 {
    (0..times).fold(from, |old, _| old.follow(measured, LIMIT, false)).bytes / MIB
}

#[test]
fn short_lived_copy_is_no_data_but_lasting_overhead_is() {
    assert_eq!(after(5, mib(20, 300), mib(120, 300)), 20);
    assert_eq!(after(1_000, mib(20, 300), mib(120, 300)), 120);
}

#[test]
fn overhead_follows_tables_at_once() {
    assert_eq!(after(1, mib(20, 100), mib(60, 150)), 60);
    assert_eq!(after(1, mib(60, 150), mib(1, 0)), 1);
}

#[test]
fn copies_of_long_value_are_no_overhead() {
    assert_eq!(mib(20, 100).follow(mib(400, 228), LIMIT, true).bytes / MIB, 20);
}
