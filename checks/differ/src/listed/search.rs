//! The listed differences of definitions, queries and `FT.SEARCH`.

use flotilla_resp::Value;

use super::matches::{are_explained, has_odd_value};
use super::query::{Query, is_pattern};
use super::{Exchange, Rule};
use crate::reply::{entry, entry_mut, rows, rows_mut, show, text, visit_both};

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
         So scores, and the order by score, differ from those of RediSearch 2.10. Without \
         `SORTBY`, the rows of `KNN` come nearest first. `DISMAX` differs only in adding up all \
         forms of a word or a pattern, in keeping weights below 1, in counting a word only in the \
         fields of its clause, in ranking filters in dialect 4 too, and in counting filters under \
         `~` or `$weight`, vector clauses and `ismissing`.",
        scores,
    ),
    Rule::adjusting(
        "order of fields",
        "The fields of a row may come in another order. In Redis, that order depends on the \
         hash's history and on which fields are `SORTABLE`.",
        order_of_fields,
    ),
    Rule::adjusting(
        "stored numbers",
        "A stored number comes back as it was written, and as a sort key always with `#`. In \
         Redis, both depend on `RETURN` and `SORTABLE`.",
        stored_numbers,
    ),
    Rule::adjusting(
        "sort keys",
        "A sort key is the field's value. Redis applies `HIGHLIGHT` and `SUMMARIZE` to the key of \
         a field that is not `SORTABLE`, and keeps 16 bits of an emoji in the key of one that is.",
        sort_keys,
    ),
    Rule::adjusting(
        "sortable paths",
        "`SORTABLE` does not change how the matches of a path are returned. Redis may then return \
         only the first value, or nothing for a null.",
        sortable_paths,
    ),
    Rule::adjusting(
        "tags of the past",
        "`FT.TAGVALS` has the tags of the live documents, with all capitals folded. Redis keeps \
         the tags of changed documents until it collects its garbage, and lists a JSON document's \
         empty tag also without `INDEXEMPTY`.",
        tags_of_the_past,
    ),
    Rule::excusing(
        "documents with odd values",
        "`FT.INFO`, `FT.TAGVALS` and `FT.DROPINDEX … DD` cover the documents that each server has \
         indexed.",
        counts_odd_document,
    ),
    Rule::excusing(
        "`RENAME` onto a document",
        "The former document leaves the index. RediSearch 2.10 keeps it, and finds the key twice.",
        has_renamed_twice,
    ),
    Rule::excusing(
        "order of arrays",
        "An array sorts by its first value. Redis may sort it by its JSON text, or as if the \
         field were missing.",
        sorts_by_arrays,
    ),
    Rule::excusing(
        "unknown fields",
        "From dialect 2 on, a clause on a field that the index lacks is an error. In RediSearch \
         2.10 it finds nothing.",
        names_unknown_field,
    ),
    Rule::excusing(
        "malformed arguments",
        "An empty argument or bound is no number and no field, `1.5` is no count, and a path \
         must be whole. Redis reads 0 or 1, or skips the argument.",
        has_malformed_argument,
    ),
    Rule::excusing(
        "overlooked typos",
        "A brace or a quote that stays open, an unknown field to sort by or to highlight, and a \
         vector of the wrong size are always errors. Redis overlooks the first at the end of a \
         query, the second with `LIMIT 0 0` or without content, and the third if nothing matches.",
        is_overlooked_slip,
    ),
    Rule::excusing(
        "capitals of synonyms",
        "`FT.SYNDUMP` shows words in lower case, also beyond ASCII, and `ς` as `σ`.",
        |exchange| {
            let is_capital =
                |letter: char| letter == 'ς' || (!letter.is_ascii() && letter.is_uppercase());
            exchange.command.is("FT.SYNDUMP") && show(&exchange.theirs).contains(is_capital)
        },
    ),
    Rule::excusing(
        "more queries work",
        "RediSearch 2.10 refuses these: a field after some `|`, a tag with unescaped punctuation, \
         a stop word in a phrase, a scorer or a shape in lower case, a parameter before `)` or \
         `|` in a comparison, an empty string beside some clauses, `SLOP` beside a path with \
         several matches, `$phonetic` on a `NOINDEX` field, and a suffix in a field without \
         `WITHSUFFIXTRIE` if another field has that option. In dialect 1 it also refuses \
         `$phonetic` on an unknown field, a comparison, one number in brackets, `ismissing`, an \
         empty or a quoted tag, and `|` after tags.",
        is_refused_only_by_redis,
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
    let query = Query::of(exchange);
    let has_forms = query.expands() || query.words().into_iter().any(is_pattern);
    let has_fraction = query.index_has("0.5") && !query.words().is_empty();
    let is_dis_max = exchange.command.option("SCORER") == Some("DISMAX");
    let has_constant = ["~", "VECTOR_RANGE", "KNN", "ismissing", "$weight"]
        .iter()
        .any(|it| query.text.contains(it));
    let counts_other_field = query.names_text_field() && query.index_has("u");
    let is_unranked = exchange.command.option("DIALECT") == Some("4") && query.words().is_empty();
    let differs = has_forms || has_fraction || has_constant || counts_other_field || is_unranked;
    let is_exact = is_dis_max && !differs;
    if !exchange.command.is("FT.SEARCH") || is_exact {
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
/// provided that both servers find the same documents or show the same ones.
fn keep_common_rows(exchange: &mut Exchange<'_>) {
    let has_same_matches = sorted_ids(exchange.our_ranking) == sorted_ids(exchange.their_ranking);
    if !exchange.command.is("FT.SEARCH")
        || !(has_same_matches || sorted_ids(&exchange.ours) == sorted_ids(&exchange.theirs))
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
        } else if command.is("FT.HYBRID") {
            match row {
                Value::Map(fields) => fields.sort_by_cached_key(|(name, _)| show(name)),
                Value::Array(items) => items.as_chunks_mut().0.sort_by_key(|[name, _]| show(name)),
                _ => {}
            }
        }
    }
}

