//! Aims the requests that pass the link layer at a volume inside and a volume outside the scope.

use super::Cluster;
use super::peer::{Peer, new_client};
use connect::cluster::client_address;
use std::net::SocketAddr;
use trust::Key;
use types::{BLOCK, ChunkId, InodeId, LeaseEpoch, ReplicaId, Seq, SessionId, ViewVer};
use wire::file_snapshots::{Change, NewSnapshot, Query, SnapshotId};
use wire::locks::{Lock, LockFamily, LockKind, LockOwner};
use wire::meta::{Grant, HeldLease};
use wire::names::{MetaError, MetaOp, MetaOutcome, NewInode, RenameMode, SetAttr, XattrMode};
use wire::versions::{self, VersionMsg};
use wire::volume::backups::{BACKUP_TARGET_XATTR, BACKUP_TARGETS_DIRECTORY};
use wire::volume::mirrors::{PEER_XATTR, PEERS_DIRECTORY};
use wire::volume::status::{StatusReply, StatusRequest};
use wire::volume::{MARKS_XATTR, OPENER_XATTR, VolumeMsg, attachment};
use wire::{DataCtl, FromMds, LeaseKind, Msg, Refusal, ReplicaRequest, ToMds, WriteHeader, WriteKind, WriteMsg};

pub(super) const ROOT: InodeId = InodeId(1);

pub(super) struct Session {
    pub leader: Peer,
    pub id: SessionId,
    seq: u32,
}

impl Session {
    pub fn open(address: SocketAddr, key: &Key, held: Vec<HeldLease>) -> Session {
        Session::attach(address, key, held, false)
    }

    pub fn attach(address: SocketAddr, key: &Key, held: Vec<HeldLease>, may_cache: bool) -> Session {
        let mut leader = Peer::connect(address, key, new_client(key));
        let (incarnation, session, sharing) = (leader.me, SessionId::NONE, Default::default());
        let description = "test".into();
        let attach = ToMds::Attach {
            incarnation,
            session,
            held: held.into_iter().collect(),
            ends: vec![],
            may_cache,
            sharing,
            description,
            stamp: 1,
        };
        let id = leader.call(&[Msg::ToMds(attach)], |reply| match reply {
            Msg::FromMds(FromMds::AttachOk { session, .. }) => Some(session),
            _ => None,
        });
        Session { leader, id: id.unwrap(), seq: 0 }
    }

    fn request(&mut self, op: MetaOp, want: LeaseKind) -> Msg {
        self.seq += 1;
        Msg::ToMds(ToMds::Meta { session: self.id, incarnation: self.leader.me, slot: 0, seq: self.seq, op, want })
    }

    pub fn run(&mut self, op: MetaOp, want: LeaseKind) -> Result<MetaOutcome, MetaError> {
        let request = self.request(op, want);
        let outcome = self.leader.call(&[request], |reply| match reply {
            Msg::FromMds(FromMds::MetaOk { outcome, .. }) => Some(outcome),
            Msg::FromMds(FromMds::DetailedReply(reply)) => Some(reply.outcome),
            Msg::FromMds(FromMds::ReplyWithSnapshots(reply)) => Some(reply.0.outcome),
            _ => None,
        });
        // A refused operation has not used its number.
        self.seq -= u32::from(outcome == Some(Err(MetaError::OutOfScope)));
        outcome.unwrap()
    }

    pub fn lookup(&mut self, parent: InodeId, name: &str) -> InodeId {
        match self.run(MetaOp::Lookup { parent, name: name.into() }, LeaseKind::None) {
            Ok(MetaOutcome::Attr { attr, .. }) => attr.ino,
            other => panic!("{other:?}"),
        }
    }

