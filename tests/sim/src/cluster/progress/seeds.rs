//! Draws a cluster and the users of its files, and keeps each fault until the monitor has seen all that it expects.

use super::monitor::Monitor;
use super::users::{BLOCKS, CHUNKS, User};
use crate::actor::{AdminOp, AppOp, AppResult, HostId, NameOp, Role, SlotId};
use crate::cluster::{CHUNK_BLOCKS, Cluster, ClusterConfig, Sizes, Switches};
use crate::disks::Tear;
use crate::rng::Rng;
use crate::run::{Failure, Outcome, Stats};
use crate::scenario::Driver;
use crate::system::System;
use crate::trace::Sink;
use crate::world::{MS, S, Verdict};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use types::{CsId, InodeId, NodeId};
use wire::Msg;

/// The sites, the hosts, the second disks and the replicas.
const CLUSTERS: [(u32, u32, u32, (u8, u8)); 9] = [
    (0, 3, 0, (3, 2)),
    (0, 3, 3, (3, 2)),
    (0, 4, 0, (3, 2)),
    (0, 4, 2, (3, 2)),
    (0, 5, 0, (3, 2)),
    (0, 4, 0, (2, 1)),
    (2, 4, 0, (4, 2)),
    (2, 4, 2, (2, 1)),
    (3, 6, 0, (3, 2)),
];
/// File 0 has the cluster's replicas. The next one has fewer, and the last is an exclusive volume of the first client.
const SCRATCH: u32 = 1;
const VOLUME: u32 = 2;
const FILES: u32 = 3;
const ROUNDS: u32 = 2;
/// The chunks are small. A long delay of their data makes a copy outlast a lease that its users pass back and forth.
const COPY_DELAYS: [u64; 3] = [50 * MS, 1200 * MS, 1200 * MS];
/// A fault lasts at least until the sessions that it has cut off have expired.
const FAULT_TIME: u64 = 40 * S;
const NOTICE_TIME: u64 = 3 * S;
/// The monitor reports a violation well before this time.
const FAULT_TIME_MAX: u64 = 600 * S;
/// The limit for the first move to an empty server, and for the scrubber's repair.
const BACKGROUND_LIMIT: u64 = 90 * S;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The chunk servers of a host are killed, or it loses power.
    LoseHost,
    LoseSite,
    CutLink,
    IsolateClient,
    /// Some or all disks have no free space.
    FillDisks,
    Drain,
    RestartLeader,
}

struct Run {
    driver: Driver<Cluster>,
    monitor: Rc<RefCell<Monitor>>,
    config: ClusterConfig,
    rng: Rng,
    clients: Vec<SlotId>,
    users: Vec<User>,
    inodes: Vec<InodeId>,
    drained: Vec<CsId>,
    /// What has happened, for the report of a failure.
    events: Vec<String>,
    /// The file that was deleted, and when.
    deleted: Option<(u32, u64)>,
}

/// Runs one seed. `listen` receives the trace lines.
pub fn run(seed: u64, switches: Switches, listen: Option<Sink>) -> Outcome {
    marks::take_counts();
    let mut run = Run::new(Rng::new(seed), switches, listen);
    let late_host = run.host_to_add();
    let result = run.start(late_host).and_then(|()| run.run_rounds()).and_then(|()| run.finish());
    let failure = result.err().map(|reason| Failure { reason, detail: run.events.join("\n") });
    let Driver { world, work, .. } = run.driver;
    let mut stats = Stats {
        acknowledged: work.history.acknowledged() as u64,
        net: world.network.stats,
        time: world.now(),
        counts: world.counts.clone(),
        coverage: world.coverage.clone(),
        ..Stats::default()
    };
    stats.coverage.collect_points();
    Outcome { seed, failure, stats, hash: world.trace.value() }
}

/// Runs only the start of a seed, and only if that adds a host. It fails unless balancing moves a replica there.
pub fn run_balancing(seed: u64, switches: Switches) -> Result<(), String> {
    let mut run = Run::new(Rng::new(seed), switches, None);
    run.host_to_add().map_or(Ok(()), |host| run.start(Some(host)))
}

