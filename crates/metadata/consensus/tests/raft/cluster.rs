//! Deterministic simulation of whole Raft groups, with lost, duplicated and reordered messages, power cuts, restarts
//! and slow disks.

use consensus::{
    Apply, Config, Consensus, MemberChange, Membership, OpenOptions, Out, Refused, Retain, Role, format, open,
};
use host::disk::{DiskOp, Tag};
use host::memory::MemoryDisk;
use std::collections::BTreeMap;
use types::rng::Rng;
use types::{ClusterId, MdsId, NodeId};
use wire::Msg;
use wire::snapshot::SnapshotMsg;

const CLUSTER: ClusterId = ClusterId(77);

fn mix(a: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(a ^ 0xcbf2_9ce4_8422_2325, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x0100_0000_01b3))
}

/// A member and its state machine, whose state is a hash of all commands.
struct Node {
    disk: MemoryDisk,
    core: Option<Consensus>,
    in_flight: Vec<(Tag, DiskOp)>,
    /// The number of steps that each disk operation takes at least, and the step at which the disk began the next one.
    latency: u64,
    busy_since: u64,
    index: u64,
    hash: u64,
    snapshot_at: u64,
    /// The data of the snapshot that is being received.
    incoming: Vec<u8>,
}

/// Returns the snapshot of a state: several pieces that all depend on the hash.
fn snapshot_data(hash: u64) -> Vec<u8> {
    (0..2500).flat_map(|i| (hash ^ i).to_le_bytes()).collect()
}
fn load(data: &[u8]) -> u64 {
    let hash = u64::from_le_bytes(data[..8].try_into().unwrap());
    assert!(data == snapshot_data(hash), "the snapshot was garbled");
    hash
}

#[derive(Clone, Copy)]
struct Faults {
    lose: u64,
    repeat: u64,
    crashes: bool,
    snapshots: bool,
    /// Members are added, removed, promoted and demoted.
    changes: bool,
}
const NO_FAULTS: Faults = Faults { lose: 0, repeat: 0, crashes: false, snapshots: true, changes: false };
const HEAVY_FAULTS: Faults = Faults { lose: 12, repeat: 8, crashes: true, snapshots: true, changes: false };

struct Cluster {
    rng: Rng,
    nodes: Vec<Node>,
    /// Messages in flight, as (delivery time, sender, receiver, message).
    net: Vec<(u64, MdsId, MdsId, Msg)>,
    now: u64,
    /// Every entry applied by any member: index → (term, hash after the entry).
    committed: BTreeMap<u64, (u64, u64)>,
    leaders: BTreeMap<u64, MdsId>,
    /// Pending reads: (member, context) → the highest index applied by any member when the read was requested.
    reads: BTreeMap<(usize, u64), u64>,
    proposed: u64,
    reads_done: u64,
    crashes: u64,
    installs: u64,
    /// The number of snapshot pieces sent.
    pieces: u64,
    /// This member takes snapshots only as a whole, like one of the first release.
    whole_only: Option<MdsId>,
    trace: u64,
    cut_off: Option<usize>,
    /// No disk operation completes.
    are_disks_stalled: bool,
    /// Every membership that any member has reported, by the index at which it took effect.
    groups: BTreeMap<u64, Membership>,
    changes: u64,
}

