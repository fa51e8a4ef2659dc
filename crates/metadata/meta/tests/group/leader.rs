//! Drives a single metadata server with scripted clients and chunk servers, to test the leader's handling of namespace
//! operations, leases and failures.

use host::memory::MemoryDisk;
use host::node::{Effects, Input, Node};
use meta::{MetaConfig, MetaServer};
use meta_state::{Command, ROOT, State};
use replica::member::lost_report;
use replica::rules::Rules;
use std::collections::{BTreeMap, BTreeSet};
use types::{
    BootVerifier, ChunkId, ClusterId, CsId, Incarnation, InodeId, Layout, LeaseEpoch, MdsId, Nanos, NodeId, ReplicaId,
    SessionId,
};
use wire::events::{self, Kind};
use wire::load::Load;
use wire::meta::{DropReason, FileEnd, HeldLease, ViewRequest};
use wire::names::{Attr, MetaError, MetaOp, MetaOutcome, NewInode, RenameMode};
use wire::server::Space;
use wire::share::Sharing;
use wire::{CsToMds, FromMds, LeaseKind, MdsToCs, Msg, ReplicaReport, ToMds};

const CLUSTER: ClusterId = ClusterId(5);

const LAYOUT: Layout = Layout {
    kind: types::LayoutKind::Replicated,
    chunk_log2: 20,
    stripe_log2: 20,
    stripe_width: 1,
    norm: 3,
    min: 2,
    ec: [0; 3],
    tier: 0,
    domain: 1,
    durability: types::Durability::Flush,
    flags: 0,
};

struct Group {
    disk: MemoryDisk,
    server: MetaServer,
    now: Nanos,
    /// Messages sent to each client, oldest first.
    received: BTreeMap<Incarnation, Vec<FromMds>>,
    sessions: BTreeMap<Incarnation, SessionId>,
    /// Session fences sent to chunk servers, oldest first.
    fences: Vec<(CsId, SessionId, LeaseEpoch)>,
    /// Chunks for which a fence was sent.
    fenced_chunks: BTreeSet<ChunkId>,
    seq: u32,
}

type Answer = Result<MetaOutcome, MetaError>;

const ME: MdsId = MdsId(1);
const A: Incarnation = Incarnation(101);
const B: Incarnation = Incarnation(102);
const C: Incarnation = Incarnation(103);

