//! The production HA manager as a simulated process, with a model of its worker and of the resource agents.

use super::super::MDS;
use super::parse;
use crate::actor::{Actor, StartContext};
use crate::rng::Rng;
use ha::work::{Call, CallId, CallResult};
use ha::{HaRules, Manager, ManagerConfig, Work};
use ha_policy::model::Task;
use host::node::{Effects, Input, Node};
use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use types::{Incarnation, Nanos, NodeId};
use wire::coordination::local::{FromAgent, Lease};

/// The longest time that a resource agent takes.
const CALL_TIME_MS: u64 = 400;

/// What a host's worker and guard share.
#[derive(Default)]
pub struct Site {
    pub ledger: BTreeSet<String>,
    pub active: BTreeSet<String>,
    pub inbox: Vec<FromAgent>,
    pub lease: Option<Lease>,
    pub may_outlive_agent: bool,
    pub has_ended: bool,
    pub starts: u64,
}

pub struct Worker {
    incarnation: Incarnation,
    node: String,
    rng: Rng,
    site: Rc<RefCell<Site>>,
    /// It exists once the agent has welcomed this process.
    manager: Option<Manager>,
    /// Each with the time at which it ends.
    calls: Vec<(Nanos, CallId, Call)>,
}

impl Worker {
    pub fn new(ctx: &StartContext, node: String, site: Rc<RefCell<Site>>) -> Worker {
        Worker { incarnation: ctx.incarnation, node, rng: Rng::new(ctx.seed), site, manager: None, calls: Vec::new() }
    }

    fn read_agent(&mut self, now: Nanos, site: &mut Site) {
        for message in std::mem::take(&mut site.inbox) {
            match message {
                FromAgent::Welcome { owner, lease, .. } => {
                    let (incarnation, node) = (self.incarnation, self.node.clone());
                    let config = ManagerConfig {
                        incarnation,
                        host: owner.host,
                        node,
                        mds: MDS.to_vec(),
                        parse,
                        rules: HaRules::ALL,
                    };
                    self.manager.get_or_insert_with(|| Manager::new(config, 0));
                    site.lease = Some(lease);
                }
                FromAgent::Lease(lease) => site.lease = Some(lease),
                FromAgent::Stopping => self.manager.iter_mut().for_each(|manager| manager.stop(now)),
                FromAgent::Closed(_) => site.has_ended = true,
                FromAgent::Waiting(_) | FromAgent::Notice(_) => {}
            }
        }
    }
}

impl Node for Worker {
    fn id(&self) -> NodeId {
        NodeId::Client(self.incarnation)
    }

    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        if let Some(manager) = &mut self.manager {
            manager.input(now, input, fx);
        }
    }

    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        let shared = self.site.clone();
        let site = &mut *shared.borrow_mut();
        self.read_agent(now, site);
        let Some((manager, lease)) = self.manager.as_mut().zip(site.lease).filter(|_| !site.has_ended) else {
            self.manager = None;
            return self.calls.clear();
        };
        for (_, id, call) in self.calls.extract_if(.., |(end, ..)| *end <= now) {
            if call.task == Task::Stop {
                site.active.remove(&call.resource.name);
            }
            let is_ok = call.task == Task::Stop || site.active.contains(&call.resource.name);
            manager.finish(now, id, if is_ok { CallResult::OK } else { CallResult::NOT_RUNNING });
        }
        manager.set_lease(lease.stop_at);
        manager.settle(now, fx);
        for work in manager.take_work() {
            match work {
                Work::Hold { resource, .. } => _ = site.ledger.insert(resource.name),
                Work::Release(name) => _ = site.ledger.remove(&name),
                Work::Call(id, call) => {
                    if call.task == Task::Start {
                        site.active.insert(call.resource.name.clone());
                        site.starts += 1;
                    }
                    self.calls.push((now + Nanos::from_millis(1 + self.rng.below(CALL_TIME_MS)), id, call));
                }
                Work::Fence(id, _) => manager.finish(now, id, CallResult::error("there is no fence device")),
                Work::Alert(_) | Work::SetAttribute(_) => {}
            }
        }
        site.may_outlive_agent = manager.can_outlive_agent() && !site.ledger.is_empty();
        site.has_ended = manager.end().is_some();
    }

    fn deadline(&self) -> Nanos {
        let calls = self.calls.iter().map(|(end, ..)| *end);
        calls.chain(self.manager.as_ref().map(Node::deadline)).min().unwrap_or(Nanos::NEVER)
    }
}

impl Actor for Worker {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
