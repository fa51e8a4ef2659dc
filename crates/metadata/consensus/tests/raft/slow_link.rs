//! A member catches up over a link that keeps the order of messages but has little bandwidth, as a TCP connection to a distant
//! witness does. Heartbeats queue up behind the entries, and their responses then arrive in bursts.

use consensus::{Config, Consensus, OpenOptions, Out, Retain, format, open};
use host::disk::{DiskOp, Tag};
use host::memory::MemoryDisk;
use std::collections::VecDeque;
use types::{ClusterId, MdsId, NodeId};
use wire::Msg;

const MEMBERS: [MdsId; 3] = [MdsId(1), MdsId(2), MdsId(3)];
const LATE: MdsId = MEMBERS[2];
const STEPS_PER_TICK: u64 = 5;
/// With the usual length of a tick, this is 500 kB/s.
const BYTES_PER_STEP: u64 = 5_000;
const ENTRY_BYTES: u64 = 60_000;
const MISSED_ENTRIES: u64 = 100;

struct Member {
    core: Consensus,
    disk: MemoryDisk,
    /// Each operation and each message has the step at which it is due.
    operations: VecDeque<(u64, Tag, DiskOp)>,
    inbox: VecDeque<(u64, MdsId, Msg)>,
}

struct Group {
    members: [Member; 3],
    now: u64,
    disk_steps: u64,
    is_link_up: bool,
    /// When the link to the late member becomes idle, in steps times [`BYTES_PER_STEP`].
    link_position: u64,
    carried_bytes: u64,
}

impl Group {
    fn new(disk_steps: u64) -> Group {
        let members = MEMBERS.map(|me| {
            let mut disk = MemoryDisk::new();
            let config = Config { cluster: ClusterId(77), me, voters: MEMBERS.into(), segment_bytes: 8 << 20 };
            format(&mut disk, &config).unwrap();
            let (core, _) = open(&mut disk, &OpenOptions::default()).unwrap();
            Member { core, disk, operations: VecDeque::new(), inbox: VecDeque::new() }
        });
        let mut group = Group { members, now: 0, disk_steps, is_link_up: true, link_position: 0, carried_bytes: 0 };
        group.leader().campaign();
        group.run(200);
        assert!(group.leader().role().ready);
        group
    }

    fn leader(&mut self) -> &mut Consensus {
        &mut self.members[0].core
    }

    fn send(&mut self, from: MdsId, to: MdsId, message: Msg) {
        let mut due = self.now + 1;
        if !self.is_link_up && [from, to].contains(&LATE) {
            return;
        } else if to == LATE {
            let frame = message.encode();
            let bytes = (frame.head.len() + frame.payload.len()) as u64;
            self.carried_bytes += bytes;
            self.link_position = self.link_position.max(due * BYTES_PER_STEP) + bytes;
            due = self.link_position / BYTES_PER_STEP;
        }
        self.members[to.0 as usize - 1].inbox.push_back((due, from, message));
    }

    /// Like a turn of a server's event loop, this handles all inputs that are due before it polls.
    fn turn(&mut self, me: MdsId) {
        let (Member { core, disk, operations, inbox }, now) = (&mut self.members[me.0 as usize - 1], self.now);
        for (_, from, message) in inbox.drain(..inbox.partition_point(|(due, ..)| *due <= now)) {
            match message {
                Msg::Raft(message) => core.step(from, *message).unwrap(),
                Msg::Snapshot(message) => core.step_transfer(from, message).unwrap(),
                other => panic!("{other:?}"),
            }
        }
        for (_, tag, operation) in operations.drain(..operations.partition_point(|(due, ..)| *due <= now)) {
            core.complete(tag, disk.run(operation));
        }
        if now.is_multiple_of(STEPS_PER_TICK) {
            core.tick();
        }
        let mut out = Out::default();
        core.poll(&mut out);
        assert_eq!(out.fatal, None);
        let due = now + if me == LATE { self.disk_steps } else { 1 };
        operations.extend(out.disk.into_iter().map(|(tag, operation)| (due, tag, operation)));
        out.messages.into_iter().for_each(|(to, message)| self.send(me, to, Msg::Raft(Box::new(message))));
        for (to, message) in out.transfers {
            let NodeId::Mds(to) = to else { panic!("a transfer to {to}") };
            self.send(me, to, Msg::Snapshot(message));
        }
    }

    fn run(&mut self, steps: u64) {
        for _ in 0..steps {
            self.now += 1;
            MEMBERS.into_iter().for_each(|me| self.turn(me));
        }
    }

    fn commit(&mut self, entries: u64, bytes: u64) {
        for _ in 0..entries {
            self.leader().propose(vec![7; bytes as usize]).unwrap();
            self.run(10);
        }
    }
}

/// Returns the bytes that the link has carried until the late member has caught up, in percent of those that it had missed.
fn catch_up(snapshot_bytes: u64, disk_steps: u64) -> u64 {
    let mut group = Group { is_link_up: false, ..Group::new(disk_steps) };
    group.commit(50, 100);
    if snapshot_bytes > 0 {
        let index = group.leader().applied();
        group.leader().begin_snapshot(index, snapshot_bytes, Retain::Nothing).unwrap();
        group.leader().write_snapshot(&vec![1; snapshot_bytes as usize]);
    }
    group.commit(MISSED_ENTRIES, ENTRY_BYTES);
    let (last, missed_bytes) = (group.leader().last_index(), snapshot_bytes + MISSED_ENTRIES * ENTRY_BYTES);
    group.is_link_up = true;
    while group.leader().matched(LATE) < Some(last) {
        assert!(group.now < 100_000, "the member does not catch up");
        group.commit(1, 100);
    }
    group.carried_bytes * 100 / missed_bytes
}

#[test]
fn a_member_behind_a_slow_link_is_not_sent_the_same_entries_many_times() {
    // Without a snapshot, the leader first continues after the appends that were lost, so it may send the entries twice.
    for (snapshot_bytes, limit) in [(0, 250), (4096, 150), (8 << 20, 150)] {
        let percentages = [1, 30].map(|disk_steps| catch_up(snapshot_bytes, disk_steps));
        assert!(percentages.iter().all(|percent| *percent < limit), "{percentages:?} with {snapshot_bytes} bytes");
    }
}
