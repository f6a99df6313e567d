//! Evaluates the expressions of `APPLY` and `FILTER` in an aggregation.
//!
//! `parser.rs` makes a [`Syntax`], a tree whose properties are still names. `aggregate/resolve.rs`
//! binds each name to a slot of the row, which gives an [`Expression`]. A shard or the origin then
//! evaluates the expression on each row, with the same result on either. Each node of the tree
//! counts its time and its memory in a [`Budget`]. The parser bounds the depth of the tree, and so
//! the recursion here.
//!
//! A missing property makes the result of arithmetic and of functions missing too. A missing value
//! equals null, is false, and is neither less nor greater than a value. Differs: Redis fails, or
//! ends its reply, at the first row in which an expression meets a missing property.

mod parser;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use smallvec::SmallVec;

use super::function::Function;
use super::{Budget, Slots};
use crate::error::{Error, Result};
use crate::value::Value;
use crate::work::STEP;

/// The work of evaluating a node, without the bytes of its values.
const NODE_WORK: u64 = 4 * STEP;

/// A parsed expression, whose properties have no slots yet.
#[derive(Debug)]
pub(super) struct Syntax {
    root: Arc<Node>,
    references: Vec<Reference>,
}

/// A value that an expression takes from its row.
#[derive(Debug)]
pub(super) enum Reference {
    Property(Vec<u8>),
    /// The hidden argument of `matched_terms`.
    MatchedTerms,
}

/// An expression that can be evaluated on the rows of one place in a pipeline.
#[derive(Debug)]
pub(super) struct Expression {
    root: Arc<Node>,
    /// The slot of each reference.
    pub(super) slots: Vec<usize>,
}

#[derive(Debug)]
enum Node {
    Literal(Value),
    /// The reference at this position.
    Reference(usize),
    Not(Box<Node>),
    /// `exists`, which is no [`Function`], since a missing argument must not make its result
    /// missing.
    Exists(Box<Node>),
    /// A condition and two branches, of which only one is evaluated.
    Case(Box<[Node; 3]>),
    Call(Function, Vec<Node>),
    /// Operations from left to right. A list, so that a long sum is no deep tree.
    Chain(Box<Node>, Vec<(Operator, Node)>),
}

#[derive(Clone, Copy, Debug)]
enum Operator {
    Or,
    And,
    Equal,
    NotEqual,
    /// Holds if the operands have an order that passes this test.
    Order(fn(Ordering) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

/// The value of a node, or `None` if that value is missing.
type Operand<'a> = Option<Cow<'a, Value>>;

impl Syntax {
    /// Parses the whole text.
    pub(super) fn parse(text: &[u8]) -> Result<Self> {
        parser::parse(text)
    }

    /// The values that the expression takes from its row, in the order of the text.
    pub(super) fn references(&self) -> &[Reference] {
        &self.references
    }

    /// Whether the result can be a property itself, which a reply shows as the document spells it.
    pub(super) fn may_return_a_property(&self) -> bool {
        matches!(*self.root, Node::Reference(_) | Node::Case(_))
    }

    /// Makes the expression that finds each of [`Self::references`] in the slot at the same
    /// position.
    pub(super) fn bound_to(&self, slots: Vec<usize>) -> Expression {
        assert_eq!(slots.len(), self.references.len());
        Expression { root: Arc::clone(&self.root), slots }
    }
}

impl Expression {
    /// Returns the value for a row, or `None` if that value is missing. Only the result stays
    /// counted as memory.
    pub(super) fn value(&self, row: &Slots, budget: &mut Budget<'_>) -> Result<Option<Value>> {
        let bytes_before = budget.bytes();
        let operand = self.evaluate(&self.root, row, budget)?;
        budget.release(budget.bytes() - bytes_before);
        budget.allocate(size_of::<Value>() + operand.as_deref().map_or(0, Value::heap_bytes))?;
        Ok(operand.map(Cow::into_owned))
    }

    /// Whether a row passes the expression as a filter.
    pub(super) fn is_true(&self, row: &Slots, budget: &mut Budget<'_>) -> Result<bool> {
        let bytes_before = budget.bytes();
        let operand = self.evaluate(&self.root, row, budget)?;
        budget.release(budget.bytes() - bytes_before);
        Ok(is_true(&operand))
    }

    fn evaluate<'a>(
        &self,
        node: &'a Node,
        row: &'a Slots,
        budget: &mut Budget<'_>,
    ) -> Result<Operand<'a>> {
        budget.work.spend(1, NODE_WORK)?;
        Ok(match node {
            Node::Literal(value) => Some(Cow::Borrowed(value)),
            Node::Reference(position) => row.get(self.slots[*position]).map(Cow::Borrowed),
            Node::Not(inner) => Some(boolean(!is_true(&self.evaluate(inner, row, budget)?))),
            Node::Exists(inner) => Some(boolean(self.evaluate(inner, row, budget)?.is_some())),
            Node::Case(nodes) => {
                let [condition, when_true, when_false] = &**nodes;
                let holds = is_true(&self.evaluate(condition, row, budget)?);
                self.evaluate(if holds { when_true } else { when_false }, row, budget)?
            }
            Node::Call(function, arguments) => self.call(*function, arguments, row, budget)?,
            Node::Chain(first, rest) => self.chain(first, rest, row, budget)?,
        })
    }

