//! Tests whether the words of a query stand close enough in a document: phrases, `SLOP` and
//! `INORDER`.
//!
//! Posting lists hold no positions. But a document's cell (`cell.rs`) has the numbers of its words
//! in their order. An intersection evaluates this clause after its words (`select.rs`), so the
//! candidates are few, and the test reads one short string of bytes for each.
//!
//! The clause has a group of terms for each word of the query, and a word of any term in the group
//! will do. All groups must be found in the same text: no phrase spans two fields, or two elements
//! of an array.

use memchr::memmem::Finder;
use roaring::RoaringBitmap;

use super::cell::{Cell, ends_word, push_word};
use super::id_set::{set_work, union};
use super::select::{Expansion, QueryEvaluation};
use crate::error::Result;
use crate::text::Proximity;
use crate::work::{LOOKUP, STEP, Work};

/// The test for the texts of one field.
enum Test<'a> {
    /// A phrase whose groups have one word each. Its bytes in the encoding of a cell are a
    /// substring of each matching cell.
    Phrase(Box<Finder<'static>>),
    /// Any other clause: the expansions of each group.
    Groups(Vec<Vec<&'a Expansion>>),
}

impl QueryEvaluation<'_> {
    /// The documents `within` of which one text has a term of each group, close enough.
    pub(super) fn near(
        &mut self,
        groups: &[Vec<usize>],
        proximity: Proximity,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        // Only a field with a word of the first group can have a match. The parser gives at least
        // two groups.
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
            // The words of a candidate may lie in other fields. The posting lists of this field
            // exclude such a candidate for less work than its cell would.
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

/// Whether a cell has the words of a phrase side by side.
fn has_phrase(cell: Cell<'_>, phrase: &Finder<'_>, work: &mut Work) -> Result<bool> {
    let text = cell.text_bytes();
    work.spend(text.len(), 1)?;
    let mut from = 0;
    while let Some(offset) = phrase.find(&text[from..]) {
        let start = from + offset;
        // The bytes of the first word may also be the end of a longer varint, which is another
        // word.
        if start == 0 || ends_word(text[start - 1]) {
            return Ok(true);
        }
        work.spend(1, LOOKUP + phrase.needle().len() as u64)?;
        from = start + 1;
    }
    Ok(false)
}

/// Whether one text of a cell has a word of each group, close enough. `positions` is scratch memory
/// for all candidates, with a list for each group.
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