impl Group {
    fn new() -> Group {
        let mut disk = MemoryDisk::new();
        let config = consensus::Config { cluster: CLUSTER, me: ME, voters: vec![ME], segment_bytes: 1 << 20 };
        consensus::format(&mut disk, &config).unwrap();
        let found = Command::Init { cluster: CLUSTER, name: "t".into(), layout: LAYOUT, mds: vec![], time: 1 };
        let now = Nanos::from_secs(1);
        let server = open(&mut disk, 9, Some(found), now);
        let (received, sessions) = (BTreeMap::new(), BTreeMap::new());
        let mut g =
            Group { disk, server, now, received, sessions, fences: vec![], fenced_chunks: BTreeSet::new(), seq: 0 };
        g.advance(100);
        assert!(g.server.is_leader() && g.server.state().cluster().is_some());
        for c in [A, B, C] {
            g.attach(c, SessionId::NONE);
        }
        g
    }
    /// Restarts the server. It becomes a new leader that knows only the committed state.
    fn restart(&mut self) {
        self.restart_until_leader();
        self.advance(100);
    }
    /// Like `restart`, but returns as soon as the server is the leader.
    fn restart_until_leader(&mut self) {
        self.server = open(&mut self.disk, 10, None, self.now);
        self.received.clear();
        self.fences.clear();
        let mut turns = 0;
        while !self.server.is_leader() {
            self.advance(1);
            turns += 1;
            assert!(turns < 100, "the server did not become leader");
        }
    }
    fn attach(&mut self, c: Incarnation, session: SessionId) {
        self.send(
            c,
            ToMds::Attach {
                incarnation: c,
                session,
                held: Default::default(),
                ends: vec![],
                may_cache: false,
                sharing: Sharing::No,
                description: String::new(),
                stamp: 0,
            },
        );
        self.turn();
        let heard = self.received.get_mut(&c).map(std::mem::take).unwrap_or_default();
        let [FromMds::AttachOk { session, .. }] = heard[..] else { panic!("{heard:?}") };
        self.sessions.insert(c, session);
    }
    fn register(&mut self, n: u64, allocated: u64) {
        let space = Space { capacity: 100_000, allocated, ..Space::default() };
        self.register_incarnation(n, Incarnation(70 + n), false, space);
    }
    fn register_incarnation(&mut self, n: u64, incarnation: Incarnation, lost_memory: bool, space: Space) {
        let cs = CsId(1025 + n as u32);
        let register = CsToMds::Register {
            site: Default::default(),
            cs,
            incarnation,
            boot: BootVerifier(n + 1),
            lost_memory,
            addr: format!("cs{n}"),
            host: format!("host{n}"),
            space,
            proxy: (Incarnation::NONE, String::new()),
        };
        self.message(NodeId::Cs(cs), Msg::CsToMds(register));
        self.turn();
    }
    fn heartbeat(&mut self, n: u64) {
        self.heartbeat_with(n, Load::default());
    }
    fn heartbeat_with(&mut self, n: u64, load: Load) {
        let (cs, incarnation) = (CsId(1025 + n as u32), Incarnation(70 + n));
        let space = Space { capacity: 100_000, ..Space::default() };
        let m = CsToMds::Heartbeat {
            cs,
            incarnation,
            space,
            load,
            last_error: String::new(),
            tails: vec![],
            resyncing: vec![],
            stalled: Nanos::ZERO,
        };
        self.message(NodeId::Cs(cs), Msg::CsToMds(m));
    }
    /// Advances time while the listed chunk servers send heartbeats. Returns all events since the cluster was
    /// initialized.
    fn run_monitor(&mut self, seconds: u32, answer: &[u64]) -> Vec<(Kind, String)> {
        for _ in 0..seconds {
            answer.iter().for_each(|n| self.heartbeat(*n));
            self.advance(20);
            self.server.report_events(self.now);
            self.turn();
        }
        let all = self.server.state().events(100);
        all.iter().map(|e| events::parse_line(&e.text)).map(|e| (e.kind, e.subject.to_string())).collect()
    }
    /// Sends an empty inventory from server `n`.
    fn inventory(&mut self, n: u64) {
        let (cs, incarnation) = (CsId(1025 + n as u32), Incarnation(70 + n));
        let m = CsToMds::Inventory { cs, incarnation, part: 0, last: true, replicas: vec![], unusable: vec![] };
        self.message(NodeId::Cs(cs), Msg::CsToMds(m));
        self.turn();
    }
    fn capture(&mut self, to: NodeId, m: Msg) {
        match (to, m) {
            (NodeId::Client(c), Msg::FromMds(m)) => self.received.entry(c).or_default().push(m),
            (NodeId::Cs(cs), Msg::MdsToCs(MdsToCs::FenceSession { session, epoch, .. })) => {
                self.fences.push((cs, session, epoch));
            }
            (NodeId::Cs(_), Msg::MdsToCs(MdsToCs::FenceChunk { chunk, .. })) => {
                self.fenced_chunks.insert(chunk);
            }
            _ => {}
        }
    }
    /// Runs the server until it is idle, without advancing time.
    fn turn(&mut self) {
        loop {
            let mut fx = Effects::default();
            self.server.settle(self.now, &mut fx);
            assert_eq!(fx.fatal, None);
            for (to, m) in fx.send.drain(..) {
                self.capture(to, m);
            }
            if fx.disk.is_empty() {
                return;
            }
            for (tag, op) in fx.disk.drain(..) {
                let done = self.disk.run(op);
                let mut more = Effects::default();
                self.server.input(self.now, Input::Disk(tag, done), &mut more);
                assert!(more.send.is_empty() && more.disk.is_empty());
            }
        }
    }
    /// Advances time by `turns` × 50 ms.
    fn advance(&mut self, turns: u32) {
        for _ in 0..turns {
            self.now = self.now + Nanos::from_millis(50);
            let mut fx = Effects::default();
            self.server.input(self.now, Input::Time, &mut fx);
            fx.send.drain(..).for_each(|(to, m)| self.capture(to, m));
            self.turn();
        }
    }
    fn message(&mut self, from: NodeId, m: Msg) {
        let mut fx = Effects::default();
        self.server.input(self.now, Input::Message(from, m), &mut fx);
        fx.send.drain(..).for_each(|(to, m)| self.capture(to, m));
        assert!(fx.disk.is_empty());
    }
    fn send(&mut self, c: Incarnation, m: ToMds) {
        self.message(NodeId::Client(c), Msg::ToMds(m));
    }
    /// Sends a request without waiting for the reply, and returns its sequence number.
    fn begin(&mut self, c: Incarnation, op: MetaOp, want: LeaseKind) -> u32 {
        self.seq += 1;
        self.repeat(c, self.seq, op, want);
        self.seq
    }
    fn repeat(&mut self, c: Incarnation, seq: u32, op: MetaOp, want: LeaseKind) {
        let session = self.sessions[&c];
        self.send(c, ToMds::Meta { session, incarnation: c, slot: (seq % 64) as u16, seq, op, want });
    }
    /// Returns the latest reply to a request, and the epoch of the lease granted with it.
    fn answer(&mut self, c: Incarnation, seq: u32) -> (Answer, LeaseEpoch) {
        self.turn();
        self.answered(c, seq).expect("the request got no reply")
    }
    fn answered(&self, c: Incarnation, seq: u32) -> Option<(Answer, LeaseEpoch)> {
        let mut mine = self.received.get(&c).into_iter().flatten().rev();
        mine.find_map(|m| match m {
            FromMds::MetaOk { seq: s, outcome, grant, .. } if *s == seq => {
                Some((outcome.clone(), grant.as_ref().map_or(LeaseEpoch::NONE, |g| g.epoch)))
            }
            _ => None,
        })
    }
    fn call(&mut self, c: Incarnation, op: MetaOp) -> Answer {
        let seq = self.begin(c, op, LeaseKind::None);
        self.answer(c, seq).0
    }
    /// Registers three chunk servers.
    fn servers(&mut self) {
        for n in 0..3 {
            assert!(matches!(self.call(A, MetaOp::NewCs { nonce: 50 + n }), Ok(MetaOutcome::Cs(..))));
            self.register(n, 0);
        }
    }
    /// Creates a file with inline data and requests a lease on it.
    fn create(&mut self, c: Incarnation, name: &str, want: LeaseKind) -> (InodeId, LeaseEpoch) {
        self.create_as(c, name, Some(vec![]), want)
    }
    /// Creates a file with a chunk and requests a write lease on it.
    fn create_with_chunk(&mut self, c: Incarnation) -> (InodeId, LeaseEpoch) {
        self.create_as(c, "f", None, LeaseKind::Write)
    }
    fn create_as(
        &mut self,
        c: Incarnation,
        name: &str,
        body: Option<Vec<u8>>,
        want: LeaseKind,
    ) -> (InodeId, LeaseEpoch) {
        let new = new();
        let op = MetaOp::Create { parent: ROOT, name: name.into(), new, body, layout: None, exclusive: true };
        let seq = self.begin(c, op, want);
        let (outcome, epoch) = self.answer(c, seq);
        (attr(outcome).ino, epoch)
    }
    /// Drains the client's messages and returns the inodes of its orphan notifications.
    fn take_orphans(&mut self, c: Incarnation) -> Vec<InodeId> {
        let heard = self.received.get_mut(&c).map(std::mem::take).unwrap_or_default();
        heard.into_iter().filter_map(|m| if let FromMds::Orphaned { ino } = m { Some(ino) } else { None }).collect()
    }
}

