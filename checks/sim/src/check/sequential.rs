//! Strict serializability of the mixed workload: the calls on one generation of keys have an order
//! in which the model gives their replies, and which keeps real time and each connection's order.
//!
//! A call with an unknown outcome takes effect by its [deadline](super::deadlines), or never.
//!
//! The search is depth-first, and visits no pair of (placed operations, state) twice [Wing and
//! Gong, 1993; Lowe, 2017]. Two parts of the state are not in the model:
//!
//! - **Expiry.** Before an operation, each short-lived key or field that the operation uses may
//!   expire, or must, by the shards' clocks during that operation and the one that set the time.
//!   Likewise a key may be evicted, if the settings allow that.
//! - **Watches.** `EXEC` must fail if a watched key has changed, and may fail only if a write has
//!   named such a key, or a time to live may have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use flotilla_resp::Value;

use crate::clock::Micros;
use crate::mixed::model::{CellSet, Data, Evictable, Model, cells_everywhere, cells_in, cells_of};
use crate::mixed::searches::repeated_key;
use crate::mixed::vocabulary::is_among;
use crate::mixed::{KeySet, Step, members};
use crate::trace::mixed;

/// The search gives up after trying so many operations.
const TRIES_MAX: u64 = 20_000;
/// One operation considers the expiry of at most so many keys and fields.
const EXPIRIES_MAX: usize = 10;
/// Commands that change a stream's groups or counters. In Redis, they break no watch.
const UNWATCHED: &str = "xack xautoclaim xcfgset xclaim xidmprecord xnack xreadgroup xsetid \
    xgroup|create xgroup|createconsumer xgroup|delconsumer xgroup|destroy xgroup|setid";

/// A call, or a part of a call, that takes effect at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) kind: Kind,
    /// The commands that ran, each with its reply if that is known.
    pub(crate) steps: Vec<(Step, Option<Value>)>,
    /// The keys that the operation sees; the others count as absent, and do not change.
    pub(crate) view: KeySet,
    pub(crate) sent: Micros,
    /// If the outcome is unknown: the deadline, or the end of time if there is none.
    pub(crate) returned: Micros,
    /// Whether the operation may have had no effect.
    pub(crate) is_optional: bool,
    /// Whether the rules of feature level 6 held when the operation was sent.
    pub(crate) has_latest_rules: bool,
    /// Bounds of the shards' clocks while the operation ran, milliseconds.
    pub(crate) clocks_ms: (u64, u64),
    pub(crate) connection: u64,
    /// The call's number, which rises with each call that is sent.
    pub(crate) call: u64,
}

impl Operation {
    /// Whether the same connection has sent the other operation later.
    fn precedes(&self, other: &Self) -> bool {
        self.connection == other.connection && self.call < other.call
    }

    /// Whether this optional operation can't take effect after the other one.
    fn lapses_before(&self, other: &Self) -> bool {
        self.has_latest_rules && (self.returned < other.sent || self.precedes(other))
    }
}

/// How an operation's steps count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The steps run.
    Plain,
    /// The step is `WATCH`, and adds its keys to the watch with this number.
    Watch(u64),
    /// The steps run if the watch with this number is intact.
    Exec(u64),
    /// `EXEC` has replied that the watch with this number is broken.
    Aborted(u64),
    /// The step is a blocking command that has timed out, and so found nothing.
    TimedOut,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    #[default]
    Intact,
    MayBeBroken,
    Broken,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct State {
    data: Data,
    watches: BTreeMap<u64, (CellSet, Health)>,
}

impl State {
    /// Worsens the health of the watches on these cells.
    fn touch(&mut self, cells: CellSet, health: Health) {
        for (_, own) in self.watches.values_mut().filter(|(watched, _)| watched & cells != 0) {
            *own = health.max(*own);
        }
    }

    /// The cells whose values differ from `other`.
    fn changed(&self, other: &Data) -> CellSet {
        let changed = (0..other.len()).filter(|cell| self.data[*cell] != other[*cell]);
        changed.fold(0, |all, cell| all | 1 << cell)
    }

    fn digest(&self) -> u64 {
        let values = self.data.iter().map(|it| it.as_ref().map_or(0, |stored| stored.digest));
        let watches = self.watches.iter();
        let watches =
            watches.map(|(id, (cells, health))| id << 16 | u64::from(*cells) << 8 | *health as u64);
        values.chain(watches).fold(1, |sum, word| mixed(sum ^ word))
    }
}

/// A key or field that can expire: its cell, and the field's name.
type Expiry = (usize, Option<Vec<u8>>);

/// One run of a step: the positions of the operation and the step, and a hash of its cells.
type StepRun = (usize, usize, u64);

