//! Finds the best completions of a prefix.
//!
//! A fuzzy search also accepts a text that begins with the prefix after one insertion, deletion or
//! substitution. The search tries these edits only with letters that occur at their position, and
//! each edit gives one range of the dictionary.
//!
//! The *rank* of a completion is Redis's: `score * e^(-2 * edits) / sqrt(1 + |letters - bytes of
//! the prefix|)`. The text that equals the folded prefix has [`EXACT_SCORE`] in place of its score.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use crate::block::highest_score;
use crate::letters::{Letter, letters, order_to_prefix, text_of};
use crate::{Dictionary, Suggestion};

const EXACT_SCORE: f32 = 2_147_483_648.0;

/// The factors of a rank without an edit, and with one.
const UNEDITED: f64 = 1.0;
const EDITED: f64 = 0.135_335_283_236_612_7;

/// The work of a bisection, in visits of a suggestion or of a block.
const SEEK_WORK: usize = 32;

/// The work of opening a block, whose bytes are seldom in a cache.
const BLOCK_WORK: usize = 16;

/// The work of a change of the best completions.
const RANKING_WORK: usize = 8;

/// A request for completions.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a> {
    /// The start of the completions, in any case.
    pub prefix: &'a [u8],
    /// Whether the prefix may have one wrong letter.
    pub is_fuzzy: bool,
    /// The most completions; at least 1.
    pub count_max: usize,
    /// The search stops soon after it has exceeded this work.
    pub work_max: usize,
}

/// The result of a search.
#[derive(Debug)]
pub struct Completions<'a> {
    /// The completions with their ranks, the best first. Incomplete if the search has stopped.
    pub ranked: Vec<(Suggestion<'a>, f32)>,
    /// The work done, in visits of a suggestion or of a block.
    pub work: usize,
}

struct Search<'a, 'q> {
    dictionary: &'a Dictionary,
    query: Query<'q>,
    /// The text that gets [`EXACT_SCORE`].
    exact_text: Vec<u8>,
    /// The best completions so far, with the worst on top.
    best: BinaryHeap<Candidate<'a>>,
    work: usize,
}

/// A completion. The lesser one is the better one.
struct Candidate<'a> {
    suggestion: Suggestion<'a>,
    rank: f32,
    /// The work before the search has found this completion. The earlier one wins a tie.
    found_after: usize,
}

impl Query<'_> {
    /// The number of letters in the prefix.
    pub fn letters(&self) -> usize {
        letters(self.prefix).count()
    }
}

impl Dictionary {
    /// The best completions.
    pub fn complete(&self, query: Query<'_>) -> Completions<'_> {
        let prefix: Vec<Letter> = letters(query.prefix).collect();
        let exact_text = text_of(&prefix);
        let mut search =
            Search { dictionary: self, query, exact_text, best: BinaryHeap::new(), work: 0 };
        if !self.is_empty() {
            search.run(&prefix);
        }
        let best = search.best.into_sorted_vec().into_iter();
        Completions { ranked: best.map(|it| (it.suggestion, it.rank)).collect(), work: search.work }
    }
}

impl<'a> Search<'a, '_> {
    fn run(&mut self, prefix: &[Letter]) {
        let dictionary = self.dictionary;
        let place = dictionary.place_of(&self.exact_text);
        if let Some(exact) = dictionary.block(place.block).find(|it| it.text == self.exact_text) {
            self.offer(exact, self.rank(Suggestion { score: EXACT_SCORE, ..exact }, UNEDITED));
        }
        if !self.query.is_fuzzy {
            return self.scan(prefix, UNEDITED, None);
        }
        // As in Redis, the first letter of a text is an edit of the empty prefix.
        let Some((_, shorter)) = prefix.split_last() else {
            return self.scan(prefix, EDITED, None);
        };
        self.scan(prefix, UNEDITED, None);
        // Any edit of the last letter leaves the others.
        self.scan(shorter, EDITED, Some(prefix));
        for position in 0..shorter.len() {
            self.scan_edits(&prefix[..position], &prefix[position..]);
        }
    }

    /// Offers the texts that begin with `head`, and whose one edit is at the start of `tail`.
    fn scan_edits(&mut self, head: &[Letter], tail: &[Letter]) {
        let mut lowest = 0;
        while let Some(letter) = self.letter_after(head, lowest) {
            lowest = letter + 1;
            if letter == tail[0] {
                continue;
            }
            // The rest of the prefix after an insertion, a substitution, and a deletion.
            let rests = [tail, &tail[1..], &tail[2..]];
            let rests = if letter == tail[1] { &rests[..] } else { &rests[..2] };
            for (number, rest) in rests.iter().enumerate() {
                // The range of a shorter rest may contain this one.
                if !rests[number + 1..].iter().any(|shorter| rest.starts_with(shorter)) {
                    self.scan(&[head, &[letter], rest].concat(), EDITED, None);
                }
            }
        }
    }

    /// The first letter from `lowest` on that follows `head` in some text.
    fn letter_after(&mut self, head: &[Letter], lowest: Letter) -> Option<Letter> {
        if !self.spend(SEEK_WORK) {
            return None;
        }
        let start = [head, &[lowest]].concat();
        let is_before = |text: &[u8]| order_to_prefix(text, &start).is_lt();
        let block = self.dictionary.last_block_where(&is_before);
        let next = self.dictionary.suggestions_from(block).find(|it| !is_before(it.text))?;
        if order_to_prefix(next.text, head).is_ne() {
            return None;
        }
        letters(next.text).nth(head.len())
    }