fn open(disk: &mut MemoryDisk, nonce: u64, init: Option<Command>, now: Nanos) -> MetaServer {
    let options = consensus::OpenOptions { cluster: Some(CLUSTER), seed: 1, ..consensus::OpenOptions::default() };
    let (log, _) = consensus::open(disk, &options).unwrap();
    let (peers, rules) = (vec![(ME, "mds".into())], Rules::ALL);
    MetaServer::new(MetaConfig { id: ME, peers, wall_base: 0, nonce, rules, init }, log, State::new(), now)
}

fn new() -> NewInode {
    NewInode { mode: 0o600, uid: 0, gid: 0, mtime: None, exact: true }
}

fn attr(a: Answer) -> Attr {
    match a {
        Ok(MetaOutcome::Attr { attr, .. } | MetaOutcome::Removed { gone: Some(attr) }) => attr,
        other => panic!("{other:?}"),
    }
}

fn unlink(name: &str) -> MetaOp {
    MetaOp::Unlink { parent: ROOT, name: name.into(), keep: false }
}

fn rename(from: &str, to: &str) -> MetaOp {
    let (name, to_name) = (from.into(), to.into());
    MetaOp::Rename { parent: ROOT, name, to_parent: ROOT, to_name, mode: RenameMode::Replace, keep: false }
}

#[test]
fn only_the_lease_holder_changes_the_size() {
    let mut g = Group::new();
    let (ino, epoch) = g.create(A, "f", LeaseKind::Write);
    assert!(epoch.is_some());
    let cut = |size, epoch| MetaOp::Truncate { ino, size, epoch, end: 0, zeroed: false };
    assert_eq!(g.call(B, cut(5, epoch)), Err(MetaError::NotHeld));
    assert_eq!(g.call(A, cut(5, LeaseEpoch(epoch.0 + 1))), Err(MetaError::NotHeld));
    let body = MetaOp::SetBody { ino, body: b"hello".to_vec(), mtime: None, epoch };
    assert_eq!(g.call(B, body.clone()), Err(MetaError::NotHeld));
    assert_eq!(g.call(B, MetaOp::Unbody { ino, epoch }), Err(MetaError::NotHeld));
    assert_eq!(attr(g.call(A, body)).size, 5);
    let op = cut(3, epoch);
    let seq = g.begin(A, op.clone(), LeaseKind::None);
    let (first, _) = g.answer(A, seq);
    assert_eq!((attr(first.clone()).size, attr(first.clone()).truncate_gen), (3, 1));
    // A size report from before the truncation arrives late.
    let end = Some(FileEnd { ino, epoch, size: 5, mtime: 0, truncate_gen: 0, zeroed: false });
    let (session, keep, lasts) = (g.sessions[&A], LeaseKind::None, vec![]);
    g.send(A, ToMds::Return { session, incarnation: A, ino, epoch, keep, end, lasts });
    g.turn();
    g.repeat(A, seq, op, LeaseKind::None);
    assert_eq!(g.answer(A, seq).0, first, "a retry gets the cached reply even after the lease was returned");
    assert_eq!(g.call(A, cut(1, epoch)), Err(MetaError::NotHeld));
    let now = attr(g.call(B, MetaOp::Getattr { ino }));
    assert_eq!((now.size, now.truncate_gen), (3, 1));
}

