//! An operator who does only what `status` advises, until it has nothing left to say.

use super::{Moment, truth};
use crate::actor::{AdminOp, AppOp};
use crate::cluster::MetaActor;
use crate::cluster::space::fixture::{Departure, Fixture};
use crate::cluster::space::guest::Action;
use crate::cluster::space::topology::{Disk, NOTICE_TIME, Service};
use crate::world::{MS, S};
use meta_state::ROOT;
use overview::{Step, Verdict, Warning};
use std::collections::BTreeSet;
use types::InodeId;
use wire::admin::{FileProblem, Reply, Request};
use wire::file_snapshots::{self, Query};
use wire::names::{MetaOp, MetaOutcome};
use wire::status::ClusterReport;

/// The advice must end within this many steps.
const STEPS_MAX: u32 = 25;
/// How long the operator waits for a cluster that asks for nothing.
const PATIENCE: u64 = 120 * S;
/// After a step, the operator waits this long for the copying to end.
const COPY_TIME: u64 = 30 * S;
const NEW_DISK_MIB: u32 = 24;

#[derive(Default)]
struct Operator {
    /// The hosts that never return.
    lost_hosts: BTreeSet<u32>,
    /// The files whose loss the operator has accepted.
    salvaged: BTreeSet<InodeId>,
    /// Those of them that the operator has not checked since.
    damaged: BTreeSet<InodeId>,
    steps: Vec<String>,
}

/// Follows the advice, and checks that it ends with a healthy cluster and that "nothing to do" is true.
pub fn follow_advice(moment: &mut Moment) -> Result<(), String> {
    let mut operator = Operator::default();
    operator.draw_losses(moment)?;
    follow(operator, moment)
}

/// Like [`follow_advice`], but all hosts of a chunk are always destroyed first. The release under test advises only once the
/// loss has been accepted, because the advice of release 0.4 does not lead that far.
pub fn follow_advice_after_loss(moment: &mut Moment) -> Result<(), String> {
    moment.observer.sees_current_reports = true;
    let mut operator = Operator::default();
    moment.fixture().busy_files = 0;
    moment.fixture().wait_for_guest()?;
    operator.destroy_chunk(moment)?;
    follow(operator, moment)
}

fn follow(mut operator: Operator, moment: &mut Moment) -> Result<(), String> {
    let mut deadline = moment.fixture().world.now() + PATIENCE;
    loop {
        let verdict = moment.verdict();
        moment.fixture().world.note(|| format!("STATUS {:?}", verdict.lines()));
        let now = moment.fixture().world.now();
        if let Some(step) = operator.choose_step(moment.fixture(), &verdict) {
            if operator.steps.len() as u32 == STEPS_MAX {
                return Err(operator.describe("advice: it does not end", &verdict));
            }
            operator.carry_out(moment, step)?;
            deadline = moment.fixture().world.now() + PATIENCE;
            continue;
        }
        match operator.check_result(moment.fixture(), &verdict) {
            Ok(()) => break,
            Err(why) if now > deadline => return Err(operator.describe(&why, &verdict)),
            Err(_) => moment.fixture().run_for(2 * S)?,
        }
        moment.observe()?;
    }
    let fixture = moment.fixture();
    let intact = (0..).zip(&fixture.inodes).filter(|(_, ino)| !operator.salvaged.contains(ino));
    let intact = Vec::from_iter(intact.map(|(file, _)| file));
    truth::use_files(fixture, &intact).map_err(|why| format!("nothing to do: {why}, after {:?}", operator.steps))
}

impl Operator {
    /// Decides which of the absent hosts are lost. Sometimes all hosts of a chunk are destroyed as well.
    fn draw_losses(&mut self, moment: &mut Moment) -> Result<(), String> {
        let (fixture, rng) = (&mut moment.run.fixture, &mut moment.run.rng);
        // The remedy for a lost site needs judgement, so sites always return.
        if fixture.shape.sites > 0 {
            return Ok(());
        }
        let absent = fixture.topology.disks.iter().filter(|disk| !disk.is_running && disk.service != Service::Removed);
        self.lost_hosts = BTreeSet::from_iter(absent.map(|disk| disk.host));
        self.lost_hosts.retain(|_| rng.percent(50));
        if rng.percent(15) && fixture.guest.is_idle() { self.destroy_chunk(moment) } else { Ok(()) }
    }

    fn destroy_chunk(&mut self, moment: &mut Moment) -> Result<(), String> {
        let fixture = moment.fixture();
        let Some(chunk) = fixture.views.chunks.values().next() else { return Ok(()) };
        let hosts = BTreeSet::from_iter(chunk.servers().map(|cs| fixture.topology.disk(cs).host));
        fixture.busy_files = 0;
        for file in 0..fixture.shape.files.len() as u32 {
            fixture.begin(file, Action::Close);
        }
        fixture.run_for(NOTICE_TIME)?;
        fixture.world.note(|| format!("EVENT hosts {hosts:?} are destroyed"));
        fixture.world.count("events: all hosts of a chunk are destroyed");
        hosts.iter().for_each(|host| fixture.leave(*host, Departure::PowerLoss));
        self.lost_hosts.extend(hosts);
        fixture.run_for(NOTICE_TIME)?;
        moment.observe()
    }

