//! Applies the steps of a path to a text. Every byte that is read counts against the budget.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::pattern::Patterns;
use super::{Budget, Comparison, Filter, Operand, Path, Step};
use crate::compat::Rules;
use crate::{Error, Json, Kind, MATCHES_MAX};

/// The values that the path selects, from the root on.
pub(super) fn matches<'a>(
    path: &Path,
    root: Json<'a>,
    budget: &mut Budget,
) -> Result<Vec<Json<'a>>, Error> {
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
    root: Json<'a>,
    rules: Rules,
    budget: &'b mut Budget,
    /// The values of the operands that begin at `$`: they are the same for every tested value.
    absolutes: BTreeMap<usize, Option<Json<'a>>>,
    patterns: Patterns,
}

impl<'a> Selector<'a, '_> {
    fn follow(&mut self, steps: &[Step], from: Json<'a>) -> Result<Vec<Json<'a>>, Error> {
        let mut values = vec![from];
        for (index, step) in steps.iter().enumerate() {
            // Only a filter can select anything from a scalar.
            let needs_scalars = matches!(steps.get(index + 1), Some(Step::Filter(_)));
            self.budget.spend(0)?;
            for value in std::mem::take(&mut values) {
                self.step(step, value, needs_scalars, &mut values)?;
            }
        }
        Ok(values)
    }

    fn step(
        &mut self,
        step: &Step,
        value: Json<'a>,
        needs_scalars: bool,
        out: &mut Vec<Json<'a>>,
    ) -> Result<(), Error> {
        match step {
            Step::Names(names) => names.iter().try_for_each(|name| {
                let member = value.members().find(|member| member.0.text() == name);
                self.found(value, member.map(|member| member.1), out)
            }),
            Step::Positions(positions) => positions.iter().try_for_each(|&position| {
                let index = self.index(value, position)?;
                self.found(value, value.elements().nth(index), out)
            }),
            Step::Slice { start, end, stride } => {
                let start = self.index(value, *start)?;
                let end = self.index(value, *end)?;
                self.budget.spend(value.text().len())?;
                let mut elements = value.elements().take(end).skip(start).step_by(*stride);
                elements.try_for_each(|element| self.push(element, out))
            }
            Step::Children => {
                self.budget.spend(value.text().len())?;
                value.children().try_for_each(|child| self.push(child, out))
            }
            Step::Descendants => {
                self.budget.spend(value.text().len())?;
                if needs_scalars || value.is_container() {
                    self.push(value, out)?;
                }
                value.children().try_for_each(|child| self.step(step, child, needs_scalars, out))
            }
            Step::Filter(filter) => {
                self.budget.spend(value.text().len())?;
                let scalar = (!value.is_container()).then_some(value);
                for candidate in value.children().chain(scalar) {
                    if self.passes(filter, candidate)? {
                        self.push(candidate, out)?;
                    }
                }
                Ok(())
            }
        }
    }

    /// Takes the result of a search, which has read `parent` up to the end of `child`.
    fn found(
        &mut self,
        parent: Json<'a>,
        child: Option<Json<'a>>,
        out: &mut Vec<Json<'a>>,
    ) -> Result<(), Error> {
        self.budget.spend(child.unwrap_or(parent).range().end - parent.range().start)?;
        child.map_or(Ok(()), |child| self.push(child, out))
    }

    fn push(&mut self, value: Json<'a>, out: &mut Vec<Json<'a>>) -> Result<(), Error> {
        if out.len() == MATCHES_MAX {
            return Err(Error::TooManyMatches);
        }
        out.push(value);
        self.budget.spend(0)
    }

    /// Resolves a position, which counts from the array's end if it is negative.
    fn index(&mut self, array: Json<'a>, position: i64) -> Result<usize, Error> {
        let distance = usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX);
        if position >= 0 {
            return Ok(distance);
        }
        self.budget.spend(array.text().len())?;
        Ok(array.elements().count().saturating_sub(distance))
    }

    fn passes(&mut self, filter: &Filter, value: Json<'a>) -> Result<bool, Error> {
        self.budget.spend(0)?;
        match filter {
            Filter::Any(filters) => self.any_gives(true, filters, value),
            Filter::All(filters) => Ok(!self.any_gives(false, filters, value)?),
            Filter::Exists(operand) => Ok(self.evaluate(operand, value)?.is_some()),
            Filter::Compare(left, comparison, right) => {
                let left = self.evaluate(left, value)?;
                let right = self.evaluate(right, value)?;
                let Some((left, right)) = left.zip(right) else {
                    return Ok(*comparison == Comparison::NotEqual);
                };
                self.budget.spend(left.text().len() + right.text().len())?;
                self.holds(left, *comparison, right)
            }
            // As in RedisJSON, only a string of the document can match.
            Filter::Match(Operand::Literal(_), _) => Ok(false),
            Filter::Match(text, pattern) => {
                let text = self.evaluate(text, value)?;
                let pattern = self.evaluate(pattern, value)?;
                let Some((text, pattern)) = text.zip(pattern) else { return Ok(false) };
                self.budget.spend(text.text().len() + pattern.text().len())?;
                match text.as_str().zip(pattern.as_str()) {
                    Some((text, pattern)) => self.patterns.is_match(&pattern, &text, self.budget),
                    None => Ok(false),
                }
            }
        }
    }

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

    fn any_gives(
        &mut self,
        result: bool,
        filters: &[Filter],
        value: Json<'a>,
    ) -> Result<bool, Error> {
        for filter in filters {
            if self.passes(filter, value)? == result {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn evaluate<'o>(
        &mut self,
        operand: &'o Operand,
        value: Json<'a>,
    ) -> Result<Option<Json<'o>>, Error>
    where
        'a: 'o,
    {
        match operand {
            Operand::Literal(text) => Ok(Some(Json::new(text))),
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

    fn only_match(&mut self, steps: &[Step], from: Json<'a>) -> Result<Option<Json<'a>>, Error> {
        match self.follow(steps, from)?[..] {
            [only] => Ok(Some(only)),
            _ => Ok(None),
        }
    }
}

/// Only scalars of one type have an order.
fn order_of(left: Json<'_>, right: Json<'_>) -> Option<Ordering> {
    match left.kind() {
        Kind::Null => (right.kind() == Kind::Null).then_some(Ordering::Equal),
        Kind::Boolean => Some(left.as_bool()?.cmp(&right.as_bool()?)),
        Kind::Number => left.as_number()?.compare(right.as_number()?),
        Kind::String => Some(left.as_str()?.cmp(&right.as_str()?)),
        Kind::Array | Kind::Object => None,
    }
}