impl Cluster {
    fn new(seed: u64, n: u32) -> Cluster {
        Cluster::with_spares(seed, n, 0)
    }
    /// Creates `n` initial voters, plus `spares` formatted servers that are not members yet.
    fn with_spares(seed: u64, n: u32, spares: u32) -> Cluster {
        let voters: Vec<MdsId> = (1..=n).map(MdsId).collect();
        let mut nodes = Vec::new();
        for me in &(1..=n + spares).map(MdsId).collect::<Vec<_>>() {
            let disk = MemoryDisk::new();
            let config = Config { cluster: CLUSTER, me: *me, voters: voters.clone(), segment_bytes: 64 << 10 };
            format(&mut disk.clone(), &config).unwrap();
            nodes.push(Node {
                disk,
                core: None,
                in_flight: Vec::new(),
                latency: 0,
                busy_since: 0,
                index: 1,
                hash: 0,
                snapshot_at: 1,
                incoming: Vec::new(),
            });
        }
        let mut w = Cluster {
            rng: Rng::new(seed),
            nodes,
            net: Vec::new(),
            now: 0,
            committed: BTreeMap::new(),
            leaders: BTreeMap::new(),
            reads: BTreeMap::new(),
            proposed: 0,
            reads_done: 0,
            crashes: 0,
            installs: 0,
            pieces: 0,
            whole_only: None,
            trace: 0,
            cut_off: None,
            are_disks_stalled: false,
            groups: BTreeMap::new(),
            changes: 0,
        };
        for i in 0..w.nodes.len() {
            w.start(i);
        }
        w
    }
    fn start(&mut self, i: usize) {
        let options = OpenOptions {
            cluster: Some(CLUSTER),
            owner: None,
            seed: 5,
            election_ticks: 10,
            heartbeat_ticks: 2,
            keep_entries: 8,
            piece_bytes: 4096,
        };
        let (core, rec) = open(&mut self.nodes[i].disk.clone(), &options).expect("a member starts after any crash");
        let n = &mut self.nodes[i];
        (n.index, n.hash) = (1, 0);
        if let Some(s) = &rec.snapshot {
            n.index = s.index;
            let mut data = Vec::new();
            consensus::read_snapshot(&mut n.disk, s, |piece| data.extend_from_slice(piece)).unwrap();
            n.hash = load(&data);
        }
        assert_eq!(rec.next, n.index + 1);
        n.snapshot_at = n.index;
        n.in_flight.clear();
        n.core = Some(core);
    }
    fn crash(&mut self, i: usize) {
        self.crashes += 1;
        self.nodes[i].core = None;
        self.reads.retain(|(node, _), _| *node != i);
        // Some of the in-flight writes may have been executed.
        for (_, op) in std::mem::take(&mut self.nodes[i].in_flight) {
            if matches!(op, DiskOp::Write { .. }) && self.rng.below(2) == 0 {
                self.nodes[i].disk.run(op);
            }
        }
        let mut rng = Rng::new(self.rng.next());
        self.nodes[i].disk.power_cut(|| rng.below(2) == 0);
    }
    fn poll(&mut self, i: usize, faults: Faults) {
        let mut out = Out::default();
        let node = &mut self.nodes[i];
        let Some(core) = node.core.as_mut() else { return };
        core.poll(&mut out);
        assert_eq!(out.fatal, None);
        self.trace =
            mix(self.trace, format!("{i}{:?}{:?}{:?}{:?}", out.messages, out.apply, out.reads, out.role).as_bytes());
        if node.in_flight.is_empty() {
            node.busy_since = self.now;
        }
        node.in_flight.append(&mut out.disk);
        let (group, wanted) = (out.group.take(), out.snapshot_wanted);
        for a in out.apply {
            match a {
                Apply::Entry(e) => {
                    assert_eq!(e.index, node.index + 1, "entries are delivered without gaps");
                    node.index = e.index;
                    node.hash = mix(node.hash, &e.data);
                    let said = *self.committed.entry(e.index).or_insert((e.term, node.hash));
                    assert_eq!(said, (e.term, node.hash), "index {} differs at member {}", e.index, i + 1);
                }
                Apply::BeginSnapshot | Apply::AbandonSnapshot => node.incoming.clear(),
                Apply::SnapshotPiece(piece) => node.incoming.extend_from_slice(&piece),
                Apply::InstallSnapshot { index } => {
                    assert!(index > node.index, "a snapshot never moves the state backwards");
                    (node.index, node.snapshot_at, node.hash) = (index, index, load(&node.incoming));
                    assert_eq!(self.committed.get(&index).map(|c| c.1), Some(node.hash), "installed state differs");
                    self.installs += 1;
                }
            }
        }
        if let Some((at, g)) = group {
            self.changes += 1;
            let known = self.groups.entry(at).or_insert_with(|| g.clone());
            assert!(
                *known == g,
                "at index {at}, member {} has membership {g:?} but another member has {known:?}",
                i + 1
            );
        }
        if let Some(Role { leading: true, ready, term, leader }) = out.role {
            let me = MdsId(i as u32 + 1);
            assert_eq!(leader, Some(me));
            assert_eq!(*self.leaders.entry(term).or_insert(me), me, "two leaders in term {term}");
            if ready {
                let earlier = self.committed.iter().filter(|(_, (t, _))| *t < term).map(|(at, _)| *at).max();
                assert!(earlier.unwrap_or(0) <= node.index, "leader of term {term} lacks committed entries");
            }
        }
        if out.role.is_some() {
            self.reads.retain(|(n, _), _| *n != i);
        }
        for (context, index) in out.reads {
            if let Some(min_index) = self.reads.remove(&(i, context)) {
                assert!(index >= min_index, "a read at {index} would miss {min_index}");
                self.reads_done += 1;
            }
        }
        if wanted {
            self.snapshot(i);
        }
        let transfers = out.transfers.into_iter().map(|(to, m)| {
            let NodeId::Mds(to) = to else { panic!("a transfer to {to}") };
            self.pieces += u64::from(matches!(m, SnapshotMsg::Piece(_)));
            (to, Msg::Snapshot(m))
        });
        let all: Vec<_> =
            out.messages.into_iter().map(|(to, m)| (to, Msg::Raft(Box::new(m)))).chain(transfers).collect();
        for (to, m) in all {
            assert_eq!(Msg::decode_frame(&m.encode()).as_ref(), Ok(&m), "a message survives its encoding");
            let from = MdsId(i as u32 + 1);
            if faults.lose > 0 && self.rng.below(100) < faults.lose {
                continue;
            }
            let copies = 1 + u64::from(self.rng.below(100) < faults.repeat);
            for _ in 0..copies {
                let due = self.now + 1 + self.rng.below(6);
                self.net.push((due, from, to, m.clone()));
            }
        }
    }
    fn applied_anywhere(&self) -> u64 {
        self.committed.keys().next_back().copied().unwrap_or(1)
    }
    fn step(&mut self, faults: Faults) {
        self.now += 1;
        let mut due = Vec::new();
        let now = self.now;
        self.net.retain(|m| {
            if m.0 <= now {
                due.push(m.clone());
            }
            m.0 > now
        });
        for (_, from, to, m) in due {
            let apart = self.cut_off.is_some_and(|x| x == from.0 as usize - 1 || x == to.0 as usize - 1);
            let i = to.0 as usize - 1;
            if let Some(core) = self.nodes[i].core.as_mut().filter(|_| !apart) {
                core.set_peer_takes_pieces(from, self.whole_only != Some(from));
                let stepped = match m {
                    Msg::Raft(m) => core.step(from, *m),
                    Msg::Snapshot(m) => core.step_transfer(from, m),
                    other => panic!("{other:?}"),
                };
                stepped.expect("members send nothing malformed");
                self.poll(i, faults);
            }
        }
        for i in 0..self.nodes.len() {
            // Disks are slow and complete operations in any order.
            for _ in 0..self.rng.below(3) {
                if self.are_disks_stalled || self.nodes[i].in_flight.is_empty() || self.nodes[i].core.is_none() {
                    continue;
                }
                if self.now < self.nodes[i].busy_since + self.nodes[i].latency {
                    continue;
                }
                self.nodes[i].busy_since = self.now;
                let k = self.rng.below(self.nodes[i].in_flight.len() as u64) as usize;
                let (tag, op) = self.nodes[i].in_flight.swap_remove(k);
                let done = self.nodes[i].disk.run(op);
                self.nodes[i].core.as_mut().unwrap().complete(tag, done);
                self.poll(i, faults);
            }
            if self.now.is_multiple_of(4)
                && let Some(core) = self.nodes[i].core.as_mut()
            {
                core.tick();
                self.poll(i, faults);
            }
            self.client(i, faults);
        }
        if faults.crashes && self.rng.below(150) == 0 {
            let i = self.rng.below(self.nodes.len() as u64) as usize;
            if self.nodes[i].core.is_some() {
                self.crash(i);
            }
        }
        if faults.crashes && self.rng.below(120) == 0 {
            // Simulate a power cut that hits all members at once.
            if self.rng.below(8) == 0 {
                (0..self.nodes.len())
                    .filter(|i| self.nodes[*i].core.is_some())
                    .collect::<Vec<_>>()
                    .iter()
                    .for_each(|i| self.crash(*i));
            }
            let i = self.rng.below(self.nodes.len() as u64) as usize;
            if self.nodes[i].core.is_none() {
                self.start(i);
                self.poll(i, faults);
            }
            self.cut_off = (self.rng.below(3) == 0).then(|| self.rng.below(self.nodes.len() as u64) as usize);
        }
    }
    fn client(&mut self, i: usize, faults: Faults) {
        let min_index = self.applied_anywhere();
        let dice = self.rng.below(40);
        let n = &mut self.nodes[i];
        let Some(core) = n.core.as_mut() else { return };
        if dice < 12 && core.role().leading {
            self.proposed += 1;
            let mut command = self.proposed.to_le_bytes().to_vec();
            command.resize(8 + self.rng.below(600) as usize, i as u8);
            // A rejection (busy, or no longer the leader) is a valid outcome.
            let _ = core.propose(command);
        } else if dice == 13 && core.role().ready {
            let context = self.now;
            if core.read_index(context).is_ok() {
                self.reads.insert((i, context), min_index);
            }
        } else if dice == 14 && faults.crashes && self.rng.below(20) == 0 {
            let _ = core.transfer(MdsId(1 + self.rng.below(3) as u32));
        } else if dice == 15 && faults.snapshots && n.index > n.snapshot_at + 40 && !core.is_snapshot_in_use() {
            self.snapshot(i);
        } else if dice == 16 && faults.changes && core.role().ready && self.rng.below(4) == 0 {
            // Choose a random membership with up to five voters.
            let all = self.nodes.len() as u64;
            let mut parts = Vec::new();
            let voters = 1 + self.rng.below(5) as usize;
            for _ in 0..voters + self.rng.below(3) as usize {
                let id = MdsId(1 + self.rng.below(all) as u32);
                if parts
                    .iter()
                    .all(|p: &MemberChange| !matches!(p, MemberChange::Voter(m) | MemberChange::Learner(m) if *m == id))
                {
                    parts.push(if parts.len() < voters { MemberChange::Voter(id) } else { MemberChange::Learner(id) });
                }
            }
            let core = self.nodes[i].core.as_mut().unwrap();
            let named = |m: MdsId| {
                parts.iter().any(|p| matches!(p, MemberChange::Voter(n) | MemberChange::Learner(n) if *n == m))
            };
            let g = core.membership();
            let gone: Vec<MemberChange> =
                g.voters.iter().chain(&g.learners).filter(|m| !named(**m)).map(|m| MemberChange::Remove(*m)).collect();
            parts.extend(gone);
            let _ = core.change_membership(&parts);
        } else if dice == 17 && faults.changes && core.role().ready && !core.membership().outgoing.is_empty() {
            let _ = core.change_membership(&[]);
        }
        self.poll(i, faults);
    }
    fn snapshot(&mut self, i: usize) {
        let n = &mut self.nodes[i];
        let Some(core) = n.core.as_mut() else { return };
        let data = snapshot_data(n.hash);
        if core.begin_snapshot(n.index, data.len() as u64, Retain::Recent).is_ok() {
            core.write_snapshot(&data);
            n.snapshot_at = n.index;
        }
    }
    fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|n| n.core.as_ref().is_some_and(|c| c.role().ready))
    }
    fn run(&mut self, steps: u64, faults: Faults) {
        for _ in 0..steps {
            self.step(faults);
        }
    }
    /// Runs without faults and checks that every member makes progress.
    fn settle(&mut self) {
        for i in 0..self.nodes.len() {
            if self.nodes[i].core.is_none() {
                self.start(i);
            }
        }
        self.cut_off = None;
        let before = self.applied_anywhere();
        self.run(1500, NO_FAULTS);
        let group = self.nodes[self.leader().expect("a leader is elected")].core.as_ref().unwrap().membership();
        let inside = |(i, n): (usize, &Node)| group.contains(MdsId(i as u32 + 1)).then_some(n.index);
        let low = self.nodes.iter().enumerate().filter_map(inside).min().unwrap();
        assert!(low > before, "the cluster makes progress without faults: reached {low}, started at {before}");
    }
}

