//! The listed differences of all commands.

use flotilla_resp::Value;

use super::{Exchange, Rule};
use crate::reply::{text, visit};

/// Libraries look for these phrases, in lower case, in errors.
const KNOWN_PHRASES: [&str; 4] =
    ["unknown index name", "no such index", "index already exists", "alias does not exist"];

pub(super) const RULES: &[Rule] = &[
    Rule::adjusting(
        "words of errors",
        "An error may have other words, except for the phrases that libraries look for, such as \
         `no such index` and `Index already exists`.",
        words_of_errors,
    ),
    Rule::adjusting(
        "simple strings",
        "A name or a text may be a bulk string where Redis sends a simple string, or the reverse.",
        simple_strings,
    ),
];

fn words_of_errors(exchange: &mut Exchange<'_>) {
    if exchange.ours.as_error().is_none() || exchange.theirs.as_error().is_none() {
        return;
    }
    let ours = text(&exchange.ours).to_lowercase();
    let theirs = text(&exchange.theirs).to_lowercase();
    if KNOWN_PHRASES.iter().all(|phrase| ours.contains(phrase) || !theirs.contains(phrase)) {
        exchange.ours = exchange.theirs.clone();
    }
}

fn simple_strings(exchange: &mut Exchange<'_>) {
    for reply in exchange.both() {
        // Clients do tell the status `OK` from a string.
        if text(reply) == "OK" {
            continue;
        }
        visit(reply, &mut |value| {
            if let Value::Simple(text) = value {
                *value = Value::Bulk(text.clone().into_bytes());
            }
        });
    }
}
