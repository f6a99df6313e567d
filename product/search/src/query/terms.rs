//! Parses the clauses of a query that search text: words, affixes, wildcards, fuzzy words and
//! phrases.
//!
//! These are methods of the parser in `parser.rs`. Each word or pattern becomes a [`Term`] for the
//! text fields in the parser's *scope*. A query's word must be split and folded as the words of
//! documents are (`text.rs`), or it could not be found.
//!
//! Only a plain word is *expanded*: it also finds words with the same stem or phonetic code, and
//! its synonyms. A stop word gives no term, unless it has a `*` or is fuzzy.

use super::parser::{Clause, Parser, joined};
use super::{Filter, Term};
use crate::analyzer::PhoneticCode;
use crate::error::{Error, Result};
use crate::pattern::Pattern;
use crate::text::{self, Proximity, folded, is_word_byte, unescaped, unescaped_parameter};

/// The edits of `%%%word%%%`.
const EDITS_MAX: usize = 3;

impl Parser<'_> {
    /// Reads a clause that searches the text fields in scope.
    pub(super) fn text(&mut self) -> Clause {
        match self.cursor.rest() {
            [quote @ (b'"' | b'\''), ..] => self.phrase(*quote).map(Some),
            [b'%', ..] => self.fuzzy(),
            [b'w', b'\'', ..] if !self.is_dialect_1() => {
                let pattern = Pattern::glob(&folded(&self.wildcard()?), b"*?");
                self.term(pattern).map(Some)
            }
            [b'*', rest @ ..] if !begins_word(rest.first().copied()) => {
                self.cursor.advance(1);
                Ok(Some(Filter::All))
            }
            _ => {
                // In dialect 1, adjacent plain words form one clause before any operator applies.
                let is_list = self.is_dialect_1() && !self.is_at_lone_word();
                let mut words = Vec::from_iter(self.word()?);
                while is_list && begins_word(self.peek()) && !self.is_at_lone_word() {
                    self.count_clause()?;
                    words.extend(self.word()?);
                }
                Ok(joined(words, Filter::And))
            }
        }
    }

    /// Whether the word at the cursor is a stop word, or begins or ends with `*`. Dialect 1 binds
    /// no such word to its neighbours.
    fn is_at_lone_word(&self) -> bool {
        let mut ahead = self.cursor;
        let word = ahead.run(&is_word_byte);
        ahead.take_adjacent("*") || self.is_stop_word(&folded(word))
    }

    fn is_stop_word(&self, word: &[u8]) -> bool {
        !self.options.no_stop_words && self.schema.stop_words.contains(word)
    }

    /// Reads a word with an optional `*` on either side. A word of several pieces gives their
    /// intersection.
    fn word(&mut self) -> Clause {
        let open_start = self.cursor.take_adjacent("*");
        let pieces = self.folded_pieces()?;
        let open_end = self.cursor.take_adjacent("*");
        let count = pieces.len();
        let mut terms = Vec::new();
        for (position, piece) in pieces.into_iter().enumerate() {
            let open_start = open_start && position == 0;
            let open_end = open_end && position + 1 == count;
            if open_start || open_end {
                terms.push(self.term(Pattern::affix(piece, open_start, open_end))?);
            } else if !self.is_stop_word(&piece) {
                terms.push(self.expanded_term(piece)?);
            }
        }
        Ok(joined(terms, Filter::And))
    }

    /// Reads a word or a parameter, and splits it at the separators beyond ASCII. A document has
    /// `don’t` as two words, and so has the result.
    fn folded_pieces(&mut self) -> Result<Vec<Vec<u8>>> {
        let is_parameter = self.cursor.rest().starts_with(b"$");
        let word = if is_parameter { self.parameter()? } else { self.cursor.run(&is_word_byte) };
        if word.is_empty() && !is_parameter {
            return Err(self.cursor.expected("a word"));
        }
        let plain = if is_parameter { unescaped_parameter } else { unescaped };
        let pieces = text::pieces(word);
        // The caller has counted the first.
        for _ in 1..pieces.len() {
            self.count_clause()?;
        }
        Ok(pieces.into_iter().map(|piece| folded(&plain(piece))).collect())
    }

    /// Reads `%word%`, with up to [`EDITS_MAX`] signs on each side.
    fn fuzzy(&mut self) -> Clause {
        let edits = (0..EDITS_MAX).take_while(|_| self.cursor.take_adjacent("%")).count();
        let pieces = self.folded_pieces()?;
        self.cursor.expect(&"%".repeat(edits))?;
        let terms = pieces.iter().map(|piece| self.term(Pattern::fuzzy(piece, edits)));
        Ok(joined(terms.collect::<Result<_>>()?, Filter::And))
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

    /// Reads a phrase in quotes. A phrase is split as a document is, so a quoted text finds that
    /// text. Its words are not expanded, and a phrase of only stop words matches nothing.
    fn phrase(&mut self, quote: u8) -> Result<Filter> {
        let mut words = Vec::new();
        let phrase = self.cursor.quoted(quote)?;
        text::split(phrase, &self.schema.stop_words, &mut |word| words.push(word.to_vec()));
        let mut terms = Vec::new();
        for word in words {
            self.count_clause()?;
            terms.push(self.term(Pattern::Exact(word))?);
        }
        let mut filter = joined(terms, Filter::And).unwrap_or_default();
        filter.require(Proximity::PHRASE);
        Ok(filter)
    }

    /// Adds a term that finds only the words of its pattern.
    fn term(&mut self, pattern: Pattern) -> Result<Filter> {
        self.check_empty(&pattern, &self.scope)?;
        self.query.terms.push(Term {
            fields: self.scope.clone(),
            pattern: self.options.folding(pattern),
            stem: None,
            phonetic_code: None,
            synonyms: Vec::new(),
            weight: 1.0,
        });
        Ok(Filter::Term(self.query.terms.len() - 1))
    }

    /// Adds a term that also finds the word's other forms and synonyms, unless `VERBATIM` is set.
    fn expanded_term(&mut self, word: Vec<u8>) -> Result<Filter> {
        if self.options.verbatim {
            return self.term(Pattern::Exact(word));
        }
        let phonetic_code =
            if self.any_is_phonetic(&self.scope) { PhoneticCode::of(&word) } else { None };
        let mut synonyms = Vec::new();
        for synonym in self.schema.synonyms.of(&word) {
            // Many words of a query may each copy a large group.
            self.count_bytes(size_of::<Vec<u8>>() + synonym.len())?;
            synonyms.push(synonym.to_vec());
        }
        synonyms.sort_unstable();
        synonyms.dedup();
        let filter = self.term(Pattern::Exact(word))?;
        let term = self.query.terms.last_mut().expect("the term was just added");
        term.stem = term.pattern.exact().map(|word| self.options.language.stem(word));
        term.phonetic_code = phonetic_code;
        term.synonyms = synonyms;
        Ok(filter)
    }

    /// Applies `$phonetic` to a term. A term in a `PHONETIC` field has its code by default, so only
    /// `false` changes the term.
    pub(super) fn choose_phonetics(&mut self, term: usize, is_phonetic: bool) -> Result<()> {
        // A term without a stem is a pattern, or is meant verbatim.
        if self.query.terms[term].stem.is_none() {
            return Ok(());
        }
        // `INFIELDS` may have left no field, and such a term finds nothing.
        let fields = &self.query.terms[term].fields;
        if !fields.is_empty() && !self.any_is_phonetic(fields) {
            return Err(Error::NotPhonetic);
        }
        if !is_phonetic {
            self.query.terms[term].phonetic_code = None;
        }
        Ok(())
    }

    fn any_is_phonetic(&self, fields: &[usize]) -> bool {
        fields.iter().any(|&field| self.schema.fields[field].flags.phonetic)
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

/// Whether a word or a parameter begins with this byte.
fn begins_word(byte: Option<u8>) -> bool {
    byte.is_some_and(|byte| is_word_byte(byte) || b"\\$".contains(&byte))
}