#[test]
fn heavy_faults_lose_no_committed_entries() {
    let (mut crashes, mut installs, mut reads, mut elections, mut applied) = (0, 0, 0, 0, 0);
    for seed in 0..12 {
        let mut w = Cluster::new(seed, 3);
        w.run(6000, HEAVY_FAULTS);
        w.settle();
        crashes += w.crashes;
        installs += w.installs;
        reads += w.reads_done;
        elections += w.leaders.len();
        applied += w.applied_anywhere();
    }
    println!("crashes {crashes} installs {installs} reads {reads} elections {elections} applied {applied}");
    assert!(crashes > 100 && installs > 5 && reads > 50 && elections > 50 && applied > 1000);
}

#[test]
fn same_seed_same_trace() {
    let run = |seed| {
        let mut w = Cluster::new(seed, 3);
        w.run(3000, HEAVY_FAULTS);
        (w.trace, w.applied_anywhere())
    };
    assert_eq!(run(3), run(3));
    assert_ne!(run(3).0, run(4).0);
}

#[test]
fn one_voter_elects_itself_and_commits() {
    let mut w = Cluster::new(1, 1);
    w.run(600, NO_FAULTS);
    assert!(w.nodes[0].core.as_ref().unwrap().role().ready);
    let applied = w.nodes[0].index;
    assert!(applied > 50 && w.reads_done > 3, "{applied} {}", w.reads_done);
    w.crash(0);
    w.start(0);
    w.run(600, NO_FAULTS);
    assert!(w.nodes[0].index > applied);
}

