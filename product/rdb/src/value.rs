//! Parses the values of the RDB format, for files (`file.rs`) and for payloads of `DUMP`
//! (`payload.rs`).
//!
//! A value begins with a *type*, a number that names its kind and its encoding; `lib.rs` lists the
//! types. Redis and Valkey use some numbers differently, so the *dialect* decides which types
//! exist. A *quicklist* is a sequence of compact strings (`compact.rs`). The parser passes a value
//! to a sink in pieces, such as single elements, and does not check that members or fields are
//! distinct.
//!
//! # Invariants
//! - No input causes a panic, and no piece has the score NaN.
//! - Once a string of a value was skipped for its size, the sink gets no further piece of that
//!   value. The parser still reads to the value's end, so the next key can be read.
//! - Replicas parse `RESTORE` payloads as they apply their logs. So [`Dialect::Frozen`], the
//!   grammar of old entries, never changes.

use std::str::FromStr;

use flotilla_module::ModuleType;

use crate::compact::{Elements, Encoding};
use crate::input::Input;
use crate::module_value::MODULE_TYPE;
use crate::{Dialect, Kind, Omission, Piece, Problem, stream};

/// The kind of a value of this type, if the dialect has the type.
fn kind_of(code: u8, dialect: Dialect) -> Result<Kind, Problem> {
    use Dialect::{Frozen, Redis, Valkey};
    Ok(match (code, dialect) {
        (0, _) => Kind::String,
        (1 | 10 | 14 | 18, _) => Kind::List,
        (2 | 11 | 20, _) => Kind::Set,
        (3 | 5 | 12 | 17, _) => Kind::SortedSet,
        (4 | 13 | 16, _) | (9, Redis | Valkey) | (22, Valkey) | (24 | 25, Redis | Frozen) => {
            Kind::Hash
        }
        (15 | 19 | 21, _) | (26 | 27, Redis | Valkey) => Kind::Stream,
        (7, Redis | Valkey) | (28, Redis) => Kind::Other,
        _ => return Err(Problem::Type(code)),
    })
}

/// The receiver of a value's pieces.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(Piece<'_>);

/// Reads values from an input.
pub(crate) struct Parser<'a> {
    pub(crate) input: Input<'a>,
    pub(crate) dialect: Dialect,
    /// The limit on a JSON document; `None` if no document has a piece.
    pub(crate) json_bytes_max: Option<usize>,
    /// The types of modules whose values have a piece.
    pub(crate) module_types: &'static [&'static ModuleType],
    /// The strings that were read last.
    pub(crate) texts: [Vec<u8>; 2],
}

impl<'a> Parser<'a> {
    pub(crate) fn new(input: Input<'a>, dialect: Dialect) -> Self {
        Self { input, dialect, json_bytes_max: None, module_types: &[], texts: Default::default() }
    }

    /// The kind of the next value, which has this type.
    pub(crate) fn next_kind(&mut self, code: u8) -> Result<Kind, Problem> {
        let kind = kind_of(code, self.dialect)?;
        if code == MODULE_TYPE { self.next_module_kind() } else { Ok(kind) }
    }

