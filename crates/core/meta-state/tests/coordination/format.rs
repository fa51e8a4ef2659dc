//! Pins the commands and rows of feature level 3, which every later release must read. `PSTORAGE_WRITE_GOLDEN=1` writes the
//! files.

use crate::*;
use meta_state::{Kv, RestoreRequest, State};
use wire::coordination::query::NodeState;
use wire::coordination::{Epoch, Origin};

fn golden(name: &str, bytes: &[u8]) -> Vec<u8> {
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
    c.apply(CoordinationCommand::Trim { host: A.host, epoch: Epoch(1), lane: Lane::Groups, received: 1 });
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
