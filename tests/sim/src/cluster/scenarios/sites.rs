//! Scenarios for a cluster in several sites.

mod fixture;
mod large_files;
mod paths;
mod preference;
pub mod seeds;

use super::super::{ClusterConfig, Sizes};
use super::fixture::{ensure, expect_value};
use crate::actor::{AdminOp, AppOp, ByteOp, SlotId};
use crate::block;
use crate::catalog::Script;
use crate::disks::Tear;
use crate::world::{MS, S, Verdict};
use fixture::{Sites, THIRD, config};
use std::cell::Cell;
use std::rc::Rc;
use wire::Msg;
use wire::events::Kind;

/// Returns the name, description and script of every scenario in this module.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    [replicas(), large_files::all(), paths::all(), preference::all()].concat()
}

fn replicas() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "site-fails-after-the-other-sites-replicas",
            "both replicas in one site fail, and the other site is lost right after the next write",
            replicas_then_site as Script,
        ),
        (
            "site-stays-down",
            "the surviving site makes no further replicas, and the returning one fetches only the changes",
            stays_down,
        ),
        ("site-keeps-its-traffic", "reads stay within their site, and each write crosses the link once", traffic),
        (
            "site-has-a-stuck-disk",
            "the only server of a site responds but cannot write, so the site is declared down",
            |mutant| stuck_disk(mutant, 2),
        ),
        (
            "site-has-a-stuck-disk-and-a-spare",
            "the same, but the takeover that should replace the member finds it clean",
            |mutant| stuck_disk(mutant, 4),
        ),
        (
            "site-returns-in-part",
            "one server of a lost site returns, and the other site does not take the rest of its share",
            returns_in_part,
        ),
        (
            "site-is-drained-while-alone",
            "a server with idle chunks is removed from the surviving site",
            drained_while_alone,
        ),
        (
            "site-reboots-without-link",
            "the surviving site loses power for a while, and continues although the link is still down",
            reboots_without_link,
        ),
        (
            "site-returns-without-members",
            "after a power cut of all hosts, only a server without replicas returns in one site",
            returns_without_members,
        ),
        ("site-is-full", "a write is not acknowledged by one site because the other one is full", full),
        (
            "witness-wins-an-election",
            "the leader restarts while the link between the sites is down, and its site continues",
            witness_wins,
        ),
    ]
}

/// Counts the bytes of data in the messages that match `which` and go from one site to another.
fn count_crossing(s: &mut Sites, which: fn(&Msg) -> bool) -> Rc<Cell<usize>> {
    let (bytes, first) = (Rc::new(Cell::new(0)), s.places[0].clone());
    let counted = bytes.clone();
    s.c.driver.rule(move |m| {
        if first.contains(&m.from) != first.contains(&m.to) && which(m.msg) {
            counted.set(counted.get() + m.msg.encode().payload.len());
        }
        Verdict::Pass
    });
    bytes
}

fn write_blocks(s: &mut Sites, client: SlotId, block: u32, count: usize) -> Result<(), String> {
    let values = (0..count).map(|_| s.c.driver.value()).collect();
    let write = s.c.driver.begin(client, AppOp::Write { file: 0, block, values, buffered: false })?;
    s.c.driver.wait(write).map(drop)
}

/// Writes the first block of a chunk that the checkers do not look at.
fn write_chunk(s: &mut Sites, chunk: u64) -> Result<(), String> {
    let (at, data) =
        (Some(chunk << types::CHUNK_LOG2_MIN), [false, true].map(|is_second| block::half(1, is_second)).concat());
    s.c.driver.bytes(s.c.clients[0], 0, ByteOp::Write { at, data, buffered: false }).map(drop)
}

fn replicas_then_site(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Sites::start(config(2, 6, (4, 2)), mutant)?;
    let (writer, reader) = (s.c.clients[0], s.c.clients[1]);
    s.c.settled_write(writer, 0)?;
    let failing = members_in(&mut s, 1)?;
    s.c.kill(&failing);
    let value = s.c.driver.write(writer, 0, 0)?;
    s.power_off(0);
    s.c.start(&failing);
    expect_value("read in the surviving site", s.c.driver.read(reader, 0, 0)?, value)?;
    s.power_on(0);
    s.settle()?;
    s.c.driver.finish()
}

