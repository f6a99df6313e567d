//! The listed differences in which documents a query finds.
//!
//! A document that only one server finds is a *dispute*. Each rule has a *cause*, which looks at
//! the query, at the document, and at which server has found it. If each dispute has a cause, the
//! disputed rows are dropped and the other rows are compared. A reply is excused only if the
//! disputes may change other rows too, as on a page or in a group.

use flotilla_resp::Value;

use super::query::{Query, is_pattern};
use super::search::{id, sorted_ids};
use super::{Exchange, Rule};
use crate::generate::{ODD_BYTES, ODD_JSON};
use crate::reply::{entry_mut, rows, rows_mut};

/// Declares the rules, each with its cause.
macro_rules! causes {
    ($($cause:ident: $name:literal, $text:literal;)*) => {
        pub(super) const RULES: &[Rule] =
            &[TOTALS, $(Rule::adjusting($name, $text, |exchange| drop_disputes(exchange, $cause))
                .or_excusing(|it| !has_all_rows(it) && explains(it, $cause))),*];
        const CAUSES: &[Cause] = &[$($cause),*];
    };
}

const TOTALS: Rule = Rule::adjusting(
    "totals in dialect 4",
    "The total is exact also without `WITHCOUNT`.",
    totals_in_dialect_4,
);

causes! {
    separators: "separators",
        "A line break separates words, as do spaces and punctuation beyond ASCII. Redis joins the \
         words around them.";
    capitals: "capitals beyond ASCII",
        "`É` equals `é`, and `ς` equals `σ`, in words and tags. RediSearch 2.10 folds only ASCII \
         there, and finds no `ß` by a suffix.";
    odd_values: "odd values",
        "A number may have spaces around it, a geo point needs two numbers, a shape or a vector \
         may stand in an array, and a `SORTABLE` field may have an empty array. In Redis, the \
         reverse holds for each. A `NOINDEX` field may hold any value; Redis checks its type.";
    suffix_tries: "`WITHSUFFIXTRIE`",
        "The option changes no result. With it, Redis misses the words of other fields, and the \
         matches of some wildcards.";
    short_affixes: "affixes of one letter",
        "`a*` finds all words that begin with `a`. In Redis it finds none.";
    signs: "signs of numbers",
        "`-5` finds the word `5`, as a document's `-5` is split. In Redis it finds nothing.";
    wide_characters: "emoji in patterns",
        "An emoji is one character. RediSearch 2.10 keeps only 16 bits of it.";
    spaces_in_tags: "spaces in `CASESENSITIVE` tags",
        "`{New York}` keeps its capitals. Redis folds a tag with an unescaped space.";
    proximity_of_forms: "`SLOP` and other forms",
        "Each form of a word has its own positions. Redis may overlook those of a stem.";
    synonyms_of_numbers: "synonyms of numbers",
        "A number in a query finds its synonyms. In Redis it does not.";
    three_alternatives: "three alternatives before a filter",
        "From dialect 2 on, `a | b | c @tag:{x}` filters only `c`. Redis then filters all three, \
         but not so with two alternatives. A stop word among three alternatives makes Redis lose \
         others, or crash.";
    hidden_stems: "patterns and stems",
        "A suffix, an infix, a wildcard or a fuzzy word finds only words of documents. In Redis it \
         also finds their stems and phonetic codes: `*di` finds `studies`.";
    unstemmed_fields: "`NOSTEM`",
        "In such a field, `running` does not find `run`. In RediSearch 2.10 it does.";
    unexpanded_words: "words under `-` and `KNN`",
        "Stems, sounds and synonyms count there too. In RediSearch 2.10 they don't, so both \
         `shoes` and `-shoes` find `shoe`.";
    quoted_stop_words: "stop words in phrases and parameters",
        "They are dropped, as in documents. In Redis, such a clause finds nothing, or only other \
         forms of the word.";
    sounds_in_fields: "`PHONETIC` in a named field",
        "`@name:jon` finds `John`, as `jon` does. RediSearch 2.10 reads the option of another \
         field if a field that is no text comes first in the schema.";
    negations_in_fields: "negations in a named field",
        "`-@a:red` keeps a document with `red` in another field. Beside a second clause, Redis may \
         lose that document.";
    proximity_of_filters: "`SLOP` and `INORDER` beside other clauses",
        "Only words have positions. In Redis, a word beside a tag, a range, a `-` or a `~` may \
         then find nothing, and a phrase beside `FILTER`, `GEOFILTER` or `INKEYS` may find \
         too little or too much.";
    clauses_after_attributes: "clauses after `$slop`",
        "The attribute applies to its own group. Redis adds the next clause to that group.";
    third_words: "a third word",
        "A number or a parameter is a word like any other. After two words, Redis pairs it with \
         the second, out of reach of `$slop`. In dialect 1, such a number ends the words of a \
         field.";
    proximity_across_texts: "phrases across texts",
        "The words of a phrase or a `SLOP` stand in one text. In Redis, the end of a field is next \
         to the start of the next.";
    proximity_of_equal_words: "a word twice in a phrase",
        "In order, each word of a query needs a word of its own, and without order it does not. \
         In Redis, `\"go go\"` finds a single `go`, and `go go` with `SLOP` does not.";
    precedence_of_patterns: "patterns after `-`, `~` and `@field:`",
        "From dialect 2 on, these take one clause. In RediSearch 2.10 they also take a pattern, a \
         parameter or a number that follows: `-red big*` means `-(red big*)`, but `-red big` does \
         not.";
    alternatives_after_fields: "alternatives after a field in dialect 1",
        "`@a:x | @b:y` and `@tag:{x} | y` find both alternatives. Redis loses the second, or \
         takes it for a tag.";
    legacy_paths: "paths of fields without `$`",
        "In an index of JSON, `name` means `$.name`. In Redis, such a field has no values.";
    filters_without_text_fields: "`INFIELDS` without an indexed text",
        "Tags, ranges and negations still match. In Redis, a query of several clauses then \
         finds nothing.";
}

