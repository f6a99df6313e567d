//! The synonym groups of an index, from `FT.SYNUPDATE`.
//!
//! The query parser adds the synonyms to each word of a query (`query/terms.rs`). No index holds
//! them, so a change applies to all documents at once, and the index need not be built again.
//!
//! The synonyms are replicated with the index's definition. `FT.SYNDUMP` shows the groups of a word
//! in the order in which the word joined them, so each copy must keep that order.
//!
//! Invariant: the two maps of [`Synonyms`] hold the same pairs of a word and a group.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_resp::encode;

use crate::error::{Error, Result};
use crate::limits::SYNONYM_BYTES_MAX;
use crate::text::folded;

/// Counts against the limit for each word of a group, so that the limit also bounds their number.
const MEMBERSHIP_BYTES: usize = 16;

/// Groups of words. A query's word also finds the other words of its groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Synonyms {
    /// The groups of each folded word, in the order in which the word joined them.
    groups_of_words: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    /// The folded words of each group, by the group's name.
    words_of_groups: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
    /// The size of all [`Self::memberships`].
    bytes: usize,
}

impl Synonyms {
    /// Adds a word, in small letters, to a group. Fails, and changes nothing, beyond the limit on
    /// the size of all synonyms.
    pub fn add(&mut self, word: &[u8], group: &[u8]) -> Result<()> {
        let word = folded(word);
        if self.words_of_groups.get(group).is_some_and(|words| words.contains(&word)) {
            return Ok(());
        }
        let bytes = self.bytes + word.len() + group.len() + MEMBERSHIP_BYTES;
        if bytes > SYNONYM_BYTES_MAX {
            return Err(Error::too_many("bytes of synonyms", SYNONYM_BYTES_MAX));
        }
        self.bytes = bytes;
        self.words_of_groups.entry(group.to_vec()).or_default().insert(word.clone());
        self.groups_of_words.entry(word).or_default().push(group.to_vec());
        Ok(())
    }

    /// Lists each word with each of its groups. Adding these pairs in their order gives equal
    /// synonyms.
    pub fn memberships(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.groups_of_words.iter().flat_map(|(word, groups)| {
            groups.iter().map(|group| (word.as_slice(), group.as_slice()))
        })
    }

    /// Returns the commands that give an index these synonyms: for each, the arguments after
    /// `FT.SYNUPDATE index`.
    pub fn updates(&self) -> Vec<Vec<Vec<u8>>> {
        // The commands are sorted so that each word joins its first group before any word joins its
        // second. That keeps the order of each word's groups.
        let mut updates: BTreeMap<(usize, &[u8]), Vec<Vec<u8>>> = BTreeMap::new();
        for (word, groups) in &self.groups_of_words {
            for (rank, group) in groups.iter().enumerate() {
                let update = updates.entry((rank, group)).or_insert_with(|| vec![group.clone()]);
                // The command takes this word, right after the group, for its option. So the word
                // comes twice.
                if update.len() == 1 && word == b"skipinitialscan" {
                    update.push(word.clone());
                }
                update.push(word.clone());
            }
        }
        updates.into_values().collect()
    }

    /// Appends the reply to `FT.SYNDUMP`, in RESP3.
    pub fn dump(&self, out: &mut Vec<u8>) {
        encode::map_header(out, self.groups_of_words.len());
        for (word, groups) in &self.groups_of_words {
            encode::bulk(out, word);
            encode::array_header(out, groups.len());
            for group in groups {
                encode::bulk(out, group);
            }
        }
    }

    /// The words of the groups of a folded word. A word may come several times.
    pub(crate) fn of(&self, word: &[u8]) -> impl Iterator<Item = &[u8]> {
        let groups = self.groups_of_words.get(word).into_iter().flatten();
        groups.flat_map(|group| &self.words_of_groups[group]).map(Vec::as_slice)
    }
}
