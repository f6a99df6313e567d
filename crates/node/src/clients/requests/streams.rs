//! This node's request queues, one per shard, and the list of active queues.
//!
//! Of a thousand shards, only a few have requests in any turn. A turn visits only their queues.
//!
//! Invariant: a queue with a pending request is active.

use flotilla_shard::ShardId;
use smallvec::SmallVec;

use crate::clients::requests::stream::Stream;
use crate::small_map::SmallMap;

/// A request queue for each shard with data.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    all: SmallMap<ShardId, Held>,
    /// The shards of the active queues, without duplicates.
    awake: SmallVec<[ShardId; 4]>,
}

#[derive(Debug)]
struct Held {
    stream: Stream,
    is_awake: bool,
}

impl Streams {
    /// Returns the queue of a shard.
    pub(crate) fn get(&self, shard: ShardId) -> Option<&Stream> {
        self.all.get(&shard).map(|held| &held.stream)
    }

    /// Returns the queue of a shard for a change, and marks the queue active.
    #[inline]
    pub(crate) fn get_mut(&mut self, shard: ShardId) -> Option<&mut Stream> {
        let held = self.all.get_mut(&shard)?;
        if !held.is_awake {
            held.is_awake = true;
            self.awake.push(shard);
        }
        Some(&mut held.stream)
    }

    /// Returns the shard at index `place` of the active list. Idle queues found at that index leave
    /// the list.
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

    /// Returns all queues with pending requests, and possibly some idle ones.
    pub(crate) fn awake(&self) -> impl Iterator<Item = &Stream> {
        self.awake.iter().filter_map(|shard| self.get(*shard))
    }

    /// Returns all queues without marking them active, so the caller must not add requests.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut Stream> {
        self.all.values_mut().map(|held| &mut held.stream)
    }

    /// Panics unless the invariant of this module holds.
    pub(crate) fn check(&self) {
        for (shard, held) in self.all.iter() {
            assert_eq!(held.is_awake, self.awake.contains(shard), "flag and active list agree");
            assert!(held.is_awake || held.stream.is_at_rest(), "a queue with requests is active");
        }
    }
}

impl FromIterator<(ShardId, Stream)> for Streams {
    fn from_iter<I: IntoIterator<Item = (ShardId, Stream)>>(all: I) -> Self {
        let held = |(shard, stream)| (shard, Held { stream, is_awake: false });
        Self { all: all.into_iter().map(held).collect(), awake: SmallVec::new() }
    }
}
