//! Scenarios in which a writer loses its lease to a server failure and must not see an error.

use super::super::ClusterConfig;
use super::fixture::{Fixture, ensure, expect_value, setup_with};
use crate::actor::{AppOp, AppResult, SlotId};
use crate::catalog::Script;
use crate::world::{MS, S};
use wire::{FromMds, Msg, ToMds};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "stall-between-two-writers",
            "two clients write one file while each chunk server in turn stalls: no write fails",
            stall_between_two_writers as Script,
        ),
        (
            "revoked-then-new-leader",
            "a lease is revoked with writes unfinished, and the leader dies before it is granted again: no write fails",
            revoked_then_new_leader as Script,
        ),
        (
            "revoked-and-overtaken",
            "another client wrote after the revocation: a new leader does not continue the revoked lease",
            revoked_and_overtaken as Script,
        ),
    ]
}

/// Every replica is needed, so each failure costs the writer its lease.
fn without_spare_replicas(mutant: Option<&str>) -> Result<Fixture, String> {
    setup_with(ClusterConfig { norm: 2, min: 2, pages: true, ..ClusterConfig::default() }, mutant)
}
fn succeeds(c: &mut Fixture, op: usize) -> Result<(), String> {
    let answer = c.driver.wait(op)?;
    ensure(answer == AppResult::Done, format!("a write ended as {answer:?}"))
}
/// Stalls a replica under a write of `writer`, and waits until the writer confirms the revocation of its lease.
fn revoke(c: &mut Fixture, writer: SlotId) -> Result<usize, String> {
    let confirmed =
        c.driver.rule_count(move |m| m.from == writer && matches!(m.msg, Msg::ToMds(ToMds::RevokeAck { .. })));
    let stalled = c.members()?[0];
    c.driver.world.freeze(stalled, 3 * S);
    let (op, _) = c.driver.begin_write(writer, 0, 0)?;
    c.driver.run_until("the revocation", 5 * S, |_| confirmed.get() > 0)?;
    c.driver.run_for(5 * MS);
    Ok(op)
}

fn stall_between_two_writers(mutant: Option<&str>) -> Result<(), String> {
    let mut c = without_spare_replicas(mutant)?;
    for round in 0..4 {
        let (a, b) = (c.clients[round % 2], c.clients[1 - round % 2]);
        c.settled_write(a, 0)?;
        let buffered = c.driver.buffer(a, 0, 2)?;
        let stalled = c.members()?[round / 2];
        c.driver.world.freeze(stalled, 3 * S);
        let (first, _) = c.driver.begin_write(a, 0, 0)?;
        let (second, _) = c.driver.begin_write(b, 0, 1)?;
        succeeds(&mut c, first)?;
        succeeds(&mut c, second)?;
        c.driver.flush(a, 0)?;
        expect_value("the buffered write", c.driver.read(b, 0, 2)?, buffered)?;
        c.driver.run_for(5 * S);
    }
    c.driver.finish()
}

fn revoked_then_new_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = without_spare_replicas(mutant)?;
    let (a, b) = (c.clients[1], c.clients[0]);
    c.settled_write(a, 0)?;
    let op = revoke(&mut c, a)?;
    let leader = c.leader()?;
    c.kill(&[leader]);
    let (other, _) = c.driver.begin_write(b, 0, 1)?;
    succeeds(&mut c, op)?;
    succeeds(&mut c, other)?;
    c.start(&[leader]);
    c.driver.finish()
}

fn revoked_and_overtaken(mutant: Option<&str>) -> Result<(), String> {
    let mut c = without_spare_replicas(mutant)?;
    let (a, b) = (c.clients[1], c.clients[0]);
    c.settled_write(a, 0)?;
    let leader = c.leader()?;
    let op = revoke(&mut c, a)?;
    // The writer's connection breaks, so the leader skips it, and it misses everything that follows.
    let mds = c.mds.clone();
    c.partition(a, &mds);
    c.driver.world.reset(a, leader);
    c.driver.write(b, 0, 0)?;
    let returned = c.driver.rule_count(move |m| m.to == b && matches!(m.msg, Msg::FromMds(FromMds::ReturnOk { .. })));
    c.driver.begin(b, AppOp::Close { file: 0 })?;
    c.driver.run_until("the other client's lease to be returned", 5 * S, |_| returned.get() > 0)?;
    c.driver.run_for(100 * MS);
    c.kill(&[leader]);
    c.heal_partition(a, &mds);
    ensure(
        matches!(c.driver.wait(op)?, AppResult::Failed(_)),
        "a lease continued although another client held the file",
    )?;
    c.start(&[leader]);
    c.driver.finish()
}
