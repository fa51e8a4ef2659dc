//! Computes a shard from others. The code works on columns of 64 bytes, so any blocks can be coded together.

use bytes::Bytes;
use reed_solomon_simd::{Error, ReedSolomonDecoder, ReedSolomonEncoder};
use std::collections::BTreeMap;
use types::{BLOCK, Scheme};

const BLOCK_BYTES: usize = BLOCK as usize;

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

/// Keeps the library's buffers between uses.
#[derive(Default)]
pub struct Codec {
    encoder: Option<ReedSolomonEncoder>,
    decoder: Option<ReedSolomonDecoder>,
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
            self.compute(*scheme, *target, known.collect::<Option<_>>()?, &mut out[bytes]).ok()??;
            start = end;
        }
        Some(())
    }

    fn compute(
        &mut self,
        scheme: Scheme,
        target: usize,
        known: BTreeMap<usize, &[u8]>,
        out: &mut [u8],
    ) -> Result<Option<()>, Error> {
        let (data, parity, length) = (usize::from(scheme.data), usize::from(scheme.parity), out.len());
        if let Some(shard) = known.get(&target) {
            out.copy_from_slice(shard);
            return Ok(Some(()));
        }
        let mut restored = None;
        if known.range(..data).count() < data {
            let decoder = match &mut self.decoder {
                Some(decoder) => decoder.reset(data, parity, length).map(|()| decoder)?,
                none => none.insert(ReedSolomonDecoder::new(data, parity, length)?),
            };
            for (number, shard) in known.iter().take(data) {
                match number.checked_sub(data) {
                    None => decoder.add_original_shard(*number, shard)?,
                    Some(number) => decoder.add_recovery_shard(number, shard)?,
                }
            }
            restored = Some(decoder.decode()?);
        }
        let original = |number| known.get(&number).copied().or_else(|| restored.as_ref()?.restored_original(number));
        if target < data {
            return Ok(original(target).map(|shard| out.copy_from_slice(shard)));
        }
        let encoder = match &mut self.encoder {
            Some(encoder) => encoder.reset(data, parity, length).map(|()| encoder)?,
            none => none.insert(ReedSolomonEncoder::new(data, parity, length)?),
        };
        (0..data).filter_map(original).try_for_each(|shard| encoder.add_original_shard(shard))?;
        Ok(encoder.encode()?.recovery(target - data).map(|shard| out.copy_from_slice(shard)))
    }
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
        let scheme = Scheme { data: 4, parity: 2 };
        let all = stripe(scheme);
        for (target, other) in (0..6).flat_map(|a| (0..6).map(move |b| (a, b))) {
            let left = all.clone().into_iter().filter(|(number, _)| ![target, other].contains(number));
            assert_eq!(compute(scheme, target, left.collect()).unwrap(), all[&target].data, "{target} and {other}");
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
