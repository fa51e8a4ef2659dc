//! Injects corruption into chunk server disks. Only one server is corrupt at a time, and only while all other members
//! of its chunks are healthy.

use super::servers::ChunkActor;
use super::shards;
use super::survey::Survey;
use crate::actor::{Role, SlotId};
use crate::disks::WriteFault;
use crate::rng::Rng;
use crate::world::{S, World};
use chunk_store::Survey as Disk;
use host::disk::Directory;
use types::BLOCK;

/// How long a disk must appear intact to count as repaired. A write that will be lost or misdirected is still visible
/// in memory for a while.
const CONFIRM_REPAIRED_AFTER: u64 = 2 * S;

/// Injected corruption that may not have been repaired yet.
#[derive(Clone, Copy, Debug)]
pub struct Corruption {
    /// The journal position that the checkpoint must pass before a restart no longer reads the corrupt part. It applies
    /// only within `generation`, because a later process has already replayed the journal.
    journal: u64,
    generation: u32,
    /// Since when the disk has appeared intact.
    intact_since: Option<u64>,
}

impl Survey {
    /// Corrupts one disk. Returns false if that is not allowed now.
    pub fn corrupt(&mut self, world: &mut World, rng: &mut Rng) -> bool {
        let up = |s: &SlotId| world.is_up(*s) && (self.corrupted.is_empty() || self.corrupted.contains_key(s));
        let slots: Vec<SlotId> = world.slots_of(Role::Cs).into_iter().filter(up).collect();
        let Some(slot) = rng.pick(&slots).copied() else { return false };
        if !self.are_others_healthy(world, slot) {
            return false;
        }
        let Ok(found) = chunk_store::survey(&mut world.slot(slot).disk.memory.clone()) else { return false };
        let done = inject(world, slot, &found, rng);
        if done {
            self.corrupted.insert(
                slot,
                Corruption { journal: found.journal.1, generation: world.slot(slot).generation, intact_since: None },
            );
        }
        done
    }
    fn are_others_healthy(&self, world: &World, slot: SlotId) -> bool {
        let here = |m: &types::Member| self.slot(*m) == Some(slot);
        self.chunks().iter().filter(|c| c.members.iter().any(here)).all(|c| {
            let sound = |m: &types::Member| here(m) || self.is_running(world, *m) && self.is_healthy(world, c, *m, &[]);
            c.members.len() > 1 && c.members.iter().all(sound)
        })
    }

    /// Stops tracking disks that no longer hold any relevant corruption.
    pub(super) fn prune_repaired(&mut self, world: &mut World) {
        let now = world.now();
        for (slot, hit) in self.corrupted.clone() {
            let gone = world.slot(slot).disk_failed;
            let intact_since =
                if self.is_repaired(world, slot, &hit) { Some(hit.intact_since.unwrap_or(now)) } else { None };
            if gone || intact_since.is_some_and(|since| now - since >= CONFIRM_REPAIRED_AFTER) {
                self.corrupted.remove(&slot);
                world.note(|| format!("the disk of slot {} is repaired", slot.0));
            } else {
                self.corrupted.insert(slot, Corruption { intact_since, ..hit });
            }
        }
    }
    fn is_repaired(&self, world: &mut World, slot: SlotId, hit: &Corruption) -> bool {
        let s = world.slot(slot);
        let (mut disk, same_generation) = (s.disk.memory.clone(), s.generation == hit.generation);
        if s.disk.write_fault.is_some() {
            return false;
        }
        // The survey fails if a leaf of the page map is unreadable.
        let Ok(found) = chunk_store::survey(&mut disk) else { return false };
        if same_generation && found.journal.0 < hit.journal {
            return false;
        }
        let Some(s) = world.node::<ChunkActor>(slot).filter(|s| s.0.is_ready()) else { return false };
        let store = s.0.store();
        // This includes the shards that are about to be committed.
        let built = store.replicas().filter(|stored| stored.is_shard() && !stored.is_incomplete());
        let own = self.stripes.iter().filter(|(_, record)| record.servers().any(|cs| self.slot_of(cs) == Some(slot)));
        let mut stripes = built.map(|stored| stored.chunk).chain(own.map(|(stripe, _)| *stripe));
        if stripes.any(|stripe| found.corrupt_maps.contains(&stripe) || shards::read(store, &disk, stripe).is_err()) {
            return false;
        }
        self.chunks().iter().all(|c| {
            let here = |m: &&types::Member| self.slot(**m) == Some(slot) && self.has_clean_replica(c.id, **m);
            let is_whole = |(offset, length)| {
                let read = store.read_blocking(&mut disk.clone(), c.id, offset, length);
                read.is_ok_and(|(data, crcs)| data.chunks(BLOCK as usize).map(checksum::crc32c).eq(crcs))
            };
            let is_intact = || !found.corrupt_maps.contains(&c.id) && store.allocated(c.id).into_iter().all(is_whole);
            c.members.iter().find(here).is_none() || is_intact()
        })
    }
}

/// Applies one random kind of corruption to the disk of `slot`.
fn inject(world: &mut World, slot: SlotId, found: &Disk, rng: &mut Rng) -> bool {
    let memory = world.slot(slot).disk.memory.clone();
    let flip = |name: &str, offset: u64, rng: &mut Rng| {
        let at = offset + rng.below(u64::from(BLOCK));
        memory.flip_bits(name, at, 1 << rng.below(8));
    };
    let kind = rng.below(8);
    match kind {
        0..=2 => {
            for _ in 0..1 + rng.below(3) {
                let Some(b) = rng.pick(&found.blocks) else { return false };
                flip(&b.file, b.offset, rng);
                world.note(|| {
                    format!(
                        "flipped a bit in chunk {} block {} at offset {} of slot {}",
                        b.chunk, b.block, b.offset, slot.0
                    )
                });
            }
        }
        3 => {
            let Some((_, _, offset, _)) = rng.pick(&found.journaled) else { return false };
            flip("journal", *offset, rng);
        }
        4 => {
            let Some((offset, _)) = rng.pick(&found.batches) else { return false };
            flip("journal", *offset, rng);
        }
        5 => {
            let structures = [&found.leaves[..], &found.pages].concat();
            let Some((name, offset)) = rng.pick(&structures) else { return false };
            flip(name, *offset, rng);
        }
        _ => {
            let mut dir = memory.clone();
            let Ok(file) = dir.open("seg-00000") else { return false };
            let blocks = dir.size(file).map_or(0, |n| n / u64::from(BLOCK));
            // Choose an offset within the part of the segment that is likely to be in use.
            let at = (1 + rng.below(blocks.min(256) - 1)) * u64::from(BLOCK);
            let lie = if rng.percent(50) { WriteFault::Lost } else { WriteFault::Misplaced(at) };
            world.slot_mut(slot).disk.write_fault = Some((file, lie));
            world.note(|| format!("{lie:?} for slot {}", slot.0));
        }
    }
    world.note(|| format!("CORRUPTION of kind {kind} on the disk of slot {}", slot.0));
    true
}
