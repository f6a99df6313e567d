//! The ways to divide the values from 0 to `u64::MAX` into buckets.

/// A division of all values into buckets, which are numbered from 0 in ascending order. For every
/// value, `largest_in(bucket_of(value)) >= value`.
pub trait Bounds {
    /// The bucket of a value.
    fn bucket_of(value: u64) -> usize;

    /// The largest value of a bucket.
    fn largest_in(bucket: usize) -> u64;
}

/// `2^BITS` buckets between two powers of two. A bucket's largest value exceeds its other values by
/// at most a share of `2^-BITS`.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogLinear<const BITS: u32>;

impl<const BITS: u32> LogLinear<BITS> {
    const PER_POWER: u64 = 1 << BITS;
}

impl<const BITS: u32> Bounds for LogLinear<BITS> {
    fn bucket_of(value: u64) -> usize {
        // Small values have a bucket each.
        if value < Self::PER_POWER {
            return value as usize;
        }
        let shift = value.ilog2() - BITS;
        // The highest bit selects the power of two, and the next bits select the bucket within it.
        (u64::from(shift) * Self::PER_POWER + (value >> shift)) as usize
    }

    fn largest_in(bucket: usize) -> u64 {
        let bucket = bucket as u64;
        // This inverts `bucket_of`, and sets all the low bits that the shift has dropped.
        let shift = (bucket / Self::PER_POWER).saturating_sub(1);
        ((bucket - shift * Self::PER_POWER) << shift) | ((1 << shift) - 1)
    }
}

/// Round bounds from 50 to ten million, and one bucket for larger values. These are the `le` labels
/// of the Prometheus metrics; dashboards name them, so they never change.
#[derive(Clone, Copy, Debug, Default)]
pub struct Decimal;

impl Decimal {
    const BOUNDS: [u64; 17] = [
        50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
        1_000_000, 2_500_000, 5_000_000, 10_000_000,
    ];
}

impl Bounds for Decimal {
    #[inline]
    fn bucket_of(value: u64) -> usize {
        Self::BOUNDS.partition_point(|bound| *bound < value)
    }

    fn largest_in(bucket: usize) -> u64 {
        Self::BOUNDS.get(bucket).copied().unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that each number lies in its bucket, at most `error_max(number)` below the end.
    fn check_buckets<B: Bounds>(error_max: fn(u64) -> u64) {
        let around = (0..64).flat_map(|power| {
            let number = 1_u64 << power;
            [number - 1, number, number + 1, number + number / 3, number + (number - 1)]
        });
        for number in around.chain(0..5_000) {
            let at = B::bucket_of(number);
            let end = B::largest_in(at);
            assert!(end >= number && end - number <= error_max(number), "{number} {end}");
            assert!(at == 0 || B::largest_in(at - 1) < number, "{number}");
        }
    }

    #[test]
    fn every_number_lies_in_its_bucket_and_near_its_end() {
        check_buckets::<LogLinear<4>>(|number| number >> 4);
        check_buckets::<LogLinear<7>>(|number| number >> 7);
        check_buckets::<Decimal>(|_| u64::MAX);
    }
}
