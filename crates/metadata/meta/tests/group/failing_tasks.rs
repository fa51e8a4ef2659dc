//! A takeover or repair that keeps failing raises a warning, which clears when the failures stop.

use host::memory::MemoryDisk;
use host::node::{Effects, Input, Node};
use meta::{MetaConfig, MetaServer};
use meta_state::{Command, ROOT, State};
use replica::rules::Rules;
use std::collections::VecDeque;
use types::{BootVerifier, ClusterId, CsId, Incarnation, Layout, MdsId, Nanos, NodeId, Seq, SessionId};
use wire::events::{self, Kind};
use wire::health::{Failing, HealthMsg, Task};
use wire::jobs::{JobState, JobSummary};
use wire::names::{MetaOp, NewInode};
use wire::server::Space;
use wire::{CsToMds, FromMds, LeaseKind, MdsToCs, Msg, ReplicaReport, ToMds};

const CLIENT: Incarnation = Incarnation(101);
const SPACE: Space =
    Space { capacity: 1 << 40, allocated: 0, overhead: 0, replicas: 0, unclean: 0, fetched: 0, trash: 0 };

/// A leader with scripted chunk servers, which never finish copying a replica.
struct Cluster {
    disk: MemoryDisk,
    leader: MetaServer,
    now: Nanos,
    servers: Vec<CsId>,
    session: SessionId,
    seq: u32,
    /// If set, replicas differ and merging them fails.
    merges_fail: bool,
    failing: Vec<Failing>,
    jobs: Vec<JobSummary>,
}

impl Cluster {
    /// Creates a cluster with one file, whose only chunk has two of its three replicas.
    fn new() -> Cluster {
        let (cluster, me, mut disk) = (ClusterId(5), MdsId(1), MemoryDisk::new());
        consensus::format(&mut disk, &consensus::Config { cluster, me, voters: vec![me], segment_bytes: 1 << 20 })
            .unwrap();
        let options = consensus::OpenOptions { cluster: Some(cluster), ..Default::default() };
        let (log, _) = consensus::open(&mut disk, &options).unwrap();
        let layout = Layout { norm: 3, min: 2, ..Layout::default() };
        let init = Some(Command::Init { cluster, name: "t".into(), layout, mds: vec![], time: 1 });
        let peers = vec![(me, "mds".into())];
        let cfg = MetaConfig { id: me, peers, wall_base: 0, nonce: 9, rules: Rules::ALL, init };
        let now = Nanos::from_secs(1);
        let leader = MetaServer::new(cfg, log, State::new(), now);
        let (servers, failing, session) = (vec![], vec![], SessionId::NONE);
        let mut c = Cluster { disk, leader, now, servers, session, seq: 0, merges_fail: false, failing, jobs: vec![] };
        c.advance(5);
        c.client_sends(Msg::ToMds(ToMds::Attach {
            incarnation: CLIENT,
            session,
            held: Default::default(),
            ends: vec![],
            may_cache: false,
            sharing: wire::share::Sharing::No,
            description: String::new(),
            stamp: 0,
        }));
        c.add_server();
        c.add_server();
        let new = NewInode { mode: 0o644, uid: 0, gid: 0, mtime: None, exact: true };
        c.call(MetaOp::Create { parent: ROOT, name: "f".into(), new, body: None, layout: None, exclusive: true });
        assert_eq!(c.leader.state().degraded().len(), 1);
        c
    }

    fn add_server(&mut self) {
        let cs = CsId(1025 + self.servers.len() as u32);
        self.call(MetaOp::NewCs { nonce: cs.0.into() });
        let incarnation = Incarnation(cs.0.into());
        let register = CsToMds::Register {
            cs,
            incarnation,
            boot: BootVerifier(1),
            lost_memory: false,
            addr: format!("cs{cs}"),
            host: format!("host{cs}"),
            site: Default::default(),
            space: SPACE,
            proxy: (Incarnation::NONE, String::new()),
        };
        let inventory = CsToMds::Inventory { cs, incarnation, part: 0, last: true, replicas: vec![], unusable: vec![] };
        for m in [register, inventory] {
            self.deliver(Input::Message(NodeId::Cs(cs), Msg::CsToMds(m)));
        }
        self.servers.push(cs);
    }

    fn call(&mut self, op: MetaOp) {
        self.seq += 1;
        let (session, seq, want) = (self.session, self.seq, LeaseKind::None);
        self.client_sends(Msg::ToMds(ToMds::Meta { session, incarnation: CLIENT, slot: 0, seq, op, want }));
    }

    fn client_sends(&mut self, msg: Msg) {
        self.deliver(Input::Message(NodeId::Client(CLIENT), msg));
    }

