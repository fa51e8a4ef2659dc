//! Golden snapshots of format version 1, which every later version must read, and the commands that produce them.

use crate::world::{World, create, new, unlink};
use data_encoding::HEXLOWER;
use meta_state::{AdminState, Command, Outcome, State, ViewChange};
use std::path::Path;
use types::{ChunkId, LeaseEpoch, Seq, Term, ViewVer};
use wire::locks::{Lock, LockFamily, LockKind, LockOwner, TO_END};
use wire::names::{MetaOp, MetaOutcome};

/// Builds a state with at least one row in every original table.
fn build() -> World {
    let mut w = World::new();
    let root = meta_state::ROOT;
    w.op(MetaOp::Mkdir { parent: root, name: b"dir".to_vec(), new: new() }).unwrap();
    w.op(MetaOp::Symlink { parent: root, name: b"link".to_vec(), new: new(), target: b"dir/x".to_vec() }).unwrap();
    w.file("small", Some(b"hello, world"));
    let f = w.file("big", None);
    let g = w.file("gone", None);
    let place = |n: &[usize]| n.iter().map(|i| w.cs[*i]).collect::<Vec<_>>();
    let (a, b) = (place(&[0, 1, 2]), place(&[3, 4]));
    let joiner = w.cs[3];
    w.apply(Command::AllocChunks { ino: f, chunks: vec![(0, a.clone()), (5, b)] });
    w.apply(Command::AllocChunks { ino: g, chunks: vec![(0, a)] });
    w.apply(Command::ChangeView { chunk: ChunkId(1), ver: ViewVer(1), change: ViewChange::JoinBegin(joiner) });
    w.apply(Command::MintReplicaIds { chunk: ChunkId(2), count: 2 });
    w.apply(Command::Loss {
        chunk: ChunkId(2),
        epoch: LeaseEpoch::new(Term(2), 12),
        written: LeaseEpoch::new(Term(2), 9),
        last: Seq(77),
        time: 5,
    });
    w.op(unlink("gone")).unwrap();
    let other = w.open(9);
    let id = w.id();
    w.apply(Command::Op { id, time: 1, op: create("kept", None), place: None, openers: vec![] });
    let id = w.id();
    let MetaOp::Unlink { parent, name, .. } = unlink("kept") else { panic!() };
    let op = MetaOp::Unlink { parent, name, keep: true };
    w.apply(Command::Op { id, time: 2, op, place: None, openers: vec![] });
    let (name, value) = (b"user.x".to_vec(), b"y".to_vec());
    w.op(MetaOp::Setxattr { ino: f, name, value, mode: wire::names::XattrMode::Either }).unwrap();
    w.op(MetaOp::Truncate { ino: f, size: (5 << 20) + 100, epoch: LeaseEpoch(1), end: 6 << 20, zeroed: false })
        .unwrap();
    w.apply(Command::BlockSession { session: other, epoch: LeaseEpoch::new(Term(2), 1), time: 9 });
    w.apply(Command::SetSetting { key: "redundancy".into(), value: "3:2".into() });
    w.apply(Command::Event { time: 10, text: "something happened".into() });
    w
}

/// Loads the named golden snapshot and asserts that `w` produces exactly the same bytes.
pub fn load_golden(name: &str, w: &World) -> State {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    let bytes = w.state.snapshot();
    if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, &bytes).unwrap();
    }
    let golden = std::fs::read(&path).expect("failed to read the golden snapshot");
    let s = State::load(&golden).expect("version 1 must remain readable");
    s.check().unwrap();
    assert_eq!(s.hash(), w.state.hash());
    assert!(bytes == golden, "the snapshot format changed, which requires a new version");
    s
}

#[test]
fn version_1_format_is_stable() {
    let w = build();
    let s = load_golden("snapshot-v1.bin", &w);
    assert_eq!(s.events(1)[0].text, "something happened");
    assert_eq!(s.counts(), w.state.counts());
}

/// Locks were added after the first golden snapshot, so they have their own.
#[test]
fn lock_format_is_stable() {
    let mut w = build();
    let (ino, session) = (w.file("locked", None), w.session);
    let lock = |key, kind, start, end| Lock { owner: LockOwner { session, key }, kind, start, end, pid: 70 };
    let whole = lock(2, LockKind::Read, 0, TO_END);
    let asks = [
        (LockFamily::Bytes, lock(1, LockKind::Write, 3, 300), None),
        (LockFamily::Bytes, lock(1, LockKind::Read, 500, TO_END), None),
        (LockFamily::Bytes, lock(2, LockKind::Write, 0, 4), Some(1 << 40)),
        (LockFamily::Whole, whole, None),
    ];
    for (family, lock, wait) in asks {
        w.op(MetaOp::Lock { ino, family, lock, wait }).unwrap();
    }
    let s = load_golden("snapshot-v1-locks.bin", &w);
    assert_eq!((s.locks().held().count(), s.locks().waits().count()), (3, 1));
    assert!(s.locks() == w.state.locks() && s.snapshot() == w.state.snapshot());
}

