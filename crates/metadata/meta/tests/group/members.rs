//! Adds and removes metadata servers in a running cluster, including servers that never start, die, or are the leader.

use host::disk::{DiskOp, Tag};
use host::memory::MemoryDisk;
use host::node::{Effects, Input, Node};
use meta::{MetaConfig, MetaServer};
use meta_state::Command;
use replica::rules::Rules;
use std::collections::{BTreeMap, VecDeque};
use types::{ClusterId, Incarnation, Layout, MdsId, Nanos, NodeId, SessionId};
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::share::Sharing;
use wire::{FromMds, LeaseKind, Msg, ToMds};

const CLUSTER: ClusterId = ClusterId(5);

struct Member {
    disk: MemoryDisk,
    server: MetaServer,
    ops: VecDeque<(Tag, DiskOp)>,
    fatal: Option<String>,
    /// The peer addresses that the server has published.
    addresses: BTreeMap<NodeId, String>,
}
struct Group {
    now: Nanos,
    members: BTreeMap<MdsId, Member>,
    net: VecDeque<(MdsId, NodeId, Msg)>,
    replies: Vec<(Incarnation, FromMds)>,
    clients: u64,
    /// The longest period without a leader, in steps of 50 ms.
    gap: u32,
}

fn start(me: MdsId, disk: &mut MemoryDisk, init: Option<Command>, now: Nanos) -> Member {
    let seed = u64::from(me.0);
    let options = consensus::OpenOptions { cluster: Some(CLUSTER), seed, ..consensus::OpenOptions::default() };
    let (log, recovered) = consensus::open(disk, &options).unwrap();
    let state = meta::load_state(disk, recovered.snapshot.as_ref()).unwrap();
    let cfg = MetaConfig { id: me, peers: vec![], wall_base: 0, nonce: now.0 + seed, rules: Rules::ALL, init };
    let server = MetaServer::new(cfg, log, state, now);
    Member { disk: disk.clone(), server, ops: VecDeque::new(), fatal: None, addresses: BTreeMap::new() }
}
fn format(me: MdsId, born: &[MdsId]) -> MemoryDisk {
    let mut disk = MemoryDisk::new();
    let config = consensus::Config { cluster: CLUSTER, me, voters: born.to_vec(), segment_bytes: 1 << 20 };
    consensus::format(&mut disk, &config).unwrap();
    disk
}
fn address(m: MdsId) -> String {
    format!("10.0.0.{}:2510", m.0)
}

