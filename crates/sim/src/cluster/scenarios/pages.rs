//! Scenarios about data in a host's page cache while the host is partitioned or slow, and about fair lease handover.

use super::cast::{Cast, cast_as, same};
use crate::actor::{AppAnswer, AppOp, ByteOp, SlotId};
use crate::block::Seen;
use crate::cluster::{Application, Shape};
use crate::kept::Script;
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
            shown_while_cut_off as Script,
        ),
        (
            "revoked-and-partitioned",
            "a host is partitioned at the moment its lease is revoked, and misses the revocation",
            robbed_and_cut_off as Script,
        ),
        (
            "continuous-writer-yields",
            "an application writes a file continuously while another host tries to write it",
            written_without_a_pause as Script,
        ),
        (
            "stat-during-continuous-writes",
            "two hosts write a file continuously while a third queries its size",
            asked_while_others_take_turns as Script,
        ),
        (
            "three-take-turns",
            "three hosts write a file continuously, and each of them keeps getting the lease",
            three_take_turns as Script,
        ),
        (
            "slow-page-invalidation",
            "a lease is revoked from a host whose kernel is slow to invalidate pages",
            slow_to_drop as Script,
        ),
    ]
}

const READ: AppOp = AppOp::Read { file: 0, block: 20, count: 1 };

/// Has the second client cache a block. Returns the fixture, the writer, the caching client and the block's value.
fn kept(mutant: Option<&str>) -> Result<(Cast, SlotId, SlotId, u64), String> {
    let mut c = cast_as(Shape { pages: true, ..Shape::default() }, mutant)?;
    let (writer, caching_client) = (c.clients[0], c.clients[1]);
    let value = c.stage.write(writer, 0, 20)?;
    same("initial read", c.stage.read(caching_client, 0, 20)?, value)?;
    c.stage.run_for(100 * MS);
    Ok((c, writer, caching_client, value))
}
/// Starts a read on the caching client. Returns the operation, and its result if it completes within 100 ms.
fn look(c: &mut Cast, caching_client: SlotId) -> Result<(usize, Option<Seen>), String> {
    let index = c.stage.begin(caching_client, READ)?;
    c.stage.run_for(100 * MS);
    let seen = match c.stage.answer(index) {
        Some(AppAnswer::Blocks(b)) => b.first().copied(),
        _ => None,
    };
    Ok((index, seen))
}

fn shown_while_cut_off(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, writer, caching_client, old) = kept(mutant)?;
    let others: Vec<SlotId> = c.mds.iter().chain(&c.cs).copied().collect();
    c.cut_off(caching_client, &others);
    let (_, seen) = look(&mut c, caching_client)?;
    same("cached read just after the partition", seen.unwrap_or(Seen::Value(0)), old)?;
    let new = c.stage.write(writer, 0, 20)?;
    let (index, _) = look(&mut c, caching_client)?;
    c.mend_off(caching_client, &others);
    c.stage.wait(index)?;
    same("final read", c.stage.read(caching_client, 0, 20)?, new)?;
    c.stage.finish()
}

/// Recalls to the caching client are dropped, and it is partitioned completely from the `Gone` message on.
fn robbed_and_cut_off(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, writer, caching_client, _) = kept(mutant)?;
    let over = Rc::new(Cell::new(false));
    let gone = over.clone();
    let deaf = c.stage.rule(move |m| {
        gone.set(gone.get() || (m.to == caching_client && matches!(m.msg, Msg::FromMds(FromMds::Gone { .. }))));
        let lost = matches!(m.msg, Msg::FromMds(FromMds::Recall { .. }));
        if (m.to == caching_client && lost) || ((m.to == caching_client || m.from == caching_client) && gone.get()) {
            Verdict::Drop
        } else {
            Verdict::Pass
        }
    });
    let new = c.stage.write(writer, 0, 20)?;
    let (index, _) = look(&mut c, caching_client)?;
    c.stage.world.remove_rule(deaf);
    c.stage.wait(index)?;
    same("final read", c.stage.read(caching_client, 0, 20)?, new)?;
    c.stage.finish()
}

fn slow_to_drop(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, writer, caching_client, _) = kept(mutant)?;
    let app = c.stage.world.node::<Application>(caching_client).ok_or("the client is not running")?;
    app.pages().ok_or("the client has no page cache")?.slow(Nanos::from_millis(600));
    let deaf = c.stage.rule(move |m| match m.msg {
        Msg::FromMds(FromMds::Recall { .. }) if m.to == caching_client => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let new = c.stage.write(writer, 0, 20)?;
    let (index, _) = look(&mut c, caching_client)?;
    c.stage.world.remove_rule(deaf);
    c.stage.wait(index)?;
    c.stage.run_for(2 * S);
    same("final read", c.stage.read(caching_client, 0, 20)?, new)?;
    c.stage.finish()
}

/// Has each writer alternate buffered writes and reads of its own block without pausing, until operation `index`
/// completes. Fails if that takes longer than `limit`.
fn all_the_time(c: &mut Cast, writers: &[SlotId], index: usize, limit: u64) -> Result<(), String> {
    let mut last: Vec<Option<usize>> = vec![None; writers.len()];
    let mut writes = vec![false; writers.len()];
    let begun = c.stage.world.now();
    while c.stage.answer(index).is_none() {
        if c.stage.world.now() - begun > limit {
            return Err(format!("the operation waited for more than {} ms", limit / MS));
        }
        for (i, w) in writers.iter().enumerate() {
            if last[i].is_none_or(|l| c.stage.answer(l).is_some()) {
                let block = i as u32;
                writes[i] = !writes[i];
                let op = match writes[i] {
                    true => AppOp::Write { file: 0, block, values: vec![c.stage.value()], buffered: true },
                    false => AppOp::Read { file: 0, block, count: 1 },
                };
                last[i] = Some(c.stage.begin(*w, op)?);
            }
        }
        c.stage.run_for(MS / 5);
    }
    Ok(())
}

fn written_without_a_pause(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast_as(Shape { pages: true, ..Shape::default() }, mutant)?;
    // Only odd-numbered clients have a page cache.
    let (other, writer) = (c.clients[0], c.clients[1]);
    c.stage.write(writer, 0, 0)?;
    c.stage.read(writer, 0, 0)?;
    let (index, _) = c.stage.begin_write(other, 0, 9)?;
    all_the_time(&mut c, &[writer], index, 400 * MS)?;
    c.stage.finish()
}

fn asked_while_others_take_turns(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast_as(Shape { clients: 4, pages: true, keeps: false, ..Shape::default() }, mutant)?;
    // Only odd-numbered clients have a page cache. They pass the lease back and forth instead of using a write proxy.
    let (writers, asks) = ([c.clients[1], c.clients[3]], c.clients[0]);
    let (warm, _) = c.stage.begin_write(writers[0], 0, 5)?;
    all_the_time(&mut c, &writers, warm, S)?;
    for _ in 0..5 {
        let index = c.stage.begin(asks, AppOp::Bytes { file: 0, op: ByteOp::Length })?;
        all_the_time(&mut c, &writers, index, 400 * MS)?;
    }
    c.stage.finish()
}

fn three_take_turns(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast_as(Shape { clients: 6, pages: true, ..Shape::default() }, mutant)?;
    let writers = [c.clients[1], c.clients[3], c.clients[5]];
    for round in 0..30 {
        let index = c.stage.begin_write(writers[round % 3], 0, 7)?.0;
        all_the_time(&mut c, &writers, index, 120 * MS)?;
    }
    c.stage.finish()
}
