//! Pins the commands and rows of feature levels 3 and 4, which every later release must read. `PSTORAGE_WRITE_GOLDEN=1` writes the
//! files.

use super::*;
use meta_state::{Kv, RestoreRequest, State};
use wire::coordination::query::NodeState;
use wire::coordination::{Epoch, Origin};

pub(super) fn golden(name: &str, bytes: &[u8]) -> Vec<u8> {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, bytes).unwrap();
    }
    std::fs::read(path).unwrap()
}

/// Returns a cluster with a row in each table, built with each command.
fn build() -> Cluster {
    let mut c = Cluster::new();
    let (origin, session) = (Origin { name: "n2".into(), boot: Some(BootId(1)) }, c.world.session);
    for command in [
        Command::SetOrigin { session, origin: origin.clone() },
        Command::OpenSessionFrom { incarnation: Incarnation(30), may_cache: true, origin, time: 2 },
    ] {
        c.commands.push(command.clone());
        c.world.apply(command);
    }
    c.join("n3", 1);
    let fence = NodeChange::Fence { is_powered_off: true };
    let changes = [NodeChange::Leave, fence, NodeChange::FinishFence, NodeChange::Unfence, NodeChange::Remove];
    changes.into_iter().for_each(|change| c.change(HostId(3), change));
    [B, A].into_iter().for_each(|member| c.enter(member));
    c.settle();
    let (_, lock) = c.hold(C, Mode::Ex, Flags::NONE);
    granted(
        c.call(C, Op::Lock(LockOp::Convert { lock, mode: Mode::Nl, flags: Flags::PERSISTENT, update: set("value") })),
    );
    c.exit(C);
    c.hold(A, Mode::Pr, Flags::READ_VALUE | Flags::NOTIFY);
    c.wait(B, Mode::Ex, Flags::BLOCKS_PROGRAM);
    c.apply(CoordinationCommand::SetTimingBound(Timing(4000)));
    c.apply(CoordinationCommand::PurgeOrphans { space: SPACE, resources: vec!["other".into()] });
    c.apply(CoordinationCommand::Trim { host: A.host, epoch: Epoch(1), channel: Channel::Groups, received: 1 });
    c.change(B.host, NodeChange::Fail);
    c
}

#[test]
fn level_3_format_is_stable() {
    let c = build();
    let (commands, snapshot) = (Command::Batch(c.commands).encode(), c.world.state.snapshot());
    assert!(golden("commands-coordination.bin", &commands) == commands, "the encoding of a command changed");
    assert!(golden("coordination.snapshot", &snapshot) == snapshot, "the same commands give another state");
    let loaded = State::load(&snapshot).unwrap();
    assert_eq!((loaded.check(), loaded.coordination()), (Ok(()), c.world.state.coordination()));
    for table in [9, 10].into_iter().chain(26..=33) {
        assert!(loaded.kv().range(&[table], Some(&[table + 1])).next().is_some(), "table {table} is empty");
    }
}

#[test]
fn a_restore_ends_every_epoch_and_invalidates_every_value() {
    let mut c = build();
    let request = RestoreRequest { mds: types::MdsId(1), addr: "127.0.0.1:1", term: types::Term(2), time: 1 };
    c.world.state.begin_restore(&request);
    assert!(c.world.state.coordination().nodes.iter().all(|(_, node)| node.state == NodeState::Fencing));
    [A, B].into_iter().for_each(|program| c.change(program.host, NodeChange::FinishFence));
    c.join("n1", 1);
    assert!(c.world.state.coordination().nodes.get(A.host).unwrap().epoch > Epoch(1 << 20));
    c.call(A, Op::Lock(LockOp::OpenSpace { name: "s".into(), value_len: None })).unwrap();
    assert_eq!(c.value(), Value { bytes: "value".into(), sequence: 1, is_invalid: true });
}

#[test]
fn level_4_format_is_stable_and_only_current_changes_apply() {
    use meta_state::coordination::HaCommand;
    use wire::ha::{self, Change, Edit, Revision};
    let mut c = Cluster::new();
    c.world.apply(Command::FeatureLevel { level: 4 });
    let edit =
        |parent| HaCommand::Edit(Edit { parent, id: 7, xml: "<cib/>".into(), requests: vec![1], summary: "s".into() });
    let by = |manager, change| HaCommand::Change { manager: Incarnation(manager), change };
    let enrol = |host| Change::Enrol { host: HostId(host), replaces: Revision(0) };
    let plan = |parent, basis| Change::Plan { parent: Revision(parent), basis: Revision(basis), data: vec![2] };
    let events = vec![
        ha::Event::Operation { resource: "r".into(), operation: "start".into(), code: 1, expected: 0, failure: None },
        ha::Event::Fence { target: "n1".into(), operation: "off".into(), failure: Some("f".into()) },
    ];
    let report =
        |number| Change::Report { host: HostId(2), number, data: vec![3], events: events.clone(), is_last: false };
    let mut commands = Vec::new();
    for (command, applies) in [
        (edit(Revision(0)), true),
        (edit(Revision(0)), false),
        (by(1, enrol(1)), true),
        (by(2, enrol(2)), true),
        (by(3, enrol(2)), false),
        (by(2, plan(0, 3)), false),
        (by(1, plan(0, 2)), false),
        (by(1, plan(0, 3)), true),
        (by(1, plan(0, 3)), false),
        (by(3, report(1)), false),
        (by(2, report(1)), true),
        (by(2, report(1)), false),
    ] {
        let (before, command) = (c.world.state.coordination().ha.revision(), Command::Ha { command, time: 1 });
        c.world.apply(command.clone());
        assert_eq!(c.world.state.coordination().ha.revision() > before, applies, "{command:?}");
        commands.push(command);
    }
    c.change(A.host, NodeChange::Fail);
    let (commands, snapshot) = (Command::Batch(commands).encode(), c.world.state.snapshot());
    assert!(golden("commands-ha.bin", &commands) == commands, "the encoding of a command changed");
    assert!(golden("ha.snapshot", &snapshot) == snapshot, "the same commands give another state");
    assert_eq!(State::load(&snapshot).unwrap().coordination(), c.world.state.coordination());

    // A restored store may be out of date, so no node may go on running resources.
    let request = RestoreRequest { mds: types::MdsId(1), addr: "127.0.0.1:1", term: types::Term(2), time: 1 };
    c.world.state.begin_restore(&request);
    let nodes = c.world.state.coordination().ha_update(Revision(0)).nodes;
    assert_eq!(Vec::from_iter(nodes.iter().map(|node| node.state)), [ha::NodeState::Lost; 2]);
}

/// A state with the rows that level 16 adds for nodes and sessions: a lifted fence, and the origin of a closed session.
#[test]
fn level_16_format_is_stable() {
    let mut c = Cluster::new();
    c.world.apply(Command::FeatureLevel { level: 16 });
    c.join("n3", 1);
    let fence = NodeChange::Fence { is_powered_off: true };
    for change in [NodeChange::Leave, fence, NodeChange::FinishFence, NodeChange::Unfence] {
        c.change(HostId(3), change);
    }
    let session = c.world.open(30);
    c.world.apply(Command::SetOrigin { session, origin: Origin { name: "n2".into(), boot: Some(BootId(1)) } });
    c.world.apply(Command::CloseSession { session, time: 3 });
    let state = crate::golden::load_golden("snapshot-nodes-level-16.bin", &c.world);
    assert_eq!(meta_state::coordination::was_unfenced(state.kv(), "n3", c.world.session), Some(true));
    assert_eq!(state.coordination(), c.world.state.coordination());
}