/// Released and dropped chunk servers have their own golden snapshot.
#[test]
fn admin_state_format_is_stable() {
    let mut w = build();
    let leaves = w.cs[3];
    let Ok(MetaOutcome::Cs(gone, _)) = w.op(MetaOp::NewCs { nonce: 777 }) else {
        panic!("failed to allocate a server id")
    };
    for cs in [leaves, gone] {
        w.op(MetaOp::ReleaseCs { cs, force: true }).unwrap();
        w.apply(Command::DropCs { cs, time: 50 });
    }
    let s = load_golden("snapshot-v1-duties.bin", &w);
    assert_eq!(
        [leaves, gone, w.cs[0]].map(|cs| s.admin_state(cs)),
        [AdminState::Releasing, AdminState::Dropped, AdminState::Serving]
    );
    assert!(s.replicas_on(leaves) > 0, "a server that still has replicas is not dropped");
}

/// The password and revoked hosts have their own golden snapshot.
#[test]
fn trust_format_is_stable() {
    let mut w = build();
    let secret = |n: u8| wire::trust::Secret(vec![n; 5]);
    w.apply(Command::InitTrust { authority: secret(1), password: secret(2) });
    w.op(MetaOp::Revoke { host: "lost.example".into() }).unwrap();
    w.op(MetaOp::ChangePassword { authority: secret(3), password: secret(4) }).unwrap();
    let s = load_golden("snapshot-v1-trust.bin", &w);
    assert_eq!(s.trust().map(|t| (t.version, t.authority)), Some((3, secret(3))));
    assert_eq!(s.revoked().collect::<Vec<_>>(), [("lost.example".to_string(), 2)]);
    assert_eq!(s.previous_trust().map(|b| (b.since, b.authority)), Some((1, Some(secret(1)))));
}

/// This snapshot predates the row for the previous authority, so its password change counts as finished.
#[test]
fn password_can_be_changed_in_a_snapshot_without_previous_trust() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/snapshot-v1-trust-alone.bin");
    let mut s = State::load(&std::fs::read(&path).unwrap()).expect("version 1 must remain readable");
    assert!(s.previous_trust().is_none());
    let session = s.sessions().find(|(_, x)| x.block.is_none()).unwrap().0;
    let secret = |n: u8| wire::trust::Secret(vec![n; 5]);
    let op = MetaOp::ChangePassword { authority: secret(7), password: secret(8) };
    let id = types::OpId { session, slot: 63, seq: 1 };
    let index = s.position().index + 1;
    s.apply(index, &Command::Op { id, time: 20, op, place: None, openers: vec![] });
    assert_eq!(s.previous_trust().and_then(|b| b.authority), Some(secret(3)));
    s.check().unwrap();
}

/// These snapshots predate the metadata server table. Adding a server must create the rows of the initial servers.
#[test]
fn initial_members_without_rows_are_restored() {
    for name in ["snapshot-v1-founders.bin", "snapshot-v1-founders-locks.bin"] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
        let mut s = State::load(&std::fs::read(&path).unwrap()).expect("version 1 must remain readable");
        s.check().unwrap();
        assert_eq!(s.members().count(), 0);
        let first = s.cluster().unwrap().mds;
        let session = s.sessions().find(|(_, x)| x.block.is_none()).unwrap().0;
        let op = MetaOp::NewMds { nonce: 5, addr: "127.0.0.9:1".into() };
        let id = types::OpId { session, slot: 63, seq: 1 };
        let index = s.position().index + 1;
        let outcome = s.apply(index, &Command::Op { id, time: 20, op, place: None, openers: vec![] });
        let Outcome::Op { result: Ok(MetaOutcome::Mds { id, .. }), .. } = outcome else { panic!("{outcome:?}") };
        assert!(first.iter().all(|(m, _)| *m < id), "ids are never reused");
        assert_eq!(s.members().count(), first.len() + 1);
        s.check().unwrap();
    }
}

/// Events written during `apply` are plain sentences, so their kind must be recognizable from the text.
#[test]
fn events_written_by_apply_have_kinds() {
    for name in ["snapshot-v1-duties.bin", "snapshot-v1-trust.bin"] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
        let s = State::load(&std::fs::read(&path).unwrap()).unwrap();
        let other = |e: &meta_state::Event| wire::events::parse_line(&e.text).kind == wire::events::Kind::Other;
        let all = s.events(100);
        let unknown: Vec<&str> = all.iter().filter(|e| other(e)).map(|e| e.text.as_str()).collect();
        assert_eq!(unknown, ["something happened"], "out of {} events", all.len());
    }
}

#[test]
fn the_golden_snapshot_covers_every_table() {
    use meta_state::Kv;
    let w = build();
    let mut tables: Vec<u8> = w.state.kv().range(&[], None).map(|(k, _)| k[0]).collect();
    tables.dedup();
    assert_eq!(tables, [0, 1, 2, 3, 4, 5, 6, 7, 8, 11, 12, 14, 15, 16, 17, 19]);
}

/// Commands remain in logs across upgrades, so their encoding must not change.
#[test]
fn command_encoding_is_stable() {
    let hex = |c: Command| HEXLOWER.encode(&c.encode());
    assert_eq!(hex(Command::Event { time: -1, text: "ab".into() }), "010f01026162");
    assert_eq!(hex(Command::RetireSessions { sessions: vec![types::SessionId(5)] }), "011d0105");
    assert_eq!(
        hex(Command::WitnessFence { session: types::SessionId(5), servers: vec![types::CsId(7)] }),
        "011e050107"
    );
    assert_eq!(hex(Command::LowWater { session: types::SessionId(300) }), "0112ac02");
    assert_eq!(
        hex(Command::Batch(vec![
            Command::FeatureLevel { level: 2 },
            Command::SettleSession { session: types::SessionId(1) }
        ])),
        "01130202110202050".to_owned() + "1"
    );
    assert_eq!(hex(Command::Reap { steps: 300 }), "010cac02");
}

