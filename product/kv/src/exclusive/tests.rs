//! The limits of an exclusive call, against shards that only claim to have large values.

use flotilla_resp::encode;
use flotilla_shard::FEATURE_LEVEL;

use super::*;
use crate::execute::home_call::TOO_MUCH;
use crate::execute::lending::LentValue;

const MIB: u64 = 1 << 20;

/// The result of a call.
struct Outcome {
    /// The number of reads of whole values.
    fetches: usize,
    has_failed: bool,
    to_gather: Vec<(u8, Vec<u8>)>,
    writes: Result<Vec<ArgsBuf>, Vec<u8>>,
}

/// Runs commands while the key `a` has so many bytes, alone in its shard. Each read of that value
/// finds the locks lost.
fn run(bytes: u64, commands: &[&[&[u8]]]) -> Outcome {
    let map = SlotMap::from_owners(1, |slot| Some(ShardId(1 + u32::from(slot == slot_of(b"a")))));
    let mut fetches = 0;
    let mut reply_to = |(_, read): (ShardId, ArgsBuf)| {
        let words: Vec<&[u8]> = read.as_args().iter().skip(6).collect();
        let mut body = Vec::new();
        match words[..] {
            [b"0"] => body.extend([0; 9]),
            [b"1", b"16384", key] => {
                LentValue::withheld(key, if key == b"a" { bytes } else { MIB }).write_to(&mut body);
            }
            [b"2", _] => body.extend(b"+no listing\r\n"),
            [b"3", ..] => body.extend(b"\x01:1\r\n"),
            _ => {
                fetches += 1;
                return reads::NOT_LOCKED.to_vec();
            }
        }
        let mut reply = Vec::new();
        encode::bulk(&mut reply, body);
        reply
    };
    let mut read_shards = |reads: Vec<_>| Some(reads.into_iter().map(&mut reply_to).collect());
    let id = TransactionId { node: 1, incarnation: 1, number: 1 };
    let shards = Vec::from_iter(map.shards());
    let mut keys = LockedKeys::new(id, &map, &shards, &mut read_shards, Vec::new(), false);
    let mut state = ShardState::new(1);
    state.set_level(FEATURE_LEVEL);
    for words in commands {
        assert!(keys.answers(&mut state, ArgsBuf::from_slices(words).as_args(), &mut Vec::new()));
    }
    let has_failed = keys.has_failed();
    let to_gather = keys.keys_to_gather();
    let writes = keys.into_writes(&mut state);
    Outcome { fetches, has_failed, to_gather, writes }
}

#[test]
fn call_reads_and_writes_nothing_after_a_failed_read() {
    let outcome = run(MIB, &[&[b"APPEND", b"a", b"x"], &[b"SPOP", b"a"], &[b"SPOP", b"b"]]);
    assert!(outcome.has_failed);
    assert_eq!((outcome.fetches, outcome.writes), (1, Err(reads::NOT_LOCKED.to_vec())));
}

#[test]
fn value_above_64_mib_is_refused_before_it_travels() {
    let rename = |bytes| run(bytes, &[&[b"RENAME", b"a", b"b"]]);
    assert_eq!(rename(64 * MIB).fetches, 1);
    let refused = rename(64 * MIB + 1);
    assert_eq!((refused.fetches, refused.writes), (0, Err(TOO_MUCH.to_vec())));
}

#[test]
fn only_a_value_of_4_mib_is_worth_a_move_of_its_key() {
    let to_gather = |bytes| run(bytes, &[&[b"RENAME", b"a", b"b"]]).to_gather;
    assert_eq!(to_gather(4 * MIB - 1), []);
    assert_eq!(to_gather(4 * MIB), [(0, b"a".to_vec()), (0, b"b".to_vec())]);
}

#[test]
fn value_of_48_mib_is_never_fetched_to_save_round_trips() {
    let member = vec![0; 7 * MIB as usize];
    let read: &[&[u8]] = &[b"SISMEMBER", b"a", &member];
    assert_eq!([48 * MIB - 1, 48 * MIB].map(|bytes| run(bytes, &[read; 8]).fetches), [1, 0]);
}

#[test]
fn write_that_depends_on_the_feature_level_is_not_shipped() {
    let fetches = |limit: &[u8]| run(MIB, &[&[b"ZREMRANGEBYSCORE", b"a", b"0", limit]]).fetches;
    assert_eq!(fetches(b"1e-9"), 0);
    // This limit is infinite at level 4, and 0 at level 5.
    assert_eq!(fetches(b"0x1p-99999999999999999999"), 1);
}

#[test]
fn call_writes_at_most_64_mib() {
    let value = vec![0; 22 * MIB as usize];
    let writes = [b"a", b"b", b"c"].map(|key| [b"APPEND", &key[..], &value]);
    assert!(!run(MIB, &[&writes[0], &writes[1]]).has_failed);
    assert!(run(MIB, &[&writes[0], &writes[1], &writes[2]]).has_failed);
}

#[test]
fn malformed_listing_is_not_reported_as_a_size_limit() {
    let outcome = run(MIB, &[&[b"KEYS", b"*"]]);
    let error = outcome.writes.expect_err("the call fails");
    assert!(error.ends_with(b"malformed reply\r\n"), "{}", error.escape_ascii());
}