    fn describe(&self, problem: &str, verdict: &Verdict) -> String {
        format!("{problem}, after {:?}\n{}", self.steps, verdict.lines().join("\n"))
    }

    /// Fails until the cluster is in order.
    fn check_result(&mut self, fixture: &Fixture, verdict: &Verdict) -> Result<(), String> {
        if !verdict.warnings.is_empty() {
            return Err("advice: the warnings stay, but ask for nothing that can be done".into());
        }
        if let Some(ino) = self.damaged.first() {
            return Err(format!("nothing to do: inode {ino} is damaged"));
        }
        truth::check_redundancy(fixture).map_err(|why| format!("nothing to do: {why}"))?;
        if verdict.healthy { Ok(()) } else { Err("nothing to do: the cluster is not healthy".into()) }
    }

    /// Returns the first step that asks for something possible. The remedies of consequences are not shown.
    fn choose_step(&self, fixture: &Fixture, verdict: &Verdict) -> Option<Step> {
        let is_possible = |step: &Step| match step {
            Step::Wait => false,
            Step::StartHosts(names) => names.iter().any(|name| !self.lost_hosts.contains(&truth::index_of(name))),
            Step::StartChunkServers(servers) => {
                servers.iter().any(|cs| !self.lost_hosts.contains(&fixture.topology.disk(*cs).host))
            }
            _ => true,
        };
        let step_of = |warning: &Warning| {
            warning.step.iter().chain(&warning.step_if_lost).find(|step| is_possible(step)).cloned()
        };
        verdict.warnings.iter().filter(|warning| warning.cause.is_none()).find_map(step_of)
    }

    /// Takes the step, and waits for its effect.
    fn carry_out(&mut self, moment: &mut Moment, step: Step) -> Result<(), String> {
        let name = format!("{step:?}");
        moment.fixture().world.note(|| format!("STEP {name}"));
        moment.fixture().world.count(&format!("steps: {}", name.split(['(', ' ']).next().unwrap_or_default()));
        self.steps.push(if matches!(step, Step::Configure(_)) { "Configure".into() } else { name });
        match step {
            Step::AcceptLoss => self.accept_loss(moment)?,
            step => self.take(moment.fixture(), step)?,
        }
        moment.fixture().run_for(NOTICE_TIME + 2 * S)?;
        let limit = moment.fixture().world.now() + COPY_TIME;
        moment.observe()?;
        while is_copying(&moment.snapshot.report) && moment.fixture().world.now() < limit {
            moment.fixture().run_for(2 * S)?;
            moment.observe()?;
        }
        Ok(())
    }

    fn take(&mut self, fixture: &mut Fixture, step: Step) -> Result<(), String> {
        match step {
            Step::StartSite(name) => {
                let site = truth::index_of(&name);
                self.start(fixture, |disk| disk.site == site);
            }
            Step::StartHosts(names) => self.start(fixture, |disk| names.contains(&format!("host{}", disk.host))),
            Step::StartChunkServers(servers) => self.start(fixture, |disk| servers.contains(&disk.cs)),
            Step::StartMetadataServer(mds) => {
                let host = fixture.world.slot(fixture.mds[mds.0 as usize - 1]).host;
                fixture.world.power_on(host);
            }
            Step::AddHost { site } => add_host(fixture, site.as_deref().map(truth::index_of)),
            Step::RepairPaths => fixture.world.network.heal_all(),
            Step::AddRack => {
                fixture.in_own_rack.push(fixture.host_count());
                add_host(fixture, None);
            }
            Step::AddDisks(names) if names.is_empty() => match fullest_host(fixture) {
                Some(host) => fixture.add_disk(host, NEW_DISK_MIB),
                None => add_host(fixture, None),
            },
            Step::AddDisks(names) => names.iter().for_each(|name| self.add_disk(fixture, truth::index_of(name))),
            Step::RemoveHost(name) => {
                let disks = fixture.topology.disks.iter().filter(|disk| disk.host == truth::index_of(&name));
                for cs in Vec::from_iter(disks.map(|disk| disk.cs)) {
                    submit(fixture, AdminOp::Release(cs.0))?;
                }
            }
            Step::RemoveDisk(cs) => submit(fixture, AdminOp::Release(cs.0))?,
            Step::ReplaceDisk(cs) => {
                self.add_disk(fixture, fixture.topology.disk(cs).host);
                fixture.run_for(NOTICE_TIME)?;
                submit(fixture, AdminOp::Release(cs.0))?;
            }
            Step::GiveUp(servers) => servers.iter().try_for_each(|cs| submit(fixture, AdminOp::GiveUp(cs.0)))?,
            Step::ClearDamage(path) => {
                let ino = fixture.inodes[truth::index_of(path.trim_start_matches('/')) as usize];
                let losses = losses_of(fixture, ino);
                submit(fixture, AdminOp::ClearDamage(ino.0, losses))?;
                self.damaged.remove(&ino);
            }
            Step::SetAllReplicas(replicas) | Step::SetReplicas(replicas) => {
                submit(fixture, AdminOp::SetReplicas(ROOT.0, replicas))?;
                raise_replicas(fixture, replicas);
            }
            Step::Configure(values) => {
                for (setting, value) in values {
                    submit(fixture, AdminOp::Configure(setting, value))?;
                }
            }
            step => return Err(format!("advice: nothing has happened that calls for {step:?}")),
        }
        Ok(())
    }

