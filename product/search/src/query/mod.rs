//! A parsed query: a tree of filters, the terms that score, and the vectors to compare with.
//!
//! A *term* is a word or a pattern to find in text fields. A *probe* is a vector to compare with a
//! vector field. The origin and each shard parse the same text (`parser.rs`). A shard evaluates the
//! tree on its index (`index/select.rs`), and `matcher.rs` defines the tree's meaning.
//!
//! The tree names fields by their position in the schema, and terms and probes by their position in
//! the query. Both evaluators rely on the parser for these invariants:
//!
//! - Parameters are filled in, and each field has the type of its clause.
//! - `And` and `Or` have at least two operands.
//! - The depth of the tree is limited, so recursion is safe.

mod cursor;
mod fields;
mod parser;
mod terms;
mod vectors;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub(crate) use cursor::Cursor;

use crate::analyzer::{Forms, Language, PhoneticCode};
use crate::compat::Rules;
use crate::error::Result;
use crate::geo::Circle;
use crate::pattern::Pattern;
use crate::shape::ShapeFilter;
use crate::text::Proximity;
use crate::vector::Vector;
use crate::work::Work;

/// The query of a search or an aggregation.
#[derive(Debug, Default)]
pub(crate) struct Query {
    pub(crate) filter: Filter,
    /// All terms in the order of the text, also those under a negation.
    pub(crate) terms: Vec<Term>,
    pub(crate) probes: Vec<QueryVector>,
    /// All clauses on shapes.
    pub(crate) shapes: Vec<Arc<ShapeFilter>>,
    /// The `KNN` clause, which applies after the filter.
    pub(crate) nearest: Option<Nearest>,
}

impl Query {
    /// Parses the query's shapes, so that an invalid one fails even a search that tests no shape.
    pub(crate) fn parse_shapes(&self, work: &mut Work) -> Result<()> {
        self.shapes.iter().try_for_each(|filter| filter.copies(work).map(drop))
    }

    /// Whether a term has a weight, so that BM25 or TF-IDF can give a score above 0.
    pub(crate) fn has_weights(&self) -> bool {
        self.terms.iter().any(|term| term.weight > 0.0)
    }

    /// The probe whose distance rows show under this name.
    pub(crate) fn probe_named(&self, name: &[u8]) -> Option<usize> {
        self.probes.iter().position(|probe| probe.name.as_deref() == Some(name))
    }
}

/// A condition on one document.
#[derive(Debug, Default)]
pub(crate) enum Filter {
    /// No document passes.
    #[default]
    Nothing,
    /// `*`.
    All,
    /// An intersection.
    And(Vec<Filter>),
    /// A union.
    Or(Vec<Filter>),
    /// `-`.
    Not(Box<Filter>),
    /// `~`: every document passes, and those that pass the operand rank higher.
    Optional(Box<Filter>),
    /// `$weight`. Only DisMax reads this weight. For the other scorers, the parser has multiplied
    /// the weights of the operand's terms.
    Boost { weight: f64, operand: Box<Filter> },
    /// The document has this term.
    Term(usize),
    /// A phrase, `SLOP` or `INORDER`: one text has a term of each group, and these terms stand
    /// close enough. The last operand of the intersection that has these terms.
    Near { groups: Vec<Vec<usize>>, proximity: Proximity },
    /// The document has a tag that one of the patterns matches.
    Tags { field: usize, patterns: Vec<Pattern> },
    /// The document has a number in the range, which may be empty.
    Numbers { field: usize, range: RangeInclusive<f64> },
    /// The document has a geo point in the circle.
    Circle { field: usize, circle: Circle },
    /// The document's shape has a relation to that of the query.
    Shapes { field: usize, filter: Arc<ShapeFilter> },
    /// The document is within the radius of this probe.
    VectorRange(usize),
    /// `ismissing`: the document lacks the field, which has `INDEXMISSING`.
    Missing { field: usize },
    /// `INKEYS`.
    Keys(Vec<Vec<u8>>),
}

/// A word or a pattern to find in text fields.
#[derive(Debug)]
pub(crate) struct Term {
    /// The text fields to search, as ascending positions in the schema. Without any, nothing
    /// matches.
    pub(crate) fields: Arc<[usize]>,
    pub(crate) pattern: Pattern,
    /// Words with this stem match too, except in a field with `NOSTEM`.
    pub(crate) stem: Option<Vec<u8>>,
    /// Words with this code match too, in a field with `PHONETIC`.
    pub(crate) phonetic_code: Option<PhoneticCode>,
    /// These words match too. They are in ascending order.
    pub(crate) synonyms: Vec<Vec<u8>>,
    /// The factor of the term's score; 0 under a negation.
    pub(crate) weight: f64,
}

impl Term {
    /// Whether the term finds a word of one of its fields, given that word with its stem and its
    /// phonetic code. An index finds the same words by lookups (`index/dictionary.rs`).
    pub(crate) fn matches(&self, forms: &Forms<'_>, work: &mut Work) -> Result<bool> {
        Ok(self.pattern.matches(forms.word, work)?
            || self.has_stem_of(forms)
            || self.phonetic_code.is_some_and(|code| forms.phonetic_code == Some(code))
            || self.synonyms.binary_search_by(|it| it.as_slice().cmp(forms.word)).is_ok())
    }

    /// Whether the term's stem finds a word.
    pub(crate) fn has_stem_of(&self, forms: &Forms<'_>) -> bool {
        let Some(stem) = &self.stem else { return false };
        forms.has_stem(stem) || (self.ignores_dots() && forms.dotless_stem.as_ref() == Some(stem))
    }

