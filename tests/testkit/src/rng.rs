//! A seeded random number generator for reproducible tests.

use std::sync::atomic::{AtomicU64, Ordering};
use types::rng::{INCREMENT, mix};

/// The stream of [`types::rng::Rng`], for threads that share it without a lock.
#[derive(Debug)]
pub struct Rng(AtomicU64);

impl Rng {
    /// Creates a generator from a seed.
    pub fn seeded(seed: u64) -> Rng {
        Rng(AtomicU64::new(seed))
    }
    /// Creates an independent generator whose seed is a hash of `parts`.
    pub fn from_parts(parts: &[u64]) -> Rng {
        Rng::seeded(parts.iter().fold(INCREMENT, |h, p| mix(h ^ mix(p.wrapping_add(INCREMENT)))))
    }
    /// Returns 64 random bits.
    pub fn next(&self) -> u64 {
        mix(self.0.fetch_add(INCREMENT, Ordering::Relaxed).wrapping_add(INCREMENT))
    }
    /// Returns a number in `0..n`, or 0 if `n` is 0.
    pub fn below(&self, n: u64) -> u64 {
        // The modulo bias is below 2^-40 for every `n` used here.
        self.next().checked_rem(n).unwrap_or(0)
    }
    /// Returns true with probability 1/`n`.
    pub fn one_in(&self, n: u64) -> bool {
        self.below(n) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_depends_only_on_the_seed() {
        let take = |seed| {
            let c = Rng::seeded(seed);
            (0..8).map(|_| c.next()).collect::<Vec<_>>()
        };
        assert_eq!(take(7), take(7));
        assert_ne!(take(7), take(8));
        assert_ne!(Rng::from_parts(&[1, 2]).next(), Rng::from_parts(&[2, 1]).next());
    }

    #[test]
    fn one_in_four_is_about_a_quarter() {
        let c = Rng::seeded(1);
        let hits = (0..4000).filter(|_| c.one_in(4)).count();
        assert!((850..1150).contains(&hits), "{hits}");
        assert_eq!(c.below(0), 0);
    }
}
