//! A serialized value, which becomes commands while it is being read.
//!
//! A value in the RDB format is read in pieces, and `flotilla_kv::Encoder` turns these into
//! commands of limited size. So no large collection has to fit into memory or into one request. The
//! loader sends the commands to a cluster (`load.rs`), and a replay executes them (`replay.rs`).
//!
//! | type | commands |
//! |---|---|
//! | string | one `SET`, with `PXAT` if the key expires |
//! | long string | `SET`, and `SETRANGE` for each further 4 MiB |
//! | small stream | one `RESTORE` |
//! | large stream | `RESTORE` of its *frame*, which is the stream without its entries, and then the entries |
//! | a module's type | one `RESTORE`, or the type's commands for a large value |
//! | any other | commands that add the elements |
//!
//! Except after a lone `SET`, `PEXPIREAT` comes last. So a key that expires meanwhile leaves no
//! part behind.

use anyhow::Context as _;
use flotilla_kv::{ArgsBuf, Encoder, MODULE_TYPES, STRING_BYTES_PER_COMMAND};
use flotilla_rdb::{JSON_TYPE, Key, Kind, Payload, Piece, Reader};

use super::buckets::Bucket;

/// A stream up to this size becomes one `RESTORE`, which is faster than its commands.
const SMALL_STREAM_BYTES: usize = 8 << 20;

/// The receiver of commands.
type Emit<'a> = &'a mut dyn FnMut(&[&[u8]]) -> anyhow::Result<()>;

/// The source of a key's value.
pub(crate) enum Serialized<'a, 'b> {
    /// The next bytes of a file.
    File(&'a mut Reader<'b>),
    /// A payload of `DUMP`.
    Dump(&'a [u8]),
}

impl Serialized<'_, '_> {
    /// Emits the commands for the value and its expiry. A collection must not exist when its
    /// commands begin.
    pub(super) fn commands(self, key: &Key, emit: Emit<'_>) -> anyhow::Result<()> {
        // `SET` refuses the time 0.
        let at = key.expires_at_ms.map(|at_ms| at_ms.max(1).to_string());
        let at = at.as_ref().map(String::as_bytes);
        if let (Kind::String, Some(at)) = (key.kind, at) {
            let mut has_expiry = false;
            self.encode(key, &mut |words| {
                if !is_whole_string(words) {
                    return emit(words);
                }
                has_expiry = true;
                emit(&[words, &[b"PXAT", at]].concat())
            })?;
            if has_expiry {
                return Ok(());
            }
        } else if key.kind == Kind::Stream {
            self.stream(key, emit)?;
        } else {
            self.encode(key, emit)?;
        }
        at.map_or(Ok(()), |at| emit(&[b"PEXPIREAT", &key.name, at]))
    }

    /// Passes the value's pieces to `sink`. Returns the payload of a small stream.
    pub(crate) fn read(
        self,
        kind: Kind,
        sink: &mut dyn FnMut(Piece<'_>),
    ) -> anyhow::Result<Option<Vec<u8>>> {
        let is_stream = kind == Kind::Stream;
        Ok(match self {
            Self::File(reader) if is_stream => reader.payload(SMALL_STREAM_BYTES, sink)?,
            Self::File(reader) => reader.value(sink).map(|_| None)?,
            Self::Dump(bytes) => {
                Payload::open(bytes)
                    .context("a damaged dump")?
                    .with_json()
                    .with_modules(MODULE_TYPES)
                    .value(usize::MAX, sink)?;
                (is_stream && bytes.len() <= SMALL_STREAM_BYTES).then(|| bytes.to_vec())
            }
        })
    }

    /// Emits a stream's commands. The RDB format has the consumer groups after the entries, but the
    /// frame with those groups must be restored first. So the entries' commands wait in a bucket,
    /// which moves to a temporary file if it grows.
    fn stream(self, key: &Key, emit: Emit<'_>) -> anyhow::Result<()> {
        // A dump is in memory anyway, so its commands need no file.
        let is_in_memory = matches!(self, Self::Dump(_));
        let mut held = Bucket::new(if is_in_memory { usize::MAX } else { SMALL_STREAM_BYTES });
        let mut bytes = 0;
        let Payloads { whole, frame } = self.encode(key, &mut |words| {
            let command = ArgsBuf::from_slices(words);
            bytes += command.as_args().bytes().len();
            held.push(command.as_args())
        })?;
        // A file may have compressed the entries, so a small payload can be a large stream.
        if let Some(whole) = whole.filter(|_| bytes <= SMALL_STREAM_BYTES) {
            return emit(&[b"RESTORE", &key.name, b"0", &whole]);
        }
        let mut outcome =
            emit(&[b"RESTORE", &key.name, b"0", &frame.context("a stream has no head")?]);
        held.read(|command| {
            if outcome.is_ok() {
                outcome = emit(&command.iter().collect::<Vec<_>>());
            }
        })?;
        outcome
    }

    /// Emits the commands of the value's pieces, up to the first error of `emit`.
    fn encode(self, key: &Key, emit: Emit<'_>) -> anyhow::Result<Payloads> {
        let mut encoder = Encoder::new(&key.name, key.kind);
        let mut outcome = Ok(());
        let emit = &mut |words: &[&[u8]]| {
            if outcome.is_ok() {
                outcome = emit(words);
            }
        };
        let whole = self.read(key.kind, &mut |piece| encoder.push(piece, emit))?;
        let frame = encoder.finish(emit);
        outcome.map(|()| Payloads { whole, frame })
    }
}

/// The payloads for `RESTORE`; both are `None` for other types than streams.
struct Payloads {
    /// The stream with its entries, if it is small.
    whole: Option<Vec<u8>>,
    /// The stream without its entries.
    frame: Option<Vec<u8>>,
}

/// Whether a command of [`Serialized::commands`] is a `SET` that no `SETRANGE` can follow.
pub(super) fn is_whole_string(words: &[&[u8]]) -> bool {
    matches!(words, [b"SET", _, value] if value.len() < STRING_BYTES_PER_COMMAND)
}

/// The name of a type that a cluster holds. JSON is the only such type without a kind.
pub(crate) fn type_name(kind: Kind) -> &'static str {
    if kind == Kind::Other { JSON_TYPE } else { kind.name() }
}
