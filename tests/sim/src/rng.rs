//! The simulator's random distributions. They are the only source of randomness, so a seed determines the whole run.

/// A stream of pseudo-random numbers. Equal seeds give equal streams on every machine.
#[derive(Clone, Debug)]
pub struct Rng(types::rng::Rng);

impl Rng {
    /// Creates the stream for `seed`.
    pub fn new(seed: u64) -> Rng {
        Rng(types::rng::Rng::new(seed ^ 0x5851_f42d_4c95_7f2d))
    }
    /// Derives an independent stream. `salt` distinguishes the uses of one seed.
    pub fn fork(&mut self, salt: u64) -> Rng {
        Rng::new(self.next().wrapping_add(salt.wrapping_mul(0xa076_1d64_78bd_642f)))
    }
    /// 64 random bits.
    #[expect(clippy::should_implement_trait, reason = "an endless stream is no iterator")]
    pub fn next(&mut self) -> u64 {
        self.0.next()
    }
    /// A number in 0..n; 0 when `n` is 0.
    pub fn below(&mut self, n: u64) -> u64 {
        self.0.scaled_below(n)
    }
    /// A number in `low..high`; `low` when the range is empty.
    pub fn range(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low))
    }
    /// Returns true with a probability of `ppm` per million.
    pub fn ppm(&mut self, ppm: u32) -> bool {
        self.below(1_000_000) < u64::from(ppm)
    }
    /// Returns true with a probability of `percent` percent.
    pub fn percent(&mut self, percent: u32) -> bool {
        self.ppm(percent * 10_000)
    }
    /// Returns a random item, or `None` if `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.below(items.len() as u64) as usize)
    }
    /// Returns a number up to `max` with a log-uniform distribution: usually small, occasionally near `max`.
    pub fn skewed(&mut self, max: u64) -> u64 {
        let bits = 64 - max.leading_zeros();
        let top = self.below(u64::from(bits) + 1);
        self.below((1 << top.min(63)).min(max) + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_seeds_equal_streams_and_sane_frequencies() {
        let (mut a, mut b, mut c) = (Rng::new(7), Rng::new(7), Rng::new(8));
        let (x, y): (Vec<_>, Vec<_>) = (0..100).map(|_| (a.next(), b.next())).unzip();
        assert_eq!(x, y);
        assert_ne!(x[0], c.next());
        let hits = (0..100_000).filter(|_| a.percent(10)).count();
        assert!((9_500..10_500).contains(&hits), "{hits}");
        let mut seen = [0; 7];
        (0..70_000).for_each(|_| seen[a.below(7) as usize] += 1);
        assert!(seen.iter().all(|n| (9_500..10_500).contains(n)), "{seen:?}");
        assert!((0..10_000).all(|_| a.skewed(300) <= 300));
    }
}
