//! The large form of a sorted set: a tree by score and a tree by member.
//!
//! Positions refer to the tree by score. The closure of `Tree::edit` gets a leaf, an index in that
//! leaf and whether the entry exists, and returns the change in the number of entries with its own
//! result.
//!
//! A snapshot stores only the tree by score, and loading rebuilds the other one.
//!
//! # Invariants
//! - Both trees have the same members, with the same scores.
//! - `sums` is the total of `sums_of` over the members: their memory, and the digest that replicas
//!   compare.

use std::ops::Range;

use super::score::{element_of, element_of_bits, score_of, score_of_word, word_of_score};
use super::{ScoredMember, sort_by_score, text_of};
use crate::hashing::KeyHasher;
use crate::values::element::Element;
use crate::values::keyed::word_of;
use crate::values::rows::Rows;
use crate::values::tree::{EntryAddress, Leaf, Tree};
use crate::values::{Large, Sums, element_bytes};

/// Removing one member from a tree costs as much as rebuilding the tree costs for this many
/// remaining members.
pub(super) const REBUILT_PER_REMOVED: usize = 16;

/// A sorted set in tree form.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScoredTree {
    /// The sort word is the score, the element is the member.
    pub(in crate::values) by_score: Tree<1>,
    /// The sort word is the member's hash, the elements are member and score.
    pub(in crate::values) by_member: Tree<2>,
    sums: Sums,
}

