//! A latency histogram that is small enough for status replies.

/// How many durations have fallen into each bucket. Each power of two has four buckets, so a bucket is at most 25 %
/// wide. The first one ends at 16 µs, and the last one takes everything above 25 s.
///
/// The bounds are part of the protocol. Empty buckets at the end are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LatencyHistogram(Vec<u64>);

impl LatencyHistogram {
    /// Maximum number of buckets.
    pub const BUCKETS_MAX: usize = 84;

    /// A histogram with these counts. Counts beyond the last bucket are ignored.
    pub fn from_counts(counts: impl IntoIterator<Item = u64>) -> LatencyHistogram {
        LatencyHistogram(counts.into_iter().take(Self::BUCKETS_MAX).collect())
    }

    /// The count of each bucket.
    #[must_use]
    pub fn counts(&self) -> &[u64] {
        &self.0
    }

    /// Adds `count` equal durations.
    pub fn record(&mut self, micros: u64, count: u64) {
        let bucket = match micros.saturating_sub(1) {
            ..16 => 0,
            below => {
                let shift = below.ilog2() - 2;
                (4 * (shift as usize - 2) + (below >> shift) as usize - 3).min(Self::BUCKETS_MAX - 1)
            }
        };
        self.add_to(bucket, count);
    }

    /// Adds what was recorded between two states of another histogram.
    pub fn add_difference(&mut self, earlier: &LatencyHistogram, later: &LatencyHistogram) {
        for (bucket, count) in later.0.iter().enumerate() {
            self.add_to(bucket, count.saturating_sub(earlier.0.get(bucket).copied().unwrap_or(0)));
        }
    }

    /// The duration that this share of all durations does not exceed, interpolated within its bucket. `None` if the
    /// histogram is empty.
    #[must_use]
    pub fn quantile_micros(&self, share: f64) -> Option<u64> {
        let mut rank = share * self.0.iter().map(|count| *count as f64).sum::<f64>();
        for (bucket, count) in self.0.iter().map(|count| *count as f64).enumerate().filter(|(_, count)| *count > 0.0) {
            if rank <= count {
                let low = bucket.checked_sub(1).map_or(0, upper_bound_micros);
                let high = upper_bound_micros(bucket);
                return Some(low + ((high - low) as f64 * rank / count).round() as u64);
            }
            rank -= count;
        }
        None
    }

    fn add_to(&mut self, bucket: usize, count: u64) {
        if self.0.len() <= bucket {
            self.0.resize(bucket + 1, 0);
        }
        self.0[bucket] = self.0[bucket].saturating_add(count);
    }
}

/// The longest duration in a bucket: 16, 20, 24, 28, 32, 40, and so on.
fn upper_bound_micros(bucket: usize) -> u64 {
    (4 + bucket as u64 % 4) << (bucket / 4 + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_ends_at_its_upper_bound() {
        let buckets_for = |micros| {
            let mut histogram = LatencyHistogram::default();
            histogram.record(micros, 1);
            histogram.counts().len()
        };
        for bucket in 0..LatencyHistogram::BUCKETS_MAX - 1 {
            let bound = upper_bound_micros(bucket);
            assert_eq!([buckets_for(bound), buckets_for(bound + 1)], [bucket + 1, bucket + 2], "{bound}");
        }
        assert_eq!([buckets_for(0), buckets_for(u64::MAX)], [1, LatencyHistogram::BUCKETS_MAX]);
    }

    #[test]
    fn a_quantile_of_a_difference_ignores_earlier_durations() {
        let mut earlier = LatencyHistogram::default();
        earlier.record(5_000_000, 1_000);
        let mut later = earlier.clone();
        later.record(1_000, 980);
        later.record(30_000, 20);
        let mut recent = LatencyHistogram::default();
        assert_eq!(recent.quantile_micros(0.99), None);
        recent.add_difference(&earlier, &later);
        assert_eq!(recent.quantile_micros(0.98), Some(1_024));
        assert_eq!(recent.quantile_micros(0.99), Some((28_672 + 32_768) / 2));
    }
}