/// Whether a step has set fields, or why its reply does not fit; and the data after the step.
type StepResult = (Result<bool, String>, Data);

/// The search has used up its tries.
struct Exhausted;

/// Checks one generation. Returns false if the search gave up.
///
/// # Errors
/// The operation for which the longest order has no place.
pub(crate) fn check(
    model: Model,
    evictable: Evictable,
    mut operations: Vec<Operation>,
) -> Result<bool, String> {
    let is_used =
        |id| operations.iter().any(|it| it.kind == Kind::Exec(id) || it.kind == Kind::Aborted(id));
    let unused: Vec<bool> =
        operations.iter().map(|it| matches!(it.kind, Kind::Watch(id) if !is_used(id))).collect();
    let mut unused = unused.into_iter();
    operations.retain(|_| unused.next() == Some(false));
    operations.sort_by_key(|it| (it.is_optional, it.returned, it.call));
    let mut search = Search {
        model,
        evictable,
        is_placed: vec![false; operations.len()],
        deadlines_ms: deadlines_ms(&operations),
        operations: &operations,
        order: Vec::new(),
        visited: BTreeSet::new(),
        results: BTreeMap::new(),
        tries: 0,
        obstacle: None,
    };
    match search.extend(&State::default(), 0) {
        Ok(true) => Ok(true),
        Ok(false) => Err(search.describe_obstacle()),
        Err(Exhausted) => Ok(false),
    }
}

/// For each short time to live, the bounds of the clock at which it ends.
fn deadlines_ms(operations: &[Operation]) -> BTreeMap<u64, (u64, u64)> {
    let mut deadlines = BTreeMap::new();
    for operation in operations {
        let (low, high) = operation.clocks_ms;
        for lives_ms in operation.steps.iter().filter_map(|(step, _)| step.lives_ms) {
            let (earliest, latest) = deadlines.entry(lives_ms).or_insert((u64::MAX, 0));
            *earliest = (low + lives_ms).min(*earliest);
            *latest = high.saturating_add(lives_ms).max(*latest);
        }
    }
    deadlines
}

struct Search<'a> {
    model: Model,
    evictable: Evictable,
    /// The required operations by the time of their replies, then the optional ones.
    operations: &'a [Operation],
    deadlines_ms: BTreeMap<u64, (u64, u64)>,
    is_placed: Vec<bool>,
    order: Vec<usize>,
    visited: BTreeSet<u64>,
    /// Most orders differ only in other keys, and so repeat a step on the same values.
    results: BTreeMap<StepRun, StepResult>,
    tries: u64,
    /// The latest operation that was next and did not fit, the reason, and the order before it.
    obstacle: Option<(usize, String, Vec<usize>)>,
}

