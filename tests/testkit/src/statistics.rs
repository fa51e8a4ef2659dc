//! Medians and percentiles of samples. Like `figure.rs`, this file uses only the standard library.

/// Returns the middle value, or the mean of the two middle values. Returns NaN if there is no sample.
pub fn median(samples: impl IntoIterator<Item = f64>) -> f64 {
    let sorted = sort(samples);
    if sorted.is_empty() {
        return f64::NAN;
    }
    f64::midpoint(sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2])
}

/// Returns the smallest sample that at least `percent` % of the samples do not exceed (the nearest-rank method). Returns NaN if
/// there is no sample.
pub fn percentile(samples: impl IntoIterator<Item = f64>, percent: usize) -> f64 {
    assert!(percent <= 100);
    let sorted = sort(samples);
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(f64::NAN)
}

fn sort(samples: impl IntoIterator<Item = f64>) -> Vec<f64> {
    let mut samples = Vec::from_iter(samples);
    samples.sort_by(f64::total_cmp);
    samples
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_an_even_number_of_samples_lies_between_the_middle_ones() {
        assert_eq!(median([9.0, 1.0, 4.0]), 4.0);
        assert_eq!(median([4.0, 1.0]), 2.5);
        assert!(median([]).is_nan());
    }

    #[test]
    fn a_percentile_is_the_sample_of_the_nearest_rank() {
        let samples = |count: u32| (1..=count).rev().map(f64::from);
        assert_eq!([0, 50, 99, 100].map(|percent| percentile(samples(100), percent)), [1.0, 50.0, 99.0, 100.0]);
        assert_eq!(percentile(samples(10), 99), 10.0);
        assert!(percentile([], 99).is_nan());
    }
}
