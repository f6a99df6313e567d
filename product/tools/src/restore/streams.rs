//! The state of a stream that `FLOTILLA DIGEST` omits, in a backup and in a cluster.
//!
//! A restore compares each collection by its digest (`verify.rs`). For a stream, the restore also
//! compares a [`StreamState`]. [`StreamState::of_item`] and [`StreamState::of_reply`] must give
//! equal values for equal streams.
//!
//! A *producer* is a client of `XADD IDMP`, for which a stream remembers messages in order to
//! reject duplicates. A group here is a consumer group.

use flotilla_kv::SnapshotItem;
use flotilla_rdb::Piece;
use flotilla_resp::Value;

use crate::migrate::serialized::Serialized;

/// The numbers of a stream's groups and producers. Groups and consumers are in the same order on
/// both sides, since the digest covers that order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamState {
    /// The pending entries of each group, the deleted ones included.
    pending: Vec<i64>,
    /// The times at which each consumer was last seen and last active.
    consumers: Vec<[i64; 2]>,
    /// The added and the duplicate messages of `XADD IDMP`.
    messages: [i64; 2],
}

impl StreamState {
    /// Reads the state of a stream in a backup. Returns `None` for another type.
    pub(super) fn of_item(item: &SnapshotItem<'_>) -> anyhow::Result<Option<Self>> {
        if item.kind() != "stream" {
            return Ok(None);
        }
        let Some((key, dump)) = item.dump() else { return Ok(None) };
        let mut state = Self::default();
        Serialized::Dump(&dump).read(key.kind, &mut |piece| state.add(piece))?;
        Ok(Some(state))
    }

    /// Reads the reply to `XINFO STREAM key FULL`.
    pub(super) fn of_reply(info: &Value) -> Self {
        let groups = elements(field(info, "groups"));
        let consumers = groups.iter().flat_map(|group| elements(field(group, "consumers")));
        let times = |it| ["seen-time", "active-time"].map(|name| number(it, name));
        Self {
            pending: groups.iter().map(|group| number(group, "pel-count")).collect(),
            consumers: consumers.map(times).collect(),
            messages: ["iids-added", "iids-duplicates"].map(|name| number(info, name)),
        }
    }

    fn add(&mut self, piece: Piece<'_>) {
        match piece {
            Piece::Group { .. } => self.pending.push(0),
            Piece::Pending(_) | Piece::Released(_) => {
                *self.pending.last_mut().expect("a group precedes its entries") += 1;
            }
            Piece::Consumer { seen_ms, active_ms, .. } => {
                // `XINFO` shows -1 for a consumer that was never active.
                self.consumers.push([seen_ms as i64, active_ms.map_or(-1, u64::cast_signed)]);
            }
            Piece::Messages { added, duplicates } => {
                self.messages = [added as i64, duplicates as i64];
            }
            // The records of `XADD IDMP` expire, and the digest covers the rest.
            _ => {}
        }
    }
}

fn elements(value: Option<&Value>) -> &[Value] {
    if let Some(Value::Array(elements)) = value { elements } else { &[] }
}

/// A field of a map in RESP2, where names and values alternate.
fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let (pairs, _) = elements(Some(map)).as_chunks();
    pairs.iter().find(|[key, _]| key.as_bytes() == Some(name.as_bytes())).map(|[_, value]| value)
}

/// An integer field; 0 if the reply lacks it.
fn number(map: &Value, name: &str) -> i64 {
    if let Some(Value::Integer(number)) = field(map, name) { *number } else { 0 }
}
