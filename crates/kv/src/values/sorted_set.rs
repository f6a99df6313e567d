//! Sorted sets: members with scores, in the order of (score, member).
//!
//! A packed string stores each member next to its score. The large form is two trees: one by score,
//! for order and ranks, and one by the member's hash, for looking up scores.

use std::ops::Range;

use super::element::Element;
use super::keyed::word_of;
use super::packed;
use super::rows::{Entries, EntriesBack, Rows};
use super::tree::{Leaf, Place, Tree};
use super::{Collection, Form, Kind, Large, Sums, Value, element_bytes};
use crate::hashing::KeyHasher;

/// Above this value, doubles can't represent every integer.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// Maximum number of members in a packed string.
const PACKED_MEMBERS_MAX: usize = packed::ELEMENTS_MAX / 2;

/// Removing one member from a tree costs as much as rebuilding the tree costs for this many
/// remaining members.
const REBUILT_PER_REMOVED: usize = 16;

/// A sorted set in tree form.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScoredTree {
    /// The sort word is the score, the element is the member.
    by_score: Tree<1>,
    /// The sort word is the member's hash, the elements are member and score.
    by_member: Tree<2>,
    sums: Sums,
}

/// A sorted set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SortedSet<'a> {
    hasher: &'a KeyHasher,
    form: Scored<'a>,
}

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
    /// The hash of the member.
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

fn hash_and_member(it: &impl ScoredMember) -> (u64, &[u8]) {
    (it.hash(), it.member())
}

/// Sorts members by (score, member).
pub(crate) fn sort_by_score(members: &mut [impl ScoredMember]) {
    members.sort_unstable_by(|a, b| {
        let words = word_of_score(a.score()).cmp(&word_of_score(b.score()));
        words.then_with(|| a.member().cmp(b.member()))
    });
}

/// Encodes a score as an integer (a sort word) that preserves the order of scores.
pub(crate) fn word_of_score(score: f64) -> u64 {
    // Normalize -0 to 0.
    let bits = (score + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// Decodes a sort word to its score.
pub(crate) fn score_of_word(word: u64) -> f64 {
    f64::from_bits(if word >> 63 == 1 { word & !(1 << 63) } else { !word })
}

/// A score as an element: an integer if the score is integral, else its eight bytes.
fn element_of(score: f64, bits: &mut [u8; 8]) -> Element<'_> {
    *bits = score.to_bits().to_le_bytes();
    element_of_bits(bits)
}

/// Like `element_of`, for a score that is given as its eight bytes.
fn element_of_bits(bits: &[u8; 8]) -> Element<'_> {
    let score = f64::from_bits(u64::from_le_bytes(*bits));
    if score.fract() == 0.0 && score.abs() < EXACT_MAX {
        return Element::Integer(score as i64);
    }
    Element::Text(bits)
}

/// Decodes a score from an element of a packed string.
pub(crate) fn score_of(element: Element<'_>) -> f64 {
    match element {
        Element::Integer(value) => value as f64,
        Element::Text(bits) => {
            f64::from_bits(u64::from_le_bytes(bits.try_into().expect("a score has eight bytes")))
        }
    }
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
                tree.by_score.rank(Place::Key(word_of_score(score), Element::Text(member))).0
            }
        }
    }

    /// Returns the number of members with this score or a lower one.
    pub(crate) fn position_after(self, score: f64) -> usize {
        match self.form {
            Scored::Packed(_) => self.count_while(|at, _| at <= score),
            Scored::Tree(tree) => match word_of_score(score).checked_add(1) {
                Some(next) => tree.by_score.rank(Place::Key(next, Element::Text(b""))).0,
                None => self.len(),
            },
        }
    }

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
        let (rank, _) = members.rank(Place::Key(from, Element::Text(b"")));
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