    pub fn lease(&mut self, ino: InodeId, kind: LeaseKind) -> Grant {
        let request = self.request(MetaOp::Open { ino }, kind);
        let grant = self.leader.call(&[request], |reply| match reply {
            Msg::FromMds(FromMds::MetaOk { grant, .. }) => grant,
            Msg::FromMds(FromMds::DetailedReply(reply)) => reply.grant,
            Msg::FromMds(FromMds::ReplyWithSnapshots(reply)) => reply.0.grant,
            Msg::FromMds(FromMds::Grant(grant)) => Some(grant),
            Msg::FromMds(FromMds::GrantWithTerms(grant, _)) => Some(*grant),
            Msg::FromMds(FromMds::GrantWithSnapshots(grant)) => Some(grant.0),
            _ => None,
        });
        grant.unwrap()
    }
}

/// Each operation on a volume, with the rights that allow it. None of them destroys the volume.
fn operations(parent: InodeId, ino: InodeId, name: &str) -> Vec<(&'static str, MetaOp, LeaseKind)> {
    const READ: &str = "read write snapshot manage";
    let (text, name, to_name) = (name.to_owned(), Vec::from(name), Vec::from(format!("{name}-absent")));
    let set = |name: &str, value: &str| MetaOp::Setxattr {
        ino,
        name: name.into(),
        value: value.into(),
        mode: XattrMode::Replace,
    };
    let change = |change| MetaOp::ChangeSnapshots(Box::new(change));
    let attach = |change| MetaOp::ChangeAttachment { ino, volume: text.clone(), change: Box::new(change) };
    let lock = |kind| Lock { owner: LockOwner { session: SessionId::NONE, key: 1 }, kind, start: 0, end: 1, pid: 1 };
    let lock = |kind| MetaOp::Lock { ino, family: LockFamily::Bytes, lock: lock(kind), wait: None };
    let (absent, new) =
        (SnapshotId { ino, id: 99 }, NewInode { mode: 0o600, uid: 0, gid: 0, mtime: None, exact: true });
    let take = NewSnapshot { ino, name: String::new(), uuid: 1, created: None, schedule: None };
    let rename = |name: &Vec<u8>, to_name: &[u8]| {
        let (name, to_name) = (name.clone(), to_name.to_vec());
        MetaOp::Rename { parent, name, to_parent: parent, to_name, mode: RenameMode::NoReplace, keep: false }
    };
    let plain = [
        (READ, MetaOp::Lookup { parent, name: name.clone() }),
        (READ, MetaOp::Getattr { ino }),
        (READ, MetaOp::Info { ino }),
        (READ, MetaOp::ReadBody { ino }),
        (READ, MetaOp::Listxattr { ino }),
        (READ, MetaOp::Getxattr { ino, name: MARKS_XATTR.into() }),
        (READ, MetaOp::Attachment { ino }),
        (READ, MetaOp::Lockers { inos: vec![ino] }),
        (READ, MetaOp::Snapshots(Box::new(Query::List { ino }))),
        (READ, MetaOp::Snapshots(Box::new(Query::Map { snapshot: SnapshotId::current(ino), first: 0 }))),
        (READ, lock(LockKind::Read)),
        ("write snapshot manage", lock(LockKind::Write)),
        ("write manage", set(OPENER_XATTR, "x")),
        ("write manage", attach(attachment::Change::Resume { token: attachment::Token(1, 1) })),
        ("snapshot", change(Change::Take(vec![take]))),
        ("snapshot", change(Change::Delete(absent))),
        ("manage", change(Change::SetBase { ino, base: absent })),
        ("manage", attach(attachment::Change::Detach { force: true, exited: None })),
        ("manage", set("user.note", "x")),
        ("manage", MetaOp::Setattr { ino, set: SetAttr { size: Some(1 << 20), ..SetAttr::default() } }),
        ("manage", MetaOp::Unlink { parent, name: to_name.clone(), keep: false }),
        ("manage", rename(&to_name, &name)),
        ("", rename(&name, b"outside")),
        ("", set(MARKS_XATTR, "clone=1:1")),
        ("", MetaOp::Setattr { ino, set: SetAttr { mode: Some(0o4777), ..SetAttr::default() } }),
        ("", MetaOp::Link { ino, parent, name: b"own-link".into() }),
        ("", MetaOp::Link { ino, parent: ROOT, name: b"own-link".into() }),
        ("", MetaOp::Symlink { parent, name: to_name, new: new.clone(), target: name.clone() }),
        ("", MetaOp::Create { parent, name, new, body: None, layout: None, exclusive: false }),
        ("", MetaOp::Readdir { ino: ROOT, after: vec![], limit: 10 }),
        ("", MetaOp::Lookup { parent: ROOT, name: b"home".into() }),
    ];
    let leases = [(READ, LeaseKind::Read), ("write manage", LeaseKind::Write)];
    let plain = plain.into_iter().map(|(rights, op)| (rights, op, LeaseKind::None));
    plain.chain(leases.map(|(rights, kind)| (rights, MetaOp::Open { ino }, kind))).collect()
}

