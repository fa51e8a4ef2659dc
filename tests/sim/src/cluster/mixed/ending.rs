//! After the last fault, every workload must make progress. Then all data is read and deleted.

use super::workloads::{Mounts, Workloads};
use super::{Feature, Simulation, Use};
use crate::actor::{Role, SlotId};
use crate::cluster::snapshots::{Run, STALL_LIMIT, meta, newest_state};
use crate::world::MS;
use client::ClientError;
use std::collections::BTreeSet;
use types::NodeId;
use wire::names::MetaOp;
use wire::volume::attachment::Change;

impl Simulation {
    pub(super) fn finish(&mut self) -> Result<(), String> {
        // Waiting for the sessions of dead clients to expire takes longer than all the rest.
        let revokes = self.run.rng.percent(97);
        self.run.world.end_load();
        self.run.remove_wiped_servers()?;
        self.finish_mounts()?;
        self.finish_guests()?;
        self.run.complete_open_calls()?;
        self.finish_nodes()?;
        self.retire(self.run.world.slots_of(Role::Service), revokes)?;
        self.run.verify()?;
        // They have run until now to show that they hold no lock. They would keep their files after the removal.
        self.retire(self.run.world.mounts.iter().flat_map(|mounts| mounts.slots.clone()).collect(), revokes)?;
        let exclusive = Vec::from_iter(self.uses.iter().filter(|(_, of)| **of == Use::Guests).map(|(file, _)| *file));
        for file in exclusive {
            let change = Box::new(Change::Detach { force: true, exited: None });
            self.insist_on(MetaOp::ChangeAttachment { ino: self.run.ino(file), volume: "volume".into(), change })?;
        }
        for (parent, name) in std::mem::take(&mut self.volumes) {
            self.insist_on(MetaOp::Unlink { parent, name: name.into(), keep: false })?;
        }
        self.run.clean_up()
    }

    pub(super) fn wait(&mut self, what: &str, is_done: impl FnMut(&mut Run<Workloads>) -> bool) -> Result<(), String> {
        let is_done = self.run.run_until(STALL_LIMIT, is_done)?;
        is_done.then_some(()).ok_or_else(|| format!("stall: waited in vain for {what} after the last fault"))
    }

    /// Repeats an operation until the leader has accepted or refused it.
    fn insist_on(&mut self, op: MetaOp) -> Result<(), String> {
        self.run.insist("reach the leader", |run| {
            Ok(matches!(run.call(run.operator(), meta(op.clone()))?, Some(Ok(_) | Err(ClientError::Meta(_)))))
        })
    }

    fn finish_mounts(&mut self) -> Result<(), String> {
        let from = self.run.world.now();
        self.wait("the mounts to read, write and lock", |run| {
            let Some(Mounts { slots, work }) = &mut run.world.mounts else { return true };
            work.quiet =
                slots.iter().all(|slot| work.has_io_resumed(*slot, from) && work.has_locking_resumed(*slot, from));
            work.quiet
        })?;
        self.wait("the mounts' last operations", |run| {
            run.world.mounts.iter().all(|mounts| mounts.work.outstanding() == 0)
        })
    }

    fn finish_guests(&mut self) -> Result<(), String> {
        self.wait("the guests to write", |run| run.world.contest.iter().all(|contest| contest.are_all_served()))?;
        let Some(gateways) = self.run.world.contest.as_ref().map(|contest| contest.gateways.clone()) else {
            return Ok(());
        };
        // The guests that were fenced get another chance.
        self.run.run_for(300 * MS)?;
        gateways.into_iter().for_each(|slot| self.run.world.retire(slot));
        Ok(())
    }

    /// The other workloads must be idle, since only the nodes run meanwhile.
    fn finish_nodes(&mut self) -> Result<(), String> {
        let hosts = &mut self.run.world.hosts;
        if self.mix.has(Feature::Reservations) {
            hosts.finish_gateways()?;
        }
        if self.mix.has_nodes() {
            hosts.finish_programs()?;
        }
        if self.mix.has(Feature::Ha) {
            hosts.finish_managers()?;
        }
        hosts.remove_nodes();
        Ok(())
    }

    /// Ends these processes for good. With `revokes`, the operator then ends the sessions of all dead clients.
    fn retire(&mut self, slots: Vec<SlotId>, revokes: bool) -> Result<(), String> {
        let world = &mut self.run.world;
        slots.into_iter().for_each(|slot| world.retire(slot));
        if !revokes {
            return Ok(());
        }
        let running = world.all_slots().into_iter().filter(|slot| world.is_up(*slot));
        let running = BTreeSet::from_iter(running.filter_map(|slot| world.slot(slot).id));
        let sessions = newest_state(world).into_iter().flat_map(|state| state.sessions());
        let dead =
            sessions.filter(|(_, row)| row.block.is_none() && !running.contains(&NodeId::Client(row.incarnation)));
        Vec::from_iter(dead).into_iter().try_for_each(|(session, _)| self.insist_on(MetaOp::EndSession { session }))
    }
}
