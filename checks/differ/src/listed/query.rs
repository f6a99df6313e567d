//! Reads just enough of a query and its index to tell which listed differences can apply.

use super::Exchange;
use crate::Command;

/// The generator's stop words: some of the default list, and those of its own lists.
const STOP_WORDS: [&str; 6] = ["the", "a", "of", "and", "is", "not"];
/// The words of `FT.CREATE` that give a field's type.
const TYPES: [&str; 6] = ["TEXT", "TAG", "NUMERIC", "GEO", "GEOSHAPE", "VECTOR"];

/// The query of a search or an aggregation.
pub(super) struct Query<'a> {
    pub(super) command: &'a Command,
    earlier: &'a [Command],
    /// The query with its parameters filled in, but for binary ones.
    pub(super) text: String,
    /// The same in small letters, without the insides of braces and brackets and without the
    /// names of fields. So all its words are searched in text fields.
    pub(super) outline: String,
}

impl<'a> Query<'a> {
    pub(super) fn of(exchange: &Exchange<'a>) -> Self {
        let command = exchange.command;
        let mut text = command.text(2).to_owned();
        // The highest number comes first, since `$p1` is the start of `$p10`.
        for name in (0..command.args.len() / 2).rev().map(|number| format!("p{number}")) {
            if let Some(value) = command.option(&name) {
                text = text.replace(&format!("${name}"), value);
            }
        }
        Self { command, earlier: exchange.earlier, outline: outline(&text), text }
    }

    pub(super) fn is_dialect_1(&self) -> bool {
        self.command.option("DIALECT").is_none_or(|dialect| dialect == "1")
    }

    /// The words, each with the signs that make it a pattern.
    pub(super) fn words(&self) -> Vec<&str> {
        let is_separator = |c: char| !(c.is_alphanumeric() || !c.is_ascii() || "_*%'?".contains(c));
        self.outline.split(is_separator).filter(|word| !["", "*"].contains(word)).collect()
    }

    /// Whether a word also finds its other forms.
    pub(super) fn expands(&self) -> bool {
        !self.command.has("VERBATIM") && self.words().into_iter().any(|word| !is_pattern(word))
    }

    pub(super) fn has_negation(&self) -> bool {
        self.outline.contains('-')
    }

    pub(super) fn has_knn(&self) -> bool {
        self.text.contains("[KNN")
    }

    /// Whether the query or `INFIELDS` may keep words to some text fields.
    pub(super) fn names_text_field(&self) -> bool {
        self.text.contains("@t") || self.text.contains("@u") || self.command.has("INFIELDS")
    }

    /// Whether an option of the command adds a clause to the query.
    pub(super) fn has_filter_option(&self) -> bool {
        ["FILTER", "GEOFILTER", "INKEYS"].iter().any(|it| self.command.has(it))
    }

    /// Whether a parameter follows another clause.
    pub(super) fn has_later_parameter(&self) -> bool {
        [" $p", ",$p", ".$p"].iter().any(|it| self.command.text(2).contains(it))
    }

    /// Whether `FT.CREATE` names this field. A later `FT.ALTER` may have failed.
    pub(super) fn has_field(&self, name: &str) -> bool {
        let create = self.earlier.iter().filter(|command| command.is("FT.CREATE"));
        let words: Vec<&str> = create.flat_map(texts).collect();
        words.windows(2).any(|pair| pair[0] == name && TYPES.contains(&pair[1]))
    }

    /// Whether the path of a field in an index of JSON does not begin with `$`.
    pub(super) fn has_legacy_path(&self) -> bool {
        let is_legacy = |words: &[&str]| {
            words[0] != "AS" && !words[1].starts_with('$') && TYPES.contains(&words[2])
        };
        self.index_has("JSON") && self.definition().windows(3).any(is_legacy)
    }

    /// Whether an option of the command limits the positions of all words.
    pub(super) fn has_proximity_option(&self) -> bool {
        self.command.has("SLOP") || self.command.has("INORDER")
    }

    /// Whether the positions of several words count.
    pub(super) fn has_proximity(&self) -> bool {
        let is_limited = self.has_proximity_option()
            || self.text.contains("$slop")
            || self.phrases().any(|phrase| phrase.contains(' '));
        is_limited && self.words().len() > 1
    }

