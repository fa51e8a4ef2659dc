//! The running resources, each of which reads and writes a file through its node's storage client. Once a resource has been
//! started elsewhere, no new write of the old instance may succeed.

use super::super::super::Application;
use super::super::{Hosts, NODE_FILES};
use super::RESOURCES;
use crate::actor::{AppOp, AppResult};
use crate::world::MS;
use std::collections::BTreeMap;
use std::ops::Range;

/// One for each resource.
pub const RESOURCE_FILES: Range<u32> = NODE_FILES.end..NODE_FILES.end + RESOURCES.len() as u32;
/// The number of blocks that a resource uses.
const BLOCKS: u32 = 3;
const PAUSE_MAX: u64 = 500 * MS;

struct Instance {
    /// It counts the starts of the resource.
    number: u64,
    /// The generation of the storage client through which it has opened its file.
    client: Option<u32>,
    next_at: u64,
}

#[derive(Default)]
pub struct Instances {
    /// By resource and node.
    active: BTreeMap<(usize, usize), Instance>,
    starts: [u64; RESOURCES.len()],
    /// By ticket, the resource of each write, and whether it had a successor when the write began.
    writes: BTreeMap<u64, (usize, bool)>,
}

impl Hosts {
    /// Follows the starts and stops. An instance that its guard has just let run opens its file if it has to.
    pub(super) fn update_instances(&mut self) {
        let Instances { active, starts, .. } = &mut self.instances;
        for (node, guard) in self.guards.iter().enumerate() {
            for (resource, name) in RESOURCES.into_iter().enumerate() {
                if !guard.site.borrow().active.contains(name) {
                    active.remove(&(resource, node));
                    continue;
                }
                let instance = active.entry((resource, node)).or_insert_with(|| {
                    starts[resource] += 1;
                    self.checkers.count("starts of resources");
                    Instance { number: starts[resource], client: None, next_at: 0 }
                });
                if let Some(slot) = self.nodes[node].storage.filter(|_| !self.world.is_frozen(guard.worker))
                    && self.world.node::<Application>(slot).is_some_and(|app| app.client.session().is_some())
                {
                    instance.client = Some(self.world.slot(slot).generation);
                }
            }
        }
    }

    /// Lets the instances start an operation. One that has been frozen does so before its guard can end it.
    pub(in super::super) fn use_resource_files(&mut self) {
        let (now, mut due) = (self.world.now(), Vec::new());
        for (&(resource, node), instance) in self.instances.active.iter_mut().filter(|_| !self.is_ending) {
            let is_open = |slot: &_| Some(self.world.slot(*slot).generation) == instance.client;
            let may_run = now >= instance.next_at && !self.world.is_frozen(self.guards[node].worker);
            if let Some(slot) = self.nodes[node].storage.filter(is_open).filter(|_| may_run) {
                instance.next_at = now + self.rng.below(PAUSE_MAX);
                due.push((resource, node, slot, instance.number < self.instances.starts[resource]));
            }
        }
        for (resource, node, slot, is_replaced) in due {
            let (file, block) = (RESOURCE_FILES.start + resource as u32, self.rng.below(BLOCKS.into()) as u32);
            if is_replaced || self.rng.percent(60) {
                let ticket = self.write(node, file, block);
                self.instances.writes.extend(ticket.map(|ticket| (ticket, (resource, is_replaced))));
            } else {
                let ticket = self.storage.new_ticket();
                self.storage.submit(&mut self.world, slot, ticket, AppOp::Read { file, block: 0, count: BLOCKS });
            }
            if is_replaced {
                self.checkers.count("writes of replaced resources");
            }
        }
    }

    pub(in super::super) fn check_resource_io(&mut self, ticket: u64, result: &AppResult) -> Result<(), String> {
        match self.instances.writes.remove(&ticket).filter(|_| *result == AppResult::Done) {
            Some((resource, true)) => {
                return Err(format!("a write of {} succeeded after it was started elsewhere", RESOURCES[resource]));
            }
            Some(_) => self.checkers.count("writes of resources"),
            None => {}
        }
        Ok(())
    }
}