fn stays_down(mutant: Option<&str>) -> Result<(), String> {
    const BLOCKS: u32 = 128;
    // The disks are so large that the data needs no balancing.
    let sizes = Sizes { journal: 8 << 20, segments: 256, ..Sizes::SMALL };
    let mut s = Sites::start(ClusterConfig { sizes, ..config(2, 8, (4, 2)) }, mutant)?;
    let writer = s.c.clients[0];
    (0..BLOCKS).step_by(16).try_for_each(|block| write_blocks(&mut s, writer, block, 16))?;
    (2..8).try_for_each(|chunk| write_chunk(&mut s, chunk))?;
    s.c.driver.flush(writer, 0)?;
    s.power_off(1);
    s.c.settled_write(writer, 0)?;
    // Only the first write waits for the timeouts.
    let started = s.c.driver.world.now();
    (2..10).try_for_each(|chunk| write_chunk(&mut s, chunk))?;
    let took = s.c.driver.world.now() - started;
    ensure(took < 4 * S, format!("the first writes to eight more chunks took {} ms", took / MS))?;
    s.c.driver.run_for(40 * S);
    let splits = s.splits();
    ensure(splits.iter().all(|split| split[0] == 2), format!("the chunks are split {splits:?}"))?;

    let copied = count_crossing(&mut s, |message| matches!(message, Msg::ReplicaData(_)));
    for host in s.hosts(1) {
        s.c.driver.world.power_on(host);
        s.c.driver.run_for(S);
    }
    s.settle()?;
    let whole = (BLOCKS * types::BLOCK) as usize;
    ensure(
        (1..whole).contains(&copied.get()),
        format!("{} bytes were copied for two replicas of {whole}", copied.get()),
    )?;
    ensure(s.c.events(Kind::SiteDown)?.len() == 1 && s.c.events(Kind::SiteUp)?.len() == 2, "the events are wrong")?;
    s.c.driver.finish()
}

fn traffic(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Sites::start(config(2, 6, (4, 2)), mutant)?;
    for client in s.c.clients.clone() {
        // A server can reply to a relayed write only if the client has connected to it.
        s.c.settled_write(client, 0)?;
        let written = count_crossing(&mut s, |message| matches!(message, Msg::Write(_) | Msg::Relay(_)));
        let read = count_crossing(&mut s, |message| matches!(message, Msg::Read(_)));
        for blocks in [1, 8, 1] {
            write_blocks(&mut s, client, 32, blocks)?;
            s.c.driver.read(client, 0, 32)?;
            let crossed = (written.take() / types::BLOCK as usize, read.take());
            ensure(crossed == (blocks, 0), format!("for {blocks} blocks, {crossed:?} have crossed the link"))?;
        }
        s.c.driver.run_for(2 * S);
    }
    s.c.driver.finish()
}

fn members_in(s: &mut Sites, site: usize) -> Result<Vec<SlotId>, String> {
    Ok(s.c.members()?.into_iter().filter(|member| s.place_of(*member) == site).collect())
}

fn returns_in_part(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Sites::start(config(2, 6, (4, 2)), mutant)?;
    s.power_off(1);
    s.c.settled_write(s.c.clients[0], 0)?;
    let first = s.hosts(1)[0];
    s.c.driver.world.power_on(first);
    s.c.driver.run_for(40 * S);
    let splits = s.splits();
    ensure(splits == [[2, 1, 0]].into(), format!("the chunks are split {splits:?}"))?;
    s.power_on(1);
    s.settle()?;
    s.c.driver.finish()
}

fn drained_while_alone(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Sites::start(config(2, 6, (4, 2)), mutant)?;
    s.c.settled_write(s.c.clients[1], 0)?;
    s.power_off(0);
    s.c.driver.run_for(10 * S);
    let drained = members_in(&mut s, 1)?[0];
    s.c.release(drained)?;
    s.c.driver.run_for(40 * S);
    let members = members_in(&mut s, 1)?;
    ensure(members.len() == 2 && !members.contains(&drained), "the replica has not moved")?;
    s.power_on(0);
    s.settle()?;
    s.c.driver.finish()
}

