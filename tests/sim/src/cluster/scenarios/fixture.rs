//! The fixture for cluster scenarios, with helpers for common steps and assertions.

use super::super::survey::Chunk;
use super::super::{Cluster, ClusterConfig, MetaActor, Switches};
use crate::actor::{AppOp, Role, SlotId};
use crate::block::Seen;
use crate::disks::Tear;
use crate::scenario::Driver;
use crate::world::{MS, S, Verdict};
use std::collections::BTreeMap;
use types::{CsId, Member};
use wire::events::Kind;
use wire::{DataCtl, Msg};

/// A running cluster and the slots of its processes.
pub struct Fixture {
    /// The scenario driver.
    pub driver: Driver<Cluster>,
    /// Metadata servers.
    pub mds: Vec<SlotId>,
    /// Chunk servers.
    pub cs: Vec<SlotId>,
    /// Clients.
    pub clients: Vec<SlotId>,
    /// The chunk servers that were told to drain, by slot.
    pub drained: BTreeMap<SlotId, CsId>,
}

/// Starts the default cluster with both clients attached. Each has read block 0 of file 0 once.
pub fn setup(mutant: Option<&str>) -> Result<Fixture, String> {
    setup_with(ClusterConfig::default(), mutant)
}
/// Like [`setup`], with a custom configuration.
pub fn setup_with(config: ClusterConfig, mutant: Option<&str>) -> Result<Fixture, String> {
    let unknown = || format!("unknown mutant `{}`", mutant.unwrap_or_default());
    let switches = Switches::without(mutant).ok_or_else(unknown)?;
    let mut driver = Driver::new(Cluster::new(ClusterConfig { switches, ..config }), 1);
    driver.run_for(5 * S);
    let w = &driver.world;
    let (mds, cs, clients) = (w.slots_of(Role::Mds), w.slots_of(Role::Cs), w.slots_of(Role::Client));
    for c in clients.clone() {
        driver.read(c, 0, 0)?;
    }
    Ok(Fixture { driver, mds, cs, clients, drained: BTreeMap::new() })
}

/// Fails unless a block holds `value`.
pub fn expect_value(what: &str, seen: Seen, value: u64) -> Result<(), String> {
    if seen == Seen::Value(value) { Ok(()) } else { Err(format!("{what}: expected value {value}, got {seen:?}")) }
}
/// Fails with `message` unless the condition holds.
pub fn ensure(holds: bool, message: impl Into<String>) -> Result<(), String> {
    if holds { Ok(()) } else { Err(message.into()) }
}
/// Returns the first chunk of file 0, from the latest metadata state.
pub fn first_chunk(stage: &mut Driver<Cluster>) -> Option<Chunk> {
    first_chunk_of(stage, 0)
}

fn first_chunk_of(stage: &mut Driver<Cluster>, file: u32) -> Option<Chunk> {
    let survey = &mut stage.system.survey;
    survey.refresh(&mut stage.world, file + 1);
    survey.chunks().iter().find(|c| c.file == Some(file) && c.index == 0).cloned()
}

impl Fixture {
    /// Returns the servers of the members of file 0's first chunk, in view order. Reads of the first blocks go to the
    /// first one.
    pub fn members(&mut self) -> Result<Vec<SlotId>, String> {
        self.members_in(0)
    }
    /// Like [`Self::members`], for any file.
    pub fn members_in(&mut self, file: u32) -> Result<Vec<SlotId>, String> {
        let chunk = first_chunk_of(&mut self.driver, file);
        let members = chunk.ok_or_else(|| format!("file {file} has no first chunk yet"))?.members;
        let slot =
            |m: Member| self.driver.system.survey.slot(m).ok_or_else(|| format!("{m:?} is on an unknown server"));
        members.into_iter().map(slot).collect()
    }
    /// Returns the first chunk of file 0, from the latest metadata state.
    pub fn first_chunk(&mut self) -> Result<Chunk, String> {
        first_chunk(&mut self.driver).ok_or_else(|| "file 0 has no first chunk yet".into())
    }
    /// Like [`Self::members`], but requires exactly three members.
    pub fn three_members(&mut self) -> Result<[SlotId; 3], String> {
        let m = self.members()?;
        <[SlotId; 3]>::try_from(m).map_err(|m| format!("the first chunk has {} members instead of 3", m.len()))
    }
    /// Returns a chunk server that is not in `members`.
    pub fn non_member(&self, members: &[SlotId]) -> Result<SlotId, String> {
        self.cs.iter().copied().find(|s| !members.contains(s)).ok_or_else(|| "every server is a member".into())
    }
    /// Returns the metadata leader.
    pub fn leader(&mut self) -> Result<SlotId, String> {
        let world = &mut self.driver.world;
        let leads = |s: &SlotId| world.node::<MetaActor>(*s).is_some_and(|m| m.0.is_leader());
        self.mds.iter().copied().find(leads).ok_or_else(|| "there is no metadata leader".into())
    }

    /// Returns the events of this kind in the leader's log.
    pub fn events(&mut self, kind: Kind) -> Result<Vec<String>, String> {
        let leader = self.leader()?;
        let events = self.driver.world.node::<MetaActor>(leader).map(|m| m.0.state().events(usize::MAX));
        let lines = events.into_iter().flatten().map(|event| event.text);
        Ok(lines.filter(|line| line.split([' ', '\t']).next() == Some(kind.name())).collect())
    }