    /// Whether `İ` and `i` are one letter to this term.
    pub(crate) fn ignores_dots(&self) -> bool {
        matches!(self.pattern, Pattern::Dotless(_))
    }
}

/// A vector to compare with a field. The distance of a document is that of its nearest vector.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct QueryVector {
    pub(crate) field: usize,
    pub(crate) vector: Vector,
    /// A document beyond the radius has no distance. The radius of `KNN` is infinite.
    pub(crate) radius: f64,
    /// The property in which rows show the distance.
    pub(crate) name: Option<Vec<u8>>,
}

/// `KNN`: keeps the `count` nearest of the documents that pass the filter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Nearest {
    pub(crate) probe: usize,
    pub(crate) count: usize,
}

/// The options of a command that change the meaning of its query.
#[derive(Debug)]
pub(crate) struct Options<'a> {
    pub(crate) rules: Rules,
    pub(crate) dialect: usize,
    pub(crate) parameters: BTreeMap<&'a [u8], &'a [u8]>,
    pub(crate) language: Language,
    /// `VERBATIM`: words find no stems, phonetic codes or synonyms.
    pub(crate) verbatim: bool,
    pub(crate) no_stop_words: bool,
    /// `SLOP` and `INORDER`.
    pub(crate) proximity: Proximity,
    /// `INFIELDS`. An empty list allows all fields.
    pub(crate) in_fields: &'a [&'a [u8]],
    pub(crate) in_keys: Option<&'a [&'a [u8]]>,
    /// The field and the arguments of each `FILTER` and `GEOFILTER`.
    pub(crate) ranges: Vec<(&'a [u8], Vec<&'a [u8]>)>,
}

impl Options<'_> {
    /// The defaults for an index of this language.
    pub(crate) fn new(language: Language, rules: Rules) -> Self {
        Self {
            rules,
            dialect: 1,
            parameters: BTreeMap::new(),
            language,
            verbatim: false,
            no_stop_words: false,
            proximity: Proximity::ANY,
            in_fields: &[],
            in_keys: None,
            ranges: Vec::new(),
        }
    }

    /// The pattern that a query's folded word or tag stands for.
    fn folding(&self, pattern: Pattern) -> Pattern {
        match self.rules {
            Rules::Level5 => pattern,
            Rules::Current => pattern.ignoring_dots(),
        }
    }
}

impl Filter {
    /// Demands that the words of each intersection in this tree also stand close to each other.
    fn require(&mut self, proximity: Proximity) {
        if proximity == Proximity::ANY {
            return;
        }
        match self {
            Self::And(children) | Self::Or(children) => {
                for child in children {
                    child.require(proximity);
                }
            }
            Self::Not(operand) | Self::Optional(operand) | Self::Boost { operand, .. } => {
                operand.require(proximity);
            }
            _ => {}
        }
        self.add_near(proximity);
    }

    /// Applies the `$slop` and `$inorder` of a clause. Unlike [`Self::require`], this reaches only
    /// the clause's own intersection and, as in Redis, an intersection that is its first operand.
    /// Other nested groups keep their own limits.
    fn require_of_group(&mut self, proximity: Proximity) {
        if let Self::And(children) = self {
            children[0].require_of_group(proximity);
        }
        self.add_near(proximity);
    }

    /// Adds the test of positions to an intersection that has several words. Changes no other
    /// clause.
    fn add_near(&mut self, proximity: Proximity) {
        let Self::And(children) = self else { return };
        // A phrase or an inner attribute has precedence.
        if matches!(children.last(), Some(Self::Near { .. })) {
            return;
        }
        let groups: Vec<_> =
            children.iter().map(Self::positioned_terms).filter(|it| !it.is_empty()).collect();
        if groups.len() > 1 {
            children.push(Self::Near { groups, proximity });
        }
    }

    /// The DisMax score of a matching clause that has neither a term nor an operand that scores.
    pub(crate) fn constant_score(&self) -> f64 {
        match self {
            Self::Not(_) | Self::Near { .. } | Self::Shapes { .. } | Self::Keys(_) => 0.0,
            _ => 1.0,
        }
    }

    /// Returns the field of a clause that tests values. `None` for operators, words and keys.
    pub(crate) fn value_field(&self, query: &Query) -> Option<usize> {
        match self {
            Self::Tags { field, .. }
            | Self::Numbers { field, .. }
            | Self::Circle { field, .. }
            | Self::Shapes { field, .. }
            | Self::Missing { field } => Some(*field),
            Self::VectorRange(probe) => Some(query.probes[*probe].field),
            _ => None,
        }
    }

    /// The number of clauses that read the index, for estimates.
    pub(crate) fn leaves(&self) -> usize {
        match self {
            Self::And(children) | Self::Or(children) => children.iter().map(Self::leaves).sum(),
            Self::Not(operand) | Self::Optional(operand) | Self::Boost { operand, .. } => {
                operand.leaves()
            }
            Self::Tags { patterns, .. } => patterns.len(),
            _ => 1,
        }
    }

    /// Returns terms of which each matching document has one, or none if the clause needs no word.
    /// As in Redis, a nested group or phrase stands at the position of any of its words.
    fn positioned_terms(&self) -> Vec<usize> {
        match self {
            Self::Term(term) => vec![*term],
            Self::Boost { operand, .. } => operand.positioned_terms(),
            Self::And(children) => children.iter().flat_map(Self::positioned_terms).collect(),
            Self::Or(children) => {
                let alternatives: Vec<_> = children.iter().map(Self::positioned_terms).collect();
                // A document may pass by an alternative without words.
                if alternatives.iter().any(Vec::is_empty) {
                    return Vec::new();
                }
                alternatives.concat()
            }
            _ => Vec::new(),
        }
    }
}