impl Search<'_> {
    /// Whether the order can be completed from this state. `placed` is a hash of the placed set.
    fn extend(&mut self, state: &State, placed: u64) -> Result<bool, Exhausted> {
        let operations = self.operations;
        let first = self.is_placed.iter().position(|is_placed| !is_placed);
        let Some(first) = first.filter(|at| !operations[*at].is_optional) else { return Ok(true) };
        if !self.visited.insert(placed ^ state.digest()) {
            return Ok(false);
        }
        for (at, operation) in operations.iter().enumerate().skip(first) {
            if self.is_placed[at] || operation.sent > operations[first].returned || self.waits(at) {
                continue;
            }
            let (due, possible) = self.expiries(state, operation)?;
            for subset in 0..1_u32 << possible.len() {
                let chosen = possible.iter().enumerate().filter(|(bit, _)| subset >> bit & 1 > 0);
                let expiries: Vec<&Expiry> = due.iter().chain(chosen.map(|(_, it)| it)).collect();
                let Some(next) = self.try_next(state, at, &expiries, at == first)? else {
                    continue;
                };
                let is_unchanged = next == *state;
                if is_unchanged && operation.is_optional {
                    continue;
                }
                let lapsed = self.lapsing_before(operation);
                lapsed.iter().chain([&at]).for_each(|it| self.is_placed[*it] = true);
                self.order.push(at);
                let is_complete = self.extend(&next, placed ^ mixed(at as u64 + 1))?;
                self.order.pop();
                lapsed.iter().chain([&at]).for_each(|it| self.is_placed[*it] = false);
                // A read that fits now can't be of more use later, unless it ends another's chance.
                let is_read = operation.kind == Kind::TimedOut
                    || (operation.kind == Kind::Plain
                        && operation.steps.iter().all(|(step, _)| !step.spec.is_write()));
                if is_complete || (is_read && is_unchanged && lapsed.is_empty()) {
                    return Ok(is_complete);
                }
            }
        }
        Ok(false)
    }

    /// Whether an earlier operation of the same connection must be placed first.
    fn waits(&self, at: usize) -> bool {
        let own = &self.operations[at];
        let mut others = self.operations.iter().zip(&self.is_placed);
        others.any(|(other, is_placed)| !is_placed && !other.is_optional && other.precedes(own))
    }

    /// The unplaced optional operations that have had no effect if this one comes next.
    fn lapsing_before(&self, next: &Operation) -> Vec<usize> {
        let optional =
            self.operations.iter().enumerate().rev().take_while(|(_, it)| it.is_optional);
        let lapsing = optional.filter(|(at, it)| !self.is_placed[*at] && it.lapses_before(next));
        lapsing.map(|(at, _)| at).collect()
    }

    /// The keys and fields that must have expired before an operation, and those that may have.
    fn expiries(
        &self,
        state: &State,
        operation: &Operation,
    ) -> Result<(Vec<Expiry>, Vec<Expiry>), Exhausted> {
        let mut cells = operation.steps.iter().fold(0, |all, (step, _)| all | cells_of(step));
        cells &= cells_everywhere(operation.view);
        if let Kind::Exec(id) | Kind::Aborted(id) = operation.kind {
            cells |= state.watches.get(&id).map_or(0, |(watched, _)| *watched);
        }
        let (mut due, mut possible) = (Vec::new(), Vec::new());
        for cell in members(cells) {
            for (lives_ms, field) in state.data[cell].iter().flat_map(|stored| &stored.lives) {
                let (earliest, latest) = self.deadlines_ms[lives_ms];
                if latest <= operation.clocks_ms.0 {
                    due.push((cell, field.clone()));
                } else if earliest <= operation.clocks_ms.1 {
                    possible.push((cell, field.clone()));
                }
            }
            let is_listed = due.iter().chain(&possible).any(|it| *it == (cell, None));
            if !is_listed
                && state.data[cell].as_ref().is_some_and(|it| self.evictable.has(cell, it))
            {
                possible.push((cell, None));
            }
        }
        if possible.len() > EXPIRIES_MAX { Err(Exhausted) } else { Ok((due, possible)) }
    }

    /// The state after these expiries and the operation, if the operation fits.
    fn try_next(
        &mut self,
        state: &State,
        at: usize,
        expiries: &[&Expiry],
        is_first: bool,
    ) -> Result<Option<State>, Exhausted> {
        self.tries += 1;
        if self.tries > TRIES_MAX {
            return Err(Exhausted);
        }
        let mut next = state.clone();
        for (cell, field) in expiries {
            self.model.expire(&mut next.data, *cell, field.as_deref());
            next.touch(
                1 << cell,
                if field.is_some() { Health::MayBeBroken } else { Health::Broken },
            );
        }
        let expired = next.changed(&state.data);
        match self.apply(&mut next, at, expired) {
            Ok(()) => return Ok(Some(next)),
            Err(why)
                if is_first && self.obstacle.as_ref().is_none_or(|(known, ..)| *known < at) =>
            {
                self.obstacle = Some((at, why, self.order.clone()));
            }
            Err(_) => {}
        }
        Ok(None)
    }

    /// Applies an operation, just before which the cells `expired` have lost a key or a field.
    fn apply(&mut self, state: &mut State, at: usize, expired: CellSet) -> Result<(), String> {
        let operation = &self.operations[at];
        let mut end_watch = |id| state.watches.remove(&id).unwrap_or_default().1;
        match operation.kind {
            Kind::Watch(id) => {
                let step = &operation.steps[0].0;
                let cells = cells_in(step.args.as_args().database(), step.keys & operation.view);
                let (watched, health) = state.watches.entry(id).or_default();
                *watched |= cells;
                // The shard may remove the expired data only later.
                if expired != 0 {
                    *health = Health::MayBeBroken.max(*health);
                }
                Ok(())
            }
            Kind::Aborted(id) if end_watch(id) == Health::Intact => {
                Err("EXEC has failed, although no watched key was touched".to_owned())
            }
            Kind::Aborted(_) => Ok(()),
            Kind::Exec(id) if end_watch(id) == Health::Broken => {
                Err("EXEC has succeeded, although a watched key was changed".to_owned())
            }
            Kind::Exec(_) | Kind::Plain => self.run_steps(state, at),
            Kind::TimedOut => {
                let step = &operation.steps[0].0;
                let mut data = visible(&state.data, operation.view);
                self.model.load(&data, cells_of(step));
                let reply = self.model.execute(&step.args);
                self.model.store(&mut data, cells_of(step));
                match reply {
                    Value::Null | Value::Error(_) => Ok(()),
                    _ => Err(format!("the command has timed out, and the model replies {reply:?}")),
                }
            }
        }
    }

    fn run_steps(&mut self, state: &mut State, at: usize) -> Result<(), String> {
        let operation = &self.operations[at];
        let (before, view) = (state.data.clone(), cells_everywhere(operation.view));
        let mut breaking = 0;
        for (position, (step, reply)) in operation.steps.iter().enumerate() {
            let (cells, mut data) = (cells_of(step), visible(&state.data, operation.view));
            let digests = members(cells).map(|cell| data[cell].as_ref().map_or(0, |it| it.digest));
            let digest = digests.fold(1, |sum, word| mixed(sum ^ word));
            let (checked, after) = self
                .results
                .entry((at, position, digest))
                .or_insert_with(|| run_step(&mut self.model, operation, position, data.clone()));
            let has_set = checked.clone()?;
            members(cells).for_each(|cell| data[cell].clone_from(&after[cell]));
            let changed = state.changed(&data) & view;
            if !is_among(step.spec, UNWATCHED) {
                breaking |= changed;
            }
            // A write may store the value that a key has already.
            if step.spec.is_write() && reply.as_ref().is_none_or(|it| it.as_error().is_none()) {
                let present = members(cells & view).filter(|cell| has_set || data[*cell].is_some());
                state
                    .touch(present.fold(changed, |all, cell| all | 1 << cell), Health::MayBeBroken);
            }
            members(changed).for_each(|cell| state.data[cell] = data[cell].take());
        }
        state.touch(state.changed(&before) & breaking, Health::Broken);
        Ok(())
    }

    fn describe_obstacle(&self) -> String {
        let (at, why, order) = self.obstacle.as_ref().expect("an operation did not fit");
        let mut text = format!("{why}, in call {}, after", self.operations[*at].call);
        let recent = order[order.len().saturating_sub(25)..].iter().chain([at]);
        for operation in recent.map(|at| &self.operations[*at]) {
            let Operation { call, kind, sent, returned, view, .. } = operation;
            let steps = operation.steps.iter().map(|(step, reply)| {
                let database = step.args.as_args().database();
                format!(
                    "{database}: {} -> {}",
                    step.text(),
                    reply.as_ref().map_or("?".into(), brief)
                )
            });
            let steps = steps.collect::<Vec<_>>().join("; ");
            write!(text, "\n  {call} {sent}..{returned} {kind:?} {view:04b} {steps}")
                .expect("a string takes all");
        }
        text
    }
}

