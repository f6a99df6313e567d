//! The one encoder from the pieces of a value to the commands that create the value: for the
//! effects that Redis replicas get, for imports and for restores.
//!
//! A [`Piece`] is a part of a value as the parser of RDB files delivers it: a text, a member, a
//! field, an entry of a stream. The encoder gathers pieces into commands of bounded size, so no
//! value must fit into one request. `stream/encode.rs` handles the pieces of a stream.
//!
//! All replicas must record equal effects, so the limits of a command can change only with a
//! feature level.

use flotilla_rdb::{Kind, Piece};

use super::stream::StreamEncoder;
use super::{StringView, module};

/// A command ends at this number of entries, or once its arguments have this many bytes.
const ENTRIES_PER_COMMAND: usize = 1_000;
const BYTES_PER_COMMAND: usize = 256 << 10;

/// The most bytes of a string in one command. A longer string is a `SET` and then `SETRANGE`s,
/// which a loader can repeat.
pub const STRING_BYTES_PER_COMMAND: usize = 4 << 20;

/// The receiver of commands.
pub(crate) type Emit<'a> = &'a mut dyn FnMut(&[&[u8]]);

/// Makes the commands for the value of one key, without the key's expiry. A collection must not
/// exist when its commands begin.
#[derive(Debug)]
pub struct Encoder<'a> {
    key: &'a [u8],
    command: &'static [u8],
    /// The arguments of the next command, back to back, and their ends.
    texts: Vec<u8>,
    ends: Vec<usize>,
    /// The number of entries in the next command. A field with its value is one entry.
    entries: usize,
    /// The fields among these arguments that expire: each with its position in `ends`, and its
    /// time.
    expiries: Vec<(usize, u64)>,
    stream: Option<Box<StreamEncoder>>,
}

impl<'a> Encoder<'a> {
    /// Begins a value. Of the values of [`Kind::Other`], only a JSON document has a piece.
    pub fn new(key: &'a [u8], kind: Kind) -> Self {
        let command: &[u8] = match kind {
            Kind::String => b"SET",
            Kind::List => b"RPUSH",
            Kind::Set => b"SADD",
            Kind::SortedSet => b"ZADD",
            Kind::Hash => b"HSET",
            Kind::Stream => b"XADD",
            Kind::Module(_) => b"RESTORE",
            Kind::Other => b"JSON.SET",
        };
        Self {
            key,
            command,
            texts: Vec::new(),
            ends: Vec::new(),
            entries: 0,
            expiries: Vec::new(),
            stream: None,
        }
    }

    /// Takes the next piece, and emits the commands that are complete.
    pub fn push(&mut self, piece: Piece<'_>, emit: &mut dyn FnMut(&[&[u8]])) {
        match piece {
            Piece::Text(text) if self.command == b"SET" => {
                self.push_string(StringView::Flat(text), emit);
            }
            Piece::Text(text) if self.command == b"JSON.SET" => {
                self.push_entry(&[b"$", text], emit);
            }
            Piece::Text(text) => self.push_entry(&[text], emit),
            Piece::Scored(member, score) => {
                self.push_entry(&[score_text(score).as_bytes(), member], emit);
            }
            Piece::Field(texts, expires_at_ms) => {
                self.expiries.extend(expires_at_ms.map(|at_ms| (self.ends.len(), at_ms)));
                self.push_entry(&texts, emit);
            }
            Piece::Module(value) => module::emit_commands(value, self.key, emit),
            of_stream => self.stream.get_or_insert_default().push(self.key, of_stream, emit),
        }
    }

    /// Emits the last commands. For a stream, returns the payload of a `RESTORE` that must precede
    /// all its commands.
    pub fn finish(mut self, emit: &mut dyn FnMut(&[&[u8]])) -> Option<Vec<u8>> {
        self.end_command(emit);
        self.stream.map(|stream| stream.into_frame())
    }

    /// Emits the commands of a string.
    pub(super) fn push_string(&self, string: StringView<'_>, emit: Emit<'_>) {
        let len = string.len();
        let part = |start: usize| string.bytes(start..len.min(start + STRING_BYTES_PER_COMMAND));
        emit(&[b"SET", self.key, &part(0)]);
        for start in (STRING_BYTES_PER_COMMAND..len).step_by(STRING_BYTES_PER_COMMAND) {
            emit(&[b"SETRANGE", self.key, start.to_string().as_bytes(), &part(start)]);
        }
    }

    /// Adds the arguments of one entry to the next command, and emits that command if it is full.
    pub(super) fn push_entry(&mut self, texts: &[&[u8]], emit: Emit<'_>) {
        for text in texts {
            self.texts.extend_from_slice(text);
            self.ends.push(self.texts.len());
        }
        self.entries += 1;
        if self.entries == ENTRIES_PER_COMMAND || self.texts.len() >= BYTES_PER_COMMAND {
            self.end_command(emit);
        }
    }

    /// Emits the gathered command, if any. The expiries follow it, since their fields must exist.
    fn end_command(&mut self, emit: Emit<'_>) {
        if std::mem::take(&mut self.entries) == 0 {
            return;
        }
        let mut words = vec![self.command, self.key];
        let mut start = 0;
        let ends = self.ends.drain(..);
        words.extend(ends.map(|end| &self.texts[std::mem::replace(&mut start, end)..end]));
        emit(&words);
        for (position, at_ms) in self.expiries.drain(..) {
            let at = at_ms.to_string();
            // The command's name and the key precede the arguments.
            let field = words[2 + position];
            emit(&[b"HPEXPIREAT", self.key, at.as_bytes(), b"FIELDS", b"1", field]);
        }
        self.texts.clear();
    }
}

/// Formats a score so that it parses back to the same number. Infinity becomes `inf`.
pub(super) fn score_text(score: f64) -> String {
    format!("{score:e}")
}