/// A state that has every table and row of feature level 2, and is built with each of its commands.
#[test]
fn level_2_format_is_stable() {
    use meta_state::{Kv, RebuiltView, RestoreRequest, SalvageStep, messages};
    use wire::admin::FileProblem;
    let (mut w, mds, time) = (build(), types::MdsId(1), 1_800_000_000_000_000_000);
    w.apply(Command::FeatureLevel { level: 2 });
    w.state.begin_restore(&RestoreRequest { mds, addr: "127.0.0.1:1", term: Term(2), time });
    let (chunk, record) = (ChunkId(1), w.state.chunk(ChunkId(1)).unwrap());
    let (members, obsolete) = record.view.members.split_at(2);
    let view = RebuiltView { members: members.into(), obsolete: obsolete.into(), highest_ver: ViewVer(3) };
    let steps = [
        SalvageStep::Adopt { cs: types::CsId(1040) },
        SalvageStep::RebuildView { chunk, view },
        SalvageStep::SetLost { chunk, is_lost: true },
        SalvageStep::Unmap { chunk: ChunkId(3) },
        SalvageStep::Report { ino: record.ino, problem: FileProblem::Lost },
        SalvageStep::RaiseTruncateGen { ino: record.ino, truncate_gen: 7 },
        SalvageStep::FinishRestore { last_chunk: ChunkId(1 << 45), last_inode: types::InodeId(9) },
    ];
    let mut commands = steps.map(|step| Command::Salvage { step, time }).to_vec();
    commands.extend([
        Command::SkipChunkIds { next: ChunkId(1 << 46) },
        Command::SetMdsAddress { mds, addr: "127.0.0.2:1".into(), time },
        Command::RecordEvent { time, record: messages::level_raised(2).about(mds) },
    ]);
    let batch = Command::Batch(commands);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/commands-level-2.bin");
    if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, batch.encode()).unwrap();
    }
    assert!(std::fs::read(&path).unwrap() == batch.encode(), "the encoding of a command changed");
    w.apply(batch);
    let s = load_golden("snapshot-level-2.bin", &w);
    assert!([22, 23, 24].iter().all(|table| s.kv().range(&[*table], Some(&[table + 1])).next().is_some()));
    assert!(s.restore().is_some_and(|restore| restore.is_finished && restore.first_new_chunk.0 > 1 << 45));
    assert!(s.lost_chunks().contains(&chunk) && s.inode(record.ino).is_some_and(|i| i.attr.truncate_gen == 7));
}

/// A state that has every table of feature level 5, and is built with each of its operations.
#[test]
fn level_5_format_is_stable() {
    use meta_state::{Kv, ROOT};
    use wire::details::{AclKind, InodeFlags};
    use wire::names::{FileKind, RenameMode};
    let mut w = build();
    w.apply(Command::FeatureLevel { level: 5 });
    let node = |parent, name: &str, kind| MetaOp::MakeNode {
        parent,
        name: name.into(),
        new: new(),
        umask: 0o27,
        kind,
        rdev: 0,
    };
    let mut make = |op| w.op(op).unwrap().inodes().next().unwrap().ino;
    let (top, removed) = (make(node(ROOT, "top", FileKind::Dir)), make(node(ROOT, "removed", FileKind::Dir)));
    let ino = make(node(ROOT, "file", FileKind::File));
    let entries = [1, 2, 4, 0x10, 0x20].into_iter().flat_map(|tag| [tag, 0, 6, 0, 9, 0, 0, 0]);
    let value = [2, 0, 0, 0].into_iter().chain(entries).collect();
    let end = wire::meta::FileEnd { ino, epoch: LeaseEpoch(1), size: 70, mtime: 900, truncate_gen: 0, zeroed: false };
    let mode = RenameMode::Whiteout { replace: true, uid: 5, gid: 6 };
    let ops = [
        MetaOp::SetQuota { ino: top, bytes: Some(1 << 40), files: Some(300) },
        MetaOp::SetAcl { ino: top, kind: AclKind::Default, value, clear_set_gid: false },
        node(top, "heir", FileKind::Dir),
        MetaOp::MakeTmpfile { parent: removed, new: new(), umask: 0o77 },
        MetaOp::Rmdir { parent: ROOT, name: "removed".into() },
        MetaOp::ReportSizes { ino, ends: vec![end] },
        MetaOp::Rename { parent: ROOT, name: "file".into(), to_parent: top, to_name: "f".into(), mode, keep: false },
        MetaOp::SetFlags { ino, flags: InodeFlags { immutable: false, append_only: true } },
    ];
    for op in ops {
        w.op(op).unwrap();
    }
    let s = load_golden("snapshot-level-5.bin", &w);
    assert!([34, 35, 36].iter().all(|table| s.kv().range(&[*table], Some(&[table + 1])).next().is_some()));
    assert_eq!(s.quotas(ino)[0].used, wire::details::Usage { bytes: 70, files: 2 });
}

