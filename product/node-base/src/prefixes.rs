//! Finds the prefixes of a key in an ordered map, without a lookup for each of the key's lengths.
//!
//! Every prefix of a key sorts at or before the key. So the search looks at the last name at or
//! before the key. That name is a prefix, or else shares only some first bytes with the key, and no
//! longer prefix can be in the map. Either way, the search goes on with a shorter key.

use std::collections::BTreeMap;
use std::iter;
use std::ops::Bound::{Included, Unbounded};

/// The entries whose names are prefixes of `key`, longest first.
pub fn prefixes_of<'a, V>(
    map: &'a BTreeMap<Vec<u8>, V>,
    key: &[u8],
) -> impl Iterator<Item = (&'a [u8], &'a V)> {
    // No remaining prefix is longer than this; `None` after the empty prefix.
    let mut longest = Some(key.len());
    iter::from_fn(move || {
        loop {
            let before = (Unbounded, Included(&key[..longest?]));
            let (name, value) = map.range::<[u8], _>(before).next_back()?;
            let common = name.iter().zip(key).take_while(|(one, other)| one == other).count();
            if common == name.len() {
                longest = common.checked_sub(1);
                return Some((name.as_slice(), value));
            }
            longest = Some(common);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_prefixes_are_found_among_their_neighbours() {
        let names = ["", "a", "aa", "ab", "aba", "abb", "abca", "b"];
        let map = BTreeMap::from(names.map(|name| (name.as_bytes().to_vec(), name)));
        for key in ["", "a", "abc", "abbb", "ac", "c"] {
            let found: Vec<_> = prefixes_of(&map, key.as_bytes()).map(|(_, name)| *name).collect();
            let expected: Vec<_> =
                names.into_iter().rev().filter(|it| key.starts_with(it)).collect();
            assert_eq!(found, expected, "{key}");
        }
    }
}