pub(super) fn leader_address(cluster: &Cluster) -> SocketAddr {
    client_address((cluster.0.address(0), 2510).into())
}

#[test]
fn the_leader_allows_each_operation_only_with_its_right_and_in_the_scope() {
    let cluster = Cluster::start("scope-leader");
    let rights = ["read", "write", "snapshot", "manage", "monitor"];
    cluster.run("volume create other --size 1M");
    let mut admin = Session::open(leader_address(&cluster), &cluster.key("first"), vec![]);
    let parent = admin.lookup(ROOT, ".volumes");
    let other = admin.lookup(parent, "other");
    for right in rights {
        let name = format!("own-{right}");
        cluster.run(&format!("volume create {name} --size 1M"));
        let (own, key) = (admin.lookup(parent, &name), cluster.scoped_key(right));
        let mut session = Session::open(leader_address(&cluster), &key, vec![]);
        for (_, op, want) in operations(parent, other, "other") {
            assert_eq!(session.run(op.clone(), want), Err(MetaError::OutOfScope), "{right}: {op:?}");
        }
        for (allowed, op, want) in operations(parent, own, &name) {
            let is_allowed = session.run(op.clone(), want) != Err(MetaError::OutOfScope);
            assert_eq!(is_allowed, allowed.split(' ').any(|allowed| allowed == right), "{right}: {op:?}");
        }
        let listing = session.run(MetaOp::Readdir { ino: parent, after: vec![], limit: 99 }, LeaseKind::None).unwrap();
        assert!(listing.inodes().all(|attr| attr.ino != other), "{right}");
        assert_eq!(listing.inodes().any(|attr| attr.ino == own), right != "monitor");
        let list = StatusRequest::List { after: vec![], last: None, may_repeat: false };
        let reply =
            session.leader.call(&[list.into()], |reply| if let Msg::Volume(m) = reply { Some(*m) } else { None });
        let Some(VolumeMsg::StatusReply(StatusReply::Volumes { volumes, .. })) = reply else { panic!("{right}") };
        let is_listed = |ino| volumes.iter().any(|volume| volume.ino == ino);
        assert_eq!([own, other].map(is_listed), [right != "monitor", false], "{right}");
        let chunks =
            session.leader.call(&[VolumeMsg::ListChunks { ino: other, first: 0 }.into()], |reply| match reply {
                Msg::Volume(reply) => Some(*reply),
                _ => None,
            });
        assert!(chunks.is_none_or(|reply| reply == VolumeMsg::Chunks { chunks: vec![], next: None }), "{right}");
    }
}

/// Returns why a chunk server refuses a request.
pub(super) fn refusal(server: &mut Peer, request: Msg) -> Option<Refusal> {
    let reply = server.call(&[request], |reply| match reply {
        Msg::Read(data) => Some(data.ans.refusal),
        Msg::Data(DataCtl::Ack(ans) | DataCtl::State { ans, .. } | DataCtl::Allocated { ans, .. }) => Some(ans.refusal),
        Msg::Data(DataCtl::FlushAck { answers, .. }) => Some(answers[0].refusal),
        Msg::Version(reply) => {
            Some(if let VersionMsg::Refused { refusal, .. } = *reply { Some(refusal) } else { None })
        }
        _ => None,
    });
    reply.unwrap()
}

