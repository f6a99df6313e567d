//! The times at which keys were last used, for `OBJECT IDLETIME`.
//!
//! No key stores such a time. The leader of a shard sees all its commands, and gives a lower bound:
//! a key may have been idle for longer, but never for less. Until a client first asks, the leader
//! keeps one time for the whole shard. From then on it keeps a time for each hash bucket of keys.
//! The times are not replicated and end with the term.

use flotilla_kv::Args;
use flotilla_kv::command::{Role, Spec, entry_of, resolve};
use flotilla_kv::entry::Chunk;
use xxhash_rust::xxh3::xxh3_64;

/// Keys share a time by their hash. A collision only shortens an idle time. The times of a shard
/// take 256 KiB.
const BUCKETS: usize = 1 << 16;

/// The last uses of a shard's keys, in seconds of the shard's clock.
#[derive(Debug, Default)]
pub(crate) struct AccessTimes {
    /// The last use that may have concerned any key. `None` means that such a use may be going on,
    /// as at the start of a term. The next question then counts as its time.
    any_key: Option<u32>,
    /// The last use of a key of each bucket. Empty until a client asks.
    buckets: Vec<u32>,
}

impl AccessTimes {
    /// Records a read.
    #[inline]
    pub(crate) fn on_read(&mut self, args: Args<'_>, now_ms: u64) {
        // A use of any key in this second covers this read too.
        if self.any_key != Some(seconds(now_ms)) {
            self.record(args, seconds(now_ms));
        }
    }

    /// Records the reads that a follower wants to serve, whose keys the leader does not see.
    /// Returns false if the times of single keys are kept: the leader must then serve these reads
    /// itself.
    pub(crate) fn on_unknown_reads(&mut self, now_ms: u64) -> bool {
        if self.buckets.is_empty() {
            self.any_key = Some(seconds(now_ms));
        }
        self.buckets.is_empty()
    }

    /// Records that any key may be in use now.
    pub(super) fn on_any_use(&mut self) {
        self.any_key = None;
    }

    /// Records the commands of a batch of writes.
    pub(crate) fn on_writes(&mut self, batch: Chunk<'_>, now_ms: u64) {
        if self.buckets.is_empty() {
            self.any_key = Some(seconds(now_ms));
        } else {
            batch.commands().for_each(|command| self.record(command.args, seconds(now_ms)));
        }
    }

    /// Returns the seconds for which a key has certainly not been used. The first call begins to
    /// keep the times of single keys.
    pub(crate) fn idle_seconds(&mut self, key: &[u8], now_ms: u64) -> u32 {
        self.buckets.resize(BUCKETS, 0);
        let any_key = *self.any_key.get_or_insert(seconds(now_ms));
        seconds(now_ms).saturating_sub(any_key.max(self.buckets[bucket_of(key)]))
    }

    /// Records the use of a command's keys at the second `now`.
    #[cold]
    fn record(&mut self, args: Args<'_>, now: u32) {
        let spec = entry_with_keys(args);
        if spec.is_some_and(|spec| !spec.uses_keys()) {
            return;
        }
        // Scripts, compounds of commands and the patterns of `SORT` use keys that no argument
        // names.
        let names_keys = |it: &&Spec| it.role != Role::RunScript && !it.reads_unnamed_keys(args);
        let Some(spec) = spec.filter(|spec| !self.buckets.is_empty() && names_keys(spec)) else {
            self.any_key = Some(now);
            return;
        };
        for (_, key) in spec.keys(args).into_iter().flatten() {
            self.buckets[bucket_of(key)] = now;
        }
    }
}

/// The row of a client's command, or of a read batch, which names the keys of clients' commands.
pub(super) fn entry_with_keys(args: Args<'_>) -> Option<&'static Spec> {
    resolve(args).ok().or_else(|| entry_of(args).filter(|spec| spec.role == Role::ReadBatch))
}

fn seconds(millis: u64) -> u32 {
    (millis / 1_000) as u32
}

fn bucket_of(key: &[u8]) -> usize {
    xxh3_64(key) as usize % BUCKETS
}
