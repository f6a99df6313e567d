//! Turns a key of a snapshot into the commands that create it, while the key is being read.

use flotilla_kv::ArgsBuf;
use flotilla_rdb::{Key, Kind, Piece, Reader, StreamHead, StreamId};

/// A command of a collection ends at this number of arguments, or at this size in bytes.
const COMMAND_WORDS: usize = 2_000;
const COMMAND_BYTES: usize = 128 << 10;

/// A stream up to this size becomes one `RESTORE`, which keeps details that commands can't set.
pub(super) const SMALL_STREAM_BYTES: usize = 8 << 20;

/// The receiver of commands.
pub(super) type Emit<'a> = &'a mut dyn FnMut(&[&[u8]]) -> anyhow::Result<()>;

/// An upper estimate of a stream's size, as commands and as a payload.
pub(super) struct StreamSize {
    bytes: usize,
    /// The bytes that each piece adds besides its texts.
    overhead: usize,
}

impl StreamSize {
    pub(super) fn of(key: &Key) -> Self {
        Self { bytes: 0, overhead: 128 + key.name.len() }
    }

    pub(super) fn add(&mut self, piece: Piece<'_>) {
        let words = if let Piece::Entry(_, texts) = piece { texts.len() } else { 0 };
        self.bytes += self.overhead + piece.lengths().0 + 8 * words;
    }

    pub(super) fn is_large(&self) -> bool {
        self.bytes > SMALL_STREAM_BYTES
    }
}

/// The buffers for making commands.
#[derive(Default)]
pub(super) struct Encoder {
    /// The arguments of the next command of a collection, back to back, and their ends.
    texts: Vec<u8>,
    ends: Vec<usize>,
    /// The fields among these arguments that expire, by their position in `ends`.
    expiries: Vec<(usize, u64)>,
    /// The names of the stream's last group and consumer.
    group: Vec<u8>,
    consumer: Vec<u8>,
    has_entries: bool,
}

impl Encoder {
    /// Reads the key's value, and emits the commands for the value and its expiry. A collection
    /// must not exist when its commands begin.
    pub(super) fn key(
        &mut self,
        key: &Key,
        reader: &mut Reader<'_>,
        emit: Emit<'_>,
    ) -> anyhow::Result<()> {
        let at = key.expires_at_ms.map(|at_ms| at_ms.max(1).to_string());
        let at = at.as_ref().map(String::as_bytes);
        let mut outcome = Ok(());
        if key.kind == Kind::Stream {
            self.stream(&key.name, StreamSize::of(key), reader, emit)?;
        } else {
            reader.value(&mut |piece| match (piece, key.kind, at) {
                _ if outcome.is_err() => {}
                (Piece::Text(value), Kind::String, None) => {
                    outcome = emit(&[b"SET", &key.name, value]);
                }
                (Piece::Text(value), Kind::String, Some(at)) => {
                    outcome = emit(&[b"SET", &key.name, value, b"PXAT", at]);
                }
                _ => outcome = self.element(key, piece, emit),
            })?;
            outcome.and_then(|()| self.end_command(key, emit))?;
        }
        match at.filter(|_| key.kind != Kind::String) {
            Some(at) => emit(&[b"PEXPIREAT", &key.name, at]),
            None => Ok(()),
        }
    }

    fn element(&mut self, key: &Key, piece: Piece<'_>, emit: Emit<'_>) -> anyhow::Result<()> {
        match piece {
            Piece::Text(text) => self.push(text),
            Piece::Scored(member, score) => {
                self.push(format!("{score:e}").as_bytes());
                self.push(member);
            }
            Piece::Field([field, value], expires_at_ms) => {
                self.expiries.extend(expires_at_ms.map(|at_ms| (self.ends.len(), at_ms)));
                self.push(field);
                self.push(value);
            }
            _ => unreachable!("only a stream has other pieces"),
        }
        let is_full = self.ends.len() >= COMMAND_WORDS || self.texts.len() >= COMMAND_BYTES;
        if is_full { self.end_command(key, emit) } else { Ok(()) }
    }

    fn push(&mut self, text: &[u8]) {
        self.texts.extend_from_slice(text);
        self.ends.push(self.texts.len());
    }

