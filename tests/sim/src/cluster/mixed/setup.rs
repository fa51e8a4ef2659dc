//! Starts the cluster, creates the files of each workload, and starts its processes.

use super::workloads::{Mounts, Workloads};
use super::{Feature, Mix, Simulation, Use};
use crate::actor::Role;
use crate::cluster::attachment::{CONTESTED, Contest, VOLUMES};
use crate::cluster::coordination::multipath::volume_name;
use crate::cluster::coordination::{Hosts, NODE_FILES, NODES, RESOURCE_FILES, node_name};
use crate::cluster::snapshots::model::Writers;
use crate::cluster::snapshots::{Run, meta};
use crate::faults::{Fault, Faults};
use crate::rng::Rng;
use crate::system::{Load, System};
use crate::trace::Sink;
use crate::workload::Workload;
use crate::world::MS;
use client::ClientAnswer;
use types::{Durability, InodeId};
use wire::names::{MetaOp, MetaOutcome, NewInode};
use wire::volume::DIRECTORY;
use wire::volume::attachment::{AccessMode, Change};

/// The nodes are the hosts of the chunk servers from this one on. Two of them also have a metadata server.
const FIRST_NODE: usize = 1;
/// The node of each gateway of exclusive volumes.
const GATEWAY_NODES: [usize; 3] = [0, 0, 1];
/// The mounts' data files. They also have one for counters.
const MOUNT_FILES: u32 = 2;

impl Simulation {
    /// Starts the servers, and the clients that need no files.
    pub(super) fn start(seed: u64, mix: Mix, listen: Option<Sink>) -> Simulation {
        let mut rng = Rng::new(seed).fork(2);
        let (of_hosts, of_workloads) = (rng.fork(1), rng.fork(2));
        let wrap = |world| Workloads::new(Hosts::without_nodes(world, of_hosts, mix.config.switches), of_workloads);
        let mut run = Run::start(seed, mix.config, listen, wrap);
        run.world.note(|| format!("MIX {mix:?}"));
        (run.faults, run.has_faults) = (Faults::of_kinds(rng.fork(3), &mix.faults), !mix.faults.is_empty());
        (run.schemes, run.takes_snapshots) = (mix.schemes.clone(), mix.has(Feature::Snapshots));
        let (uses, template, volumes, met) = Default::default();
        let has_tree = run.takes_snapshots && rng.percent(50);
        Simulation { run, mix, has_tree, uses, template, volumes, met }
    }

    pub(super) fn set_up(&mut self) -> Result<(), String> {
        // The files of the nodes have fixed numbers.
        if self.mix.has_node_storage() {
            NODE_FILES.into_iter().try_for_each(|_| self.create(Use::Nodes).map(drop))?;
        }
        if self.mix.has(Feature::Ha) {
            RESOURCE_FILES.into_iter().try_for_each(|_| self.create(Use::Resources).map(drop))?;
        }
        if self.mix.has(Feature::Files) {
            self.add_mounts()?;
        }
        if self.mix.has(Feature::Volumes) {
            self.run.create_own_files()?;
        }
        let unit = self.mix.has(Feature::Reservations).then(|| self.create_volume(Use::Unit, &volume_name()));
        let (unit, mut exclusive) = (unit.transpose()?, [0; VOLUMES.len()]);
        if self.mix.has(Feature::Attachments) {
            for (file, name) in exclusive.iter_mut().zip(VOLUMES) {
                *file = self.create_volume(Use::Guests, name)?;
            }
        }
        if self.has_tree {
            self.run.create_tree()?;
        }
        if self.mix.has(Feature::Encoding) {
            self.run.request_conversion(&self.run.model.ready_files(), 0);
            self.run.run_for(200 * MS)?;
        }
        if self.mix.has_nodes() {
            self.add_nodes(unit)?;
        }
        if self.mix.has(Feature::Attachments) {
            self.add_guests(exclusive);
        }
        Ok(())
    }

    /// Creates a file for a workload. It may have data already, or be a clone.
    fn create(&mut self, purpose: Use) -> Result<u32, String> {
        // Only the checker of the mounts needs empty files, and only it allows for lost writes.
        let is_for_mounts = purpose == Use::Mounts;
        // Only volumes are clones, since the template would take a number that the nodes expect.
        let is_volume = matches!(purpose, Use::Unit | Use::Guests);
        let is_clone = is_volume && self.mix.has(Feature::Snapshots) && self.run.rng.percent(40);
        let base = if is_clone { Some(self.template()?) } else { None };
        let durability = if self.run.rng.percent(50) { Durability::Sync } else { Durability::Flush };
        let writers = if purpose == Use::Guests { Writers::Exclusive } else { Writers::Others };
        let file = self.run.create_for(writers, base, durability)?;
        if !is_for_mounts && base.is_none() && self.run.rng.percent(if is_volume { 70 } else { 30 }) {
            self.run.initialize(file)?;
        }
        if !is_for_mounts {
            self.run.cluster.spared_files.insert(file);
        }
        self.uses.insert(file, purpose);
        Ok(file)
    }

