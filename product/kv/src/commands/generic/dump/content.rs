//! The value of a `RESTORE`, which is decoded completely before the key changes.
//!
//! The crate `rdb` passes a value on in fragments, such as single elements, and may find a fault
//! only at the end. So [`Content::read`] collects the fragments and makes all checks, and
//! [`Content::put`] then stores them. Every replica does both from its log, so the limits depend
//! only on the entry's feature level.

use flotilla_json::Stored;
use flotilla_module::ModuleValue;
use flotilla_rdb::{Kind, Payload, Piece, Problem};

use crate::execute::{
    Failure, MAX_REPLY_BYTES, WriteCall, full_reply_max, memory, record_work, reserve,
    reserve_work, value_max, work_max,
};
use crate::level::Gate;
use crate::values::stream::StreamContent;
use crate::values::{ListEdit, SetEdit, SortedSetEdit, StreamEdit, json};

/// The copies of a text while its value is restored.
const TEXT_COPIES: usize = 3;
/// The memory of an element beside its texts: their allocations, and its places in a growing list
/// and in the value.
const PIECE_OVERHEAD_BYTES: usize = 128;
/// Copying an element and inserting it into a tree takes as long as examining this many.
const PIECE_ELEMENTS: usize = 4;

const BAD_FORMAT: Failure = Failure::Text(b"ERR Bad data format");

/// The pieces of a value; only the fields for its kind are used. Times are Unix milliseconds.
#[derive(Debug)]
pub(super) struct Content {
    /// The value's type. `Kind::Other` is a JSON document: the value of an unknown type has no
    /// piece, and `read` refuses it as empty.
    kind: Kind,
    /// A string, a JSON document, the elements of a list, or the members of a set.
    texts: Vec<Vec<u8>>,
    scored: Vec<(Vec<u8>, f64)>,
    /// The names, values and expiry times of a hash's fields.
    fields: Vec<([Vec<u8>; 2], Option<u64>)>,
    stream: StreamContent,
    module: Option<Box<dyn ModuleValue>>,
}

impl Content {
    /// Decodes a value that a key can hold.
    pub(super) fn read(payload: Payload<'_>) -> Result<Self, Failure> {
        let mut content = Self {
            kind: Kind::Other,
            texts: Vec::new(),
            scored: Vec::new(),
            fields: Vec::new(),
            stream: StreamContent::default(),
            module: None,
        };
        // A compressed text exists in the parser, here, and in the value.
        let text_bytes_max = full_reply_max().min(memory::bytes_left() / TEXT_COPIES);
        let mut pushed = Ok(());
        let read = payload.value(text_bytes_max, &mut |piece| {
            if pushed.is_ok() {
                pushed = content.push(piece);
            }
        });
        pushed?;
        content.kind = match read {
            Ok((kind, _)) => kind,
            Err(Problem::TooLong) if text_bytes_max < full_reply_max() => {
                return Err(Failure::NeedsMemory);
            }
            Err(Problem::TooLong) => return Err(Failure::TooLong),
            Err(_) => return Err(BAD_FORMAT),
        };
        let Self { kind, texts, scored, fields, stream, module } = &content;
        // A string, like a JSON document, is exactly one piece.
        let is_long_string = *kind == Kind::String && texts[0].len() > value_max();
        if is_long_string || stream.record_bytes > MAX_REPLY_BYTES {
            return Err(Failure::TooLong);
        }
        if !stream.window.is_valid() {
            return Err(BAD_FORMAT);
        }
        match texts.len() + scored.len() + fields.len() + stream.len() + module.iter().len() {
            count if count > work_max() => Err(Failure::TooMuchWork),
            // Only a stream can exist without elements.
            0 if *kind != Kind::Stream => Err(BAD_FORMAT),
            _ => Ok(content),
        }
    }

    fn push(&mut self, piece: Piece<'_>) -> Result<(), Failure> {
        let stream_bytes = self.stream.record_bytes;
        let text_bytes = match piece {
            Piece::Text(text) | Piece::Scored(text, _) => text.len(),
            Piece::Field([field, value], _) => field.len() + value.len(),
            Piece::Module(_) => piece.text_bytes(),
            _ => 0,
        };
        reserve_work(PIECE_ELEMENTS)?;
        reserve(text_bytes * TEXT_COPIES + PIECE_OVERHEAD_BYTES)?;
        match piece {
            Piece::Text(text) => self.texts.push(text.to_vec()),
            Piece::Scored(member, score) => self.scored.push((member.to_vec(), score)),
            Piece::Field(texts, at_ms) => self.fields.push((texts.map(Vec::from), at_ms)),
            Piece::Module(value) => self.module = Some(value.duplicate()),
            of_stream => self.stream.push(of_stream),
        }
        reserve((self.stream.record_bytes - stream_bytes) * TEXT_COPIES)
    }

    /// Stores the value at a key that does not exist.
    pub(super) fn put(&self, call: &mut WriteCall<'_>, key: &[u8]) -> Result<(), Failure> {
        let ahead_ms = call.state.keyspace.ahead_ms;
        let now_ms = call.scope.now_ms;
        let level = call.level();
        match self.kind {
            Kind::String => {
                call.state.context.generated_bytes += self.texts[0].len();
                call.set_string(key, &self.texts[0], None);
                Ok(())
            }
            Kind::List => call.edit(key, |list: &mut ListEdit| {
                list.push_all(self.texts.iter().map(Vec::as_slice));
            }),
            Kind::Set => call.edit(key, |set: &mut SetEdit| {
                for member in &self.texts {
                    set.put([member.as_slice()]);
                }
            }),
            Kind::SortedSet => call.edit(key, |set: &mut SortedSetEdit| {
                for (member, score) in &self.scored {
                    set.put(*score, member);
                }
            }),
            Kind::Stream => call.edit(key, |stream: &mut StreamEdit| {
                self.stream.put(stream, ahead_ms);
                // An edit that changes nothing stores nothing. So below feature level 2, a stream
                // that has never had an entry and has no group is lost.
                if Gate::ExactCopies.is_open(level) {
                    stream.mark_changed();
                }
            }),
            Kind::Hash => call.edit_hash(key, |hash| {
                for ([field, value], expires_at_ms) in &self.fields {
                    // Expiries are stored on the shard's clock, which may be ahead of the wall
                    // clock. A field that has expired is left out.
                    let at_ms = expires_at_ms.map(|at_ms| at_ms.saturating_add(ahead_ms));
                    if at_ms.is_none_or(|at_ms| at_ms > now_ms) {
                        hash.put([field, value]);
                        if let Some(at_ms) = at_ms {
                            hash.expire(field, at_ms);
                        }
                    }
                }
            }),
            Kind::Module(_) => {
                let value = self.module.as_ref().expect("an empty value was refused");
                call.set_module(key, value.duplicate());
                Ok(())
            }
            Kind::Other => {
                record_work(self.texts[0].len() / json::ELEMENT_BYTES);
                call.set_json(key, Stored::Flat(&self.texts[0]));
                Ok(())
            }
        }
    }
}
