//! Sums by name in fixed memory: the heaviest keys, prefixes and clients of an endless stream.
//!
//! A tally is exact until it has [`NAMES_MAX`] names. It then drops the lighter half, and the
//! highest dropped rank becomes the *floor*. A new name begins at the floor, so that it can
//! overtake older ones, as in Space-Saving [Metwally et al., 2005]. Unknown names are admitted once
//! for each floor's worth of their weight, as in sticky sampling [Manku and Motwani, 2002]. So a
//! stream of unique names allocates seldom.
//!
//! Invariant: a sum is never too high. It lacks about the floor, which is at most the total weight
//! divided by half of [`NAMES_MAX`].

use std::cmp::Reverse;
use std::collections::BTreeMap;

use flotilla_node_io::transport::codec::{Amount, Row};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The most names of a tally.
const NAMES_MAX: usize = 1_024;
/// A row keeps this many bytes of its name.
pub(crate) const NAME_BYTES_MAX: usize = 512;
/// A node reports this many rows of each kind.
pub(crate) const ROWS_MAX: usize = 100;

/// A key has at most this many prefixes, which lie within its first [`PREFIX_BYTES_MAX`] bytes.
pub(crate) const PREFIX_DEPTH_MAX: usize = 3;
const PREFIX_BYTES_MAX: usize = 96;
/// The separators of a key without a colon.
const OTHER_SEPARATORS: &[u8] = b"/|#._-";
/// Fewer letters before a number are more likely the start of a random id than a prefix.
const WORD_BYTES_MIN: usize = 3;

/// The sums of the heaviest names.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    /// By the hash of the database and the name. Each row has the floor at its admission.
    rows: BTreeMap<u64, (Row, u64)>,
    floor: u64,
    /// The weight of the unknown names since the last admission.
    skipped: u64,
}

impl Tally {
    /// Adds to a name's sums.
    pub(crate) fn add(&mut self, database: u8, name: &[u8], amount: Amount) {
        let name = name.get(..NAME_BYTES_MAX).unwrap_or(name);
        let hash = xxh3_64_with_seed(name, database.into());
        if let Some((row, _)) = self.rows.get_mut(&hash) {
            return row.amount.add(amount);
        }
        self.skipped += amount.weight;
        if self.skipped < self.floor {
            return;
        }
        self.skipped = 0;
        self.rows.insert(hash, (Row { database, name: name.to_vec(), amount }, self.floor));
        if self.rows.len() >= NAMES_MAX {
            self.drop_lighter_half();
        }
    }

    #[cold]
    fn drop_lighter_half(&mut self) {
        let rank = |(row, floor): &(Row, u64)| row.amount.weight.saturating_add(*floor);
        let mut ranks: Vec<u64> = self.rows.values().map(rank).collect();
        let median = *ranks.select_nth_unstable(NAMES_MAX / 2).1;
        self.rows.retain(|_, row| rank(row) > median);
        self.floor = median;
    }

    /// The rows, in no order.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.values().map(|(row, _)| row)
    }
}

/// Sums the rows of equal names, and returns the heaviest `count`, the heaviest first.
pub(crate) fn heaviest<'a>(rows: impl IntoIterator<Item = &'a Row>, count: usize) -> Vec<Row> {
    let mut sums: BTreeMap<(u8, &[u8]), Amount> = BTreeMap::new();
    for row in rows {
        sums.entry((row.database, &row.name)).or_default().add(row.amount);
    }
    let mut sums: Vec<_> = sums.into_iter().collect();
    sums.sort_by_key(|(_, amount)| Reverse(amount.weight));
    let row = |((database, name), amount)| Row { database, name: Vec::from(name), amount };
    sums.into_iter().take(count).map(row).collect()
}

/// The sums by prefix. Each depth has a tally of its own, so that the many prefixes such as
/// `user:17:` don't displace a small one such as `lock:`.
#[derive(Clone, Debug, Default)]
pub(crate) struct PrefixTally([Tally; PREFIX_DEPTH_MAX]);

impl PrefixTally {
    /// Adds to each prefix of a key.
    pub(crate) fn add(&mut self, database: u8, key: &[u8], amount: Amount) {
        for (tally, prefix) in self.0.iter_mut().zip(prefixes_of(key)) {
            tally.add(database, prefix, amount);
        }
    }

    /// The heaviest prefixes of each depth, summed over several tallies.
    pub(crate) fn heaviest_of(tallies: &[&Self]) -> Vec<Row> {
        let of_depth = |depth| {
            let tallies = tallies.iter().filter_map(move |it| it.0.get(depth));
            heaviest(tallies.flat_map(Tally::rows), ROWS_MAX)
        };
        (0..PREFIX_DEPTH_MAX).flat_map(of_depth).collect()
    }
}

/// A key's prefixes, the shortest first: up to each colon, or else up to each occurrence of the
/// first other separator. A key without separators has one prefix: the word before its number, or
/// the empty one.
fn prefixes_of(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let head = key.get(..PREFIX_BYTES_MAX).unwrap_or(key);
    let is_separator = |byte: &u8| OTHER_SEPARATORS.contains(byte);
    let separator =
        if head.contains(&b':') { Some(b':') } else { head.iter().copied().find(is_separator) };
    let ends = (1..).zip(head).filter(move |(_, byte)| Some(**byte) == separator);
    let word_end = separator.is_none().then(|| {
        head.iter().position(u8::is_ascii_digit).filter(|end| *end >= WORD_BYTES_MIN).unwrap_or(0)
    });
    ends.map(|(end, _)| end).chain(word_end).filter_map(|end| head.get(..end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(weight: u64) -> Amount {
        Amount { count: 1, bytes: weight, weight }
    }

    #[test]
    fn prefixes_end_at_separators() {
        for (key, expected) in [
            ("bull:mail:17", &["bull:", "bull:mail:"][..]),
            ("rate_limit:10.0.0.1", &["rate_limit:"]),
            ("sess_a-b_c", &["sess_", "sess_a-b_"]),
            ("key123", &["key"]),
            ("a3f9", &[""]),
            ("", &[""]),
        ] {
            let found: Vec<_> = prefixes_of(key.as_bytes()).map(String::from_utf8_lossy).collect();
            assert_eq!(found, expected, "{key}");
        }
    }

    #[test]
    fn late_heavy_name_is_found_among_unique_ones() {
        let mut tally = Tally::default();
        for number in 0..200_000_u64 {
            tally.add(0, &number.to_le_bytes(), one(100));
            if number >= 100_000 && xxh3_64_with_seed(b"", number).is_multiple_of(100) {
                tally.add(0, b"hot", one(100));
            }
            assert!(tally.rows.len() < NAMES_MAX);
        }
        let rows = heaviest(tally.rows(), 2);
        assert_eq!(rows[0].name, b"hot");
        assert!((850..1_100).contains(&rows[0].amount.count), "{rows:?}");
        assert_eq!(rows[1].amount.count, 1);
    }

    #[test]
    fn small_prefix_stays_exact_beside_many_nested_ones() {
        let mut tally = PrefixTally::default();
        for number in 0..50_000 {
            tally.add(0, format!("user:{number}:cart").as_bytes(), one(1_000));
            if number % 10_000 == 0 {
                tally.add(0, format!("lock:{number}").as_bytes(), one(10));
            }
        }
        let rows = PrefixTally::heaviest_of(&[&tally]);
        let sums: Vec<_> = rows.iter().take(2).map(|it| (&it.name[..], it.amount.bytes)).collect();
        assert_eq!(sums, [(&b"user:"[..], 50_000_000), (b"lock:", 50)]);
    }
}
