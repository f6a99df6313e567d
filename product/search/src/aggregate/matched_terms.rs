//! Lists the words and tags of a query that a document has, for `matched_terms()` in `APPLY`.
//!
//! A shard calls this for each row that needs the list. The function tokenizes the document again,
//! and uses no index, so the list depends only on the document and the query. Words under a
//! negation are left out, as are those that only a synonym or a phonetic code finds.

use std::collections::BTreeSet;

use crate::content::Content;
use crate::definition::Schema;
use crate::document::Document;
use crate::error::Result;
use crate::pattern::Pattern;
use crate::query::{Filter, Query, Term};
use crate::text;
use crate::value::Value;
use crate::work::{LOOKUP, Work};

/// Redis's limit on the terms of a row.
const TERMS_MAX: usize = 100;

/// The list of the words and tags that match, in the order of the query, or null if none does.
///
/// As in Redis, a document that has another form of a word shows the stem after a `+`.
pub(super) fn matched_terms(
    schema: &Schema,
    query: &Query,
    document: Document<'_>,
    work: &mut Work,
) -> Result<Value> {
    let content = Content::for_search(schema, document, work)?;
    let mut words = vec![BTreeSet::new(); schema.fields.len()];
    for (values, words) in content.fields.iter().zip(&mut words) {
        for text in &values.texts {
            text::split(text, &schema.stop_words, &mut |word| _ = words.insert(word.to_vec()));
        }
    }
    let mut finder = Finder { schema, query, content: &content, words, found: Vec::new(), work };
    finder.visit(&query.filter)?;
    if finder.found.is_empty() {
        return Ok(Value::Null);
    }
    Ok(Value::List(finder.found.into_iter().take(TERMS_MAX).map(Value::Text).collect()))
}

/// A walk through a query for one document.
struct Finder<'a> {
    schema: &'a Schema,
    query: &'a Query,
    content: &'a Content<'a>,
    /// The distinct words of each field.
    words: Vec<BTreeSet<Vec<u8>>>,
    /// The entries of the list so far.
    found: Vec<Vec<u8>>,
    work: &'a mut Work,
}

impl Finder<'_> {
    /// Lists the matches of a clause and its operands. The document need not pass the whole clause.
    fn visit(&mut self, filter: &Filter) -> Result<()> {
        match filter {
            Filter::And(children) | Filter::Or(children) => {
                children.iter().try_for_each(|child| self.visit(child))
            }
            Filter::Optional(operand) | Filter::Boost { operand, .. } => self.visit(operand),
            Filter::Term(term) => self.find_term(&self.query.terms[*term]),
            Filter::Tags { field, patterns } => {
                patterns.iter().try_for_each(|pattern| self.find_tags(*field, pattern))
            }
            _ => Ok(()),
        }
    }

    /// Lists the document's distinct tags that match, in ascending order.
    fn find_tags(&mut self, field: usize, pattern: &Pattern) -> Result<()> {
        let tags: BTreeSet<_> = self.content.fields[field].tags.iter().collect();
        self.work.spend(tags.len(), LOOKUP)?;
        for tag in tags {
            if pattern.matches(tag, self.work)? {
                self.found.push(tag.clone());
            }
        }
        Ok(())
    }

    /// Lists the words that match the term's pattern; then `+stem` if the stem finds a word that
    /// differs from it; then the stem, if that is a word of the document and not yet listed.
    fn find_term(&mut self, term: &Term) -> Result<()> {
        let mut matching = BTreeSet::new();
        let mut has_other_form = false;
        let mut has_stem_itself = false;
        for &field in term.fields.iter() {
            let analyzer = self.schema.analyzer(field);
            for word in &self.words[field] {
                self.work.spend(1, LOOKUP + analyzer.work())?;
                let forms = analyzer.analyze(word);
                let is_match = term.pattern.matches(word, self.work)?;
                if is_match {
                    matching.insert(word.clone());
                }
                if term.has_stem_of(&forms) {
                    let is_stem_itself = term.stem.as_ref() == Some(word);
                    has_stem_itself |= is_stem_itself && !is_match;
                    has_other_form |= !is_stem_itself;
                }
            }
        }
        self.found.extend(matching);
        if let Some(stem) = &term.stem {
            if has_other_form {
                self.found.push([b"+", stem.as_slice()].concat());
            }
            if has_stem_itself {
                self.found.push(stem.clone());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::Definition;
    use crate::error::Error;
    use crate::work::NEW_WORD;

    #[test]
    fn terms_fail_only_at_the_limit_of_the_search() {
        let schema = ["SCHEMA", "t", "TEXT"].map(str::as_bytes);
        let definition = Definition::parse(&schema).expect("the definition is valid");
        let fields = [("t".as_bytes(), "1 2 3 4 5 6".as_bytes())];
        let terms_within = |work_max: u64| {
            let work = &mut Work::up_to(work_max);
            matched_terms(&definition.schema, &Query::default(), Document::Hash(&fields), work)
        };
        // This work is too little to index the six words.
        assert_eq!(terms_within(4 * NEW_WORD), Ok(Value::Null));
        assert_eq!(terms_within(LOOKUP), Err(Error::OutOfWork(LOOKUP)));
    }
}