/// An unresponsive holder's cached pages stay valid until another session writes. Readers therefore do not wait for
/// them, but writers wait for an acknowledgement or for the pages to expire. A holder that does not cache times out
/// much sooner.
#[test]
fn next_writer_waits_for_an_unresponsive_holders_cached_pages() {
    let granted = |g: &Group, c| g.received.get(&c).into_iter().flatten().any(|m| matches!(m, FromMds::Grant(_)));
    let until_granted = |g: &mut Group, c| {
        (1..=200)
            .find(|_| {
                g.advance(1);
                granted(g, c)
            })
            .map(|n| n * 50)
    };
    let mut took = vec![];
    for (caches, want) in [(true, LeaseKind::Read), (true, LeaseKind::Write), (false, LeaseKind::Write)] {
        let mut g = Group::new();
        let holder = Incarnation(104);
        let (session, held, ends) = (SessionId::NONE, Default::default(), vec![]);
        g.send(
            holder,
            ToMds::Attach {
                incarnation: holder,
                session,
                held,
                ends,
                may_cache: caches,
                sharing: Sharing::No,
                description: String::new(),
                stamp: 0,
            },
        );
        g.turn();
        let Some(FromMds::AttachOk { session, .. }) = g.received[&holder].last().cloned() else {
            panic!("not attached")
        };
        g.sessions.insert(holder, session);
        let (ino, epoch) = g.create(holder, "f", LeaseKind::Write);
        assert!(epoch.is_some());
        // The holder stays in contact until the lease is recalled.
        g.advance(20);
        g.send(holder, ToMds::Renew { session, incarnation: holder, ends: vec![], load: Load::default(), stamp: 1 });
        g.begin(B, MetaOp::Open { ino }, want);
        took.push(until_granted(&mut g, B).expect("the lease was never granted"));
    }
    let [read, written, bare] = took[..] else { panic!("{took:?}") };
    assert!((3_500..4_000).contains(&read), "expected 3 s for the recall plus 0.5 s for the revocation: {took:?}");
    assert_eq!(written, read, "the pages expire before then, counted from the last contact at the recall: {took:?}");
    assert!((800..1_200).contains(&bare), "{took:?}");
}

/// A truncation waits until other sessions have invalidated the file's attributes. If its lease has ended by then, it
/// must fail, because it could destroy data that others have written since.
#[test]
fn waiting_truncation_does_not_outlive_its_lease() {
    let mut g = Group::new();
    let cacher = Incarnation(104);
    let (session, held, ends) = (SessionId::NONE, Default::default(), vec![]);
    g.send(
        cacher,
        ToMds::Attach {
            incarnation: cacher,
            session,
            held,
            ends,
            may_cache: true,
            sharing: Sharing::No,
            description: String::new(),
            stamp: 0,
        },
    );
    g.turn();
    let (ino, epoch) = g.create(A, "f", LeaseKind::Write);
    let body = MetaOp::SetBody { ino, body: b"hello".to_vec(), mtime: None, epoch };
    assert_eq!(attr(g.call(A, body)).size, 5);
    // The next leader does not know what the caching client has cached, and that client never attaches.
    g.restart_until_leader();
    let (session, held) = (g.sessions[&A], [HeldLease { ino, kind: LeaseKind::Write, epoch }].into_iter().collect());
    g.send(
        A,
        ToMds::Attach {
            incarnation: A,
            session,
            held,
            ends: vec![],
            may_cache: false,
            sharing: Sharing::No,
            description: String::new(),
            stamp: 1,
        },
    );
    g.turn();
    let cut = MetaOp::Truncate { ino, size: 1, epoch, end: 5, zeroed: false };
    let seq = g.begin(A, cut.clone(), LeaseKind::None);
    g.turn();
    assert_eq!(g.answered(A, seq), None, "the truncation must wait");
    g.send(A, ToMds::RevokeAck { session, incarnation: A, ino, epoch, end: None });
    g.advance(30);
    assert_eq!(g.answer(A, seq).0, Err(MetaError::NotHeld));
    let size = |g: &Group| match g.server.state().query(&MetaOp::Getattr { ino }) {
        Ok(MetaOutcome::Attr { attr, .. }) => attr.size,
        other => panic!("{other:?}"),
    };
    assert_eq!(size(&g), 5);
    g.repeat(A, seq, cut, LeaseKind::None);
    g.advance(30);
    assert_eq!(size(&g), 5, "a retry must not apply the truncation either");
}

/// Revoking a lease loses buffered writes that applications saw succeed, so the leader waits while write-back makes
/// progress.
#[test]
fn recall_waits_while_the_holder_makes_progress() {
    const SILENT: u64 = u64::MAX;
    let taken = |g: &Group| g.received[&A].iter().any(|m| matches!(m, FromMds::Revoke { .. }));
    let leaving = |g: &mut Group, ino, epoch, remaining| {
        let (session, incarnation) = (g.sessions[&A], A);
        g.send(A, ToMds::RecallProgress { session, incarnation, ino, epoch, remaining });
    };
    // Each case lists the remaining work reported every 2.5 s, and the number of such intervals that the leader waits.
    let halting = [9, 8, 7, 7, 7, 7, 7, 7];
    let endless: Vec<u64> = (0..20).rev().collect();
    let silent = [9, SILENT, SILENT, SILENT];
    for (reports, waited) in [(&halting[..], 6), (&endless[..], 11), (&silent[..], 2)] {
        let mut g = Group::new();
        let (ino, epoch) = g.create(A, "f", LeaseKind::Write);
        g.begin(B, MetaOp::Getattr { ino }, LeaseKind::None);
        g.advance(2);
        assert!(g.received[&A].iter().any(|m| matches!(m, FromMds::Recall { .. })));
        leaving(&mut g, ino, epoch, 100);
        let kept = reports.iter().take_while(|remaining| {
            g.advance(50);
            if **remaining != SILENT {
                leaving(&mut g, ino, epoch, **remaining);
            }
            !taken(&g)
        });
        assert_eq!(kept.count(), waited, "{reports:?}");
    }
}

