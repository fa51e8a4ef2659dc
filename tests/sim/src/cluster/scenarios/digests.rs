//! Scenarios in which a member returns from a power loss and uses digests to keep the pages that are still correct.

use super::super::ClusterConfig;
use super::fixture::{Fixture, ensure, setup_with};
use crate::actor::{AppOp, ByteOp};
use crate::catalog::Script;
use crate::disks::Tear;
use crate::world::{S, Verdict};
use std::cell::Cell;
use std::rc::Rc;
use types::BLOCK;
use wire::Msg;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "digest-resync-after-power-loss",
            "a member loses one write in a power loss and misses another; only two of eight pages are fetched",
            digest_resync_after_power_loss as Script,
        ),
        (
            "same-checksum-other-bytes",
            "a member misses a write whose block has the same CRC32C as the block it holds",
            same_checksum_other_bytes as Script,
        ),
        (
            "discard-while-offline",
            "a range is discarded while a member is powered off",
            discard_while_offline as Script,
        ),
        (
            "discard-lost-by-two",
            "two members lose a discard in a power loss and are replaced in place",
            discard_lost_by_two as Script,
        ),
    ]
}

/// Flushes one block in each of eight pages and runs `before`. Then powers off a member that is not on the leader's
/// host, runs `offline`, and lets the member rejoin. Returns the number of bytes it fetched, or an error if the
/// replicas differ.
fn rejoin_after_power_loss(
    mutant: Option<&str>,
    before: impl Fn(&mut Fixture) -> Result<(), String>,
    offline: impl Fn(&mut Fixture) -> Result<(), String>,
) -> Result<u32, String> {
    let mut c = setup_with(ClusterConfig { waits_for_restarts: true, ..ClusterConfig::default() }, mutant)?;
    for page in 0..8 {
        c.driver.write(c.clients[0], 0, page * 16)?;
    }
    c.driver.flush(c.clients[0], 0)?;
    before(&mut c)?;
    let (leader, members) = (c.leader()?, c.three_members()?);
    let host = |slot| c.driver.world.slot(slot).host;
    let victim =
        members.into_iter().map(host).find(|h| *h != host(leader)).ok_or("all members are on the leader's host")?;
    c.driver.power_off(&[victim], Tear::None);
    offline(&mut c)?;
    let fetched = Rc::new(Cell::new(0));
    let sum = fetched.clone();
    c.driver.rule(move |m| {
        if let Msg::ReplicaData(piece) = m.msg {
            sum.set(sum.get() + piece.payload.len() as u32);
        }
        Verdict::Pass
    });
    c.driver.world.power_on(victim);
    c.until_three_members("the member to rejoin", 20 * S)?;
    let now = c.three_members()?;
    ensure(members.iter().all(|m| now.contains(m)), "another server replaced the member")?;
    let chunk = c.first_chunk()?.id;
    let mut contents = now.into_iter().map(|slot| {
        let mut disk = c.driver.world.slot(slot).disk.memory.clone();
        let server = c.driver.world.node::<super::super::ChunkActor>(slot)?;
        server.0.store().read_blocking(&mut disk, chunk, 0, 256 * BLOCK).ok()
    });
    let first = contents.next().flatten();
    ensure(first.is_some() && contents.all(|other| other == first), "the replicas differ")?;
    c.driver.finish()?;
    Ok(fetched.get())
}

fn digest_resync_after_power_loss(mutant: Option<&str>) -> Result<(), String> {
    let write = |block| move |c: &mut Fixture| c.settled_write(c.clients[0], block).map(drop);
    let fetched = rejoin_after_power_loss(mutant, write(0), write(32))?;
    ensure(fetched == 2 * BLOCK, format!("{fetched} bytes were fetched for two blocks"))
}

/// Blocks of many file systems and databases end with their own CRC32C, so they all have the same overall CRC32C.
fn same_checksum_other_bytes(mutant: Option<&str>) -> Result<(), String> {
    let write = |byte: u8| {
        move |c: &mut Fixture| {
            let mut data = vec![byte; BLOCK as usize - checksum::LEN];
            data.extend(checksum::crc32c(&data).to_le_bytes());
            c.driver.bytes(
                c.clients[0],
                0,
                ByteOp::Write { at: Some(u64::from(160 * BLOCK)), data, buffered: false },
            )?;
            c.driver.flush(c.clients[0], 0)
        }
    };
    rejoin_after_power_loss(mutant, write(1), write(2)).map(drop)
}

fn discard(c: &mut Fixture) -> Result<(), String> {
    let op = c.driver.begin(c.clients[0], AppOp::Zero { file: 0, block: 32, count: 16, discard: true })?;
    c.driver.wait(op).map(drop)
}

fn discard_while_offline(mutant: Option<&str>) -> Result<(), String> {
    rejoin_after_power_loss(mutant, |_| Ok(()), discard).map(drop)
}

/// A replacement replica must not keep the data that its source has discarded.
fn discard_lost_by_two(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig::default(), mutant)?;
    [32, 64].into_iter().try_for_each(|block| c.driver.write(c.clients[0], 0, block).map(drop))?;
    c.driver.flush(c.clients[0], 0)?;
    discard(&mut c)?;
    let members = c.three_members()?;
    c.kill(&[c.non_member(&members)?]);
    let hosts = [members[1], members[2]].map(|slot| c.driver.world.slot(slot).host);
    c.driver.power_off(&hosts, Tear::None);
    hosts.into_iter().for_each(|host| c.driver.world.power_on(host));
    c.settled_write(c.clients[0], 0)?;
    c.driver.finish()
}
