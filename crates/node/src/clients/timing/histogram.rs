//! A log-linear histogram of latencies.

/// Buckets per power of two, so a latency is accurate to a sixteenth.
const BUCKETS_PER_POWER: u64 = 16;
/// Longer latencies are clamped to this one, microseconds: a day.
const MICROS_MAX: u64 = 86_400_000_000;

/// Counts of latencies in microseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Histogram {
    counts: Vec<u64>,
    total: u64,
}

impl Histogram {
    /// Records `count` commands that took `micros`.
    pub(crate) fn add(&mut self, micros: u64, count: u64) {
        let bucket = bucket_of(micros.min(MICROS_MAX));
        if bucket >= self.counts.len() {
            self.counts.resize(bucket + 1, 0);
        }
        self.counts[bucket] += count;
        self.total += count;
    }

    /// The number of recorded commands.
    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    /// The latency at a quantile given in thousandths, microseconds.
    pub(crate) fn percentile(&self, of_thousand: u64) -> u64 {
        let rank = (self.total * of_thousand).div_ceil(1_000).max(1);
        let mut counted = 0;
        let bucket = self.counts.iter().position(|count| {
            counted += count;
            counted >= rank
        });
        bucket.map_or(0, bucket_max)
    }

    /// Cumulative counts of commands below each power of two of microseconds. Omits powers that add
    /// no commands.
    pub(crate) fn cumulative_counts(&self) -> Vec<(u64, u64)> {
        let (mut below, mut counted, mut power) = (Vec::new(), 0, 1);
        for (bucket, count) in self.counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            counted += count;
            while power <= bucket_max(bucket) {
                power *= 2;
            }
            match below.last_mut() {
                Some((last, most)) if *last == power => *most = counted,
                _ => below.push((power, counted)),
            }
        }
        below
    }
}

/// The bucket of a latency.
fn bucket_of(micros: u64) -> usize {
    if micros < BUCKETS_PER_POWER {
        return micros as usize;
    }
    let power = u64::from(micros.ilog2());
    let step = micros >> (power - u64::from(BUCKETS_PER_POWER.ilog2()));
    ((power - u64::from(BUCKETS_PER_POWER.ilog2())) * BUCKETS_PER_POWER + step) as usize
}

/// The highest latency in a bucket.
fn bucket_max(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    if bucket < BUCKETS_PER_POWER {
        return bucket;
    }
    let (power, step) =
        (bucket / BUCKETS_PER_POWER - 1, bucket % BUCKETS_PER_POWER + BUCKETS_PER_POWER);
    ((step + 1) << power) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_known_to_a_sixteenth() {
        for micros in (0..5_000).chain([1 << 20, (1 << 20) - 1, 123_456_789, MICROS_MAX]) {
            let longest = bucket_max(bucket_of(micros));
            assert!(
                (micros..=micros + micros / BUCKETS_PER_POWER).contains(&longest),
                "{micros}: {longest}"
            );
        }
    }

    #[test]
    fn percentiles_and_powers_of_two() {
        let mut times = Histogram::default();
        assert_eq!((times.percentile(500), times.cumulative_counts()), (0, Vec::new()));
        for (micros, count) in [(0, 1), (3, 8), (5, 90), (900, 1)] {
            times.add(micros, count);
        }
        assert_eq!(times.total(), 100);
        assert_eq!([1, 90, 500, 990, 999].map(|of| times.percentile(of)), [0, 3, 5, 5, 927]);
        assert_eq!(times.cumulative_counts(), [(1, 1), (4, 9), (8, 99), (1_024, 100)]);
    }
}
