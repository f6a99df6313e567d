//! Takes the backlog's effects out of a snapshot.
//!
//! A backup needs none of the backlog's effects, and the snapshot's hash does not cover them. The
//! backlog's first piece, its head, stays.
//!
//! The filter relies on the order of pieces in [`super`]: the head, the owned slots and the moves
//! precede the backlog, and any other kind follows it.

use super::{BACKLOG, BODY, HEAD, MOVES, OWNED};
use crate::args::{Malformed, Reader};
use crate::keyspace::Backlog;

/// Reads a snapshot's first chunks, up to the end of the backlog.
#[derive(Debug, Default)]
pub struct EffectFilter {
    stage: Stage,
    /// The body of the backlog's head.
    head: Vec<u8>,
}

/// The filter's place relative to the backlog, which has a head and then blocks of effects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Before,
    Head,
    Blocks,
    After,
}

impl EffectFilter {
    /// Returns the next chunk without its effects.
    pub fn strip(&mut self, mut chunk: &[u8]) -> Result<Vec<u8>, Malformed> {
        let mut kept = Vec::new();
        while !chunk.is_empty() && !self.is_done() {
            let mut reader = Reader::new(chunk);
            let fields_len = match reader.u8("kind of a piece")? {
                // Format, hash seed, applied index and clock.
                HEAD => 1 + 8 + 8 + 8,
                OWNED | MOVES => 4,
                BACKLOG => {
                    let is_first = self.stage == Stage::Before;
                    self.stage = if is_first { Stage::Head } else { Stage::Blocks };
                    4
                }
                BODY => {
                    let len = reader.u32("length of a body")? as usize;
                    if self.stage == Stage::Head {
                        self.head.extend_from_slice(reader.take(len, "body")?);
                    }
                    4 + len
                }
                _ => {
                    self.stage = Stage::After;
                    break;
                }
            };
            // The piece has one more byte than its fields: the kind.
            let piece = chunk.split_off(..=fields_len).ok_or(Malformed::new("snapshot: piece"))?;
            if self.stage != Stage::Blocks {
                kept.extend_from_slice(piece);
            }
        }
        kept.extend_from_slice(chunk);
        Ok(kept)
    }

    /// Whether no effects follow.
    pub fn is_done(&self) -> bool {
        self.stage == Stage::After
    }

    /// The snapshot's last entry with effects; `None` without a backlog.
    pub fn last_effect(&self) -> Option<u64> {
        let mut backlog = None;
        Backlog::restore(&mut backlog, &self.head).ok()?;
        Some(backlog?.span().last)
    }
}
