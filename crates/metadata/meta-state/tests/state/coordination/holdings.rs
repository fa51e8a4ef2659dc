//! Which failures lead to a fence, and what a new agent takes over.

use super::format::golden;
use super::*;
use meta_state::coordination::HaCommand;
use wire::coordination::groups::{GroupOp, GroupOptions};
use wire::coordination::query::NodeState;
use wire::coordination::{NODE_RECOVERY_LEVEL, Predecessor};
use wire::ha::{self, Change, Revision};

const STORE_GROUP: &str = "csnap/0123456789abcdef0123456789abcdef";
const MANAGER: Incarnation = Incarnation(5);

impl Cluster {
    fn at_level_8() -> Cluster {
        let mut c = Cluster::new();
        c.world.apply(Command::FeatureLevel { level: NODE_RECOVERY_LEVEL });
        c.commands.clear();
        c
    }

    fn send_as_manager(&mut self, change: Change) {
        self.commands.push(Command::Ha { command: HaCommand::Change { manager: MANAGER, change }, time: 1 });
        self.world.apply(self.commands.last().unwrap().clone());
    }

    /// Enrols a manager on the second node, which then reports whether it is idle.
    fn enrol(&mut self, reports: &[bool]) {
        self.send_as_manager(Change::Enrol { host: B.host, replaces: Revision(0) });
        for (number, is_idle) in (1..).zip(reports) {
            let (host, data, events) = (B.host, vec![1], Vec::new());
            self.send_as_manager(match is_idle {
                true => Change::Idle { host, number, data, events },
                false => Change::Report { host, number, data, events, is_last: false },
            });
        }
    }

    fn expire(&mut self) -> NodeState {
        self.change(B.host, NodeChange::Expire);
        assert_eq!(self.world.state.check(), Ok(()));
        self.world.state.coordination().nodes.get(B.host).unwrap().state
    }

    fn identity(&self, boot: u128) -> NodeIdentity {
        NodeIdentity {
            boot: BootId(boot),
            ..self.world.state.coordination().nodes.get(B.host).unwrap().identity.clone()
        }
    }

    fn predecessor(&self, boot: u128) -> Option<Predecessor> {
        self.world.state.coordination().predecessor(self.world.state.kv(), &self.identity(boot))
    }

    /// Returns whether a new epoch has begun.
    fn succeed(&mut self, boot: u128, predecessor: Predecessor) -> bool {
        let before = self.world.state.coordination().nodes.get(B.host).unwrap().clone();
        let (identity, agent, version) = (self.identity(boot), Incarnation(10), before.version);
        self.apply(CoordinationCommand::Succeed { identity, agent, version, predecessor });
        self.world.state.coordination().nodes.get(B.host).unwrap().epoch > before.epoch
    }
}

#[test]
fn a_node_that_only_waits_for_a_lock_is_not_fenced() {
    let mut c = Cluster::at_level_8();
    let held = c.hold(A, Mode::Ex, Flags::NONE);
    c.hold(C, Mode::Nl, Flags::EXPEDITE);
    c.wait(B, Mode::Ex, Flags::NONE);
    assert_eq!(c.expire(), NodeState::Failed);
    c.unlock(held, ValueUpdate::Keep);
    c.hold(A, Mode::Ex, Flags::NONE);

    let mut c = Cluster::at_level_8();
    c.hold(B, Mode::Cr, Flags::NONE);
    assert_eq!(c.expire(), NodeState::Fencing);
}

#[test]
fn a_member_is_fenced_unless_it_is_a_snapshot_server() {
    let cases = [
        ("g", false, [A, B], NodeState::Fencing),
        ("g", true, [A, B], NodeState::Fencing),
        ("csnap/1f3a", true, [B, A], NodeState::Fencing),
        (STORE_GROUP, true, [A, B], NodeState::Failed),
        (STORE_GROUP, true, [B, A], NodeState::Failed),
    ];
    for (name, elect, members, expected) in cases {
        let (mut c, group) = (Cluster::at_level_8(), || name.to_owned());
        for member in members {
            let options = GroupOptions { one_per_node: false, elect };
            c.call(member, Op::Group(GroupOp::Reserve { group: group(), options })).unwrap();
            c.call(member, Op::Group(GroupOp::Join { group: group(), is_candidate: true })).unwrap();
            c.settle();
        }
        assert!(c.world.state.coordination().has_holdings(B.host));
        assert_eq!(c.expire(), expected, "{name} {elect} {members:?}");
    }
}

#[test]
fn a_manager_is_fenced_unless_its_latest_report_is_idle() {
    for (reports, node, row) in [
        (&[][..], NodeState::Fencing, ha::NodeState::Lost),
        (&[true, false], NodeState::Fencing, ha::NodeState::Lost),
        (&[false, true], NodeState::Failed, ha::NodeState::Left),
    ] {
        let mut c = Cluster::at_level_8();
        c.enrol(reports);
        assert_eq!((c.expire(), c.world.state.coordination().ha_update(Revision(0)).nodes[0].state), (node, row));
    }
}

#[test]
fn a_new_agent_of_the_same_boot_keeps_the_manager_and_releases_the_locks() {
    let mut c = Cluster::at_level_8();
    c.enrol(&[true]);
    let outdated = c.predecessor(1).unwrap();
    c.hold(B, Mode::Ex, Flags::NONE);
    let waiting = c.wait(A, Mode::Ex, Flags::NONE);
    let current = c.predecessor(1).unwrap();
    assert_eq!((&current.pids[..], current.agent, c.predecessor(2)), (&[101][..], Incarnation(9), None));
    assert!(!c.succeed(1, outdated) && !c.succeed(2, current.clone()) && c.grants().is_empty());
    assert!(c.succeed(1, current.clone()) && !c.succeed(1, current));
    assert_eq!((c.grants(), c.world.state.coordination().ha.manager_of(B.host)), (vec![waiting], Some(MANAGER)));

    c.change(A.host, NodeChange::Expire);
    let (commands, snapshot) = (Command::Batch(c.commands).encode(), c.world.state.snapshot());
    assert!(golden("commands-level-8.bin", &commands) == commands, "the encoding of a command changed");
    assert!(golden("level-8.snapshot", &snapshot) == snapshot, "the same commands give another state");
    assert_eq!(meta_state::State::load(&snapshot).unwrap().coordination(), c.world.state.coordination());
}