#[test]
fn a_member_that_was_offline_catches_up_from_a_snapshot() {
    catch_up(None);
}

#[test]
fn a_member_of_the_first_release_gets_the_snapshot_as_a_whole() {
    catch_up(Some(MdsId(3)));
}

fn catch_up(whole_only: Option<MdsId>) {
    let mut w = Cluster { whole_only, ..Cluster::new(2, 3) };
    w.run(300, NO_FAULTS);
    w.crash(2);
    w.run(1500, NO_FAULTS);
    let behind = w.nodes[0].core.as_ref().unwrap().applied();
    w.start(2);
    assert!(w.nodes[2].index + 50 < behind);
    w.run(800, NO_FAULTS);
    assert!(w.installs >= 1 && w.nodes[2].index > behind);
    assert_eq!(w.pieces > 0, whole_only.is_none());
    // After a restart, it starts from the installed snapshot.
    w.crash(2);
    w.start(2);
    assert!(w.nodes[2].index > 1);
}

#[test]
fn five_voters_work_too() {
    let mut w = Cluster::new(9, 5);
    w.run(2500, HEAVY_FAULTS);
    w.settle();
}

#[test]
fn transfer_moves_leadership() {
    let mut w = Cluster::new(4, 3);
    w.run(400, NO_FAULTS);
    let leader = w.nodes.iter().position(|n| n.core.as_ref().unwrap().role().ready).unwrap();
    let to = MdsId((leader as u32 + 1) % 3 + 1);
    assert_eq!(w.nodes[leader].core.as_mut().unwrap().transfer(MdsId(9)), Err(Refused::NotVoter(MdsId(9))));
    w.nodes[leader].core.as_mut().unwrap().transfer(to).unwrap();
    w.run(60, NO_FAULTS);
    assert!(w.nodes[to.0 as usize - 1].core.as_ref().unwrap().role().leading);
    let refused = w.nodes[leader].core.as_mut().unwrap().propose(vec![1]);
    assert!(matches!(refused, Err(Refused::NotLeader(n)) if n.leader == Some(to)), "{refused:?}");
}