/// A lease granted to an ended session would never be returned. That would block everything that needs the file without
/// holders, most importantly repairs.
#[test]
fn session_that_ends_during_its_request_gets_no_lease() {
    let mut g = Group::new();
    let (ino, _) = g.create(A, "f", LeaseKind::None);
    g.begin(B, MetaOp::Open { ino }, LeaseKind::Write);
    let (session, incarnation) = (g.sessions[&B], B);
    g.send(B, ToMds::Detach { session, incarnation });
    g.advance(2);
    g.received.clear();
    let seq = g.begin(C, MetaOp::Open { ino }, LeaseKind::Write);
    g.advance(2);
    let (answer, epoch) = g.answer(C, seq);
    assert!(answer.is_ok() && epoch.is_some(), "the file must have no other holder");
}

/// Otherwise each host that died while waiting for a file would delay the queue by a full recall timeout.
#[test]
fn disconnected_waiters_are_skipped() {
    let mut g = Group::new();
    let (ino, epoch) = g.create(A, "f", LeaseKind::Write);
    for c in [B, C] {
        g.begin(c, MetaOp::Open { ino }, LeaseKind::Write);
    }
    g.advance(2);
    let mut fx = Effects::default();
    g.server.input(g.now, Input::Reset(NodeId::Client(B)), &mut fx);
    let (session, keep, lasts) = (g.sessions[&A], LeaseKind::None, vec![]);
    g.send(A, ToMds::Return { session, incarnation: A, ino, epoch, keep, end: None, lasts });
    g.turn();
    let granted = |g: &Group, c| g.received[&c].iter().any(|m| matches!(m, FromMds::Grant(_)));
    assert!(granted(&g, C) && !granted(&g, B), "{:?} {:?}", g.received[&B], g.received[&C]);
}

#[test]
fn file_open_in_another_session_becomes_its_orphan() {
    let mut g = Group::new();
    let (ino, _) = g.create(A, "f", LeaseKind::Read);
    assert_eq!(attr(g.call(B, unlink("f"))).nlink, 0);
    assert_eq!(g.take_orphans(A), [ino]);
    assert_eq!(g.take_orphans(B), []);
    assert_eq!(attr(g.call(A, MetaOp::Getattr { ino })).nlink, 0);
    g.send(A, ToMds::Renew { session: g.sessions[&A], incarnation: A, ends: vec![], load: Load::default(), stamp: 0 });
    g.turn();
    assert_eq!(g.take_orphans(A), [ino], "a renewal repeats the notification");
    assert_eq!(g.call(B, MetaOp::Forget { ino }), Ok(MetaOutcome::Done));
    assert!(g.call(B, MetaOp::Getattr { ino }).is_ok(), "another session's Forget has no effect");
    assert_eq!(g.call(A, MetaOp::Forget { ino }), Ok(MetaOutcome::Done));
    assert_eq!(g.call(A, MetaOp::Getattr { ino }), Err(MetaError::NotFound));
    let (ino, _) = g.create(A, "g", LeaseKind::Read);
    assert_eq!(attr(g.call(A, unlink("g"))).nlink, 0);
    assert_eq!(
        g.call(A, MetaOp::Getattr { ino }),
        Err(MetaError::NotFound),
        "the unlinking session declared that the file is not open"
    );
}

/// All operations are in flight at once, so the inode of an entry is known only after the earlier ones have been
/// applied.
#[test]
fn operations_wait_for_pending_changes_to_their_entries() {
    let mut g = Group::new();
    let (x, _) = g.create(C, "x", LeaseKind::Read);
    let (z, _) = g.create(C, "z", LeaseKind::Read);
    let none = LeaseKind::None;
    let moved = g.begin(A, rename("x", "y"), none);
    let removed = g.begin(B, unlink("y"), none);
    let replaced = g.begin(A, rename("z", "y"), none);
    let last = g.begin(B, unlink("y"), none);
    assert!(g.answer(A, moved).0.is_ok() && g.answer(A, replaced).0.is_ok());
    let (removed, last) = (g.answer(B, removed).0, g.answer(B, last).0);
    let mut gone: Vec<InodeId> = [removed, last].into_iter().map(|a| attr(a).ino).collect();
    gone.sort();
    assert_eq!(gone, [x, z]);
    let mut kept = g.take_orphans(C);
    kept.sort();
    assert_eq!(kept, [x, z]);
    for ino in [x, z] {
        assert_eq!(attr(g.call(C, MetaOp::Getattr { ino })).nlink, 0);
    }
}

#[test]
fn orphans_of_an_ended_session_are_removed() {
    let mut g = Group::new();
    for _ in 0..600 {
        let made = g.call(A, MetaOp::Tmpfile { parent: ROOT, new: new(), layout: None });
        assert_eq!(attr(made).nlink, 0);
    }
    assert_eq!(g.server.state().counts().files, 600);
    g.send(A, ToMds::Detach { session: g.sessions[&A], incarnation: A });
    g.advance(3);
    assert_eq!(g.server.state().counts().files, 0);
    g.server.state().check().unwrap();
}

