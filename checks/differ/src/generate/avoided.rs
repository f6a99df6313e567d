//! Commands that the generators leave out, because they crash RedisJSON 2.8 or RediSearch 2.10.

use crate::Command;

/// The stop words of all the generator's indexes.
const STOP_WORDS: [&str; 9] = ["the", "a", "of", "and", "is", "not", "red", "warm", "und"];

/// Whether a case must not contain this command. `first` is the case's first command.
pub(super) fn is_avoided(command: &Command, first: &Command) -> bool {
    replaces_nested_matches(command)
        || highlights_without_words(command, first)
        || uses_optimizer(command)
        || has_stop_word_among_alternatives(command)
}

/// A write that changes a container, and then a match inside that container.
fn replaces_nested_matches(command: &Command) -> bool {
    let replaces = ["JSON.SET", "JSON.MSET", "JSON.MERGE"].iter().any(|name| command.is(name));
    let shortens =
        ["JSON.ARRPOP", "JSON.ARRTRIM", "JSON.CLEAR"].iter().any(|name| command.is(name));
    let path = command.text(2);
    let shortens_nested = shortens && path.contains(['*', '[']);
    let sets_array = replaces && command.text(3).contains('[');
    path.contains("..") && (shortens_nested || sets_array || command.is("JSON.ARRINSERT"))
}

/// Highlights in JSON documents, or in matches of a vector or a shape.
fn highlights_without_words(command: &Command, create: &Command) -> bool {
    let query = command.text(2);
    (command.has("HIGHLIGHT") || command.has("SUMMARIZE"))
        && (create.has("JSON") || query.contains("@v") || query.contains("@s"))
}

/// Dialect 4 has an optimizer for sorts and cursors, which `WITHCOUNT` turns off in a search.
fn uses_optimizer(command: &Command) -> bool {
    command.option("DIALECT") == Some("4")
        && (command.has("WITHCURSOR") || (command.has("SORTBY") && !command.has("WITHCOUNT")))
}

/// From dialect 2 on, a stop word before a `|` in a query with three alternatives.
fn has_stop_word_among_alternatives(command: &Command) -> bool {
    let query = command.text(2).to_lowercase();
    let ends_with_stop_word = |before_bar: &str| {
        let last = before_bar.trim_end_matches([' ', ')']).rsplit([' ', '(', ':', '-', '~']).next();
        last.is_some_and(|word| STOP_WORDS.contains(&word))
    };
    command.name().starts_with("FT.")
        && command.option("DIALECT").is_some_and(|dialect| dialect != "1")
        && query.matches('|').count() > 1
        && query.rsplit('|').skip(1).any(ends_with_stop_word)
}
