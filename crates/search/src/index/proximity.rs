//! Phrases, `SLOP` and `INORDER`.
//!
//! Postings hold no positions. The candidates already have all the words, and their cells have the
//! words in order, so the test reads one short string of bytes for each candidate.

use memchr::memmem::Finder;
use roaring::RoaringBitmap;

use super::cell::{Cell, ends_word, push_word};
use super::id_set::{set_work, union};
use super::select::{Expansion, Selection};
use crate::error::Result;
use crate::text::Proximity;
use crate::work::{LOOKUP, STEP, Work};

/// The test for the texts of one field.
enum Test<'a> {
    /// Single words that must be adjacent, in the encoding of a cell.
    Phrase(Box<Finder<'static>>),
    /// The words of each group.
    Groups(Vec<Vec<&'a Expansion>>),
}

impl Selection<'_> {
    /// The documents `within` of which one text has a term of each group, close enough.
    pub(super) fn near(
        &mut self,
        groups: &[Vec<usize>],
        proximity: Proximity,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let mut fields = Vec::new();
        for &term in &groups[0] {
            self.work.spend(self.terms[term].len(), LOOKUP)?;
            fields.extend(self.terms[term].iter().map(|expansion| expansion.field));
        }
        fields.sort_unstable();
        fields.dedup();
        let mut passed = RoaringBitmap::new();
        let mut positions = vec![Vec::new(); groups.len()];
        for &field in &fields {
            self.work.spend(groups.iter().map(Vec::len).sum(), LOOKUP)?;
            let Some(in_field) = expansions_in(&self.terms, groups, field) else { continue };
            self.work.spend(1, set_work(within))?;
            let mut candidates = within - &passed;
            // The words of a candidate may lie in other fields.
            if fields.len() > 1 {
                let dictionary = self.index.columns[field].dictionary();
                for group in &in_field {
                    let words = group.iter().flat_map(|expansion| &expansion.words);
                    let sets: Vec<_> = words.map(|&word| dictionary.postings(word).ids()).collect();
                    candidates = union(&sets, &candidates, self.work)?;
                }
            }
            let test = Test::new(in_field, proximity);
            passed |=
                self.index.with_cell(field, &candidates, self.work, |cell, work| match &test {
                    Test::Phrase(phrase) => has_phrase(cell, phrase, work),
                    Test::Groups(groups) => {
                        has_groups(cell, groups, proximity, &mut positions, work)
                    }
                })?;
        }
        Ok(passed)
    }
}

impl<'a> Test<'a> {
    fn new(groups: Vec<Vec<&'a Expansion>>, proximity: Proximity) -> Self {
        let is_one_word = |group: &Vec<&Expansion>| group.len() == 1 && group[0].words.len() == 1;
        if proximity != Proximity::PHRASE || !groups.iter().all(is_one_word) {
            return Self::Groups(groups);
        }
        let mut phrase = Vec::new();
        for group in groups {
            push_word(group[0].words[0], &mut phrase);
        }
        Self::Phrase(Box::new(Finder::new(&phrase).into_owned()))
    }
}

/// The expansions of each group in a field, or `None` if a group has no word in that field.
fn expansions_in<'a>(
    terms: &'a [Vec<Expansion>],
    groups: &[Vec<usize>],
    field: usize,
) -> Option<Vec<Vec<&'a Expansion>>> {
    let in_field = |&term: &usize| {
        let found = terms[term].binary_search_by_key(&field, |expansion| expansion.field);
        Some(&terms[term][found.ok()?])
    };
    let groups: Vec<Vec<_>> =
        groups.iter().map(|group| group.iter().filter_map(in_field).collect()).collect();
    if groups.iter().any(Vec::is_empty) { None } else { Some(groups) }
}

fn has_phrase(cell: Cell<'_>, phrase: &Finder<'_>, work: &mut Work) -> Result<bool> {
    let text = cell.text_bytes();
    work.spend(text.len(), 1)?;
    let mut from = 0;
    while let Some(offset) = phrase.find(&text[from..]) {
        let start = from + offset;
        // The first word's bytes may also be the end of another word.
        if start == 0 || ends_word(text[start - 1]) {
            return Ok(true);
        }
        work.spend(1, LOOKUP + phrase.needle().len() as u64)?;
        from = start + 1;
    }
    Ok(false)
}

/// `positions` has a list for each group, whose memory serves all candidates.
fn has_groups(
    cell: Cell<'_>,
    groups: &[Vec<&Expansion>],
    proximity: Proximity,
    positions: &mut [Vec<usize>],
    work: &mut Work,
) -> Result<bool> {
    let word_work: u64 = groups.iter().flatten().map(|it| STEP + it.lookup_work()).sum();
    // Each word and each end of a text has a byte or more.
    work.spend(1 + cell.text_bytes().len(), word_work)?;
    for text in cell.texts() {
        positions.iter_mut().for_each(Vec::clear);
        for (position, word) in text.enumerate() {
            for (group, list) in groups.iter().zip(&mut *positions) {
                if group.iter().any(|expansion| expansion.contains(word)) {
                    list.push(position);
                }
            }
        }
        let starts: usize = positions.iter().map(Vec::len).sum();
        work.spend(starts * groups.len(), STEP)?;
        if proximity.holds(positions) {
            return Ok(true);
        }
    }
    Ok(false)
}
