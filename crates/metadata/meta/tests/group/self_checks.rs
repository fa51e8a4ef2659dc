//! Self-checks of a three-server metadata cluster: state digests are compared, and corrupt logs are repaired.

use host::disk::{Directory, DiskOp, Tag};
use host::memory::MemoryDisk;
use host::node::{Effects, Input, Node};
use meta::{MetaConfig, MetaServer};
use meta_state::{Command, State};
use replica::rules::Rules;
use std::collections::{BTreeMap, VecDeque};
use types::{ClusterId, Incarnation, Layout, MdsId, Nanos, NodeId};
use wire::integrity::IntegrityMsg;
use wire::{FromMds, Msg, ToMds};

const CLUSTER: ClusterId = ClusterId(5);
const CLIENT: Incarnation = Incarnation(101);

struct Member {
    disk: MemoryDisk,
    server: MetaServer,
    ops: VecDeque<(Tag, DiskOp)>,
    fatal: Option<String>,
}
struct Group {
    now: Nanos,
    members: BTreeMap<MdsId, Member>,
    net: VecDeque<(MdsId, NodeId, Msg)>,
    replies: Vec<FromMds>,
    /// The member whose digests are corrupted in transit.
    liar: Option<MdsId>,
}

impl Group {
    fn new() -> Group {
        let ids: Vec<MdsId> = (1..=3).map(MdsId).collect();
        let now = Nanos::from_secs(1);
        let member = |me: MdsId| {
            let mut disk = MemoryDisk::new();
            let config = consensus::Config { cluster: CLUSTER, me, voters: ids.clone(), segment_bytes: 1 << 20 };
            consensus::format(&mut disk, &config).unwrap();
            let seed = u64::from(me.0);
            let options = consensus::OpenOptions { cluster: Some(CLUSTER), seed, ..consensus::OpenOptions::default() };
            let (log, _) = consensus::open(&mut disk, &options).unwrap();
            let layout = Layout::default();
            let init = Some(Command::Init { cluster: CLUSTER, name: "t".into(), layout, mds: vec![], time: 1 });
            let peers = ids.iter().map(|m| (*m, format!("mds{m}"))).collect();
            let cfg = MetaConfig { id: me, peers, wall_base: 0, nonce: 70 + seed, rules: Rules::ALL, init };
            let server = MetaServer::new(cfg, log, State::new(), now);
            (me, Member { disk, server, ops: VecDeque::new(), fatal: None })
        };
        let members = ids.iter().map(|m| member(*m)).collect();
        let mut g = Group { now, members, net: VecDeque::new(), replies: vec![], liar: None };
        g.advance(200);
        assert!(g.leader().is_some());
        g
    }
    fn leader(&self) -> Option<MdsId> {
        self.members.iter().find(|(_, m)| m.server.is_leader()).map(|(id, _)| *id)
    }
    fn follower(&self) -> MdsId {
        let leader = self.leader();
        *self.members.keys().find(|m| Some(**m) != leader).unwrap()
    }
    fn deliver(&mut self, to: MdsId, input: Input) {
        let Some(m) = self.members.get_mut(&to).filter(|m| m.fatal.is_none()) else { return };
        let mut fx = Effects::default();
        m.server.input(self.now, input, &mut fx);
        m.server.settle(self.now, &mut fx);
        m.ops.extend(fx.disk);
        m.fatal = fx.fatal;
        for (node, msg) in fx.send {
            match (node, msg) {
                (NodeId::Client(_), Msg::FromMds(m)) => self.replies.push(m),
                (NodeId::Mds(other), mut msg) => {
                    if let (Msg::Integrity(IntegrityMsg::StateDigest { digest, .. }), true) =
                        (&mut msg, self.liar == Some(to))
                    {
                        *digest ^= 1;
                    }
                    let msg = Msg::decode_frame(&msg.encode()).unwrap();
                    self.net.push_back((other, NodeId::Mds(to), msg));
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
        for _ in 0..turns {
            self.now = self.now + Nanos::from_millis(50);
            for id in self.members.keys().copied().collect::<Vec<_>>() {
                self.deliver(id, Input::Time);
            }
            self.pump();
        }
    }
    fn events(&self) -> Vec<String> {
        let leader = self.leader().expect("no leader");
        self.members[&leader]
            .server
            .state()
            .events(100)
            .iter()
            .map(|e| wire::events::parse_line(&e.text).text.to_owned())
            .collect()
    }
    /// Requests a manual scrub and returns its number.
    fn scrub(&mut self) -> u64 {
        let leader = self.leader().expect("no leader");
        self.replies.clear();
        self.deliver(leader, Input::Message(NodeId::Client(CLIENT), Msg::ToMds(ToMds::Scrub { id: 9 })));
        self.pump();
        match self.replies[..] {
            [FromMds::ScrubStarted { id: 9, run }] => run,
            ref other => panic!("{other:?}"),
        }
    }
    /// Commits an entry and advances time until a periodic digest is due.
    fn ten_minutes(&mut self) {
        self.scrub();
        self.advance(20);
        self.now = self.now + Nanos::from_secs(600);
        self.advance(400);
    }
}

#[test]
fn matching_digests_raise_no_event() {
    let mut g = Group::new();
    g.ten_minutes();
    g.ten_minutes();
    let digests: Vec<u64> = g.members.values().map(|m| m.server.state().digest()).collect();
    assert!(digests.iter().all(|d| *d == digests[0]), "{digests:?}");
    assert!(g.members.values().all(|m| m.fatal.is_none()));
    assert!(!g.events().iter().any(|e| e.contains("CRITICAL")), "{:?}", g.events());
}

#[test]
fn differing_digest_raises_a_critical_event() {
    let mut g = Group::new();
    let odd = g.follower();
    g.liar = Some(odd);
    g.ten_minutes();
    let message = format!("CRITICAL: state of metadata server {odd} differs from the majority");
    assert!(g.events().iter().any(|e| e.starts_with(&message)), "{:?}", g.events());
    // Only the message was corrupted. The member's own state matches the majority, so it keeps running.
    assert!(g.members[&odd].fatal.is_none());
}

#[test]
fn diverged_member_exits_with_instructions() {
    let mut g = Group::new();
    g.ten_minutes();
    let (leader, odd) = (g.leader().unwrap(), g.follower());
    // The last digest was recorded at one of the newest entries. Claim a different majority digest for each of them.
    let newest = g.members[&odd].server.state().position().index;
    let right = g.members[&odd].server.state().digest();
    for index in newest.saturating_sub(20)..=newest {
        let other = Msg::Integrity(IntegrityMsg::StateDiverged { index, digest: right ^ 1 });
        // The claim is ignored unless it comes from the leader.
        let third = *g.members.keys().find(|m| **m != leader && **m != odd).unwrap();
        g.deliver(odd, Input::Message(NodeId::Mds(third), other.clone()));
        assert!(g.members[&odd].fatal.is_none());
        g.deliver(odd, Input::Message(NodeId::Mds(leader), other));
    }
    let message = g.members[&odd].fatal.clone().expect("the member did not exit");
    assert!(message.contains("differs from the majority") && message.contains("Restart the server"), "{message}");
}

#[test]
fn corrupt_log_is_repaired_and_reopens() {
    let mut g = Group::new();
    assert_eq!((g.scrub(), g.scrub()), (1, 2));
    g.advance(40);
    assert!(!g.events().iter().any(|e| e.contains("corrupt")), "{:?}", g.events());
    for id in [g.leader().unwrap(), g.follower()] {
        let disk = &g.members[&id].disk;
        let names: Vec<String> = disk.clone().list().unwrap().into_iter().map(|f| f.0).collect();
        let segment = names.iter().find(|n| n.starts_with("log-")).unwrap();
        disk.flip_bits(segment, 4096 + 70, 2);
        g.scrub();
        g.advance(400);
        let whole = format!("metadata server {id}: log repaired");
        assert!(g.events().contains(&whole), "{:?}", g.events());
        let left: Vec<String> = g.members[&id].disk.clone().list().unwrap().into_iter().map(|f| f.0).collect();
        assert!(!left.contains(segment), "the corrupt segment must be removed: {left:?}");
    }
    for m in g.members.values_mut() {
        let state = m.server.state().digest();
        let options = consensus::OpenOptions { cluster: Some(CLUSTER), seed: 1, ..consensus::OpenOptions::default() };
        let (_, found) = consensus::open(&mut m.disk, &options).unwrap();
        let loaded = meta::load_state(&mut m.disk, found.snapshot.as_ref()).unwrap();
        assert!(loaded.digest() == state || loaded.position().index < m.server.state().position().index);
    }
}
