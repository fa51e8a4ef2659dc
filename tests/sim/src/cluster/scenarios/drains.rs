//! Scenarios about draining chunk servers.

use super::super::ClusterConfig;
use super::fixture::{Fixture, expect_value, setup, setup_with};
use crate::actor::{AdminOp, AppOp, SlotId};
use crate::catalog::Script;
use crate::disks::Tear;
use crate::world::{MS, S};
use std::cell::Cell;
use std::rc::Rc;
use wire::{MdsToCs, Msg};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "old-replica-removed-last",
            "the only replica of a chunk moves, and the new replica loses power just after becoming a member",
            old_replica_removed_last as Script,
        ),
        (
            "drain-during-reads",
            "a server is drained while its files are read continuously",
            drain_during_reads as Script,
        ),
        (
            "drain-both-replicas",
            "both servers of a two-replica chunk are drained while it is being written",
            drain_both_replicas as Script,
        ),
    ]
}

/// At the time of the power loss, an unflushed write is in the memory of two servers, and for a while the leader
/// considers both healthy.
fn old_replica_removed_last(mutant: Option<&str>) -> Result<(), String> {
    let mut attempts = (1..=20).map(|elections| move_only_replica(elections, mutant));
    attempts
        .find(|done| *done != Ok(false))
        .ok_or("scenario precondition failed: the leader is on the new replica's host")?
        .map(drop)
}

/// Returns false if the leader is on the new replica's host after this many elections.
fn move_only_replica(elections: u32, mutant: Option<&str>) -> Result<bool, String> {
    let mut c = setup_with(ClusterConfig { norm: 1, min: 1, ..ClusterConfig::default() }, mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let old = c.members()?[0];
    for _ in 0..elections {
        let leader = c.leader()?;
        c.kill(&[leader]);
        c.start(&[leader]);
        c.driver.run_for(5 * S);
    }
    c.release(old)?;
    c.driver.run_until("a second replica", 20 * S, has_two_members)?;
    let newcomer =
        c.members()?.into_iter().find(|s| *s != old).ok_or("no new replica was created on another server")?;
    // The first write to a file is durable, and so are those that the new replica gets before it knows of the commit.
    (0..2).try_for_each(|_| c.driver.write(writer, 0, 0).map(drop))?;
    let value = c.driver.write(writer, 0, 0)?;
    let host = c.driver.world.slot(newcomer).host;
    let leader = c.leader()?;
    if c.driver.world.slot(leader).host == host {
        return Ok(false);
    }
    c.driver.power_off(&[host], Tear::None);
    c.driver.run_for(S);
    c.driver.world.power_on(host);
    let seen = c.driver.read(c.clients[1], 0, 0)?;
    expect_value("read of data that only the old replica holds", seen, value)?;
    c.until_left(old)?;
    let seen = c.driver.read(writer, 0, 0)?;
    expect_value("read from the new replica", seen, value)?;
    c.driver.finish().map(|()| true)
}
fn has_two_members(s: &mut crate::scenario::Driver<super::super::Cluster>) -> bool {
    super::fixture::first_chunk(s).is_some_and(|c| c.members.len() == 2)
}

/// Readers conflict with a move only at the moment when the new replica becomes a member.
fn drain_during_reads(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let [reader, other] = [c.clients[0], c.clients[1]];
    let value = c.settled_write(reader, 0)?;
    let [_, leaves, _] = c.three_members()?;
    c.release(leaves)?;
    let mut longest = 0;
    for _ in 0..400 {
        for client in [reader, other] {
            let since = c.driver.world.now();
            let seen = c.driver.read(client, 0, 0)?;
            expect_value("read during the drain", seen, value)?;
            longest = longest.max(c.driver.world.now() - since);
            c.driver.run_for(20 * MS);
        }
        if c.has_left(leaves) {
            if longest > 500 * MS {
                return Err(format!("a read took {} ms", longest / MS));
            }
            return c.driver.finish();
        }
    }
    Err("the server still holds replicas after 16 s".into())
}

/// The chunk has exactly its minimum number of replicas, so no member can be removed even briefly.
fn drain_both_replicas(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { norm: 2, min: 2, ..ClusterConfig::default() }, mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let pair = c.members()?;
    let asked = Rc::new(Cell::new(0));
    let count = asked.clone();
    c.driver.rule(move |m| {
        count.set(count.get() + u32::from(matches!(m.msg, Msg::MdsToCs(MdsToCs::Verify { .. }))));
        crate::world::Verdict::Pass
    });
    for slot in &pair {
        c.release(*slot)?;
    }
    let mut last = 0;
    for _ in 0..200 {
        last = c.driver.write(writer, 0, 0)?;
        c.driver.run_for(50 * MS);
        if pair.iter().all(|s| c.has_left(*s)) {
            break;
        }
    }
    if !pair.iter().all(|s| c.has_left(*s)) || asked.get() == 0 {
        return Err(format!("the drain did not finish or sent no Vouch requests ({} sent)", asked.get()));
    }
    let seen = c.driver.read(c.clients[1], 0, 0)?;
    expect_value("read from the new replicas", seen, last)?;
    c.driver.finish()
}

impl Fixture {
    /// Starts draining this chunk server.
    pub(super) fn release(&mut self, slot: SlotId) -> Result<(), String> {
        let cs = self.id_of(slot)?;
        self.drained.insert(slot, cs);
        self.admin(AdminOp::Release(cs.0))
    }
    /// Submits an administrative command without waiting for it.
    pub(super) fn admin(&mut self, what: AdminOp) -> Result<(), String> {
        let ticket = (1 << 47) + self.driver.value() % (1 << 40);
        self.driver
            .world
            .submit(self.clients[1], ticket, AppOp::Admin(what))
            .then_some(())
            .ok_or("the client is not running".into())
    }
    /// Returns true if the server that was drained in this slot has been removed.
    fn has_left(&mut self, slot: SlotId) -> bool {
        let before = self.drained.get(&slot).copied();
        self.driver.system.survey.refresh(&mut self.driver.world, 1);
        before.is_some_and(|cs| self.id_of(slot) != Ok(cs))
    }
    pub(super) fn until_left(&mut self, slot: SlotId) -> Result<(), String> {
        for _ in 0..300 {
            if self.has_left(slot) {
                return Ok(());
            }
            self.driver.run_for(100 * MS);
        }
        Err("the server still holds replicas after 30 s".into())
    }
    pub(super) fn id_of(&self, slot: SlotId) -> Result<types::CsId, String> {
        let at = self.cs.iter().position(|s| *s == slot).ok_or("the slot is not a chunk server")?;
        Ok(self.driver.system.survey.roster.borrow().ids[at])
    }
}
