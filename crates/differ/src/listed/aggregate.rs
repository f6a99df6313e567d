//! The listed differences of `FT.AGGREGATE`. Those of queries apply too.

use flotilla_resp::Value;

use super::{Exchange, Rule};
use crate::Command;
use crate::reply::{entry_mut, number, pages_mut, rows_mut, show, visit, visit_both};

/// Redis prints twelve digits of a number.
const PRINTED_ERROR_MAX: f64 = 1e-11;

pub(super) const RULES: &[Rule] = &[
    Rule::adjusting(
        "number of rows",
        "The number before the rows is exact. In Redis, it counts the rows that some stage had \
         read when the reply began.",
        number_of_rows,
    ),
    Rule::adjusting(
        "order of lists",
        "`TOLIST` has a fixed order. Redis has the order of a hash table.",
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
        |exchange| exchange.ours.as_error().is_none() && order(exchange.command).is_cut_in_ties,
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
    for position in 3..command.args.len() {
        let count = command.text(position + 1).parse().unwrap_or(0).min(command.args.len());
        let list: Vec<&str> = (0..count).map(|item| command.text(position + 2 + item)).collect();
        match command.text(position) {
            "GROUPBY" => {
                order.is_total = list.is_empty();
                unique = list;
            }
            "SORTBY" => order.is_total = unique.iter().all(|name| list.contains(name)),
            "LIMIT" | "MAX" if command.text(position - 1) != "REDUCE" => {
                order.is_cut_in_ties |= !order.is_total;
            }
            _ => {}
        }
    }
    order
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
    if !command.has("TOLIST") {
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
        sorted.sort_by_cached_key(show);
        for (place, row) in places.into_iter().zip(sorted) {
            *place = row;
        }
    }
}

fn digits_of_numbers(exchange: &mut Exchange<'_>) {
    visit_both("", &mut exchange.ours, &mut exchange.theirs, &mut |_, ours, theirs| {
        if let (Some(our), Some(their)) = (number(ours), number(theirs))
            && our.to_bits() != their.to_bits()
            && (our - their).abs() <= PRINTED_ERROR_MAX * their.abs()
        {
            *ours = theirs.clone();
        }
    });
}
