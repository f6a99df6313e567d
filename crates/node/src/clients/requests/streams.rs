//! This node's request streams, one per shard, and the list of active (*awake*) streams.
//!
//! Of a thousand shards, only a few have requests in any turn. A turn visits only their streams.
//!
//! Invariant: a stream with an open request is awake.

use flotilla_shard::ShardId;
use smallvec::SmallVec;

use crate::clients::requests::stream::Stream;
use crate::small_map::SmallMap;

/// A stream for each shard with data.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    all: SmallMap<ShardId, Held>,
    /// The shards of the awake streams, without duplicates.
    awake: SmallVec<[ShardId; 4]>,
}

#[derive(Debug)]
struct Held {
    stream: Stream,
    is_awake: bool,
}

impl Streams {
    /// The stream of a shard.
    pub(crate) fn get(&self, shard: ShardId) -> Option<&Stream> {
        self.all.get(&shard).map(|held| &held.stream)
    }

    /// Returns the stream of a shard for a change, and marks the stream awake.
    #[inline]
    pub(crate) fn get_mut(&mut self, shard: ShardId) -> Option<&mut Stream> {
        let held = self.all.get_mut(&shard)?;
        if !held.is_awake {
            held.is_awake = true;
            self.awake.push(shard);
        }
        Some(&mut held.stream)
    }

    /// The shard at index `place` of the awake list. Idle streams found at that index leave the
    /// list.
    #[inline]
    pub(crate) fn awake_at(&mut self, place: usize) -> Option<ShardId> {
        loop {
            let shard = *self.awake.get(place)?;
            let held = self.all.get_mut(&shard)?;
            if !held.stream.is_at_rest() {
                return Some(shard);
            }
            held.is_awake = false;
            self.awake.swap_remove(place);
        }
    }

    /// All streams with open requests, and possibly some idle ones.
    pub(crate) fn awake(&self) -> impl Iterator<Item = &Stream> {
        self.awake.iter().filter_map(|shard| self.get(*shard))
    }

    /// All streams. The caller must not add requests, since this wakes no stream.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut Stream> {
        self.all.values_mut().map(|held| &mut held.stream)
    }

    /// Panics unless the invariant of this module holds.
    pub(crate) fn check(&self) {
        for (shard, held) in self.all.iter() {
            assert_eq!(held.is_awake, self.awake.contains(shard), "who is awake is known");
            assert!(held.is_awake || held.stream.is_at_rest(), "an open request is looked after");
        }
    }
}

impl FromIterator<(ShardId, Stream)> for Streams {
    fn from_iter<I: IntoIterator<Item = (ShardId, Stream)>>(all: I) -> Self {
        let held = |(shard, stream)| (shard, Held { stream, is_awake: false });
        Self { all: all.into_iter().map(held).collect(), awake: SmallVec::new() }
    }
}
