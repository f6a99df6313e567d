//! Keeps a write to the keys that its row in the command table declares, and that its shard owns.
//!
//! Routing, locks, read leases and ACL checks all trust the command table. If a row missed a key,
//! the command could store that key in a shard where no client finds it. So the shard checks twice:
//! before the command, that it owns each declared key; and at each change, that the key is
//! declared. Scripts and cross-shard calls run on keys of any shard, which they have borrowed by
//! the same declarations, so the second check covers them too.

use flotilla_shard::slot_of;

use super::Failure;
use crate::args::Args;
use crate::command::Spec;
use crate::level::Gate;
use crate::scope::Scope;

const FOREIGN_KEY: Failure = Failure::Text(
    b"ERR the write was refused: its key belongs to another shard. This is a bug in Flotilla; \
    please report the command",
);
const UNDECLARED_KEY: Failure = Failure::Text(
    b"ERR the write was refused: COMMAND GETKEYS does not list its key, which may belong to \
    another shard. This is a bug in Flotilla; please report the command",
);

/// The keys that the running write may change.
pub(super) enum WritableKeys<'a> {
    /// Entries below [`Gate::OwnedWrites`] replay unchecked, as they ran.
    Any,
    /// The command's only key.
    One(&'a [u8]),
    /// The keys are sorted.
    Several(Vec<&'a [u8]>),
    /// The declared keys and their partners, sorted.
    WithPartners(Vec<Vec<u8>>),
    /// A change was refused, and so are all later ones.
    Refused,
}

impl<'a> WritableKeys<'a> {
    /// The declared keys of a write. Fails if one of them belongs to another shard.
    #[inline]
    pub(super) fn of(
        scope: &Scope<'_>,
        spec: &Spec,
        args: Args<'a>,
        level: u8,
    ) -> Result<Self, Failure> {
        if !Gate::OwnedWrites.is_open(level) {
            return Ok(Self::Any);
        }
        let only_key = if spec.has_one_key() { args.first() } else { spec.only_key(args) };
        match (scope.slot, only_key) {
            (Some(slot), Some(key)) if scope.owned.has_key(slot, key) => Ok(Self::One(key)),
            _ => Self::of_several(scope, spec, args),
        }
    }

    #[inline(never)]
    fn of_several(scope: &Scope<'_>, spec: &Spec, args: Args<'a>) -> Result<Self, Failure> {
        let mut keys: Vec<_> = spec.keys(args).into_iter().flatten().map(|(_, key)| key).collect();
        if !keys.iter().all(|key| scope.owned.has_key(slot_of(key), key)) {
            return Err(FOREIGN_KEY);
        }
        keys.sort_unstable();
        Ok(Self::Several(keys))
    }

    /// Lets the write change these keys too.
    pub(super) fn extend(&mut self, mut partners: Vec<Vec<u8>>) {
        match self {
            Self::One(key) => partners.push(key.to_vec()),
            Self::Several(keys) => partners.extend(keys.iter().map(|key| key.to_vec())),
            Self::WithPartners(keys) => partners.append(keys),
            Self::Any | Self::Refused => return,
        }
        partners.sort_unstable();
        *self = Self::WithPartners(partners);
    }

    /// Fails unless the write may change this key.
    #[inline]
    pub(super) fn check(&mut self, key: &[u8]) -> Result<(), Failure> {
        // Most commands pass their only key argument itself.
        if matches!(self, Self::One(only) if std::ptr::eq(*only, key)) {
            return Ok(());
        }
        self.check_by_name(key)
    }

    #[inline(never)]
    fn check_by_name(&mut self, key: &[u8]) -> Result<(), Failure> {
        let is_declared = match self {
            Self::Any => true,
            Self::One(only) => *only == key,
            Self::Several(keys) => keys.binary_search(&key).is_ok(),
            Self::WithPartners(keys) => keys.binary_search_by(|it| it[..].cmp(key)).is_ok(),
            Self::Refused => false,
        };
        if !is_declared {
            *self = Self::Refused;
        }
        self.outcome()
    }

    /// Fails if any change was refused.
    #[inline]
    pub(super) fn outcome(&self) -> Result<(), Failure> {
        if matches!(self, Self::Refused) { Err(UNDECLARED_KEY) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_shard::FEATURE_LEVEL;

    use super::*;
    use crate::command::{FurtherKeys, Run, entry_of};
    use crate::{ArgsBuf, ShardState, SlotSet};

    fn request(line: &str) -> ArgsBuf {
        ArgsBuf::from_slices(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    fn scope_of_a(owned: &SlotSet) -> Scope<'_> {
        Scope { slot: Some(slot_of(b"a")), now_ms: 1, ttl_clock_ms: 1, owned }
    }

    #[test]
    fn write_to_a_key_of_another_shard_is_refused_from_its_level_on() {
        for line in ["SET a 1", "SET a 1 EX 9", "APPEND a 1", "SADD a 1", "MSET a 1 {a}b 1"] {
            for level in [Gate::OwnedWrites.level() - 1, Gate::OwnedWrites.level()] {
                let mut state = ShardState::new(1);
                let mut reply = Vec::new();
                state.set_level(level);
                state.write(&scope_of_a(&SlotSet::new()), request(line).as_args(), &mut reply);
                let is_refused = reply.starts_with(b"-ERR the write was refused");
                assert_eq!(is_refused, Gate::OwnedWrites.is_open(level), "{line}");
                assert_eq!(state.keyspace.is_empty(), is_refused, "{line}");
            }
        }
    }

    #[test]
    fn command_whose_row_misses_the_destination_changes_nothing() {
        let cases = [
            ("GEOADD a 1 1 shop", "GEORADIUS a 1 1 9 km STORE b"),
            ("RPUSH a 1", "SORT a STORE b"),
            ("RPUSH a 1", "RPOPLPUSH a b"),
            ("SADD a 1", "SMOVE a b 1"),
            ("SET a 1", "RENAME a b"),
            ("SET a 1", "RENAMENX a b"),
            ("SET a 1", "COPY a b"),
            ("SET a 1", "MSET a 1 b 1"),
        ];
        for (setup, line) in cases {
            let scope = scope_of_a(SlotSet::all());
            let mut state = ShardState::new(1);
            state.set_level(FEATURE_LEVEL);
            state.write(&scope, request(setup).as_args(), &mut Vec::new());
            let before = state.keyspace.digest();

            let args = request(line);
            let row = entry_of(args.as_args()).expect("a known command").clone();
            let row =
                Box::leak(Box::new(Spec { last_key: 1, further_keys: FurtherKeys::None, ..row }));
            let Run::Write(run) = row.run else { panic!("{line} is a write") };
            let done = state.run_write(run, &scope, row, args.as_args(), &mut Vec::new());
            assert_eq!(done.map_err(Failure::into_text), Err(UNDECLARED_KEY.into_text()), "{line}");
            assert_eq!(state.keyspace.digest(), before, "{line}");
        }
    }
}
