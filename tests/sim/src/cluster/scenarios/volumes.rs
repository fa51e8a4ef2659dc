//! Scenarios about volumes: a guest sees a pause and no error, unless continuing could overwrite newer data.

use super::super::ClusterConfig;
use super::super::gateway::VOLUME_CHUNKS;
use super::fixture::{Fixture, ensure, expect_value, setup_with};
use crate::actor::{AppOp, AppResult, SlotId};
use crate::catalog::Script;
use crate::world::{MS, S};
use wire::{DataCtl, Msg};

/// The name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "volume-hides-faults",
            "servers die and a gateway stalls while it has writes in flight",
            hides_faults as Script,
        ),
        ("volume-resumes-in-new-session", "a gateway is cut off until its session ends", resumes as Script),
        (
            "volume-fences-replaced-gateway",
            "another gateway opens and writes the volume while the first has no session",
            fences_replaced as Script,
        ),
        (
            "volume-repeats-compare-and-write",
            "a compare-and-write is applied, but its lease is revoked before the acknowledgement",
            repeats_compare as Script,
        ),
        (
            "volume-flush-after-restart",
            "a flush covers the writes of a gateway that has died",
            flush_after_restart as Script,
        ),
        (
            "volume-waits-for-servers",
            "a write needs a new chunk while too many chunk servers are offline",
            waits as Script,
        ),
        (
            "volume-force-unit-access",
            "writes with force unit access survive a power loss, and a lease holder needs no flush for them",
            force_unit_access as Script,
        ),
        (
            "volume-force-unit-access-overtakes",
            "a request with force unit access that needs a flush does not wait for later writes",
            force_unit_access_overtakes as Script,
        ),
        ("volume-grows-online", "a gateway gets a write beyond the end just after a resize", grows as Script),
    ]
}

fn setup(mutant: Option<&str>) -> Result<Fixture, String> {
    setup_with(ClusterConfig { gateways: true, ..ClusterConfig::default() }, mutant)
}

fn expect_done(c: &mut Fixture, what: &str, operation: usize) -> Result<(), String> {
    let result = c.driver.wait(operation)?;
    ensure(result == AppResult::Done, format!("{what}: {result:?}"))
}

fn close(c: &mut Fixture, gateway: SlotId) -> Result<(), String> {
    let close = c.driver.begin(gateway, AppOp::Close { file: 0 })?;
    expect_done(c, "closing the volume", close)
}

/// Closes the volume first, because the final check rejects locks that are still held.
fn finish(mut c: Fixture) -> Result<(), String> {
    for gateway in c.clients.clone() {
        if c.driver.world.is_up(gateway) {
            close(&mut c, gateway)?;
        }
    }
    c.driver.finish()
}

fn hides_faults(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    c.settled_write(a, 0)?;
    let victims = [c.members()?[0], c.leader()?];
    let (write, _) = c.driver.begin_write(a, 0, 0)?;
    c.kill(&victims);
    expect_done(&mut c, "a write while servers die", write)?;
    c.start(&victims);

    // The other gateway takes the lease, so the outcome of the first write is unknown. The second must not overtake it.
    let servers = c.cs.clone();
    let rule = c.lose_writes(a, &servers);
    let (first, _) = c.driver.begin_write(a, 0, 1)?;
    let (second, last) = c.driver.begin_write(a, 0, 1)?;
    c.driver.run_for(10 * MS);
    c.driver.world.freeze(a, 20 * S);
    c.driver.write(b, 0, 2)?;
    c.driver.world.remove_rule(rule);
    expect_done(&mut c, "a write across a stall", first)?;
    expect_done(&mut c, "the write behind it", second)?;
    expect_value("the block after both writes", c.driver.read(b, 0, 1)?, last)?;
    finish(c)
}

/// Cuts the first gateway off with a write in flight, until its session has ended. Returns the write and its value.
fn isolate(c: &mut Fixture) -> Result<(usize, u64), String> {
    let (gateway, servers) = (c.clients[0], [c.mds.clone(), c.cs.clone()].concat());
    c.settled_write(gateway, 0)?;
    c.partition(gateway, &servers);
    let write = c.driver.begin_write(gateway, 0, 0)?;
    c.driver.run_for(45 * S);
    Ok(write)
}

fn reconnect(c: &mut Fixture) {
    c.heal_partition(c.clients[0], &[c.mds.clone(), c.cs.clone()].concat());
}

fn resumes(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (write, value) = isolate(&mut c)?;
    // A backup through another gateway opens the volume too, but only reads.
    let other = c.clients[1];
    close(&mut c, other)?;
    c.driver.read(other, 0, 1)?;
    reconnect(&mut c);
    expect_done(&mut c, "a write across the end of the session", write)?;
    expect_value("the write", c.driver.read(c.clients[1], 0, 0)?, value)?;
    finish(c)
}

fn fences_replaced(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let (stale, _) = isolate(&mut c)?;
    close(&mut c, b)?;
    let newer = c.driver.write(b, 0, 0)?;
    reconnect(&mut c);
    ensure(matches!(c.driver.wait(stale)?, AppResult::Failed(why) if why.contains("cut off")), "the stale write ran")?;
    ensure(c.driver.write(a, 0, 0).is_err(), "a fenced handle still writes")?;
    close(&mut c, a)?;
    expect_value("the newer write", c.driver.read(a, 0, 0)?, newer)?;
    finish(c)
}

