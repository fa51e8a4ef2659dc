//! The public API of the `client` crate as of releases 0.1 (commit a4571e1) and 0.4 (commit 7e85a855), with the types that it
//! exposes and what an application needs to drive a [`Client`]. This file must keep compiling: add to it, but never rename or
//! remove anything in it. See `docs/reference/compatibility.md`.
#![allow(deprecated)]

use bytes::Bytes;
use client::{
    Client, ClientAnswer, ClientConfig, ClientError, ClientOp, ClientStats, Event, Extent, FileView, LockCall,
    LockWish, REVOKE_MAX,
};
use host::node::{Effects, Input, Node};
use net::{Loop, LoopConfig, LoopError};
use replica::rules::Rules;
use std::error::Error;
use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;
use trust::keeper::Store;
use trust::{Key, KeyError};
use types::{
    ChunkId, ClusterId, CopyId, CsId, Durability, Incarnation, InodeId, Layout, LayoutChange, LayoutKind, LeaseEpoch,
    MdsId, Member, Nanos, NodeId, SessionId, Term, View, ViewVer,
};
use wire::LeaseKind;
use wire::hello::Hello;
use wire::integrity::{ChunkLook, Compared, Integrity};
use wire::jobs::{Job, JobReport};
use wire::load::{Load, Vitals};
use wire::locks::{Family, Lock, LockAnswer, LockKind, LockOwner};
use wire::names::{
    Attr, DirEntry, FileKind, MetaError, MetaOp, MetaOutcome, NewInode, RenameMode, SetAttr, SetTime, XattrMode,
};
use wire::server::Site;
use wire::status::{CleanupReport, ClientReport, ClusterReport, CsReport, CsState, EventReport, LockReport, MdsReport};
use wire::trust::Secret;

/// Requires that a struct has these public fields. It may have more.
macro_rules! fields {
    ($owner:ident { $($field:ident: $type:ty),+ $(,)? }) => {
        $(const _: fn(&$owner) -> &$type = |value| &value.$field;)+
    };
}

/// Requires that an enum has these variants, each with exactly these fields. It may have more variants.
macro_rules! variants {
    ($owner:ident { $($variant:ident $(($($item:ty),+))? $({ $($field:ident: $type:ty),+ })?),+ $(,)? }) => {
        $(variants!(@one $owner $variant $(($($item),+))? $({ $($field: $type),+ })?);)+
    };
    (@one $owner:ident $variant:ident) => {
        const _: fn() -> $owner = || $owner::$variant;
    };
    (@one $owner:ident $variant:ident ($($item:ty),+)) => {
        const _: fn($($item),+) -> $owner = $owner::$variant;
    };
    (@one $owner:ident $variant:ident { $($field:ident: $type:ty),+ }) => {
        const _: fn($($type),+) -> $owner = |$($field),+| $owner::$variant { $($field),+ };
    };
}

/// Requires that each type wraps one public value.
macro_rules! newtypes {
    ($($owner:ident($inner:ty)),+) => {
        $(const _: fn($inner) -> $owner = $owner;)+
    };
}

/// Requires that a type has these methods and constants.
macro_rules! members {
    ($owner:ty { $($member:ident: $type:ty),+ $(,)? }) => {
        $(const _: $type = <$owner>::$member;)+
    };
}

