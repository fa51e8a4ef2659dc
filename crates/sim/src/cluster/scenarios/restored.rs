//! Scenarios in which a chunk server starts on an older copy of its store.

use super::super::{Chunks, Shape};
use super::cast::{Cast, cast_as, must, same};
use crate::actor::SlotId;
use crate::kept::Script;
use crate::world::S;
use host::memory::{MemoryDisk, MemoryRing};
use types::BLOCK;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "restored-after-missed-write",
            "a member misses a write and returns from a backup that also lacks an earlier one",
            after_missed_write as Script,
        ),
        (
            "restored-while-all-are-down",
            "a member is restored while every server is down; the new leader has only the replicated state",
            while_all_are_down as Script,
        ),
    ]
}

fn stop(c: &mut Cast, slot: SlotId) -> Result<(), String> {
    c.stage.world.stop(slot);
    c.stage.run_until("a clean shutdown", 10 * S, |s| !s.world.is_up(slot))
}

/// Restores a backup. The ring is cleared as by a reboot, because it would reveal the rollback.
fn restore(c: &mut Cast, member: SlotId, backup: MemoryDisk) {
    let slot = c.stage.world.slot_mut(member);
    (slot.disk.memory, slot.ring) = (backup, MemoryRing::new(slot.ring_size));
}

/// Backs up a stopped member, restarts it and overwrites a block. Returns the member, the backup and the new value.
fn overwritten_since_backup(c: &mut Cast) -> Result<(SlotId, MemoryDisk, u64), String> {
    c.settled_write(c.clients[0], 0)?;
    c.stage.flush(c.clients[0], 0)?;
    let member = c.three()?[0];
    stop(c, member)?;
    let backup = c.stage.world.slot(member).disk.memory.fork();
    c.start(&[member]);
    c.stage.run_for(3 * S);
    let value = c.settled_write(c.clients[0], 0)?;
    c.stage.flush(c.clients[0], 0)?;
    must(c.three()?.contains(&member), "the member was dropped before it was restored")?;
    Ok((member, backup, value))
}

/// Checks that the restored server is a member again, and that all replicas are identical and hold the latest value.
fn check_repaired(mut c: Cast, member: SlotId, value: u64) -> Result<(), String> {
    c.stage.run_for(10 * S);
    c.until_three("the repair", 30 * S)?;
    let (chunk, members) = (c.first_chunk()?.id, c.three()?);
    must(members.contains(&member), "another server replaced the restored one")?;
    let contents = members.map(|slot| {
        let mut disk = c.stage.world.slot(slot).disk.memory.clone();
        c.stage.world.node::<Chunks>(slot)?.0.store().read_now(&mut disk, chunk, 0, 64 * BLOCK).ok()
    });
    must(contents.iter().all(|c| c.is_some() && *c == contents[0]), "the replicas differ")?;
    same("the overwritten block", c.stage.read(c.clients[1], 0, 0)?, value)?;
    c.stage.finish()
}

fn after_missed_write(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast_as(Shape { patient: true, ..Shape::default() }, mutant)?;
    let (member, backup, value) = overwritten_since_backup(&mut c)?;
    stop(&mut c, member)?;
    // In another region, so that the dirty map does not cover the first block.
    c.settled_write(c.clients[0], 32)?;
    restore(&mut c, member, backup);
    c.start(&[member]);
    check_repaired(c, member, value)
}

fn while_all_are_down(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast_as(Shape { patient: true, ..Shape::default() }, mutant)?;
    let (member, backup, value) = overwritten_since_backup(&mut c)?;
    let servers = [c.mds.clone(), c.cs.clone()].concat();
    c.kill(&servers);
    restore(&mut c, member, backup);
    c.start(&servers);
    check_repaired(c, member, value)
}
