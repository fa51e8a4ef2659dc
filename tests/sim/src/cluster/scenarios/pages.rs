//! Scenarios about data in a host's page cache while the host is partitioned or slow, and about fair lease handover.

use super::fixture::{Fixture, expect_value, setup_with};
use crate::actor::{AppOp, AppResult, ByteOp, SlotId};
use crate::block::Seen;
use crate::catalog::Script;
use crate::cluster::{Application, ClusterConfig};
use crate::world::{MS, S, Verdict};
use std::cell::Cell;
use std::rc::Rc;
use types::Nanos;
use wire::{FromMds, Msg};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "cached-page-during-partition",
            "a host with a cached block is partitioned while another host overwrites it, and then reads it again",
            cached_page_during_partition as Script,
        ),
        (
            "revoked-and-partitioned",
            "a host is partitioned at the moment its lease is revoked, and misses the revocation",
            revoked_and_partitioned as Script,
        ),
        (
            "continuous-writer-yields",
            "an application writes a file continuously while another host tries to write it",
            continuous_writer_yields as Script,
        ),
        (
            "stat-during-continuous-writes",
            "two hosts write a file continuously while a third queries its size",
            stat_during_continuous_writes as Script,
        ),
        (
            "three-take-turns",
            "three hosts write a file continuously, and each of them keeps getting the lease",
            three_take_turns as Script,
        ),
        (
            "slow-page-invalidation",
            "a lease is revoked from a host whose kernel is slow to invalidate pages",
            slow_page_invalidation as Script,
        ),
    ]
}

const READ: AppOp = AppOp::Read { file: 0, block: 20, count: 1 };

/// Has the second client cache a block. Returns the fixture, the writer, the caching client and the block's value.
fn with_cached_block(mutant: Option<&str>) -> Result<(Fixture, SlotId, SlotId, u64), String> {
    let mut c = setup_with(ClusterConfig { pages: true, ..ClusterConfig::default() }, mutant)?;
    let (writer, caching_client) = (c.clients[0], c.clients[1]);
    let value = c.driver.write(writer, 0, 20)?;
    expect_value("initial read", c.driver.read(caching_client, 0, 20)?, value)?;
    c.driver.run_for(100 * MS);
    Ok((c, writer, caching_client, value))
}
/// Starts a read on the caching client. Returns the operation, and its result if it completes within 100 ms.
fn try_read(c: &mut Fixture, caching_client: SlotId) -> Result<(usize, Option<Seen>), String> {
    let index = c.driver.begin(caching_client, READ)?;
    c.driver.run_for(100 * MS);
    let seen = match c.driver.result(index) {
        Some(AppResult::Blocks(b)) => b.first().copied(),
        _ => None,
    };
    Ok((index, seen))
}

fn cached_page_during_partition(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, writer, caching_client, old) = with_cached_block(mutant)?;
    let others: Vec<SlotId> = c.mds.iter().chain(&c.cs).copied().collect();
    c.partition(caching_client, &others);
    let (_, seen) = try_read(&mut c, caching_client)?;
    expect_value("cached read just after the partition", seen.unwrap_or(Seen::Value(0)), old)?;
    let new = c.driver.write(writer, 0, 20)?;
    let (index, _) = try_read(&mut c, caching_client)?;
    c.heal_partition(caching_client, &others);
    c.driver.wait(index)?;
    expect_value("final read", c.driver.read(caching_client, 0, 20)?, new)?;
    c.driver.finish()
}

/// Recalls to the caching client are dropped, and it is partitioned completely from the `Gone` message on.
fn revoked_and_partitioned(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, writer, caching_client, _) = with_cached_block(mutant)?;
    let over = Rc::new(Cell::new(false));
    let gone = over.clone();
    let deaf = c.driver.rule(move |m| {
        gone.set(gone.get() || (m.to == caching_client && matches!(m.msg, Msg::FromMds(FromMds::Revoke { .. }))));
        let lost = matches!(m.msg, Msg::FromMds(FromMds::Recall { .. }));
        if (m.to == caching_client && lost) || ((m.to == caching_client || m.from == caching_client) && gone.get()) {
            Verdict::Drop
        } else {
            Verdict::Pass
        }
    });
    let new = c.driver.write(writer, 0, 20)?;
    let (index, _) = try_read(&mut c, caching_client)?;
    c.driver.world.remove_rule(deaf);
    c.driver.wait(index)?;
    expect_value("final read", c.driver.read(caching_client, 0, 20)?, new)?;
    c.driver.finish()
}