// The `client` crate.
fields!(ClientConfig {
    mds: Vec<MdsId>, incarnation: Incarnation, wall_base: i64, record_max: u32, relay_min: Option<u32>, buffer_max: u64,
    buffer_age: Nanos, may_cache: bool, keeps_pages: bool, shares: bool, steward: bool, waits_for_room: bool,
    about: String, rules: Rules,
});
members!(ClientConfig { new: fn(Vec<MdsId>, Incarnation, i64) -> ClientConfig });
members!(Client {
    in_contact: fn(&Client, Nanos) -> bool, seek_contact: fn(&mut Client), events: fn(&mut Client) -> Vec<Event>,
    new: fn(ClientConfig, Nanos) -> Client, submit: fn(&mut Client, Nanos, u64, ClientOp, &mut Effects),
    finished: fn(&mut Client) -> Vec<(u64, Result<ClientAnswer, ClientError>)>, stats: fn(&Client) -> ClientStats,
    outstanding: fn(&Client) -> usize, attached: fn(&Client) -> bool, session: fn(&Client) -> SessionId,
    leases: fn(&Client) -> usize, view_of: fn(&Client, InodeId) -> Option<FileView>, buffered: fn(&Client) -> u64,
    kept: fn(&Client, InodeId, Nanos) -> Nanos, spell: fn(&Client) -> u64, settings: fn(&Client) -> &[(String, String)],
    load: fn(&mut Client, Nanos) -> Load, new_metadata_servers: fn(&mut Client) -> Option<Vec<(MdsId, String)>>,
});
fields!(ClientStats { writes: u64, reads: u64, repeated: u64, gone: u64, bad_crc: u64 });
fields!(FileView { size: u64, mtime: i64, kind: LeaseKind, epoch: LeaseEpoch, dirty: bool });
members!(FileView { correct: fn(&FileView, &mut Attr) });
variants!(Event {
    Revoke { ino: InodeId, epoch: LeaseEpoch }, Lost { ino: InodeId }, Forget { number: u64, inos: Vec<InodeId> },
    OutOfContact, SessionLost, Nameless { ino: InodeId },
});
fields!(LockCall { ino: InodeId, family: Family, key: u64, pid: u32, start: u64, end: u64, wish: LockWish });
variants!(LockWish { Set { kind: LockKind, wait: bool }, Test { kind: LockKind }, Clear });
variants!(ClientOp {
    Meta { op: MetaOp, want: LeaseKind }, Write { ino: InodeId, offset: u64, data: Bytes, buffered: bool },
    WritePage { ino: InodeId, offset: u64, data: Bytes }, Append { ino: InodeId, data: Bytes, buffered: bool },
    CompareWrite { ino: InodeId, offset: u64, expected: Bytes, data: Bytes },
    Zero { ino: InodeId, offset: u64, length: u64, discard: bool, keep_size: bool },
    Truncate { ino: InodeId, size: u64 }, Extents { ino: InodeId, offset: u64, length: u64 },
    Read { ino: InodeId, offset: u64, length: u32 }, Flush { ino: Option<InodeId> }, Close { ino: InodeId },
    Drop { ino: InodeId }, Cached { ino: InodeId }, Revoked { ino: InodeId, epoch: LeaseEpoch },
    Forgotten { number: u64 }, Lock(LockCall), Unwait { ticket: u64 }, Status, Events { after: u64, most: u32 }, Scrub,
    Inspect { cs: CsId, chunk: ChunkId }, Death { node: NodeId, incarnation: Incarnation }, Detach,
});
variants!(ClientAnswer {
    Done, Meta(MetaOutcome), Data(Bytes), Placed(u64), Differs(u64), Extents(Vec<Extent>), Status(Box<ClusterReport>),
    Events(Vec<EventReport>), Scrubbing(u64), Inspected { look: ChunkLook, silent: bool },
});
variants!(ClientError { Meta(MetaError), LeaseLost, WritesLost, SessionLost, DataLost });
fields!(Extent { offset: u64, length: u64, data: bool });
const _: Nanos = REVOKE_MAX;
const _: Rules = Rules::ALL;

// The `types` crate.
newtypes!(Nanos(u64));
members!(Nanos {
    ZERO: Nanos, NEVER: Nanos, from_millis: fn(u64) -> Nanos, from_secs: fn(u64) -> Nanos, as_millis: fn(Nanos) -> u64,
    since: fn(Nanos, Nanos) -> Nanos,
});
newtypes!(LeaseEpoch(u64));
members!(LeaseEpoch {
    NONE: LeaseEpoch, new: fn(Term, u64) -> LeaseEpoch, term: fn(LeaseEpoch) -> Term, counter: fn(LeaseEpoch) -> u64,
    is_some: fn(LeaseEpoch) -> bool,
});
variants!(NodeId { Mds(MdsId), Cs(CsId), Client(Incarnation) });
fields!(Layout {
    kind: LayoutKind,
    chunk_log2: u8,
    stripe_log2: u8,
    stripe_width: u8,
    norm: u8,
    min: u8,
    ec: [u8; 3],
    tier: u8,
    domain: u8,
    durability: Durability,
    flags: u32,
});
members!(Layout { chunk_bytes: fn(&Layout) -> u64 });
fields!(LayoutChange {
    replicas: Option<(u8, u8)>, domain: Option<u8>, chunk_log2: Option<u8>, durability: Option<Durability>,
});
members!(LayoutChange { of: fn(&LayoutChange, Layout) -> Layout });
fields!(View { ver: ViewVer, members: Vec<Member>, joiner: Option<Member> });
members!(View { has: fn(&View, Member) -> bool, on: fn(&View, CsId) -> Option<Member> });
variants!(LayoutKind { Inline, Replicated, ErasureCoded });
variants!(Durability { Flush, Sync });
fields!(Member { cs: CsId, copy: CopyId });
newtypes!(InodeId(u64), ChunkId(u64), SessionId(u64), CsId(u32), MdsId(u32), CopyId(u32));
newtypes!(ViewVer(u32), Incarnation(u64), Term(u64), ClusterId(u128));
members!(InodeId { NONE: InodeId, is_some: fn(InodeId) -> bool });

