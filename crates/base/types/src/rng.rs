//! The deterministic random number generator: SplitMix64 (Steele, Lea and Flood, 2014). It is not suitable for secrets.
//!
//! Its output must not change. Replica placement, Raft's election timeouts, the blocks of the flush test and every recorded
//! simulator seed depend on it.

/// The amount by which the state advances for each number.
pub const INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;

/// A stream of pseudo-random numbers. Equal seeds give equal streams on every machine.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates the stream for `seed`.
    #[inline]
    pub const fn new(seed: u64) -> Rng {
        Rng(seed)
    }

    /// Returns 64 random bits.
    #[inline]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(INCREMENT);
        mix(self.0)
    }

    /// Returns a number in `0..n`, or 0 if `n` is 0.
    #[inline]
    pub fn below(&mut self, n: u64) -> u64 {
        self.next().checked_rem(n).unwrap_or(0)
    }

    /// Like [`Rng::below`], but scales by a multiplication instead of dividing, and so returns other numbers.
    #[inline]
    pub fn scaled_below(&mut self, n: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(n)) >> 64) as u64
    }

    /// [`Rng::below`] for lengths and indexes.
    #[inline]
    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// Returns true with a probability of 1/`n`.
    #[inline]
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Returns true with a probability of `percent` percent.
    #[inline]
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns a random item. Panics if there is none.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.index(items.len())]
    }
}

/// The generator's output function: a bijection in which every input bit affects every output bit.
#[inline]
pub const fn mix(z: u64) -> u64 {
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_is_stable() {
        let mut rng = Rng::new(0);
        assert_eq!([rng.next(), rng.next()], [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4]);
        assert_eq!((Rng::new(0).below(256), Rng::new(0).scaled_below(256)), (0xaf, 0xe2));
        assert_eq!((rng.below(0), rng.scaled_below(0)), (0, 0));
    }
}