impl ScoredTree {
    /// Sets a member's score to `decide(old score)`; returns the old score, and the new one if it
    /// differs.
    fn update(
        &mut self,
        hasher: &KeyHasher,
        member: &[u8],
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> (Option<f64>, Option<f64>) {
        let element = Element::Text(member);
        let word = word_of(hasher, element);
        let change = |leaf: &mut Leaf<2>, at, exists| {
            let old = leaf.entries(at).next().filter(|_| exists);
            let old = old.map(|(_, [_, score])| score_of(score));
            let new = decide(old).filter(|&new| old != Some(new));
            let Some(score) = new else { return (0, (old, None)) };
            let mut bits = [0; 8];
            leaf.put(at, exists, Some(word), [element, element_of(score, &mut bits)]);
            (isize::from(!exists), (old, new))
        };
        let (old, new) = self.by_member.edit(Place::Key(word, element), change);
        if let Some(score) = new {
            if let Some(old) = old {
                self.remove_scored(old, member);
            }
            self.add_scored(Place::Key(word_of_score(score), element), score, member);
        }
        (old, new)
    }

    /// Removes a member and returns its score.
    fn remove(&mut self, hasher: &KeyHasher, member: &[u8]) -> Option<f64> {
        let old = remove_member(&mut self.by_member, hasher, member)?;
        self.remove_scored(old, member);
        Some(old)
    }

    /// Removes the member at a position, and passes it with its score to `visitor`.
    fn remove_at<R>(
        &mut self,
        hasher: &KeyHasher,
        position: usize,
        visitor: impl FnOnce(f64, &[u8]) -> R,
    ) -> R {
        let by_member = &mut self.by_member;
        let (sums, result) = self.by_score.edit(Place::At(position), |leaf, at, _| {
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

    /// Builds a sorted set from distinct members.
    fn from_members(members: &mut [impl ScoredMember]) -> Self {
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
            let (word, element) = (word_of_score(it.score()), Element::Text(it.member()));
            set.sums = set.sums.changed(Sums::default(), sums_of(word, element));
            (Some(word), [element])
        }));
        set
    }

    /// Removes the members at these positions, and returns the trees to free.
    fn remove_range(&mut self, hasher: &KeyHasher, positions: Range<usize>) -> Vec<Large> {
        let is_small_part = positions.len() * REBUILT_PER_REMOVED < self.by_score.len();
        let mut gone = Rows::Tree(&self.by_score).entries(positions.start).take(positions.len());
        let Some((word, [member])) = gone.next() else { return Vec::new() };
        let (first, mut last) = ((word, member), (word, member));
        let (mut sums, mut members) = (sums_of(word, member), Vec::new());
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
                let place = Place::Key(hash, member);
                self.by_member.edit(place, |leaf, at, exists| {
                    assert!(exists, "both trees have the same members");
                    (-1, leaf.remove(at))
                });
            }
        } else {
            garbage.by_member = std::mem::take(&mut self.by_member);
            let kept = Rows::Tree(&garbage.by_member).entries(0).filter(|(_, [member, score])| {
                let place = (word_of_score(score_of(*score)), *member);
                place < first || last < place
            });
            self.by_member.extend(kept.map(|(hash, entry)| (Some(hash), entry)));
        }
        let after = self.cut_scored(positions, is_small_part, &mut garbage.by_score);
        let after = Self { by_score: after, ..Self::default() };
        [garbage, after].into_iter().map(Large::from).collect()
    }

    /// Removes these positions from the tree by score. `garbage` receives the entries that were
    /// split off; the result is the part that was copied, which is garbage too.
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
                tree.edit(Place::At(positions.start), |leaf, at, _| (-1, leaf.remove(at)));
            }
        } else {
            let after = tree.split_off(positions.end);
            *garbage = tree.split_off(positions.start);
            let entries = Rows::Tree(&after).entries(0);
            tree.extend(entries.map(|(word, entry)| (Some(word), entry)));
            return after;
        }
        Tree::default()
    }

    fn add_scored(&mut self, place: Place<'_>, score: f64, member: &[u8]) {
        let (word, element) = (word_of_score(score), Element::Text(member));
        self.by_score.edit(place, |leaf, at, _| (1, leaf.put(at, false, Some(word), [element])));
        self.sums = self.sums.changed(Sums::default(), sums_of(word, element));
    }

    fn remove_scored(&mut self, score: f64, member: &[u8]) {
        let (word, element) = (word_of_score(score), Element::Text(member));
        let existed = self.by_score.edit(Place::Key(word, element), |leaf, at, exists| {
            if exists {
                leaf.remove(at);
            }
            (-isize::from(exists), exists)
        });
        assert!(existed, "both trees have the same members");
        self.sums = self.sums.changed(sums_of(word, element), Sums::default());
    }

    /// Appends a member from a snapshot; `None` if the member is invalid or out of order.
    pub(super) fn push_loaded(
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
        if score.is_nan() || word_of_score(score) != word {
            return None;
        }
        let (hash, mut bits) = (word_of(hasher, member), [0; 8]);
        let entry = [member, element_of(score, &mut bits)];
        let is_new = self.by_member.edit(Place::Key(hash, member), |leaf, at, exists| {
            leaf.put(at, exists, Some(hash), entry);
            (isize::from(!exists), !exists)
        });
        self.add_scored(Place::At(self.by_score.len()), score, text);
        is_new.then_some(())
    }

    pub(super) fn entries_tree(&self) -> &Tree<1> {
        &self.by_score
    }

    /// The trees by score and by member.
    pub(super) fn trees_mut(&mut self) -> (&mut Tree<1>, &mut Tree<2>) {
        (&mut self.by_score, &mut self.by_member)
    }

    /// Frees one leaf; returns whether the rest may be dropped at once.
    pub(super) fn free_step(&mut self) -> bool {
        self.by_score.free_step() && self.by_member.free_step()
    }

    pub(super) fn sums(&self) -> Sums {
        self.sums
    }
}