    /// Reads a value of a type that [`kind_of`] accepts. Returns the part that was skipped, if any.
    pub(crate) fn value(&mut self, code: u8, sink: Sink<'_>) -> Result<Option<Omission>, Problem> {
        self.input.has_skipped = false;
        let mut omission = None;
        match code {
            // A string; a list or a set; a sorted set with scores as texts; a hash; a sorted set
            // with binary scores; the value of a module.
            0 => self.element(sink)?,
            1 | 2 => self.repeat(|parser| parser.element(sink))?,
            3 => self.repeat(|parser| parser.member(Self::text_score, sink))?,
            4 => self.repeat(|parser| parser.field(|_| Ok(None), sink))?,
            5 => self.repeat(|parser| parser.member(Self::binary_score, sink))?,
            7 => omission = self.module_value(sink)?,
            // The compact forms before Redis 7.0: a hash, a list, a set of integers, a sorted set,
            // a hash, and a quicklist.
            9 => self.fields(Encoding::Zipmap, sink)?,
            10 => self.elements(Encoding::Ziplist, sink)?,
            11 => self.elements(Encoding::Intset, sink)?,
            12 => self.members(Encoding::Ziplist, sink)?,
            13 => self.fields(Encoding::Ziplist, sink)?,
            14 => self.repeat(|parser| parser.elements(Encoding::Ziplist, sink))?,
            15 | 19 | 21 | 26 | 27 => stream::read(self, code, sink)?,
            // The forms in listpacks: a hash, a sorted set, a quicklist, and a set.
            16 => self.fields(Encoding::Listpack, sink)?,
            17 => self.members(Encoding::Listpack, sink)?,
            18 => self.repeat(|parser| parser.list_node(sink))?,
            20 => self.elements(Encoding::Listpack, sink)?,
            // Hashes with expiring fields: that of Valkey, and the large and the small one of
            // Redis.
            22 => self.repeat(|parser| parser.field(Self::trailing_expiry, sink))?,
            24 => self.expiring_fields(sink)?,
            25 => self.packed_expiring_fields(sink)?,
            28 => omission = Some(self.skip_array()?),
            _ => return Err(Problem::Type(code)),
        }
        Ok(if self.input.has_skipped { Some(Omission::LongText) } else { omission })
    }

    /// Reads a count, and then that many items.
    pub(crate) fn repeat(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        (0..self.input.count()?).try_for_each(|_| item(self))
    }

    /// Reads a string into the first of `texts`.
    pub(crate) fn text(&mut self) -> Result<&[u8], Problem> {
        self.input.text(&mut self.texts[0])?;
        Ok(&self.texts[0])
    }

    /// Passes a piece on, unless a string before it was skipped.
    pub(crate) fn emit(&self, piece: Piece<'_>, sink: Sink<'_>) {
        if !self.input.has_skipped {
            sink(piece);
        }
    }

