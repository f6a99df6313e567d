//! Sorted sets: members with scores, in the order of (score, member).
//!
//! A small set is a packed string (`packed.rs`), with each member followed by its score, so the
//! entry at position `n` begins at element `2 * n`. The large form is two trees
//! (`sorted_set/scored_tree.rs`): one by score, for order and ranks, and one by the member's hash,
//! for looking up scores. [`SortedSet`] reads either form, and [`SortedSetEdit`] changes it. A hash
//! keeps the expiry times of its fields in a sorted set too.
//!
//! # Invariants
//! - Both forms list the members in the same order, so a position is a rank.
//! - A member is always stored as a text, even if it looks like an integer, since members with
//!   equal scores are ordered by their bytes.
//! - No score is NaN; the callers check that. A score of -0 is stored as 0.

mod score;
mod scored_tree;

use std::ops::Range;

use super::element::Element;
use super::keyed::word_of;
use super::packed;
use super::rows::{Entries, EntriesBack, Rows};
use super::tree::EntryAddress;
use super::{Collection, Form, Kind, Large, Value};
use crate::hashing::KeyHasher;
use score::{element_of, word_of_score};
pub(super) use score::{score_of, score_of_word};
use scored_tree::REBUILT_PER_REMOVED;
pub(super) use scored_tree::ScoredTree;

/// Maximum number of members in a packed string.
const PACKED_MEMBERS_MAX: usize = packed::ELEMENTS_MAX / 2;

/// A sorted set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SortedSet<'a> {
    hasher: &'a KeyHasher,
    form: Scored<'a>,
}