    fn start(&self, fixture: &mut Fixture, is_chosen: impl Fn(&Disk) -> bool) {
        let hosts =
            BTreeSet::from_iter(fixture.topology.disks.iter().filter(|disk| is_chosen(disk)).map(|disk| disk.host));
        hosts.difference(&self.lost_hosts).for_each(|host| fixture.bring_back(*host));
    }

    /// A lost host is replaced with a new one, and an absent one is started first.
    fn add_disk(&self, fixture: &mut Fixture, host: u32) {
        if self.lost_hosts.contains(&host) {
            add_host(fixture, None);
        } else {
            fixture.bring_back(host);
            fixture.add_disk(host, NEW_DISK_MIB);
        }
    }

    fn accept_loss(&mut self, moment: &mut Moment) -> Result<(), String> {
        let unreadable = moment.snapshot.metadata.iter().flat_map(|status| &status.unreadable);
        let files = Vec::from_iter(unreadable.filter(|file| file.problem == FileProblem::Lost).map(|file| file.ino));
        let request = Request::AcceptLoss { files: files.clone(), allow_zeros: true };
        let still_lost = moment.observer.ask(&mut moment.run.fixture, |leader| {
            Ok(if let Reply::Files(files) = leader.request(request.clone())? { Some(files) } else { None })
        })?;
        let accepted = Vec::from_iter(files.into_iter().filter(|ino| still_lost.iter().all(|file| file.ino != *ino)));
        // The chunks that have become holes no longer exist.
        let fixture = moment.fixture();
        if let Some(leader) = fixture.leader().and_then(|slot| fixture.world.node::<MetaActor>(slot)) {
            fixture.views.chunks.retain(|id, _| leader.0.state().chunk(*id).is_some());
        }
        self.salvaged.extend(&accepted);
        self.damaged.extend(accepted);
        moment.observer.sees_current_reports = false;
        Ok(())
    }
}

fn is_copying(report: &ClusterReport) -> bool {
    report.joining > 0 || report.jobs.iter().any(|job| job.copies > job.stuck)
}

fn submit(fixture: &mut Fixture, op: AdminOp) -> Result<(), String> {
    fixture.world.submit(fixture.operator, fixture.world.now(), AppOp::Admin(op));
    fixture.run_for(100 * MS)
}

/// Leaves the files alone that have more.
fn raise_replicas(fixture: &mut Fixture, (norm, min): (u8, u8)) {
    for (file, own) in (0..).zip(fixture.shape.files.clone()) {
        fixture.set_replicas(file, (norm.max(own.0), min.max(own.1)));
    }
}

/// The hosts are dealt over the sites in turn, so some numbers may remain without disks.
fn add_host(fixture: &mut Fixture, site: Option<u32>) {
    while site.is_some_and(|site| fixture.host_count() % fixture.shape.sites != site) {
        fixture.add_host(&[]);
    }
    fixture.add_host(&[NEW_DISK_MIB]);
}

/// Returns the running host with the least free space.
fn fullest_host(fixture: &Fixture) -> Option<u32> {
    let in_use = || fixture.topology.disks.iter().filter(|disk| disk.is_running && disk.service == Service::Active);
    let free = |host: &u32| -> u64 {
        in_use().filter(|disk| disk.host == *host).map(|disk| disk.usable().saturating_sub(disk.allocated)).sum()
    };
    in_use().map(|disk| disk.host).min_by_key(free)
}

fn losses_of(fixture: &mut Fixture, ino: InodeId) -> u64 {
    let leader = fixture.leader().and_then(|slot| fixture.world.node::<MetaActor>(slot));
    match leader.map(|leader| leader.0.state().query(&MetaOp::Snapshots(Box::new(Query::Damage { ino })))) {
        Some(Ok(MetaOutcome::Snapshots(answer))) => match *answer {
            file_snapshots::Reply::Damage { own, .. } => own.losses,
            _ => 0,
        },
        _ => 0,
    }
}
