//! Scenarios in which a client reads a chunk server's disk itself.

use super::super::ClusterConfig;
use super::fixture::{Fixture, ensure, setup_with};
use crate::actor::{AppOp, AppResult, ByteOp, SlotId};
use crate::catalog::Script;
use crate::world::{MS, S};
use types::{BLOCK, BLOCKS_PER_UNIT};
use wire::{DataCtl, Msg};

/// The checkers ignore operations on bytes, so the scenarios leave alone the block that the fixture has read.
const FIRST: u32 = BLOCKS_PER_UNIT;
/// The blocks that are written from there on. They leave the unit incomplete.
const COUNT: u32 = BLOCKS_PER_UNIT - 1;
/// Reads the middle of the unit. The ends of a free extent often go to pages of the block map.
const READ: ByteOp = ByteOp::Read { at: ((FIRST + COUNT / 2) * BLOCK) as u64, length: BLOCK };

pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "direct-read-of-reused-block",
            "another block with the same checksum takes the location during a read",
            reused_block,
        ),
        (
            "direct-read-after-takeover",
            "a fenced client still reaches a server that has missed the fence",
            after_takeover,
        ),
        (
            "direct-read-from-hanging-disk",
            "direct reads do not return, leave space in the queue, and go to another member",
            hanging_disk,
        ),
    ]
}

/// Returns a block that ends in its own CRC32C. All such blocks have the same checksum.
fn sealed_block(value: u32) -> Vec<u8> {
    let content = value.to_le_bytes().repeat(BLOCK as usize / 4 - 1);
    [&content[..], &checksum::crc32c(&content).to_le_bytes()].concat()
}

fn write(g: &mut Fixture, client: SlotId, (file, block): (u32, u32), data: Vec<u8>) -> Result<(), String> {
    g.driver.bytes(client, file, ByteOp::Write { at: Some((block * BLOCK).into()), data, buffered: false }).map(drop)
}

/// Writes parts of units of another file, which fills the journals and takes space from the data areas.
fn write_elsewhere(g: &mut Fixture, round: u32) -> Result<(), String> {
    write(g, g.clients[1], (1, round * BLOCKS_PER_UNIT), sealed_block(1000 + round).repeat(round as usize % 15 + 1))
}

fn expect_block(result: Option<AppResult>, value: u32) -> Result<(), String> {
    ensure(result == Some(AppResult::Bytes(sealed_block(value))), format!("a read did not return block {value}"))
}

/// Returns a cluster whose first client has written blocks of value 1, and has just read one of them directly.
fn setup(mutant: Option<&str>) -> Result<Fixture, String> {
    let config = ClusterConfig { read_map_bytes: Some(256 << 10), servers: 3, ..ClusterConfig::default() };
    let mut g = setup_with(config, mutant)?;
    let reader = g.clients[0];
    write(&mut g, reader, (0, FIRST), sealed_block(1).repeat(COUNT as usize))?;
    for round in 0..100 {
        write_elsewhere(&mut g, round)?;
        expect_block(Some(g.driver.bytes(reader, 0, READ)?), 1)?;
        if g.driver.world.direct_reads.completed > 0 {
            return Ok(g);
        }
    }
    Err("scenario precondition failed: no read was direct".into())
}

fn begin_held_read(g: &mut Fixture) -> Result<usize, String> {
    g.driver.world.direct_reads.is_holding = true;
    let read = g.driver.begin(g.clients[0], AppOp::Bytes { file: 0, op: READ })?;
    g.driver.run_until("a direct read", 10 * MS, |driver| driver.world.peek_direct_read().is_some())?;
    Ok(read)
}

fn reused_block(mutant: Option<&str>) -> Result<(), String> {
    let mut g = setup(mutant)?;
    let (reader, read) = (g.clients[0], begin_held_read(&mut g)?);
    let rule = g.hold(|_, _, message| matches!(message, Msg::Data(DataCtl::Read { .. })));
    // A unit that becomes complete is moved.
    write(&mut g, reader, (0, FIRST + COUNT), sealed_block(2))?;
    let mut rounds = 100..600;
    let is_lookalike =
        |found: &[u8]| found != sealed_block(1) && checksum::crc32c(found) == checksum::crc32c(&sealed_block(1));
    while !g.driver.world.peek_direct_read().is_some_and(|found| is_lookalike(&found)) {
        write_elsewhere(&mut g, rounds.next().ok_or("scenario precondition failed: the location was not reused")?)?;
    }
    g.driver.world.remove_rule(rule);
    g.driver.world.release_direct_reads();
    expect_block(Some(g.driver.wait(read)?), 1)
}

fn after_takeover(mutant: Option<&str>) -> Result<(), String> {
    let mut g = setup(mutant)?;
    let (reader, writer, local) = (g.clients[0], g.clients[1], g.three_members()?[0]);
    let others = Vec::from_iter(g.driver.world.all_slots().into_iter().filter(|slot| ![reader, local].contains(slot)));
    [reader, local].into_iter().for_each(|slot| g.partition(slot, &others));
    write(&mut g, writer, (0, FIRST), sealed_block(2).repeat(COUNT as usize))?;
    // The first read renews the local server's read lease, which lets the second bypass that server.
    g.driver.begin(reader, AppOp::Bytes { file: 0, op: READ })?;
    g.driver.run_for(5 * MS);
    let read = begin_held_read(&mut g)?;
    g.driver.world.release_direct_reads();
    g.driver.run_for(2 * S);
    ensure(g.driver.result(read).is_none(), "a fenced client has completed a read")?;
    [reader, local].into_iter().for_each(|slot| g.heal_partition(slot, &others));
    expect_block(Some(g.driver.wait(read)?), 2)
}

fn hanging_disk(mutant: Option<&str>) -> Result<(), String> {
    let mut g = setup(mutant)?;
    let read = begin_held_read(&mut g)?;
    let burst = (0..300).map(|_| g.driver.begin(g.clients[0], AppOp::Bytes { file: 0, op: READ }));
    let burst = burst.collect::<Result<Vec<_>, _>>()?;
    g.driver.run_for(200 * MS);
    let held = g.driver.world.direct_reads.held();
    ensure((2..=128).contains(&held), format!("{held} direct reads have entered a queue of 256"))?;
    burst.into_iter().chain([read]).try_for_each(|read| expect_block(g.driver.result(read), 1))
}