    /// Writes a fresh value and waits until all members know that it is stable, so that no tail remains.
    pub fn settled_write(&mut self, client: SlotId, block: u32) -> Result<u64, String> {
        let value = self.driver.write(client, 0, block)?;
        self.driver.run_for(200 * MS);
        Ok(value)
    }
    /// Like [`Self::settled_write`], but the members hold the value only in memory. The first write to an idle file is durable.
    pub fn unflushed_write(&mut self, client: SlotId, block: u32) -> Result<u64, String> {
        self.settled_write(client, block)?;
        self.settled_write(client, block)
    }
    /// Drops all future writes from `from` to the servers in `lacks`. Returns the rule's id.
    pub fn lose_writes(&mut self, from: SlotId, lacks: &[SlotId]) -> u32 {
        let lacks = lacks.to_vec();
        self.driver.rule(move |m| match m.msg {
            Msg::Write(_) if m.from == from && lacks.contains(&m.to) => Verdict::Drop,
            _ => Verdict::Pass,
        })
    }
    /// Holds all future messages that match `which`. Returns the rule's id.
    pub fn hold(&mut self, which: impl Fn(SlotId, SlotId, &Msg) -> bool + 'static) -> u32 {
        let servers: BTreeMap<CsId, SlotId> =
            self.cs.clone().into_iter().filter_map(|slot| Some((self.id_of(slot).ok()?, slot))).collect();
        self.driver.rule(move |m| {
            // A client would otherwise get a held request through by sending it to another server.
            let is_held_inside = matches!(m.msg, Msg::Forwarded(inner)
                if servers.get(&inner.server).is_some_and(|to| which(m.from, *to, &inner.message)));
            if is_held_inside || which(m.from, m.to, m.msg) { Verdict::Hold } else { Verdict::Pass }
        })
    }
    /// Waits until one more message is held. A timeout means that the scenario did not reach the intended state.
    pub fn until_held(&mut self, what: &str, limit: u64) -> Result<(), String> {
        let before = self.driver.world.held();
        self.driver.run_until(what, limit, |s| s.world.held() > before)
    }
    /// Delivers the held messages from `from` to `to`. Fails if there are none.
    pub fn deliver(&mut self, what: &str, from: SlotId, to: SlotId) -> Result<(), String> {
        match self.driver.world.release(true, |a, b, _| a == from && b == to) {
            0 => Err(format!("scenario precondition failed: no message was held: {what}")),
            _ => Ok(()),
        }
    }
    /// Waits until the committed view of file 0's first chunk has three members.
    pub fn until_three_members(&mut self, what: &str, limit: u64) -> Result<(), String> {
        self.driver.run_until(what, limit, |s| first_chunk(s).is_some_and(|c| c.members.len() == 3))
    }
    /// Partitions `slot` from all of `others`.
    pub fn partition(&mut self, slot: SlotId, others: &[SlotId]) {
        others.iter().for_each(|o| self.driver.cut(slot, *o));
    }
    /// Reverts [`Self::partition`].
    pub fn heal_partition(&mut self, slot: SlotId, others: &[SlotId]) {
        others.iter().for_each(|o| self.driver.heal(slot, *o));
    }
    /// Powers the hosts of these slots off for a moment. They lose all that was not flushed.
    pub fn power_cycle(&mut self, slots: &[SlotId]) {
        let hosts: Vec<_> = slots.iter().map(|slot| self.driver.world.slot(*slot).host).collect();
        self.driver.power_off(&hosts, Tear::None);
        self.driver.run_for(100 * MS);
        hosts.into_iter().for_each(|host| self.driver.world.power_on(host));
    }
    /// Powers all server hosts off for one second.
    pub fn power_cycle_all(&mut self) {
        let hosts = self.driver.world.server_hosts();
        self.driver.power_off(&hosts, Tear::None);
        self.driver.run_for(S);
        hosts.into_iter().for_each(|h| self.driver.world.power_on(h));
    }
    /// Kills `writer` and powers all servers off, during a flush that has reached all members except `lagging`.
    pub fn power_cycle_during_flush(&mut self, writer: SlotId, lagging: &[SlotId]) -> Result<(), String> {
        let lagging = lagging.to_vec();
        let rule = self.driver.rule(move |m| match m.msg {
            Msg::Data(DataCtl::Flush { .. }) if lagging.contains(&m.to) => Verdict::Drop,
            _ => Verdict::Pass,
        });
        self.driver.begin(writer, AppOp::Flush { file: 0 })?;
        self.driver.run_for(100 * MS);
        self.kill(&[writer]);
        self.power_cycle_all();
        self.driver.world.remove_rule(rule);
        Ok(())
    }
    /// Kills the processes in these slots.
    pub fn kill(&mut self, slots: &[SlotId]) {
        slots.iter().for_each(|s| self.driver.world.kill(*s));
    }
    /// Starts processes in slots that have none.
    pub fn start(&mut self, slots: &[SlotId]) {
        slots.iter().for_each(|s| self.driver.world.start_later(*s, MS));
    }
}
