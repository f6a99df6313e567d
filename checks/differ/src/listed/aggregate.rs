//! The listed differences of `FT.AGGREGATE`. Those of queries apply too.

use flotilla_resp::Value;

use super::stages::{Stage, stages};
use super::vectors::is_distance;
use super::{Exchange, Rule};
use crate::Command;
use crate::reply::{entry_mut, number, pages_mut, rows, rows_mut, show, text, visit, visit_both};
use crate::server::opens_cursor;

/// Redis prints twelve digits of a number.
const PRINTED_ERROR_MAX: f64 = 1e-11;

/// The rows that a `SORTBY` without a limit keeps in Redis.
const DEFAULT_ROWS: usize = 10;
/// Parts of Redis's errors for stages that work here.
const REFUSALS: [&str; 6] = [
    "MISSING ASC or DESC",
    "Did you mean `@",
    "Multiple SORTBY steps",
    "not loaded nor in",
    "No such property",
    "not present in document or pipeline",
];

pub(super) const RULES: &[Rule] = &[
    Rule::adjusting("`SORTBY` without `MAX`", "All rows stay. Redis keeps ten.", rows_after_ten)
        .or_excusing(may_sort_other_rows),
    Rule::adjusting(
        "end of a cursor",
        "The last rows may come with the cursor 0, where Redis sends an empty page after them.",
        empty_last_page,
    ),
    Rule::excusing(
        "errors in dropped rows",
        "An `APPLY` fails only in a row that the `LIMIT` after it keeps. Redis computes all rows.",
        |Exchange { command, ours, theirs, .. }| {
            let is_cut = command.has("LIMIT") && command.has("APPLY");
            is_cut && ours.as_error().is_none() && text(theirs).starts_with("Could not convert")
        },
    ),
    Rule::excusing(
        "more stages work",
        "A stage loads the fields that it reads, a name needs no `@`, and a second `SORTBY` sorts \
         again. Redis refuses.",
        |exchange| {
            let error = text(&exchange.theirs);
            exchange.ours.as_error().is_none() && REFUSALS.iter().any(|it| error.contains(it))
        },
    ),
    Rule::adjusting(
        "number of rows",
        "The number before the rows is exact. In Redis, it counts the rows that some stage had \
         read when the reply began.",
        number_of_rows,
    ),
    Rule::adjusting(
        "order of lists",
        "`TOLIST` and `RANDOM_SAMPLE` have a fixed order. Redis has the order of a hash table, or \
         of the writes.",
        order_of_lists,
    ),
    Rule::adjusting(
        "order of rows",
        "Groups, and rows that `SORTBY` leaves tied, have a fixed order. Redis has the order of a \
         hash table or of the writes.",
        order_of_rows,
    ),
    Rule::adjusting(
        "digits of numbers",
        "Stored numbers come back with all their digits, and sums are exact. Redis prints twelve \
         digits.",
        digits_of_numbers,
    ),
    Rule::excusing(
        "limit among ties",
        "Therefore `LIMIT` and `MAX` may keep other rows, unless `SORTBY` orders all rows.",
        keeps_other_ties,
    ),
];

/// What the stages of an aggregation determine about the order of its rows.
struct Order {
    /// No two rows of the reply are tied.
    is_total: bool,
    /// A stage drops rows by their position while rows may be tied.
    is_cut_in_ties: bool,
}

fn order(command: &Command) -> Order {
    // The generator writes the documents in the order of their keys, each with a unique `id`.
    let mut order = Order { is_total: true, is_cut_in_ties: false };
    let mut unique = vec!["@id"];
    let mut is_cut = false;
    for Stage { kind, arguments, .. } in stages(command) {
        match kind.as_str() {
            "GROUPBY" => {
                order.is_cut_in_ties |= is_cut && !order.is_total;
                is_cut = false;
                order.is_total = arguments.is_empty();
                unique = arguments;
            }
            "SORTBY" => order.is_total = unique.iter().all(|name| arguments.contains(name)),
            "LIMIT" => is_cut = true,
            _ => {}
        }
    }
    order.is_cut_in_ties |= is_cut && !order.is_total;
    order
}

