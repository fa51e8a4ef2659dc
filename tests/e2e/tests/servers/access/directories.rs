//! Tests the leader's rules for a key with the directories `/claims/own-*`.

use super::Cluster;
use super::peer::Peer;
use super::scopes::{ROOT, Session, leader_address, refusal, requests};
use types::{InodeId, LeaseEpoch, SessionId};
use wire::details::AclKind;
use wire::directories::{Batch, BatchResult, DirectoryMsg};
use wire::locks::{Lock, LockFamily, LockKind, LockOwner};
use wire::meta::HeldLease;
use wire::names::{MetaError, MetaOp, MetaOutcome, NewInode, Remover, RenameMode, SetAttr, XattrMode};
use wire::volume::MARKS_XATTR;
use wire::{FromMds, LeaseKind, Msg, Refusal, ReplicaRequest, ToMds};

const NEW: NewInode = NewInode { mode: 0o755, uid: 0, gid: 0, mtime: None, exact: true };
const REFUSED: Result<MetaOutcome, MetaError> = Err(MetaError::OutOfScope);
const RIGHTS: [&str; 3] = ["read", "write", "manage"];

fn mkdir(parent: InodeId, name: &str) -> MetaOp {
    MetaOp::Mkdir { parent, name: name.into(), new: NEW }
}

fn create(parent: InodeId, name: &str) -> MetaOp {
    MetaOp::Create { parent, name: name.into(), new: NEW, body: None, layout: None, exclusive: false }
}

fn rename(parent: InodeId, name: &str, to_parent: InodeId, to_name: &str) -> MetaOp {
    MetaOp::Rename {
        parent,
        name: name.into(),
        to_parent,
        to_name: to_name.into(),
        mode: RenameMode::Replace,
        keep: false,
    }
}

impl Session {
    fn call(&mut self, op: MetaOp) -> Result<MetaOutcome, MetaError> {
        self.run(op, LeaseKind::None)
    }

    fn make(&mut self, op: MetaOp) -> InodeId {
        self.call(op).unwrap().inodes().next().unwrap().ino
    }

    fn list(&mut self, ino: InodeId) -> Vec<InodeId> {
        self.call(MetaOp::Readdir { ino, after: vec![], limit: 99 }).unwrap().inodes().map(|attr| attr.ino).collect()
    }
}

/// Returns the cluster, a session with its server key, and `/claims`.
fn start(name: &str) -> (Cluster, Session, InodeId) {
    let cluster = Cluster::start(name);
    for right in RIGHTS {
        cluster.run(&format!("key create {right} --allow {right} --volumes own-* --directories /claims/own-*"));
    }
    let mut admin = open(&cluster, "first");
    let claims = admin.make(mkdir(ROOT, "claims"));
    (cluster, admin, claims)
}

fn open(cluster: &Cluster, key: &str) -> Session {
    Session::open(leader_address(cluster), &cluster.key(key), vec![])
}

/// Operations on a directory and its file, each with the least right that allows it.
fn operations(parent: InodeId, ino: InodeId) -> Vec<(&'static str, MetaOp)> {
    let lock = |kind| Lock { owner: LockOwner { session: SessionId::NONE, key: 1 }, kind, start: 0, end: 1, pid: 1 };
    let lock = |kind| MetaOp::Lock { ino, family: LockFamily::Bytes, lock: lock(kind), wait: None };
    let set = |name: &str| MetaOp::Setxattr { ino, name: name.into(), value: vec![], mode: XattrMode::Either };
    vec![
        ("read", MetaOp::Lookup { parent, name: "file".into() }),
        ("read", MetaOp::Lookup { parent, name: "absent".into() }),
        ("read", MetaOp::Readdir { ino: parent, after: vec![], limit: 9 }),
        ("read", MetaOp::Parent { ino: parent }),
        ("read", MetaOp::Space { ino: parent }),
        ("read", MetaOp::Getattr { ino }),
        ("read", MetaOp::Open { ino }),
        ("read", MetaOp::ReadBody { ino }),
        ("read", MetaOp::Listxattr { ino }),
        ("read", lock(LockKind::Read)),
        ("write", lock(LockKind::Write)),
        ("write", create(parent, "file")),
        ("write", mkdir(parent, "new")),
        ("write", MetaOp::Rmdir { parent, name: "new".into() }),
        ("write", MetaOp::Link { ino, parent, name: "link".into() }),
        ("write", rename(parent, "link", parent, "moved")),
        ("write", MetaOp::Unlink { parent, name: "moved".into(), keep: false }),
        ("write", MetaOp::MakeTmpfile { parent, new: NEW, umask: 0 }),
        ("write", MetaOp::Setattr { ino, set: SetAttr { uid: Some(7), ..SetAttr::default() } }),
        ("write", MetaOp::SetAcl { ino, kind: AclKind::Access, value: vec![], clear_set_gid: false }),
        ("write", set("user.note")),
        ("manage", MetaOp::SetTier { ino, tier: 0 }),
        ("manage", MetaOp::Removexattr { ino: parent, name: "trusted.pstorage.claim".into() }),
        ("none", set(MARKS_XATTR)),
    ]
}

