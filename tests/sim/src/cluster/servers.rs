//! Metadata servers and chunk servers as actors, and the initial state of the metadata cluster.

use super::bounds::{self, BoundsChecker};
use super::space::HostChecker;
use super::{ClusterConfig, EndedSessions, METADATA_SERVERS, SUCCESSORS, Sizes};
use crate::actor::{Actor, StartContext};
use chunk::{Bounds, Caches, ChunkConfig, ChunkServer, Pace};
use client::{Client, ClientConfig};
use host::disk::Directory;
use host::disk_load::DiskLoad;
use host::memory::MemoryDisk;
use host::node::{Effects, Input, Node};
use meta::{MetaConfig, MetaServer};
use meta_state::{Command, MemoryKv, Outcome, State};
use replica::rules::Rules;
use std::any::Any;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use types::{ClusterId, CsId, Incarnation, Layout, MdsId, Nanos, NodeId, OpId, SessionId};
use wire::Msg;
use wire::admin::{AdminMsg, Request};
use wire::hello::{FEATURE_LEVEL, Features};
use wire::names::MetaOp;
use wire::settings::Setting;

/// Id of the first chunk server of a cluster.
pub const FIRST_CS: u32 = 1025;
pub(super) const CLUSTER: ClusterId = ClusterId(0x5157_0001);
const LOG_SEGMENT: u64 = 1 << 20;
/// Short enough that sessions are retired within a run.
const SESSION_RETENTION: Nanos = Nanos::from_secs(8);
/// Small enough that most chunks of a run are encoded.
pub const ENCODING_BYTES_MIN: u64 = 8 << 10;
/// The sender of the requests to raise the feature level.
const OPERATOR: NodeId = NodeId::Client(Incarnation(u64::MAX));
const FINALIZE_RETRY_INTERVAL: Nanos = Nanos::from_millis(300);

/// Returns the encoded initial state of every metadata server: an initialized cluster with ids for `servers` chunk
/// servers.
pub fn initial_state(layout: Layout, servers: u32, cluster_config: &ClusterConfig) -> Vec<u8> {
    initial_state_with(layout, servers, cluster_config, &[])
}

/// Like [`initial_state`], with further settings.
pub fn initial_state_with(
    layout: Layout,
    servers: u32,
    cluster_config: &ClusterConfig,
    settings: &[(Setting, u64)],
) -> Vec<u8> {
    let time = 1_800_000_000_000_000_000;
    let open = || State::open(MemoryKv::default()).expect("an empty table can be read");
    let mds = (1..=METADATA_SERVERS).map(|m| (MdsId(m), format!("mds{m}"))).collect();
    let found = Command::Init { cluster: CLUSTER, name: "sim".into(), layout, mds, time };
    let session = Command::OpenSession { incarnation: Incarnation(1), may_cache: false, time };
    let Outcome::Batch(outcomes) = open().apply(1, &Command::Batch(vec![found.clone(), session.clone()])) else {
        panic!("a batch command must return a batch of outcomes")
    };
    let Some(Outcome::Session(Ok(id))) = outcomes.last() else {
        panic!("failed to open a session in a new cluster: {outcomes:?}")
    };
    let id: SessionId = *id;
    let mut all = vec![found, session];
    let successors =
        (METADATA_SERVERS + 1..=METADATA_SERVERS + SUCCESSORS).filter(|_| cluster_config.membership_changes);
    let successors = successors.map(|m| MetaOp::NewMds { nonce: m.into(), addr: format!("mds{m}") });
    for (op, i) in (1..=servers).map(|i| MetaOp::NewCs { nonce: i.into() }).chain(successors).zip(1..) {
        let op_id = OpId { session: id, slot: 0, seq: i };
        all.push(Command::Op { id: op_id, time, op, place: None, openers: vec![] });
    }
    all.push(Command::CloseSession { session: id, time });
    // Use a timeout short enough that some servers exceed it within a run.
    all.push(Command::SetSetting { key: "mds.wd.offline_tout".into(), value: "8000".into() });
    let restart = if cluster_config.waits_for_restarts { "5000" } else { "0" };
    all.push(Command::SetSetting { key: "mds.wd.restart_tout".into(), value: restart.into() });
    if cluster_config.sites > 0 {
        all.push(Command::SetSetting { key: wire::settings::SITES.name.into(), value: "1".into() });
    }
    if cluster_config.strict_domains {
        all.push(Command::SetSetting { key: wire::settings::STRICT_DOMAINS.name.into(), value: "1".into() });
    }
    for (setting, value) in settings {
        all.push(Command::SetSetting { key: setting.name.into(), value: value.to_string() });
    }
    if cluster_config.upgrade_at.is_none() {
        all.push(Command::FeatureLevel { level: FEATURE_LEVEL.into() });
    }
    let mut state = open();
    // Apply everything as one command, because the Raft logs start delivering entries at index 2.
    state.apply(1, &Command::Batch(all));
    state.snapshot()
}