pub(super) fn requests(req: ReplicaRequest) -> [Msg; 6] {
    let (id, offset, length) = (1, 0, BLOCK);
    let all = [
        DataCtl::ChunkState(req),
        DataCtl::Read { req, id, offset, length },
        DataCtl::Allocation { req, id, offset, length },
        DataCtl::ReadLease(req),
        DataCtl::Stable(req),
        DataCtl::Flush { reqs: vec![req], id },
    ];
    all.map(Msg::Data)
}

fn read_snapshot(chunk: ChunkId, replica: ReplicaId, snapshot: u32) -> Msg {
    VersionMsg::Query { chunk, replica, id: 1, query: versions::Query::Blocks { snapshot, blocks: vec![0] } }.into()
}

#[test]
fn a_chunk_server_serves_only_the_chunks_and_snapshots_in_the_scope() {
    let cluster = Cluster::start("scope-chunks");
    std::fs::write(cluster.0.path("image"), vec![7; 1 << 20]).unwrap();
    for command in
        ["import -q own image", "import -q other image", "snapshot own@s", "snapshot other@a", "snapshot other@b"]
    {
        cluster.run(&format!("volume {command}"));
    }
    cluster.run("volume clone other@a own-clone");
    let mut admin = Session::open(leader_address(&cluster), &cluster.key("first"), vec![]);
    let parent = admin.lookup(ROOT, ".volumes");
    let [own, other] = ["own", "other"].map(|name| admin.lookup(parent, name));
    let request_of = |grant: &Grant| {
        let chunk = &grant.chunks[0];
        let (replica, last) = (chunk.view.members[0].replica(), chunk.last.unwrap());
        let (session, epoch, ver) = (grant.session, grant.epoch, chunk.view.ver);
        ReplicaRequest {
            chunk: chunk.chunk,
            replica,
            member: true,
            session,
            epoch,
            ver,
            stable: last,
            ..Default::default()
        }
    };
    let theirs = request_of(&admin.lease(other, LeaseKind::Read));

    // The session also claims the other volume's lease, as it would after a change of the leader.
    let (key, claim) =
        (cluster.scoped_key("write"), HeldLease { ino: other, kind: LeaseKind::Write, epoch: LeaseEpoch(1) });
    let mut session = Session::open(leader_address(&cluster), &key, vec![claim]);
    let ours = request_of(&session.lease(own, LeaseKind::Write));
    let address = cluster.json("status")["report"]["cs"][0]["addr"].as_str().unwrap().parse().unwrap();
    let mut server = Peer::connect(address, &key, session.leader.me);
    let write = |req: ReplicaRequest, change: fn(&mut WriteHeader)| {
        let ReplicaRequest { chunk, replica, session, epoch, ver, stable, .. } = req;
        let (kind, flags, seq) = (WriteKind::Zero, wire::flags::MEMBER, Seq(stable.0 + 1));
        let mut header =
            WriteHeader { kind, flags, chunk, replica, session, epoch, ver, stable, seq, ..Default::default() };
        (header.file, header.length, header.snapshot) = (own, BLOCK, 1);
        change(&mut header);
        Msg::Write(WriteMsg { header, crcs: vec![], payload: Default::default() })
    };

    for request in requests(ours) {
        assert_eq!(refusal(&mut server, request.clone()), None, "{request:?}");
    }
    let forged = [
        theirs,
        ReplicaRequest { session: ours.session, epoch: ours.epoch, ..theirs },
        ReplicaRequest { session: ours.session, epoch: claim.epoch, ..theirs },
        ReplicaRequest { chunk: ChunkId(1 << 40), stable: Seq(0), ..ours },
        ReplicaRequest { session: theirs.session, ..ours },
        ReplicaRequest { epoch: LeaseEpoch(ours.epoch.0 + 1), ..ours },
        ReplicaRequest { ver: ViewVer(ours.ver.0 + 1), ..ours },
    ];
    let changes: [fn(&mut WriteHeader); 4] =
        [|h| h.snapshot = 0, |h| h.snapshot = 2, |h| h.file.0 += 1, |h| h.file_end = 1 << 30];
    let writes = forged.map(|req| write(req, |_| {})).into_iter().chain(changes.map(|change| write(ours, change)));
    let snapshots = [2, SnapshotId::CURRENT].map(|snapshot| read_snapshot(theirs.chunk, theirs.replica, snapshot));
    for request in forged.into_iter().flat_map(requests).chain(writes).chain(snapshots) {
        assert_eq!(refusal(&mut server, request.clone()), Some(Refusal::Fenced), "{request:?}");
    }
    assert_eq!(refusal(&mut server, read_snapshot(theirs.chunk, theirs.replica, 1)), None, "the base of its clone");
    assert_eq!(refusal(&mut server, write(ours, |_| {})), None);

    // Nobody was fenced.
    let mut owner = Peer::connect(address, &cluster.key("first"), admin.leader.me);
    assert_eq!(requests(theirs).map(|request| refusal(&mut owner, request)), [None; 6]);
    cluster.run("key revoke write");
    assert!(server.is_closed_by_server() && session.leader.is_closed_by_server());
}

