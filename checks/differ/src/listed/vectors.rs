//! The listed differences of vector queries.

use flotilla_resp::Value;

use super::{Exchange, Rule};
use crate::reply::{entry, number, rows, show, text, visit_both};

/// The error of a distance that was summed in 32-bit floats, in another order.
const DISTANCE_ERROR_MAX: f64 = 1e-5;
/// The error of a cosine of two unit vectors whose elements were rounded to eight bits.
const HALF_COSINE_ERROR_MAX: f64 = 1.0 / 128.0;

pub(super) const RULES: &[Rule] = &[
    Rule::adjusting(
        "digits of distances",
        "The distance of two vectors may differ from the sixth digit on. In Redis, those digits \
         depend on the processor.",
        |exchange| equate_distances(exchange, DISTANCE_ERROR_MAX),
    ),
    Rule::adjusting(
        "cosines of half floats",
        "`COSINE` of `FLOAT16` and `BFLOAT16` has the precision of `FLOAT32`. Redis rounds both \
         unit vectors to 16 bits, which changes a distance by up to 0.008.",
        cosines_of_half_floats,
    ),
    Rule::excusing(
        "hints of vector queries",
        "Every vector query accepts `EF_RUNTIME`, `EPSILON`, `HYBRID_POLICY` and `BATCH_SIZE`, \
         and is exact. Redis refuses a hint that its algorithm has no use for.",
        |exchange| {
            exchange.ours.as_error().is_none()
                && text(&exchange.theirs).contains("Error parsing vector similarity parameters")
        },
    ),
    Rule::excusing(
        "filters without parentheses",
        "`KNN` applies to the whole query before it. Redis refuses a filter of several clauses \
         that lacks parentheses.",
        |exchange| {
            exchange.ours.as_error().is_none() && text(&exchange.theirs).ends_with("near >[")
        },
    ),
    Rule::excusing(
        "negated ranges",
        "A negated `VECTOR_RANGE` excludes all documents within its radius. Redis keeps some.",
        keeps_negated_match,
    ),
    Rule::excusing(
        "distances beside a negation",
        "Each match of a `VECTOR_RANGE` has its distance. Beside a negation, Redis may lose one.",
        loses_distance,
    ),
    Rule::excusing(
        "ranges before `KNN`",
        "`KNN` chooses among all matches of a `VECTOR_RANGE`. Redis may lose one, unless the \
         query has `HYBRID_POLICY ADHOC_BF`.",
        filters_batches_by_range,
    ),
    Rule::excusing(
        "vectors without a distance",
        "A vector with NaN or infinity fails its query, and in a document is never a neighbour. A \
         zero vector has the cosine 0. Redis ranks by distances that are NaN or infinite.",
        |exchange| text(&exchange.ours).contains("NaN, infinite or too large"),
    ),
];

fn cosines_of_half_floats(exchange: &mut Exchange<'_>) {
    let Some(create) = exchange.earlier.first() else { return };
    let query = exchange.command.text(2);
    let words: Vec<&str> = (0..create.args.len()).map(|position| create.text(position)).collect();
    let fields: Vec<&[&str]> = words.split(|word| *word == "VECTOR").collect();
    // A field's name ends the words before its `VECTOR`, and its options begin those after.
    let compares_half_cosines = fields.windows(2).any(|pair| {
        let is_queried = pair[0].last().is_some_and(|name| query.contains(&format!("@{name}")));
        let is_half = pair[1].iter().any(|word| word.ends_with("FLOAT16"));
        is_queried && is_half && pair[1].contains(&"COSINE")
    });
    if compares_half_cosines {
        equate_distances(exchange, HALF_COSINE_ERROR_MAX);
    }
}

fn keeps_negated_match(exchange: &Exchange<'_>) -> bool {
    let mut negated = exchange.command.text(2).split("-(@").skip(1);
    let count = |reply: &Value| {
        let total = entry(reply, "total_results").and_then(number).unwrap_or_default();
        (total as usize).max(rows(reply).len())
    };
    negated.any(|clause| clause.get(1..).is_some_and(|it| it.starts_with(":[VECTOR_RANGE")))
        && exchange.ours.as_error().is_none()
        && count(&exchange.theirs) > count(&exchange.ours)
}

fn loses_distance(exchange: &Exchange<'_>) -> bool {
    let query = exchange.command.text(2);
    let distances = |reply: &Value| show(reply).matches("dist_range").count();
    query.contains("(-")
        && query.contains("dist_range")
        && exchange.ours.as_error().is_none()
        && (text(&exchange.theirs).starts_with("dist_range: has no value")
            || distances(&exchange.theirs) < distances(&exchange.ours))
}

fn filters_batches_by_range(exchange: &Exchange<'_>) -> bool {
    let query = exchange.command.text(2);
    let may_use_batches = !query.contains("ADHOC_BF") && !exchange.command.has("ADHOC_BF");
    let both_answer = exchange.ours.as_error().is_none() && exchange.theirs.as_error().is_none();
    query.contains("VECTOR_RANGE") && query.contains("[KNN") && may_use_batches && both_answer
}

/// Gives our reply the reference's distances, where both differ by at most `error_max`.
fn equate_distances(exchange: &mut Exchange<'_>, error_max: f64) {
    let is_sorted_by_distance = exchange.command.option("SORTBY").is_some_and(is_distance);
    visit_both("", &mut exchange.ours, &mut exchange.theirs, &mut |name, ours, theirs| {
        let read = |value: &Value| number(value).or(text(value).trim_matches('#').parse().ok());
        if (is_distance(name) || (name == "sortkey" && is_sorted_by_distance))
            && let (Some(our), Some(their)) = (read(ours), read(theirs))
            && (our - their).abs() <= error_max * their.abs().max(1.0)
        {
            *ours = theirs.clone();
        }
    });
}

/// Whether the generators use this name for a distance, or for a number derived from one.
pub(super) fn is_distance(name: &str) -> bool {
    name.starts_with("dist") || (name.starts_with("__") && name.ends_with("_score"))
}