// The `wire` crate.
fields!(Load {
    seconds: u64,
    reads: u64,
    read_bytes: u64,
    writes: u64,
    write_bytes: u64,
    flushes: u64,
    waited: u64,
    slowest: u64,
    busy: u64,
    recent: u64,
    p99: [u64; 2],
});
members!(Load { rate: fn(&Load, u64) -> f64, average: fn(&Load) -> u64, and: fn(Load, Load) -> Load });
variants!(LeaseKind { None, Read, Write, Shared });
fields!(Attr {
    ino: InodeId,
    kind: FileKind,
    mode: u16,
    uid: u32,
    gid: u32,
    nlink: u32,
    size: u64,
    rdev: u64,
    atime: i64,
    mtime: i64,
    ctime: i64,
    btime: i64,
    truncate_gen: u32,
    generation: u32,
});
members!(Attr { new: fn(InodeId, FileKind, u16) -> Attr });
variants!(Family { Bytes, Whole });
variants!(LockKind { Read, Write });
members!(LockKind { conflicts: fn(LockKind, LockKind) -> bool });
variants!(MetaOp {
    Lookup { parent: InodeId, name: Vec<u8> }, Getattr { ino: InodeId }, Parent { ino: InodeId },
    Readdir { ino: InodeId, after: Vec<u8>, limit: u32 }, ReadBody { ino: InodeId }, Open { ino: InodeId },
    Create { parent: InodeId, name: Vec<u8>, new: NewInode, body: Option<Vec<u8>>, layout: Option<Layout>,
        exclusive: bool },
    Mkdir { parent: InodeId, name: Vec<u8>, new: NewInode },
    Symlink { parent: InodeId, name: Vec<u8>, new: NewInode, target: Vec<u8> },
    Mknod { parent: InodeId, name: Vec<u8>, new: NewInode, kind: FileKind, rdev: u64 },
    Tmpfile { parent: InodeId, new: NewInode, layout: Option<Layout> },
    Link { ino: InodeId, parent: InodeId, name: Vec<u8> }, Unlink { parent: InodeId, name: Vec<u8>, keep: bool },
    Forget { ino: InodeId }, Rmdir { parent: InodeId, name: Vec<u8> },
    Rename { parent: InodeId, name: Vec<u8>, to_parent: InodeId, to_name: Vec<u8>, mode: RenameMode, keep: bool },
    Setattr { ino: InodeId, set: SetAttr },
    Truncate { ino: InodeId, size: u64, epoch: LeaseEpoch, end: u64, zeroed: bool },
    SetBody { ino: InodeId, body: Vec<u8>, mtime: Option<i64>, epoch: LeaseEpoch },
    Unbody { ino: InodeId, epoch: LeaseEpoch },
    Setxattr { ino: InodeId, name: Vec<u8>, value: Vec<u8>, mode: XattrMode }, Getxattr { ino: InodeId, name: Vec<u8> },
    Listxattr { ino: InodeId }, Removexattr { ino: InodeId, name: Vec<u8> }, Statfs,
    SetLayout { ino: InodeId, change: LayoutChange }, Info { ino: InodeId }, NewCs { nonce: u64 },
    Lock { ino: InodeId, family: Family, lock: Lock, wait: Option<u64> },
    Unlock { ino: InodeId, family: Family, owner: LockOwner, start: u64, end: u64 },
    Unwait { ino: InodeId, family: Family, number: u64 }, TestLock { ino: InodeId, family: Family, lock: Lock },
    Waiting { ino: InodeId, family: Family, session: SessionId, number: u64 }, NewMds { nonce: u64, addr: String },
    RmMds { mds: MdsId }, ReleaseCs { cs: CsId, force: bool }, KeepCs { cs: CsId },
    ChangePassword { authority: Secret, password: Secret }, Revoke { host: String }, Settings,
    Configure { changes: Vec<(String, String)>, version: Option<u64> }, SetTier { ino: InodeId, tier: u8 },
    MaintainCs { cs: CsId }, Lockers { inos: Vec<InodeId> }, EndSession { session: SessionId },
});
members!(MetaOp {
    is_write: fn(&MetaOp) -> bool, is_for_operators: fn(&MetaOp) -> bool, asked_by: fn(MetaOp, SessionId) -> MetaOp,
});
variants!(MetaOutcome {
    Done, Attr { attr: Attr, layout: Layout, inline: bool, zero: Option<(u64, u64)> }, Removed { gone: Option<Attr> },
    Names { entries: Vec<DirEntry>, end: bool }, Body(Vec<u8>), List(Vec<Vec<u8>>),
    Statfs { total: u64, free: u64, files: u64 },
    Info { attr: Attr, layout: Layout, inline: bool, chunks: Vec<(u32, ChunkId, View)> }, Cs(CsId, ClusterId),
    Lock(LockAnswer), Mds { id: MdsId, cluster: ClusterId, born: Vec<MdsId>, group: Vec<(MdsId, String)> },
    Settings { version: u64, set: Vec<(String, String)> }, Lockers(Vec<(SessionId, String, InodeId)>),
});
fields!(ClusterReport {
    name: String, id: String, answered_by: u32, current: bool, mds: Vec<MdsReport>, cs: Vec<CsReport>, norm: u8,
    min: u8, sync: bool, chunks: u64, healthy: u64, degraded: u64, blocked: u64, offline: u64, urgent: u64,
    standby: u64, overcommitted: u64, braked: Option<u64>, jobs: Vec<JobReport>, counting: bool, allowance: Option<u64>,
    single: u64, joining: u64, inodes: u64, bytes: u64, sessions: u64, applied: u64, term: u64, led: u64,
    events: Vec<EventReport>, scrub: u64, dead: Vec<NodeId>, locks_held: u64, locks_waited: u64, locks: Vec<LockReport>,
    cleanups: Vec<CleanupReport>, clients: Vec<ClientReport>, load: Load,
});
fields!(EventReport {
    seq: u64,
    time: i64,
    source: String,
    severity: String,
    kind: String,
    about: String,
    text: String,
});
members!(EventReport { new: fn(u64, i64, &str) -> EventReport });
fields!(ChunkLook {
    life: Incarnation,
    copy: CopyId,
    queued: bool,
    ended: bool,
    given_up: bool,
    checked: u64,
    found: u64,
    mended: u64,
    overtaken: u64,
    lost: u64,
    pending: u64,
    compared: Compared,
});
variants!(MetaError {
    NotFound,
    Exists,
    NotDir,
    IsDir,
    NotEmpty,
    BadName,
    Invalid,
    TooManyLinks,
    NoSpace,
    Unsupported,
    NotHeld,
    TooLarge,
    SessionGone,
    NoAttr,
    TooLong,
    Range,
    AttrsFull,
    Unzeroed,
    LocksFull,
    NoMds,
    Quorum,
    MdsFull,
    NoCs,
    TooFewCs,
    CsFull,
    NoPassword,
    RevokedFull,
    Changing,
    Changed,
});
variants!(FileKind { File, Dir, Symlink, Fifo, CharDev, BlockDev, Socket });
fields!(NewInode { mode: u16, uid: u32, gid: u32, mtime: Option<i64>, exact: bool });
variants!(RenameMode { Replace, NoReplace, Exchange });
fields!(SetAttr {
    mode: Option<u16>, uid: Option<u32>, gid: Option<u32>, atime: Option<SetTime>, mtime: Option<SetTime>,
    clear_privileges: bool, size: Option<u64>,
});
variants!(XattrMode { Either, Create, Replace });
fields!(Lock { owner: LockOwner, kind: LockKind, start: u64, end: u64, pid: u32 });
fields!(LockOwner { session: SessionId, key: u64 });
newtypes!(Secret(Vec<u8>));
fields!(DirEntry { name: Vec<u8>, attr: Attr, certain: bool, bare: bool });
variants!(LockAnswer { Held, Busy(Lock), Waits, Circle });
fields!(MdsReport { id: MdsId, addr: String, leader: bool, alive: bool, voter: bool, leaving: bool, vitals: Vitals });
fields!(CsReport {
    id: CsId,
    addr: String,
    host: String,
    site: Site,
    alive: bool,
    state: CsState,
    capacity: u64,
    allocated: u64,
    free: u64,
    overhead: u64,
    copies: u64,
    unclean: u64,
    fetched: u64,
    trash: u64,
    trouble: String,
    integrity: Integrity,
    load: Load,
});
fields!(JobReport {
    job: Job, paused: bool, copies: u64, bytes: u64, stuck: u64, done: u64, rate: u64, eta: Option<u64>,
});
members!(JobReport { is_open: fn(&JobReport) -> bool });
fields!(LockReport { ino: InodeId, family: Family, lock: Lock, waits: bool });
fields!(CleanupReport { session: SessionId, servers: Vec<CsId>, chunks: u64 });
fields!(ClientReport { session: SessionId, about: String, leases: u64, load: Load });
variants!(Compared { Open, Same, Differ, Elsewhere, NotNow });
variants!(SetTime { Now, At(i64) });
fields!(Vitals { up: u64, cpu: u64, memory: u64, commits: u64, disk: Load });
fields!(Site { location: [String; 3], host_id: String, tier: u8 });
variants!(CsState { Active, Inactive, Offline, Failed, Releasing, Slow, Maintenance });
fields!(Integrity {
    checked: u64,
    found: u64,
    mended: u64,
    overtaken: u64,
    lost: u64,
    pending: u64,
    rewritten: u64,
    transient: u64,
    given_up: u64,
    compared: u64,
    differing: u64,
    passes: u64,
    done: u16,
    asked: u64,
    run: u64,
});
variants!(Job { Replicate, Release, Relocate, Balance, Trim, Scrub });
members!(Job { ALL: [Job; 6], name: fn(Job) -> &'static str, paused: fn(Job) -> &'static wire::settings::Setting });
const _: u64 = wire::locks::TO_END;

