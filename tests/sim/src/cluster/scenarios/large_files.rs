//! Scenarios in which all chunks of a large file are taken over, while a client keeps using another file.

use super::super::ClusterConfig;
use super::fixture::{Fixture, ensure, setup_with};
use crate::actor::{AppOp, AppResult, ByteOp, SlotId};
use crate::catalog::Script;
use crate::world::{MS, S};

/// The large file. The checkers do not interpret its blocks.
const FILE: u32 = 5;
/// Sixteen times as many as are taken over at once. To wait for read leases each time would take at least 8 s.
const CHUNKS: u64 = 1024;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "large-file-after-a-power-loss",
            "a server returns with unclean replicas of a large file: a busy neighbour does not prolong the writer's pause",
            server_returns as Script,
        ),
        (
            "large-file-after-a-host-loss",
            "the writer of a large file dies with a server and the leader: a busy neighbour does not delay the next writer",
            writer_dies as Script,
        ),
    ]
}

fn write_to(chunk: u64) -> ByteOp {
    ByteOp::Write { at: Some(chunk << types::CHUNK_LOG2_MIN), data: vec![b'x'; 4096], buffered: false }
}

/// Returns a cluster in which the first client has written the large file.
fn cluster(mutant: Option<&str>) -> Result<Fixture, String> {
    let mut c = setup_with(ClusterConfig { servers: 3, ..ClusterConfig::default() }, mutant)?;
    for chunk in 0..CHUNKS {
        c.driver.bytes(c.clients[0], FILE, write_to(chunk))?;
    }
    c.driver.flush(c.clients[0], FILE)?;
    c.settled_write(c.clients[1], 0)?;
    Ok(c)
}

/// Writes to the large file, and fails if that takes longer than `limit`. The second client reads its own file meanwhile.
fn write_within(c: &mut Fixture, writer: SlotId, limit: u64) -> Result<(), String> {
    let begun = c.driver.world.now();
    let write = c.driver.begin(writer, AppOp::Bytes { file: FILE, op: write_to(0) })?;
    loop {
        c.driver.read(c.clients[1], 0, 0)?;
        c.driver.run_for(50 * MS);
        ensure(c.driver.world.now() - begun < limit, format!("a write has waited for {} s", limit / S))?;
        if let Some(result) = c.driver.result(write) {
            return ensure(!matches!(result, AppResult::Failed(_)), "a write has failed");
        }
    }
}

fn server_returns(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cluster(mutant)?;
    let (writer, leader) = (c.clients[0], c.leader()?);
    let host = |slot: SlotId| c.driver.world.slot(slot).host;
    let server = c.cs.iter().copied().find(|cs| host(*cs) != host(leader)).ok_or("all servers are on one host")?;
    c.power_cycle(&[server]);
    (0..200).try_for_each(|_| write_within(&mut c, writer, 4 * S))?;
    c.driver.finish()
}

fn writer_dies(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cluster(mutant)?;
    let (victims, next) = ([c.clients[0], c.cs[0], c.leader()?], c.clients[1]);
    c.kill(&victims);
    write_within(&mut c, next, 8 * S)?;
    c.start(&victims);
    c.driver.finish()
}
