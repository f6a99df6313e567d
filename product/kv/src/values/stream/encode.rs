//! Turns the pieces of a stream, as the parser of RDB files delivers them, into commands. The
//! encoder of all values (`values/encode.rs`) uses this file for imports and restores.
//!
//! `RESTORE` first creates the stream's *frame*: its groups and producers, without entries. The
//! entries follow as `XADD`s. The frame is complete only after the last piece, so the caller must
//! send it ahead of the commands that it has got meanwhile.
//!
//! The frame is one argument, and so has a limited size. Pieces beyond that size become commands of
//! `state.rs`, which a cluster below feature level 6 refuses.

use flotilla_rdb::{Piece, StreamHead, append_footer};

use super::commands::{set_group, set_head};
use super::state::{set_consumer, set_pending, set_record, set_released};
use super::{Head, Message, StreamContent, StreamEdit};
use crate::hashing::KeyHasher;
use crate::limits::MAX_VALUE_BYTES;
use crate::values::encode::Emit;
use crate::values::serialize::{Serializer, Server};
use crate::values::{Collection as _, Form, Value};

/// The room in a frame for the groups, and for the producers' records, bytes.
const GROUP_BYTES_MAX: usize = 10 << 20;
const RECORD_BYTES_MAX: usize = 5 << 20;
/// No piece takes more bytes of a frame, besides its texts.
const PIECE_BYTES: usize = 52;

const _: () = assert!(GROUP_BYTES_MAX + RECORD_BYTES_MAX < MAX_VALUE_BYTES);

/// An upper estimate of the size of a stream's groups and producers.
#[derive(Clone, Copy, Debug, Default)]
struct FrameSize {
    group_bytes: usize,
    record_bytes: usize,
}

impl FrameSize {
    /// Counts the next piece, and returns whether it belongs in the frame.
    fn add(&mut self, piece: Piece<'_>) -> bool {
        let (bytes, max) = match piece {
            Piece::Text(_)
            | Piece::Scored(..)
            | Piece::Field(..)
            | Piece::Module(_)
            | Piece::Entry(..)
            | Piece::Head(_) => return false,
            Piece::Window { .. } | Piece::Messages { .. } => return true,
            Piece::Group { .. }
            | Piece::Consumer { .. }
            | Piece::Pending(_)
            | Piece::Released(_) => (&mut self.group_bytes, GROUP_BYTES_MAX),
            Piece::Record(..) => (&mut self.record_bytes, RECORD_BYTES_MAX),
        };
        *bytes += PIECE_BYTES + piece.text_bytes();
        *bytes <= max
    }
}

/// The state between the pieces of one stream.
#[derive(Debug, Default)]
pub(in crate::values) struct StreamEncoder {
    frame: StreamContent,
    size: FrameSize,
    /// The names of the last group and consumer.
    group: Vec<u8>,
    consumer: Vec<u8>,
}

impl StreamEncoder {
    /// Adds the next piece to the frame, or emits its command.
    pub(in crate::values) fn push(&mut self, key: &[u8], piece: Piece<'_>, emit: Emit<'_>) {
        // The names are kept also for a piece in the frame, since its later pieces may not fit
        // there.
        if let Piece::Group { name, .. } = piece {
            name.clone_into(&mut self.group);
        } else if let Piece::Consumer { name, .. } = piece {
            name.clone_into(&mut self.consumer);
        }
        if self.size.add(piece) {
            return self.frame.push(piece);
        }
        let group = &self.group[..];
        match piece {
            Piece::Entry(id, texts) => {
                emit(&[&[&b"XADD"[..], key, id.to_string().as_bytes()], texts].concat());
            }
            Piece::Head(StreamHead { last_id, max_deleted_id, entries_added, .. }) => {
                let last_id = last_id.into();
                let max_deleted_id = max_deleted_id.into();
                // The frame's last id stays zero, so that the `XADD`s can follow. With
                // `has_counters`, the groups' counts are not derived from this empty head.
                self.frame
                    .push(Piece::Head(StreamHead { has_counters: true, ..Default::default() }));
                set_head(key, Head { last_id, max_deleted_id, entries_added }, emit);
            }
            Piece::Group { last_id, entries_read, .. } => {
                set_group(b"CREATE", [key, group], (last_id.into(), entries_read), emit);
            }
            Piece::Consumer { name, seen_ms, active_ms } => {
                set_consumer([key, group, name], seen_ms, active_ms, emit);
            }
            Piece::Pending(it) => {
                set_pending([key, group, &self.consumer], it.id.into(), [it.at_ms, it.count], emit);
            }
            Piece::Released(it) => set_released([key, group], it.id.into(), it.count, emit),
            Piece::Record([producer, name], id) => {
                set_record(key, Message { producer, name }, id.into(), emit);
            }
            Piece::Window { .. } | Piece::Messages { .. } => unreachable!("the frame has these"),
            Piece::Module(_) | Piece::Text(_) | Piece::Scored(..) | Piece::Field(..) => {
                unreachable!("a stream has no such pieces")
            }
        }
    }

    /// The frame as a payload for `RESTORE`.
    pub(in crate::values) fn into_frame(self) -> Vec<u8> {
        // A stream hashes nothing, so any seed will do.
        let hasher = KeyHasher::new(0);
        let mut payload = Vec::new();
        let mut edit = StreamEdit::open(&hasher, Form::Packed(Vec::new()));
        self.frame.put(&mut edit, 0);
        let mut serializer = Serializer::unlimited(Server::Redis8, &hasher, 0, &|at_ms| at_ms);
        let version = serializer.write(b"", Value::Large(&edit.stream.into()), &mut payload);
        append_footer(&mut payload, version.expect("there is no limit"));
        payload
    }
}
