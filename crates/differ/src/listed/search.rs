//! The listed differences of definitions, queries and `FT.SEARCH`.

use flotilla_resp::Value;

use super::{Exchange, Rule};
use crate::reply::{entry, entry_mut, rows, rows_mut, show, text};

pub(super) const RULES: &[Rule] = &[
    Rule::adjusting(
        "ties",
        "Rows with equal sort values or scores come in the order of their keys. In Redis, their \
         order depends on the order of the writes.",
        ties,
    ),
    Rule::adjusting(
        "scores",
        "The default scorer is `BM25STD`, as in Redis 8, and scores depend only on the live data. \
         So scores, and the order by score, differ from those of RediSearch 2.10.",
        scores,
    ),
    Rule::adjusting(
        "order of fields",
        "The fields of a row may come in another order. In Redis, that order depends on the \
         hash's history and on which fields are `SORTABLE`.",
        order_of_fields,
    ),
    Rule::excusing(
        "refused by name",
        "[Some commands and options](#missing-commands) are refused.",
        |exchange| text(&exchange.ours).contains("is not supported"),
    ),
];

fn ties(exchange: &mut Exchange<'_>) {
    let column = if exchange.command.has("SORTBY") { "sortkey" } else { "score" };
    let ranks = |page: &Value| -> Option<Vec<&Value>> {
        let rank = |row: &Value| entry(find(exchange.their_ranking, id(row))?, column);
        rows(page).iter().map(rank).collect()
    };
    let our_ranks = ranks(&exchange.ours);
    if our_ranks.is_some() && our_ranks == ranks(&exchange.theirs) {
        keep_common_rows(exchange);
    }
}

fn scores(exchange: &mut Exchange<'_>) {
    if !exchange.command.is("FT.SEARCH") || exchange.command.option("SCORER") == Some("DISMAX") {
        return;
    }
    for row in exchange.both().into_iter().filter_map(rows_mut).flatten() {
        if let Some(score) = entry_mut(row, "score") {
            *score = Value::Null;
        }
    }
    if !exchange.command.has("SORTBY") {
        keep_common_rows(exchange);
    }
}

/// Reduces two pages of equal length to the rows that both have, in the order of their keys,
/// provided that both servers find the same documents.
fn keep_common_rows(exchange: &mut Exchange<'_>) {
    if !exchange.command.is("FT.SEARCH")
        || sorted_ids(exchange.our_ranking) != sorted_ids(exchange.their_ranking)
        || rows(&exchange.ours).len() != rows(&exchange.theirs).len()
    {
        return;
    }
    let mut common = sorted_ids(&exchange.ours);
    common.retain(|key| find(&exchange.theirs, key).is_some());
    for rows in exchange.both().into_iter().filter_map(rows_mut) {
        rows.retain(|row| common.iter().any(|key| key == id(row)));
        rows.sort_by(|left, right| id(left).cmp(id(right)));
    }
}

fn order_of_fields(exchange: &mut Exchange<'_>) {
    let command = exchange.command;
    let pages = exchange.both().into_iter().flat_map(|it| crate::reply::pages_mut(it, command));
    for row in pages.filter_map(rows_mut).flatten() {
        if let Some(Value::Map(fields)) = entry_mut(row, "extra_attributes") {
            fields.sort_by_cached_key(|(name, _)| show(name));
        }
    }
}

fn id(row: &Value) -> &str {
    entry(row, "id").map(text).unwrap_or_default()
}

fn find<'a>(page: &'a Value, key: &str) -> Option<&'a Value> {
    rows(page).iter().find(|row| id(row) == key)
}

fn sorted_ids(page: &Value) -> Vec<String> {
    let mut ids: Vec<String> = rows(page).iter().map(|row| id(row).to_owned()).collect();
    ids.sort();
    ids
}
