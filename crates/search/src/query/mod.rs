//! A parsed query: a tree of filters, the terms that score, and the vectors to compare with.
//!
//! The tree names fields by their position in the schema, and terms and probes by their position
//! in the query. The parser has filled in the parameters and checked the types of the fields.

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
    pub(crate) terms: Vec<Term>,
    pub(crate) probes: Vec<Probe>,
    pub(crate) nearest: Option<Nearest>,
}

impl Query {
    /// Whether a document can have a score above 0.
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
    #[default]
    Nothing,
    All,
    And(Vec<Filter>),
    Or(Vec<Filter>),
    Not(Box<Filter>),
    /// `~`: every document passes, and those that pass the operand rank higher.
    Optional(Box<Filter>),
    /// `$weight`. The operand's terms have this factor in their own weights too.
    Boost {
        weight: f64,
        operand: Box<Filter>,
    },
    /// The document has this term.
    Term(usize),
    /// One text has a term of each group, and these terms stand close enough.
    Near {
        groups: Vec<Vec<usize>>,
        proximity: Proximity,
    },
    Tags {
        field: usize,
        patterns: Vec<Pattern>,
    },
    Numbers {
        field: usize,
        range: RangeInclusive<f64>,
    },
    Circle {
        field: usize,
        circle: Circle,
    },
    Shapes {
        field: usize,
        filter: ShapeFilter,
    },
    /// The document is within the radius of this probe.
    VectorRange(usize),
    Missing {
        field: usize,
    },
    /// `INKEYS`.
    Keys(Vec<Vec<u8>>),
}

/// A word or a pattern to find in text fields.
#[derive(Debug)]
pub(crate) struct Term {
    /// Ascending positions in the schema.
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
    /// Whether the term finds a word of one of its fields. An index finds the same words by
    /// lookups in its dictionary.
    pub(crate) fn matches(&self, forms: &Forms<'_>, work: &mut Work) -> Result<bool> {
        Ok(self.pattern.matches(forms.word, work)?
            || self.stem.as_ref().is_some_and(|stem| forms.has_stem(stem))
            || self.phonetic_code.is_some_and(|code| forms.phonetic_code == Some(code))
            || self.synonyms.binary_search_by(|it| it.as_slice().cmp(forms.word)).is_ok())
    }
}

/// A vector to compare with a field. The distance of a document is that of its nearest vector.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Probe {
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
    pub(crate) dialect: usize,
    pub(crate) parameters: BTreeMap<&'a [u8], &'a [u8]>,
    pub(crate) language: Language,
    pub(crate) verbatim: bool,
    pub(crate) no_stop_words: bool,
    pub(crate) proximity: Proximity,
    pub(crate) in_fields: &'a [&'a [u8]],
    pub(crate) in_keys: Option<&'a [&'a [u8]]>,
    /// The field and the arguments of each `FILTER` and `GEOFILTER`.
    pub(crate) ranges: Vec<(&'a [u8], Vec<&'a [u8]>)>,
}

impl Options<'_> {
    /// The defaults for an index of this language.
    pub(crate) fn new(language: Language) -> Self {
        Self {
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
}

impl Filter {
    /// Demands that the words of each intersection also stand close to each other.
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

    /// Like [`Self::require`], but only for this intersection. As in Redis, an intersection at the
    /// start of another one belongs to that one, and other nested groups keep their own limits.
    fn require_of_group(&mut self, proximity: Proximity) {
        if let Self::And(children) = self {
            children[0].require_of_group(proximity);
        }
        self.add_near(proximity);
    }

    /// Adds the test of positions to an intersection.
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

    /// The field of a clause that tests values, and not words or keys.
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

    /// The number of clauses that read a column.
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

    /// The terms of which each matching document has one. As in Redis, a nested group or phrase
    /// stands at the position of any of its words.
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