fn reboots_without_link(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Sites::start(config(2, 4, (4, 2)), mutant)?;
    let leader = s.c.leader()?;
    let site = s.place_of(leader);
    let client = s.c.clients[site];
    s.cut(0, 1);
    let value = s.c.settled_write(client, 0)?;
    s.c.driver.flush(client, 0)?;
    s.power_off(site);
    s.c.driver.run_for(40 * S);
    s.power_on(site);
    s.c.driver.run_for(5 * S);
    expect_value("read after the restart", s.c.driver.read(client, 0, 0)?, value)?;
    s.c.settled_write(client, 1)?;
    s.heal();
    s.settle()?;
    s.c.driver.finish()
}

fn returns_without_members(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Sites::start(config(2, 6, (4, 2)), mutant)?;
    let writer = s.c.clients[0];
    s.c.admin(AdminOp::SetPowerLossWait(5))?;
    s.c.unflushed_write(writer, 0)?;
    let missing = Vec::from_iter(members_in(&mut s, 1)?.into_iter().map(|member| s.c.driver.world.slot(member).host));
    let all = [s.hosts(0), s.hosts(1)].concat();
    s.c.driver.power_off(&all, Tear::None);
    all.into_iter().filter(|host| !missing.contains(host)).for_each(|host| s.c.driver.world.power_on(host));
    s.c.driver.run_for(2 * S);
    s.c.driver.write(writer, 0, 0)?;
    ensure(
        s.has_down_site() || !members_in(&mut s, 1)?.is_empty(),
        "one site has acknowledged a write without a declaration",
    )?;
    s.power_on(1);
    s.settle()?;
    s.c.driver.finish()
}

fn stuck_disk(mutant: Option<&str>, servers: u32) -> Result<(), String> {
    let mut s = Sites::start(config(2, servers, (2, 1)), mutant)?;
    let writer = s.c.clients[0];
    s.c.settled_write(writer, 0)?;
    let stuck = members_in(&mut s, 1)?[0];
    let rule = s.c.hold(move |_, to, message| to == stuck && matches!(message, Msg::Write(_) | Msg::Relay(_)));
    s.c.settled_write(writer, 0)?;
    s.c.settled_write(writer, 0)?;
    ensure(s.has_down_site(), "a write was acknowledged without the second site, and without a declaration")?;
    s.c.driver.world.remove_rule(rule);
    s.settle()?;
    s.c.driver.finish()
}

fn full(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Sites::start(config(2, 3, (2, 1)), mutant)?;
    let data = [false, true].map(|is_second| block::half(1, is_second)).concat().repeat(64);
    let mut write = |n: u64| {
        s.c.driver.bytes(
            s.c.clients[0],
            1,
            ByteOp::Write { at: Some(n * data.len() as u64), data: data.clone(), buffered: false },
        )
    };
    let error = (16..4000).find_map(|n| write(n).err()).ok_or("the site has not filled up")?;
    let error = error.rsplit(']').next().unwrap_or_default();
    ensure(error.to_lowercase().contains("space"), format!("the write has failed for another reason: {error}"))?;
    let splits = s.splits();
    ensure(splits == [[1, 1, 0]].into() && !s.has_down_site(), format!("the chunks are split {splits:?}"))
}

fn witness_wins(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Sites::start(config(2, 4, (4, 2)), mutant)?;
    let leader = s.c.leader()?;
    let site = s.place_of(leader);
    ensure(site != THIRD, "the witness leads")?;
    let (winner, loser) = (s.c.clients[site], s.c.clients[1 - site]);
    s.c.settled_write(winner, 0)?;
    s.cut(0, 1);
    s.c.settled_write(winner, 0)?;
    s.c.kill(&[leader]);
    let (write, _) = s.c.driver.begin_write(loser, 1, 0)?;
    s.c.driver.run_for(4 * S);
    s.c.start(&[leader]);
    s.c.driver.run_for(15 * S);
    ensure(s.c.leader()? == leader, "the leadership has not returned to the site with the recent writes")?;
    s.c.settled_write(winner, 1)?;
    ensure(s.c.driver.result(write).is_none(), "both sites have written")?;
    s.heal();
    s.settle()?;
    s.c.driver.finish()
}
