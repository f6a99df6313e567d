//! The compression of centroids, and the estimates that follow from the result.
//!
//! An estimate interpolates between the means of two neighbours. A centroid of weight 1 is one
//! exact observation, and takes no part in the interpolation. The order of the operations is that
//! of Dunning's `MergingDigest`, so the results equal those of Redis in each bit.
//!
//! A compression never merges the first or the last centroid, so their means are the minimum and
//! the maximum. A second compression changes nothing.

use std::f64::consts::TAU;

/// The mean and the number of neighbouring observations.
#[derive(Clone, Copy, Debug)]
pub(super) struct Centroid {
    pub(super) mean: f64,
    pub(super) weight: f64,
}

/// The compressed centroids of a digest. Each estimate of an empty digest is NaN.
#[derive(Debug)]
pub struct Summary {
    centroids: Vec<Centroid>,
    /// The weight before each centroid.
    starts: Vec<f64>,
    weight: f64,
}

impl Summary {
    pub(super) fn new(mut centroids: Vec<Centroid>, compression: u64) -> Self {
        compress(&mut centroids, compression);
        centroids.shrink_to_fit();
        let mut starts = Vec::with_capacity(centroids.len());
        let mut weight = 0.0;
        for centroid in &centroids {
            starts.push(weight);
            weight += centroid.weight;
        }
        Self { centroids, starts, weight }
    }

    pub(super) fn centroids(&self) -> &[Centroid] {
        &self.centroids
    }

    /// The number below which this share of the observations lies.
    pub fn quantile(&self, share: f64) -> f64 {
        let (Some(first), Some(last)) = (self.centroids.first(), self.centroids.last()) else {
            return f64::NAN;
        };
        let rank = share * self.weight;
        if rank < 1.0 || rank < self.middle(0) {
            return first.mean;
        }
        if rank > self.weight - 1.0 || rank >= self.middle(self.centroids.len() - 1) {
            return last.mean;
        }
        let within = self.starts.partition_point(|start| *start <= rank) - 1;
        let position = if rank < self.middle(within) { within - 1 } else { within };
        let left = self.centroids[position];
        let right = self.centroids[position + 1];
        let from_left = rank - self.middle(position) - left.exact_half();
        let to_right = self.middle(position + 1) - rank - right.exact_half();
        if from_left < 0.0 {
            return left.mean;
        }
        if right.is_exact() && to_right <= 0.0 {
            return right.mean;
        }
        let mean = (left.mean * to_right + right.mean * from_left) / (from_left + to_right);
        // Rounding may have swapped the two means, on which `clamp` panics.
        if mean < left.mean {
            return left.mean;
        }
        if mean > right.mean { right.mean } else { mean }
    }

    /// The share of the observations below a number. Equal observations count half.
    pub fn cdf(&self, number: f64) -> f64 {
        if self.centroids.is_empty() {
            return f64::NAN;
        }
        let below = self.centroids.partition_point(|centroid| centroid.mean < number);
        let not_above = self.centroids.partition_point(|centroid| centroid.mean <= number);
        if not_above == 0 {
            return 0.0;
        }
        if below == self.centroids.len() {
            return 1.0;
        }
        if below < not_above {
            // As in Redis, the last centroid alone counts as one observation of the maximum.
            if below == self.centroids.len() - 1 {
                return 1.0 - 0.5 / self.weight;
            }
            let equal: f64 = self.centroids[below..not_above].iter().map(|it| it.weight).sum();
            return (self.starts[below] + equal / 2.0) / self.weight;
        }
        let left = self.centroids[below - 1];
        let right = self.centroids[below];
        let between = f64::midpoint(left.weight, right.weight);
        let between = between - left.exact_half() - right.exact_half();
        let passed = between * (number - left.mean) / (right.mean - left.mean);
        (self.middle(below - 1) + left.exact_half() + passed) / self.weight
    }

    /// The mean of the observations between two shares of all, the lower share first.
    pub fn trimmed_mean(&self, low: f64, high: f64) -> f64 {
        let low = (self.weight * low).floor();
        let high = (self.weight * high).ceil();
        let mut sum = 0.0;
        let mut count = 0.0;
        for (centroid, &start) in self.centroids.iter().zip(&self.starts) {
            let above_low = centroid.weight - (low - start).clamp(0.0, centroid.weight);
            let taken = (high - start).clamp(0.0, above_low);
            sum += centroid.mean * taken;
            count += taken;
        }
        sum / count
    }

    /// The rank at the middle of a centroid.
    fn middle(&self, position: usize) -> f64 {
        self.starts[position] + self.centroids[position].weight / 2.0
    }
}

impl Centroid {
    fn is_exact(self) -> bool {
        self.weight <= 1.0
    }

    /// The weight on each side of the middle that lies exactly at the mean.
    fn exact_half(self) -> f64 {
        if self.is_exact() { 0.5 } else { 0.0 }
    }

    /// Takes the observations of the next higher centroid.
    fn absorb(&mut self, next: Self) {
        self.weight += next.weight;
        let mean = self.mean + (next.mean - self.mean) * next.weight / self.weight;
        if mean.is_finite() {
            self.mean = mean;
            return;
        }
        // The distance of the means has overflowed.
        let share = next.weight / self.weight;
        self.mean = (self.mean * (1.0 - share) + next.mean * share).clamp(f64::MIN, f64::MAX);
    }
}

/// Sorts centroids by their means. The weight breaks a tie, so the earlier order has no effect.
pub(super) fn sort(centroids: &mut [Centroid]) {
    centroids.sort_unstable_by(|one, other| {
        one.mean.total_cmp(&other.mean).then_with(|| one.weight.total_cmp(&other.weight))
    });
}

/// Sorts centroids, and merges neighbours while the scale function `k2` allows their weight.
pub(super) fn compress(centroids: &mut Vec<Centroid>, compression: u64) {
    sort(centroids);
    let total: f64 = centroids.iter().map(|centroid| centroid.weight).sum();
    let normalizer = compression as f64 / (TAU * total * libm::log(total));
    let limit_at = |weight: f64| {
        let share = weight / total;
        share * (1.0 - share)
    };
    let mut start = 0.0;
    centroids.dedup_by(|next, last| {
        let weight = last.weight + next.weight;
        let size = weight * normalizer;
        let fits = size <= limit_at(start) && size <= limit_at(start + weight);
        if fits {
            last.absorb(*next);
        } else {
            start += last.weight;
        }
        fits
    });
}
