//! Scenarios about joins that last longer than any lease on their file.

use super::fixture::{Fixture, ensure, expect_value, setup};
use crate::actor::SlotId;
use crate::catalog::Script;
use crate::cluster::Sizes;
use crate::world::{MS, S, Verdict};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use types::{ChunkId, ReplicaId};
use wire::{DataCtl, Msg, Refusal};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "repair-beside-a-reader",
            "a replica is rebuilt while a writer and a reader take turns ten times a second",
            repair_beside_a_reader as Script,
        ),
        (
            "drain-of-an-unused-chunk",
            "a server is drained while a writer and a reader take turns without a pause, and never touch one of the chunks",
            drain_of_an_unused_chunk as Script,
        ),
        (
            "joiner-misses-a-lease",
            "a writer comes and goes without reaching the joining replica",
            joiner_misses_a_lease as Script,
        ),
    ]
}

/// Fills the first chunk so that copying it takes several seconds. Returns the joins that start from now on.
fn slow_down_copies(c: &mut Fixture) -> Result<Rc<RefCell<BTreeSet<(ChunkId, ReplicaId)>>>, String> {
    // Every second block is transferred separately.
    for block in (0..128).step_by(2) {
        c.driver.write(c.clients[0], 0, block)?;
    }
    let joins = Rc::new(RefCell::new(BTreeSet::new()));
    let seen = joins.clone();
    c.driver.rule(move |m| match m.msg {
        Msg::ReplicaData(_) => Verdict::Delay(300 * MS),
        Msg::Data(DataCtl::JoinStart { req, .. }) => {
            seen.borrow_mut().insert((req.chunk, req.replica));
            Verdict::Pass
        }
        _ => Verdict::Pass,
    });
    Ok(joins)
}

/// Repeats `turn` until the first chunk has three members, and none on `gone`.
fn until_replaced(
    c: &mut Fixture,
    gone: SlotId,
    mut turn: impl FnMut(&mut Fixture, u32) -> Result<(), String>,
) -> Result<(), String> {
    let deadline = c.driver.world.now() + 30 * S;
    for round in 0.. {
        let members = c.members()?;
        if members.len() == 3 && !members.contains(&gone) {
            break;
        }
        ensure(c.driver.world.now() < deadline, format!("the chunk is still on {members:?}"))?;
        turn(c, round)?;
    }
    Ok(())
}

fn repair_beside_a_reader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let [writer, reader] = [c.clients[0], c.clients[1]];
    let joins = slow_down_copies(&mut c)?;
    let [.., dead] = c.three_members()?;
    c.kill(&[dead]);
    until_replaced(&mut c, dead, |c, round| {
        let block = round % 4;
        let value = c.driver.write(writer, 0, block)?;
        c.driver.run_for(50 * MS);
        expect_value("read during the repair", c.driver.read(reader, 0, block)?, value)?;
        c.driver.run_for(50 * MS);
        Ok(())
    })?;
    ensure(joins.borrow().len() == 1, format!("the copy was started again: {:?}", joins.borrow()))?;
    c.driver.finish()
}

fn drain_of_an_unused_chunk(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    slow_down_copies(&mut c)?;
    let [leaves, ..] = c.three_members()?;
    c.release(leaves)?;
    let block = Sizes::SMALL.chunk_blocks();
    until_replaced(&mut c, leaves, |c, _| {
        c.driver.write(c.clients[0], 0, block)?;
        c.driver.read(c.clients[1], 0, block)?;
        c.driver.run_for(5 * MS);
        Ok(())
    })?;
    c.until_left(leaves)?;
    c.driver.finish()
}

/// The joining replica has copied the block already, so nothing else would give it the second writer's data.
fn joiner_misses_a_lease(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let [first, second] = [c.clients[0], c.clients[1]];
    c.settled_write(first, 0)?;
    let members @ [.., dead] = c.three_members()?;
    let joiner = c.non_member(&members)?;
    let is_copied = |msg: &Msg| matches!(msg, Msg::Data(DataCtl::JoinState { copied: true, .. }));
    let copies = c.driver.rule_count(move |m| is_copied(m.msg));
    let unreported = c.driver.rule(move |m| if is_copied(m.msg) { Verdict::Drop } else { Verdict::Pass });
    c.kill(&[dead]);
    c.driver.write(first, 0, 1)?;
    c.driver.run_until("the copy to finish", 20 * S, |_| copies.get() > 0)?;
    let diverged = c
        .driver
        .rule_count(|m| matches!(m.msg, Msg::Data(DataCtl::Ack(reply)) if reply.refusal == Some(Refusal::Diverged)));
    c.partition(second, &[joiner]);
    let value = c.driver.write(second, 0, 0)?;
    c.driver.world.remove_rule(unreported);
    c.driver.read(first, 0, 1)?;
    c.until_three_members("the repair", 20 * S)?;
    c.heal_partition(second, &[joiner]);
    expect_value("read after the repair", c.driver.read(first, 0, 0)?, value)?;
    ensure(diverged.get() == 0, "a replica has become a member without an acknowledged write")?;
    c.driver.finish()
}
