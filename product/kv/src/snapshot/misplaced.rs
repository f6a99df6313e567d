//! Keys that an entry below feature level 4 has stored in the wrong place.
//!
//! In `GEORADIUS … STORE store ASC` and `SORT … STORE result BY store ALPHA`, those levels take the
//! last word for the destination. The result then lands in a shard that may not own it. If that
//! word has the slot of the source, the result even lands in the table of this slot. No client can
//! read such a key, but its snapshots must open.

use flotilla_shard::{Slot, slot_of};

use crate::values::{Kind, Value};

/// The keywords that may follow an operand in these commands.
const KEYWORDS: [&str; 8] = ["alpha", "any", "asc", "by", "count", "desc", "get", "limit"];
/// The most keys of one snapshot that are named.
const NAMED_MAX: usize = 1_000;

/// The keys of a snapshot that are outside their shard or slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MisplacedKeys {
    /// The number of these keys.
    pub count: u64,
    /// The database and the name of the first thousand.
    pub named: Vec<(u8, Vec<u8>)>,
}

impl MisplacedKeys {
    pub(super) fn add(&mut self, database: u8, key: &[u8]) {
        self.count += 1;
        if self.named.len() < NAMED_MAX {
            self.named.push((database, key.to_vec()));
        }
    }
}

/// Whether an entry may have stored this value in `slot` under a key of another slot. Any other key
/// in a wrong slot means damage.
#[cold]
pub(super) fn may_be_misplaced_in(slot: Slot, value: Value<'_>) -> bool {
    // A client may also write a keyword in mixed case. But each accepted spelling exempts one more
    // slot from the check for damage, so only these two count.
    let mut spellings = KEYWORDS.into_iter().flat_map(|it| [it.to_owned(), it.to_uppercase()]);
    matches!(value.kind(), Some(Kind::List | Kind::SortedSet))
        && spellings.any(|word| slot_of(word.as_bytes()) == slot)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::feed::Cursor;
    use crate::level::Gate;
    use crate::{ArgsBuf, Audit, Machine, Restorer, Scope, Server};

    const OLD_LEVEL: u8 = Gate::OwnedWrites.level() - 1;
    const INTO_OTHER_SHARD: [&str; 2] =
        ["GEOADD a 1 1 shop", "GEORADIUS a 1 1 9 km STORE store ASC"];
    const INTO_OTHER_SLOT: [&str; 2] = ["RPUSH ASC 1", "SORT ASC STORE store ASC"];

    /// Runs commands in a shard that owns `a` and `ASC`, but not `store`. Returns the last reply.
    fn run(level: u8, lines: &[&str]) -> (Machine, String) {
        let slots = [slot_of(b"a"), slot_of(b"ASC")];
        let mut machine = Machine::new(1, &slots.map(|slot| (slot, slot)));
        machine.state.set_level(level);
        let mut reply = Vec::new();
        for line in lines {
            let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            let slot = (words[0] != b"FLOTILLA").then(|| slot_of(words[1]));
            let scope = Scope { slot, now_ms: 0, ttl_clock_ms: 0, owned: &machine.ownership.owned };
            reply.clear();
            machine.state.write(&scope, ArgsBuf::from_slices(&words).as_args(), &mut reply);
        }
        (machine, String::from_utf8_lossy(&reply).into_owned())
    }

    #[test]
    fn only_old_entries_misplace_a_key() {
        for lines in [INTO_OTHER_SHARD, INTO_OTHER_SLOT] {
            let (machine, reply) = run(OLD_LEVEL, &lines);
            assert_eq!((machine.key_count(), reply.as_str()), (2, ":1\r\n"));
            let (machine, reply) = run(Gate::OwnedWrites.level(), &lines);
            assert!(machine.key_count() == 1 && reply.starts_with("-CROSSSLOT"), "{reply}");
        }
    }

    #[test]
    fn snapshot_with_a_misplaced_key_opens_and_its_audit_names_the_key() {
        for lines in [INTO_OTHER_SHARD, INTO_OTHER_SLOT] {
            let (mut machine, _) = run(OLD_LEVEL, &lines);
            let mut snapshot = Vec::new();
            machine.start_snapshot();
            while !machine.walk_snapshot(1 << 20, &mut snapshot).complete {}

            let mut restorer = Restorer::new(1);
            assert_eq!(restorer.chunk(&snapshot), Ok(()));
            assert_eq!(restorer.finish().map(|it| it.state_hash()), Ok(machine.state_hash()));

            let mut audit = Audit::new();
            assert_eq!(audit.read(&snapshot, &mut |it| assert_ne!(it.key(), b"store")), Ok(()));
            assert_eq!(audit.misplaced_keys().named, [(0, b"store".to_vec())]);
            assert_eq!(audit.finish().map(|it| (it.live.keys, it.expired_keys)), Ok((1, 0)));
        }
    }

    #[test]
    fn copy_for_a_redis_replica_lacks_a_misplaced_key() {
        for [create, misplace] in [INTO_OTHER_SHARD, INTO_OTHER_SLOT] {
            let [with, without] = [misplace, "EXISTS a"].map(|line| {
                let (machine, _) = run(OLD_LEVEL, &[create, line, "FLOTILLA feed_open id 999"]);
                let keyspace = &machine.state.keyspace;
                let page = keyspace.copy_page(b"id", Cursor::default(), 999, Server::Redis8, 9);
                page.expect("the feed is open")
            });
            assert_eq!(with, without);
        }
    }
}