pub struct MetaActor(pub MetaServer, MetaEnvironment);

/// What the simulator keeps beside a metadata server.
struct MetaEnvironment {
    ended_sessions: EndedSessions,
    /// The sessions that this server has added to `ended_sessions`.
    reported_sessions: BTreeSet<u64>,
    upgrade: Upgrade,
    /// The features of the peers that pose as another release.
    assumed_features: BTreeMap<NodeId, Features>,
    /// It is `None` unless the cluster has strict domains.
    host_checker: Option<HostChecker>,
}

/// The simulated upgrade.
struct Upgrade {
    /// The log index from which the operator tries to raise the feature level.
    at: u64,
    next_try: Nanos,
    /// Snapshots are sent as a whole, as to servers of the first release.
    sends_whole_snapshots: bool,
}

/// Starts a metadata server, formatting its disk if it is empty.
pub fn start_metadata_server(
    ctx: StartContext,
    id: MdsId,
    all: &[MdsId],
    initial: &[u8],
    cluster_config: &ClusterConfig,
    over: EndedSessions,
) -> Result<Box<dyn Actor>, String> {
    let mut disk = ctx.disk;
    if is_empty(&mut disk)? {
        let voters = (1..=METADATA_SERVERS).map(MdsId).collect();
        let config = consensus::Config { cluster: CLUSTER, me: id, voters, segment_bytes: LOG_SEGMENT };
        consensus::format(&mut disk, &config).map_err(|e| e.to_string())?;
    }
    // Small limits make every run compact its logs and transfer snapshots.
    let (switches, (keep_entries, piece_bytes, log_bytes_min)) = (cluster_config.switches, (32, 4096, 16 << 10));
    let options = consensus::OpenOptions {
        cluster: Some(CLUSTER),
        seed: ctx.seed,
        keep_entries,
        piece_bytes,
        ..Default::default()
    };
    let (log, recovered) = consensus::open(&mut disk, &options).map_err(|e| e.to_string())?;
    let mut state = match &recovered.snapshot {
        Some(snapshot) => meta::load_state(&mut disk, Some(snapshot)).map_err(|e| e.to_string())?,
        None => State::load(initial).map_err(|e| e.to_string())?,
    };
    state.set_attachment_rules(switches.attachments);
    state.set_lock_rules(switches.locks);
    state.set_coordination_rules(switches.coordination);
    let cfg = MetaConfig {
        id,
        peers: all.iter().map(|m| (*m, format!("mds{}", m.0))).collect(),
        wall_base: ctx.wall.saturating_sub_unsigned(ctx.now.0),
        nonce: ctx.incarnation.0,
        rules: switches.rules,
        init: None,
    };
    let mut host = meta::HostOptions { log_bytes_min, session_retention: SESSION_RETENTION, ..Default::default() };
    host.writeback_reservation = cluster_config.sizes.segment / 8;
    host.location = cluster_config.location_of(id);
    host.locality_delay = Nanos::from_secs(1);
    host.encoding_bytes_min = ENCODING_BYTES_MIN;
    host.turn_budget = cluster_config.turn_budget.unwrap_or(host.turn_budget);
    let server = MetaServer::with_options(cfg, host, log, state, ctx.now);
    let at = cluster_config.upgrade_at.unwrap_or(0);
    let upgrade = Upgrade { at, next_try: ctx.now, sends_whole_snapshots: at % 2 == 1 };
    let (reported_sessions, assumed_features) = Default::default();
    let host_checker = cluster_config.strict_domains.then(HostChecker::default);
    Ok(Box::new(MetaActor(
        server,
        MetaEnvironment { ended_sessions: over, reported_sessions, upgrade, assumed_features, host_checker },
    )))
}

