//! A shard's cache of script sources and of users' permissions, and the scripts' clock.
//!
//! A script that was used within the last minute, by the shard's clock, is never evicted. So a node
//! that has just used a script can refer to it by its SHA-1. A full cache evicts the least recently
//! used scripts; if none may be evicted, the new script is not cached.
//!
//! The cache is replicated state: whether a call finds its script decides the call's reply. So only
//! entries change the cache, and snapshots and the state hash cover it. A user's encoded
//! permissions are cached like a source. The scripts' clock gives each script that calls `TIME` a
//! later microsecond, although all commands of an entry share one timestamp.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use super::Named;
use crate::args::{Malformed, Reader};
use crate::hashing::hash_words;
use crate::permissions::Permissions;
use crate::rare::Limit;

/// Maximum bytes of cached script sources per shard.
const BYTES_MAX: usize = 4 << 20;

/// Milliseconds after its last use during which a script can't be evicted.
const KEPT_MS: u64 = 60_000;

/// A SHA-1.
type Name = [u8; 20];

/// Scripts by their SHA-1.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScriptCache {
    scripts: BTreeMap<Name, Script>,
    /// Each script once, by the time of one of its uses, the oldest on top. A call updates only
    /// `Script::used_ms`, which saves work on the heap. `evict_to_fit` corrects a stale time when
    /// that script comes to the top.
    by_use: BinaryHeap<Reverse<(u64, Name)>>,
    /// The total length of the sources.
    bytes: usize,
    /// The last time that a script has seen, in microseconds of the shard's clock.
    pub(crate) clock_micros: u64,
}

#[derive(Clone, Debug)]
struct Script {
    text: Arc<[u8]>,
    used_ms: u64,
    /// The decoded text, once it was used as permissions. Not replicated state.
    permissions: Option<Arc<Permissions>>,
}

impl ScriptCache {
    /// Returns a script's source and marks it as used; caches `text` if the script is new. Returns
    /// `None` if the script is unknown, and the call has no text.
    pub(crate) fn touch_or_insert(
        &mut self,
        name: &Name,
        text: Option<&[u8]>,
        now_ms: u64,
    ) -> Option<Arc<[u8]>> {
        if let Some(script) = self.scripts.get_mut(name) {
            script.used_ms = now_ms;
            return Some(script.text.clone());
        }
        let text: Arc<[u8]> = text?.into();
        if self.evict_to_fit(text.len(), now_ms) {
            self.insert(*name, text.clone(), now_ms);
        }
        Some(text)
    }

    fn insert(&mut self, name: Name, text: Arc<[u8]>, used_ms: u64) {
        self.bytes += text.len();
        self.by_use.push(Reverse((used_ms, name)));
        self.scripts.insert(name, Script { text, used_ms, permissions: None });
    }

    /// Like [`ScriptCache::touch_or_insert`], for permissions. Unknown permissions allow nothing.
    pub(crate) fn touch_or_insert_permissions(
        &mut self,
        named: Named<'_>,
        now_ms: u64,
    ) -> Arc<Permissions> {
        let text = self.touch_or_insert(&named.sha1, named.text, now_ms).unwrap_or_default();
        let decode = || Arc::new(Permissions::decode(&text));
        let cached = self.scripts.get_mut(&named.sha1);
        cached.map_or_else(decode, |it| it.permissions.get_or_insert_with(decode).clone())
    }

    /// Returns a time at or after `now_ms` that is later than all earlier results.
    pub(crate) fn next_micros(&mut self, now_ms: u64) -> u64 {
        self.advance_clock((self.clock_micros + 1).max(now_ms * 1_000));
        self.clock_micros
    }

    /// Makes all further times later than `micros`.
    pub(crate) fn advance_clock(&mut self, micros: u64) {
        self.clock_micros = self.clock_micros.max(micros);
    }

    /// The source of a cached script. The script does not count as used.
    pub(crate) fn text(&self, name: &Name) -> Option<Arc<[u8]>> {
        self.scripts.get(name).map(|script| script.text.clone())
    }

    /// Whether a script is cached.
    pub(crate) fn has(&self, name: &Name) -> bool {
        self.scripts.contains_key(name)
    }