fn stored_numbers(exchange: &mut Exchange<'_>) {
    if !exchange.command.is("FT.SEARCH") {
        return;
    }
    let read = |value: &Value| text(value).trim_start_matches(['#', '$']).parse::<f64>().ok();
    visit_both("", &mut exchange.ours, &mut exchange.theirs, &mut |name, ours, theirs| {
        let is_numeric = ["sortkey", "n", "m", "xn", "xm"].contains(&name);
        if is_numeric && read(ours).is_some() && read(ours) == read(theirs) {
            *ours = theirs.clone();
        }
    });
}

fn sort_keys(exchange: &mut Exchange<'_>) {
    let command = exchange.command;
    let Some(field) = command.option("SORTBY") else { return };
    let is_sortable = Query::of(exchange).field_has(field, "SORTABLE");
    let is_rewritten = command.has("HIGHLIGHT") || command.has("SUMMARIZE");
    visit_both("", &mut exchange.ours, &mut exchange.theirs, &mut |name, ours, theirs| {
        let has_emoji = text(ours).contains(|letter: char| letter.len_utf16() > 1);
        let may_differ = if is_sortable { has_emoji } else { is_rewritten };
        if name == "sortkey" && may_differ {
            *ours = theirs.clone();
        }
    });
}

fn sortable_paths(exchange: &mut Exchange<'_>) {
    let query = Query::of(exchange);
    if !exchange.command.is("FT.SEARCH") || !query.index_has("JSON") {
        return;
    }
    for row in exchange.both().into_iter().filter_map(rows_mut).flatten() {
        let Some(Value::Map(fields)) = entry_mut(row, "extra_attributes") else { continue };
        fields.retain_mut(|(name, value)| {
            let name = text(name);
            if query.field_has(name.strip_prefix('x').unwrap_or(name), "SORTABLE") {
                *value = first_value(value);
                return *value != Value::Null;
            }
            true
        });
    }
}

