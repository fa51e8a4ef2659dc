//! Looks at the old content in the chunk servers' stores.

use super::cells::WINDOWS;
use crate::actor::SlotId;
use crate::cluster::ChunkActor;
use crate::cluster::survey::Survey;
use crate::world::World;
use bytes::Bytes;
use chunk_store::{ChunkStore, Done, Effects, OpenOptions, StoreError, Ticket, Version};
use host::memory::MemoryDisk;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use types::{BLOCK, BootVerifier, ChunkId};

/// Checks that each snapshot is the same on all members. They must have flushed their records.
pub fn compare(world: &mut World, survey: &Survey) -> Result<(), String> {
    let mut stores: BTreeMap<SlotId, (ChunkStore, MemoryDisk)> = BTreeMap::new();
    for chunk in survey.chunks() {
        let state = super::newest_state(world).ok_or("no metadata server is running")?;
        let Some(chunk_blocks) = state.inode(chunk.ino).map(|inode| (1 << inode.layout.chunk_log2) / BLOCK) else {
            continue;
        };
        let used =
            WINDOWS.into_iter().flatten().step_by(2).map(|cell| cell / 2).filter(|b| b / chunk_blocks == chunk.index);
        // A clone's bitmap follows the data.
        let blocks = Vec::from_iter(used.map(|block| block % chunk_blocks).chain([chunk_blocks]));
        let ids = state.snapshots_of(chunk.ino).map(|snapshot| snapshot.id);
        let wanted =
            Vec::from_iter(ids.flat_map(|snapshot| blocks.iter().map(move |&block| Version { block, snapshot })));
        let mut first = None;
        for member in chunk.members.iter().filter(|_| !wanted.is_empty()) {
            let Some(slot) = survey.slot(*member).filter(|slot| !world.slot(*slot).disk_failed) else { continue };
            let (store, disk) = match stores.entry(slot) {
                Entry::Occupied(open) => open.into_mut(),
                Entry::Vacant(entry) => {
                    let disk = world.slot(slot).disk.memory.fork();
                    let opened = chunk_store::open(&mut disk.clone(), None, OpenOptions::new(BootVerifier(0)));
                    entry.insert((opened.map_err(|e| e.to_string())?.0, disk))
                }
            };
            let data = read(store, disk, chunk.id, &wanted).map_err(|e| format!("{member:?}: {e}"))?;
            let (other, expected) = first.get_or_insert((*member, data.clone()));
            if let Some(at) = data.iter().zip(expected.iter()).position(|(a, b)| a.is_some() && b.is_some() && a != b) {
                return Err(format!("{:?}: replicas {other:?} and {member:?} differ in {:?}", chunk.id, wanted[at]));
            }
        }
    }
    Ok(())
}

/// Checks that no replica of a file without snapshots has old content.
pub fn check_trimmed(world: &mut World, survey: &Survey) -> Result<(), String> {
    for chunk in survey.chunks() {
        if super::newest_state(world).is_none_or(|state| state.snapshots_of(chunk.ino).next().is_some()) {
            continue;
        }
        for member in &chunk.members {
            let server = survey.slot(*member).and_then(|slot| world.node::<ChunkActor>(slot));
            if let Some(bytes @ 1..) = server.map(|server| server.0.store().old_content_bytes(chunk.id)) {
                return Err(format!(
                    "{:?} has no snapshots, but {member:?} keeps {bytes} bytes of old content",
                    chunk.id
                ));
            }
        }
    }
    Ok(())
}

/// Returns `None` for a block with a flipped bit, which only the next scrub repairs. A version that is recorded as lost has zeros.
fn read(
    store: &mut ChunkStore,
    disk: &MemoryDisk,
    chunk: ChunkId,
    wanted: &[Version],
) -> Result<Vec<Option<Bytes>>, StoreError> {
    if store.replica(chunk).is_none() {
        return Ok(vec![Some(vec![0; BLOCK as usize].into()); wanted.len()]);
    }
    let mut fx = Effects::default();
    let run = |store: &mut ChunkStore, fx: &mut Effects| {
        while let Some((tag, op)) = fx.ops.pop() {
            store.complete(tag, disk.run(op), fx);
        }
    };
    store.load_versions(Ticket(1), chunk, &mut fx)?;
    run(store, &mut fx);
    store.read_versions(Ticket(2), chunk, wanted, &mut fx)?;
    run(store, &mut fx);
    match fx.done.pop() {
        Some((_, Done::Read { data, crcs })) => {
            let is_intact = |block: &[u8], crc| checksum::crc32c(block) == crc || block.iter().all(|byte| *byte == 0);
            let blocks = data.chunks(BLOCK as usize).zip(crcs);
            Ok(blocks.map(|(block, crc)| is_intact(block, crc).then(|| data.slice_ref(block))).collect())
        }
        other => Err(StoreError::Failed(format!("a read of versions ended with {other:?}"))),
    }
}
