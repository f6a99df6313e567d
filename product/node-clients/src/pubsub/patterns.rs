//! An index of subscribed patterns, so that a message is compared with few of them.
//!
//! Most patterns begin or end with literal bytes. The index files a pattern under these two ends,
//! and looks up a channel's ends once for each pair of lengths in use.
//!
//! The ends only narrow the search, and the glob decides. So an end may be shorter than the
//! pattern's literal part, down to nothing, but must never contain a byte that a matching channel
//! could lack. `subscribers.rs` keeps the patterns of all nodes here.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;

use flotilla_kv::execute::Glob;

/// The most bytes of each end that the index uses.
const END_BYTES_MAX: usize = 64;

/// The fixed cost of comparing a channel with a pattern, in bytes.
const COMPARISON_BYTES: usize = 128;

/// The patterns with equal ends. A pattern is compiled when a channel first has these ends.
type Bucket = BTreeMap<Vec<u8>, OnceCell<Option<Glob>>>;

/// A set of patterns.
#[derive(Debug, Default)]
pub(super) struct Patterns {
    /// By the lengths of the two ends, then by the bytes of both.
    buckets: BTreeMap<(usize, usize), BTreeMap<Vec<u8>, Bucket>>,
    /// The work of the comparisons so far, in bytes of messages that take as long to deliver.
    compared_bytes: Cell<usize>,
}

impl Patterns {
    /// Adds a pattern.
    pub(super) fn insert(&mut self, pattern: &[u8]) {
        let (prefix, suffix) = literal_ends(pattern);
        let by_ends = self.buckets.entry((prefix.len(), suffix.len())).or_default();
        by_ends.entry([prefix, suffix].concat()).or_default().entry(pattern.to_vec()).or_default();
    }

    /// Removes a pattern.
    pub(super) fn remove(&mut self, pattern: &[u8]) {
        let (prefix, suffix) = literal_ends(pattern);
        let lengths = (prefix.len(), suffix.len());
        let ends = [prefix, suffix].concat();
        let Some(by_ends) = self.buckets.get_mut(&lengths) else { return };
        let Some(bucket) = by_ends.get_mut(&ends) else { return };
        bucket.remove(pattern);
        if bucket.is_empty() {
            by_ends.remove(&ends);
        }
        if by_ends.is_empty() {
            self.buckets.remove(&lengths);
        }
    }

    /// Returns and resets the work of the comparisons.
    pub(super) fn take_compared_bytes(&self) -> usize {
        self.compared_bytes.take()
    }

    /// The patterns that match a channel, in ascending order.
    pub(super) fn matching(&self, channel: &[u8]) -> Vec<&[u8]> {
        let mut found = Vec::new();
        let mut ends = Vec::new();
        for (&(prefix, suffix), by_ends) in &self.buckets {
            let Some(start) = channel.get(..prefix) else { continue };
            let Some(end) = last_bytes(channel, suffix) else { continue };
            ends.clear();
            ends.extend_from_slice(start);
            ends.extend_from_slice(end);
            for (pattern, glob) in by_ends.get(&ends).into_iter().flatten() {
                self.compared_bytes.update(|bytes| bytes + COMPARISON_BYTES + channel.len());
                let glob = glob.get_or_init(|| Glob::new(pattern, usize::MAX));
                if glob.as_ref().is_some_and(|glob| glob.matches(channel)) {
                    found.push(pattern.as_slice());
                }
            }
        }
        found.sort_unstable();
        found
    }
}

/// Bytes with which every matching channel begins, and bytes with which it ends.
fn literal_ends(pattern: &[u8]) -> (&[u8], &[u8]) {
    let is_literal = |byte: &&u8| !b"*?[]\\".contains(byte);
    let prefix = pattern.iter().take(END_BYTES_MAX).take_while(is_literal).count();
    let suffix = pattern.iter().rev().take(END_BYTES_MAX).take_while(is_literal).count();
    // A class need not be closed, so its members may reach to the end of the pattern.
    let suffix = if pattern.contains(&b'[') { 0 } else { suffix };
    (pattern.get(..prefix).unwrap_or_default(), last_bytes(pattern, suffix).unwrap_or_default())
}

/// The last `count` bytes of a text; `None` if the text is shorter.
fn last_bytes(text: &[u8], count: usize) -> Option<&[u8]> {
    text.get(text.len().checked_sub(count)?..)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All texts of up to `length` bytes of an alphabet, in ascending order.
    fn texts(alphabet: &[u8], length: usize) -> Vec<Vec<u8>> {
        let mut all = vec![Vec::new()];
        for _ in 0..length {
            let longer = |text: &Vec<u8>| -> Vec<Vec<u8>> {
                alphabet.iter().map(|byte| [text, &[*byte][..]].concat()).collect()
            };
            all = all.iter().flat_map(longer).chain([Vec::new()]).collect();
        }
        all.sort();
        all
    }

    #[test]
    fn the_index_finds_what_a_walk_over_all_patterns_finds() {
        let all = texts(b"ab*?[]\\", 4);
        let globs: Vec<_> =
            all.iter().map(|it| Glob::new(it, usize::MAX).expect("short")).collect();
        let mut patterns = Patterns::default();
        for pattern in &all {
            patterns.insert(pattern);
        }
        for channel in texts(b"ab*", 3) {
            let walked = all.iter().zip(&globs).filter(|(_, glob)| glob.matches(&channel));
            let walked: Vec<&[u8]> = walked.map(|(pattern, _)| pattern.as_slice()).collect();
            assert_eq!(patterns.matching(&channel), walked);
        }
        for pattern in &all {
            patterns.remove(pattern);
        }
        assert!(patterns.buckets.is_empty());
    }

    #[test]
    fn a_channel_is_not_compared_with_patterns_that_have_other_ends() {
        let mut patterns = Patterns::default();
        for number in 0..1_000 {
            patterns.insert(format!("user:{number}:*").as_bytes());
            patterns.insert(format!("user:*:{number}").as_bytes());
        }
        assert_eq!(patterns.matching(b"user:7:8"), [b"user:*:8", b"user:7:*"]);
        let globs = patterns.buckets.values().flat_map(BTreeMap::values).flat_map(Bucket::values);
        assert_eq!(globs.filter(|glob| glob.get().is_some()).count(), 2);
    }
}