#[test]
fn a_client_only_key_neither_reads_nor_writes_the_web_tokens() {
    let cluster = Cluster::start("web-token-keys");
    cluster.run("web token create alice");
    let address = leader_address(&cluster);
    let session = |role: &str| {
        let token = cluster.token(&format!("--role {role}"));
        Session::open(address, &connect::access::redeem(&token, role, trust::key::NewKey::generate()).unwrap(), vec![])
    };
    let (mut storage, mut client) = (session("storage"), session("client"));
    let hosts = storage.lookup(ROOT, ".hosts");
    let (ino, name) = (storage.lookup(hosts, ".web-tokens"), Vec::from("system.pstorage.web-tokens"));
    let get = MetaOp::Getxattr { ino, name: name.clone() };
    let Ok(MetaOutcome::Body(value)) = storage.run(get.clone(), LeaseKind::None) else { panic!("there is no list") };
    assert_eq!(client.run(get, LeaseKind::None), Err(MetaError::NoAttr));
    let set = MetaOp::Setxattr { ino, name, value, mode: XattrMode::Either };
    assert_eq!(client.run(set, LeaseKind::None), Err(MetaError::ClientOnlyKey));
}

#[test]
fn a_client_only_key_neither_reads_nor_writes_a_backup_target() {
    let cluster = Cluster::start("backup-target-keys");
    let address = leader_address(&cluster);
    let session = |role: &str| {
        let token = cluster.token(&format!("--role {role}"));
        Session::open(address, &connect::access::redeem(&token, role, trust::key::NewKey::generate()).unwrap(), vec![])
    };
    let (mut storage, mut client) = (session("storage"), session("client"));
    let new = NewInode { mode: 0o700, uid: 0, gid: 0, mtime: None, exact: true };
    for (directory, attribute) in [(BACKUP_TARGETS_DIRECTORY, BACKUP_TARGET_XATTR), (PEERS_DIRECTORY, PEER_XATTR)] {
        storage.run(MetaOp::Mkdir { parent: ROOT, name: directory.into(), new: new.clone() }, LeaseKind::None).unwrap();
        let (ino, name) = (storage.lookup(ROOT, directory), Vec::from(attribute));
        let set = MetaOp::Setxattr { ino, name: name.clone(), value: "secret".into(), mode: XattrMode::Either };
        let get = MetaOp::Getxattr { ino, name };
        storage.run(set.clone(), LeaseKind::None).unwrap();
        assert_eq!(storage.run(get.clone(), LeaseKind::None), Ok(MetaOutcome::Body("secret".into())));
        assert_eq!(client.run(get, LeaseKind::None), Err(MetaError::ClientOnlyKey));
        assert_eq!(client.run(set, LeaseKind::None), Err(MetaError::ClientOnlyKey));
    }
}
