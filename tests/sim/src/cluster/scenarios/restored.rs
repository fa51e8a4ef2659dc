//! Scenarios in which a chunk server starts on an older copy of its store.

use super::super::{ChunkActor, ClusterConfig};
use super::fixture::{Fixture, ensure, expect_value, setup_with};
use crate::actor::SlotId;
use crate::catalog::Script;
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
        (
            "restored-and-left-alone",
            "a restored member is repaired, and serves reads after every other chunk server has died",
            left_alone as Script,
        ),
    ]
}

pub(super) fn stop(c: &mut Fixture, slot: SlotId) -> Result<(), String> {
    c.driver.world.stop(slot);
    c.driver.run_until("a clean shutdown", 10 * S, |s| !s.world.is_up(slot))
}

/// Restores a backup. The ring is cleared as by a reboot, because it would reveal the rollback.
pub(super) fn restore(c: &mut Fixture, member: SlotId, backup: MemoryDisk) {
    let slot = c.driver.world.slot_mut(member);
    (slot.disk.memory, slot.ring) = (backup, MemoryRing::new(slot.ring_size));
}

/// Backs up a stopped member, restarts it and overwrites a block. Returns the member, the backup and the new value.
fn overwritten_since_backup(c: &mut Fixture) -> Result<(SlotId, MemoryDisk, u64), String> {
    c.settled_write(c.clients[0], 0)?;
    c.driver.flush(c.clients[0], 0)?;
    let member = c.three_members()?[0];
    stop(c, member)?;
    let backup = c.driver.world.slot(member).disk.memory.fork();
    c.start(&[member]);
    c.driver.run_for(3 * S);
    let value = c.settled_write(c.clients[0], 0)?;
    c.driver.flush(c.clients[0], 0)?;
    ensure(c.three_members()?.contains(&member), "the member was dropped before it was restored")?;
    Ok((member, backup, value))
}

/// Checks that the restored server is a member again, and that all replicas are identical and hold the latest value.
pub(super) fn check_repaired(c: &mut Fixture, member: SlotId, value: u64) -> Result<(), String> {
    c.driver.run_for(10 * S);
    c.until_three_members("the repair", 30 * S)?;
    let (chunk, members) = (c.first_chunk()?.id, c.three_members()?);
    ensure(members.contains(&member), "another server replaced the restored one")?;
    let contents = members.map(|slot| {
        let mut disk = c.driver.world.slot(slot).disk.memory.clone();
        c.driver.world.node::<ChunkActor>(slot)?.0.store().read_blocking(&mut disk, chunk, 0, 64 * BLOCK).ok()
    });
    ensure(contents.iter().all(|c| c.is_some() && *c == contents[0]), "the replicas differ")?;
    expect_value("the overwritten block", c.driver.read(c.clients[1], 0, 0)?, value)
}

fn after_missed_write(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { waits_for_restarts: true, ..ClusterConfig::default() }, mutant)?;
    let (member, backup, value) = overwritten_since_backup(&mut c)?;
    stop(&mut c, member)?;
    // In another region, so that the dirty map does not cover the first block.
    c.settled_write(c.clients[0], 32)?;
    restore(&mut c, member, backup);
    c.start(&[member]);
    check_repaired(&mut c, member, value)?;
    c.driver.finish()
}

fn while_all_are_down(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { waits_for_restarts: true, ..ClusterConfig::default() }, mutant)?;
    let (member, backup, value) = overwritten_since_backup(&mut c)?;
    let servers = [c.mds.clone(), c.cs.clone()].concat();
    c.kill(&servers);
    restore(&mut c, member, backup);
    c.start(&servers);
    check_repaired(&mut c, member, value)?;
    c.driver.finish()
}

fn left_alone(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { waits_for_restarts: true, ..ClusterConfig::default() }, mutant)?;
    let (member, backup, value) = overwritten_since_backup(&mut c)?;
    stop(&mut c, member)?;
    restore(&mut c, member, backup);
    c.start(&[member]);
    check_repaired(&mut c, member, value)?;
    let others: Vec<SlotId> = c.cs.iter().copied().filter(|cs| *cs != member).collect();
    c.kill(&others);
    c.driver.run_for(5 * S);
    expect_value("the block on the only server", c.driver.read(c.clients[0], 0, 0)?, value)?;
    c.start(&others);
    c.driver.finish()
}