/// A pace that runs a deep scrub and a light scrub every few seconds.
const FAST_SCRUB: Pace = Pace {
    period: Nanos::from_secs(10),
    compare_period: Nanos::from_secs(10),
    min_rate: 16 << 20,
    max_rate: 64 << 20,
    manual_busy_rate: 16 << 20,
    manual_idle_rate: 64 << 20,
    pass_interval: Nanos::from_secs(1),
};

/// A chunk server, its disk load meter, the time at which the load was last passed to it, and the checker of its bounds.
pub struct ChunkActor(pub ChunkServer, DiskLoad, Nanos, BoundsChecker);

/// Starts a chunk server, formatting its disk if it is empty.
pub fn start_chunk_server(
    ctx: StartContext,
    cs: CsId,
    (host, tier): (u32, u8),
    mds: &[MdsId],
    rules: Rules,
    cluster_config: &ClusterConfig,
    proxy: Incarnation,
) -> Result<Box<dyn Actor>, String> {
    let mut disk = ctx.disk;
    if is_empty(&mut disk)? {
        let config = chunk_store::StoreConfig {
            cluster: CLUSTER,
            cs,
            journal_bytes: cluster_config.sizes.journal,
            segment_bytes: cluster_config.sizes.segment,
            max_segments: Some(cluster_config.sizes.segments),
        };
        chunk_store::format(&mut disk, &config).map_err(|e| e.to_string())?;
    }
    let bounds = if cluster_config.tight_bounds { bounds::TIGHT } else { Bounds::default() };
    let cfg = ChunkConfig {
        bounds,
        addr: format!("cs{}", cs.0),
        host: format!("host{host}"),
        site: wire::server::Site {
            tier,
            location: [cluster_config.site_of(host), String::new(), cluster_config.rack_of(host)],
            ..Default::default()
        },
        wall_base: ctx.wall.saturating_sub_unsigned(ctx.now.0),
        mds: mds.to_vec(),
        rules,
        caches: Caches {
            overlay: 1 << 20,
            read: if cluster_config.caches { 256 << 10 } else { 0 },
            map: if cluster_config.caches { 16 << 10 } else { 0 },
            ..Caches::default()
        },
        pace: if cluster_config.corruption { FAST_SCRUB } else { Pace::default() },
        write_proxy: (proxy, String::new()),
        ..ChunkConfig::new(cs, CLUSTER, replica::lineage::tracked(ctx.incarnation), ctx.boot, ctx.now)
    };
    let mut server = ChunkServer::open(&mut disk, Some(Box::new(ctx.ring)), cfg).map_err(|e| e.to_string())?;
    server.set_disk_id(cluster_config.reports_disks.then_some(wire::health::DiskId(cs.0.into())));
    Ok(Box::new(ChunkActor(
        server,
        DiskLoad::new(ctx.now),
        ctx.now,
        BoundsChecker::new(bounds, cluster_config.sizes.record),
    )))
}

/// Starts the write proxy of a chunk server and stores its incarnation in `proxy_id`.
pub fn start_write_proxy(
    ctx: StartContext,
    mds: &[MdsId],
    rules: Rules,
    sizes: Sizes,
    proxy_id: &Cell<Incarnation>,
) -> Result<Box<dyn Actor>, String> {
    let wall_base = ctx.wall.saturating_sub_unsigned(ctx.now.0);
    let usual = ClientConfig::new(mds.to_vec(), ctx.incarnation, wall_base);
    let cfg = ClientConfig { rules, record_max: sizes.record, steward: true, ..usual };
    proxy_id.set(ctx.incarnation);
    Ok(Box::new(Client::new(cfg, ctx.now)))
}