impl Group {
    /// Creates a cluster with one server.
    fn new() -> Group {
        let (me, now) = (MdsId(1), Nanos::from_secs(1));
        let mds = vec![(me, address(me))];
        let found = Command::Init { cluster: CLUSTER, name: "t".into(), layout: Layout::default(), mds, time: 1 };
        let first = start(me, &mut format(me, &[me]), Some(found), now);
        let (members, net, replies) = (BTreeMap::from([(me, first)]), VecDeque::new(), vec![]);
        let mut g = Group { now, members, net, replies, clients: 100, gap: 0 };
        g.advance(60);
        assert_eq!(g.leader(), Some(me));
        g.gap = 0;
        g
    }
    /// Creates a cluster with `n` servers.
    fn of(n: u32) -> Group {
        let mut g = Group::new();
        for _ in 1..n {
            let m = g.join().unwrap();
            g.run(m);
        }
        g.advance(60);
        assert_eq!(g.voters(), (1..=n).collect::<Vec<_>>());
        g
    }
    fn leader(&self) -> Option<MdsId> {
        self.members.iter().find(|(_, m)| m.fatal.is_none() && m.server.is_leader()).map(|(id, _)| *id)
    }
    fn deliver(&mut self, to: MdsId, input: Input) {
        let Some(m) = self.members.get_mut(&to).filter(|m| m.fatal.is_none()) else { return };
        let mut fx = Effects::default();
        m.server.input(self.now, input, &mut fx);
        m.server.settle(self.now, &mut fx);
        self.apply_effects(to, fx);
    }
    fn apply_effects(&mut self, who: MdsId, fx: Effects) {
        let Some(m) = self.members.get_mut(&who) else { return };
        m.ops.extend(fx.disk);
        m.fatal = m.fatal.take().or(fx.fatal);
        m.addresses.extend(fx.address);
        for (node, msg) in fx.send {
            match (node, msg) {
                (NodeId::Client(c), Msg::FromMds(m)) => self.replies.push((c, m)),
                (NodeId::Mds(other), msg) => {
                    let msg = Msg::decode_frame(&msg.encode()).unwrap();
                    self.net.push_back((other, NodeId::Mds(who), msg));
                }
                _ => {}
            }
        }
    }
    fn pump(&mut self) {
        loop {
            if let Some((to, from, m)) = self.net.pop_front() {
                self.deliver(to, Input::Message(from, m));
                continue;
            }
            let ready =
                self.members.iter_mut().find_map(|(id, m)| m.ops.pop_front().map(|op| (*id, m.disk.run(op.1), op.0)));
            let Some((id, done, tag)) = ready else { return };
            self.deliver(id, Input::Disk(tag, done));
        }
    }
    /// Advances time by `turns` × 50 ms.
    fn advance(&mut self, turns: u32) {
        let mut without = 0;
        for _ in 0..turns {
            self.now = self.now + Nanos::from_millis(50);
            for id in self.members.keys().copied().collect::<Vec<_>>() {
                self.deliver(id, Input::Time);
            }
            self.pump();
            without = if self.leader().is_some() { 0 } else { without + 1 };
            self.gap = self.gap.max(without);
        }
    }
    /// Sends an operation to the leader from a new client.
    fn call(&mut self, op: MetaOp) -> Result<MetaOutcome, MetaError> {
        let leader = self.leader().expect("no leader");
        self.clients += 1;
        let c = Incarnation(self.clients);
        let (session, held, ends) = (SessionId::NONE, Default::default(), vec![]);
        let attach = ToMds::Attach {
            incarnation: c,
            session,
            held,
            ends,
            may_cache: false,
            sharing: Sharing::No,
            description: String::new(),
            stamp: 0,
        };
        self.deliver(leader, Input::Message(NodeId::Client(c), Msg::ToMds(attach)));
        self.pump();
        let session = self.replies.iter().find_map(|(to, m)| match m {
            FromMds::AttachOk { session, .. } if *to == c => Some(*session),
            _ => None,
        });
        let session = session.expect("the client failed to attach");
        let meta = ToMds::Meta { session, incarnation: c, slot: 1, seq: 1, op, want: LeaseKind::None };
        self.deliver(leader, Input::Message(NodeId::Client(c), Msg::ToMds(meta)));
        self.pump();
        let answer = self.replies.iter().find_map(|(to, m)| match m {
            FromMds::MetaOk { outcome, .. } if *to == c => Some(outcome.clone()),
            _ => None,
        });
        answer.expect("the request got no reply")
    }
    /// Adds a server without starting it.
    fn join(&mut self) -> Result<MdsId, MetaError> {
        let n = self.clients;
        let next = MdsId(self.members.keys().last().map_or(1, |m| m.0) + 1);
        match self.call(MetaOp::NewMds { nonce: 1000 + n, addr: address(next) })? {
            MetaOutcome::Mds { id, cluster, born, group } => {
                assert_eq!((cluster, born.as_slice()), (CLUSTER, &[MdsId(1)][..]));
                assert!(group.contains(&(id, address(next))));
                let mut m = start(id, &mut format(id, &born), None, self.now);
                m.fatal = Some("was never started".into());
                self.members.insert(id, m);
                Ok(id)
            }
            other => panic!("{other:?}"),
        }
    }
    /// Starts or restarts a server.
    fn run(&mut self, who: MdsId) {
        let mut disk = self.members[&who].disk.clone();
        self.members.insert(who, start(who, &mut disk, None, self.now));
    }
    fn kill(&mut self, who: MdsId) {
        let m = self.members.get_mut(&who).unwrap();
        m.fatal = Some("killed".into());
        m.ops.clear();
    }
    fn remove(&mut self, who: u32) -> Result<(), MetaError> {
        self.call(MetaOp::RmMds { mds: MdsId(who) }).map(drop)
    }
    fn report(&mut self) -> Box<wire::status::ClusterReport> {
        let leader = self.leader().expect("no leader");
        let c = Incarnation(99);
        self.deliver(leader, Input::Message(NodeId::Client(c), Msg::ToMds(ToMds::Status { id: 1 })));
        let (_, m) = self.replies.pop().unwrap();
        match m {
            FromMds::Status { report, .. } => report,
            other => panic!("{other:?}"),
        }
    }
    fn voters(&mut self) -> Vec<u32> {
        self.report().mds.iter().filter(|m| m.voter).map(|m| m.id.0).collect()
    }
    /// Asserts that all running servers have the same state.
    fn assert_same_state(&mut self) {
        self.advance(40);
        let run: Vec<_> = self.members.values().filter(|m| m.fatal.is_none()).collect();
        let digests: Vec<u64> = run.iter().map(|m| m.server.state().digest()).collect();
        assert!(digests.iter().all(|d| *d == digests[0]), "{digests:?}");
        run.iter().for_each(|m| m.server.state().check().unwrap());
    }
}