    fn deliver(&mut self, input: Input) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let mut fx = Effects::default();
            self.leader.input(self.now, input, &mut fx);
            self.leader.settle(self.now, &mut fx);
            inputs.extend(fx.disk.into_iter().map(|(tag, op)| Input::Disk(tag, self.disk.run(op))));
            for (to, msg) in fx.send {
                inputs.extend(self.reply(to, msg).map(|reply| Input::Message(to, Msg::CsToMds(reply))));
            }
        }
    }

    fn reply(&mut self, to: NodeId, msg: Msg) -> Option<CsToMds> {
        match (to, msg) {
            (_, Msg::FromMds(FromMds::AttachOk { session, .. })) => self.session = session,
            (_, Msg::Health(HealthMsg::Reply(health))) => self.failing = health.failing,
            (_, Msg::Health(HealthMsg::Jobs(jobs))) => self.jobs = jobs.expect("the server is the leader"),
            (NodeId::Cs(cs), Msg::MdsToCs(MdsToCs::FenceSession { session, epoch, .. })) => {
                return Some(CsToMds::SessionFenced { cs, session, epoch, reports: vec![] });
            }
            (NodeId::Cs(cs), Msg::MdsToCs(MdsToCs::FenceChunk { chunk, epoch, replica, .. })) => {
                let last = Seq(if self.merges_fail { cs.0.into() } else { 0 });
                let report = ReplicaReport {
                    unclean: false,
                    absent: false,
                    last,
                    ..replica::member::lost_report(chunk, replica)
                };
                return Some(CsToMds::Fenced { cs, incarnation: Incarnation(cs.0.into()), epoch, report });
            }
            (NodeId::Cs(cs), Msg::MdsToCs(MdsToCs::Converge { chunk, epoch, replica, .. })) => {
                return Some(CsToMds::Converged { cs, chunk, replica, epoch, ok: !self.merges_fail });
            }
            _ => {}
        }
        None
    }

    /// Advances time and returns the tasks that are failing afterwards.
    fn advance(&mut self, seconds: u32) -> Vec<Task> {
        for _ in 0..seconds * 20 {
            self.now = self.now + Nanos::from_millis(50);
            for cs in self.servers.clone() {
                let heartbeat = CsToMds::Heartbeat {
                    cs,
                    incarnation: Incarnation(cs.0.into()),
                    space: SPACE,
                    load: Default::default(),
                    last_error: String::new(),
                    tails: vec![],
                    resyncing: vec![],
                    stalled: Nanos::ZERO,
                };
                self.deliver(Input::Message(NodeId::Cs(cs), Msg::CsToMds(heartbeat)));
            }
            self.leader.report_events(self.now);
            self.deliver(Input::Time);
        }
        self.client_sends(Msg::Health(HealthMsg::Query));
        self.failing.iter().map(|f| f.task).collect()
    }

    fn job(&mut self, name: &str) -> JobSummary {
        self.client_sends(Msg::Health(HealthMsg::QueryJobs));
        self.jobs.iter().find(|job| job.name == name).expect("the leader lists the job").clone()
    }

    /// Returns the subjects of the events of this kind.
    fn events(&self, kind: Kind) -> Vec<String> {
        let all = self.leader.state().events(usize::MAX);
        all.iter().map(|e| events::parse_line(&e.text)).filter(|e| e.kind == kind).map(|e| e.subject.into()).collect()
    }
}

#[test]
fn a_takeover_that_keeps_failing_is_reported_once_until_it_succeeds() {
    let mut c = Cluster::new();
    c.merges_fail = true;
    // Repair begins with a takeover.
    c.add_server();
    assert_eq!(c.advance(5), [], "a few retries are routine");
    assert_eq!(c.advance(30), [Task::Takeover]);
    assert!(c.failing[0].detail.contains("1025") && c.failing[0].detail.contains("has failed"), "{:?}", c.failing);
    assert_eq!(c.events(Kind::TaskFailing), ["takeover"]);
    c.merges_fail = false;
    assert_eq!(c.advance(10), []);
    assert_eq!(c.events(Kind::TaskRecovered), ["takeover"]);
}

#[test]
fn a_repair_that_keeps_failing_is_reported() {
    let mut c = Cluster::new();
    c.add_server();
    assert_eq!(c.advance(30), []);
    assert_eq!(c.advance(200), [Task::Job(wire::jobs::Job::Replicate)]);
    assert_eq!(c.events(Kind::TaskFailing), ["replicate"]);
}

#[test]
fn a_repair_ends_with_its_chunk() {
    let mut c = Cluster::new();
    c.add_server();
    c.advance(30);
    assert_eq!((c.leader.state().joining().len(), c.leader.tasks_in_progress()), (1, 1));
    c.call(MetaOp::Unlink { parent: ROOT, name: "f".into(), keep: false });
    c.advance(5);
    assert_eq!((c.leader.state().joining().len(), c.leader.tasks_in_progress()), (0, 0));
}

#[test]
fn the_list_of_jobs_shows_state_progress_and_last_error() {
    let mut c = Cluster::new();
    assert_eq!(c.job("balance").state, JobState::Idle);
    c.call(MetaOp::Configure { changes: vec![("mds.pause.balance".into(), "1".into())], version: None });
    assert_eq!(c.job("balance").state, JobState::Paused);

    c.add_server();
    c.advance(30);
    let replicate = c.job("replicate");
    assert_eq!((replicate.state, replicate.progress.pending, replicate.last_error), (JobState::Working, 1, None));
    assert_eq!(c.job("purge-volumes").state, JobState::Idle);
    assert!(c.job("delete-replicas").progress.passes > 0);

    let names = std::collections::BTreeSet::from_iter(c.jobs.iter().map(|job| &job.name));
    assert_eq!(names.len(), c.jobs.len(), "the names are unique");
    let pausable = Vec::from_iter(c.jobs.iter().filter(|job| job.can_pause).map(|job| job.name.as_str()));
    assert_eq!(pausable, ["replicate", "release", "relocate", "balance", "trim", "scrub", "encode"]);

    c.advance(200);
    let error = c.job("replicate").last_error.expect("the copy keeps failing");
    assert_eq!(error.message, c.failing[0].detail);
    assert!(error.message.ends_with("the copy has made no progress"), "{}", error.message);
}
