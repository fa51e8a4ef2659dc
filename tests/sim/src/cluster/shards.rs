//! Looks at the shards in the chunk servers' stores.

use super::servers::ChunkActor;
use super::survey::Survey;
use crate::actor::Role;
use crate::world::{S, World};
use bytes::Bytes;
use chunk_store::ChunkStore;
use host::memory::MemoryDisk;
use meta_state::StripeRecord;
use std::collections::{BTreeMap, BTreeSet};
use stripe::{BlockSet, Codec, Decoding, MANIFEST_BLOCKS_MAX, Manifest, Shard};
use types::{BLOCK, ChunkId};
use wire::stripes::shard_number;

/// For this long, a stripe may still be committed with a shard on a server that was wiped.
const DETECTION_TIME: u64 = 10 * S;

/// Returns the manifest and the other blocks of a shard. Fails unless it is complete and intact.
pub fn read(
    store: &ChunkStore,
    disk: &MemoryDisk,
    stripe: ChunkId,
) -> Result<(Manifest, BTreeMap<u32, Bytes>), String> {
    let stored = store.replica(stripe).filter(|stored| !stored.is_incomplete()).ok_or("it is missing")?;
    let mut blocks = BTreeMap::new();
    for (offset, length) in store.allocated(stripe) {
        let (data, crcs) = store.read_blocking(&mut disk.clone(), stripe, offset, length).map_err(|e| e.to_string())?;
        for (position, (block, crc)) in (offset / BLOCK..).zip(data.chunks(BLOCK as usize).zip(crcs)) {
            if checksum::crc32c(block) != crc {
                return Err(format!("block {position} does not match its checksum"));
            }
            blocks.insert(position, data.slice_ref(block));
        }
    }
    let coded = blocks.split_off(&MANIFEST_BLOCKS_MAX);
    let manifest = Manifest::decode(&Vec::from_iter(blocks.into_values()).concat()).map_err(|e| e.to_string())?;
    let is_complete = BlockSet::from_iter(coded.keys().copied()) == manifest.positions(shard_number(stored.replica));
    is_complete.then_some((manifest, coded)).ok_or("it has other blocks than its manifest lists".into())
}

impl Survey {
    /// Returns the number of servers that may have lost or corrupted shards which are not repaired yet.
    pub(super) fn count_damaged_servers(&self, world: &World) -> usize {
        let has_shards = |cs| self.stripes.iter().any(|(_, record)| record.servers().any(|other| other == cs));
        let roster = self.roster.borrow();
        let wiped = roster.wiped.iter().filter(|(cs, at)| world.now() < at + DETECTION_TIME || has_shards(*cs));
        let failed = world.slots_of(Role::Cs).into_iter().filter(|slot| world.slot(*slot).disk_failed);
        wiped.count() + failed.count() + self.corrupted.len()
    }

    /// Checks that every stripe has all its shards on different hosts, and that they are intact and fit together.
    pub(super) fn check_stripes(&self, world: &mut World) -> Result<(), String> {
        self.stripes.iter().try_for_each(|(id, record)| {
            self.check_stripe(world, *id, record).map_err(|why| format!("stripe {id} {:?}: {why}", record.shards))
        })
    }

    fn check_stripe(&self, world: &mut World, id: ChunkId, record: &StripeRecord) -> Result<(), String> {
        let (mut hosts, mut shards) = (BTreeSet::new(), Vec::new());
        for member in &record.shards {
            let slot = self.slot(*member).ok_or_else(|| format!("{member:?} has no server"))?;
            let (host, disk) = (world.slot(slot).host, world.slot(slot).disk.memory.clone());
            let store = world.node::<ChunkActor>(slot).ok_or_else(|| format!("{member:?} is down"))?.0.store();
            shards.push(read(store, &disk, id).map_err(|why| format!("{member:?}: {why}"))?);
            if !hosts.insert(host) || store.replica(id).is_some_and(|stored| stored.replica != member.replica()) {
                return Err(format!("{member:?} is misplaced"));
            }
        }
        let (scheme, manifest) = (record.scheme(), &shards[0].0);
        if shards.iter().any(|(other, _)| other != manifest) || manifest.geometry() != record.built.geometry {
            return Err("the manifests differ".into());
        }
        let (positions, zeros) = (manifest.positions(scheme.data.into()), Bytes::from_static(&[0; BLOCK as usize]));
        let content = |number: usize| {
            let blocks = positions.blocks().map(|position| &shards[number].1.get(&position).unwrap_or(&zeros)[..]);
            Bytes::from(Vec::from_iter(blocks).concat())
        };
        let shard = |number| (number, Shard { data: content(number), is_intact: vec![true; positions.len() as usize] });
        let data = BTreeMap::from_iter((0..scheme.data.into()).map(shard));
        for target in scheme.data.into()..scheme.shards() {
            let mut parity = vec![0; (positions.len() * BLOCK) as usize];
            Codec::default().decode(&Decoding { scheme, target, shards: data.clone() }, &mut parity);
            if parity != content(target) {
                return Err(format!("shard {target} is not the parity of the data"));
            }
        }
        Ok(())
    }
}