/// A state that has both tables of feature level 6, and is built with each kind of change in a batch.
#[test]
fn level_6_format_is_stable() {
    use meta_state::{BatchOutcome, Kv, ROOT};
    use wire::directories::{Batch, InodeUpdate, NameChange, NewContent};
    use wire::names::{FileKind, MetaError};
    let mut w = build();
    w.apply(Command::FeatureLevel { level: 6 });
    let open = Command::OpenSession { incarnation: types::Incarnation(606), may_cache: true, time: 5 };
    let Outcome::Session(Ok(session)) = w.apply(open) else { panic!("no session") };
    let send = |w: &mut World, batch| match w.apply(Command::DirectoryBatch { session, batch, places: vec![] }) {
        Outcome::Directories { outcome, .. } => outcome,
        other => panic!("{other:?}"),
    };
    let first = Batch { number: 1, acquire: vec![ROOT], reserves_inodes: true, ..Batch::default() };
    assert_eq!([send(&mut w, first.clone()), send(&mut w, first)], [BatchOutcome::Applied, BatchOutcome::Repeated]);
    let start = w.state.directory_leases().holder(session).inodes.0;
    let ino = |n: u64| types::InodeId(start.0 + n);
    let create = |n, name: &str, kind| NameChange::Create {
        parent: ROOT,
        name: name.into(),
        ino: ino(n),
        kind,
        new: new(),
        rdev: 0,
        target: vec![],
    };
    let names = [
        create(0, "leased", FileKind::Dir),
        create(1, "tmp", FileKind::File),
        create(2, "brief", FileKind::Dir),
        create(3, "pipe", FileKind::Fifo),
        NameChange::Rename { parent: ROOT, name: "tmp".into(), to_parent: ino(0), to_name: "file".into(), keep: false },
        NameChange::Rmdir { parent: ROOT, name: "brief".into() },
        NameChange::Unlink { parent: ROOT, name: "pipe".into(), keep: true },
    ];
    let content = Some(NewContent::Inline(b"text".to_vec()));
    let updates = vec![InodeUpdate { ino: ino(1), mode: 0o640, uid: 3, gid: 4, atime: 5, mtime: 6, ctime: 7, content }];
    let second =
        Batch { number: 2, names: (1..).zip(names).collect(), updates, release: vec![ROOT], ..Batch::default() };
    assert_eq!(send(&mut w, second), BatchOutcome::Applied);
    let s = load_golden("snapshot-level-6.bin", &w);
    assert!([37, 38].iter().all(|table| s.kv().range(&[*table], Some(&[table + 1])).next().is_some()));
    assert_eq!(s.directory_leases().held_by(session).collect::<Vec<_>>(), [ino(0)]);
    assert!(s.inode(ino(1)).is_some_and(|file| (file.attr.size, file.attr.mode, file.inline) == (4, 0o640, true)));

    // Another session's change waits for the lease, and a change outside the leases ends them all.
    let unlink = MetaOp::Unlink { parent: ino(0), name: "file".into(), keep: false };
    assert_eq!(w.state.conflicting_leases(types::SessionId(session.0 + 1), &unlink), [ino(0); 2]);
    let outside = Batch { number: 3, names: vec![(9, create(4, "late", FileKind::File))], ..Batch::default() };
    assert_eq!(send(&mut w, outside.clone()), BatchOutcome::Failed(MetaError::NotHeld));
    assert_eq!(send(&mut w, outside), BatchOutcome::Revoked);
    assert!(w.state.directory_leases().is_empty());
}

/// A state with an attachment that has every part, and the encoding of each change.
#[test]
fn level_9_format_is_stable() {
    use wire::volume::attachment::{AccessMode, Change, FencedWriter, Token, WriterId};
    let mut w = build();
    w.apply(Command::FeatureLevel { level: 9 });
    let ino = w.file("volume", None);
    let claim = |owner: &str, id, number| {
        let (host, token) = ("host".into(), Token(7, number));
        Change::Claim { owner: owner.into(), id, host, token, replaces: None }
    };
    let changes = [
        Change::Fence(FencedWriter {
            owner: "a".into(),
            id: WriterId::Device { boot: 1, number: 2 },
            has_migrated: false,
        }),
        Change::SetMode(AccessMode::Exclusive),
        claim("a", WriterId::Unknown, 1),
        Change::Detach { force: true, exited: Some(Token(7, 9)) },
        claim("b", WriterId::Address("192.0.2.1".into()), 2),
        Change::BeginMigration { target: "c".into() },
        Change::AbortMigration,
        Change::BeginMigration { target: "c".into() },
        Change::FinishMigration,
        Change::Attach { owner: "d".into(), force: true },
        claim("d", WriterId::Process { boot: 1, namespace: 2, pid: 3, start: 4, connection: 5 }, 3),
        Change::Release { token: Token(7, 3), is_final: false },
        Change::Resume { token: Token(7, 3) },
        Change::BeginMigration { target: "e".into() },
        claim("e", WriterId::Target("store".into()), 4),
        Change::Readmit { owner: "c".into() },
    ];
    let mut encoded = Command::EndFencing { ino, session: types::SessionId(3) }.encode();
    for change in changes {
        let op = MetaOp::ChangeAttachment { ino, volume: "volume".into(), change: Box::new(change) };
        let command = Command::Op { id: w.id(), time: 9, op, place: None, openers: vec![] };
        encoded.extend(command.encode());
        w.apply(command);
    }
    let (parent, name) = (types::InodeId(1), b"volume".to_vec());
    let op = MetaOp::Rename {
        parent,
        name,
        to_parent: parent,
        to_name: b"new".to_vec(),
        mode: wire::names::RenameMode::Replace,
        keep: false,
    };
    let id = w.id();
    w.apply(Command::Op { id, time: 9, op, place: None, openers: vec![] });
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/commands-level-9.bin");
    if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, &encoded).unwrap();
    }
    assert!(std::fs::read(&path).unwrap() == encoded, "the encoding of a command changed");
    let s = load_golden("snapshot-level-9.bin", &w);
    let row = s.attachments().get(ino).unwrap();
    assert!(row.is_explicit && row.writers().count() == 2 && row.fenced.len() == 3, "{row:?}");
}