fn is_empty(disk: &mut MemoryDisk) -> Result<bool, String> {
    Ok(disk.list().map_err(|e| e.to_string())?.is_empty())
}

impl MetaActor {
    fn is_upgraded(&self) -> bool {
        self.0.state().feature_level() >= FEATURE_LEVEL.into()
    }
    /// Requests the newest feature level, as `upgrade finalize` does, until the leader has committed it.
    fn upgrade(&mut self, now: Nanos) {
        if self.0.is_leader()
            && now >= self.1.upgrade.next_try
            && self.0.applied() >= self.1.upgrade.at
            && !self.is_upgraded()
        {
            self.1.upgrade.next_try = now + FINALIZE_RETRY_INTERVAL;
            let request: Msg = AdminMsg::Request(Request::Finalize { level: FEATURE_LEVEL }).into();
            self.0.input(now, Input::Message(OPERATOR, request), &mut Effects::default());
        }
    }
    /// A follower may skip views by installing a snapshot, so only the leader checks them.
    fn check_hosts(&mut self, fx: &mut Effects) {
        let Some(checker) = &mut self.1.host_checker else { return };
        if !self.0.is_leader() {
            *checker = HostChecker::default();
        } else if let Err(violation) = checker.check(self.0.state()) {
            fx.fatal.get_or_insert(violation);
        }
    }
    /// Makes the server take a peer for one with these features, whatever it advertises later.
    pub fn assume_features(&mut self, peer: NodeId, features: Features) {
        self.1.assumed_features.insert(peer, features);
        self.connected(peer, features);
    }
}

impl Node for MetaActor {
    fn connected(&mut self, peer: NodeId, features: Features) {
        let features = self.1.assumed_features.get(&peer).copied().unwrap_or(features);
        let hidden = if self.1.upgrade.sends_whole_snapshots && !self.is_upgraded() {
            Features::SNAPSHOT_PIECES
        } else {
            Features::NONE
        };
        self.0.connected(peer, Features(features.0 & !hidden.0));
    }
    fn id(&self) -> NodeId {
        self.0.id()
    }
    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        self.0.input(now, input, fx);
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        self.upgrade(now);
        self.0.settle(now, fx);
        self.check_hosts(fx);
        let blocked = self.0.state().blocked().map(|(s, _)| s.0);
        self.1.ended_sessions.borrow_mut().extend(blocked.filter(|s| self.1.reported_sessions.insert(*s)));
    }
    fn deadline(&self) -> Nanos {
        self.0.deadline()
    }
}
impl Actor for MetaActor {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}

impl Node for ChunkActor {
    fn direct_reads(&mut self, now: Nanos, event: host::direct::DirectEvent) {
        self.0.direct_reads(now, event);
    }
    fn connected(&mut self, peer: NodeId, features: wire::hello::Features) {
        self.0.connected(peer, features);
    }
    fn id(&self) -> NodeId {
        self.0.id()
    }
    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        if let Input::Disk(tag, _) = &input {
            self.1.record_completion(now, *tag);
        }
        let is_request = BoundsChecker::is_request(&input);
        self.0.input(now, input, fx);
        self.3.check(&self.0, is_request, fx);
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        self.0.settle(now, fx);
        self.3.check(&self.0, false, fx);
        fx.disk.iter().for_each(|(tag, op)| self.1.record_start(now, *tag, op));
        if now.since(self.2) >= Nanos::from_secs(1) {
            self.2 = now;
            self.0.set_load(self.1.load(now));
        }
    }
    fn deadline(&self) -> Nanos {
        self.0.deadline()
    }
}
impl Actor for ChunkActor {
    fn set_disk_full(&mut self, full: bool) {
        self.0.withhold_space(full);
    }
    fn stop(&mut self, now: Nanos, fx: &mut Effects) -> bool {
        self.0.stop(now, fx);
        true
    }
    fn stopped(&self) -> bool {
        self.0.is_stopped()
    }
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}

impl Actor for Client {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