/// Removes a member from the tree by member, and returns its score.
fn remove_member(tree: &mut Tree<2>, hasher: &KeyHasher, member: &[u8]) -> Option<f64> {
    let element = Element::Text(member);
    tree.edit(Place::Key(word_of(hasher, element), element), |leaf, at, exists| {
        let old = leaf.entries(at).next().filter(|_| exists);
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

impl SortedSetEdit {
    /// An empty sorted set.
    pub(crate) fn empty(hasher: &KeyHasher) -> Self {
        Self::open(hasher, Form::Packed(packed::empty(Kind::SortedSet)))
    }

    /// Builds a sorted set from distinct members.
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
            // Both sets share the remaining nodes, copy on write.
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
                let (member, score) = (text_of(next()), score_of(next()));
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
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::hashing::hash_words;

    #[test]
    fn words_have_the_order_of_scores() {
        let scores = [f64::NEG_INFINITY, -1e300, -1.5, -1.0, -1e-300, 0.0, 1e-300, 1.0, 1e300];
        let words = scores.map(word_of_score);
        assert!(words.is_sorted_by(|a, b| a < b));
        assert!(
            words.map(score_of_word).iter().zip(scores).all(|(a, b)| a.to_bits() == b.to_bits())
        );
        assert_eq!(word_of_score(-0.0), word_of_score(0.0));
    }

    #[test]
    fn a_sorted_set_is_as_its_model() {
        let hasher = KeyHasher::new(1);
        let mut set = SortedSetEdit::open(&hasher, Form::Packed(packed::empty(Kind::SortedSet)));
        let (mut model, mut word) = (BTreeMap::<Vec<u8>, i64>::new(), 1);
        for step in 0..20_000 {
            word = hash_words(word, 0, 0);
            let kinds = if step < 3_000 { 50 } else { 3_000 };
            let member = (word >> 8) % kinds;
            let member = member.to_string().repeat(1 + member as usize % 3).into_bytes();
            let halves = (word >> 32) as i64 % 40 - 20;
            let old = if (word >> 50) % 4 == 0 {
                assert_eq!(model.get(&member).map(|&it| it as f64 / 2.0), set.remove(&member));
                model.remove(&member)
            } else {
                let old = set.put(halves as f64 / 2.0, &member);
                assert_eq!(model.get(&member).map(|&it| it as f64 / 2.0), old);
                model.insert(member.clone(), halves)
            };
            let _ = old;
            if step % 499 == 0 {
                let sorted: BTreeSet<_> = model.iter().map(|(it, &halves)| (halves, it)).collect();
                let view = set.view();
                let listed = view.entries(0).map(|(score, it)| ((score * 2.0) as i64, it.to_vec()));
                assert!(listed.eq(sorted.iter().map(|&(halves, it)| (halves, it.clone()))));
                for (position, (halves, member)) in sorted.iter().enumerate() {
                    let score = *halves as f64 / 2.0;
                    assert_eq!(view.position(score, member), position);
                    assert_eq!(view.score(member), Some(score));
                    let after = sorted.iter().filter(|it| it.0 <= *halves).count();
                    assert_eq!(view.position_after(score), after);
                }
            }
        }
        assert!(matches!(set.form, Form::Tree(_)));
    }

    /// Ranges at both ends and in the middle, small and large ones.
    #[test]
    fn what_is_cut_off_is_as_if_removed_one_by_one() {
        let hasher = KeyHasher::new(1);
        let name = |number: u64| format!("{number:0>width$}", width = number as usize % 60);
        for seed in 0..60 {
            let random = |number, end: usize| hash_words(seed, number, 0) as usize % end;
            let len = 1 + random(1, if seed % 2 == 0 { 3_000 } else { 200 });
            let mut all: Vec<_> = (0..len as u64)
                .map(|number| (hash_words(seed, number, 1) as i64 % 50, name(number)))
                .collect();
            all.sort_unstable();
            let entries = |all: &[(i64, String)]| {
                all.iter()
                    .map(|(halves, it)| (*halves as f64 / 2.0, it.clone()))
                    .collect::<Vec<_>>()
            };
            let made = entries(&all);
            let made = made.iter().map(|(score, it)| (*score, it.as_bytes()));
            let mut made: Vec<_> = made.map(|(score, it)| (hasher.hash(it), score, it)).collect();
            let mut set = SortedSetEdit::from_members(&hasher, &mut made);
            while !all.is_empty() {
                let first = [0, random(all.len() as u64, all.len())][random(2, 2)];
                let most = [all.len() - first, 5][random(all.len() as u64 + 1, 2)];
                let end = all.len().min(first + 1 + random(all.len() as u64 + 2, most.max(1)));
                all.drain(first..end);
                set.remove_range(first..end);
                let mut other = SortedSetEdit::empty(&hasher);
                if matches!(set.form, Form::Tree(_)) {
                    other.grow();
                }
                let expected = entries(&all);
                for (score, member) in &expected {
                    assert_eq!(other.put(*score, member.as_bytes()), None);
                    assert_eq!(set.view().score(member.as_bytes()), Some(*score));
                }
                let listed = set.view().entries(0).map(|(score, it)| (score, it.to_vec()));
                assert!(
                    listed.eq(expected.into_iter().map(|(score, it)| (score, it.into_bytes())))
                );
                match (&set.form, &other.form) {
                    (Form::Tree(cut), Form::Tree(other)) => {
                        assert_eq!(cut.sums, other.sums);
                        assert_eq!(cut.by_member.len(), all.len());
                    }
                    (Form::Packed(cut), Form::Packed(other)) => assert_eq!(cut, other),
                    _ => panic!("both have the same form"),
                }
            }
        }
    }
}