/// A state with a removed template, its clone and a schedule, and the encoding of each change.
#[test]
fn level_10_format_is_stable() {
    use crate::file_snapshots::{file, new};
    use wire::file_snapshots::{Change, FullPolicy, NewSnapshot, SnapshotId};
    let mut w = build();
    w.apply(Command::FeatureLevel { level: 10 });
    let (template, ino, small) = (file(&mut w, "template"), file(&mut w, "clone"), w.file("inline", Some(b"text")));
    let scheduled = NewSnapshot { created: Some(120), schedule: Some(60), ..new(ino, "second") };
    let changes = [
        Change::Take(vec![new(template, "first"), new(small, "first")]),
        Change::SetBase { ino, base: SnapshotId { ino: template, id: 1 } },
        Change::SetSchedule { ino, interval: 60, keep: Some(3) },
        Change::Take(vec![scheduled]),
        Change::SetPriority(SnapshotId { ino, id: 1 }, -5),
        Change::Configure { ino, size_limit: Some(Some(1 << 30)), when_full: Some(FullPolicy::DropSnapshot) },
        Change::SetFull { ino, is_full: true },
        Change::Settle { ino },
        Change::Delete(SnapshotId { ino: template, id: 1 }),
        Change::FinishTrim { ino, round: 4 },
        Change::RemoveBase { ino: small },
    ];
    let mut encoded = w.command(MetaOp::ChangeSnapshots(Box::new(Change::Settle { ino }))).encode();
    for change in changes {
        let command = Command::ChangeSnapshots { change, time: 9_000_000_000 };
        encoded.extend(command.encode());
        w.apply(command);
    }
    w.op(crate::world::unlink("template")).unwrap();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/commands-level-10.bin");
    if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, &encoded).unwrap();
    }
    assert!(std::fs::read(&path).unwrap() == encoded, "the encoding of a command changed");
    let s = load_golden("snapshot-level-10.bin", &w);
    assert!(s.file_snapshots().get(template).unwrap().is_removed && s.file_snapshots().terms(ino).is_full);
}

/// A state with tokens and keys of each kind, and the encoding of each change.
#[test]
fn level_11_format_is_stable() {
    use meta_state::AccessChange;
    use wire::access::{KeyKind, NewToken, Rights, Scope, TokenId};
    use wire::trust::Secret;
    let mut w = build();
    w.apply(Command::InitTrust { authority: Secret(vec![1]), password: Secret(vec![2]) });
    w.apply(Command::FeatureLevel { level: 11 });
    let scope = Scope { volumes: vec!["a-*".into()], rights: Rights::SNAPSHOT };
    let create =
        |n, kind| AccessChange::CreateToken(NewToken { public: [n; 32], kind, lifetime: Some(60), uses: Some(1) });
    let redeem =
        |n, name: &str| AccessChange::Redeem { token: TokenId::of(&[n; 32]), name: name.into(), public: [9; 32] };
    let changes = [
        create(1, KeyKind::Server),
        create(2, KeyKind::Client),
        create(3, KeyKind::Scoped(scope.clone())),
        AccessChange::RevokeToken(TokenId::of(&[2; 32])),
        redeem(1, "first"),
        redeem(1, "too-late"),
        redeem(2, "revoked"),
        redeem(3, "scoped"),
        AccessChange::RecordKey { name: "scoped".into(), is_server: true, number: 99 },
        AccessChange::RecordKey { name: "with-password".into(), is_server: false, number: 99 },
    ];
    let mut encoded = Vec::new();
    for change in changes {
        let command = Command::Access { change, time: 9_000_000_000 };
        encoded.extend(command.encode());
        w.apply(command);
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/commands-level-11.bin");
    if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, &encoded).unwrap();
    }
    assert!(std::fs::read(&path).unwrap() == encoded, "the encoding of a command changed");
    let keys = Vec::from_iter(load_golden("snapshot-level-11.bin", &w).keys().map(|key| (key.name, key.kind)));
    let expected = [("first", KeyKind::Server), ("scoped", KeyKind::Scoped(scope)), ("with-password", KeyKind::Client)];
    assert_eq!(keys, expected.map(|(name, kind)| (name.to_owned(), kind)));
}

#[test]
fn a_scope_with_directories_is_stored_only_from_level_16() {
    use wire::access::{KeyKind, NewToken, Rights, Scope};
    use wire::trust::Secret;
    let mut w = build();
    w.apply(Command::InitTrust { authority: Secret(vec![1]), password: Secret(vec![2]) });
    for (level, tokens) in [(15, 0), (16, 1)] {
        let kind = KeyKind::Scoped(Scope { volumes: vec!["/a/b-*".into()], rights: Rights::WRITE });
        let token = NewToken { public: [1; 32], kind, lifetime: None, uses: None };
        w.apply(Command::FeatureLevel { level });
        w.apply(Command::Access { change: meta_state::AccessChange::CreateToken(token), time: 0 });
        assert_eq!(w.state.tokens().count(), tokens);
    }
}