#[test]
fn a_clean_shutdown_keeps_everything_and_is_recorded() {
    let mut w = Cluster::new(6, 3);
    w.run(500, NO_FAULTS);
    let applied = w.nodes[1].index;
    let mut core = w.nodes[1].core.take().unwrap();
    core.stop();
    let (disk, mut flying) = (w.nodes[1].disk.clone(), std::mem::take(&mut w.nodes[1].in_flight));
    let mut stopped = false;
    for _ in 0..10_000 {
        let mut out = Out::default();
        core.poll(&mut out);
        flying.extend(out.disk);
        stopped |= out.stopped;
        if stopped {
            break;
        }
        let (tag, op) = flying.remove(0);
        core.complete(tag, disk.run(op));
    }
    assert!(stopped);
    disk.power_cut(|| false);
    let (_, rec) = open(&mut disk.clone(), &OpenOptions::default()).unwrap();
    assert!(rec.clean && rec.torn.is_none());
    w.start(1);
    w.run(200, NO_FAULTS);
    assert!(w.nodes[1].index > applied);
}

#[test]
fn membership_changes_survive_heavy_faults() {
    let (mut changes, mut applied, mut joined) = (0, 0, 0);
    for seed in 100..119 {
        let mut w = Cluster::with_spares(seed, 3, 3);
        w.run(8000, Faults { changes: true, ..HEAVY_FAULTS });
        w.settle();
        changes += w.groups.len();
        applied += w.applied_anywhere();
        joined += w.nodes[3..].iter().filter(|n| n.index > 1).count();
    }
    println!("changes {changes} applied {applied} joined {joined}");
    assert!(changes > 100 && applied > 1000 && joined > 20);
}

