//! Majorities of a configuration, joint or not [Raft §6].
//!
//! Invariant: any two quorums of one configuration share a voter. A joint configuration needs a
//! separate majority of each half. Learners never count. A configuration without voters has no
//! quorum.

use crate::{Configuration, ReplicaId};

/// The greatest value that a quorum has reached, where `value` gives each voter's value. Returns 0
/// without voters.
pub(crate) fn reached(configuration: &Configuration, value: impl Fn(ReplicaId) -> u64) -> u64 {
    let incoming = majority_reached(&configuration.voters, &value);
    if configuration.outgoing.is_empty() {
        return incoming;
    }
    incoming.min(majority_reached(&configuration.outgoing, &value))
}

/// Whether the voters that satisfy `holds` form a quorum.
pub(crate) fn has_quorum(configuration: &Configuration, holds: impl Fn(ReplicaId) -> bool) -> bool {
    reached(configuration, |id| u64::from(holds(id))) == 1
}

/// The greatest value that more than half of `voters` have reached. Does not allocate.
fn majority_reached(voters: &[ReplicaId], value: &impl Fn(ReplicaId) -> u64) -> u64 {
    // The usual group needs only the median of three values.
    if let [a, b, c] = *voters {
        let a = value(a);
        let b = value(b);
        let c = value(c);
        return a.min(b).max(a.max(b).min(c));
    }
    let mut few = [0; SORTED_VOTERS_MAX];
    let Some(values) = few.get_mut(..voters.len()) else { return reached_by_many(voters, value) };
    for (slot, &id) in values.iter_mut().zip(voters) {
        *slot = value(id);
    }
    values.sort_unstable();
    // This many values sort before the result. The remaining ones form a majority.
    let below = voters.len().saturating_sub(1) / 2;
    values.get(below).copied().unwrap_or(0)
}

/// The maximum number of values sorted on the stack. A configuration seldom has more than five
/// voters.
const SORTED_VOTERS_MAX: usize = 8;

/// Computes the majority's value for any number of voters, in quadratic time.
#[cold]
fn reached_by_many(voters: &[ReplicaId], value: &impl Fn(ReplicaId) -> u64) -> u64 {
    let majority = voters.len() / 2 + 1;
    let holders = |least| voters.iter().filter(|&&id| value(id) >= least).count();
    let candidates = voters.iter().map(|&id| value(id));
    candidates.filter(|&candidate| holders(candidate) >= majority).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use alloc::vec::Vec;

    fn configuration(voters: &[u64], outgoing: &[u64], learners: &[u64]) -> Configuration {
        let ids = |list: &[u64]| list.iter().map(|&id| ReplicaId(id)).collect();
        Configuration {
            voters: ids(voters),
            outgoing: ids(outgoing),
            learners: ids(learners),
            ..Configuration::default()
        }
    }

    /// A reference implementation that sorts.
    fn reached_slowly(voters: &[u64], values: &[u64]) -> u64 {
        let mut sorted: Vec<u64> = voters.iter().map(|&id| values[id as usize]).collect();
        sorted.sort_unstable();
        sorted.reverse();
        sorted.get(voters.len() / 2).copied().unwrap_or(0)
    }

    #[test]
    fn agrees_with_sorting() {
        let mut state = 1u64;
        for round in 0..2000 {
            let mut values = vec![0; 12];
            for value in &mut values {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                *value = (state >> 33) % 6;
            }
            let voters: Vec<u64> = (0..round % 12).collect();
            let outgoing: Vec<u64> = (3..3 + round % 5).collect();
            let expected = if outgoing.is_empty() {
                reached_slowly(&voters, &values)
            } else {
                reached_slowly(&voters, &values).min(reached_slowly(&outgoing, &values))
            };
            let configuration = configuration(&voters, &outgoing, &[7]);
            assert_eq!(reached(&configuration, |id| values[id.0 as usize]), expected);
        }
    }

    #[test]
    fn nobody_is_no_quorum() {
        assert!(!has_quorum(&Configuration::default(), |_| true));
    }

    #[test]
    fn a_joint_configuration_needs_both_halves() {
        let joint = configuration(&[1, 2, 3], &[3, 4, 5], &[6, 7]);
        let holds = |set: &[u64]| {
            let set = set.to_vec();
            has_quorum(&joint, move |id| set.contains(&id.0))
        };
        assert!(!holds(&[1, 2]));
        assert!(!holds(&[1, 2, 6, 7]));
        assert!(!holds(&[3, 4]));
        assert!(holds(&[1, 3, 4]));
        assert!(holds(&[1, 2, 4, 5]));
    }
}