    /// Evicts old scripts until `bytes` more bytes fit; returns whether they do.
    fn evict_to_fit(&mut self, bytes: usize, now_ms: u64) -> bool {
        while self.bytes + bytes > Limit::ShardScripts.of(BYTES_MAX, 1_000) {
            let old = self.by_use.peek().filter(|Reverse((used_ms, _))| used_ms + KEPT_MS < now_ms);
            let Some(&Reverse((used_ms, name))) = old else { return false };
            self.by_use.pop();
            // A script that was used since goes back with its true time. So the order of evictions
            // depends only on the last uses, as after a restore.
            match self.scripts.get(&name).filter(|script| script.used_ms > used_ms) {
                Some(script) => self.by_use.push(Reverse((script.used_ms, name))),
                None => self.bytes -= self.scripts.remove(&name).map_or(0, |it| it.text.len()),
            }
        }
        true
    }

    /// A hash of the cache and the clock; 0 if neither was used.
    pub(crate) fn digest(&self) -> u64 {
        self.scripts.iter().fold(self.clock_micros, |sum, (name, script)| {
            let (first, _) = name.split_first_chunk().expect("a name has more than 8 bytes");
            hash_words(sum, u64::from_le_bytes(*first), script.used_ms)
        })
    }

    /// Encodes the cache for a snapshot: name, time, length and source of each script, and then
    /// the clock if a script has read it.
    pub(crate) fn to_bytes(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        for (name, Script { text, used_ms, .. }) in &self.scripts {
            bytes.extend_from_slice(name);
            bytes.extend_from_slice(&used_ms.to_le_bytes());
            bytes.extend_from_slice(&(text.len() as u32).to_le_bytes());
            bytes.extend_from_slice(text);
        }
        if self.clock_micros > 0 {
            bytes.extend_from_slice(&self.clock_micros.to_le_bytes());
        }
        Some(bytes).filter(|bytes| !bytes.is_empty())
    }

    /// Decodes the cache from a snapshot.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut cache = Self::default();
        let mut reader = Reader::new(bytes);
        while !reader.is_empty() {
            // The last 8 bytes are the clock, since no script's record is this short.
            if reader.left() == size_of::<u64>() {
                cache.clock_micros = reader.u64("clock of scripts")?;
                break;
            }
            let name = reader.array("name of a script")?;
            let used_ms = reader.u64("time of a script")?;
            let len = reader.u32("length of a script")?;
            let text: Arc<[u8]> = reader.take(len as usize, "script")?.into();
            cache.insert(name, text, used_ms);
        }
        Ok(cache)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Old logs must replay alike, so the order of evictions is part of the format.
    #[test]
    fn evictions_follow_the_last_use_and_then_the_name() {
        let (mut cache, text) = (ScriptCache::default(), vec![b'x'; BYTES_MAX / 8]);
        for step in 0..500 {
            let (name, now_ms) = ([hash_words(1, step, 0) as u8 % 12; 20], step / 2 * KEPT_MS);
            let oldest = cache.scripts.iter().map(|(name, it)| (it.used_ms, *name)).min();
            let victim = oldest.filter(|_| cache.scripts.len() == 8 && !cache.has(&name));
            cache.touch_or_insert(&name, Some(&text), now_ms);
            assert!(victim.is_none_or(|(_, victim)| !cache.has(&victim)), "step {step}");
            assert_eq!(cache.by_use.len(), cache.scripts.len());
        }
    }

    #[test]
    fn a_script_in_use_stays_and_an_old_one_is_evicted() {
        let (mut cache, long) = (ScriptCache::default(), vec![b'x'; BYTES_MAX / 2]);
        let name = |number: u8| [number; 20];
        assert!(cache.touch_or_insert(&name(1), None, 0).is_none());
        for number in 1..=2 {
            assert!(cache.touch_or_insert(&name(number), Some(&long), 10).is_some());
        }
        assert!(
            cache.touch_or_insert(&name(3), Some(&long), 20).is_some(),
            "an uncached script still runs"
        );
        assert!(!cache.has(&name(3)) && cache.has(&name(1)));
        assert!(cache.touch_or_insert(&name(1), None, KEPT_MS).is_some());
        assert!(cache.touch_or_insert(&name(3), Some(&long), KEPT_MS + 11).is_some());
        assert!(cache.has(&name(3)) && cache.has(&name(1)) && !cache.has(&name(2)));
        assert_eq!([7, 7, 9].map(|now_ms| cache.next_micros(now_ms)), [7_000, 7_001, 9_000]);
        let copy =
            ScriptCache::from_bytes(&cache.to_bytes().expect("some are known")).expect("whole");
        assert_eq!((copy.digest(), copy.bytes), (cache.digest(), cache.bytes));
        assert_eq!((ScriptCache::default().digest(), ScriptCache::default().to_bytes()), (0, None));
    }
}