// Driving a client, with the event loop of the `net` crate or without it.
members!(Client {
    id: fn(&Client) -> NodeId, input: fn(&mut Client, Nanos, Input, &mut Effects),
    settle: fn(&mut Client, Nanos, &mut Effects), deadline: fn(&Client) -> Nanos,
});
fields!(Effects { send: Vec<(NodeId, wire::Msg)>, address: Vec<(NodeId, String)>, log: Vec<String>, fatal: Option<String> });
fields!(LoopConfig {
    hello: Hello, addresses: Vec<(NodeId, String)>, log: Box<dyn FnMut(&str) + Send>, trust: Option<trust::Keeper>,
});
members!(Loop<Client> {
    node: fn(&Loop<Client>) -> &Client, into_node: fn(Loop<Client>) -> Client,
    run: fn(&mut Loop<Client>) -> Result<(), LoopError>, settle: fn(&mut Loop<Client>) -> Result<(), LoopError>,
    stop_handle: fn(&Loop<Client>) -> net::Stop,
});

// Connecting to a cluster that has a password.
members!(Key { read: fn(&Path) -> Result<Option<Key>, KeyError> });
members!(trust::Keeper { new: fn(Key, Box<dyn Store>) -> Result<trust::Keeper, KeyError> });
members!(dyn Store { save: fn(&mut (dyn Store + 'static), &Key), load: fn(&mut (dyn Store + 'static)) -> Option<Key> });