type Cause = fn(&Query<'_>, &Dispute<'_>) -> bool;

/// A document that only one server finds.
struct Dispute<'a> {
    /// The arguments of the document's writes.
    written: Vec<&'a str>,
    /// Whether only Flotilla finds the document.
    is_ours: bool,
    /// Whether a clause that finds too little in Redis would explain the dispute.
    may_be_missed: bool,
    /// Whether a clause that finds too much in Redis would.
    may_be_added: bool,
    /// Whether the servers agree on the document under `VERBATIM`.
    needs_expansion: bool,
}

impl Dispute<'_> {
    fn has(&self, test: impl Fn(char) -> bool) -> bool {
        self.written.iter().any(|text| text.contains(&test))
    }
}

fn totals_in_dialect_4(exchange: &mut Exchange<'_>) {
    let command = exchange.command;
    if !command.is("FT.SEARCH")
        || command.option("DIALECT") != Some("4")
        || command.has("WITHCOUNT")
    {
        return;
    }
    // The ranking has all rows, and so shows the true total.
    if let Some(total) = entry_mut(&mut exchange.theirs, "total_results") {
        *total = Value::Integer(rows(exchange.their_ranking).len() as i64);
    }
}

/// Drops the disputed rows from both replies, and from their totals.
fn drop_disputes(exchange: &mut Exchange<'_>, cause: Cause) {
    let ours = sorted_ids(&exchange.ours);
    let theirs = sorted_ids(&exchange.theirs);
    if ours == theirs || !has_all_rows(exchange) || !explains(exchange, cause) {
        return;
    }
    let is_common = |key: &str| [&ours, &theirs].iter().all(|keys| keys.iter().any(|it| it == key));
    for reply in exchange.both() {
        let Some(rows) = rows_mut(reply) else { continue };
        let dropped = rows.extract_if(.., |row| !is_common(id(row))).count();
        if let Some(Value::Integer(total)) = entry_mut(reply, "total_results") {
            *total -= dropped as i64;
        }
    }
}

/// Whether both replies show all their matches, in rows that the causes of disputes don't change.
fn has_all_rows(exchange: &Exchange<'_>) -> bool {
    let command = exchange.command;
    let shows_words = ["HIGHLIGHT", "SUMMARIZE", "DISMAX"].iter().any(|it| command.has(it));
    command.is("FT.SEARCH")
        && !shows_words
        && rows(&exchange.ours).len() == rows(exchange.our_ranking).len()
        && rows(&exchange.theirs).len() == rows(exchange.their_ranking).len()
}

/// Whether both servers find the same documents, but for disputes that have causes.
pub(super) fn are_explained(exchange: &Exchange<'_>) -> bool {
    sorted_ids(exchange.our_ranking) == sorted_ids(exchange.their_ranking)
        || CAUSES.iter().any(|cause| explains(exchange, *cause))
}

