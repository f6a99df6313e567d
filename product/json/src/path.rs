//! JSON paths, which select values of a document, for the `JSON.*` commands and for search indexes.
//!
//! `path/parse.rs` makes a [`Path`], and `path/select.rs` applies it within a [`Budget`]. Every
//! replica evaluates the path of a write, so the matches, their order and the errors must depend
//! only on the path and the stored document.
//!
//! A path is a list of steps, and each step maps the values selected so far to the next ones. A
//! legacy path selects the same values as the path with a leading `$`.
//!
//! | step | selects |
//! |---|---|
//! | `.a`, `['a',"b"]` | members by name |
//! | `[0,-1]`, `[1:9:2]` | elements by position; a position before the start means the start |
//! | `.*`, `[*]` | all members or elements |
//! | `..` | the value and everything inside it, for the next step |
//! | `[?(@.a>1 && $.b)]` | the members or elements that pass; a scalar is tested itself |
//! | `[?(@.a=~"^x")]` | those with a string that a [regular expression](pattern) matches |

mod budget;
mod parse;
mod pattern;
mod select;

pub use budget::Budget;

use crate::compat::Rules;
use crate::{Error, Json, Node};

/// A parsed path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path {
    steps: Vec<Step>,
    is_legacy: bool,
    rules: Rules,
}

impl Path {
    /// Parses a path of either kind.
    pub fn parse(text: &[u8]) -> Result<Self, Error> {
        Self::parse_by(text, Rules::Latest)
    }

    pub(crate) fn parse_by(text: &[u8], rules: Rules) -> Result<Self, Error> {
        let is_legacy = is_legacy(text);
        Ok(Self { steps: parse::steps(text, is_legacy, rules)?, is_legacy, rules })
    }

    /// Removes the last step of a [singular](Path::is_singular) path, which then selects the
    /// parent. Returns the step's name as a JSON string, or `None` if that step is no name.
    pub fn pop_name(&mut self) -> Option<Vec<u8>> {
        match self.steps.pop()? {
            Step::Names(mut names) => names.pop(),
            _ => None,
        }
    }

    /// Whether the path lacks the leading `$`.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Whether the path is `$` or `.`.
    pub fn is_root(&self) -> bool {
        self.steps.is_empty()
    }

    /// Whether each step is one name or one position, so that at most one value matches.
    pub fn is_singular(&self) -> bool {
        self.steps.iter().all(|step| match step {
            Step::Names(names) => names.len() == 1,
            Step::Positions(positions) => positions.len() == 1,
            _ => false,
        })
    }

    /// Returns the matches in a document that is one text, in order. A value may match several
    /// times. Fails only at a limit.
    pub fn select<'a>(&self, root: Json<'a>) -> Result<Vec<Json<'a>>, Error> {
        self.select_within(root, &mut Budget::for_bytes(root.text().len()))
    }

    /// Like [`Path::select`], with a budget that several paths can share.
    pub fn select_within<'a>(
        &self,
        root: Json<'a>,
        budget: &mut Budget,
    ) -> Result<Vec<Json<'a>>, Error> {
        let nodes = self.nodes_within(Node::Flat(root), budget)?;
        Ok(nodes.into_iter().filter_map(Node::as_flat).collect())
    }

    /// Like [`Path::select_within`], in a document of either form.
    pub fn nodes_within<'a>(
        &self,
        root: Node<'a>,
        budget: &mut Budget,
    ) -> Result<Vec<Node<'a>>, Error> {
        select::matches(self, root, budget)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Each name as its compact text, so that a search compares bytes.
    Names(Vec<Vec<u8>>),
    /// A negative position counts from the array's end.
    Positions(Vec<i64>),
    /// The elements from `start` up to but without `end`. `stride` is at least 1.
    Slice {
        start: i64,
        end: i64,
        stride: usize,
    },
    /// `*`.
    Children,
    /// `..`. Another step always follows.
    Descendants,
    Filter(Filter),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Filter {
    /// `||`.
    Any(Vec<Filter>),
    /// `&&`.
    All(Vec<Filter>),
    /// An operand alone, which passes if it has a value.
    Exists(Operand),
    Compare(Operand, Comparison, Operand),
    /// `=~`: a string of the document, and a regular expression.
    Match(Operand, Operand),
}

/// A side of a comparison. A path has a value only if it has exactly one match.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Operand {
    /// A compact text.
    Literal(Vec<u8>),
    /// A path from `@`, the value under test.
    Relative(Vec<Step>),
    /// A path from `$`. `position`, its offset in the whole path's text, is the key of its cached
    /// value.
    Absolute { position: usize, steps: Vec<Step> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// Whether the text of a path lacks the leading `$`. In `$a`, the sign belongs to a name.
pub fn is_legacy(path: &[u8]) -> bool {
    !matches!(path, [b'$'] | [b'$', b'.' | b'[', ..])
}