impl ScoredTree {
    /// Sets a member's score to `decide(old score)`, unless that is `None`. Returns the old score,
    /// and the new one if it differs.
    pub(super) fn update(
        &mut self,
        hasher: &KeyHasher,
        member: &[u8],
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> (Option<f64>, Option<f64>) {
        let element = Element::Text(member);
        let word = word_of(hasher, element);
        let change = |leaf: &mut Leaf<2>, at, exists| {
            let old = if exists { leaf.entries(at).next() } else { None };
            let old = old.map(|(_, [_, score])| score_of(score));
            let new = decide(old).filter(|&new| old != Some(new));
            let Some(score) = new else { return (0, (old, None)) };
            let mut bits = [0; 8];
            leaf.put(at, exists, Some(word), [element, element_of(score, &mut bits)]);
            (isize::from(!exists), (old, new))
        };
        let (old, new) = self.by_member.edit(EntryAddress::Key(word, element), change);
        if let Some(score) = new {
            if let Some(old) = old {
                self.remove_scored(old, member);
            }
            self.add_scored(EntryAddress::Key(word_of_score(score), element), score, member);
        }
        (old, new)
    }

    /// Removes a member and returns its score.
    pub(super) fn remove(&mut self, hasher: &KeyHasher, member: &[u8]) -> Option<f64> {
        let old = remove_member(&mut self.by_member, hasher, member)?;
        self.remove_scored(old, member);
        Some(old)
    }

    /// Removes the member at a position, and passes it with its score to `visitor`. Panics if there
    /// is none.
    pub(super) fn remove_at<R>(
        &mut self,
        hasher: &KeyHasher,
        position: usize,
        visitor: impl FnOnce(f64, &[u8]) -> R,
    ) -> R {
        let by_member = &mut self.by_member;
        let (sums, result) = self.by_score.edit(EntryAddress::At(position), |leaf, at, _| {
            let (word, [element]) = leaf.entries(at).next().expect("a position below the length");
            let member = text_of(element);
            let score = remove_member(by_member, hasher, member);
            assert_eq!(score.map(word_of_score), Some(word), "both trees have the same members");
            let seen = (sums_of(word, element), visitor(score_of_word(word), member));
            leaf.remove(at);
            (-1, seen)
        });
        self.sums = self.sums.changed(sums, Sums::default());
        result
    }

    /// Builds a sorted set from distinct members. Sorts `members` twice, once for each tree.
    pub(super) fn from_members(members: &mut [impl ScoredMember]) -> Self {
        let mut set = Self::default();
        // Large sources already deliver their members in hash order.
        let compare = |a: &_, b: &_| hash_and_member(a).cmp(&hash_and_member(b));
        if !members.is_sorted_by(|a, b| compare(a, b).is_lt()) {
            members.sort_unstable_by(compare);
        }
        let scores: Vec<_> = members.iter().map(|it| it.score().to_bits().to_le_bytes()).collect();
        set.by_member.extend(members.iter().zip(&scores).map(|(it, score)| {
            (Some(it.hash()), [Element::Text(it.member()), element_of_bits(score)])
        }));
        sort_by_score(members);
        set.by_score.extend(members.iter().map(|it| {
            let word = word_of_score(it.score());
            let element = Element::Text(it.member());
            set.sums = set.sums.changed(Sums::default(), sums_of(word, element));
            (Some(word), [element])
        }));
        set
    }

    /// Removes the members at these positions, and returns the trees to free.
    ///
    /// The members are neighbours in the tree by score, but scattered in the tree by member. A
    /// small part is removed there one by one. For a large part, that tree is rebuilt from the
    /// other members.
    pub(super) fn remove_range(
        &mut self,
        hasher: &KeyHasher,
        positions: Range<usize>,
    ) -> Vec<Large> {
        // Removing a single member is cheaper than splitting a path of the tree.
        if positions.len() == 1 {
            self.remove_at(hasher, positions.start, |_, _| {});
            return Vec::new();
        }
        let is_small_part = positions.len() * REBUILT_PER_REMOVED < self.by_score.len();
        // One pass over the range finds its sums, its first and last member, and for a small part
        // the members to look up.
        let mut gone = Rows::Tree(&self.by_score).entries(positions.start).take(positions.len());
        let Some((word, [member])) = gone.next() else { return Vec::new() };
        let first = (word, member);
        let mut last = (word, member);
        let mut sums = sums_of(word, member);
        let mut members = Vec::new();
        let mut note = |member| {
            if is_small_part {
                members.push((word_of(hasher, member), member));
            }
        };
        note(member);
        for (word, [member]) in gone {
            last = (word, member);
            sums = sums.changed(Sums::default(), sums_of(word, member));
            note(member);
        }
        self.sums = self.sums.changed(sums, Sums::default());
        let mut garbage = Self::default();
        if is_small_part {
            // In hash order, consecutive lookups hit neighbouring entries.
            members.sort_unstable();
            for (hash, member) in members {
                let place = EntryAddress::Key(hash, member);
                self.by_member.edit(place, |leaf, at, exists| {
                    assert!(exists, "both trees have the same members");
                    (-1, leaf.remove(at))
                });
            }
        } else {
            garbage.by_member = std::mem::take(&mut self.by_member);
            let kept = Rows::Tree(&garbage.by_member).entries(0).filter(|(_, [member, score])| {
                // A member stays if it sorts before the range or behind the range.
                let place = (word_of_score(score_of(*score)), *member);
                place < first || last < place
            });
            self.by_member.extend(kept.map(|(hash, entry)| (Some(hash), entry)));
        }
        let after = self.cut_scored(positions, is_small_part, &mut garbage.by_score);
        // These two values only wait to be freed, so their trees need not agree.
        let after = Self { by_score: after, ..Self::default() };
        [garbage, after].into_iter().map(Large::from).collect()
    }

    /// Removes these positions from the tree by score. `garbage` receives the removed entries if
    /// they were split off. A large range in the middle makes this function copy the entries behind
    /// the range; the result is their old tree, to be freed too. Otherwise the result is empty.
    fn cut_scored(
        &mut self,
        positions: Range<usize>,
        is_small_part: bool,
        garbage: &mut Tree<1>,
    ) -> Tree<1> {
        let tree = &mut self.by_score;
        if positions.start == 0 {
            let after = tree.split_off(positions.end);
            *garbage = std::mem::replace(tree, after);
        } else if positions.end == tree.len() {
            *garbage = tree.split_off(positions.start);
        } else if is_small_part {
            for _ in positions.clone() {
                tree.edit(EntryAddress::At(positions.start), |leaf, at, _| (-1, leaf.remove(at)));
            }
        } else {
            // Trees can be split but not joined, so the entries behind the range are appended
            // again.
            let after = tree.split_off(positions.end);
            *garbage = tree.split_off(positions.start);
            let entries = Rows::Tree(&after).entries(0);
            tree.extend(entries.map(|(word, entry)| (Some(word), entry)));
            return after;
        }
        Tree::default()
    }

    /// Inserts a new member into the tree by score, and adds it to the sums.
    fn add_scored(&mut self, place: EntryAddress<'_>, score: f64, member: &[u8]) {
        let word = word_of_score(score);
        let element = Element::Text(member);
        self.by_score.edit(place, |leaf, at, _| (1, leaf.put(at, false, Some(word), [element])));
        self.sums = self.sums.changed(Sums::default(), sums_of(word, element));
    }

    /// Removes an existing member from the tree by score, and from the sums.
    fn remove_scored(&mut self, score: f64, member: &[u8]) {
        let word = word_of_score(score);
        let element = Element::Text(member);
        let existed = self.by_score.edit(EntryAddress::Key(word, element), |leaf, at, exists| {
            if exists {
                leaf.remove(at);
            }
            (-isize::from(exists), exists)
        });
        assert!(existed, "both trees have the same members");
        self.sums = self.sums.changed(sums_of(word, element), Sums::default());
    }

    /// Appends a member from a snapshot; `None` if the member is invalid or out of order.
    pub(in crate::values) fn push_loaded(
        &mut self,
        hasher: &KeyHasher,
        word: u64,
        member: Element<'_>,
    ) -> Option<()> {
        let Element::Text(text) = member else { return None };
        if let Some(last) = self.by_score.len().checked_sub(1) {
            let (last_word, [last]) = Rows::Tree(&self.by_score).entries(last).next()?;
            if (last_word, last) >= (word, member) {
                return None;
            }
        }
        let score = score_of_word(word);
        // No write stores NaN, or the word of -0.
        if score.is_nan() || word_of_score(score) != word {
            return None;
        }
        let hash = word_of(hasher, member);
        let mut bits = [0; 8];
        let entry = [member, element_of(score, &mut bits)];
        let is_new = self.by_member.edit(EntryAddress::Key(hash, member), |leaf, at, exists| {
            leaf.put(at, exists, Some(hash), entry);
            (isize::from(!exists), !exists)
        });
        self.add_scored(EntryAddress::At(self.by_score.len()), score, text);
        is_new.then_some(())
    }

    pub(in crate::values) fn entries_tree(&self) -> &Tree<1> {
        &self.by_score
    }

    /// The trees by score and by member.
    pub(in crate::values) fn trees_mut(&mut self) -> (&mut Tree<1>, &mut Tree<2>) {
        (&mut self.by_score, &mut self.by_member)
    }

    /// Frees one leaf; returns whether the rest may be dropped at once.
    pub(in crate::values) fn free_step(&mut self) -> bool {
        self.by_score.free_step() && self.by_member.free_step()
    }

    pub(in crate::values) fn sums(&self) -> Sums {
        self.sums
    }
}

/// Removes a member from the tree by member, and returns its score.
fn remove_member(tree: &mut Tree<2>, hasher: &KeyHasher, member: &[u8]) -> Option<f64> {
    let element = Element::Text(member);
    tree.edit(EntryAddress::Key(word_of(hasher, element), element), |leaf, at, exists| {
        let old = if exists { leaf.entries(at).next() } else { None };
        let old = old.map(|(_, [_, score])| score_of(score));
        if exists {
            leaf.remove(at);
        }
        (-isize::from(exists), old)
    })
}

/// The contribution of one member, which is stored in both trees.
fn sums_of(word: u64, member: Element<'_>) -> Sums {
    let mut sums = Sums::of(word, &[member]);
    sums.bytes += element_bytes(member) + 2 * size_of::<u64>() as u64;
    sums
}

fn hash_and_member(it: &impl ScoredMember) -> (u64, &[u8]) {
    (it.hash(), it.member())
}