/// What the releases up to 0.4 have added.
mod release_0_4 {
    use bytes::Bytes;
    use client::{
        Admission, Client, ClientAnswer, ClientError, ClientOp, DetailsCache, DirectReadStats, InvalidLog, LockAction,
        LogStore, SnapshotOp, Unfinished, WritebackStats,
    };
    use types::{CopyId, CsId, InodeId, MdsId, Member, Nanos, ReplicaId};
    use wire::file_snapshots::SnapshotId;
    use wire::integrity::{ChunkLook, ChunkScrub, Compared, Integrity, ReplicaComparison, ScrubStats};
    use wire::load::{Meter, ResourceUsage, Vitals};
    use wire::locks::{Family, LockAnswer, LockFamily, LockKind, LockResult};
    use wire::names::{MetaOp, Remover};
    use wire::versions::SnapshotUsage;

    members!(Client {
        direct_read_stats: fn(&Client) -> DirectReadStats,
        meter: fn(&Client) -> &Meter,
        presumed_leader: fn(&Client) -> MdsId,
        set_local: fn(&mut Client, bool),
        depend_on_session: fn(&mut Client),
        set_site: fn(&mut Client, &str),
        note_server_down: fn(&mut Client, CsId),
        flush_every: fn(&mut Client, Nanos),
        flush_before_returning_leases: fn(&mut Client),
        enable_metadata_writeback: fn(&mut Client),
        log_changes_to: fn(&mut Client, Box<dyn LogStore>),
        replay: fn(&mut Client, Unfinished),
        writeback_stats: fn(&Client) -> WritebackStats,
        is_absent: fn(&Client, InodeId, &[u8]) -> bool,
        release_new_file: fn(&mut Client, InodeId) -> bool,
        attr_cache_ttl: fn(&Client, InodeId, Nanos) -> Nanos,
        cache_generation: fn(&Client) -> u64,
    });
    variants!(ClientOp {
        Remove { op: MetaOp, remover: Remover },
        WriteDurably { ino: InodeId, offset: u64, data: Bytes },
        FirstExtents { ino: InodeId, offset: u64, length: u64 },
        FlushAcknowledged { ino: InodeId },
        WriteOut { ino: InodeId },
        SyncAll,
        Snapshot(SnapshotOp),
    });
    variants!(SnapshotOp {
        Read { snapshot: SnapshotId, offset: u64, length: u32 },
        Extents { snapshot: SnapshotId, offset: u64, length: u64 },
        Changes { snapshot: SnapshotId, since: u32, offset: u64, length: u64 },
        Usage { ino: InodeId, live: Vec<u32> },
        Replicated { ino: InodeId, offset: u64, length: u64 },
    });
    variants!(ClientAnswer { Synced(Vec<(InodeId, ClientError)>), Usage(Vec<SnapshotUsage>), Durable });
    variants!(ClientError { SnapshotDeleted });
    variants!(LockAction { Set { kind: LockKind, wait: bool }, Test { kind: LockKind }, Clear });
    fields!(DirectReadStats { reads: u64, retries: u64 });
    fields!(WritebackStats {
        directories: u64,
        changes: u64,
        batches: u64,
        losses: u64,
        lost_files: u64,
        stalled_files: u64
    });
    fields!(Remover { uid: u32, checked: Vec<InodeId> });
    fields!(SnapshotId { ino: InodeId, id: u32 });
    fields!(SnapshotUsage { overwritten: u64, exclusive: u64 });
    const _: Option<(&Admission, &DetailsCache, &InvalidLog)> = None;
    const _: fn(&mut dyn LogStore, &[u8]) -> bool = |store, bytes| store.append(bytes) && store.replace(bytes);