impl Run {
    fn new(mut rng: Rng, switches: Switches, listen: Option<Sink>) -> Run {
        let (sites, hosts, second_disks, (norm, min)) = CLUSTERS[rng.below(CLUSTERS.len() as u64) as usize];
        let config = ClusterConfig {
            sites,
            servers: hosts + second_disks,
            second_disks,
            norm,
            min,
            clients: 3,
            files: FILES,
            reports_disks: true,
            strict_domains: rng.percent(50),
            waits_for_restarts: rng.percent(40),
            pages: rng.percent(50),
            corruption: rng.percent(15),
            switches,
            sizes: Sizes { segment: 1 << 20, segments: 12, ..Sizes::SMALL },
            ..ClusterConfig::default()
        };
        let mut driver = Driver::new(Cluster::new(config), rng.next());
        listen.into_iter().for_each(|sink| driver.world.trace.listen(sink));
        let delay = COPY_DELAYS[rng.below(COPY_DELAYS.len() as u64) as usize];
        driver.rule(move |m| if matches!(m.msg, Msg::ReplicaData(_)) { Verdict::Delay(delay) } else { Verdict::Pass });
        let (monitor, clients) = (driver.system.monitor.clone(), driver.world.slots_of(Role::Client));
        let (users, inodes, drained, events, deleted) = Default::default();
        let mut run = Run { driver, monitor, config, rng, clients, users, inodes, drained, events, deleted };
        run.note(format!(
            "{hosts} hosts, {second_disks} second disks, {sites} sites, strict domains {}, copies take {} ms",
            config.strict_domains,
            delay / MS
        ));
        run
    }

    fn note(&mut self, event: String) {
        self.driver.world.note(|| format!("EVENT {event}"));
        self.events.push(format!("{:>4} s: {event}", self.driver.world.now() / S));
    }

    fn start(&mut self, late_host: Option<HostId>) -> Result<(), String> {
        if let Some(host) = late_host {
            self.driver.world.power_off(host, Tear::None);
        }
        self.create_files()?;
        self.draw_users();
        self.run_for(3 * S)?;
        late_host.map_or(Ok(()), |host| self.check_balancing(host))
    }

    fn run_rounds(&mut self) -> Result<(), String> {
        if self.config.corruption {
            self.check_scrubbing()?;
        }
        for round in 1..=ROUNDS {
            for _ in 0..self.rng.range(1, 4) {
                self.inject();
                let pause = self.rng.skewed(12 * S);
                self.run_for(pause)?;
            }
            self.await_progress(FAULT_TIME)?;
            self.administer(round == ROUNDS);
            self.run_for(3 * S)?;
            self.await_progress(0)?;
            self.end_faults();
            self.await_progress(0)?;
        }
        Ok(())
    }

    /// Returns a host without a metadata server that the first replicas can do without.
    fn host_to_add(&mut self) -> Option<HostId> {
        let ClusterConfig { sites, second_disks, servers, .. } = self.config;
        let last = *self.driver.world.slots_of(Role::Cs).last()?;
        let is_spare = sites == 0 && second_disks == 0 && servers > 3;
        (is_spare && self.rng.percent(50)).then(|| self.driver.world.slot(last).host)
    }

    fn create_files(&mut self) -> Result<(), String> {
        self.driver.run_for(5 * S);
        let client = self.clients[0];
        for file in 0..FILES {
            for index in 0..CHUNKS {
                let values = Vec::from_iter((0..BLOCKS).map(|_| self.driver.value()));
                let op = AppOp::Write { file, block: index * CHUNK_BLOCKS, values, buffered: false };
                let write = self.driver.begin(client, op)?;
                self.driver.wait(write)?;
            }
            self.driver.flush(client, file)?;
            self.driver.system.observe(&mut self.driver.world);
            let chunk = self.driver.system.survey.chunks().iter().find(|chunk| chunk.file == Some(file));
            self.inodes.push(chunk.ok_or_else(|| format!("file {file} has no chunk"))?.ino);
        }
        // Only corruption that can be repaired is injected.
        let least = usize::from(self.config.corruption);
        let replicas = [(1, 1), (2, 1), (2, 2)][self.rng.range(least as u64, 3) as usize];
        self.request(client, AdminOp::SetReplicas(self.inodes[SCRATCH as usize].0, replicas));
        self.request(client, AdminOp::MakeExclusive(self.inodes[VOLUME as usize].0));
        self.driver.run_for(S);
        self.request(client, AdminOp::Claim(self.inodes[VOLUME as usize].0));
        self.run_for(5 * S)
    }

    fn draw_users(&mut self) {
        for file in 0..FILES {
            let first = if file == VOLUME { 0 } else { self.rng.below(3) as usize };
            for nth in 0..[0, 1, 2, 2, 3][self.rng.below(5) as usize] {
                let client = self.clients[(first + nth) % self.clients.len()];
                let user = User::draw(&mut self.rng, client, file, file != VOLUME || nth == 0);
                self.note(user.to_string());
                self.users.push(user);
            }
        }
    }

    fn request(&mut self, client: SlotId, op: AdminOp) {
        self.driver.run_for(1);
        let ticket = (1 << 47) + self.driver.world.now();
        self.driver.world.submit(client, ticket, AppOp::Admin(op));
    }

