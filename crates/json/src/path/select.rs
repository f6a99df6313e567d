//! Applies the steps of a path to a text. Every byte that is read counts against the budget.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::{Budget, Comparison, Filter, Operand, Step};
use crate::{Error, Json, Kind, MATCHES_MAX};

/// The values that the steps select, from the root on.
pub(super) fn matches<'a>(
    steps: &[Step],
    root: Json<'a>,
    budget: &mut Budget,
) -> Result<Vec<Json<'a>>, Error> {
    Selector { root, budget, absolutes: BTreeMap::new() }.follow(steps, root)
}

struct Selector<'a, 'b> {
    root: Json<'a>,
    budget: &'b mut Budget,
    /// The values of the operands that begin at `$`: they are the same for every tested value.
    absolutes: BTreeMap<usize, Option<Json<'a>>>,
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
                comparison.holds(left, right, self.budget)
            }
        }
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

impl Comparison {
    fn holds(self, left: Json<'_>, right: Json<'_>, budget: &mut Budget) -> Result<bool, Error> {
        let order = order_of(left, right);
        Ok(match self {
            Self::Equal if order.is_none() => left.equals(right, budget)?,
            Self::Equal => order.is_some_and(Ordering::is_eq),
            Self::NotEqual => !Self::Equal.holds(left, right, budget)?,
            Self::Less => order.is_some_and(Ordering::is_lt),
            Self::LessOrEqual => order.is_some_and(Ordering::is_le),
            Self::Greater => order.is_some_and(Ordering::is_gt),
            Self::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        })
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
