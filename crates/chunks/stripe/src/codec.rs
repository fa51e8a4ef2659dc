//! Computes a shard from others. The code works on columns of 64 bytes, so any blocks can be coded together.
//!
//! The code is linear: each shard is a sum of multiples of any k others. The library's decoder finds those factors once. Applying
//! them is several times as fast as its transforms, which are made for thousands of shards.

use bytes::Bytes;
use reed_solomon_simd::engine::{DefaultEngine, Engine, GF_MODULUS, GfElement, tables, utils};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use types::{BLOCK, Scheme};

const BLOCK_BYTES: usize = BLOCK as usize;
/// A column has the low bytes of 32 field elements, and then their high bytes.
const COLUMN: usize = 64;
/// Beyond this many sets of factors, all are forgotten.
const FACTORS_MAX: usize = 4096;

/// The same positions of one shard.
#[derive(Clone, Debug)]
pub struct Shard {
    pub data: Bytes,
    /// For each block, whether it matches its checksum.
    pub is_intact: Vec<bool>,
}

/// Enough shards to compute `target` at each position.
#[derive(Debug)]
pub struct Decoding {
    pub scheme: Scheme,
    pub target: usize,
    pub shards: BTreeMap<usize, Shard>,
}

/// The shards that make up another, each with the logarithm of its factor.
type Factors = Vec<(usize, GfElement)>;

#[derive(Default)]
pub struct Codec {
    /// Created on first use, because its tables take 8 MiB.
    engine: Option<DefaultEngine>,
    /// By the scheme, the target and the known shards.
    factors: BTreeMap<(Scheme, usize, Vec<usize>), Factors>,
}

impl Codec {
    /// Writes the target's blocks to `out`. Returns `None` if some position has too few intact shards.
    pub fn decode(&mut self, Decoding { scheme, target, shards }: &Decoding, out: &mut [u8]) -> Option<()> {
        let blocks = out.len() / BLOCK_BYTES;
        let intact_at = |at: usize| shards.iter().filter(move |(_, shard)| shard.is_intact.get(at) == Some(&true));
        let mut start = 0;
        while start < blocks {
            let is_alike =
                |at: &usize| intact_at(*at).map(|(number, _)| number).eq(intact_at(start).map(|(number, _)| number));
            let end = (start..blocks).find(|at| !is_alike(at)).unwrap_or(blocks);
            let bytes = start * BLOCK_BYTES..end * BLOCK_BYTES;
            let known = intact_at(start).map(|(number, shard)| Some((*number, shard.data.get(bytes.clone())?)));
            self.compute(*scheme, *target, known.collect::<Option<_>>()?, &mut out[bytes])?;
            start = end;
        }
        Some(())
    }

    fn compute(&mut self, scheme: Scheme, target: usize, known: BTreeMap<usize, &[u8]>, out: &mut [u8]) -> Option<()> {
        if let Some(shard) = known.get(&target) {
            out.copy_from_slice(shard);
            return Some(());
        }
        if self.factors.len() >= FACTORS_MAX {
            self.factors.clear();
        }
        let sources = Vec::from_iter(known.keys().copied().take(scheme.data.into()));
        let factors = match self.factors.entry((scheme, target, sources)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let factors = find_factors(scheme, target, &entry.key().2)?;
                entry.insert(factors)
            }
        };
        let engine = self.engine.get_or_insert_with(DefaultEngine::new);
        // One block at a time stays in the CPU's cache. a·x + b·y is computed in place as (x·(a/b) + y)·b.
        for (number, block) in out.chunks_mut(BLOCK_BYTES).enumerate() {
            let sum = block.as_chunks_mut::<COLUMN>().0;
            for (nth, (source, factor)) in factors.iter().enumerate() {
                let columns = known[source][number * BLOCK_BYTES..][..BLOCK_BYTES].as_chunks().0;
                if nth == 0 {
                    sum.copy_from_slice(columns)
                } else {
                    utils::xor(sum, columns)
                }
                let next = factors.get(nth + 1).map_or(0, |(_, next)| *next);
                engine.mul(sum, if *factor >= next { factor - next } else { GF_MODULUS - (next - factor) });
            }
        }
        Some(())
    }
}