    /// Offers the texts that begin with `prefix`, and not with `excluded`.
    fn scan(&mut self, prefix: &[Letter], factor: f64, excluded: Option<&[Letter]>) {
        let dictionary = self.dictionary;
        let first = dictionary.last_block_where(&|text| order_to_prefix(text, prefix).is_lt());
        let last = dictionary.last_block_where(&|text| order_to_prefix(text, prefix).is_le());
        self.work += 2 * SEEK_WORK;
        for position in first..=last {
            if !self.spend(1) {
                return;
            }
            // A rank lies between 0 and the weighted score.
            let highest = highest_score(dictionary.blocks.at(position));
            if !self.is_among_best(weighted(highest, factor).max(0.0)) {
                continue;
            }
            self.work += BLOCK_WORK;
            for suggestion in dictionary.block(position) {
                self.work += 1;
                let begins_with = |prefix| order_to_prefix(suggestion.text, prefix).is_eq();
                let rank = self.rank(suggestion, factor);
                if self.is_among_best(rank)
                    && begins_with(prefix)
                    && !excluded.is_some_and(begins_with)
                    && suggestion.text != self.exact_text
                {
                    self.offer(suggestion, rank);
                }
            }
        }
    }

    fn offer(&mut self, suggestion: Suggestion<'a>, rank: f32) {
        self.work += RANKING_WORK;
        if self.best.len() == self.query.count_max {
            self.best.pop();
        }
        self.best.push(Candidate { suggestion, rank, found_after: self.work });
    }

    /// Counts work; returns whether the search may go on.
    fn spend(&mut self, work: usize) -> bool {
        self.work += work;
        self.work <= self.query.work_max
    }

    fn is_among_best(&self, rank: f32) -> bool {
        self.best.len() < self.query.count_max || self.best.peek().is_some_and(|it| rank > it.rank)
    }

    fn rank(&self, suggestion: Suggestion<'_>, factor: f64) -> f32 {
        let distance = usize::from(suggestion.letters).abs_diff(self.query.prefix.len());
        (f64::from(weighted(suggestion.score, factor)) / ((1 + distance) as f64).sqrt()) as f32
    }
}

fn weighted(score: f32, factor: f64) -> f32 {
    (f64::from(score) * factor) as f32
}

impl Ord for Candidate<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.rank.total_cmp(&self.rank).then(self.found_after.cmp(&other.found_after))
    }
}

impl PartialOrd for Candidate<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Candidate<'_> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::Scoring;

    /// The text that has the digits of a number as its letters.
    fn text(mut number: usize) -> Vec<u8> {
        const DIGITS: [&[u8]; 5] = [b"a", b"A", b"b", "É".as_bytes(), b"\xff"];
        let mut text = Vec::new();
        while number > 0 {
            text.extend_from_slice(DIGITS[(number - 1) % DIGITS.len()]);
            number = (number - 1) / DIGITS.len();
        }
        text
    }

    /// A dictionary after additions and removals, and its texts.
    fn dictionary() -> (Dictionary, BTreeSet<Vec<u8>>) {
        let mut dictionary = Dictionary::default();
        let mut texts = BTreeSet::new();
        for step in 0..500 {
            let text = text(1 + step * step % 1_009);
            let place = dictionary.place_of(&text);
            if step % 4 == 3 {
                assert_eq!(dictionary.remove(place, &text), texts.remove(&text));
                continue;
            }
            let score = (step * 37 % 101) as f32 - 20.5;
            let suggestion = Suggestion::new(&text, score, &[7; 40]).expect("the text is short");
            dictionary.add(place, suggestion, Scoring::Replace);
            texts.insert(text);
        }
        assert_eq!(dictionary.len(), texts.len());
        (dictionary, texts)
    }

    /// Whether a text begins with the prefix after at most so many edits.
    fn matches(text: &[Letter], prefix: &[Letter], edits: usize) -> bool {
        let Some((wanted, rest)) = prefix.split_first() else { return true };
        let after = text.get(1..).unwrap_or_default();
        let edited = [(text, rest), (after, rest), (after, prefix)];
        (text.first() == Some(wanted) && matches(after, rest, edits))
            || (edits > 0 && edited.iter().any(|it| matches(it.0, it.1, edits - 1)))
    }

    #[test]
    fn search_finds_each_match_once_and_the_best_first() {
        let (dictionary, texts) = dictionary();
        for number in (0..900).step_by(13) {
            let prefix = text(number);
            let wanted: Vec<_> = letters(&prefix).collect();
            for is_fuzzy in [false, true] {
                let query = Query { prefix: &prefix, is_fuzzy, count_max: 999, work_max: 1 << 20 };
                let all = dictionary.complete(query).ranked;
                let mut found: Vec<_> = all.iter().map(|it| it.0.text).collect();
                found.sort_unstable();
                let expected = texts.iter().filter(|text| {
                    matches(&letters(text).collect::<Vec<_>>(), &wanted, is_fuzzy.into())
                });
                assert_eq!(found, expected.collect::<Vec<_>>(), "{query:?}");
                let best = dictionary.complete(Query { count_max: 3, ..query }).ranked;
                assert_eq!(best, all[..all.len().min(3)], "{query:?}");
            }
        }
    }

    #[test]
    fn search_stops_soon_after_its_limit_on_work() {
        let (dictionary, _) = dictionary();
        let query = Query { prefix: b"aa", is_fuzzy: true, count_max: 999, work_max: 1 << 20 };
        assert!(dictionary.complete(query).work > 2_000);
        assert!((101..500).contains(&dictionary.complete(Query { work_max: 100, ..query }).work));
    }
}
