//! The listed differences of `HIGHLIGHT` and `SUMMARIZE`.

use flotilla_resp::Value;

use super::query::{Query, is_pattern};
use super::search::id;
use super::{Exchange, Rule};
use crate::reply::{entry_mut, rows_mut, text, visit_both};

/// The default tags, and those that the generator asks for.
const TAGS: [&str; 4] = ["<b>", "</b>", "[", "]"];
/// The names under which the generator returns texts.
const TEXTS: [&str; 4] = ["t", "u", "xt", "xu"];

pub(super) const RULES: &[Rule] = &[
    Rule::adjusting(
        "marked words",
        "All words that a clause finds are marked. Redis marks only one word of a pattern, and \
         also words outside a clause's field, or the next word in a `PHONETIC` field. The \
         differences of matches apply to marks too.",
        marked_words,
    ),
    Rule::adjusting(
        "choice of fragments",
        "The fragments with the most distinct words of the query win, and no cut splits a \
         character or a sorted number. Redis prefers the words that are rare in its shard.",
        choice_of_fragments,
    ),
    Rule::adjusting(
        "marks after an empty text",
        "An empty text changes no marks in another field. Redis then marks the wrong words.",
        marks_after_empty_text,
    ),
    Rule::excusing(
        "unknown names beside highlights",
        "`RETURN` may name a property that the index lacks. Redis then refuses to highlight.",
        |exchange| {
            exchange.ours.as_error().is_none()
                && text(&exchange.theirs).ends_with("is not in schema")
        },
    ),
];

fn marked_words(exchange: &mut Exchange<'_>) {
    let has_other_words = finds_other_words(&Query::of(exchange));
    visit_both("", &mut exchange.ours, &mut exchange.theirs, &mut |name, ours, theirs| {
        let may_differ = has_other_words || is_split_otherwise(ours);
        if TEXTS.contains(&name) && may_differ && unmarked(ours) == unmarked(theirs) {
            *ours = theirs.clone();
        }
    });
}

fn choice_of_fragments(exchange: &mut Exchange<'_>) {
    if !exchange.command.has("SUMMARIZE") {
        return;
    }
    // A summary hides a line break, which joins words in Redis.
    drop_texts(exchange, &TEXTS, |written| written.iter().any(|text| text.contains('\n')));
    let command = exchange.command;
    let query = Query::of(exchange);
    let has_choice = query.words().len() > 1 || finds_other_words(&query);
    visit_both("", &mut exchange.ours, &mut exchange.theirs, &mut |name, ours, theirs| {
        let is_vector = name == "v" || name == "xv";
        let is_sort_value = command.option("SORTBY") == Some(name.trim_start_matches('x'));
        if is_vector
            || is_split_otherwise(ours)
            || (has_choice && TEXTS.contains(&name))
            || (is_sort_value && text(ours).starts_with(text(theirs)))
        {
            *ours = theirs.clone();
        }
    });
}

fn marks_after_empty_text(exchange: &mut Exchange<'_>) {
    drop_texts(exchange, &["u", "xu"], |written| written.windows(2).any(|it| it == ["t", ""]));
}

/// Removes these fields from the rows of the documents whose writes pass a test.
fn drop_texts(exchange: &mut Exchange<'_>, names: &[&str], test: fn(&[&str]) -> bool) {
    let query = Query::of(exchange);
    for row in exchange.both().into_iter().filter_map(rows_mut).flatten() {
        if test(&query.written(id(row)))
            && let Some(Value::Map(fields)) = entry_mut(row, "extra_attributes")
        {
            fields.retain(|(name, _)| !names.contains(&text(name)));
        }
    }
}

/// Whether a listed difference lets Redis find other words of a text.
fn finds_other_words(query: &Query<'_>) -> bool {
    let expands_otherwise =
        query.index_has("NOSTEM") || query.index_has("PHONETIC") || query.outline.contains('~');
    let has_other_field = query.names_text_field() && query.index_has("u");
    query.words().into_iter().any(is_pattern)
        || has_other_field
        || (query.expands() && expands_otherwise)
}

/// Whether Redis may split or fold a text in another way.
fn is_split_otherwise(value: &Value) -> bool {
    text(value).contains(|c: char| c == '\n' || !c.is_ascii())
}

fn unmarked(value: &Value) -> String {
    TAGS.iter().fold(text(value).to_owned(), |plain, tag| plain.replace(*tag, ""))
}
