//! Parses a command's syntax, in the notation of the Redis manual, for `COMMAND DOCS` and for the
//! simulator's generated commands.
//!
//! The texts are constants of the command table, and never a client's input. So the parser reports
//! no errors.
//!
//! | notation | meaning |
//! |---|---|
//! | `KEYWORD`, `placeholder` | one argument |
//! | `[…]` | optional |
//! | `[… ...]` | repeated |
//! | `<…>` | a group |
//! | `A b \| C` | alternatives up to the brackets around them |
//! | `A\|b` | alternatives for one argument |

/// One argument, or a pair of brackets.
#[derive(Debug, PartialEq, Eq)]
pub enum Part {
    /// A keyword or a placeholder.
    Word(&'static str),
    /// Arguments that come once.
    Group(Alternatives),
    /// Arguments that come at most once.
    Optional(Alternatives),
    /// Arguments that come any number of times.
    Repeated(Alternatives),
}

/// Sequences of parts, of which a request has one.
pub type Alternatives = Vec<Vec<Part>>;

/// Parses the `syntax` of a command's row.
pub fn parse(mut text: &'static str) -> Alternatives {
    let (mut alternatives, _) = parse_alternatives(&mut text);
    // In `AND | OR destkey key`, the arguments follow each of the keywords.
    if let [first @ .., last] = alternatives.as_mut_slice()
        && !first.is_empty()
        && first.iter().all(|it| matches!(it[..], [Part::Word(word)] if is_keyword(word)))
    {
        let rest = last.split_off(1);
        return vec![[Part::Group(alternatives)].into_iter().chain(rest).collect()];
    }
    alternatives
}

/// Whether a word stands for itself.
pub fn is_keyword(word: &str) -> bool {
    !word.contains(|letter: char| letter.is_ascii_lowercase())
}

/// Parses up to a closing bracket or the end. Also returns whether the part has an ellipsis.
fn parse_alternatives(text: &mut &'static str) -> (Alternatives, bool) {
    let mut alternatives = Vec::new();
    let mut parts = Vec::new();
    let mut is_repeated = false;
    while let Some(token) = next_token(text) {
        match token {
            "]" | ">" => break,
            "|" => alternatives.push(std::mem::take(&mut parts)),
            "..." => is_repeated = true,
            "<" => parts.push(Part::Group(parse_alternatives(text).0)),
            "[" => parts.push(match parse_alternatives(text) {
                (inner, true) => Part::Repeated(inner),
                (inner, false) => Part::Optional(inner),
            }),
            _ if token.contains('|') => {
                parts.push(Part::Group(token.split('|').map(|it| vec![Part::Word(it)]).collect()));
            }
            _ => parts.push(Part::Word(token)),
        }
    }
    alternatives.push(parts);
    (alternatives, is_repeated)
}

/// Takes the next bracket, or the next word up to a space or a bracket.
fn next_token(text: &mut &'static str) -> Option<&'static str> {
    let rest = text.trim_start();
    let end = rest.find([' ', '[', ']', '<', '>']).map_or(rest.len(), |at| at.max(1));
    let token;
    (token, *text) = rest.split_at(end);
    (end > 0).then_some(token)
}