/// The first scalar of a JSON array, or else the value itself. Numbers get one spelling.
fn first_value(value: &Value) -> Value {
    let Ok(mut json) = serde_json::from_str::<serde_json::Value>(text(value)) else {
        return value.clone();
    };
    while json.is_array() {
        json = json.get(0).cloned().unwrap_or_default();
    }
    match json {
        serde_json::Value::Null => Value::Null,
        serde_json::Value::String(text) => first_value(&Value::Bulk(text.into_bytes())),
        _ => json.as_f64().map_or_else(|| value.clone(), Value::Double),
    }
}

fn tags_of_the_past(exchange: &mut Exchange<'_>) {
    if !exchange.command.is("FT.TAGVALS") {
        return;
    }
    let query = Query::of(exchange);
    let keeps_case = query.field_has(exchange.command.text(2), "CASESENSITIVE");
    let lists_empty = query.field_has(exchange.command.text(2), "INDEXEMPTY");
    let writes = || exchange.earlier.iter().filter(|it| it.is_write() && !it.is("FT.CREATE"));
    let is_changed = |key: &str| writes().filter(|it| it.text(1) == key).count() > 1;
    let has_past = writes().any(|it| is_changed(it.text(1)));
    let (Value::Array(ours) | Value::Set(ours)) = &mut exchange.ours else { return };
    let (Value::Array(theirs) | Value::Set(theirs)) = &mut exchange.theirs else { return };
    for tag in theirs.iter_mut().filter(|_| !keeps_case) {
        *tag = Value::Bulk(text(tag).to_lowercase().into_bytes());
    }
    theirs.retain(|tag| lists_empty || !text(tag).is_empty());
    theirs.retain(|tag| !has_past || ours.contains(tag));
    theirs.sort_by(|left, right| text(left).cmp(text(right)));
    theirs.dedup();
}

fn counts_odd_document(exchange: &Exchange<'_>) -> bool {
    let query = Query::of(exchange);
    let has_deleted = exchange.earlier.last().is_some_and(|it| it.has("DD"));
    let mut keys = exchange.earlier.iter().map(|it| it.text(1));
    let describes_index = exchange.command.is("FT.TAGVALS") || exchange.command.is("FT.INFO");
    (describes_index || (exchange.command.is("DBSIZE") && has_deleted))
        && keys.any(|key| has_odd_value(&query, &query.written(key)))
}

/// Whether Redis finds a key that was the target of two renames. Nothing else writes such a key.
fn has_renamed_twice(exchange: &Exchange<'_>) -> bool {
    let targets = || exchange.earlier.iter().filter(|it| it.is("RENAME")).map(|it| it.text(2));
    let found = show(exchange.their_ranking);
    targets().any(|key| found.contains(key) && targets().filter(|it| *it == key).count() > 1)
}

fn sorts_by_arrays(exchange: &Exchange<'_>) -> bool {
    let query = Query::of(exchange);
    let Some(name) = exchange.command.option("SORTBY") else { return false };
    let keys = sorted_ids(exchange.our_ranking);
    let array = format!("\"{name}\":[");
    exchange.ours.as_error().is_none()
        && are_explained(exchange)
        && keys.iter().flat_map(|key| query.written(key)).any(|json| json.contains(&array))
}

fn names_unknown_field(exchange: &Exchange<'_>) -> bool {
    let error = text(&exchange.ours);
    let name = error.split_once("Unknown field `").or(error.split_once("requires field '"));
    let name = name.and_then(|(_, rest)| rest.split(['`', '\'']).next());
    name.is_some_and(|name| !Query::of(exchange).has_field(name))
}