/// The form of a sorted set.
#[derive(Clone, Copy, Debug)]
enum Scored<'a> {
    Packed(&'a [u8]),
    Tree(&'a ScoredTree),
}

/// A sorted set that is being changed.
#[derive(Debug)]
pub(crate) struct SortedSetEdit {
    hasher: KeyHasher,
    form: Form<ScoredTree>,
    is_changed: bool,
    /// Removed parts, to be freed later.
    garbage: Vec<Large>,
}

/// A member with its score, as input for a new sorted set.
pub(crate) trait ScoredMember {
    /// The hash of the member's text, by the keyspace's hasher.
    fn hash(&self) -> u64;
    /// The member's score.
    fn score(&self) -> f64;
    /// The member.
    fn member(&self) -> &[u8];
}

impl ScoredMember for (u64, f64, &[u8]) {
    fn hash(&self) -> u64 {
        self.0
    }

    fn score(&self) -> f64 {
        self.1
    }

    fn member(&self) -> &[u8] {
        self.2
    }
}

/// Sorts members by (score, member).
pub(crate) fn sort_by_score(members: &mut [impl ScoredMember]) {
    members.sort_unstable_by(|a, b| {
        let words = word_of_score(a.score()).cmp(&word_of_score(b.score()));
        words.then_with(|| a.member().cmp(b.member()))
    });
}

impl<'a> SortedSet<'a> {
    /// Views a packed string.
    pub(super) fn packed(hasher: &'a KeyHasher, packed: &'a [u8]) -> Self {
        Self { hasher, form: Scored::Packed(packed) }
    }

    /// Views a pair of trees.
    pub(super) fn tree(hasher: &'a KeyHasher, tree: &'a ScoredTree) -> Self {
        Self { hasher, form: Scored::Tree(tree) }
    }

    /// Views a value as a sorted set; `None` for another type.
    pub(crate) fn of(hasher: &'a KeyHasher, value: Value<'a>) -> Option<Self> {
        let form = match value {
            Value::Packed(Kind::SortedSet, packed) => Scored::Packed(packed),
            Value::Large(Large::SortedSet(tree)) => Scored::Tree(tree),
            _ => return None,
        };
        Some(Self { hasher, form })
    }

    /// Number of members.
    pub(crate) fn len(self) -> usize {
        match self.form {
            Scored::Packed(packed) => packed::row(packed).len() / 2,
            Scored::Tree(tree) => tree.by_score.len(),
        }
    }

    /// The bytes of a tree's entries; 0 for a packed string, which is short.
    pub(crate) fn tree_bytes(self) -> usize {
        if let Scored::Tree(tree) = self.form { tree.sums().bytes as usize } else { 0 }
    }

    /// Whether the set is a packed string, which is cheap to scan.
    pub(crate) fn is_small(self) -> bool {
        matches!(self.form, Scored::Packed(_))
    }

    /// The score of a member.
    pub(crate) fn score(self, member: &[u8]) -> Option<f64> {
        let member = Element::Text(member);
        let score = match self.form {
            Scored::Packed(packed) => {
                let row = packed::row(packed);
                row.find::<2>(member).map(|number| row.get(2 * number + 1))
            }
            Scored::Tree(tree) => {
                let word = word_of(self.hasher, member);
                tree.by_member.get(word, member).map(|[_, score]| score)
            }
        };
        score.map(score_of)
    }

    /// The number of members that sort before this score and member, which need not exist. The
    /// empty member sorts before all others with the same score.
    pub(crate) fn position(self, score: f64, member: &[u8]) -> usize {
        match self.form {
            Scored::Packed(_) => self.count_while(|at, other| (at, other) < (score, member)),
            Scored::Tree(tree) => {
                tree.by_score.rank(EntryAddress::Key(word_of_score(score), Element::Text(member))).0
            }
        }
    }

    /// Returns the number of members with this score or a lower one.
    pub(crate) fn position_after(self, score: f64) -> usize {
        match self.form {
            Scored::Packed(_) => self.count_while(|at, _| at <= score),
            // Sort words have the order of their scores, so the next word begins the higher scores.
            Scored::Tree(tree) => match word_of_score(score).checked_add(1) {
                Some(next) => tree.by_score.rank(EntryAddress::Key(next, Element::Text(b""))).0,
                None => self.len(),
            },
        }
    }

    /// The number of leading members for which `is_before` holds. Scans, so only for a packed
    /// string.
    fn count_while(self, is_before: impl Fn(f64, &[u8]) -> bool) -> usize {
        self.entries(0).take_while(|(score, member)| is_before(*score, member)).count()
    }

    /// Scores and members from a position on.
    pub(crate) fn entries(self, position: usize) -> Scores<Entries<'a, 2>, Entries<'a, 1>> {
        match self.form {
            Scored::Packed(packed) => {
                Scores::Packed(Rows::Packed(packed::row(packed)).entries(position))
            }
            Scored::Tree(tree) => Scores::Tree(Rows::Tree(&tree.by_score).entries(position)),
        }
    }

    /// Scores and members before a position, the last one first.
    pub(crate) fn entries_back(
        self,
        position: usize,
    ) -> Scores<EntriesBack<'a, 2>, EntriesBack<'a, 1>> {
        match self.form {
            Scored::Packed(packed) => {
                Scores::Packed(Rows::Packed(packed::row(packed)).entries_back(position))
            }
            Scored::Tree(tree) => Scores::Tree(Rows::Tree(&tree.by_score).entries_back(position)),
        }
    }

    /// The members whose hash is at least `from`, with their hashes and scores; `None` for a packed
    /// string, whose members are not ordered by hash.
    pub(crate) fn hashed_from(
        self,
        from: u64,
    ) -> Option<impl Iterator<Item = (u64, &'a [u8], f64)>> {
        let Scored::Tree(tree) = self.form else { return None };
        let members = &tree.by_member;
        let (rank, _) = members.rank(EntryAddress::Key(from, Element::Text(b"")));
        let entries = Rows::Tree(members).entries(rank);
        Some(entries.map(|(word, [member, score])| (word, text_of(member), score_of(score))))
    }
}

/// A member, which is always a text.
fn text_of(member: Element<'_>) -> &[u8] {
    match member {
        Element::Text(text) => text,
        Element::Integer(_) => unreachable!("members of sorted sets are stored as texts"),
    }
}

/// An iterator over scores and members, for either form.
#[derive(Clone, Debug)]
pub(crate) enum Scores<P, T> {
    /// The entries of a packed string.
    Packed(P),
    /// The entries of the tree by score.
    Tree(T),
}

impl<'a, P, T> Iterator for Scores<P, T>
where
    P: Iterator<Item = (u64, [Element<'a>; 2])>,
    T: Iterator<Item = (u64, [Element<'a>; 1])>,
{
    type Item = (f64, &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Packed(entries) => {
                entries.next().map(|(_, [member, score])| (score_of(score), text_of(member)))
            }
            Self::Tree(entries) => {
                entries.next().map(|(word, [member])| (score_of_word(word), text_of(member)))
            }
        }
    }
}

impl SortedSetEdit {
    /// An empty sorted set.
    pub(crate) fn empty(hasher: &KeyHasher) -> Self {
        Self::open(hasher, Form::Packed(packed::empty(Kind::SortedSet)))
    }

    /// Builds a sorted set from distinct members. May reorder `members`.
    pub(crate) fn from_members(hasher: &KeyHasher, members: &mut [impl ScoredMember]) -> Self {
        let mut set = Self::empty(hasher);
        if members.len() > PACKED_MEMBERS_MAX {
            set.form = Form::Tree(ScoredTree::from_members(members));
        } else {
            for it in members {
                set.put(it.score(), it.member());
            }
        }
        set
    }

    /// Builds a sorted set from the members at these positions of `set`.
    pub(crate) fn part_of(set: SortedSet<'_>, positions: Range<usize>) -> Self {
        if let Scored::Tree(tree) = set.form
            && positions.len() * REBUILT_PER_REMOVED > tree.by_score.len()
            && positions.len() > PACKED_MEMBERS_MAX
        {
            // For a large part, trimming a clone is cheaper than building a new tree. Both sets
            // share the remaining nodes, copy on write.
            let mut part = Self::open(set.hasher, Form::Tree(tree.clone()));
            part.remove_range(positions.end..set.len());
            part.remove_range(0..positions.start);
            return part;
        }
        let entries = set.entries(positions.start).take(positions.len());
        let mut members: Vec<_> =
            entries.map(|(score, member)| (set.hasher.hash(member), score, member)).collect();
        Self::from_members(set.hasher, &mut members)
    }

    /// A view of the current state.
    pub(crate) fn view(&self) -> SortedSet<'_> {
        let form = match &self.form {
            Form::Packed(packed) => Scored::Packed(packed),
            Form::Tree(tree) => Scored::Tree(tree),
        };
        SortedSet { hasher: &self.hasher, form }
    }

    /// Sets a member's score, which must not be NaN, and returns the old score.
    pub(crate) fn put(&mut self, score: f64, member: &[u8]) -> Option<f64> {
        self.update(member, |_| Some(score))
    }

    /// Sets a member's score to `decide(old score)`, and returns the old score. Changes nothing if
    /// `decide` returns `None`.
    pub(crate) fn update(
        &mut self,
        member: &[u8],
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> Option<f64> {
        let element = Element::Text(member);
        let packed = match &mut self.form {
            Form::Packed(packed) => packed,
            Form::Tree(tree) => {
                let (old, new) = tree.update(&self.hasher, member, decide);
                self.is_changed |= new.is_some();
                return old;
            }
        };
        let row = packed::row(packed);
        let found = row.find::<2>(element);
        let old = found.map(|number| score_of(row.get(2 * number + 1)));
        let Some(score) = decide(old).filter(|&new| old != Some(new)) else { return old };
        self.is_changed = true;
        // The new score may belong at another position, so the member is removed and inserted
        // again.
        if let Some(number) = found {
            packed::splice(packed, 2 * number, 2, &[]);
        }
        let mut bits = [0; 8];
        let entry = [element, element_of(score, &mut bits)];
        if packed::fits(packed, 0, &entry) {
            let set = SortedSet { hasher: &self.hasher, form: Scored::Packed(packed) };
            let position = set.position(score, member);
            packed::splice(packed, 2 * position, 0, &entry);
        } else {
            self.grow();
            self.put(score, member);
        }
        old
    }

    /// Removes a member and returns its score.
    pub(crate) fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let old = match &mut self.form {
            Form::Packed(packed) => {
                let row = packed::row(packed);
                let number = row.find::<2>(Element::Text(member))?;
                let old = score_of(row.get(2 * number + 1));
                packed::splice(packed, 2 * number, 2, &[]);
                old
            }
            Form::Tree(tree) => tree.remove(&self.hasher, member)?,
        };
        self.is_changed = true;
        Some(old)
    }

    /// Removes the member at a position, and passes it with its score to `visitor`. Panics if there
    /// is none.
    pub(crate) fn remove_at<R>(
        &mut self,
        position: usize,
        visitor: impl FnOnce(f64, &[u8]) -> R,
    ) -> R {
        self.is_changed = true;
        match &mut self.form {
            Form::Packed(packed) => {
                let mut entry = packed::row(packed).from(2 * position);
                let mut next = || entry.next().expect("a position below the length");
                let member = text_of(next());
                let score = score_of(next());
                let result = visitor(score, member);
                packed::splice(packed, 2 * position, 2, &[]);
                result
            }
            Form::Tree(tree) => tree.remove_at(&self.hasher, position, visitor),
        }
    }

    /// Removes the members at these positions.
    pub(crate) fn remove_range(&mut self, positions: Range<usize>) {
        self.is_changed |= !positions.is_empty();
        match &mut self.form {
            Form::Packed(packed) => {
                packed::splice(packed, 2 * positions.start, 2 * positions.len(), &[]);
            }
            Form::Tree(tree) => {
                self.garbage.extend(tree.remove_range(&self.hasher, positions));
            }
        }
    }

    /// Whether the set is a tree.
    pub(super) fn is_tree(&self) -> bool {
        matches!(self.form, Form::Tree(_))
    }

    /// Turns a packed string into a tree.
    pub(super) fn grow(&mut self) {
        if self.is_tree() {
            return;
        }
        let mut tree = ScoredTree::default();
        for (score, member) in self.view().entries(0) {
            tree.update(&self.hasher, member, |_| Some(score));
        }
        self.form = Form::Tree(tree);
    }
}

impl Collection for SortedSetEdit {
    const KIND: Kind = Kind::SortedSet;
    type Tree = ScoredTree;

    fn open(hasher: &KeyHasher, form: Form<ScoredTree>) -> Self {
        Self { hasher: *hasher, form, is_changed: false, garbage: Vec::new() }
    }

    fn close(self) -> (Form<ScoredTree>, bool) {
        (self.form, self.is_changed)
    }

    fn take_garbage(&mut self) -> Vec<Large> {
        std::mem::take(&mut self.garbage)
    }

    fn is_empty(&self) -> bool {
        self.view().len() == 0
    }
}

#[cfg(test)]
mod tests;