    fn run_for(&mut self, time: u64) -> Result<(), String> {
        let end = self.driver.world.now() + time;
        while self.driver.world.now() < end {
            self.users.iter_mut().for_each(|user| user.run(&mut self.driver, &mut self.rng));
            self.driver.run_for(self.rng.range(20 * MS, 80 * MS));
            if let Some(violation) = self.driver.world.violations().first() {
                return Err(violation.clone());
            }
        }
        Ok(())
    }

    /// Runs the users until `is_done`. Fails with `problem` after `limit`.
    fn run_until(&mut self, limit: u64, problem: &str, is_done: impl Fn(&mut Run) -> bool) -> Result<(), String> {
        let end = self.driver.world.now() + limit;
        while !is_done(self) {
            if self.driver.world.now() > end {
                return Err(format!("{problem} after {} s", limit / S));
            }
            self.run_for(S)?;
        }
        Ok(())
    }

    fn await_progress(&mut self, time: u64) -> Result<(), String> {
        // The monitor has to see the latest change.
        self.run_for(S)?;
        let is_satisfied = |run: &mut Run| run.monitor.borrow().is_satisfied_after(time, run.driver.world.now());
        self.run_until(FAULT_TIME_MAX, "stall: the cluster has not come to rest", is_satisfied)
    }

    fn check_balancing(&mut self, host: HostId) -> Result<(), String> {
        self.note("a host is added".into());
        self.driver.world.count("events: a host is added");
        self.driver.world.power_on(host);
        self.run_until(BACKGROUND_LIMIT, "balance: an empty server has got no replica", |run| {
            let Driver { world, system, .. } = &mut run.driver;
            system.observe(world);
            let members = system.survey.chunks().iter().flat_map(|chunk| &chunk.members);
            members.filter_map(|member| system.survey.slot(*member)).any(|slot| world.slot(slot).host == host)
        })
    }

    fn check_scrubbing(&mut self) -> Result<(), String> {
        if !self.driver.system.corrupt_disk(&mut self.driver.world, &mut self.rng) {
            return Ok(());
        }
        self.driver.world.count("events: a disk is corrupted");
        self.run_until(BACKGROUND_LIMIT, "scrub: a corrupt disk is not repaired", |run| {
            let Driver { world, system, .. } = &mut run.driver;
            // A write that the disk is to lose may never come.
            world.slots_of(Role::Cs).into_iter().for_each(|slot| world.slot_mut(slot).disk.write_fault = None);
            system.observe(world);
            system.survey.corrupted.is_empty()
        })
    }

    fn inject(&mut self) {
        let of_sites = [Fault::LoseSite, Fault::LoseSite, Fault::CutLink];
        let mut faults = vec![Fault::FillDisks, Fault::Drain, Fault::IsolateClient, Fault::RestartLeader];
        faults.extend([Fault::LoseHost; 5]);
        faults.extend(of_sites.into_iter().filter(|_| self.config.sites > 0));
        let fault = faults[self.rng.below(faults.len() as u64) as usize];
        let servers = self.driver.world.slots_of(Role::Cs);
        let server = servers[self.rng.below(servers.len() as u64) as usize];
        let is_injected = match fault {
            Fault::LoseHost => self.lose(&[self.driver.world.slot(server).host]),
            Fault::LoseSite => self.lose(&self.hosts_of_site(self.driver.world.slot(server).host.0 as u32)),
            Fault::CutLink => self.cut_link(),
            Fault::IsolateClient => {
                // The last client is the administrator's.
                let client = self.clients[self.rng.below(2) as usize];
                self.driver.world.all_slots().into_iter().for_each(|other| self.driver.cut(client, other));
                true
            }
            Fault::FillDisks => {
                let percent = if self.rng.percent(40) { 100 } else { 35 };
                for slot in servers.into_iter().filter(|_| self.rng.percent(percent)) {
                    self.driver.world.slot_mut(slot).disk.full_until = u64::MAX;
                }
                true
            }
            Fault::Drain => self.drain(server),
            Fault::RestartLeader => self.restart_leader(),
        };
        if is_injected {
            self.note(format!("{fault:?} (drawn: {})", self.driver.world.slot(server).name));
            self.driver.world.count(&format!("events: {fault:?}"));
        }
    }

    /// Returns the hosts of chunk servers that are in the same site as the one with this index.
    fn hosts_of_site(&self, index: u32) -> Vec<HostId> {
        let ClusterConfig { sites, servers, second_disks, .. } = self.config;
        let hosts = (0..servers - second_disks).filter(|host| host % sites == index % sites);
        hosts.map(|host| HostId(host as usize)).collect()
    }

