//! Unions, intersections and differences of sets, for `SUNION`, `SINTER`, `SDIFF` and their
//! variants.
//!
//! A packed set has no useful order, but all trees order their members by the same hash
//! (`keyed.rs`). So several trees are combined by a merge join. If a set is much larger than the
//! set being scanned (`base`), each member is looked up in the larger set instead.
//!
//! Each operation counts the members that it visits, and fails with [`TooMany`] above the caller's
//! limit. A logged command must fail on all replicas or on none, so the count depends only on the
//! sets' contents and forms. Results from a tree come in tree order, which `SetEdit::of_members`
//! needs.

use std::cmp::Ordering;
use std::iter::Peekable;
use std::vec::IntoIter;

use super::BUILT_PER_CHANGE;
use super::element::Element;
use super::keyed::{Set, SetEdit};
use super::rows::Entries;

/// A member with its hash. [`sift`] gives 0 as the hash of a member of a packed base.
pub(crate) type Member<'a> = (u64, Element<'a>);

/// One lookup in a tree costs as much as scanning this many members.
const VISITS_PER_LOOKUP: usize = 8;

/// The operation exceeded its limit of members to visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooMany;

/// A set that is probed for members in the order of a base set.
enum Probe<'a> {
    /// A tree that is scanned in step with the base.
    Merged(Peekable<Entries<'a, 1>>),
    /// A packed string, sorted into the base's order and scanned in step with the base.
    Sorted(Peekable<IntoIter<Member<'a>>>),
    /// A set in which each member is looked up.
    Lookup(Set<'a>),
}

impl<'a> Probe<'a> {
    /// Chooses how to probe `set`. A packed base is not in hash order, and so allows no merge.
    fn new(base: Set<'a>, set: Set<'a>) -> Self {
        if !base.is_tree() || set.len() / VISITS_PER_LOOKUP > base.len() {
            Self::Lookup(set)
        } else if set.is_tree() {
            Self::Merged(set.rows().entries(0).peekable())
        } else {
            let mut members: Vec<_> = hashed(set).collect();
            members.sort();
            Self::Sorted(members.into_iter().peekable())
        }
    }

    /// Whether the set has a member; adds the cost to `visited`. The members must come in the
    /// base's order.
    fn has(&mut self, member: Member<'a>, visited: &mut usize) -> bool {
        match self {
            Self::Merged(entries) => {
                skip_to(entries, |&(hash, [element])| (hash, element).cmp(&member), visited)
            }
            Self::Sorted(members) => skip_to(members, |other| other.cmp(&member), visited),
            Self::Lookup(set) => {
                *visited += VISITS_PER_LOOKUP;
                set.has_member(member)
            }
        }
    }
}

/// Skips all items below the target, and returns whether the next item is the target.
fn skip_to<I: Iterator>(
    items: &mut Peekable<I>,
    compare: impl Fn(&I::Item) -> Ordering,
    visited: &mut usize,
) -> bool {
    while items.next_if(|item| compare(item).is_lt()).is_some() {
        *visited += 1;
    }
    items.peek().is_some_and(|item| compare(item).is_eq())
}

/// The members of a set with their hashes.
fn hashed(set: Set<'_>) -> impl Iterator<Item = Member<'_>> {
    let entries = set.rows().entries(0);
    entries.map(move |(hash, [element])| {
        (if set.is_tree() { hash } else { set.hash_of(element) }, element)
    })
}

/// Passes to `visitor` the members of `base` that are in all other sets (`is_in_others`), or in
/// none of them, until `visitor` returns `false`. Visits at most `limit` members.
pub(crate) fn sift<'a>(
    base: Set<'a>,
    others: impl Iterator<Item = Set<'a>>,
    is_in_others: bool,
    limit: usize,
    mut visitor: impl FnMut(Member<'a>) -> bool,
) -> Result<(), TooMany> {
    let mut others: Vec<_> = others.map(|set| Probe::new(base, set)).collect();
    let mut visited = 0;
    for (hash, [element]) in base.rows().entries(0) {
        let member = (hash, element);
        visited += 1;
        // `all` may skip the later probes. A merged probe catches up at its next use.
        let is_wanted =
            others.iter_mut().all(|other| other.has(member, &mut visited) == is_in_others);
        if visited > limit {
            return Err(TooMany);
        }
        if is_wanted && !visitor(member) {
            break;
        }
    }
    Ok(())
}

/// The union of the sets, in hash order. Visits at most `limit` members.
pub(crate) fn union<'a>(sets: &[Set<'a>], limit: usize) -> Result<Vec<Member<'a>>, TooMany> {
    let count = sets.iter().map(|set| set.len()).sum();
    if count > limit {
        return Err(TooMany);
    }
    let mut members = Vec::with_capacity(count);
    for set in sets {
        members.extend(hashed(*set));
    }
    // The members of each tree are already sorted, and a stable sort exploits such runs.
    members.sort();
    members.dedup();
    Ok(members)
}