    /// Reads a string in a compact encoding; `None` if a string of this value was skipped.
    pub(crate) fn packed(&mut self, encoding: Encoding) -> Result<Option<Elements<'_>>, Problem> {
        self.text()?;
        if self.input.has_skipped {
            return Ok(None);
        }
        Elements::new(encoding, self.dialect, &self.texts[0]).map(Some)
    }

    /// Reads a string in a compact encoding, and calls `item` until no element is left.
    fn each_packed(
        &mut self,
        encoding: Encoding,
        mut item: impl FnMut(&mut Elements<'_>) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        let Some(mut elements) = self.packed(encoding)? else { return Ok(()) };
        while !elements.is_at_end() {
            item(&mut elements)?;
        }
        Ok(())
    }

    fn element(&mut self, sink: Sink<'_>) -> Result<(), Problem> {
        self.text()?;
        self.emit(Piece::Text(&self.texts[0]), sink);
        Ok(())
    }

    fn elements(&mut self, encoding: Encoding, sink: Sink<'_>) -> Result<(), Problem> {
        self.each_packed(encoding, |elements| elements.text().map(|it| sink(Piece::Text(&it))))
    }

    /// Reads a quicklist node: one long element, or many short ones.
    fn list_node(&mut self, sink: Sink<'_>) -> Result<(), Problem> {
        match self.input.length()? {
            1 => self.element(sink),
            2 => self.elements(Encoding::Listpack, sink),
            _ => Err(Problem::Damaged("list node")),
        }
    }

    /// Reads a member of a sorted set, and then its score with `score`.
    fn member(
        &mut self,
        score: fn(&mut Self) -> Result<f64, Problem>,
        sink: Sink<'_>,
    ) -> Result<(), Problem> {
        self.text()?;
        let score = valid_score(score(self)?)?;
        self.emit(Piece::Scored(&self.texts[0], score), sink);
        Ok(())
    }

    fn members(&mut self, encoding: Encoding, sink: Sink<'_>) -> Result<(), Problem> {
        self.each_packed(encoding, |elements| {
            let member = elements.text()?;
            sink(Piece::Scored(&member, valid_score(number(&elements.text()?)?)?));
            Ok(())
        })
    }

    fn binary_score(&mut self) -> Result<f64, Problem> {
        self.input.array().map(f64::from_le_bytes)
    }

    /// Reads a score as a length of one byte and digits. The three highest lengths stand for
    /// special values.
    fn text_score(&mut self) -> Result<f64, Problem> {
        match self.input.byte()? {
            255 => Ok(f64::NEG_INFINITY),
            254 => Ok(f64::INFINITY),
            253 => Ok(f64::NAN),
            len => {
                self.input.bytes(len.into(), &mut self.texts[1])?;
                number(&self.texts[1])
            }
        }
    }

    /// Reads a field and its value, and then takes the field's expiry from `expiry`.
    fn field(
        &mut self,
        expiry: impl FnOnce(&mut Self) -> Result<Option<u64>, Problem>,
        sink: Sink<'_>,
    ) -> Result<(), Problem> {
        self.texts.iter_mut().try_for_each(|text| self.input.text(text))?;
        let expires_at_ms = expiry(self)?;
        self.emit(Piece::Field([&self.texts[0], &self.texts[1]], expires_at_ms), sink);
        Ok(())
    }

    fn fields(&mut self, encoding: Encoding, sink: Sink<'_>) -> Result<(), Problem> {
        self.each_packed(encoding, |elements| {
            sink(Piece::Field([&elements.text()?, &elements.text()?], None));
            Ok(())
        })
    }

    /// Reads the expiry that Valkey writes behind a value; -1 means never.
    fn trailing_expiry(&mut self) -> Result<Option<u64>, Problem> {
        Ok(Some(self.input.time()?).filter(|&at_ms| at_ms != u64::MAX))
    }

    /// Reads a hash with expiring fields. Each expiry precedes its field, as the offset from the
    /// earliest expiry plus 1; 0 means never.
    fn expiring_fields(&mut self, sink: Sink<'_>) -> Result<(), Problem> {
        let first_ms = self.input.time()?;
        self.repeat(|parser| {
            let after = parser.input.length()?.checked_sub(1);
            parser.field(|_| Ok(after.map(|after| first_ms.saturating_add(after))), sink)
        })
    }

    /// Reads a small hash with expiring fields: the earliest expiry, and a listpack with triples of
    /// field, value and expiry. An expiry of 0 means never.
    fn packed_expiring_fields(&mut self, sink: Sink<'_>) -> Result<(), Problem> {
        self.input.time()?;
        self.each_packed(Encoding::Listpack, |elements| {
            let field = elements.text()?;
            let value = elements.text()?;
            let at_ms: u64 = number(&elements.text()?)?;
            sink(Piece::Field([&field, &value], Some(at_ms).filter(|&at_ms| at_ms > 0)));
            Ok(())
        })
    }

    /// Skips the metadata of a key: per class, 4 bytes and the items of a module.
    pub(crate) fn skip_metadata(&mut self) -> Result<(), Problem> {
        self.repeat(|parser| parser.input.array::<4>().and_then(|_| parser.skip_module_items()))
    }

    pub(crate) fn skip_module_items(&mut self) -> Result<(), Problem> {
        self.module_items(&mut |_| ())
    }

    /// An array has a count, an optional insert position, and per element an index, a tag, and a
    /// string or a number of 8 bytes.
    fn skip_array(&mut self) -> Result<Omission, Problem> {
        let count = self.input.count()?;
        if self.input.length()? != 0 {
            self.input.length()?;
        }
        for _ in 0..count {
            self.input.length()?;
            match self.input.length()? {
                0 | 3 => _ = self.text()?,
                1 | 2 => _ = self.input.array::<8>()?,
                _ => return Err(Problem::Damaged("array")),
            }
        }
        Ok(Omission::Array)
    }
}

pub(crate) fn number<T: FromStr>(text: &[u8]) -> Result<T, Problem> {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(Problem::Damaged("number"))
}

fn valid_score(score: f64) -> Result<f64, Problem> {
    if score.is_nan() { Err(Problem::Damaged("score")) } else { Ok(score) }
}
