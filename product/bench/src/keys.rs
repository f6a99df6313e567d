//! Key distributions: uniform, or skewed towards a few hot keys.
//!
//! The skewed distribution is the *scrambled zipfian* of YCSB's core workloads. Ranks are drawn
//! from a zipfian distribution with exponent 0.99 over ten billion items [Gray et al. 1994], and a
//! hash spreads the ranks over the keys, so that hot keys are not adjacent [Cooper et al. 2010].
//! The first rank gets 3.8 % of all requests, regardless of the number of keys.
//!
//! A key is a number here, and `commands.rs` gives it a name. A *scan* is a run of consecutive keys
//! that interrupts the distribution, to show whether a cache keeps its hot keys. It is no `SCAN`
//! command.

use clap::ValueEnum;
use flotilla_raft::SplitMix64;

/// The exponent of YCSB.
const THETA: f64 = 0.99;
/// The number of items from which YCSB draws, regardless of the number of keys.
const ITEMS: f64 = 1e10;
/// The sum of `1 / rank^THETA` over all items, as hard-coded in YCSB.
const ZETA: f64 = 26.469_028_201_783_02;

/// A scan reads one in this many keys.
const SCANNED_PART: u64 = 10;
/// The draws from the start of one scan to that of the next, in lengths of a scan.
const SCAN_PERIOD: u64 = 4;

/// The distribution from which keys are drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Distribution {
    /// All keys are equally likely
    Uniform,
    /// A few hot keys get far more requests: YCSB's scrambled zipfian, exponent 0.99
    Zipfian,
}

impl Distribution {
    /// The name used on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Zipfian => "zipfian",
        }
    }
}

/// Draws keys.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    count: u64,
    zipfian: Option<Zipfian>,
    /// `None` for a workload without scans.
    scans: Option<Scans>,
}

/// The state of a workload's scans.
#[derive(Clone, Debug)]
struct Scans {
    /// The number of all draws so far.
    draws: u64,
    /// The first key of the latest scan.
    first: u64,
}

impl Keys {
    /// Keys from 0 up to, not including, `count`, which is not 0.
    pub(crate) fn new(count: u64, distribution: Distribution) -> Self {
        let zipfian = (distribution == Distribution::Zipfian).then(Zipfian::new);
        Self { count, zipfian, scans: None }
    }

    /// Interrupts the distribution by scans, each from a random key on.
    pub(crate) fn with_scans(self) -> Self {
        Self { scans: Some(Scans { draws: 0, first: 0 }), ..self }
    }

    /// The next key.
    pub(crate) fn draw(&mut self, random: &mut SplitMix64) -> u64 {
        if let Some(Scans { draws, first }) = &mut self.scans {
            let length = self.count.div_ceil(SCANNED_PART);
            let step = *draws % (SCAN_PERIOD * length);
            *draws += 1;
            if step == 0 {
                *first = random.below(self.count);
            }
            if step < length {
                return (*first + step) % self.count;
            }
        }
        match &self.zipfian {
            None => random.below(self.count),
            Some(zipfian) => scrambled(zipfian.rank(random.fraction())) % self.count,
        }
    }
}

/// The constants of Gray's method.
#[derive(Clone, Debug)]
struct Zipfian {
    /// The cumulative weight of the first two ranks.
    second: f64,
    alpha: f64,
    eta: f64,
}

impl Zipfian {
    fn new() -> Self {
        let second = 1.0 + 0.5_f64.powf(THETA);
        let eta = (1.0 - (2.0 / ITEMS).powf(1.0 - THETA)) / (1.0 - second / ZETA);
        Self { second, alpha: 1.0 / (1.0 - THETA), eta }
    }

    /// Maps a quantile, from 0 to 1, to its zero-based rank.
    fn rank(&self, quantile: f64) -> u64 {
        let part = quantile * ZETA;
        // The first two ranks are exact, and the formula approximates the others.
        if part < 1.0 {
            0
        } else if part < self.second {
            1
        } else {
            (ITEMS * (self.eta * quantile - self.eta + 1.0).powf(self.alpha)) as u64
        }
    }
}

/// FNV-1a over the eight bytes of a number. Takes the signed absolute value, as YCSB's Java does.
fn scrambled(rank: u64) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in rank.to_le_bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash.cast_signed().unsigned_abs()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(count: u64, distribution: Distribution, draws: u32) -> Vec<f64> {
        let (mut keys, mut random) = (Keys::new(count, distribution), SplitMix64::new(3));
        let mut seen = vec![0_u32; count as usize];
        for _ in 0..draws {
            seen[keys.draw(&mut random) as usize] += 1;
        }
        let mut shares: Vec<f64> = seen.iter().map(|&n| f64::from(n) / f64::from(draws)).collect();
        shares.sort_by(|a, b| b.total_cmp(a));
        shares
    }

    #[test]
    fn uniform_keys_come_alike_often() {
        let shares = shares(10, Distribution::Uniform, 100_000);
        assert!(shares.iter().all(|share| (0.095..0.105).contains(share)), "{shares:?}");
    }

    #[test]
    fn zipfian_keys_follow_their_law() {
        let shares = shares(1_000_000, Distribution::Zipfian, 400_000);
        // 1 / ZETA, and that share divided by 2^0.99 and by 10^0.99.
        for (rank, expected) in [(1, 0.037_78), (2, 0.019_02), (10, 0.003_87)] {
            let share = shares[rank - 1];
            assert!((share / expected - 1.0).abs() < 0.12, "rank {rank}: {share}");
        }
        let hundred: f64 = shares[..100].iter().sum();
        assert!((0.17..0.23).contains(&hundred), "{hundred}");
    }

    #[test]
    fn a_quarter_of_the_draws_are_scans() {
        let mut keys = Keys::new(10_000, Distribution::Zipfian).with_scans();
        let mut random = SplitMix64::new(3);
        let drawn: Vec<u64> = (0..8_000).map(|_| keys.draw(&mut random)).collect();
        let is_scan = |run: &[u64]| run.windows(2).all(|pair| pair[1] == (pair[0] + 1) % 10_000);
        let scans: Vec<bool> = drawn.chunks(1_000).map(is_scan).collect();
        assert_eq!(scans, [true, false, false, false].repeat(2));
        assert_ne!(drawn[0], drawn[4_000]);
    }

    #[test]
    fn ranks_have_no_holes_and_no_end_beyond_the_items() {
        let zipfian = Zipfian::new();
        assert_eq!([0.0, 0.037, 0.038, 0.056].map(|quantile| zipfian.rank(quantile)), [0, 0, 1, 1]);
        assert!((2..5).contains(&zipfian.rank(0.0569)));
        assert!(zipfian.rank(1.0 - f64::EPSILON) <= ITEMS as u64);
    }

    #[test]
    fn the_hash_is_that_of_ycsb() {
        // In Java's `Utils.fnvhash64`, rank 0 is the offset basis times the prime, eight times
        // over.
        let zero = (0..8)
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, _| hash.wrapping_mul(0x0000_0100_0000_01b3));
        assert_eq!(scrambled(0), zero.cast_signed().unsigned_abs());
        assert_ne!(scrambled(1), scrambled(2));
    }
}