/// Whether `cause` explains a dispute, and the other disputes have causes too.
fn explains(exchange: &Exchange<'_>, cause: Cause) -> bool {
    // An error is no dispute, unless a disputed row fails an expression.
    let is_refusal = |error: &str| !error.contains("Could not convert");
    if [&exchange.ours, &exchange.theirs].iter().any(|it| it.as_error().is_some_and(is_refusal)) {
        return false;
    }
    let ours = sorted_ids(exchange.our_ranking);
    let theirs = sorted_ids(exchange.their_ranking);
    if ours == theirs {
        return false;
    }
    let query = Query::of(exchange);
    let [our_verbatim, their_verbatim] = exchange.verbatim_rankings.map(sorted_ids);
    let mut disputes = Vec::new();
    for key in ours.iter().chain(&theirs).filter(|key| ours.contains(key) != theirs.contains(key)) {
        disputes.push(Dispute {
            written: query.written(key),
            is_ours: ours.contains(key),
            may_be_missed: ours.contains(key) || query.has_negation(),
            may_be_added: theirs.contains(key) || query.has_negation(),
            needs_expansion: our_verbatim.contains(key) == their_verbatim.contains(key),
        });
    }
    let has_cause = |dispute: &Dispute<'_>| CAUSES.iter().any(|cause| cause(&query, dispute));
    // Among the nearest, a disputed document displaces another one.
    disputes.iter().any(|dispute| cause(&query, dispute))
        && (query.has_knn() || disputes.iter().all(has_cause))
}

fn separators(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let has_separator = dispute.has(|c| ['\n', '\u{a0}', '’'].contains(&c))
        || dispute.written.iter().any(|json| json.contains("\\n"));
    has_separator && !query.words().is_empty()
}

fn capitals(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let is_capital = |c: char| !c.is_ascii() && c.is_uppercase();
    let in_query = |c: char| query.text.contains(c) || query.text.contains(small(c));
    let in_document = |c: char| dispute.has(|other| small(other) == small(c));
    let has_capital = |c: char| is_capital(c) || dispute.has(|it| is_capital(it) && small(it) == c);
    // A stem or a fuzzy word may lack the letter.
    let may_change = dispute.needs_expansion || query.text.contains('%');
    query.text.contains(|c| is_capital(c) && (may_change || in_document(c)))
        || dispute.has(|c| is_capital(c) && (in_query(c) || (may_change && !query.text.is_ascii())))
        || (dispute.needs_expansion && query.has_synonym(|word| word.contains(has_capital)))
        || (query.text.contains(['ς', 'σ', 'ß']) && query.text.contains(['*', '%']))
}

fn small(letter: char) -> char {
    letter.to_lowercase().next().unwrap_or(letter)
}

fn odd_values(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    has_odd_value(query, &dispute.written)
}

/// Whether only one server may index a document with these [writes](Query::written).
pub(super) fn has_odd_value(query: &Query<'_>, written: &[&str]) -> bool {
    let is_odd = |value: &&str| {
        let has_empty_array = value.contains(":[]") || value.contains(":[null]");
        // The field `s` holds the shapes, and the generator nests only this vector.
        let is_in_array = value.contains("\"s\":[") || value.contains("[[1,2,3]]");
        [" ", " 5", "5 "].contains(value)
            || is_in_array
            || (has_empty_array && query.index_has("SORTABLE"))
    };
    let has_unchecked_value = |name: &str| {
        let is_in_json =
            |text: &&str| ODD_JSON.iter().any(|odd| text.contains(&format!("\"{name}\":{odd}")));
        let is_in_hash = |pair: &[&str]| pair[0] == name && ODD_BYTES.contains(&pair[1]);
        query.field_has(name, "NOINDEX")
            && (written.iter().any(is_in_json) || written.windows(2).any(is_in_hash))
    };
    written.iter().any(is_odd)
        || ["t", "g", "n", "u", "h", "m", "p"].into_iter().any(has_unchecked_value)
}

fn suffix_tries(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let has_suffix = query.words().into_iter().any(|word| word.starts_with('*'));
    let needs_trie = has_suffix || query.text.contains("w'");
    dispute.may_be_missed && needs_trie && query.index_has("WITHSUFFIXTRIE")
}

fn short_affixes(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let is_short = |word: &str| word.contains('*') && word.trim_matches('*').chars().count() == 1;
    dispute.may_be_missed && query.words().into_iter().any(is_short)
}