#[test]
fn one_three_five_and_back() {
    let mut g = Group::new();
    let two = g.join().unwrap();
    g.run(two);
    g.advance(60);
    assert_eq!(g.voters(), [1], "two voters would tolerate no failure");
    let three = g.join().unwrap();
    g.run(three);
    g.advance(60);
    assert_eq!(g.voters(), [1, 2, 3]);
    // Every server knows all peer addresses, regardless of when it was added.
    for m in [1, 2, 3] {
        let others: Vec<u32> = (1..=3).filter(|o| *o != m).collect();
        let addresses = &g.members[&MdsId(m)].addresses;
        assert!(others.iter().all(|o| addresses[&NodeId::Mds(MdsId(*o))] == address(MdsId(*o))), "{m}: {addresses:?}");
    }
    for _ in 0..2 {
        let m = g.join().unwrap();
        g.run(m);
    }
    g.advance(60);
    assert_eq!(g.voters(), [1, 2, 3, 4, 5]);
    g.assert_same_state();
    assert_eq!(g.gap, 0, "the cluster must always have had a leader");
    // Kill and replace two servers, including the leader.
    let leader = g.leader().unwrap();
    let other = MdsId(leader.0 % 5 + 1);
    g.kill(leader);
    g.kill(other);
    g.advance(40);
    for _ in 0..2 {
        let m = g.join().unwrap();
        g.run(m);
    }
    for m in [leader, other] {
        g.remove(m.0).unwrap();
    }
    g.advance(60);
    let five: Vec<u32> = (1..=7).filter(|m| *m != leader.0 && *m != other.0).collect();
    assert_eq!(g.voters(), five);
    // Shrink to three servers, removing the leader.
    let leader = g.leader().unwrap();
    g.remove(leader.0).unwrap();
    g.advance(60);
    let last = *five.iter().rfind(|m| **m != leader.0).unwrap();
    g.remove(last).unwrap();
    g.advance(60);
    let three: Vec<u32> = five.into_iter().filter(|m| *m != leader.0 && *m != last).collect();
    assert_eq!(g.voters(), three);
    assert_eq!(g.report().mds.len(), 3, "removed servers are not listed");
    let message = |m: MdsId| g.members[&m].fatal.clone().unwrap_or_default();
    assert!(message(leader).contains("has left the group"), "{}", message(leader));
    assert!(message(MdsId(last)).contains("has left the group"), "{}", message(MdsId(last)));
    g.assert_same_state();
    assert!(g.gap <= 30, "without a leader for {} ms", g.gap * 50);
}

#[test]
fn one_that_is_never_started_costs_no_quorum() {
    let mut g = Group::of(3);
    let (a, b) = (g.join().unwrap(), g.join().unwrap());
    g.advance(100);
    assert_eq!(g.voters(), [1, 2, 3]);
    let r = g.report();
    let new = |m: MdsId| r.mds.iter().find(|x| x.id == m).unwrap().clone();
    assert!(!new(a).alive && !new(b).voter);
    // The cluster still tolerates one failure.
    let leader = g.leader().unwrap();
    g.kill(leader);
    g.advance(60);
    assert!(g.leader().is_some());
    g.run(leader);
    g.run(a);
    g.advance(60);
    assert_eq!(g.voters(), [1, 2, 3], "a fourth voter adds no fault tolerance");
    g.run(b);
    g.advance(60);
    assert_eq!(g.voters(), [1, 2, 3, 4, 5]);
    g.assert_same_state();
}

#[test]
fn steps_that_lose_the_quorum_are_refused() {
    let mut g = Group::of(3);
    assert_eq!(g.remove(9), Err(MetaError::NoMds));
    let dead = *g.members.keys().find(|m| Some(**m) != g.leader()).unwrap();
    g.kill(dead);
    g.advance(40);
    for m in g.members.keys().copied().collect::<Vec<_>>() {
        if m != dead {
            assert_eq!(g.remove(m.0), Err(MetaError::Quorum));
        }
    }
    g.remove(dead.0).unwrap();
    g.advance(60);
    assert_eq!(g.voters().len(), 2);
    let one = g.voters()[0];
    g.remove(one).unwrap();
    g.advance(60);
    assert_eq!(g.voters().len(), 1);
    let last = g.voters()[0];
    assert_eq!(g.remove(last), Err(MetaError::Quorum));
    g.assert_same_state();
}

#[test]
fn learner_replaces_a_voter_after_a_long_outage() {
    let mut g = Group::of(3);
    let spare = g.join().unwrap();
    g.run(spare);
    g.advance(60);
    let away = *g.members.keys().find(|m| Some(**m) != g.leader() && **m != spare).unwrap();
    g.kill(away);
    g.advance(20 * 50);
    assert!(g.voters().contains(&away.0), "a short outage does not replace the voter");
    g.advance(20 * 20);
    assert!(!g.voters().contains(&away.0) && g.voters().contains(&spare.0));
    g.run(away);
    g.advance(60);
    assert_eq!(g.voters().len(), 3, "the returning server is now a learner");
    g.assert_same_state();
}

#[test]
fn a_leader_hands_over_before_it_stops() {
    let mut g = Group::of(3);
    let leader = g.leader().unwrap();
    g.gap = 0;
    let mut fx = Effects::default();
    let now = g.now;
    g.members.get_mut(&leader).unwrap().server.stop(now, &mut fx);
    g.apply_effects(leader, fx);
    g.pump();
    g.advance(3);
    assert!(g.members[&leader].server.is_stopped());
    assert!(g.leader().is_some_and(|l| l != leader));
    assert!(g.gap <= 2, "without a leader for {} ms", g.gap * 50);
}
