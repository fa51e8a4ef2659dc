//! Scenarios about draining chunk servers.

use super::super::Shape;
use super::cast::{Cast, cast, cast_as, same};
use crate::actor::{AppOp, Operate, SlotId};
use crate::disks::Tear;
use crate::kept::Script;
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
            old_copy_goes_last as Script,
        ),
        (
            "drain-during-reads",
            "a server is drained while its files are read continuously",
            moved_behind_readers as Script,
        ),
        (
            "drain-both-replicas",
            "both servers of a two-replica chunk are drained while it is being written",
            two_leave_at_once as Script,
        ),
    ]
}

/// At the time of the power loss, an unflushed write is in the memory of two servers, and for a while the leader
/// considers both healthy.
fn old_copy_goes_last(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast_as(Shape { norm: 1, min: 1, ..Shape::default() }, mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let old = c.members()?[0];
    // Force an election so that the leader is not on the new replica's host.
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.start(&[leader]);
    c.stage.run_for(5 * S);
    c.release(old)?;
    c.stage.run_until("a second replica", 20 * S, two_members)?;
    let newcomer =
        c.members()?.into_iter().find(|s| *s != old).ok_or("no new replica was created on another server")?;
    let value = c.stage.write(writer, 0, 0)?;
    let host = c.stage.world.slot(newcomer).host;
    let leader = c.leader()?;
    if c.stage.world.slot(leader).host == host {
        return Err("scenario precondition failed: the leader is on the new replica's host".into());
    }
    c.stage.power_off(&[host], Tear::None);
    c.stage.run_for(S);
    c.stage.world.power_on(host);
    let seen = c.stage.read(c.clients[1], 0, 0)?;
    same("read of data that only the old replica holds", seen, value)?;
    c.until_left(old)?;
    let seen = c.stage.read(writer, 0, 0)?;
    same("read from the new replica", seen, value)?;
    c.stage.finish()
}
fn two_members(s: &mut crate::scenario::Stage<super::super::Cluster>) -> bool {
    super::cast::first_chunk(s).is_some_and(|c| c.members.len() == 2)
}

/// Readers conflict with a move only at the moment when the new replica becomes a member.
fn moved_behind_readers(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let [reader, other] = [c.clients[0], c.clients[1]];
    let value = c.settled_write(reader, 0)?;
    let [_, leaves, _] = c.three()?;
    c.release(leaves)?;
    let mut longest = 0;
    for _ in 0..400 {
        for client in [reader, other] {
            let since = c.stage.world.now();
            let seen = c.stage.read(client, 0, 0)?;
            same("read during the drain", seen, value)?;
            longest = longest.max(c.stage.world.now() - since);
            c.stage.run_for(20 * MS);
        }
        if c.has_left(leaves) {
            if longest > 500 * MS {
                return Err(format!("a read took {} ms", longest / MS));
            }
            return c.stage.finish();
        }
    }
    Err("the server still holds replicas after 16 s".into())
}

/// The chunk has exactly its minimum number of replicas, so no member can be removed even briefly.
fn two_leave_at_once(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast_as(Shape { norm: 2, min: 2, ..Shape::default() }, mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let pair = c.members()?;
    let asked = Rc::new(Cell::new(0));
    let count = asked.clone();
    c.stage.rule(move |m| {
        count.set(count.get() + u32::from(matches!(m.msg, Msg::MdsToCs(MdsToCs::Vouch { .. }))));
        crate::world::Verdict::Pass
    });
    for slot in &pair {
        c.release(*slot)?;
    }
    let mut last = 0;
    for _ in 0..200 {
        last = c.stage.write(writer, 0, 0)?;
        c.stage.run_for(50 * MS);
        if pair.iter().all(|s| c.has_left(*s)) {
            break;
        }
    }
    if !pair.iter().all(|s| c.has_left(*s)) || asked.get() == 0 {
        return Err(format!("the drain did not finish or sent no Vouch requests ({} sent)", asked.get()));
    }
    let seen = c.stage.read(c.clients[1], 0, 0)?;
    same("read from the new replicas", seen, last)?;
    c.stage.finish()
}

impl Cast {
    /// Starts draining this chunk server.
    pub(super) fn release(&mut self, slot: SlotId) -> Result<(), String> {
        let cs = self.id_of(slot)?;
        self.left.insert(slot, cs);
        self.operate(Operate::Release(cs.0))
    }
    /// Submits an administrative command without waiting for it.
    pub(super) fn operate(&mut self, what: Operate) -> Result<(), String> {
        let ticket = (1 << 47) + self.stage.value() % (1 << 40);
        self.stage
            .world
            .submit(self.clients[1], ticket, AppOp::Operate(what))
            .then_some(())
            .ok_or("the client is not running".into())
    }
    /// Returns true if the server that was drained in this slot has been removed.
    fn has_left(&mut self, slot: SlotId) -> bool {
        let before = self.left.get(&slot).copied();
        self.stage.system.survey.refresh(&mut self.stage.world, 1);
        before.is_some_and(|cs| self.id_of(slot) != Ok(cs))
    }
    pub(super) fn until_left(&mut self, slot: SlotId) -> Result<(), String> {
        for _ in 0..300 {
            if self.has_left(slot) {
                return Ok(());
            }
            self.stage.run_for(100 * MS);
        }
        Err("the server still holds replicas after 30 s".into())
    }
    pub(super) fn id_of(&self, slot: SlotId) -> Result<types::CsId, String> {
        let at = self.cs.iter().position(|s| *s == slot).ok_or("the slot is not a chunk server")?;
        Ok(self.stage.system.survey.staff.borrow().ids[at])
    }
}
