//! Scenarios in which a chunk server restarts after its disk has lost a write to the map or the superblock.

use super::super::{ChunkActor, ClusterConfig};
use super::fixture::{Fixture, ensure, expect_value, setup_with};
use super::restored::{check_repaired, stop};
use crate::actor::SlotId;
use crate::catalog::Script;
use crate::disks::WriteFault;
use crate::world::S;
use host::disk::Directory;
use wire::events::Kind;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "lost-leaf",
            "a member restarts with an older leaf in its map, is repaired, and then serves reads alone",
            lost_leaf as Script,
        ),
        (
            "lost-leaf-and-second-restart",
            "that member is killed before it has registered, and the leader still learns of the loss",
            lost_leaf_and_second_restart as Script,
        ),
        (
            "lost-superblock",
            "a member restarts after its disk has lost a superblock, and keeps its replica",
            lost_superblock as Script,
        ),
    ]
}

/// Overwrites a block, and stops a member whose disk loses the next write to `file`. Returns the member and the new value.
fn with_lost_write(file: &str, mutant: Option<&str>) -> Result<(Fixture, SlotId, u64), String> {
    let mut c = setup_with(ClusterConfig { waits_for_restarts: true, ..ClusterConfig::default() }, mutant)?;
    c.settled_write(c.clients[0], 0)?;
    let member = c.three_members()?[0];
    // The checkpoints of a restart leave valid leaves with the old value in the free places.
    stop(&mut c, member)?;
    c.start(&[member]);
    c.driver.run_for(3 * S);
    let value = c.settled_write(c.clients[0], 0)?;
    c.driver.flush(c.clients[0], 0)?;
    ensure(c.three_members()?.contains(&member), "the member was dropped before the fault")?;
    let disk = &mut c.driver.world.slot_mut(member).disk;
    disk.write_fault = Some((disk.memory.open(file).map_err(|e| e.to_string())?, WriteFault::Lost));
    stop(&mut c, member)?;
    ensure(c.driver.world.slot(member).disk.write_fault.is_none(), "no write was lost")?;
    Ok((c, member, value))
}

fn check_serves_alone(mut c: Fixture, member: SlotId, value: u64) -> Result<(), String> {
    check_repaired(&mut c, member, value)?;
    let others: Vec<SlotId> = c.cs.iter().copied().filter(|cs| *cs != member).collect();
    c.kill(&others);
    c.driver.run_for(5 * S);
    expect_value("the block on the only server", c.driver.read(c.clients[0], 0, 0)?, value)?;
    c.start(&others);
    c.driver.finish()
}

fn lost_leaf(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, member, value) = with_lost_write("map", mutant)?;
    c.start(&[member]);
    c.driver.run_for(5 * S);
    let events = c.events(Kind::CsCorrupt)?;
    ensure(events.len() == 1 && events[0].contains("has lost a write"), format!("unexpected events: {events:?}"))?;
    check_serves_alone(c, member, value)
}

fn lost_leaf_and_second_restart(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, member, value) = with_lost_write("map", mutant)?;
    let mds = c.mds.clone();
    c.partition(member, &mds);
    c.start(&[member]);
    c.driver.run_for(S);
    c.kill(&[member]);
    c.heal_partition(member, &mds);
    c.start(&[member]);
    c.driver.run_for(5 * S);
    let chunk = c.first_chunk()?.id;
    let server = c.driver.world.node::<ChunkActor>(member).ok_or("the member is not running")?;
    ensure(server.0.store().server().absent_mark >= chunk, "a replica that has vanished would count as empty")?;
    check_serves_alone(c, member, value)
}

fn lost_superblock(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, member, value) = with_lost_write("super", mutant)?;
    c.power_cycle(&[member]);
    c.driver.run_until("the start", 10 * S, |s| s.world.is_up(member))?;
    let server = c.driver.world.node::<ChunkActor>(member).ok_or("the member is not running")?;
    ensure(server.0.store().replicas().all(|replica| !replica.unclean), "the clean shutdown was lost")?;
    check_serves_alone(c, member, value)
}
