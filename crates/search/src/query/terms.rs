//! The clauses that search text: words, affixes, wildcards, fuzzy words and phrases.

use super::parser::{Clause, Parser, joined};
use super::{Filter, Term};
use crate::error::{Error, Result};
use crate::pattern::Pattern;
use crate::text::{self, Proximity, folded, is_word_byte};

/// The edits of `%%%word%%%`.
const EDITS_MAX: usize = 3;

impl Parser<'_> {
    pub(super) fn text(&mut self) -> Clause {
        match self.cursor.rest() {
            [quote @ (b'"' | b'\''), ..] => self.phrase(*quote).map(Some),
            [b'%', ..] => self.fuzzy().map(Some),
            [b'w', b'\'', ..] if !self.is_dialect_1() => {
                let pattern = Pattern::glob(&folded(&self.wildcard()?), b"*?");
                self.term(pattern, None).map(Some)
            }
            [b'*', rest @ ..] if !begins_word(rest.first().copied()) => {
                self.cursor.advance(1);
                Ok(Some(Filter::All))
            }
            _ => {
                let mut words = Vec::from_iter(self.word()?);
                while self.is_dialect_1() && begins_word(self.peek()) {
                    self.count_clause()?;
                    words.extend(self.word()?);
                }
                Ok(joined(words, Filter::And))
            }
        }
    }

    fn word(&mut self) -> Clause {
        let open_start = self.cursor.take_adjacent("*");
        let word = self.folded_word()?;
        let open_end = self.cursor.take_adjacent("*");
        if open_start || open_end {
            return self.term(Pattern::affix(word, open_start, open_end), None).map(Some);
        }
        if !self.options.no_stop_words && self.schema.stop_words.contains(&word) {
            return Ok(None);
        }
        let stem = (!self.options.verbatim).then(|| self.options.language.stem(&word));
        self.term(Pattern::Exact(word), stem).map(Some)
    }

    fn folded_word(&mut self) -> Result<Vec<u8>> {
        if self.cursor.rest().starts_with(b"$") {
            return self.parameter().map(folded);
        }
        Ok(folded(&self.cursor.word()?))
    }

    fn fuzzy(&mut self) -> Result<Filter> {
        let edits = (0..EDITS_MAX).take_while(|_| self.cursor.take_adjacent("%")).count();
        let word = self.folded_word()?;
        self.cursor.expect(&"%".repeat(edits))?;
        self.term(Pattern::fuzzy(&word, edits), None)
    }

    /// Reads `w'…'`, and returns the pattern with its backslashes.
    pub(super) fn wildcard(&mut self) -> Result<Vec<u8>> {
        self.cursor.advance(1);
        if !self.cursor.rest().starts_with(b"'$") {
            return Ok(self.cursor.quoted(b'\'')?.to_vec());
        }
        self.cursor.advance(1);
        let pattern = self.parameter()?;
        self.cursor.expect("'")?;
        Ok(pattern.to_vec())
    }

    /// A phrase is split as a document is, so a quoted text finds that text.
    fn phrase(&mut self, quote: u8) -> Result<Filter> {
        let mut words = Vec::new();
        let phrase = self.cursor.quoted(quote)?;
        text::split(phrase, &self.schema.stop_words, &mut |word| words.push(word.to_vec()));
        let mut terms = Vec::new();
        for word in words {
            self.count_clause()?;
            terms.push(self.term(Pattern::Exact(word), None)?);
        }
        let mut filter = joined(terms, Filter::And).unwrap_or_default();
        filter.require(Proximity::PHRASE);
        Ok(filter)
    }

    fn term(&mut self, pattern: Pattern, stem: Option<Vec<u8>>) -> Result<Filter> {
        self.check_empty(&pattern, &self.scope)?;
        self.query.terms.push(Term { fields: self.scope.clone(), pattern, stem, weight: 1.0 });
        Ok(Filter::Term(self.query.terms.len() - 1))
    }

    /// Refuses to search for the empty string where no field indexes that string.
    pub(super) fn check_empty(&self, pattern: &Pattern, fields: &[usize]) -> Result<()> {
        if !pattern.is_empty() || fields.is_empty() {
            return Ok(());
        }
        if !fields.iter().any(|&it| self.schema.fields[it].flags.index_empty) {
            return Err(Error::EmptyNotIndexed);
        }
        Ok(())
    }
}

fn begins_word(byte: Option<u8>) -> bool {
    byte.is_some_and(|byte| is_word_byte(byte) || b"\\$".contains(&byte))
}