/// A state with a moved shard, a chunk over a stripe and a decoded chunk, and the encoding of each change.
#[test]
fn level_13_format_is_stable() {
    use crate::stripes::{SCHEME, members, new_stripe};
    use meta_state::EncodingChange;
    let mut w = build();
    w.apply(Command::FeatureLevel { level: 13 });
    let (ino, servers) = (crate::file_snapshots::file(&mut w, "cold"), w.cs.clone());
    let set = w.command(MetaOp::SetEncoding { ino, encoding: Some(types::Encoding { scheme: SCHEME, after: 60 }) });
    let mut encoded = set.encode();
    w.apply(set);
    w.apply(Command::AllocChunks { ino, chunks: vec![(0, servers[..3].to_vec()), (1, servers[2..].to_vec())] });
    let mut apply = |w: &mut World, change| {
        let command = Command::Encoding(change);
        encoded.extend(command.encode());
        match w.apply(command) {
            Outcome::Reserved { chunk, base } => (chunk, base),
            Outcome::Done => (ChunkId::NONE, 0),
            other => panic!("{other:?}"),
        }
    };
    let [kept, decoded] = [0, 1].map(|index| {
        let (stripe, _) = apply(&mut w, EncodingChange::ReserveStripe);
        let change = new_stripe(w.state.place(ino, index), stripe, &servers[..3]);
        apply(&mut w, change);
        stripe
    });
    let (_, base) = apply(&mut w, EncodingChange::ReserveReplicaIds { stripe: kept });
    apply(&mut w, EncodingChange::MoveShards { stripe: kept, shards: members(&servers[3..4], base) });
    apply(&mut w, EncodingChange::Discard { chunk: kept, members: members(&servers[4..], base) });
    apply(&mut w, EncodingChange::SkipReplicaIds { stripe: kept });
    w.apply(Command::AllocChunks { ino, chunks: vec![(0, servers[..3].to_vec())] });
    let ((_, base), place) =
        (apply(&mut w, EncodingChange::ReserveReplicaIds { stripe: decoded }), w.state.place(ino, 1));
    apply(&mut w, EncodingChange::Decode { place, members: members(&servers[..3], base), ver: ViewVer(2) });
    let (chunk, view) = (ChunkId(7), types::View { ver: ViewVer(9), members: members(&servers[..2], 0), joiner: None });
    encoded.extend(Command::Encoding(EncodingChange::AdoptOverlay { ino, index: 0, chunk, view }).encode());
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/commands-level-13.bin");
    if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, &encoded).unwrap();
    }
    assert!(std::fs::read(&path).unwrap() == encoded, "the encoding of a command changed");
    let s = load_golden("snapshot-level-13.bin", &w);
    assert!(s.stripe(kept).unwrap().servers().eq([servers[3], servers[1], servers[2]]));
    assert_eq!((s.stripe(decoded), s.count_chunks(ino), s.inodes_with_encoding()), (None, (2, 2), 1));
}

#[test]
fn level_15_format_is_stable() {
    use crate::stripes::{members, new_stripe};
    use meta_state::{EncodingChange, SalvageStep};
    let mut w = build();
    w.apply(Command::FeatureLevel { level: 15 });
    let (ino, servers) = (crate::file_snapshots::file(&mut w, "cold"), w.cs.clone());
    w.apply(Command::AllocChunks { ino, chunks: vec![(0, servers[..3].to_vec())] });
    let Outcome::Reserved { chunk, .. } = w.apply(Command::Encoding(EncodingChange::ReserveStripe)) else { panic!() };
    w.apply(Command::Encoding(new_stripe(w.state.place(ino, 0), chunk, &servers[..3])));
    let (place, members) = (w.state.place(ino, 0), members(&servers[..1], 64));
    let salvage = Command::Encoding(EncodingChange::Salvage { place, members, ver: ViewVer(2) });
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/commands-level-15.bin");
    if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, salvage.encode()).unwrap();
    }
    assert!(std::fs::read(&path).unwrap() == salvage.encode(), "the encoding of a command changed");
    assert!(
        matches!(w.apply(salvage.clone()), Outcome::Refused(_)),
        "zeros must not replace shards that have returned"
    );
    w.apply(Command::Salvage { step: SalvageStep::SetLost { chunk, is_lost: true }, time: 0 });
    assert_eq!(w.apply(salvage), Outcome::Done);
    assert_eq!((w.state.stripe(chunk), w.state.lost_chunks().len(), w.state.reported_file_count()), (None, 0, 1));
}

/// A state with a default limit, a user's own and a group's own.
#[test]
fn the_format_of_owner_quotas_is_stable() {
    use wire::owner_quotas::{Owner, OwnerKind, Subject, UNLIMITED};
    let mut w = build();
    w.apply(Command::FeatureLevel { level: 16 });
    let [user, group] = Owner::both(1000, 70_000).map(Subject::Owner);
    for (subject, bytes) in [(Subject::Default(OwnerKind::User), 1 << 30), (user, UNLIMITED), (group, 5)] {
        w.op(MetaOp::SetOwnerQuota { ino: meta_state::ROOT, subject, bytes: Some(bytes), files: Some(7) }).unwrap();
    }
    assert!(load_golden("snapshot-owner-quotas.bin", &w).is_under_quota(meta_state::ROOT));
}