/// Whether changing `largest` by the other sets' members is cheaper than building a new set.
pub(crate) fn has_few_changes<'a>(
    largest: Set<'a>,
    others: impl Iterator<Item = Set<'a>>,
    limit: usize,
) -> bool {
    others.map(Set::len).sum::<usize>() < largest.len().min(limit) / BUILT_PER_CHANGE
}

/// A copy-on-write clone of `largest`, with the other sets' members added or removed: cheap if
/// these are few. For a difference, `largest` is the set to subtract from. `None` if that set is
/// not a tree, if building a new tree is cheaper, or if the changes cost as much as visiting
/// `limit` members.
pub(crate) fn changed<'a>(
    largest: Set<'a>,
    others: impl Iterator<Item = Set<'a>> + Clone,
    are_added: bool,
    limit: usize,
) -> Option<SetEdit> {
    if !has_few_changes(largest, others.clone(), limit) {
        return None;
    }
    let mut set = SetEdit::shared_with(largest)?;
    for (_, [element]) in others.flat_map(|other| other.rows().entries(0)) {
        if are_added {
            set.put_elements([element]);
        } else {
            set.remove_element(element);
        }
    }
    Some(set)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::hashing::KeyHasher;
    use crate::hashing::hash_words;
    use crate::values::Collection;

    type Model = BTreeSet<Vec<u8>>;

    /// Sets of all sizes, packed and trees, that have many members in common.
    fn any_set(hasher: &KeyHasher, seed: u64) -> (SetEdit, Model) {
        let len = [0, 3, 50, 400, 5_000][(hash_words(seed, 1, 0) % 5) as usize];
        let model: Model = (0..len)
            .map(|number| match hash_words(seed, number, 1) % 4_000 {
                number if number % 3 == 0 => number.to_string().into_bytes(),
                number if number % 50 == 1 => vec![b'x'; 300 + number as usize / 50],
                number => format!("member:{number}").into_bytes(),
            })
            .collect();
        let mut set = SetEdit::of_members(hasher, std::iter::empty());
        for member in &model {
            assert!(set.put([member]));
        }
        (set, model)
    }

    #[track_caller]
    fn check<'a>(members: impl Iterator<Item = Element<'a>>, expected: &Model) {
        let mut seen = Model::new();
        members.for_each(|member| assert!(seen.insert(member.to_vec()), "given twice"));
        assert_eq!(&seen, expected);
    }

    #[test]
    #[ignore = "slow"]
    fn operations_are_as_their_models() {
        let hasher = KeyHasher::new(1);
        for seed in 0..120 {
            let sets: Vec<_> = (0..3).map(|number| any_set(&hasher, seed * 3 + number)).collect();
            let views: Vec<_> = sets.iter().map(|(set, _)| set.view()).collect();
            let [a, b, c] = [0, 1, 2].map(|number| &sets[number].1);

            let expected: Model =
                a.iter().filter(|it| b.contains(*it) && c.contains(*it)).cloned().collect();
            let mut found = Vec::new();
            let others = views[1..].iter().copied();
            let sifted = sift(views[0], others.clone(), true, usize::MAX, |(_, member)| {
                found.push(member);
                true
            });
            assert_eq!(sifted, Ok(()));
            check(found.into_iter(), &expected);

            let expected: Model =
                a.iter().filter(|it| !b.contains(*it) && !c.contains(*it)).cloned().collect();
            let mut found = Vec::new();
            let sifted = sift(views[0], others.clone(), false, usize::MAX, |member| {
                found.push(member);
                true
            });
            assert_eq!(sifted, Ok(()));
            check(found.iter().map(|&(_, member)| member), &expected);
            // The result can be stored, and equals a set that was built member by member.
            let stored = SetEdit::of_members(&hasher, found.into_iter());
            check(stored.view().rows().entries(0).map(|(_, [member])| member), &expected);
            assert!(expected.iter().all(|member| stored.view().contains(member)));
            if let Some(changed) = changed(views[0], others.clone(), false, usize::MAX) {
                check(changed.view().rows().entries(0).map(|(_, [member])| member), &expected);
            }

            let expected: Model = a.iter().chain(b).chain(c).cloned().collect();
            let united = union(&views, usize::MAX).expect("no limit");
            let stored = SetEdit::of_members(&hasher, united.iter().copied());
            check(stored.view().rows().entries(0).map(|(_, [member])| member), &expected);
            assert!(expected.iter().all(|member| stored.view().contains(member)));
            if let Some(changed) = changed(views[0], others, true, usize::MAX) {
                check(changed.view().rows().entries(0).map(|(_, [member])| member), &expected);
            }
        }
    }

    #[test]
    fn work_is_limited() {
        let hasher = KeyHasher::new(1);
        let sets: Vec<_> = (0..20).map(|seed| any_set(&hasher, seed)).collect();
        let largest = sets.iter().map(|(set, _)| set.view()).max_by_key(|set| set.len());
        let largest = largest.expect("there are sets");
        assert_eq!(union(&[largest, largest], largest.len() * 2 - 1), Err(TooMany));
        let same = || std::iter::once(largest);
        assert_eq!(sift(largest, same(), true, largest.len() * 3, |_| true), Ok(()));
        assert_eq!(sift(largest, same(), true, largest.len(), |_| true), Err(TooMany));
        assert_eq!(sift(largest, same(), true, 10, |_| false), Ok(()), "the scan ends early");
    }

    #[test]
    #[ignore = "slow"]
    fn members_are_removed_one_by_one_and_all_at_once() {
        let hasher = KeyHasher::new(1);
        for seed in 0..300 {
            let (mut set, _) = any_set(&hasher, seed);
            let before: Vec<_> =
                set.view().rows().entries(0).map(|(_, [member])| member.to_vec()).collect();
            let step = 1 + (hash_words(seed, 0, 5) % 40) as usize;
            let positions: Vec<_> = (seed as usize % 3..before.len()).step_by(step).collect();
            let picked = set.view().rows().pick(&positions).map(|[member]| member.to_vec());
            assert!(picked.eq(positions.iter().map(|&position| before[position].clone())));
            set.remove_each(&positions);
            let kept = before.iter().enumerate().filter(|(at, _)| !positions.contains(at));
            let listed = set.view().rows().entries(0).map(|(_, [member])| member.to_vec());
            assert!(listed.eq(kept.map(|(_, member)| member.clone())));
            let members: Vec<_> =
                set.view().rows().entries(0).map(|(hash, [member])| (hash, member)).collect();
            if let (true, Some(again)) = (!members.is_empty(), SetEdit::shared_with(set.view())) {
                let mut built = SetEdit::shared_with(again.view()).expect("a tree");
                built.remove_each(&(0..members.len()).collect::<Vec<_>>());
                assert!(built.is_empty());
                assert!(members.iter().all(|&(_, member)| built.put_elements([member])));
                assert_eq!(built.sums(), again.sums());
            }
        }
    }
}