    // The standard names of items that release 0.1 named differently.
    const _: fn(CopyId) -> ReplicaId = |value| value;
    const _: fn(Member) -> ReplicaId = |member| member.replica();
    const _: fn(ChunkLook) -> ChunkScrub = |value| value;
    const _: fn(Compared) -> ReplicaComparison = |value| value;
    const _: fn(Integrity) -> ScrubStats = |value| value;
    const _: fn(Vitals) -> ResourceUsage = |value| value;
    const _: fn(Family) -> LockFamily = |value| value;
    const _: fn(LockAnswer) -> LockResult = |value| value;
    const _: fn(trust::Keeper) -> trust::TrustManager = |value| value;
}

#[test]
fn released_traits_are_implemented() {
    fn is_cloneable<T: Clone + Debug + Send>() {}
    fn is_value<T: Clone + PartialEq + Debug + Send>() {}
    fn is_error<T: Error + Send + Sync + 'static>() {}
    is_cloneable::<(ClientConfig, ClientOp)>();
    is_value::<(ClientAnswer, ClientError, ClientStats, Event, Extent, FileView, LockCall, LockWish)>();
    is_error::<ClientError>();
    is_error::<LoopError>();
}

/// The client is given no server address, so the operation stays outstanding and nothing is sent.
#[test]
fn an_application_can_drive_a_client() -> Result<(), Box<dyn Error>> {
    let incarnation = Incarnation(host::random::nonzero_u64()?);
    let client = Client::new(ClientConfig::new(vec![MdsId(1)], incarnation, 0), host::clock::now());
    let hello = Hello::new(ClusterId(1), "released", NodeId::Client(incarnation), incarnation);
    let mut event_loop = Loop::new(client, LoopConfig::new(hello))?;

    let lookup = MetaOp::Lookup { parent: InodeId(1), name: b"file".to_vec() };
    let (now, mut effects) = (event_loop.now(), Effects::default());
    event_loop.node_mut().submit(now, 1, ClientOp::Meta { op: lookup, want: LeaseKind::Read }, &mut effects);
    event_loop.apply(effects);
    event_loop.turn(Some(Duration::ZERO))?;

    assert!(event_loop.node_mut().finished().is_empty());
    assert_eq!(event_loop.node().outstanding(), 1);
    Ok(())
}
