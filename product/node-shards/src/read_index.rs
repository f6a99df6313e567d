//! The leader's side of follower reads (P6): the request for a read index, and its reply.
//!
//! The request travels as a read, so the leader confirms it and answers it in the order of its
//! node's other reads. Its arguments are [`NAME`], the follower's applied index, and a sample of
//! the follower's reads. The reply is empty if the leader must serve the reads itself. Otherwise:
//!
//! | bytes | field, little-endian |
//! |---|---|
//! | 8 | the leader's applied index |
//! | 8 | the shard's clock at the leader, Unix milliseconds |
//! | 1 | 1 if clients are blocked on keys of the shard |

use flotilla_kv::args::{Args, ArgsBuf};
use flotilla_raft::Index;

/// No command has this name, so no client can send the request.
const NAME: &[u8] = b"read index";

/// A leader's permission to serve reads from a follower's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    /// The follower must have applied this entry.
    pub index: Index,
    /// The reads must see no key that expires by this time (P9).
    pub clock_ms: u64,
    /// Whether an element may be reserved for a blocked client (P17).
    pub has_blocked_clients: bool,
}

impl ReadIndex {
    /// Appends the reply.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend(self.index.0.to_le_bytes());
        out.extend(self.clock_ms.to_le_bytes());
        out.push(self.has_blocked_clients.into());
    }

    /// Decodes a reply; `None` if the leader has declined.
    pub fn decode(reply: &[u8]) -> Option<Self> {
        // Any other length, such as that of an empty reply, counts as declined.
        let ([index, clock_ms], [is_blocked]) = reply.as_chunks() else { return None };
        Some(Self {
            index: Index(u64::from_le_bytes(*index)),
            clock_ms: u64::from_le_bytes(*clock_ms),
            has_blocked_clients: *is_blocked > 0,
        })
    }
}

/// Begins a request. The caller pushes the encoded samples.
pub fn request(applied: Index) -> ArgsBuf {
    ArgsBuf::from_slices(&[NAME, &applied.0.to_le_bytes()])
}

/// The follower's applied index and samples, if the read is a request for a read index.
pub(crate) fn parse_request(args: Args<'_>) -> Option<(Index, impl Iterator<Item = Args<'_>>)> {
    args.name().filter(|name| *name == NAME)?;
    let applied = u64::from_le_bytes(args.get(1)?.try_into().ok()?);
    Some((Index(applied), args.iter().skip(2).filter_map(|sample| Args::parse(sample).ok())))
}