    /// Returns the snapshot from which volumes are cloned.
    fn template(&mut self) -> Result<usize, String> {
        if let Some(snapshot) = self.template {
            return Ok(snapshot);
        }
        let file = self.run.create_for(Writers::Clients, None, Durability::Flush)?;
        self.run.initialize(file)?;
        self.run.insist("take a snapshot", |run| run.take(run.operator(), &[file]))?;
        Ok(*self.template.insert(self.run.model.snapshots.len() - 1))
    }

    fn create_volume(&mut self, purpose: Use, name: &str) -> Result<u32, String> {
        let file = self.create(purpose)?;
        let (ino, parent) = (self.run.ino(file), self.volume_directory()?);
        self.administer(MetaOp::Link { ino, parent, name: name.into() })?;
        if purpose == Use::Guests {
            let change = Box::new(Change::SetMode(AccessMode::Exclusive));
            self.administer(MetaOp::ChangeAttachment { ino, volume: name.into(), change })?;
        }
        self.volumes.push((parent, name.into()));
        Ok(file)
    }

    fn volume_directory(&mut self) -> Result<InodeId, String> {
        if let Some((directory, _)) = self.volumes.first() {
            return Ok(*directory);
        }
        let new = NewInode { mode: 0o700, uid: 0, gid: 0, mtime: None, exact: true };
        match self.administer(MetaOp::Mkdir { parent: volume::ROOT, name: DIRECTORY.into(), new })? {
            MetaOutcome::Attr { attr, .. } => Ok(attr.ino),
            other => Err(format!("unexpected reply {other:?}")),
        }
    }

    /// Runs an operation that must succeed at once.
    fn administer(&mut self, op: MetaOp) -> Result<MetaOutcome, String> {
        match self.run.call(self.run.operator(), meta(op.clone()))? {
            Some(Ok(ClientAnswer::Meta(outcome))) => Ok(outcome),
            reply => Err(format!("{op:?} ended with {reply:?}")),
        }
    }

    fn add_mounts(&mut self) -> Result<(), String> {
        let first = self.run.model.files.len() as u32;
        (0..=MOUNT_FILES).try_for_each(|_| self.create(Use::Mounts).map(drop))?;
        let (files, clients) = (first..first + MOUNT_FILES, self.mix.config.clients);
        let load = Load { counter_file: Some(files.end), files, clients, ..self.run.cluster.load() };
        let mut work = Workload::new(load, self.run.rng.fork(1));
        work.slow_down(2);
        let slots = self.run.world.slots_of(Role::Client)[..clients as usize].to_vec();
        self.run.world.mounts = Some(Mounts { slots, work });
        Ok(())
    }

    fn add_nodes(&mut self, unit: Option<u32>) -> Result<(), String> {
        let (mix, hosts) = (&self.mix, &mut self.run.world.hosts);
        let servers = hosts.world.slots_of(Role::Cs);
        hosts.add_nodes(&servers[FIRST_NODE..][..NODES], mix.config.switches, mix.has_node_storage())?;
        hosts.set_failover_budget(if self.run.rng.percent(75) { 3000 } else { 5000 });
        if mix.has(Feature::Ha) {
            hosts.start_managers()?;
        }
        if let Some(file) = unit {
            hosts.start_gateways(file, mix.config.switches, mix.config.shares)?;
            hosts.load_gateways(mix.faults.contains_key(&Fault::FullDisks));
        }
        if mix.has(Feature::Locks) {
            hosts.add_random_services();
        }
        Ok(())
    }

    fn add_guests(&mut self, files: [u32; VOLUMES.len()]) {
        let (ino, rng, workloads) = (self.run.ino(files[CONTESTED]), self.run.rng.fork(2), &mut self.run.world);
        let servers = workloads.slots_of(Role::Cs);
        let sites =
            GATEWAY_NODES.map(|node| (servers[FIRST_NODE + node], self.mix.has_nodes().then(|| node_name(node))));
        let contest = Contest::start(workloads, rng, self.mix.config, (files, ino), sites);
        contest.gateways.iter().for_each(|gateway| workloads.hosts.add_process(*gateway));
        workloads.contest = Some(contest);
    }
}