#[test]
fn each_operation_needs_its_right_and_a_matching_directory() {
    let (cluster, mut admin, claims) = start("directory-rights");
    let [own, other] = ["own-1", "other"].map(|name| admin.make(mkdir(claims, name)));
    let (nested, elsewhere) = (admin.make(mkdir(own, "nested")), admin.make(mkdir(ROOT, "own-1")));
    let files = [own, nested, other, elsewhere].map(|parent| (parent, admin.make(create(parent, "file"))));
    let ([(_, own_file), _, (_, other_file), _], beside) = (files, admin.make(create(claims, "own-file")));
    for (rank, right) in RIGHTS.into_iter().enumerate() {
        let mut session = open(&cluster, right);
        for (parent, ino) in files {
            for (needed, op) in operations(parent, ino) {
                let is_allowed = [own, nested].contains(&parent) && RIGHTS[..=rank].contains(&needed);
                assert_eq!(session.call(op.clone()) != REFUSED, is_allowed, "{right}: {op:?}");
            }
        }
        for op in [
            MetaOp::Lookup { parent: claims, name: "other".into() },
            MetaOp::Lookup { parent: claims, name: "absent".into() },
            MetaOp::Lookup { parent: claims, name: "own-file".into() },
            MetaOp::Getattr { ino: beside },
            MetaOp::Setattr { ino: claims, set: SetAttr::default() },
            MetaOp::Link { ino: other_file, parent: own, name: "in".into() },
            MetaOp::Link { ino: own_file, parent: other, name: "out".into() },
            MetaOp::Rmdir { parent: ROOT, name: "claims".into() },
            rename(other, "file", own, "in"),
            rename(own, "file", other, "out"),
            rename(claims, "other", claims, "own-2"),
            rename(claims, "own-1", claims, "own-2"),
            create(claims, "own-2"),
            mkdir(claims, "another"),
        ] {
            assert_eq!(session.call(op.clone()), REFUSED, "{right}: {op:?}");
        }
        for op in [mkdir(claims, "own-2"), MetaOp::Rmdir { parent: claims, name: "own-2".into() }] {
            assert_eq!(session.call(op).err(), (right != "manage").then_some(MetaError::OutOfScope));
        }
        let retire = |name: &str, to_name: &str| {
            let (name, to_name, mode) = (name.into(), to_name.into(), RenameMode::NoReplace);
            MetaOp::Rename { parent: claims, name, to_parent: claims, to_name, mode, keep: false }
        };
        for op in [retire("own-1", "own-2"), retire("other", "other.deleted"), retire("own-file", "own-file.deleted")] {
            assert_eq!(session.call(op.clone()), REFUSED, "{right}: {op:?}");
        }
        if right != "manage" {
            assert_eq!(session.call(retire("own-1", "own-1.deleted")), REFUSED);
        }
        assert_eq!([ROOT, claims].map(|ino| session.list(ino)), [[claims], [own]]);
    }

    let [mut reader, mut writer, mut manager] = RIGHTS.map(|right| open(&cluster, right));
    for op in [MetaOp::Open { ino: own_file }, MetaOp::Lookup { parent: own, name: "file".into() }] {
        assert_eq!(reader.run(op, LeaseKind::Write), REFUSED);
    }
    let quota = |ino| MetaOp::SetQuota { ino, bytes: Some(1 << 20), files: None };
    assert_eq!([nested, other, claims].map(|ino| manager.call(quota(ino))), [Ok(MetaOutcome::Done), REFUSED, REFUSED]);
    let subject = wire::owner_quotas::Subject::Default(wire::owner_quotas::OwnerKind::User);
    let per_user = |ino| MetaOp::SetOwnerQuota { ino, subject, bytes: Some(1 << 20), files: None };
    assert_eq!(
        [nested, other, claims].map(|ino| manager.call(per_user(ino))),
        [Ok(MetaOutcome::Done), REFUSED, REFUSED]
    );
    let owners = |ino| MetaOp::OwnerQuotas { ino, query: wire::owner_quotas::Query::List { after: None } };
    assert_eq!([nested, other].map(|ino| writer.call(owners(ino)).map(drop)), [Ok(()), REFUSED.map(drop)]);
    assert_eq!(writer.call(rename(own, "nested", own, "moved")), REFUSED, "it has a quota");

    cluster.run("volume create own-volume --size 1M");
    let (parent, ino) =
        (manager.lookup(ROOT, ".volumes"), manager.make(MetaOp::MakeTmpfile { parent: own, new: NEW, umask: 0 }));
    assert_eq!(manager.call(MetaOp::Link { ino, parent, name: "own-file".into() }), REFUSED);

    let (session, incarnation, remover) = (writer.id, writer.leader.me, Remover { uid: 0, checked: vec![] });
    let op = MetaOp::Unlink { parent: other, name: "file".into(), keep: false };
    let removal = Msg::ToMds(ToMds::Remove { session, incarnation, slot: 1, seq: 1, op, remover });
    let outcome = writer.leader.call(&[removal], |reply| match reply {
        Msg::FromMds(FromMds::MetaOk { outcome, .. }) => Some(outcome),
        _ => None,
    });
    assert_eq!(outcome, Some(REFUSED));
}

