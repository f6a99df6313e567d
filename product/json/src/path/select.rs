//! Applies the steps of a JSON path to a document. `path.rs` has the meaning of each step.
//!
//! Each step maps the values selected so far to the next ones, in order and with repetitions. A
//! value is a [`Node`], flat or spread. Each walk through a container costs [`Node::walk_bytes`].
//!
//! Every replica evaluates the path of a write, so the matches and the counted work must depend
//! only on the path and the stored document. Every byte that is read counts against the [`Budget`].
//! Each step and each match counts too, even if it reads nothing: that is the purpose of
//! `spend(0)`.
//!
//! The limits on the depth of documents and of filters bound the recursion.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::pattern::Patterns;
use super::{Budget, Comparison, Filter, Operand, Path, Step};
use crate::compat::Rules;
use crate::{Error, Json, Kind, Node};

/// The values that the path selects, from the root on.
pub(super) fn matches<'a>(
    path: &Path,
    root: Node<'a>,
    budget: &mut Budget,
) -> Result<Vec<Node<'a>>, Error> {
    let mut selector = Selector {
        root,
        rules: path.rules,
        budget,
        absolutes: BTreeMap::new(),
        patterns: Patterns::default(),
    };
    selector.follow(&path.steps, root)
}

struct Selector<'a, 'b> {
    root: Node<'a>,
    rules: Rules,
    budget: &'b mut Budget,
    /// The values of the operands that begin at `$`, by their positions in the path. Such a value
    /// is the same for every tested value, and so is found only once.
    absolutes: BTreeMap<usize, Option<Node<'a>>>,
    patterns: Patterns,
}

