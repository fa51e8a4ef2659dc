//! Scenarios in which the metadata goes back in time, or a chunk loses all its servers.

use super::super::servers::CLUSTER;
use super::super::{ClusterConfig, MetaActor};
use super::fixture::{Fixture, ensure, expect_value, setup, setup_with};
use crate::actor::{AdminOp, AppOp, AppResult, SlotId};
use crate::catalog::Script;
use crate::world::S;
use host::memory::MemoryDisk;
use meta_state::{RestoreRequest, State};
use types::{InodeId, MdsId, Term};
use wire::admin::FileProblem;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "metadata-from-an-old-copy",
            "all metadata servers start from copies that name a dropped replica as a member; nothing is served",
            from_an_old_copy as Script,
        ),
        (
            "metadata-restored-twice",
            "a backup that predates a write and a replica move is restored, used, and restored again",
            restored_twice as Script,
        ),
        (
            "lost-chunk-returns",
            "the only server of a chunk is given up, so reads fail, and they succeed again when it returns",
            lost_chunk_returns as Script,
        ),
    ]
}

fn leader_state(c: &mut Fixture) -> Result<State, String> {
    let leader = c.leader()?;
    c.driver.world.node::<MetaActor>(leader).map(|m| m.0.state().clone()).ok_or_else(|| "the leader is down".into())
}

fn restart_clients(c: &mut Fixture) {
    let clients = c.clients.clone();
    c.kill(&clients);
    c.start(&clients);
    c.driver.run_for(5 * S);
}

/// Replaces the first member while its server is down, and writes without it. The server stays down with its stale
/// replica. Returns that server and the new value.
fn move_replica(c: &mut Fixture) -> Result<(SlotId, u64), String> {
    let stale = c.three_members()?[0];
    c.kill(&[stale]);
    let value = c.settled_write(c.clients[0], 0)?;
    c.driver.flush(c.clients[0], 0)?;
    c.until_three_members("the replacement", 30 * S)?;
    Ok((stale, value))
}

fn from_an_old_copy(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    c.settled_write(c.clients[0], 0)?;
    let mds = c.mds.clone();
    let swap_disks = |c: &mut Fixture, disks: &mut Vec<MemoryDisk>| {
        c.kill(&mds);
        mds.iter()
            .zip(disks)
            .for_each(|(slot, disk)| std::mem::swap(&mut c.driver.world.slot_mut(*slot).disk.memory, disk));
        c.start(&mds);
    };
    let mut disks: Vec<MemoryDisk> = mds.iter().map(|slot| c.driver.world.slot(*slot).disk.memory.fork()).collect();
    let (stale, value) = move_replica(&mut c)?;
    swap_disks(&mut c, &mut disks);
    c.start(&[stale]);
    // Sessions that began before the detection would be a second history, which the current metadata refuses in turn.
    c.driver.run_for(2 * S);
    let grants = c.driver.rule_count(|m| {
        matches!(m.msg, wire::Msg::FromMds(wire::FromMds::Grant(_) | wire::FromMds::MetaOk { grant: Some(_), .. }))
    });
    restart_clients(&mut c);
    let read = c.driver.begin(c.clients[1], AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.driver.run_for(20 * S);
    ensure(
        grants.get() == 0 && c.driver.result(read).is_none(),
        "a read was served from metadata that is older than the data",
    )?;
    swap_disks(&mut c, &mut disks);
    restart_clients(&mut c);
    expect_value("the block under the current metadata", c.driver.read(c.clients[0], 0, 0)?, value)
}

/// Returns the disk with which the first metadata server starts alone from a backup, at the simulated time `now`.
pub fn format_with_backup(backup: &State, now: u64) -> Result<MemoryDisk, String> {
    let (me, mut state, mut disk) = (MdsId(1), backup.clone(), MemoryDisk::new());
    let time = backup.position().time + now as i64;
    state.begin_restore(&RestoreRequest { mds: me, addr: "mds1", term: Term(2), time });
    let config = consensus::Config { cluster: CLUSTER, me, voters: vec![me], segment_bytes: 1 << 20 };
    consensus::format_with_state(&mut disk, &config, state.position().index, 100, state.snapshot().into())
        .map_err(|e| e.to_string())?;
    Ok(disk)
}

/// Makes the first metadata server the only one, with the state of `backup`, and waits for the restore to finish.
fn restore(c: &mut Fixture, backup: &State) -> Result<State, String> {
    let mds = c.mds.clone();
    c.kill(&mds);
    c.driver.world.slot_mut(mds[0]).disk.memory = format_with_backup(backup, c.driver.world.now())?;
    c.start(&mds[..1]);
    c.driver.run_for(15 * S);
    restart_clients(c);
    let state = leader_state(c)?;
    state.check()?;
    ensure(state.restore().is_some_and(|restore| restore.is_finished), "the restore has not finished")?;
    Ok(state)
}

fn restored_twice(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    c.settled_write(c.clients[0], 0)?;
    let untouched = c.driver.write(c.clients[0], 1, 0)?;
    c.driver.read(c.clients[1], 1, 0)?;
    c.driver.run_for(6 * S);
    let (backup, ino) = (leader_state(&mut c)?, c.first_chunk()?.ino);
    let (stale, mut value) = move_replica(&mut c)?;
    let mds = c.mds.clone();
    c.kill(&mds);
    c.start(&[stale]);
    for round in ["the first restore", "the second restore"] {
        let state = restore(&mut c, &backup)?;
        let reported: Vec<_> = state.reported_files(InodeId::NONE).collect();
        ensure(reported == [(ino, FileProblem::Modified)], format!("the report after {round} is {reported:?}"))?;
        expect_value(round, c.driver.read(c.clients[1], 0, 0)?, value)?;
        expect_value("the unchanged file", c.driver.read(c.clients[1], 1, 0)?, untouched)?;
        value = c.settled_write(c.clients[0], 0)?;
        c.driver.flush(c.clients[0], 0)?;
    }
    Ok(())
}

fn lost_chunk_returns(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { norm: 1, min: 1, ..ClusterConfig::default() }, mutant)?;
    let value = c.settled_write(c.clients[0], 0)?;
    c.driver.flush(c.clients[0], 0)?;
    c.driver.read(c.clients[1], 0, 0)?;
    let (slot, cs) = (c.members()?[0], c.first_chunk()?.members[0].cs);
    c.kill(&[slot]);
    let read = c.driver.begin(c.clients[0], AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.driver.run_for(20 * S);
    ensure(c.driver.result(read).is_none(), "the read must wait for a server that may return")?;
    c.admin(AdminOp::Release(cs.0))?;
    let result = c.driver.wait(read)?;
    ensure(matches!(result, AppResult::Failed(_)), format!("the read of a lost chunk ended with {result:?}"))?;
    c.start(&[slot]);
    c.driver.run_for(10 * S);
    expect_value("the block after the server's return", c.driver.read(c.clients[1], 0, 0)?, value)
}
