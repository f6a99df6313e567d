//! The `arguments` of `COMMAND DOCS`, from which `redis-cli` makes its help and its hints.
//!
//! The command table has only a line of syntax for each command. `syntax.rs` parses that line, and
//! this file turns the result into Redis's tree of arguments. The tree is simpler than Redis's own:
//! every placeholder has the type `string`, and every keyword is an argument of its own.

use flotilla_resp::encode;

use super::syntax::{Alternatives, Part, is_keyword, parse};

#[derive(Debug)]
struct Argument {
    kind: Kind,
    is_optional: bool,
    is_multiple: bool,
}

#[derive(Debug)]
enum Kind {
    /// A keyword or a placeholder.
    Word(&'static str),
    /// Arguments that come together, in this order.
    Block(Vec<Argument>),
    /// Alternatives.
    OneOf(Vec<Argument>),
}

/// Writes the array of the arguments in a command's syntax.
pub(super) fn write(syntax: &'static str, out: &mut Vec<u8>) {
    let alternatives = parse(syntax);
    match &alternatives[..] {
        [parts] => write_all(&sequence(parts), out),
        _ => write_all(&[one_of(&alternatives)], out),
    }
}

/// The arguments for consecutive parts. Reads from the back, since a repetition may absorb the
/// parts before it.
fn sequence(parts: &[Part]) -> Vec<Argument> {
    let mut arguments = Vec::new();
    let mut rest = parts;
    while let Some((last, before)) = rest.split_last() {
        rest = before;
        arguments.push(match last {
            Part::Word(word) => required(Kind::Word(word)),
            Part::Group(inner) => one_of(inner),
            Part::Optional(inner) => Argument { is_optional: true, ..one_of(inner) },
            // A bare `[...]` has nothing to name.
            Part::Repeated(inner) if inner[0].is_empty() => continue,
            Part::Repeated(inner) => {
                // Redis describes `key [key ...]` as one required argument that may repeat.
                let is_required = inner.len() == 1 && before.ends_with(&inner[0]);
                if is_required {
                    rest = &before[..before.len() - inner[0].len()];
                }
                Argument { is_optional: !is_required, is_multiple: true, ..one_of(inner) }
            }
        });
    }
    arguments.reverse();
    arguments
}

/// The one argument for the content of a pair of brackets.
fn one_of(alternatives: &Alternatives) -> Argument {
    let blocks = alternatives.iter().map(|parts| joined(sequence(parts), Kind::Block));
    joined(blocks.collect(), Kind::OneOf)
}

/// Makes one argument of several. A single argument needs no wrapper.
fn joined(mut arguments: Vec<Argument>, wrap: fn(Vec<Argument>) -> Kind) -> Argument {
    if arguments.len() == 1 { arguments.remove(0) } else { required(wrap(arguments)) }
}

fn required(kind: Kind) -> Argument {
    Argument { kind, is_optional: false, is_multiple: false }
}

fn write_all(arguments: &[Argument], out: &mut Vec<u8>) {
    encode::array_header(out, arguments.len());
    for argument in arguments {
        write_one(argument, out);
    }
}

fn write_one(argument: &Argument, out: &mut Vec<u8>) {
    let (name, type_name) = match argument.kind {
        Kind::Word(word) if is_keyword(word) => (word, "pure-token"),
        Kind::Word(word) => (word, "string"),
        Kind::Block(_) => ("block", "block"),
        Kind::OneOf(_) => ("choice", "oneof"),
    };
    let mut flags = Vec::new();
    flags.extend(argument.is_optional.then_some("optional"));
    flags.extend(argument.is_multiple.then_some("multiple"));

    // The three fields are the name, the type, and the word or the inner arguments.
    encode::map_header(out, 3 + usize::from(!flags.is_empty()));
    for text in ["name", &name.to_ascii_lowercase(), "type", type_name] {
        encode::bulk(out, text);
    }
    match &argument.kind {
        Kind::Word(word) => {
            encode::bulk(out, if is_keyword(word) { "token" } else { "display_text" });
            encode::bulk(out, word);
        }
        Kind::Block(inner) | Kind::OneOf(inner) => {
            encode::bulk(out, "arguments");
            write_all(inner, out);
        }
    }
    if !flags.is_empty() {
        encode::bulk(out, "flags");
        encode::set_header(out, flags.len());
        for flag in flags {
            encode::simple(out, flag);
        }
    }
}
