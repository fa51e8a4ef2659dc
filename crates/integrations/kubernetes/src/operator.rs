//! The work that one storage pod at a time does for the whole release. It can be interrupted at any point.

mod admission;
mod backups;
mod controllers;
mod guards;
mod keys;
mod lease;
mod records;
mod replacement;
mod restore;

pub use guards::protected_nodes;
pub use records::{hosts_in_automatic_maintenance, hosts_on};

use crate::logs::Repeats;
use crate::objects::{DaemonSet, Node, Object, Pod};
use crate::pod::Context;
use crate::release::{DAEMON_SETS, Release, STATE};
use crate::report::Report;
use anyhow::Result;
use manage::hosts::{Host, Topology, Watcher};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const BUSY_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_INTERVAL: Duration = Duration::from_secs(6);
/// A round lists all nodes, so a large cluster gets fewer rounds.
const PAUSE_PER_NODE: Duration = Duration::from_millis(30);

/// Kubernetes and the storage at the start of a round.
struct View {
    state: Object,
    nodes: BTreeMap<String, Node>,
    pods: Vec<Pod>,
    /// `None` while the storage is unavailable.
    topology: Option<Topology>,
}

impl View {
    fn host(&self, name: &str) -> Option<&Host> {
        self.topology.as_ref()?.host(name)
    }

    /// Returns the reports by node.
    fn reports(&self) -> impl Iterator<Item = (&str, Report)> {
        self.pods.iter().filter_map(|pod| Some((pod.spec.node_name.as_str(), Report::of(pod)?)))
    }
}

pub struct Operator<'a> {
    cx: &'a Context,
    release: Release,
    lease: lease::Lease,
    watcher: Option<Watcher>,
    admission: admission::Admission,
    keys: keys::DriverKeys,
    backups: backups::Backups,
    restores: restore::Restores,
    guards: guards::Guards,
    controllers: controllers::Controllers,
    replacements: replacement::Replacements,
    next_round: Instant,
    /// The last round has found a node that is being drained, or is starting.
    has_work: bool,
}

impl<'a> Operator<'a> {
    pub fn new(cx: &'a Context, release: Release) -> Operator<'a> {
        let (lease, watcher, admission, keys, controllers, replacements) = Default::default();
        let (guards, next_round) = (guards::Guards::new(), Instant::now());
        Operator {
            cx,
            release,
            lease,
            watcher,
            admission,
            keys,
            backups: backups::Backups::default(),
            restores: restore::Restores::default(),
            guards,
            controllers,
            replacements,
            next_round,
            has_work: false,
        }
    }

    pub fn run(mut self) {
        let mut repeats = Repeats::default();
        while !self.cx.is_stopping() {
            let results = match self.lease.hold(self.cx, &self.release) {
                Ok(true) if Instant::now() < self.next_round => None,
                Ok(true) => Some(self.round().unwrap_or_else(|e| vec![Err(e)])),
                other => {
                    if matches!(other, Ok(false)) {
                        self.restores.interrupt();
                    }
                    self.watcher = None;
                    self.replacements.forget_absences();
                    self.cx.health.get().delayed_drains.clear();
                    Some(vec![other.map(drop)])
                }
            };
            if let Some(results) = results {
                repeats.log(
                    results.into_iter().filter_map(|result| Some(format!("operator: {:#}", result.err()?))).collect(),
                );
            }
            let is_busy = std::mem::take(&mut self.has_work) || !self.cx.health.get().is_ready;
            std::thread::sleep(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL });
        }
        self.restores.interrupt();
    }

    fn poll(&mut self) -> Option<Topology> {
        let watcher = self.watcher.take();
        if !self.cx.health.get().has_contact {
            return None;
        }
        let mut watcher = watcher.or_else(|| self.cx.cluster.hosts().watch().ok())?;
        watcher.poll().ok().inspect(|_| self.watcher = Some(watcher))
    }

    /// Returns the result of each task, because none may hold up another.
    fn round(&mut self) -> Result<Vec<Result<()>>> {
        let (cx, topology, release) = (self.cx, self.poll(), &mut self.release);
        let nodes = release.nodes()?.into_iter().map(|node| (node.metadata.name.clone(), node)).collect();
        let view = View { state: release.read(STATE)?, nodes, pods: release.storage_pods()?, topology };
        self.next_round = Instant::now() + PAUSE_PER_NODE * view.nodes.len() as u32;
        let records = records::update(cx, release, &view)?;
        let is_cordoned = |record: &records::Record| view.nodes.get(&record.node).is_some_and(Node::is_cordoned);
        self.has_work = records.values().any(is_cordoned) || records.len() < view.pods.len();
        let mut results = vec![
            records::apply_maintenance(cx, release, &view, &records),
            self.guards.update(cx, release, &mut self.lease, &view, &records),
            self.replacements.update(cx, release, &view, &records),
            self.controllers.separate(release, &view),
            warn_of_taints(release, &view, &records),
        ];
        for (node, _) in cx.options.node_disks.iter().filter(|(node, _)| !view.nodes.contains_key(node)) {
            release.warn(
                node,
                "StorageProblem",
                &format!("`storage.nodeDisks` names the node `{node}`, which does not exist; correct the values"),
            );
        }
        if let Some(topology) = &view.topology {
            results.extend([self.admission.answer(cx, release, &view), self.keys.update(cx, release, topology)]);
            results.push(self.backups.update(cx, release));
            results.push(self.restores.update(cx, release, &view));
        }
        Ok(results)
    }
}

/// An unknown tool may have set the taint before a drain, which would then wait for good.
fn warn_of_taints(release: &mut Release, view: &View, records: &records::Records) -> Result<()> {
    let nodes = records.values().filter_map(|record| view.nodes.get(&record.node));
    let tainted = Vec::from_iter(nodes.filter(|node| !node.is_cordoned() && !node.taints().is_empty()));
    if tainted.is_empty() {
        return Ok(());
    }
    let set: DaemonSet = release.get(DAEMON_SETS, "storage")?;
    for node in tainted {
        let Some(taint) = set.template().placement.untolerated_taint(node) else { continue };
        let message = format!(
            "This node stores data, but its taint `{}` would keep a new storage pod away. If the taint announces a drain, that drain \
             waits until you cordon the node, or add the key to `storage.drainTaints`. Otherwise add it to `storage.tolerations`.",
            taint.key
        );
        release.warn(&node.metadata.name, "StorageNodeTainted", &message);
    }
    Ok(())
}