#[test]
fn statfs_divides_reported_space_by_the_replica_count() {
    let mut g = Group::new();
    let ask = |g: &mut Group| match g.call(A, MetaOp::Statfs) {
        Ok(MetaOutcome::Statfs { total, free, files }) => (total, free, files),
        other => panic!("{other:?}"),
    };
    assert_eq!(ask(&mut g), (0, 0, 1));
    for n in 0..4u64 {
        assert!(matches!(g.call(A, MetaOp::NewCs { nonce: 50 + n }), Ok(MetaOutcome::Cs(..))));
        g.register(n, 10_000 * n);
    }
    let replicas = u64::from(LAYOUT.norm);
    // On servers this small, the emergency reserve makes the margin an eighth.
    let free: u64 = (0..4).map(|n| 87_500 - 10_000 * n).sum();
    assert_eq!(ask(&mut g), (350_000 / replicas, free / replicas, 1));
    // Once all servers have timed out, no space is available.
    g.advance(60);
    assert_eq!(ask(&mut g), (0, 0, 1));
}

/// A server cannot report a replica that vanished without a trace. All its chunks are therefore checked whenever it
/// reports a memory loss, even right after an earlier one.
#[test]
fn every_memory_loss_triggers_a_check() {
    let mut g = Group::new();
    let space = Space { capacity: 100_000, ..Space::default() };
    g.servers();
    g.register_incarnation(0, Incarnation(80), true, space);
    let (ino, epoch) = g.create_with_chunk(A);
    let (_, chunk, _) = g.server.state().all_chunks(ino).next().expect("the file has a chunk");
    let (session, incarnation) = (g.sessions[&A], A);
    g.send(A, ToMds::Return { session, incarnation, ino, epoch, keep: LeaseKind::None, end: None, lasts: vec![] });
    g.advance(4);
    assert!(g.fenced_chunks.is_empty(), "a returned empty chunk needs no takeover");
    g.register_incarnation(0, Incarnation(81), true, space);
    g.advance(4);
    assert!(g.fenced_chunks.contains(&chunk), "the chunk may have had writes that were lost");
}

/// A member may report a lost replica after a takeover has finished without it. Nothing else would detect that loss.
#[test]
fn loss_reported_after_the_takeover_triggers_another() {
    let mut g = Group::new();
    g.servers();
    (0..3).for_each(|n| g.inventory(n));
    let (ino, epoch) = g.create_with_chunk(A);
    let (_, chunk, record) = g.server.state().all_chunks(ino).next().expect("the file has a chunk");
    let member = record.view.members[0];
    let (session, incarnation) = (g.sessions[&A], A);
    g.send(A, ToMds::Return { session, incarnation, ino, epoch, keep: LeaseKind::None, end: None, lasts: vec![] });
    g.advance(4);
    let late = |g: &mut Group, report: ReplicaReport| {
        let incarnation = Incarnation(70 + u64::from(member.cs.0) - 1025);
        let m = CsToMds::Fenced { cs: member.cs, incarnation, epoch, report };
        g.message(NodeId::Cs(member.cs), Msg::CsToMds(m));
        g.advance(4);
        g.fenced_chunks.contains(&chunk)
    };
    assert!(
        !late(&mut g, ReplicaReport { unclean: false, absent: false, ..lost_report(chunk, member.replica()) }),
        "a clean replica needs no takeover"
    );
    assert!(
        !late(&mut g, lost_report(chunk, ReplicaId(member.replica().0 + 9))),
        "a replica outside the view needs no takeover"
    );
    assert!(late(&mut g, lost_report(chunk, member.replica())));
}

/// A writer and the leader both die, so only the replicas know the file size. Queries must wait for the replicas
/// instead of returning the last committed size.
#[test]
fn query_waits_for_a_size_that_only_replicas_know() {
    let mut g = Group::new();
    g.servers();
    let (ino, epoch) = g.create_with_chunk(A);
    let dead = g.sessions[&A];
    let others = [B, C].map(|c| (c, g.sessions[&c]));
    g.restart();
    (0..3).for_each(|n| g.register(n, 0));
    others.into_iter().for_each(|(c, session)| g.attach(c, session));

    let listed = |g: &mut Group| match g.call(C, MetaOp::Readdir { ino: ROOT, after: vec![], limit: 9 }) {
        Ok(MetaOutcome::Names { entries, .. }) => entries.iter().all(|e| e.certain),
        other => panic!("{other:?}"),
    };
    let seq = g.begin(B, MetaOp::Getattr { ino }, LeaseKind::None);
    g.advance(20);
    assert_eq!(g.answered(B, seq), None, "a session has not declared its leases yet");
    assert!(!listed(&mut g), "readdir does not wait, but marks the entry as uncertain");
    g.advance(30);
    let fence =
        g.fences.iter().find(|f| f.1 == dead).expect("a waiting query causes the absent session to be fenced").2;
    assert_eq!(g.answered(B, seq), None, "no replica has reported yet");
    let (_, chunk, record) = g.server.state().all_chunks(ino).next().expect("the file has a chunk");
    let member = record.view.members[0];
    let report = ReplicaReport {
        unclean: false,
        absent: false,
        written: epoch,
        session: dead,
        file: ino,
        file_end: 8192,
        ..lost_report(chunk, member.replica())
    };
    let m = CsToMds::SessionFenced { cs: member.cs, session: dead, epoch: fence, reports: vec![report] };
    g.message(NodeId::Cs(member.cs), Msg::CsToMds(m));
    g.turn();
    assert_eq!(attr(g.answer(B, seq).0).size, 8192, "one member's report covers all acknowledged writes");
    assert!(listed(&mut g));
}