fn repeats_compare(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let (old, new) = (c.settled_write(a, 0)?, c.driver.value());
    let rule = c.hold(move |_, to, m| to == a && matches!(m, Msg::Data(DataCtl::Ack(_))));
    let compare =
        c.driver.begin(a, AppOp::CompareWrite { file: 0, block: 0, expected: vec![old], values: vec![new] })?;
    c.until_held("an acknowledgement", S)?;
    c.driver.world.freeze(a, 20 * S);
    c.driver.write(b, 0, 1)?;
    expect_value("the first attempt", c.driver.read(b, 0, 0)?, new)?;
    c.driver.world.remove_rule(rule);
    c.driver.world.release(false, |_, _, _| true);
    expect_done(&mut c, "the repeated compare-and-write", compare)?;
    finish(c)
}

fn flush_after_restart(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (old, new) = (c.clients[0], c.clients[1]);
    let value = c.driver.write(old, 0, 0)?;
    c.kill(&[old]);
    c.driver.flush(new, 0)?;
    c.power_cycle_all();
    expect_value("the flushed write", c.driver.read(new, 0, 0)?, value)?;

    // This time the gateway has returned its lease before it dies.
    c.start(&[old]);
    c.driver.run_for(S);
    let value = c.driver.write(old, 0, 1)?;
    c.driver.read(new, 0, 0)?;
    c.kill(&[old]);
    c.driver.flush(new, 0)?;
    c.power_cycle_all();
    expect_value("the write under a returned lease", c.driver.read(new, 0, 1)?, value)?;
    finish(c)
}

fn force_unit_access(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { gateways: true, fua: true, ..ClusterConfig::default() }, mutant)?;
    let (a, b, chunk) = (c.clients[0], c.clients[1], ClusterConfig::default().sizes.chunk_blocks());
    let flushes = c.driver.rule_count(|envelope| matches!(envelope.msg, Msg::Data(DataCtl::Flush { .. })));
    let (blocks, mut writes) = ([0, 1, chunk], Vec::new());
    for block in blocks {
        writes.push(c.driver.begin_write(a, 0, block)?);
    }
    writes.iter().try_for_each(|(write, _)| expect_done(&mut c, "a write", *write))?;
    ensure(flushes.get() == 0, format!("the writes needed {} flush requests", flushes.get()))?;
    c.power_cycle_all();
    for (block, (_, value)) in blocks.into_iter().zip(writes) {
        expect_value("a write", c.driver.read(a, 0, block)?, value)?;
    }

    // Two writers take the lease from each other, and then use a write proxy.
    let mut values = [0, 0];
    for _ in 0..20 {
        values = [c.driver.write(a, 0, 0)?, c.driver.write(b, 0, 1)?];
    }
    c.power_cycle_all();
    expect_value("the first writer's block", c.driver.read(a, 0, 0)?, values[0])?;
    expect_value("the second writer's block", c.driver.read(b, 0, 1)?, values[1])?;
    finish(c)
}

fn force_unit_access_overtakes(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (gateway, other_chunk) = (c.clients[0], ClusterConfig::default().sizes.chunk_blocks());
    c.driver.write(gateway, 0, other_chunk)?;
    let (old, new) = (c.driver.write(gateway, 0, 0)?, c.driver.value());
    let held = c.hold(|_, _, m| matches!(m, Msg::Write(write) if write.header.offset > 0));
    // The gateway sets force unit access on every compare-and-write.
    let forced =
        c.driver.begin(gateway, AppOp::CompareWrite { file: 0, block: 0, expected: vec![old], values: vec![new] })?;
    let (later, _) = c.driver.begin_write(gateway, 0, other_chunk + 1)?;
    c.driver.run_for(200 * MS);
    ensure(c.driver.result(later).is_none(), "the later write was not held")?;
    ensure(c.driver.result(forced).is_some(), "the request has waited for the later write")?;
    expect_done(&mut c, "the request", forced)?;
    c.power_cycle_all();
    c.driver.world.remove_rule(held);
    c.driver.world.release(false, |_, _, _| true);
    c.driver.wait(later)?;
    expect_value("the forced write", c.driver.read(gateway, 0, 0)?, new)?;
    finish(c)
}

fn waits(mutant: Option<&str>) -> Result<(), String> {
    // Two hosts are few enough for the cluster to give their servers up.
    let mut c = setup_with(ClusterConfig { gateways: true, min: 3, ..ClusterConfig::default() }, mutant)?;
    let (gateway, servers, block) = (c.clients[0], c.cs[2..].to_vec(), ClusterConfig::default().sizes.chunk_blocks());
    c.settled_write(gateway, 0)?;
    c.driver.flush(gateway, 0)?;
    c.kill(&servers);
    let (write, value) = c.driver.begin_write(gateway, 0, block)?;
    c.driver.run_for(400 * S);
    ensure(c.driver.result(write).is_none(), format!("the write did not wait: {:?}", c.driver.result(write)))?;
    c.start(&servers);
    expect_done(&mut c, "the write after the servers returned", write)?;
    expect_value("the write", c.driver.read(gateway, 0, block)?, value)?;
    finish(c)
}

fn grows(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b, end) = (c.clients[0], c.clients[1], VOLUME_CHUNKS * ClusterConfig::default().sizes.chunk_blocks());
    ensure(c.driver.read(a, 0, end).is_err(), "a read beyond the end succeeded")?;
    c.driver.truncate(b, 0, end + 1)?;
    let value = c.driver.write(a, 0, end)?;
    expect_value("the new last block", c.driver.read(b, 0, end)?, value)?;
    finish(c)
}