impl<'a> Selector<'a, '_> {
    /// Returns the values that `steps` select, beginning at `from`.
    fn follow(&mut self, steps: &[Step], from: Node<'a>) -> Result<Vec<Node<'a>>, Error> {
        let mut values = vec![from];
        for (index, step) in steps.iter().enumerate() {
            // Only a filter can select anything from a scalar. Before any other step, `..` leaves
            // scalars out.
            let needs_scalars = matches!(steps.get(index + 1), Some(Step::Filter(_)));
            self.budget.spend(0)?;
            for value in std::mem::take(&mut values) {
                self.step(step, value, needs_scalars, &mut values)?;
            }
        }
        Ok(values)
    }

    /// Appends the values that one step selects from `value`.
    fn step(
        &mut self,
        step: &Step,
        value: Node<'a>,
        needs_scalars: bool,
        out: &mut Vec<Node<'a>>,
    ) -> Result<(), Error> {
        match step {
            Step::Names(names) => names.iter().try_for_each(|name| {
                let member = value.member(name, self.budget)?;
                self.found(value, member, out)
            }),
            Step::Positions(positions) => positions.iter().try_for_each(|&position| {
                let index = self.index(value, position)?;
                self.found(value, value.element(index), out)
            }),
            Step::Slice { start, end, stride } => {
                let start = self.index(value, *start)?;
                let end = self.index(value, *end)?;
                self.budget.spend(value.walk_bytes())?;
                let elements = value.elements_from(start).take(end.saturating_sub(start));
                // Not `step_by`: the skipped elements are read too, and `visit` must count them.
                let mut is_selected = (0..*stride).map(|offset| offset == 0).cycle();
                self.visit(value, elements, |this, element| match is_selected.next() {
                    Some(true) => this.push(element, out),
                    _ => Ok(()),
                })
            }
            Step::Children => {
                self.budget.spend(value.walk_bytes())?;
                self.visit(value, value.children(), |this, child| this.push(child, out))
            }
            Step::Descendants => {
                self.budget.spend(value.walk_bytes())?;
                if needs_scalars || value.is_container() {
                    self.push(value, out)?;
                }
                self.visit(value, value.children(), |this, child| {
                    this.step(step, child, needs_scalars, out)
                })
            }
            Step::Filter(filter) => {
                self.budget.spend(value.walk_bytes())?;
                // A filter tests the children of a container, but a scalar itself.
                let scalar = (!value.is_container()).then_some(value);
                self.visit(value, value.children().chain(scalar), |this, candidate| {
                    if this.passes(filter, candidate)? { this.push(candidate, out) } else { Ok(()) }
                })
            }
        }
    }

    /// Passes consecutive children to `visitor`. The caller has counted a walk through the parent,
    /// which covers all children only if the parent is flat.
    fn visit(
        &mut self,
        parent: Node<'a>,
        children: impl Iterator<Item = Node<'a>>,
        mut visitor: impl FnMut(&mut Self, Node<'a>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut previous_end = None;
        for child in children {
            if let Node::Spread(_) = parent {
                let name_bytes = previous_end.map_or(0, |end| child.range().start - end);
                self.budget.spend(name_bytes + child.walk_bytes())?;
                previous_end = Some(child.range().end);
            }
            visitor(self, child)?;
        }
        Ok(())
    }

    /// Counts a lookup in `parent`, and appends the `child` that it has found. In a flat parent,
    /// the lookup has read up to the child's end, or everything if there is no child.
    fn found(
        &mut self,
        parent: Node<'a>,
        child: Option<Node<'a>>,
        out: &mut Vec<Node<'a>>,
    ) -> Result<(), Error> {
        self.budget.spend(match parent {
            Node::Flat(_) => child.unwrap_or(parent).range().end - parent.range().start,
            Node::Spread(_) => parent.walk_bytes() + child.map_or(0, Node::walk_bytes),
        })?;
        child.map_or(Ok(()), |child| self.push(child, out))
    }

    /// Appends a match, within the limit on the matches of one step.
    fn push(&mut self, value: Node<'a>, out: &mut Vec<Node<'a>>) -> Result<(), Error> {
        if out.len() == self.budget.matches_max() {
            return Err(Error::TooManyMatches);
        }
        out.push(value);
        self.budget.spend(0)
    }

    /// Resolves a position, which counts from the array's end if it is negative. A position before
    /// the start means the start.
    fn index(&mut self, array: Node<'a>, position: i64) -> Result<usize, Error> {
        let distance = usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX);
        if position >= 0 {
            return Ok(distance);
        }
        self.budget.spend(array.walk_bytes())?;
        Ok(array.count().saturating_sub(distance))
    }

    /// Whether the value under test, `@`, passes a filter.
    fn passes(&mut self, filter: &Filter, value: Node<'a>) -> Result<bool, Error> {
        self.budget.spend(0)?;
        match filter {
            Filter::Any(filters) => self.any_gives(true, filters, value),
            // A conjunction passes unless an operand fails.
            Filter::All(filters) => Ok(!self.any_gives(false, filters, value)?),
            Filter::Exists(operand) => Ok(self.evaluate(operand, value)?.is_some()),
            Filter::Compare(left, comparison, right) => {
                let left = self.evaluate(left, value)?;
                let right = self.evaluate(right, value)?;
                // An operand without a value differs from everything, even from another such
                // operand.
                let Some((left, right)) = left.zip(right) else {
                    return Ok(*comparison == Comparison::NotEqual);
                };
                // A container has no order, and equals only one of its type. So a spread one need
                // not be copied.
                if left.kind() != right.kind() && left.as_flat().zip(right.as_flat()).is_none() {
                    return Ok(*comparison == Comparison::NotEqual);
                }
                self.budget.spend(left.text_len() + right.text_len())?;
                self.holds(Json::new(&left.text()), *comparison, Json::new(&right.text()))
            }
            // As in RedisJSON, only a string of the document can match.
            Filter::Match(Operand::Literal(_), _) => Ok(false),
            Filter::Match(text, pattern) => {
                let text = self.evaluate(text, value)?.and_then(Node::as_flat);
                let pattern = self.evaluate(pattern, value)?.and_then(Node::as_flat);
                let Some((text, pattern)) = text.zip(pattern) else { return Ok(false) };
                self.budget.spend(text.text().len() + pattern.text().len())?;
                match text.as_str().zip(pattern.as_str()) {
                    Some((text, pattern)) => self.patterns.is_match(&pattern, &text, self.budget),
                    None => Ok(false),
                }
            }
        }
    }

    /// Whether a comparison holds. Values without an order can only be equal or not.
    fn holds(
        &mut self,
        left: Json<'_>,
        comparison: Comparison,
        right: Json<'_>,
    ) -> Result<bool, Error> {
        let order = order_of(left, right);
        Ok(match comparison {
            Comparison::Equal if order.is_some() => order == Some(Ordering::Equal),
            Comparison::Equal if self.rules == Rules::Level4 => left.equals(right, self.budget)?,
            Comparison::Equal => left.equals_by_value(right, self.budget)?,
            Comparison::NotEqual => !self.holds(left, Comparison::Equal, right)?,
            Comparison::Less => order.is_some_and(Ordering::is_lt),
            Comparison::LessOrEqual => order.is_some_and(Ordering::is_le),
            Comparison::Greater => order.is_some_and(Ordering::is_gt),
            Comparison::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        })
    }

    /// Whether [`Self::passes`] gives `result` for one of the filters. Stops at the first such
    /// filter.
    fn any_gives(
        &mut self,
        result: bool,
        filters: &[Filter],
        value: Node<'a>,
    ) -> Result<bool, Error> {
        for filter in filters {
            if self.passes(filter, value)? == result {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the value of an operand for the tested `value`, or `None` unless its path has
    /// exactly one match.
    fn evaluate<'o>(
        &mut self,
        operand: &'o Operand,
        value: Node<'a>,
    ) -> Result<Option<Node<'o>>, Error>
    where
        'a: 'o,
    {
        match operand {
            Operand::Literal(text) => Ok(Some(Node::Flat(Json::new(text)))),
            Operand::Relative(steps) => self.only_match(steps, value),
            Operand::Absolute { position, steps } => {
                if !self.absolutes.contains_key(position) {
                    let result = self.only_match(steps, self.root)?;
                    self.absolutes.insert(*position, result);
                }
                Ok(self.absolutes[position])
            }
        }
    }

    fn only_match(&mut self, steps: &[Step], from: Node<'a>) -> Result<Option<Node<'a>>, Error> {
        match self.follow(steps, from)?[..] {
            [only] => Ok(Some(only)),
            _ => Ok(None),
        }
    }
}

/// Compares two scalars of one type. Any other pair has no order.
fn order_of(left: Json<'_>, right: Json<'_>) -> Option<Ordering> {
    match left.kind() {
        Kind::Null => (right.kind() == Kind::Null).then_some(Ordering::Equal),
        Kind::Boolean => Some(left.as_bool()?.cmp(&right.as_bool()?)),
        Kind::Number => left.as_number()?.compare(right.as_number()?),
        Kind::String => Some(left.as_str()?.cmp(&right.as_str()?)),
        Kind::Array | Kind::Object => None,
    }
}