    fn end_command(&mut self, key: &Key, emit: Emit<'_>) -> anyhow::Result<()> {
        if self.ends.is_empty() {
            return Ok(());
        }
        let name: &[u8] = match key.kind {
            Kind::List => b"RPUSH",
            Kind::Set => b"SADD",
            Kind::SortedSet => b"ZADD",
            _ => b"HSET",
        };
        let (mut words, mut start) = (vec![name, &key.name], 0);
        let texts = self.ends.drain(..);
        words.extend(texts.map(|end| &self.texts[std::mem::replace(&mut start, end)..end]));
        emit(&words)?;
        for (position, at_ms) in self.expiries.drain(..) {
            let (at, field) = (at_ms.to_string(), words[2 + position]);
            emit(&[b"HPEXPIREAT", &key.name, at.as_bytes(), b"FIELDS", b"1", field])?;
        }
        self.texts.clear();
        Ok(())
    }

    /// Holds the commands back until the stream turns out to be large.
    fn stream(
        &mut self,
        key: &[u8],
        mut size: StreamSize,
        reader: &mut Reader<'_>,
        emit: Emit<'_>,
    ) -> anyhow::Result<()> {
        let (mut held, mut outcome) = (Vec::new(), Ok(()));
        let release = |held: &mut Vec<ArgsBuf>, emit: Emit<'_>| {
            held.drain(..).try_for_each(|it| emit(&it.as_args().iter().collect::<Vec<_>>()))
        };
        self.has_entries = false;
        let payload = reader.payload(SMALL_STREAM_BYTES, &mut |piece| {
            if outcome.is_ok() {
                size.add(piece);
                self.stream_piece(key, piece, &mut |words| held.push(ArgsBuf::from_slices(words)));
                if size.is_large() {
                    outcome = release(&mut held, emit);
                }
            }
        })?;
        outcome?;
        match payload.filter(|_| !size.is_large()) {
            Some(payload) => emit(&[b"RESTORE", key, b"0", &payload]),
            None => release(&mut held, emit),
        }
    }

    fn stream_piece(&mut self, key: &[u8], piece: Piece<'_>, emit: &mut dyn FnMut(&[&[u8]])) {
        let text = |number: &dyn ToString| number.to_string().into_bytes();
        match piece {
            Piece::Entry(id, texts) => {
                self.has_entries = true;
                emit(&[&[&b"XADD"[..], key, &text(&id)], texts].concat());
            }
            Piece::Head(StreamHead { last_id, max_deleted_id, entries_added, .. }) => {
                if !self.has_entries {
                    emit(&[b"XGROUP", b"CREATE", key, b"", b"0", b"MKSTREAM"]);
                    emit(&[b"XGROUP", b"DESTROY", key, b""]);
                }
                let (last, added) = (text(&last_id), text(&entries_added));
                let deleted = text(&max_deleted_id);
                let words =
                    [b"XSETID", key, &last, b"ENTRIESADDED", &added, b"MAXDELETEDID", &deleted];
                emit(&words[..if max_deleted_id == StreamId::default() { 5 } else { 7 }]);
            }
            Piece::Group { name, last_id, entries_read } => {
                name.clone_into(&mut self.group);
                let read = text(&entries_read.map_or(-1, u64::cast_signed));
                emit(&[b"XGROUP", b"CREATE", key, name, &text(&last_id), b"ENTRIESREAD", &read]);
            }
            Piece::Consumer { name, .. } => {
                name.clone_into(&mut self.consumer);
                emit(&[b"XGROUP", b"CREATECONSUMER", key, &self.group, name]);
            }
            Piece::Pending(delivery) => {
                let count = text(&delivery.count.min(i64::MAX as u64));
                let (id, at) = (text(&delivery.id), text(&delivery.at_ms.cast_signed()));
                let claim = [b"XCLAIM", key, &self.group, &self.consumer, b"0", &id, b"TIME", &at];
                emit(&[&claim[..], &[b"RETRYCOUNT", &count, b"FORCE", b"JUSTID"]].concat());
            }
            Piece::Released(delivery) => {
                let (id, count) = (text(&delivery.id), text(&delivery.count.min(i64::MAX as u64)));
                let release = [b"XNACK", key, &self.group, b"FAIL", b"IDS", b"1", &id];
                emit(&[&release[..], &[b"RETRYCOUNT", &count, b"FORCE"]].concat());
            }
            Piece::Window { seconds, records } => {
                let (seconds, records) = (text(&seconds), text(&records));
                emit(&[b"XCFGSET", key, b"IDMP-DURATION", &seconds, b"IDMP-MAXSIZE", &records]);
            }
            // Commands can't express the counters, nor a record whose entry is gone.
            Piece::Record(..) | Piece::Messages { .. } => {}
            _ => unreachable!("a stream has no other pieces"),
        }
    }
}