#[test]
fn a_new_member_votes_only_after_it_is_promoted() {
    let mut w = Cluster::with_spares(11, 1, 2);
    // One of the spares never runs.
    w.nodes[2].core = None;
    w.run(1500, NO_FAULTS);
    let behind = w.nodes[0].index;
    let core = w.nodes[0].core.as_mut().unwrap();
    core.change_membership(&[MemberChange::Learner(MdsId(2)), MemberChange::Learner(MdsId(3))]).unwrap();
    assert_eq!(core.change_membership(&[MemberChange::Remove(MdsId(2))]), Err(Refused::Busy), "one change at a time");
    w.run(600, NO_FAULTS);
    let core = w.nodes[0].core.as_ref().unwrap();
    let group = core.membership();
    assert_eq!((group.voters.len(), group.learners.len(), group.outgoing.len()), (1, 2, 0));
    assert!(group.has_quorum(|m| m == MdsId(1)) && !group.has_quorum(|m| m != MdsId(1)));
    // The old entries were compacted long ago, so the new member received a snapshot whose configuration includes it.
    assert!(w.installs >= 1 && w.nodes[1].index > behind, "{} behind {behind}", w.nodes[1].index);
    assert!(core.matched(MdsId(2)).unwrap() > behind && core.matched(MdsId(3)) == Some(0));
    let core = w.nodes[0].core.as_mut().unwrap();
    core.change_membership(&[MemberChange::Voter(MdsId(2)), MemberChange::Remove(MdsId(3))]).unwrap();
    w.run(200, NO_FAULTS);
    assert_eq!(w.nodes[1].core.as_ref().unwrap().membership().voters, [MdsId(1), MdsId(2)]);
    // A quorum now needs both voters, and the new member resumes from its state after a power cut.
    w.crash(0);
    w.run(400, NO_FAULTS);
    assert!(!w.nodes[1].core.as_ref().unwrap().role().ready);
    w.crash(1);
    w.start(1);
    w.start(0);
    let before = w.applied_anywhere();
    w.run(400, NO_FAULTS);
    assert!(w.nodes[1].index > before && w.nodes[1].core.as_ref().unwrap().membership().voters.len() == 2);
}

#[test]
fn a_change_to_no_voters_or_too_many_is_rejected() {
    let mut w = Cluster::new(12, 3);
    w.run(400, NO_FAULTS);
    let leader = w.leader().unwrap();
    let core = w.nodes[leader].core.as_mut().unwrap();
    let all = [1, 2, 3].map(|i| MemberChange::Remove(MdsId(i)));
    assert!(matches!(core.change_membership(&all), Err(Refused::Voters { requested: 0, .. })));
    let crowd: Vec<MemberChange> = (4..9).map(|i| MemberChange::Voter(MdsId(i))).collect();
    assert!(matches!(core.change_membership(&crowd), Err(Refused::Voters { requested: 8, .. })));
    let other = (leader + 1) % 3;
    assert!(matches!(w.nodes[other].core.as_mut().unwrap().change_membership(&all[..1]), Err(Refused::NotLeader(_))));
}

#[test]
fn stalled_disks_cause_no_election() {
    let mut w = Cluster::new(7, 3);
    w.settle();
    let terms = w.leaders.len();
    w.are_disks_stalled = true;
    w.run(400, NO_FAULTS);
    w.are_disks_stalled = false;
    w.settle();
    assert_eq!(w.leaders.len(), terms);
}

#[test]
fn a_leader_is_elected_although_a_flush_outlasts_the_election_timeout() {
    // An append is a write and a flush, and a tick has four steps. So it takes one or two of the longest usual timeouts.
    let cases = [40, 80].map(|latency| [(3, 1, 1), (3, 1, 2), (5, 1, 4), (5, 2, 1), (5, 2, 3)].map(|n| (latency, n)));
    for (seed, (latency, (voters, lost, slow))) in (0..).zip(cases.concat()) {
        let mut w = Cluster::new(seed, voters);
        w.run(400, NO_FAULTS);
        let mut members = (0..w.nodes.len()).cycle().skip(w.leader().unwrap());
        members.by_ref().take(lost).for_each(|i| w.crash(i));
        members.take(slow).for_each(|i| w.nodes[i].latency = latency);
        let limit = w.now + 100 * latency;
        while w.leader().is_none() {
            assert!(w.now < limit, "no leader among {voters} voters with {lost} lost and {slow} at latency {latency}");
            w.step(NO_FAULTS);
        }
    }
}
