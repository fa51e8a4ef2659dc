//! Which remote writers of a shared volume may continue after a fence of their gateway's node.

use super::*;
use data_encoding::HEXLOWER;
use meta_state::Outcome;
use meta_state::coordination::was_fenced;
use types::{InodeId, SessionId};
use wire::coordination::Origin;
use wire::names::{MetaOp, MetaOutcome};
use wire::volume::attachment::{Change, WriterId};

const LOCAL: WriterId = WriterId::Device { boot: 1, number: 1 };

fn remote(number: u8) -> WriterId {
    WriterId::Address(format!("192.0.2.{number}"))
}

struct Volume {
    cluster: Cluster,
    ino: InodeId,
}

impl Volume {
    fn new() -> Volume {
        let mut cluster = Cluster::new();
        cluster.world.apply(Command::FeatureLevel { level: 18 });
        let ino = cluster.world.file("v", None);
        Volume { cluster, ino }
    }

    /// Sends a change from a new gateway on `node`, and returns whether it was accepted.
    fn change(&mut self, node: &str, change: Change) -> bool {
        let world = &mut self.cluster.world;
        let origin = Origin { name: node.into(), boot: Some(BootId(1)) };
        let open =
            Command::OpenSessionFrom { incarnation: Incarnation(100 + world.index), may_cache: false, origin, time: 1 };
        let Outcome::Session(Ok(session)) = world.apply(open) else { panic!("no session") };
        world.session = session;
        let op = MetaOp::ChangeAttachment { ino: self.ino, volume: "v".into(), change: Box::new(change) };
        let Ok(MetaOutcome::Attachment(reply)) = world.op(op) else { panic!("no reply") };
        reply.refusal.is_none()
    }

    fn write(&mut self, node: &str, id: WriterId) -> bool {
        self.change(node, Change::BeginWriting { owner: node.into(), id })
    }

    fn close(&mut self, node: &str, id: WriterId) {
        assert!(self.change(node, Change::EndWriting { owner: node.into(), id }));
    }

    fn fence_n2(&mut self) {
        for change in [NodeChange::Fence { is_powered_off: false }, NodeChange::FinishFence, NodeChange::Unfence] {
            self.cluster.change(B.host, change);
        }
    }
}

#[test]
fn a_replaced_writer_stays_out_until_it_is_readmitted() {
    for successor in [LOCAL, remote(2)] {
        let mut v = Volume::new();
        assert!(v.write("n2", remote(1)));
        v.fence_n2();
        assert!(v.write("n1", successor));
        assert!(!v.write("n2", remote(1)));
        v.close("n2", remote(1));
        assert!(v.change("n1", Change::Readmit { owner: "n1".into() }));
        assert!(!v.write("n2", remote(1)));
        assert!(v.write("n2", remote(3)), "a new client was not there before the fence");
        assert!(v.change("n1", Change::Readmit { owner: "n2".into() }));
        assert!(v.write("n2", remote(1)));
    }
}

#[test]
fn writers_that_nothing_has_replaced_continue() {
    let cases: [(&str, fn(&mut Volume)); 6] = [
        ("no other writer", |v| v.fence_n2()),
        ("no fence", |v| assert!(v.write("n1", LOCAL))),
        ("it had finished", |v| {
            v.close("n2", remote(1));
            v.fence_n2();
            v.write("n1", LOCAL);
        }),
        ("it has a second path", |v| {
            v.write("n1", remote(1));
            v.fence_n2();
            v.write("n1", LOCAL);
        }),
        ("it has failed over to a second path", |v| {
            v.fence_n2();
            v.write("n1", remote(1));
        }),
        ("an earlier writer has reconnected", |v| {
            v.write("n2", remote(2));
            v.fence_n2();
            v.write("n2", remote(2));
        }),
    ];
    for (name, case) in cases {
        let mut v = Volume::new();
        assert!(v.write("n2", remote(1)));
        case(&mut v);
        assert!(v.write("n2", remote(1)), "{name}");
    }
}

#[test]
fn the_formats_of_past_fences_and_shared_writers_are_stable() {
    let mut v = Volume::new();
    v.write("n2", remote(1));
    let before = v.cluster.world.session;
    v.fence_n2();
    v.write("n1", WriterId::Target("t".into()));
    let state = crate::golden::load_golden("snapshot-shared-writers.bin", &v.cluster.world);
    let fences = [("n2", before), ("n1", before), ("n2", SessionId(before.0 + 1))];
    assert_eq!(fences.map(|(node, session)| was_fenced(state.kv(), node, session)), [true, false, false]);

    let (owner, id) = (String::from("a"), WriterId::Unknown);
    let changes = [Change::BeginWriting { owner: owner.clone(), id: id.clone() }, Change::EndWriting { owner, id }];
    for (change, ending) in changes.into_iter().zip(["0c016104", "0d016104"]) {
        let command = v.cluster.world.command(MetaOp::ChangeAttachment {
            ino: v.ino,
            volume: "v".into(),
            change: Box::new(change),
        });
        assert_eq!(command.required_level(), 18);
        assert!(HEXLOWER.encode(&command.encode()).contains(ending), "{command:?}");
    }
}
