//! Reads the types of Redis 8.10 and later, and of Valkey 9.2 and later.
//!
//! Only files have these types. `RESTORE` must go on refusing them, since logs replay as they ran.
//! A record has no length, so one type without a reader would block a whole file. Hence a type that
//! a cluster lacks is parsed too, and becomes an [`Omission`].
//!
//! A *template* is a list of field names that several hashes share (redis#15364).
//!
//! | type | server | value | layout |
//! |---|---|---|---|
//! | 29, 31 | Redis | hash | the names, and then the values: in a listpack after an id, or as strings |
//! | 30, 32 | Redis | hash | the id of a template and the values: in one listpack, or a length and strings |
//! | 33 | Redis | roaring bitmap | a length and a string |
//! | 34 | Redis | set with expiring members | a time and a listpack |
//! | 35 | Redis | the same | a time, a count, and pairs of a length and a string |
//! | 36 | Redis | rate limiter | a length |
//! | 23 | Valkey | path hash | a count, and pairs of a path and a hash |
//! | 24 | Valkey | set with expiring members | a count, and pairs of a string and a time |

use std::collections::BTreeMap;

use crate::compact::Encoding;
use crate::value::{Parser, Sink, number};
use crate::{Dialect, Kind, Omission, Piece, Problem};

const EXPIRING_SET: &str = "set with expiring members";
const BAD_TEMPLATE: Problem = Problem::Damaged("hash template");

/// The field names of a hash.
type Names = Vec<Vec<u8>>;

/// The templates of a file, by their ids. They precede the keys.
#[derive(Default)]
pub(crate) struct Templates(BTreeMap<u64, Names>);

/// The kind of a value, if it has one of this module's types.
pub(crate) fn kind_of(code: u8, dialect: Dialect) -> Option<Kind> {
    match (code, dialect) {
        (29..=32, Dialect::Redis) => Some(Kind::Hash),
        (33..=36, Dialect::Redis) | (23 | 24, Dialect::Valkey) => Some(Kind::Other),
        _ => None,
    }
}

impl Templates {
    /// Reads the record of one template.
    pub(crate) fn add(&mut self, parser: &mut Parser<'_>) -> Result<(), Problem> {
        let id = parser.input.length()?;
        self.0.insert(id, listed_names(parser)?);
        Ok(())
    }

    /// Reads a value of a type that [`kind_of`] accepts. Returns the part that was skipped, if any.
    pub(crate) fn value(
        &self,
        parser: &mut Parser<'_>,
        code: u8,
        sink: Sink<'_>,
    ) -> Result<Option<Omission>, Problem> {
        parser.input.has_skipped = false;
        match code {
            29 | 31 => {
                let names = own_names(parser)?;
                if code == 29 {
                    packed_values(parser, |_| Ok(&names), sink)?;
                } else {
                    listed_values(parser, &names, sink)?;
                }
            }
            30 => packed_values(parser, |id| self.names(id), sink)?,
            32 => {
                let names = self.names(parser.input.length()?)?;
                listed_values(parser, names, sink)?;
            }
            _ => return skip(parser, code).map(|name| Some(Omission::Type(name))),
        }
        Ok(parser.input.has_skipped.then_some(Omission::LongText))
    }

    fn names(&self, id: u64) -> Result<&Names, Problem> {
        self.0.get(&id).ok_or(BAD_TEMPLATE)
    }
}

/// Reads the names that a hash has with it, as in a payload of `DUMP`.
fn own_names(parser: &mut Parser<'_>) -> Result<Names, Problem> {
    match parser.input.length()? {
        0 => {
            let mut elements = parser.packed(Encoding::Listpack)?.ok_or(Problem::TooLong)?;
            let mut names = Vec::new();
            while !elements.is_at_end() {
                names.push(elements.text()?.to_vec());
            }
            Ok(names)
        }
        1 => listed_names(parser),
        _ => Err(BAD_TEMPLATE),
    }
}

fn listed_names(parser: &mut Parser<'_>) -> Result<Names, Problem> {
    let mut names = Vec::new();
    parser.input.has_skipped = false;
    parser.repeat(|parser| parser.text().map(|name| names.push(name.to_vec())))?;
    if parser.input.has_skipped { Err(Problem::TooLong) } else { Ok(names) }
}

/// Reads a listpack with the id of a template, and then one value for each name.
fn packed_values<'a>(
    parser: &mut Parser<'_>,
    names_of: impl FnOnce(u64) -> Result<&'a Names, Problem>,
    sink: Sink<'_>,
) -> Result<(), Problem> {
    let Some(mut elements) = parser.packed(Encoding::Listpack)? else { return Ok(()) };
    for name in names_of(number(&elements.text()?)?)? {
        sink(Piece::Field([name, &elements.text()?], None));
    }
    if elements.is_at_end() { Ok(()) } else { Err(BAD_TEMPLATE) }
}

fn listed_values(parser: &mut Parser<'_>, names: &Names, sink: Sink<'_>) -> Result<(), Problem> {
    for name in names {
        parser.text()?;
        parser.emit(Piece::Field([name, &parser.texts[0]], None), sink);
    }
    Ok(())
}

/// Skips a value of a type that a cluster lacks, and returns the type's name.
fn skip(parser: &mut Parser<'_>, code: u8) -> Result<&'static str, Problem> {
    let text = |parser: &mut Parser<'_>| parser.text().map(drop);
    match code {
        23 => {
            let field = |parser: &mut Parser<'_>| text(parser).and_then(|()| text(parser));
            parser.repeat(|parser| text(parser).and_then(|()| parser.repeat(field)))?;
            Ok("path hash")
        }
        24 => {
            parser.repeat(|parser| text(parser).and_then(|()| parser.input.time().map(drop)))?;
            Ok(EXPIRING_SET)
        }
        33 => {
            parser.input.length()?;
            text(parser).map(|()| "roaring bitmap")
        }
        34 => {
            parser.input.time()?;
            text(parser).map(|()| EXPIRING_SET)
        }
        35 => {
            parser.input.time()?;
            parser.repeat(|parser| parser.input.length().and_then(|_| text(parser)))?;
            Ok(EXPIRING_SET)
        }
        36 => parser.input.length().map(|_| "rate limiter"),
        _ => Err(Problem::Type(code)),
    }
}