fn has_malformed_argument(exchange: &Exchange<'_>) -> bool {
    const FAULTS: [(&str, &str); 7] = [
        ("(", "`(` is not a"),
        ("", "`` is not a"),
        ("", "`(` is not a"),
        ("", "property ``"),
        ("", "Invalid geo string"),
        ("", "quantile must be"),
        ("1.5", "`1.5` is not a count"),
    ];
    let error = text(&exchange.ours);
    let command = exchange.command;
    // The generator spoils a path by cutting off its end.
    let path = error.split_once("Invalid JSONPath `").and_then(|(_, rest)| rest.split('`').next());
    let is_cut = |path: &str| {
        path.is_empty() || path.ends_with('.') || path.contains('[') != path.contains(']')
    };
    path.is_some_and(is_cut)
        || FAULTS.iter().any(|(argument, fault)| command.has(argument) && error.contains(fault))
}

fn is_overlooked_slip(exchange: &Exchange<'_>) -> bool {
    let error = text(&exchange.ours);
    let command = exchange.command;
    let query = command.text(2);
    let is_open = query.matches('{').count() > query.matches('}').count()
        || ['"', '\''].iter().any(|quote| query.matches(*quote).count() % 2 == 1);
    let is_count = command.to_string().contains("LIMIT 0 0");
    let lacks_content =
        is_count || command.has("NOCONTENT") || command.option("RETURN") == Some("0");
    (is_open && error.contains("Syntax error"))
        || (is_count && error.contains("not loaded"))
        || (lacks_content && error.contains("No such property"))
        || (error.contains("blob size") && rows(exchange.their_ranking).is_empty())
}

fn is_refused_only_by_redis(exchange: &Exchange<'_>) -> bool {
    let (None, Some(error)) = (exchange.ours.as_error(), exchange.theirs.as_error()) else {
        return false;
    };
    let query = Query::of(exchange);
    let source = exchange.command.text(2);
    let has_small_shape = query.text.contains("polygon") || query.text.contains("point");
    if error.starts_with("Syntax error") {
        let has_later_field = source.split_once('|').is_some_and(|it| it.1.contains('@'));
        let mut tags = source.split('{').skip(1).filter_map(|it| it.split('}').next());
        let has_later_alternative = source.replace("} |", "}|").contains("}|");
        let has_comparison = source.replace("=>", "").contains(['<', '>', '=']);
        let mut ranges = source.split('[').skip(1).filter_map(|it| it.split(']').next());
        let needs_dialect_2 = has_later_alternative
            || has_comparison
            || ranges.any(|range| !range.contains(' '))
            || tags.clone().any(|tag| tag.contains(['"', '\'']))
            || source.contains("ismissing")
            || source.contains("\"\"");
        return has_later_field
            || (query.is_dialect_1() && needs_dialect_2)
            || tags.any(|tag| tag.replace("\\.", "").contains('.'))
            || query.quotes_stop_word();
    }
    let small_scorer = &exchange.command.option("SCORER").unwrap_or_default().to_lowercase();
    let is_unknown = |name: &str| source.contains(&format!("@{name}")) && !query.has_field(name);
    let lacks_sounds = query.index_has("NOINDEX") || ["t", "u"].into_iter().any(is_unknown);
    error.contains("undefined ordering")
        || (error.contains("unknown geometry type") && has_small_shape)
        || (error.contains("does not support phonetics") && lacks_sounds)
        || error.contains("without WITHSUFFIXTRIE")
        || (error.starts_with("No such parameter") && error.contains([')', '|']))
        || (error.starts_with("No such scorer") && error.ends_with(small_scorer))
        || (error.contains("INDEXEMPTY") && source.contains(['|', '$', '{']))
}

pub(super) fn id(row: &Value) -> &str {
    entry(row, "id").map_or_default(text)
}

fn find<'a>(page: &'a Value, key: &str) -> Option<&'a Value> {
    rows(page).iter().find(|row| id(row) == key)
}

/// The keys of a page, in ascending order.
pub(super) fn sorted_ids(page: &Value) -> Vec<String> {
    let mut ids: Vec<String> = rows(page).iter().map(|row| id(row).to_owned()).collect();
    ids.sort();
    ids
}
