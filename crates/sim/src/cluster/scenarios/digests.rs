//! Scenarios in which a member returns from a power loss and uses digests to keep the pages that are still correct.

use super::super::Shape;
use super::cast::{Cast, cast_as, must};
use crate::actor::{AppOp, ByteOp};
use crate::disks::Tear;
use crate::kept::Script;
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
            compared_after_power_loss as Script,
        ),
        (
            "same-checksum-other-bytes",
            "a member misses a write whose block has the same CRC32C as the block it holds",
            same_checksum_other_bytes as Script,
        ),
        ("discard-while-offline", "a range is discarded while a member is powered off", hole_while_away as Script),
        (
            "discard-lost-by-two",
            "two members lose a discard in a power loss and are replaced in place",
            hole_lost_by_two as Script,
        ),
    ]
}

/// Flushes one block in each of eight pages and runs `before`. Then powers off a member that is not on the leader's
/// host, runs `offline`, and lets the member rejoin. Returns the number of bytes it fetched, or an error if the
/// replicas differ.
fn back_after(
    mutant: Option<&str>,
    before: impl Fn(&mut Cast) -> Result<(), String>,
    offline: impl Fn(&mut Cast) -> Result<(), String>,
) -> Result<u32, String> {
    let mut c = cast_as(Shape { patient: true, ..Shape::default() }, mutant)?;
    for page in 0..8 {
        c.stage.write(c.clients[0], 0, page * 16)?;
    }
    c.stage.flush(c.clients[0], 0)?;
    before(&mut c)?;
    let (leader, members) = (c.leader()?, c.three()?);
    let host = |slot| c.stage.world.slot(slot).host;
    let victim =
        members.into_iter().map(host).find(|h| *h != host(leader)).ok_or("all members are on the leader's host")?;
    c.stage.power_off(&[victim], Tear::None);
    offline(&mut c)?;
    let fetched = Rc::new(Cell::new(0));
    let sum = fetched.clone();
    c.stage.rule(move |m| {
        if let Msg::Copy(piece) = m.msg {
            sum.set(sum.get() + piece.payload.len() as u32);
        }
        Verdict::Pass
    });
    c.stage.world.power_on(victim);
    c.until_three("the member to rejoin", 20 * S)?;
    let now = c.three()?;
    must(members.iter().all(|m| now.contains(m)), "another server replaced the member")?;
    let chunk = c.first_chunk()?.id;
    let mut contents = now.into_iter().map(|slot| {
        let mut disk = c.stage.world.slot(slot).disk.memory.clone();
        let server = c.stage.world.node::<super::super::Chunks>(slot)?;
        server.0.store().read_now(&mut disk, chunk, 0, 256 * BLOCK).ok()
    });
    let first = contents.next().flatten();
    must(first.is_some() && contents.all(|other| other == first), "the replicas differ")?;
    c.stage.finish()?;
    Ok(fetched.get())
}

fn compared_after_power_loss(mutant: Option<&str>) -> Result<(), String> {
    let write = |block| move |c: &mut Cast| c.settled_write(c.clients[0], block).map(drop);
    let fetched = back_after(mutant, write(0), write(32))?;
    must(fetched == 2 * BLOCK, format!("{fetched} bytes were fetched for two blocks"))
}

/// Blocks of many file systems and databases end with their own CRC32C, so they all have the same overall CRC32C.
fn same_checksum_other_bytes(mutant: Option<&str>) -> Result<(), String> {
    let write = |byte: u8| {
        move |c: &mut Cast| {
            let mut data = vec![byte; BLOCK as usize - checksum::LEN];
            data.extend(checksum::crc32c(&data).to_le_bytes());
            c.stage.bytes(
                c.clients[0],
                0,
                ByteOp::Write { at: Some(u64::from(160 * BLOCK)), data, buffered: false },
            )?;
            c.stage.flush(c.clients[0], 0)
        }
    };
    back_after(mutant, write(1), write(2)).map(drop)
}

fn discard(c: &mut Cast) -> Result<(), String> {
    let op = c.stage.begin(c.clients[0], AppOp::Zero { file: 0, block: 32, count: 16, discard: true })?;
    c.stage.wait(op).map(drop)
}

fn hole_while_away(mutant: Option<&str>) -> Result<(), String> {
    back_after(mutant, |_| Ok(()), discard).map(drop)
}

/// A replacement replica starts empty and compares no digests.
fn hole_lost_by_two(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast_as(Shape::default(), mutant)?;
    [32, 64].into_iter().try_for_each(|block| c.stage.write(c.clients[0], 0, block).map(drop))?;
    c.stage.flush(c.clients[0], 0)?;
    discard(&mut c)?;
    let members = c.three()?;
    c.kill(&[c.outsider(&members)?]);
    let hosts = [members[1], members[2]].map(|slot| c.stage.world.slot(slot).host);
    c.stage.power_off(&hosts, Tear::None);
    hosts.into_iter().for_each(|host| c.stage.world.power_on(host));
    c.settled_write(c.clients[0], 0)?;
    c.stage.finish()
}
