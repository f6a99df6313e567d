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

use crate::geo::Circle;
use crate::pattern::Pattern;
use crate::text::{Language, Proximity};
use crate::vector::Vector;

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

    pub(crate) fn probe_named(&self, name: &[u8]) -> Option<usize> {
        self.probes.iter().position(|probe| probe.name.as_deref() == Some(name))
    }
}

#[derive(Debug, Default)]
pub(crate) enum Filter {
    #[default]
    Nothing,
    All,
    And(Vec<Filter>),
    Or(Vec<Filter>),
    Not(Box<Filter>),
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
    Places {
        field: usize,
        circle: Circle,
    },
    /// The document is within the radius of this probe.
    VectorRange(usize),
    Missing {
        field: usize,
    },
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
    /// The factor of the term's score; 0 under a negation.
    pub(crate) weight: f64,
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
            Self::Not(child) => child.require(proximity),
            _ => {}
        }
        let Self::And(children) = self else { return };
        // A phrase or an inner attribute has precedence.
        if matches!(children.last(), Some(Self::Near { .. })) {
            return;
        }
        let groups: Vec<_> = children.iter().filter_map(Self::alternatives).collect();
        if groups.len() > 1 {
            children.push(Self::Near { groups, proximity });
        }
    }

    /// The number of clauses that read a column.
    pub(crate) fn leaves(&self) -> usize {
        match self {
            Self::And(children) | Self::Or(children) => children.iter().map(Self::leaves).sum(),
            Self::Not(child) => child.leaves(),
            Self::Tags { patterns, .. } => patterns.len(),
            _ => 1,
        }
    }

    /// The terms of a filter that is a term or a union of terms.
    fn alternatives(&self) -> Option<Vec<usize>> {
        match self {
            Self::Term(term) => Some(vec![*term]),
            Self::Or(children) => {
                Some(children.iter().map(Self::alternatives).collect::<Option<Vec<_>>>()?.concat())
            }
            _ => None,
        }
    }
}