/// Whether a `SORTBY` has no `MAX` and no `LIMIT` among the stages around it, up to a `GROUPBY`.
fn has_endless_sort(command: &Command) -> bool {
    let stages = stages(command);
    let has = |stages: &[Stage<'_>], kind: &str| stages.iter().any(|stage| stage.kind == kind);
    let mut sections = stages.split(|stage| stage.kind == "GROUPBY");
    sections.any(|section| has(section, "SORTBY") && !has(section, "LIMIT"))
}

fn rows_after_ten(exchange: &mut Exchange<'_>) {
    if has_endless_sort(exchange.command)
        && rows(&exchange.theirs).len() == DEFAULT_ROWS
        && let Some(rows) = rows_mut(&mut exchange.ours)
    {
        rows.truncate(DEFAULT_ROWS);
    }
}

/// Whether the ten rows of Redis's `SORTBY` are not simply the first ten of our reply.
fn may_sort_other_rows(exchange: &Exchange<'_>) -> bool {
    let command = exchange.command;
    let stages = stages(command);
    let mut later = stages.iter().skip_while(|stage| stage.kind != "SORTBY");
    let is_hidden = later.any(|stage| stage.kind == "GROUPBY" || stage.kind == "FILTER");
    exchange.ours.as_error().is_none()
        && has_endless_sort(command)
        && (is_hidden || !order(command).is_total || opens_cursor(command))
}

fn keeps_other_ties(exchange: &Exchange<'_>) -> bool {
    let stages = stages(exchange.command);
    let mut later =
        stages.iter().skip_while(|stage| stage.kind != "LIMIT" && stage.kind != "SORTBY");
    let may_change_count = later.any(|stage| stage.kind == "GROUPBY" || stage.kind == "FILTER");
    exchange.ours.as_error().is_none()
        && order(exchange.command).is_cut_in_ties
        && (may_change_count || rows(&exchange.ours).len() == rows(&exchange.theirs).len())
}

fn empty_last_page(exchange: &mut Exchange<'_>) {
    if !opens_cursor(exchange.command) {
        return;
    }
    for reply in exchange.both() {
        if let Value::Array(pages) = reply
            && pages.len() > 1
        {
            pages.pop_if(|page| rows(page).is_empty());
        }
    }
}

fn number_of_rows(exchange: &mut Exchange<'_>) {
    let command = exchange.command;
    for page in exchange.both().into_iter().flat_map(|reply| pages_mut(reply, command)) {
        if let Some(total) = entry_mut(page, "total_results") {
            *total = Value::Null;
        }
    }
}

fn order_of_lists(exchange: &mut Exchange<'_>) {
    let command = exchange.command;
    if !command.has("TOLIST") && !command.has("RANDOM_SAMPLE") {
        return;
    }
    let pages = exchange.both().into_iter().flat_map(|reply| pages_mut(reply, command));
    for row in pages.filter_map(rows_mut).flatten() {
        visit(row, &mut |value| {
            if let Value::Array(items) = value {
                items.sort_by_cached_key(show);
            }
        });
    }
}

/// Sorts the rows of all pages together. Each page keeps its length.
fn order_of_rows(exchange: &mut Exchange<'_>) {
    let command = exchange.command;
    if order(command).is_total {
        return;
    }
    for reply in exchange.both() {
        let pages = pages_mut(reply, command).iter_mut();
        let places: Vec<&mut Value> = pages.filter_map(rows_mut).flatten().collect();
        let mut sorted: Vec<Value> = places.iter().map(|row| (**row).clone()).collect();
        sorted.sort_by_cached_key(|row| (show(&without_distances(row)), show(row)));
        for (place, row) in places.into_iter().zip(sorted) {
            *place = row;
        }
    }
}

/// Distances differ in their last digits, and so can't pair the rows of both replies.
fn without_distances(row: &Value) -> Value {
    let mut row = row.clone();
    if let Some(Value::Map(properties)) = entry_mut(&mut row, "extra_attributes") {
        properties.retain(|(name, _)| !is_distance(text(name)));
    }
    row
}

fn digits_of_numbers(exchange: &mut Exchange<'_>) {
    visit_both("", &mut exchange.ours, &mut exchange.theirs, &mut |_, ours, theirs| {
        if let (Some(our), Some(their)) = (number(ours), number(theirs))
            && ours != theirs
            && (our - their).abs() <= PRINTED_ERROR_MAX * their.abs()
        {
            *ours = theirs.clone();
        }
    });
}