/// Runs an operation's step at this position in the model.
fn run_step(model: &mut Model, operation: &Operation, at: usize, mut data: Data) -> StepResult {
    let (step, reply) = &operation.steps[at];
    let cells = cells_of(step);
    model.load(&data, cells);
    let checked = if let Some(reply) = reply {
        model.check(step, reply, operation.view).map(|()| has_set_fields(step, reply))
    } else {
        Ok(has_set_fields(step, &model.execute(&step.args)))
    };
    if step.spec.is_write() {
        model.store(&mut data, cells);
    }
    (checked.map_err(|expected| describe_mismatch(step, reply.as_ref(), &expected)), data)
}

/// Says why a step's reply does not fit the model's reply `expected`.
fn describe_mismatch(step: &Step, reply: Option<&Value>, expected: &Value) -> String {
    // The model's reply has only the rows of one shard, and those may all be right.
    if step.is_search()
        && let Some(key) = reply.and_then(repeated_key)
    {
        return format!("the reply to `{}` repeats the key `{}`", step.text(), key.escape_ascii());
    }
    format!("the model replies to `{}` with {}", step.text(), brief(expected))
}

/// Whether `HSETEX` has stored its fields. With an expiry in the past, the command creates an
/// absent key and removes the key again, which is a write.
fn has_set_fields(step: &Step, reply: &Value) -> bool {
    step.spec.name == "hsetex" && *reply == Value::Integer(1)
}

/// The data without the keys outside `view`.
fn visible(data: &Data, view: KeySet) -> Data {
    std::array::from_fn(|cell| {
        data[cell].clone().filter(|_| cells_everywhere(view) >> cell & 1 > 0)
    })
}

/// A reply in a few words.
pub(crate) fn brief(reply: &Value) -> String {
    let text = match reply {
        Value::Bulk(bytes) => bytes.escape_ascii().to_string(),
        Value::Array(parts) => {
            format!("[{}]", parts.iter().map(brief).collect::<Vec<_>>().join(" "))
        }
        other => format!("{other:?}"),
    };
    text.chars().take(300).collect()
}

#[cfg(test)]
mod tests;