    /// Calls a function. The result is missing if an argument is.
    fn call<'a>(
        &self,
        function: Function,
        arguments: &'a [Node],
        row: &'a Slots,
        budget: &mut Budget<'_>,
    ) -> Result<Operand<'a>> {
        let mut operands: SmallVec<Cow<'a, Value>, 3> = SmallVec::new();
        for argument in arguments {
            let Some(operand) = self.evaluate(argument, row, budget)? else { return Ok(None) };
            operands.push(operand);
        }
        let values: SmallVec<&Value, 3> = operands.iter().map(|value| value.plain()).collect();
        Ok(function.call(&values, budget)?.map(Cow::Owned))
    }

    /// Applies the operators from left to right. `||` and `&&` skip an operand that can't change
    /// the result.
    fn chain<'a>(
        &self,
        first: &'a Node,
        rest: &'a [(Operator, Node)],
        row: &'a Slots,
        budget: &mut Budget<'_>,
    ) -> Result<Operand<'a>> {
        budget.work.spend(rest.len(), STEP)?;
        let mut left = self.evaluate(first, row, budget)?;
        for (operator, node) in rest {
            left = match operator {
                Operator::Or if is_true(&left) => Some(boolean(true)),
                Operator::And if !is_true(&left) => Some(boolean(false)),
                _ => {
                    let right = self.evaluate(node, row, budget)?;
                    // An operator may compare or parse all bytes of its operands.
                    let operands = left.iter().chain(&right);
                    budget.work.spend(operands.map(|value| value.heap_bytes()).sum(), 1)?;
                    operator.apply(left.as_deref(), right.as_deref())?.map(Cow::Owned)
                }
            };
        }
        Ok(left)
    }
}

impl Operator {
    /// The result for operands that may be missing. For `||` and `&&`, `left` has not decided.
    fn apply(self, left: Option<&Value>, right: Option<&Value>) -> Result<Option<Value>> {
        let holds = match (self, left, right) {
            (Self::Or | Self::And, ..) => right.is_some_and(Value::is_true),
            (Self::Equal, ..) => are_equal(left, right),
            (Self::NotEqual, ..) => !are_equal(left, right),
            (Self::Order(test), Some(left), Some(right)) => test(order(left, right)?),
            (Self::Order(_), ..) => false,
            (Self::Arithmetic(function), Some(left), Some(right))
                if !left.is_null() && !right.is_null() =>
            {
                let (Some(left), Some(right)) = (left.number(), right.number()) else {
                    return Err(Error::NotNumber("an operand of arithmetic"));
                };
                return Ok(Some(Value::Number(function(left, right))));
            }
            (Self::Arithmetic(_), ..) => return Ok(None),
        };
        Ok(Some(Value::boolean(holds)))
    }
}

/// Whether two values are equal. A number differs from a text that is no number, without an error.
fn are_equal(left: Option<&Value>, right: Option<&Value>) -> bool {
    let left = left.unwrap_or(&Value::Null);
    let right = right.unwrap_or(&Value::Null);
    order(left, right).is_ok_and(Ordering::is_eq)
}

/// Compares a number with the number in a text, and other values by their order. Fails if a number
/// meets a value that is neither null nor a number's text.
fn order(left: &Value, right: &Value) -> Result<Ordering> {
    if left.is_null() || right.is_null() || left.is_number() == right.is_number() {
        return Ok(left.cmp_null_first(right));
    }
    match (left.number(), right.number()) {
        (Some(left), Some(right)) => Ok(Value::Number(left).cmp(&Value::Number(right))),
        _ => Err(Error::NotNumber("a value that is compared with a number")),
    }
}

fn is_true(operand: &Operand<'_>) -> bool {
    operand.as_deref().is_some_and(Value::is_true)
}

fn boolean(is_true: bool) -> Cow<'static, Value> {
    Cow::Owned(Value::boolean(is_true))
}