    fn has_all_metadata_servers(&self) -> bool {
        let (world, mds) = (&self.driver.world, self.driver.world.slots_of(Role::Mds));
        mds.iter().all(|a| world.is_up(*a) && mds.iter().all(|b| !world.network.is_cut(world.now(), *a, *b)))
    }

    /// The hosts lose power, or only their chunk servers if the quorum or unflushed writes would be lost.
    fn lose(&mut self, hosts: &[HostId]) -> bool {
        let may_power_off = self.has_all_metadata_servers() && self.rng.percent(50);
        let Driver { world, system, .. } = &mut self.driver;
        system.observe(world);
        let survey = &system.survey;
        let has_other_replica = |chunk: &crate::cluster::survey::Chunk| {
            let mut running = chunk.members.iter().filter(|member| survey.is_running(world, **member));
            running.any(|member| survey.is_up_to_date(world, chunk, *member, hosts))
        };
        if may_power_off && survey.chunks().iter().all(has_other_replica) {
            self.driver.power_off(hosts, Tear::None);
            // Until the leader has noticed that, it could drop the only member that has the unflushed writes.
            self.driver.run_for(NOTICE_TIME);
            return true;
        }
        let mut servers = world.slots_of(Role::Cs);
        servers.retain(|slot| world.is_up(*slot) && hosts.contains(&world.slot(*slot).host));
        servers.iter().for_each(|slot| world.kill(*slot));
        !servers.is_empty()
    }

    /// Cuts the link between two sites. Both still reach the witness.
    fn cut_link(&mut self) -> bool {
        if self.config.sites != 2 || !self.has_all_metadata_servers() {
            return false;
        }
        let [first, second] = [0, 1].map(|site| {
            let world = &self.driver.world;
            let clients = self.clients.iter().skip(site).step_by(2).map(|slot| world.slot(*slot).host);
            let hosts = BTreeSet::from_iter(self.hosts_of_site(site as u32).into_iter().chain(clients));
            Vec::from_iter(world.all_slots().into_iter().filter(|slot| hosts.contains(&world.slot(*slot).host)))
        });
        first.iter().for_each(|a| second.iter().for_each(|b| self.driver.cut(*a, *b)));
        true
    }

    fn drain(&mut self, server: SlotId) -> bool {
        let Some(NodeId::Cs(cs)) = self.driver.world.slot(server).id else { return false };
        self.drained.push(cs);
        self.request(self.clients[2], AdminOp::Release(cs.0));
        true
    }

    fn restart_leader(&mut self) -> bool {
        let mut all = self.driver.world.slots_of(Role::Mds).into_iter();
        let Some(leader) = all.find(|slot| super::situation::is_leader(&mut self.driver.world, *slot)) else {
            return false;
        };
        self.driver.world.kill(leader);
        self.driver.world.start_later(leader, S);
        true
    }

    /// Sends every request that only reports, and some that could end a blockage. The last round may destroy a file.
    fn administer(&mut self, is_last: bool) {
        self.note("the administrator acts".into());
        let admin = self.clients[2];
        self.request(admin, AdminOp::Status);
        for ino in self.inodes.clone() {
            self.request(admin, AdminOp::Describe(ino.0));
            self.request(admin, AdminOp::ShowAttachment(ino.0));
        }
        let file = self.rng.below(FILES.into()) as u32;
        match self.rng.below(if is_last { 3 } else { 1 }) {
            0 => {
                let norm = if file == SCRATCH { 2 } else { self.config.norm };
                self.request(admin, AdminOp::SetReplicas(self.inodes[file as usize].0, (norm, 1)));
            }
            1 => self.request(admin, AdminOp::ForceDetach(self.inodes[VOLUME as usize].0)),
            _ => {
                self.users.retain(|user| user.file != file);
                self.deleted = Some((file, self.driver.world.now()));
                _ = self.driver.begin(admin, AppOp::Name(NameOp::UnlinkFile { file }));
            }
        }
    }

    fn end_faults(&mut self) {
        self.note("the faults end".into());
        self.driver.world.clear_faults();
        for cs in std::mem::take(&mut self.drained) {
            self.request(self.clients[2], AdminOp::Keep(cs.0));
        }
    }

    fn finish(&mut self) -> Result<(), String> {
        self.users.clear();
        self.run_until(FAULT_TIME, "stall: an operation has not ended", |run| run.driver.work.outstanding() == 0)?;
        if let Some((file, deleted_at)) = self.deleted {
            // What a read returns after the deletion is not defined.
            let reads = self.driver.work.history.records.iter_mut().filter(|record| record.op.file() == Some(file));
            for (at, result) in reads.filter_map(|record| record.end.as_mut()) {
                if *at >= deleted_at {
                    *result = AppResult::Failed("the file was deleted".into());
                }
            }
        }
        self.driver.settle_and_check()
    }
}