/// Computes the target from one column of each source, in which the nth source has 1 as its nth element and zeros elsewhere.
fn find_factors(scheme: Scheme, target: usize, sources: &[usize]) -> Option<Factors> {
    let (data, parity) = (usize::from(scheme.data), usize::from(scheme.parity));
    let unit = |nth: usize| Vec::from_iter((0..COLUMN).map(|at| u8::from(at == nth)));
    let mut originals = BTreeMap::from_iter(sources.iter().enumerate().map(|(nth, source)| (*source, unit(nth))));
    let recovery = originals.split_off(&data).into_iter().map(|(source, column)| (source - data, column));
    let restored = reed_solomon_simd::decode(data, parity, originals.clone(), recovery).ok()?;
    originals.extend(restored);
    let column = match target.checked_sub(data) {
        None => originals.remove(&target)?,
        Some(nth) => reed_solomon_simd::encode(data, parity, originals.values()).ok()?.into_iter().nth(nth)?,
    };
    // None is zero, because any k shards are independent.
    let element = |nth: usize| GfElement::from_le_bytes([column[nth], column[nth + COLUMN / 2]]);
    let log = &tables::get_exp_log().log;
    Some(sources.iter().enumerate().map(|(nth, source)| (*source, log[usize::from(element(nth))])).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fmt::Write;
    use types::rng::Rng;

    fn compute(scheme: Scheme, target: usize, shards: BTreeMap<usize, Shard>) -> Option<Vec<u8>> {
        let mut out = vec![0; shards.values().next()?.data.len()];
        Codec::default().decode(&Decoding { scheme, target, shards }, &mut out).map(|()| out)
    }

    /// Returns all shards of a stripe with three blocks in each.
    fn stripe(scheme: Scheme) -> BTreeMap<usize, Shard> {
        let mut rng = Rng::new(scheme.data.into());
        let shard = |data: Vec<u8>| Shard { data: data.into(), is_intact: vec![true; 3] };
        let mut random = || shard((0..3 * BLOCK / 8).flat_map(|_| rng.next().to_le_bytes()).collect());
        let data = BTreeMap::from_iter((0..scheme.data.into()).map(|number| (number, random())));
        (0..scheme.shards()).map(|number| (number, shard(compute(scheme, number, data.clone()).unwrap()))).collect()
    }

    #[test]
    fn the_parity_of_every_scheme_is_fixed() {
        let mut found = String::new();
        for scheme in Scheme::DATA.flat_map(|data| Scheme::PARITY.map(move |parity| Scheme { data, parity })) {
            let crcs = stripe(scheme).into_values().map(|shard| format!("{:08x}", checksum::crc32c(&shard.data)));
            writeln!(found, "{scheme} {}", Vec::from_iter(crcs.skip(scheme.data.into())).join(" ")).unwrap();
        }
        assert_eq!(found, include_str!("../golden/parity.txt"));
    }

    #[test]
    fn any_shard_comes_from_any_sufficient_others() {
        for scheme in [(4, 2), (2, 4), (16, 3)].map(|(data, parity)| Scheme { data, parity }) {
            let all = stripe(scheme);
            for (target, other) in all.keys().flat_map(|a| all.keys().map(move |b| (*a, *b))) {
                let left = all.clone().into_iter().filter(|(number, _)| ![target, other].contains(number));
                assert_eq!(compute(scheme, target, left.collect()).unwrap(), all[&target].data, "{target} and {other}");
            }
        }
    }

    #[test]
    fn each_position_uses_the_shards_that_are_intact_there() {
        let scheme = Scheme { data: 3, parity: 2 };
        let (all, mut damaged) = (stripe(scheme), stripe(scheme));
        let mut damage = |number: usize, block: usize| {
            let shard = damaged.get_mut(&number).unwrap();
            let mut data = shard.data.to_vec();
            data[block * BLOCK_BYTES] ^= 1;
            (shard.data, shard.is_intact[block]) = (data.into(), false);
            compute(scheme, 0, damaged.clone())
        };
        for (number, block) in [(0, 0), (1, 0), (0, 2), (2, 1), (3, 1), (4, 2)] {
            assert_eq!(damage(number, block).unwrap(), all[&0].data);
        }
        assert_eq!(damage(2, 0), None);
    }
}