#[test]
fn the_scope_follows_renames_and_removals() {
    let (cluster, mut admin, claims) = start("directory-moves");
    let mut session = open(&cluster, "write");
    let tops = ["own-3", "a", "own-1", "z", "own-2"].map(|name| admin.make(mkdir(claims, name)));
    let nested = tops.map(|top| admin.make(mkdir(top, "nested")));
    let files = nested.map(|parent| admin.make(create(parent, "file")));
    let mut visible = || files.map(|ino| session.call(MetaOp::Getattr { ino }).is_ok());
    assert_eq!(visible(), [true, false, true, false, true]);
    admin.call(rename(claims, "own-3", claims, "b")).unwrap();
    admin.call(rename(claims, "a", claims, "own-3")).unwrap();
    assert_eq!(visible(), [false, true, true, false, true]);
    admin.call(rename(claims, "own-1", tops[3], "own-1")).unwrap();
    assert_eq!(visible(), [false, true, false, false, true]);

    let ino = files[4];
    session.call(MetaOp::Unlink { parent: nested[4], name: "file".into(), keep: true }).unwrap();
    session.call(MetaOp::Rmdir { parent: tops[4], name: "nested".into() }).unwrap();
    assert_eq!(session.make(MetaOp::Getattr { ino }), ino, "an open file outlives its directory");
    session.call(MetaOp::Forget { ino }).unwrap();
    assert_eq!(session.call(MetaOp::Getattr { ino }), Err(MetaError::NotFound));
}

#[test]
fn leases_and_chunks_outside_the_directories_are_refused() {
    let (cluster, mut admin, claims) = start("directory-leases");
    let [own, other] = ["own-1", "other"].map(|name| admin.make(mkdir(claims, name)));
    std::fs::write(cluster.0.path("data"), vec![7; 1 << 16]).unwrap();
    cluster.run("fs put data /claims/other/file");
    let ino = admin.lookup(other, "file");
    let chunk = admin.lease(ino, LeaseKind::Read).chunks.remove(0);
    let (key, claim) = (cluster.key("write"), HeldLease { ino, kind: LeaseKind::Write, epoch: LeaseEpoch(1) });
    let session = Session::open(leader_address(&cluster), &key, vec![claim]);
    let address = cluster.json("status")["report"]["cs"][0]["addr"].as_str().unwrap().parse().unwrap();
    let mut server = Peer::connect(address, &key, session.leader.me);
    let (replica, ver) = (chunk.view.members[0].replica(), chunk.view.ver);
    let request = ReplicaRequest {
        chunk: chunk.chunk,
        replica,
        member: true,
        session: session.id,
        epoch: claim.epoch,
        ver,
        ..Default::default()
    };
    assert_eq!(requests(request).map(|request| refusal(&mut server, request)), [Some(Refusal::Fenced); 6]);

    for (right, expected) in [("read", vec![]), ("write", vec![own])] {
        let mut session = Session::attach(leader_address(&cluster), &cluster.key(right), vec![], true);
        let batch = Batch { number: 1, acquire: vec![ROOT, claims, other, ino, own], ..Batch::default() };
        let reply =
            session.leader.call(&[DirectoryMsg::Batch { session: session.id, stamp: 1, batch }.into()], |reply| {
                match reply {
                    Msg::Directory(reply) => Some(*reply),
                    _ => None,
                }
            });
        let Some(DirectoryMsg::Reply { result: BatchResult::Committed { granted, .. }, .. }) = reply else {
            panic!("{reply:?}")
        };
        assert_eq!(Vec::from_iter(granted.iter().map(|directory| directory.attr.ino)), expected);
    }
}