fn signs(query: &Query<'_>, _: &Dispute<'_>) -> bool {
    query.outline.split('-').skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

fn wide_characters(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let is_wide = |c: char| c.len_utf16() > 1;
    query.words().into_iter().any(is_pattern)
        && (query.text.contains(is_wide) || dispute.has(is_wide))
}

fn spaces_in_tags(query: &Query<'_>, _: &Dispute<'_>) -> bool {
    query.text.contains("New York") && query.index_has("CASESENSITIVE")
}

fn proximity_of_forms(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    dispute.may_be_missed && dispute.needs_expansion && query.has_proximity()
}

fn synonyms_of_numbers(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let words = query.words();
    let is_queried_number = |word: &str| word.parse::<u32>().is_ok() && words.contains(&word);
    dispute.needs_expansion && query.has_synonym(is_queried_number)
}

fn three_alternatives(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let after_second_bar = query.outline.splitn(3, '|').nth(2).unwrap_or_default();
    let has_stop_word = !after_second_bar.is_empty() && query.has_stop_word();
    dispute.may_be_missed
        && !query.is_dialect_1()
        && (after_second_bar.contains(['{', '[']) || has_stop_word)
}

fn hidden_stems(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let is_prefix = |word: &str| !is_pattern(word.strip_suffix('*').unwrap_or(word));
    dispute.may_be_added && !query.words().into_iter().all(is_prefix)
}

fn unstemmed_fields(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    dispute.may_be_added && dispute.needs_expansion && query.index_has("NOSTEM")
}

fn unexpanded_words(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    dispute.may_be_missed && dispute.needs_expansion && (query.has_negation() || query.has_knn())
}

fn quoted_stop_words(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let may_find = dispute.needs_expansion || query.outline.contains('~');
    (dispute.may_be_missed || may_find) && query.quotes_stop_word()
}

fn sounds_in_fields(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let is_phonetic = query.names_text_field() && query.index_has("PHONETIC");
    dispute.may_be_missed && dispute.needs_expansion && is_phonetic
}

fn negations_in_fields(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let has_clauses = query.outline.contains([' ', ',', '.']) || query.has_filter_option();
    let has_two_texts = query.index_has("u") && query.names_text_field();
    dispute.is_ours && query.has_negation() && has_two_texts && (has_clauses || query.has_knn())
}

fn proximity_of_filters(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let has_filter = query.outline.contains(['{', '[', '-', '~']);
    let has_option = query.has_filter_option();
    let has_phrase = query.text.contains('"') || query.text.contains("$slop");
    let is_mixed = query.has_proximity_option() && (has_filter || has_option);
    (dispute.may_be_missed && is_mixed) || (has_phrase && has_option)
}

fn clauses_after_attributes(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let mut rests = query.text.split("$slop").skip(1).filter_map(|it| it.split_once('}'));
    dispute.may_be_missed && rests.any(|(_, after)| after.trim_start_matches(')').starts_with(' '))
}

fn third_words(query: &Query<'_>, _: &Dispute<'_>) -> bool {
    let has_number = query.words().iter().skip(2).any(|word| word.starts_with(char::is_numeric));
    if query.is_dialect_1() {
        return has_number && query.outline.contains(['@', '|']);
    }
    let has_parameter = query.words().len() > 2 && query.has_later_parameter();
    query.has_proximity() && (has_number || has_parameter)
}

fn proximity_across_texts(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let is_second_text = |it: &&str| *it == "u" || it.contains("\"u\":") || it.contains("\"t\":[");
    dispute.may_be_added && query.has_proximity() && dispute.written.iter().any(is_second_text)
}

fn proximity_of_equal_words(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    // Words that begin alike, but for accents, may have one stem. A pattern may find any word.
    let letters = if dispute.needs_expansion { 1 } else { 3 };
    let start = |word: &str| word.replace('ά', "α").chars().take(letters).collect::<String>();
    let has_other_words = query.index_has("PHONETIC") || query.has_synonym(|_| true);
    let may_meet = |a: &str, b: &str| {
        start(a) == start(b)
            || is_pattern(a)
            || is_pattern(b)
            || (dispute.needs_expansion && has_other_words)
    };
    let words = query.words();
    let has_twin = |at: usize| words[..at].iter().any(|earlier| may_meet(earlier, words[at]));
    query.has_proximity() && (0..words.len()).any(has_twin)
}

fn precedence_of_patterns(query: &Query<'_>, _: &Dispute<'_>) -> bool {
    let Some(start) = query.outline.find(['-', '~', '@']) else { return false };
    let is_taken = |clause: &str| is_pattern(clause) || clause.starts_with(char::is_numeric);
    let mut later = query.outline[start..].split([' ', ',', '.']).skip(1);
    !query.is_dialect_1() && (query.has_later_parameter() || later.any(is_taken))
}

fn alternatives_after_fields(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let has_bar = query.outline.split_once('@').is_some_and(|(_, after)| after.contains('|'));
    (dispute.may_be_missed || query.text.contains('}')) && query.is_dialect_1() && has_bar
}

fn legacy_paths(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    dispute.may_be_missed && query.has_legacy_path()
}

fn filters_without_text_fields(query: &Query<'_>, dispute: &Dispute<'_>) -> bool {
    let Some(names) = query.command.list_of("INFIELDS") else { return false };
    let has_clauses = query.outline.contains([' ', ',', '.']) || query.has_filter_option();
    let has_no_words = |name| !query.has_field(name) || query.field_has(name, "NOINDEX");
    dispute.may_be_missed && has_clauses && names.into_iter().all(has_no_words)
}