/// All three servers of a chunk die in turn. Which of them lost their memory is known only when they return, and a
/// member dropped before then may be the only one that did not.
#[test]
fn no_member_is_dropped_while_all_are_down() {
    let dropped = |dead: u64| {
        let mut g = Group::new();
        g.servers();
        (0..3).for_each(|n| g.inventory(n));
        let (ino, epoch) = g.create_with_chunk(A);
        let (_, chunk, record) = g.server.state().all_chunks(ino).next().expect("the file has a chunk");
        let view = record.view;
        for m in view.members.iter().take(dead as usize) {
            g.send(C, ToMds::Death { node: NodeId::Cs(m.cs), incarnation: Incarnation::NONE });
        }
        let request = ViewRequest::Drop(view.members[0], DropReason::Reset);
        let (session, incarnation, changes) = (g.sessions[&A], A, vec![(chunk, view.ver, request)]);
        g.send(A, ToMds::ViewChange { session, incarnation, ino, epoch, changes });
        g.advance(3);
        let taken = |m: &FromMds| matches!(m, FromMds::Revoke { .. } | FromMds::Recall { .. });
        let lost = g.received.get(&A).is_some_and(|t| t.iter().any(taken));
        let now = g.server.state().chunk(chunk).expect("the chunk exists").view.members.len();
        (now < view.members.len(), lost)
    };
    assert_eq!((dropped(1), dropped(2)), ((true, false), (true, false)), "another member has all acknowledged writes");
    assert_eq!(dropped(3), (false, false), "the holder keeps its lease and its in-flight writes");
}

#[test]
fn chunks_are_allocated_while_a_server_is_down() {
    let mut g = Group::new();
    g.servers();
    (0..3).for_each(|n| g.inventory(n));
    let (ino, epoch) = g.create_with_chunk(A);
    g.send(C, ToMds::Death { node: NodeId::Cs(CsId(1025)), incarnation: Incarnation::NONE });
    let session = g.sessions[&A];
    g.send(A, ToMds::Map { session, incarnation: A, ino, epoch, first: 1, count: 1, allocate: true, id: 7 });
    g.advance(3);
    let members: Vec<usize> = g.server.state().all_chunks(ino).map(|(.., record)| record.view.members.len()).collect();
    assert_eq!(members, [3, 2]);
}

/// A holder repeatedly reports a member as slow. That has an effect only after the server itself has measured a slow
/// disk for several seconds.
#[test]
fn slow_member_is_dropped_if_enough_remain() {
    let mut g = Group::new();
    g.servers();
    (0..3).for_each(|n| g.inventory(n));
    let (ino, epoch) = g.create_with_chunk(A);
    let (_, chunk, record) = g.server.state().all_chunks(ino).next().expect("the file has a chunk");
    let (slow, before) = (record.view.members[0], record.view.members.len());
    let late = |g: &mut Group| {
        let view = g.server.state().chunk(chunk).expect("the chunk exists").view;
        let requests = view.members.iter().map(|m| (chunk, view.ver, ViewRequest::Drop(*m, DropReason::Late)));
        let (session, incarnation, changes) = (g.sessions[&A], A, requests.collect());
        g.send(A, ToMds::ViewChange { session, incarnation, ino, epoch, changes });
        g.turn();
        g.server.state().chunk(chunk).expect("the chunk exists").view.members
    };
    let measured = |g: &mut Group, seconds: u32| {
        for _ in 0..seconds {
            for n in 0..3 {
                let recent = if CsId(1025 + n) == slow.cs { 200_000 } else { 1_000 };
                g.heartbeat_with(n.into(), Load { recent, ..Load::default() });
            }
            g.advance(20);
        }
    };
    assert_eq!(late(&mut g).len(), before, "no server has measured a slow disk");
    measured(&mut g, 3);
    assert_eq!(late(&mut g).len(), before, "a brief slowdown is tolerated");
    measured(&mut g, 4);
    let after = late(&mut g);
    assert!(after.len() == before - 1 && !after.contains(&slow), "{after:?} without {slow:?}");
}

