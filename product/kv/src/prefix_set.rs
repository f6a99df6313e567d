//! A set of key prefixes, such as those of all search indexes.

/// Prefixes in ascending order, of which none begins with another one. So the only prefix that a
/// key may have is the last one that does not sort behind the key.
#[derive(Clone, Debug, Default)]
pub struct PrefixSet(Vec<Vec<u8>>);

impl PrefixSet {
    /// Creates the set that covers the keys with any of these prefixes.
    pub fn new(mut prefixes: Vec<Vec<u8>>) -> Self {
        prefixes.sort_unstable();
        // A prefix sorts directly before the longer ones that begin with it, and covers their keys.
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        Self(prefixes)
    }

    /// Whether the key begins with one of the prefixes.
    #[inline]
    pub fn covers(&self, key: &[u8]) -> bool {
        let end = self.0.partition_point(|prefix| &prefix[..] <= key);
        self.0[..end].last().is_some_and(|prefix| key.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longer_prefix_hides_no_shorter_one() {
        let set = PrefixSet::new(["ab", "c", "a"].map(Vec::from).to_vec());
        let keys = ["", "a", "abc", "ac", "b", "cc"];
        assert_eq!(
            keys.map(|key| set.covers(key.as_bytes())),
            [false, true, true, true, false, true]
        );
    }
}
