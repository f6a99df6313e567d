//! Log matching: if two logs contain an entry with the same index and term, then the logs are
//! identical in all entries up through the given index [Raft §5.3, Figure 3].
//!
//! Each entry's hash covers all earlier entries, so comparing one hash compares whole logs. A log
//! that starts at a snapshot takes the hash of the snapshot's last entry from a log that had the
//! entry.

use std::collections::BTreeMap;

use flotilla_shard::ShardId;

use super::shadow::{Shadow, ShadowWrite};

/// The hashes of all entries that any log has written.
#[derive(Debug, Default)]
pub(crate) struct LogMatching {
    shards: BTreeMap<ShardId, Vec<Words>>,
}

/// The terms seen at one index, each with its hash.
type Words = Vec<(u64, u64)>;

impl LogMatching {
    /// Checks a write that follows the log `before`. Returns the number of its entries that were
    /// known from another log.
    pub(crate) fn on_write(&mut self, before: &Shadow, write: &ShadowWrite) -> Result<u64, String> {
        let Some(first) = write.first() else { return Ok(0) };
        let shard = write.shard;
        let words = self.shards.entry(shard).or_default();
        let base = match write.snapshot {
            Some((index, term)) if index + 1 == first => Some(term),
            _ => before.term_at(first - 1),
        };
        let Some(term) = base else {
            // The write starts below a snapshot, which covers the earlier entries.
            return Ok(0);
        };
        let mut word = if first == 1 { Some(0) } else { at(words, first - 1, term) };
        let mut matched = 0;
        for (index, entry) in (first..).zip(&write.entries) {
            let Some(before) = word else { return Ok(matched) };
            let chain = entry.chain(before);
            word = Some(chain);
            let place = index as usize;
            if words.len() <= place {
                words.resize(place + 1, Words::new());
            }
            match words[place].iter().find(|(term, _)| *term == entry.term) {
                None => words[place].push((entry.term, chain)),
                Some((_, known)) if *known == chain => matched += 1,
                Some(_) => {
                    return Err(format!(
                        "shard {shard}: entry {index} of term {} is in two logs that differ \
                         at or before it",
                        entry.term
                    ));
                }
            }
        }
        Ok(matched)
    }
}

fn at(words: &[Words], index: u64, term: u64) -> Option<u64> {
    let words = words.get(usize::try_from(index).ok()?)?;
    words.iter().find(|(known, _)| *known == term).map(|(_, word)| *word)
}