/// The locks are free by the time the operator gets the reply, and a new leader does not end a session before its
/// cached pages have expired (C5).
#[test]
fn an_operator_ends_the_session_that_holds_a_lock() {
    use wire::locks::{Lock, LockFamily, LockKind, LockOwner};
    let mut g = Group::new();
    let (ino, _) = g.create(A, "f", LeaseKind::None);
    let (session, own) = (g.sessions[&A], g.sessions[&B]);
    let lock = Lock { owner: LockOwner { session, key: 1 }, kind: LockKind::Write, start: 0, end: 1, pid: 1 };
    g.call(A, MetaOp::Lock { ino, family: LockFamily::Bytes, lock, wait: None }).unwrap();
    let lockers = |g: &mut Group, ino| g.call(B, MetaOp::Lockers { inos: vec![ino] }).unwrap();
    assert_eq!(lockers(&mut g, ino), MetaOutcome::Lockers(vec![(session, String::new(), ino)]));
    assert_eq!(lockers(&mut g, ROOT), MetaOutcome::Lockers(vec![]));
    assert_eq!(g.call(B, MetaOp::EndSession { session: own }), Err(MetaError::Invalid));

    g.restart_until_leader();
    g.attach(B, own);
    let (end, begun) = (MetaOp::EndSession { session }, g.now);
    assert!(end.is_for_operators());
    let seq = g.begin(B, end.clone(), LeaseKind::None);
    while g.answered(B, seq).is_none() {
        g.repeat(B, seq, end.clone(), LeaseKind::None);
        g.advance(2);
    }
    assert!((2_800..3_500).contains(&g.now.since(begun).as_millis()), "{:?}", g.now.since(begun));
    assert_eq!(g.answer(B, seq).0, Ok(MetaOutcome::Done));
    assert_eq!(lockers(&mut g, ino), MetaOutcome::Lockers(vec![]));
    assert_eq!(g.run_monitor(0, &[]), [(Kind::Revoked, session.to_string())]);
}

/// A server's outage and return are each reported once, even across leader changes, and only after a delay.
#[test]
fn server_outage_is_reported_once() {
    let mut g = Group::new();
    g.servers();
    let of = |n: u64| (1025 + n).to_string();
    let mut expected = vec![(Kind::Leader, String::new())];
    expected.extend((0..3).map(|n| (Kind::CsStarted, of(n))));
    assert_eq!(g.run_monitor(3, &[0, 1, 2]), expected);
    assert_eq!(g.run_monitor(5, &[0, 1]), expected, "a short outage may be a restart");
    expected.push((Kind::CsSilent, of(2)));
    assert_eq!(g.run_monitor(20, &[0, 1]), expected);
    g.restart();
    (0..2).for_each(|n| g.register(n, 0));
    expected.push((Kind::Leader, String::new()));
    assert_eq!(g.run_monitor(20, &[0, 1]), expected, "the new leader must not repeat the event");
    g.register(2, 0);
    expected.push((Kind::CsBack, of(2)));
    assert_eq!(g.run_monitor(3, &[0, 1, 2]), expected);
    assert_eq!(g.run_monitor(400, &[0, 1])[expected.len() + 1..], [(Kind::CsOffline, of(2))]);
}

#[test]
fn a_leader_that_was_frozen_does_not_blame_the_servers() {
    let mut g = Group::new();
    g.servers();
    let before = g.run_monitor(3, &[0, 1, 2]);
    g.now = g.now + Nanos::from_secs(11);
    assert_eq!(g.run_monitor(1, &[]), before);
    assert_eq!(g.run_monitor(10, &[0, 1, 2]), before);
}

/// The scripted clients advertise no features.
#[test]
fn older_clients_cannot_bypass_acls_flags_or_quotas() {
    use wire::details::{AclKind, DETAILS_LEVEL, InodeFlags};
    let mut g = Group::new();
    let quota = MetaOp::SetQuota { ino: ROOT, bytes: Some(10), files: None };
    assert_eq!(g.call(A, quota.clone()), Err(MetaError::Unsupported), "the level is too low");
    let masked = MetaOp::MakeNode {
        parent: ROOT,
        name: "d".into(),
        new: new(),
        umask: 0o277,
        kind: wire::names::FileKind::Dir,
        rdev: 0,
    };
    assert_eq!(attr(g.call(A, masked)).mode, 0o400);
    let finalize = wire::admin::Request::Finalize { level: DETAILS_LEVEL as u8 };
    g.message(NodeId::Client(A), wire::admin::AdminMsg::Request(finalize).into());
    g.advance(2);
    g.call(A, quota).unwrap();

    let (ino, epoch) = g.create(A, "f", LeaseKind::Write);
    assert_eq!(g.call(A, MetaOp::SetBody { ino, body: vec![0; 11], mtime: None, epoch }), Err(MetaError::NoSpace));
    let (ino, _) = g.create(A, "g", LeaseKind::None);
    let open = |g: &mut Group, want| {
        let seq = g.begin(B, MetaOp::Open { ino }, want);
        g.answer(B, seq).0.err()
    };
    g.call(A, MetaOp::SetFlags { ino, flags: InodeFlags { immutable: false, append_only: true } }).unwrap();
    assert_eq!((open(&mut g, LeaseKind::Write), open(&mut g, LeaseKind::Read)), (Some(MetaError::Unsupported), None));
    let (ino, _) = g.create(A, "h", LeaseKind::None);
    let entries = [1, 4, 0x10, 0x20].into_iter().flat_map(|tag| [tag, 0, 6, 0, 0, 0, 0, 0]);
    let value = [2, 0, 0, 0].into_iter().chain(entries).collect();
    g.call(A, MetaOp::SetAcl { ino, kind: AclKind::Access, value, clear_set_gid: false }).unwrap();
    let seq = g.begin(B, MetaOp::Open { ino }, LeaseKind::Read);
    assert_eq!(g.answer(B, seq).0, Err(MetaError::Unsupported));
}