fn slow_page_invalidation(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, writer, caching_client, _) = with_cached_block(mutant)?;
    let app = c.driver.world.node::<Application>(caching_client).ok_or("the client is not running")?;
    app.pages().ok_or("the client has no page cache")?.set_invalidation_delay(Nanos::from_millis(600));
    let deaf = c.driver.rule(move |m| match m.msg {
        Msg::FromMds(FromMds::Recall { .. }) if m.to == caching_client => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let new = c.driver.write(writer, 0, 20)?;
    let (index, _) = try_read(&mut c, caching_client)?;
    c.driver.world.remove_rule(deaf);
    c.driver.wait(index)?;
    c.driver.run_for(2 * S);
    expect_value("final read", c.driver.read(caching_client, 0, 20)?, new)?;
    c.driver.finish()
}

/// Has each writer alternate buffered writes and reads of its own block without pausing, until operation `index`
/// completes. Fails if that takes longer than `limit`.
fn write_continuously(c: &mut Fixture, writers: &[SlotId], index: usize, limit: u64) -> Result<(), String> {
    let mut last: Vec<Option<usize>> = vec![None; writers.len()];
    let mut writes = vec![false; writers.len()];
    let begun = c.driver.world.now();
    while c.driver.result(index).is_none() {
        if c.driver.world.now() - begun > limit {
            return Err(format!("the operation waited for more than {} ms", limit / MS));
        }
        for (i, w) in writers.iter().enumerate() {
            if last[i].is_none_or(|l| c.driver.result(l).is_some()) {
                let block = i as u32;
                writes[i] = !writes[i];
                let op = match writes[i] {
                    true => AppOp::Write { file: 0, block, values: vec![c.driver.value()], buffered: true },
                    false => AppOp::Read { file: 0, block, count: 1 },
                };
                last[i] = Some(c.driver.begin(*w, op)?);
            }
        }
        c.driver.run_for(MS / 5);
    }
    Ok(())
}

fn continuous_writer_yields(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { pages: true, ..ClusterConfig::default() }, mutant)?;
    // Only odd-numbered clients have a page cache.
    let (other, writer) = (c.clients[0], c.clients[1]);
    c.driver.write(writer, 0, 0)?;
    c.driver.read(writer, 0, 0)?;
    let (index, _) = c.driver.begin_write(other, 0, 9)?;
    write_continuously(&mut c, &[writer], index, 400 * MS)?;
    c.driver.finish()
}

fn stat_during_continuous_writes(mutant: Option<&str>) -> Result<(), String> {
    let mut c =
        setup_with(ClusterConfig { clients: 4, pages: true, caches_attrs: false, ..ClusterConfig::default() }, mutant)?;
    // Only odd-numbered clients have a page cache. They pass the lease back and forth instead of using a write proxy.
    let (writers, asks) = ([c.clients[1], c.clients[3]], c.clients[0]);
    let (warm, _) = c.driver.begin_write(writers[0], 0, 5)?;
    write_continuously(&mut c, &writers, warm, S)?;
    for _ in 0..5 {
        let index = c.driver.begin(asks, AppOp::Bytes { file: 0, op: ByteOp::Length })?;
        write_continuously(&mut c, &writers, index, 400 * MS)?;
    }
    c.driver.finish()
}

fn three_take_turns(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { clients: 6, pages: true, ..ClusterConfig::default() }, mutant)?;
    let writers = [c.clients[1], c.clients[3], c.clients[5]];
    marks::take_counts();
    for round in 0..30 {
        let index = c.driver.begin_write(writers[round % 3], 0, 7)?.0;
        write_continuously(&mut c, &writers, index, 100 * MS)?;
    }
    // A single lost turn is too short to exceed the limit.
    let mut counts = marks::NAMES.iter().zip(marks::take_counts());
    if let Some((_, lost)) = counts.find(|(name, count)| **name == "client.grant-too-late" && *count > 0) {
        return Err(format!("{lost} grants arrived after their recalls, and were discarded"));
    }
    c.driver.finish()
}