    pub(super) fn has_stop_word(&self) -> bool {
        self.words().into_iter().any(|word| self.is_stop_word(word))
    }

    /// Whether a phrase or a parameter has a stop word.
    pub(super) fn quotes_stop_word(&self) -> bool {
        let is_parameter = self.command.position("PARAMS").is_some_and(|start| {
            (start..self.command.args.len()).any(|at| self.is_stop_word(self.command.text(at)))
        });
        is_parameter || self.phrases().flat_map(|it| it.split(' ')).any(|it| self.is_stop_word(it))
    }

    /// Whether the definition of the index has this word.
    pub(super) fn index_has(&self, word: &str) -> bool {
        self.definition().contains(&word)
    }

    /// Whether the index has a synonym that passes a test.
    pub(super) fn has_synonym(&self, test: impl Fn(&str) -> bool) -> bool {
        self.earlier.iter().filter(|it| it.is("FT.SYNUPDATE")).flat_map(texts).any(test)
    }

    /// Whether a field has this option.
    pub(super) fn field_has(&self, name: &str, option: &str) -> bool {
        let definition = self.definition();
        let is_start = |pair: &[&str]| pair[0] == name && TYPES.contains(&pair[1]);
        let Some(start) = definition.windows(2).position(is_start) else { return false };
        let mut options = definition[start + 2..].iter().take_while(|word| !TYPES.contains(word));
        options.any(|word| *word == option)
    }

    /// The arguments of all writes that have given this key its content.
    pub(super) fn written(&self, key: &str) -> Vec<&'a str> {
        let mut keys = vec![key];
        let mut arguments = Vec::new();
        for command in self.earlier.iter().rev().filter(|command| command.is_write()) {
            if command.is("RENAME") && keys.contains(&command.text(2)) {
                keys.push(command.text(1));
            } else if keys.contains(&command.text(1)) {
                arguments.extend(texts(command));
            }
        }
        arguments
    }

    fn phrases(&self) -> impl Iterator<Item = &str> {
        self.outline.split('"').skip(1).step_by(2)
    }

    fn is_stop_word(&self, word: &str) -> bool {
        let definition = self.definition();
        let is_word = |other: &&str| other.eq_ignore_ascii_case(word);
        match definition.iter().position(|word| *word == "STOPWORDS") {
            Some(at) => definition[at..].iter().take_while(|it| **it != "SCHEMA").any(is_word),
            None => STOP_WORDS.iter().any(is_word),
        }
    }

    fn definition(&self) -> Vec<&'a str> {
        let defines = |command: &&Command| command.is("FT.CREATE") || command.is("FT.ALTER");
        self.earlier.iter().filter(defines).flat_map(texts).collect()
    }
}

/// Whether a word of [`Query::words`] is an affix, a wildcard or a fuzzy word.
pub(super) fn is_pattern(word: &str) -> bool {
    word.contains(['*', '%', '\''])
}

fn texts(command: &Command) -> impl Iterator<Item = &str> {
    (0..command.args.len()).map(|position| command.text(position))
}

/// Whether an operator follows the name with which `clause` begins.
fn is_comparison(clause: &str) -> bool {
    clause[1..].trim_start_matches(char::is_alphabetic).starts_with(['<', '=', '>', '!'])
}

/// See [`Query::outline`]. A comparison becomes an empty range, and `ismissing` an empty tag.
fn outline(query: &str) -> String {
    let query = query.to_lowercase().replace("ismissing", "{}").replace("\\-", "_");
    let mut outline = String::new();
    let mut rest = query.as_str();
    while let Some(start) = rest.find(['{', '[', '@']) {
        let (before, from) = rest.split_at(start);
        outline += before;
        let end = match &from[..1] {
            "{" => from.find('}'),
            "[" => from.find(']'),
            _ if is_comparison(from) => from.find([')', ' ', '|']),
            _ => from.find([':', ')', ' ']),
        };
        let (inside, after) = from.split_at(end.unwrap_or(from.len()));
        let is_attribute = before.ends_with("=>");
        if inside.starts_with('@') && inside.contains(['<', '=', '>']) {
            outline += if inside.contains('!') { "-[]" } else { "[]" };
        } else if !is_attribute {
            outline += &from[..1];
        }
        rest = after;
    }
    outline + rest
}