/// A state with a directory's snapshot that keeps a deleted file.
#[test]
fn the_format_of_directory_snapshots_is_stable() {
    use crate::directory_snapshots::{size_in_snapshot, snapshot_with_deleted_file};
    let (w, top) = snapshot_with_deleted_file();
    assert_eq!(size_in_snapshot(&load_golden("snapshot-directories.bin", &w), top), Ok(5000));
}

/// A state with an NFS share in its grace period.
#[test]
fn the_format_of_shares_is_stable() {
    let mut shared = crate::shares::Shared::new();
    shared.fence(shared.server);
    let s = load_golden("snapshot-shares.bin", &shared.w);
    assert_eq!(crate::shares::status_in(&s).grace, wire::file_shares::Grace::Active);
}

/// A state with a snapshot schedule that keeps by age and has deleted a snapshot.
#[test]
fn the_format_of_retention_is_stable() {
    use crate::file_snapshots::{file, new};
    use wire::file_snapshots::{Change, NewSnapshot};
    let mut w = build();
    w.apply(Command::FeatureLevel { level: 16 });
    let (ino, retention) = (file(&mut w, "volume"), "1,2h,3d,4w,5mo,6y".parse().unwrap());
    let take = |created: u64| {
        Change::Take(vec![NewSnapshot { created: Some(created), schedule: Some(60), ..new(ino, &created.to_string()) }])
    };
    for change in [Change::SetScheduleByAge { ino, interval: 60, retention }, take(60), take(120), take(3600)] {
        w.apply(Command::ChangeSnapshots { change, time: 9_000_000_000 });
    }
    let s = load_golden("snapshot-retention.bin", &w);
    assert_eq!(Vec::from_iter(s.snapshots_of(ino).map(|snapshot| snapshot.created)), [120, 3600]);
}

/// A state with a site that is down, the witnesses of a fence, and the stamp of a restore.
#[test]
fn the_formats_of_sites_and_stamps_are_stable() {
    use meta_state::{DownReason, RestoreRequest, SiteChange};
    use types::{MdsId, NodeId};
    use wire::sites::Location;
    let mut w = build();
    w.apply(Command::FeatureLevel { level: 16 });
    for change in [
        SiteChange::Locate { server: NodeId::Mds(MdsId(1)), location: Some(Location::Witness) },
        SiteChange::Locate { server: NodeId::Cs(w.cs[0]), location: Location::of_room("east") },
        SiteChange::DeclareDown { site: "east".into(), reason: DownReason::Lost },
    ] {
        w.apply(Command::ChangeSite { change, time: 20 });
    }
    let stamp = w.state.stamp();
    w.state.begin_restore(&RestoreRequest { mds: MdsId(1), addr: "127.0.0.1:1", term: Term(2), time: 30 });
    let session = w.open(10);
    w.apply(Command::BlockSession { session, epoch: LeaseEpoch::new(Term(3), 1), time: 40 });
    w.apply(Command::WitnessFence { session, servers: w.cs[..2].to_vec() });
    let s = load_golden("snapshot-sites.bin", &w);
    assert!(s.sites().is_down("east") && s.sites().is_witness(MdsId(1)));
    assert_eq!(s.backup_stamp(), stamp);
    assert_eq!(s.fence_witnesses(session).unwrap().servers(), w.cs[..2]);
}

/// The commands that only the leader proposes. The messages of `wire` pin the operations of clients.
#[test]
fn the_commands_of_level_16_keep_their_encoding() {
    use meta_state::{DownReason, PurgeReason, SiteChange};
    use wire::sites::Location;
    use wire::volume::deleted::DeletedName;
    let mut commands = vec![Command::ExpireGrace { share: "data".into(), period: 3, time: 4 }];
    for reason in [PurgeReason::Expired, PurgeReason::LowSpace] {
        commands.push(Command::PurgeVolume { name: DeletedName { time: 7, volume: "vm".into() }, reason, time: 8 });
    }
    for change in [
        SiteChange::Locate { server: types::NodeId::Cs(types::CsId(1025)), location: Location::of_room("east") },
        SiteChange::DeclareDown { site: "east".into(), reason: DownReason::Lost },
        SiteChange::DeclareDown { site: "east".into(), reason: DownReason::NoReplacement },
        SiteChange::DeclareUp { site: "east".into() },
        SiteChange::MarkCaughtUp { site: "east".into() },
        SiteChange::Forget { site: "east".into() },
    ] {
        commands.push(Command::ChangeSite { change, time: 9 });
    }
    let batch = Command::Batch(commands);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/commands-level-16.bin");
    if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, batch.encode()).unwrap();
    }
    let golden = std::fs::read(&path).unwrap();
    assert!(golden == batch.encode(), "the encoding of a command changed");
    assert_eq!(Command::decode(&golden), Ok(batch));
}

/// A state with the location of a chunk server, and the command that stores it.
#[test]
fn the_formats_of_server_locations_are_stable() {
    let mut w = build();
    let location = ["east", "row1", "rack2"].map(String::from);
    let site = wire::server::Site { location, host_id: "h1".into(), tier: 2 };
    let command = Command::LocateCs { cs: w.cs[0], site: Some(site.clone()) };
    assert_eq!(HEXLOWER.encode(&command.encode()), "012d810801046561737404726f7731057261636b3202683102");
    w.apply(Command::FeatureLevel { level: 16 });
    assert!(matches!(w.apply(command.clone()), Outcome::Refused(_)));
    w.apply(Command::FeatureLevel { level: 17 });
    w.apply(command);
    let invalid = wire::server::Site { tier: types::TIERS, ..site.clone() };
    assert!(matches!(w.apply(Command::LocateCs { cs: w.cs[1], site: Some(invalid) }), Outcome::Refused(_)));
    let state = load_golden("snapshot-level-17.bin", &w);
    assert_eq!(state.server_location(w.cs[0]), Some(site));
    assert_eq!(Vec::from_iter(state.located_servers()), [w.cs[0]]);
}

/// A state with two rounds of witnesses, and the commands of fences that have not reached all chunks.
#[test]
fn the_formats_of_partial_fences_are_stable() {
    use meta_state::coordination::{CoordinationCommand, NodeChange};
    let mut w = build();
    let session = w.session;
    let change = |change| {
        let command = CoordinationCommand::ChangeNode { host: wire::coordination::HostId(1), version: 2, change };
        Command::Coordination { command, time: 3 }
    };
    let add = Command::AddWitnesses { session, servers: w.cs[..2].to_vec() };
    let commands = [add.clone(), change(NodeChange::Release), change(NodeChange::Readmit)];
    assert_eq!(commands.each_ref().map(Command::required_level), [18; 3]);
    assert_eq!(
        commands.map(|command| HEXLOWER.encode(&command.encode())),
        ["012e010281088208", "01210301020706", "01210301020806"]
    );
    w.apply(Command::FeatureLevel { level: 18 });
    w.apply(Command::BlockSession { session, epoch: types::LeaseEpoch(1 << 40), time: 3 });
    w.apply(Command::WitnessFence { session, servers: vec![w.cs[1]] });
    w.apply(add);
    let witnesses = load_golden("snapshot-witness-rounds.bin", &w).fence_witnesses(session).unwrap();
    assert_eq!([0, 1, 2].map(|nth| witnesses.round_of(w.cs[nth])), [Some(1), Some(0), None]);
}

/// A state with records in the audit log, and the command that appends only there.
#[test]
fn the_formats_of_the_audit_log_are_stable() {
    let mut w = build();
    let command = Command::RecordAudit { time: 1, record: meta_state::messages::host_revoked("h") };
    assert_eq!(command.required_level(), 18);
    assert_eq!(
        HEXLOWER.encode(&command.encode()),
        "012f0208686f73742d6f7574000c686f73745f7265766f6b65640104686f73740168"
    );
    w.apply(Command::FeatureLevel { level: 18 });
    w.apply(command);
    w.apply(Command::RecordEvent { time: 2, record: meta_state::messages::snapshot_deleted("v", "s", "h") });
    let page = load_golden("snapshot-audit-log.bin", &w).audit_page(u64::MAX, 10, |_| true);
    assert_eq!(Vec::from_iter(page.events.iter().map(|event| (event.seq, event.time))), [(1, 1), (2, 2)]);
}

/// A state with a preferred site, and the command that stores it.
#[test]
fn the_formats_of_the_preferred_site_are_stable() {
    let mut w = build();
    let prefer = |site: Option<&str>| {
        let change = meta_state::SiteChange::Prefer { site: site.map(Into::into) };
        Command::ChangeSite { change, time: 1 }
    };
    assert_eq!(HEXLOWER.encode(&prefer(Some("east")).encode()), "012b0501046561737402");
    w.apply(Command::FeatureLevel { level: 17 });
    assert!(matches!(w.apply(prefer(Some("east"))), Outcome::Refused(_)));
    w.apply(Command::FeatureLevel { level: 18 });
    for site in [Some("west"), None, Some("east"), Some("east")] {
        w.apply(prefer(site));
    }
    assert!(matches!(w.apply(prefer(Some(""))), Outcome::Refused(_)));
    let state = load_golden("snapshot-preferred-site.bin", &w);
    assert_eq!(state.sites().preferred(), Some("east"));
    let events = state.events(usize::MAX);
    assert_eq!(events.iter().filter(|event| event.text.starts_with("site-preferred")).count(), 3);
}

#[test]
fn every_table_has_a_row_in_a_golden_snapshot() {
    use meta_state::Kv;
    let mut covered = std::collections::BTreeSet::new();
    for file in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")).unwrap() {
        let file = file.unwrap();
        if file.file_name().to_string_lossy().contains("snapshot") {
            let state = State::load(&std::fs::read(file.path()).unwrap()).unwrap();
            covered.extend(state.kv().range(&[], None).map(|(key, _)| key[0]));
        }
    }
    let source = include_str!("../../src/table.rs");
    let numbers = source.lines().filter_map(|line| line.strip_prefix("pub const ")?.split_once(": u8 = "));
    let mut tables = 0;
    for (name, number) in numbers {
        assert!(
            covered.contains(&number.trim_end_matches(';').parse().unwrap()),
            "no golden snapshot has table {name}"
        );
        tables += 1;
    }
    assert_eq!(tables, covered.len(), "`table.rs` does not declare every table");
}
