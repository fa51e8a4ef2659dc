//! The metadata server. It runs Raft around the replicated state and, on the leader, manages everything that lives only
//! in memory: leases, fences, takeovers, joins and failure detection. A [`MetaServer`] is a [`host::node::Node`].
//!
//! - Log: [`propose`] submits commands and handles their outcomes, [`members`] changes the Raft membership,
//!   [`snapshots`] compacts the log, [`divergence`] compares the servers' states, and [`log_scrub`] verifies the log on
//!   disk.
//! - Clients: [`session`] attaches sessions, [`session_fences`] and [`fence_pacing`] fence them, [`fencing`] makes
//!   fences final, [`retirement`] removes fenced sessions, [`lease`] grants and recalls leases after the
//!   [`grant_checks`], [`maps`] locates and allocates chunks, and [`namespace`] prepares namespace operations.
//! - Chunks: [`views`] changes views, [`witnesses`] evaluates complaints about members, [`recovery`] decides which
//!   chunks gain or lose replicas, and [`joins`] and [`takeovers`] carry that out. [`placing`] chooses servers,
//!   [`throttle`] limits the rate, [`jobs`] tracks progress, and [`suspects`] checks idle chunks.
//! - Chunk servers: [`server`] handles registration and heartbeats, and [`integrity`] handles corruption reports.
//! - Agents: [`nodes`] grants node leases, fences nodes, and serves the service groups and the lock manager.
//! - Operators: [`status`] and [`admin`] serve queries, [`monitor`] writes events, [`upgrade`] raises the feature level,
//!   [`capacity`] limits the size of the state, and [`salvage`] recovers from disasters.
//!
//! The modules share [`leader::Leader`], which exists only while this server is the leader. A [`budget`] bounds the
//! work of each turn.
#![forbid(unsafe_code)]

mod address_updates;
mod addresses;
mod admin;
mod attr_cache;
mod backlog;
mod budget;
mod capacity;
mod census;
mod chunk_sets;
mod deletions;
mod details;
mod disks;
mod divergence;
mod event_history;
mod failures;
mod fence_pacing;
mod fencing;
mod file_table;
mod grant_checks;
mod ha;
mod health;
mod integrity;
mod jobs;
mod joins;
mod layouts;
mod leader;
mod leader_lease;
mod lease;
mod limits;
mod log_scrub;
mod maps;
mod members;
mod monitor;
mod namespace;
mod nodes;
mod openers;
mod placing;
mod propose;
mod reclaim;
mod recovery;
mod retirement;
mod revoke;
mod salvage;
mod server;
mod session;
mod session_fences;
mod share;
mod snapshots;
mod status;
mod stores;
mod suspects;
mod takeovers;
mod throttle;
mod trim;
mod upgrade;
mod views;
mod volumes;
mod witnesses;

pub use propose::{apply_entry, entry_payload};
pub use snapshots::{StateError, load_state};

use consensus::Consensus;
use host::disk::{DiskDone, Tag};
use host::node::{Effects, Input, Node};
use leader::{Leader, Server};
use limits::{LEADER_TRANSFER_TIMEOUT, MDS_TIMEOUT, TICK};
use maps::MapRequest;
use marks::mark;
use meta_state::{Command, State};
use propose::{OnApply, PendingRead};
use replica::rules::Rules;
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, MdsId, Nanos, NodeId, SessionId};
use wire::admin::BackupToken;
use wire::health::HealthMsg;
use wire::hello::Features;
use wire::integrity::IntegrityMsg;
use wire::load::ResourceUsage;
use wire::{Msg, ToMds};

/// The startup configuration of a metadata server.
#[derive(Clone, Debug)]
pub struct MetaConfig {
    /// This server's id.
    pub id: MdsId,
    /// All metadata servers, with their client-facing addresses.
    pub peers: Vec<(MdsId, String)>,
    /// Wall clock (ns since 1970) minus the boot-time clock, used for timestamps.
    pub wall_base: i64,
    /// A random number that identifies this incarnation's proposals in the log.
    pub nonce: u64,
    /// Rule switches. All are on in production.
    pub rules: Rules,
    /// The command that initializes the cluster. The first leader proposes it if the state is still empty.
    pub init: Option<Command>,
}

/// What a metadata server knows about its host. The defaults suit tests.
#[derive(Clone, Debug)]
pub struct HostOptions {
    /// The peer addresses in the configuration file, including this server's own.
    pub addresses: Vec<(MdsId, String)>,
    /// The host's memory in bytes.
    pub host_memory: u64,
    /// The server's directory, in which the backup token is stored.
    pub directory: String,
    /// The secret that authorizes a backup in a cluster without a password.
    pub backup_token: Option<BackupToken>,
    /// The size of the log below which no snapshot is taken, in bytes.
    pub log_bytes_min: u64,
    /// How long after its fence a settled session is retired.
    pub session_retention: Nanos,
    /// How many lookups in the replicated state each kind of work may make in one turn of the event loop. At least 1.
    pub turn_budget: usize,
}

impl Default for HostOptions {
    fn default() -> HostOptions {
        HostOptions {
            addresses: vec![],
            host_memory: u64::MAX,
            directory: String::new(),
            backup_token: None,
            log_bytes_min: snapshots::LOG_BYTES_MIN,
            session_retention: retirement::SESSION_RETENTION,
            turn_budget: budget::TURN_BUDGET,
        }
    }
}

/// A metadata server.
pub struct MetaServer {
    cfg: MetaConfig,
    options: HostOptions,
    now: Nanos,
    consensus: Consensus,
    state: State,
    leader: Option<Leader>,
    leader_hint: Option<MdsId>,
    servers: BTreeMap<CsId, Server>,
    disks: disks::Disks,
    placement_cache: placing::PlacementCache,
    /// Servers whose replicas are being rebuilt elsewhere, because they are being released or have been offline for too
    /// long.
    leaving: BTreeSet<CsId>,
    scans: recovery::Scans,
    pending: BTreeMap<u64, OnApply>,
    next_proposal: u64,
    reads: BTreeMap<u64, Vec<PendingRead>>,
    new_reads: Vec<PendingRead>,
    maps: BTreeMap<u64, Vec<MapRequest>>,
    new_maps: Vec<MapRequest>,
    next_read: u64,
    ready_reads: Vec<(u64, u64)>,
    leader_lease: leader_lease::LeaderLease,
    /// Start time of this incarnation.
    started: Nanos,
    next_tick: Nanos,
    next_sweep: Nanos,
    budgets: budget::Budgets,
    /// When to continue the work that the last turn had no budget for.
    resume_at: Nanos,
    discarded: budget::Discarded,
    snapshots: snapshots::Snapshots,
    versions: upgrade::Versions,
    addresses: addresses::Addresses,
    member_reports: admin::MemberReports,
    volume_events: volumes::EventBudget,
    quota_warnings: details::QuotaWarnings,
    origins: nodes::sessions::Origins,
    reports: integrity::Reports,
    digests: divergence::Digests,
    monitor: monitor::Monitor,
    log_scrub: log_scrub::LogScrub,
    peers_last_seen: BTreeMap<MdsId, Nanos>,
    /// The latest resource metrics reported by each metadata server.
    vitals: BTreeMap<MdsId, ResourceUsage>,
    /// The addresses of the metadata servers that clients were last told.
    published_addresses: Vec<(MdsId, String)>,
    /// True if peer addresses may have changed since then.
    members_dirty: bool,
    next_members: Nanos,
    /// True if this server has ever been a member of the Raft group.
    was_member: bool,
    /// During shutdown, the deadline for transferring leadership. The server stops earlier if another one takes over.
    transfer_deadline: Option<Nanos>,
    out: consensus::Out,
    log: Vec<String>,
    stopping: bool,
    stopped: bool,
}

impl MetaServer {
    /// Creates a server from an opened log and the state loaded from its snapshot.
    pub fn new(cfg: MetaConfig, consensus: Consensus, state: State, now: Nanos) -> MetaServer {
        MetaServer::with_options(cfg, HostOptions::default(), consensus, state, now)
    }
    /// Like [`Self::new`], with information about the host.
    pub fn with_options(
        cfg: MetaConfig,
        options: HostOptions,
        consensus: Consensus,
        state: State,
        now: Nanos,
    ) -> MetaServer {
        let was_member = consensus.membership().contains(cfg.id);
        MetaServer {
            snapshots: snapshots::Snapshots::new(options.log_bytes_min),
            budgets: budget::Budgets::new(options.turn_budget),
            resume_at: Nanos::NEVER,
            discarded: budget::Discarded::default(),
            versions: upgrade::Versions::default(),
            addresses: addresses::Addresses::new(cfg.id, &options.addresses),
            member_reports: admin::MemberReports::default(),
            quota_warnings: details::QuotaWarnings::default(),
            volume_events: volumes::EventBudget::default(),
            origins: nodes::sessions::Origins::default(),
            cfg,
            options,
            now,
            consensus,
            state,
            leader: None,
            leader_hint: None,
            servers: BTreeMap::new(),
            disks: disks::Disks::default(),
            placement_cache: placing::PlacementCache::default(),
            leaving: BTreeSet::new(),
            scans: recovery::Scans::default(),
            pending: BTreeMap::new(),
            next_proposal: 1,
            reads: BTreeMap::new(),
            new_reads: Vec::new(),
            maps: BTreeMap::new(),
            new_maps: Vec::new(),
            next_read: 1,
            ready_reads: Vec::new(),
            leader_lease: leader_lease::LeaderLease::default(),
            started: now,
            next_tick: now + TICK,
            next_sweep: now,
            reports: integrity::Reports::new(),
            digests: divergence::Digests::default(),
            monitor: monitor::Monitor::default(),
            log_scrub: log_scrub::LogScrub::new(now),
            peers_last_seen: BTreeMap::new(),
            vitals: BTreeMap::new(),
            published_addresses: Vec::new(),
            members_dirty: true,
            next_members: now,
            was_member,
            transfer_deadline: None,
            out: consensus::Out::default(),
            log: Vec::new(),
            stopping: false,
            stopped: false,
        }
    }
    /// Returns the replicated state.
    pub fn state(&self) -> &State {
        &self.state
    }
    /// Returns the durable snapshot if it includes log index `index`. Otherwise starts one, if that index has been
    /// applied.
    pub fn snapshot_including(&mut self, index: u64) -> Option<consensus::SnapshotInfo> {
        if index <= self.applied() {
            self.snapshots.request(index);
        }
        self.consensus.current_snapshot().filter(|s| s.index >= index && s.len > 0).cloned()
    }
    /// Sets the reason why the latest automatic backup failed, for `status`. An empty text means that it succeeded.
    pub fn set_backup_error(&mut self, error: String) {
        self.member_reports.backup_error = error;
    }
    /// Returns true if this server is the leader and has applied all entries of earlier terms.
    pub fn is_leader(&self) -> bool {
        self.leader.is_some()
    }
    /// Starts a clean shutdown. [`Self::is_stopped`] returns true once the log is marked clean.
    pub fn stop(&mut self, now: Nanos, fx: &mut Effects) {
        self.now = self.now.max(now);
        if self.transfer_deadline.is_none() && self.consensus.role().leading {
            self.transfer_deadline = self.next_leader().map(|_| self.now + LEADER_TRANSFER_TIMEOUT);
        }
        self.step_stop(fx);
    }
    /// Chooses the next leader: the reachable voter with the longest log.
    fn next_leader(&self) -> Option<MdsId> {
        let heard = |m: &MdsId| self.peers_last_seen.get(m).is_some_and(|t| self.now.since(*t) < MDS_TIMEOUT);
        let voters = self.consensus.membership().voters;
        voters.into_iter().filter(heard).max_by_key(|m| self.consensus.matched(*m))
    }
    /// Stops the server, unless a leadership transfer is still in progress.
    fn step_stop(&mut self, fx: &mut Effects) {
        if self.stopping {
            return;
        }
        let hands_over = self.transfer_deadline.is_some_and(|until| self.now < until) && self.consensus.role().leading;
        if hands_over {
            if let Some(next) = self.next_leader() {
                self.transfer_leadership(next);
            }
        } else {
            self.stopping = true;
            self.consensus.stop();
        }
        self.drive_consensus(fx);
    }
    /// Transfers leadership to `next`. This ends the leader lease, because `next` may take over at any time.
    pub(crate) fn transfer_leadership(&mut self, next: MdsId) {
        self.leader_lease.surrender();
        // An error means that this server is no longer the leader.
        let _ = self.consensus.transfer(next);
    }
    /// Returns true once shutdown is complete.
    pub fn is_stopped(&self) -> bool {
        self.stopped
    }
    /// Returns the current leader, if known.
    pub fn leader_hint(&self) -> Option<MdsId> {
        self.leader_hint
    }
    /// Returns the number of takeovers and joins in progress. Always 0 on a follower.
    pub fn tasks_in_progress(&self) -> usize {
        self.leader.as_ref().map_or(0, |l| {
            l.takeovers.len() + l.delayed_takeovers.len() + l.joins.len() + l.takeover_queue.chunks.len()
        })
    }

    pub(crate) fn wall_time(&self) -> i64 {
        self.cfg.wall_base.saturating_add_unsigned(self.now.0)
    }
    pub(crate) fn send_session(&self, session: SessionId, m: wire::FromMds, fx: &mut Effects) {
        if let Some(a) = self.leader.as_ref().and_then(|l| l.attached.get(&session)) {
            fx.send.push((NodeId::Client(a.incarnation), Msg::FromMds(m)));
        }
    }

    /// Handles a message, unless it has to wait in the backlog.
    fn receive(&mut self, from: NodeId, msg: Msg, fx: &mut Effects) {
        let peers = self.servers.len() + self.state.counts().sessions as usize;
        let admitted = match &mut self.leader {
            Some(l) => l.backlog.admit(from, msg, peers, !self.budgets.messages.is_spent()),
            None => Some((msg, 0)),
        };
        if let Some((msg, cost)) = admitted {
            self.budgets.messages.charge(cost);
            self.handle_message(from, msg, fx);
        }
    }
    /// Continues the work that earlier turns had no budget for.
    fn resume(&mut self, fx: &mut Effects) {
        self.discarded.free_some();
        while !self.budgets.messages.is_spent()
            && let Some((from, msg, cost)) = self.leader.as_mut().and_then(|l| l.backlog.pop())
        {
            self.budgets.messages.charge(cost);
            self.handle_message(from, msg, fx);
        }
        suspects::continue_marking(self);
        census::continue_counting(self, fx);
    }

    fn handle_message(&mut self, from: NodeId, msg: Msg, fx: &mut Effects) {
        match (from, msg) {
            (NodeId::Mds(m), Msg::Raft(r)) => {
                if self.reject_if_removed(m, fx) {
                    return;
                }
                self.peers_last_seen.insert(m, self.now);
                if consensus::is_vote_request(&r)
                    && self.now < self.started + limits::STARTUP_VOTE_DELAY
                    && self.cfg.rules.restarted_do_not_vote
                {
                    mark!("group.mute");
                    return;
                }
                if let Err(e) = self.consensus.step(m, *r) {
                    fx.log.push(e.to_string());
                }
            }
            (NodeId::Mds(m), Msg::Snapshot(transfer)) if !self.state.has_member_left(m) => {
                if let Err(e) = self.consensus.step_transfer(m, transfer) {
                    fx.log.push(e.to_string());
                }
            }
            (NodeId::Client(c), Msg::Volume(m)) => volumes::handle(self, c, *m, fx),
            (NodeId::Client(c), Msg::Coordination(m)) => nodes::handle(self, c, *m, fx),
            (_, Msg::Ha(m)) => ha::handle(self, from, *m, fx),
            (_, Msg::Admin(m)) => admin::handle(self, from, *m, fx),
            (NodeId::Client(c), Msg::ToMds(ToMds::Status { id })) => census::serve_status(self, (c, id), fx),
            (NodeId::Client(c), Msg::ToMds(ToMds::Events { id, after, limit })) => self.events(c, id, after, limit, fx),
            (NodeId::Client(_), Msg::Health(HealthMsg::Query)) => {
                fx.send.push((from, Msg::Health(HealthMsg::Reply(Box::new(health::report(self))))));
            }
            (NodeId::Cs(cs), Msg::Health(HealthMsg::Disk(report))) => self.disks.record(cs, report),
            (_, Msg::ToMds(ToMds::Death { node, incarnation })) => self.handle_death(node, incarnation, fx),
            (NodeId::Client(c), Msg::ToMds(m)) => {
                if self.leader.is_none() {
                    let leader = self.leader_hint.filter(|l| *l != self.cfg.id);
                    fx.send.push((from, Msg::FromMds(wire::FromMds::NotLeader { leader, mds: self.peers() })));
                    return;
                }
                if let ToMds::Scrub { id } = m {
                    return self.request_scrub(c, id);
                }
                self.handle_client_message(c, m, fx);
            }
            (NodeId::Cs(cs), Msg::CsToMds(m)) => {
                if self.leader.is_none() {
                    let leader = self.leader_hint.filter(|l| *l != self.cfg.id);
                    fx.send.push((from, Msg::MdsToCs(wire::MdsToCs::NotLeader { leader, mds: self.peers() })));
                    return;
                }
                self.handle_server_message(cs, m, fx);
            }
            (NodeId::Mds(from), Msg::Integrity(IntegrityMsg::Removed)) => self.handle_removed(from, fx),
            (NodeId::Mds(from), Msg::Integrity(m)) => self.handle_peer_message(from, m, fx),
            (NodeId::Cs(cs), Msg::Integrity(m)) if self.leader.is_some() => self.handle_integrity_message(cs, m, fx),
            (NodeId::Cs(cs), Msg::Data(d)) => self.handle_join_message(cs, d, fx),
            _ => {} // The message is for another role or from a newer version.
        }
    }

    fn handle_reset(&mut self, node: NodeId) {
        let now = self.now;
        self.versions.disconnected(node);
        self.leader.iter_mut().for_each(|l| l.backlog.forget(node));
        match node {
            NodeId::Cs(cs) => {
                if let Some(s) = self.servers.get_mut(&cs) {
                    s.reset.get_or_insert(now);
                    s.addresses = Default::default();
                    self.next_sweep = self.next_sweep.min(now);
                }
            }
            NodeId::Client(i) => {
                self.origins.forget(i);
                self.leader.iter_mut().for_each(|l| l.coordinator.disconnected(&self.state, i));
                if let Some(l) = &mut self.leader
                    && let Some(s) = l.nodes.get(&i)
                    && let Some(a) = l.attached.get_mut(s)
                {
                    a.reset.get_or_insert(now);
                    a.addresses = Default::default();
                }
            }
            NodeId::Mds(_) => {}
        }
    }

    fn handle_time(&mut self, fx: &mut Effects) {
        if self.stopping {
            return;
        }
        let mut ticks = 0;
        while self.now >= self.next_tick && ticks < 4 {
            self.next_tick = self.next_tick + TICK;
            self.consensus.tick();
            ticks += 1;
        }
        if self.now >= self.next_tick {
            // After a long pause, skip the missed ticks so that elections do not start in bursts.
            self.next_tick = self.now + TICK;
        }
        if ticks > 0 {
            self.step_log_scrub();
            admin::tick(self, fx);
        }
        if self.leader.is_some() && self.now >= self.next_sweep {
            self.next_sweep = self.now + Nanos::from_millis(50);
            self.sweep(fx);
        }
    }

    /// Runs the leader's periodic tasks.
    fn sweep(&mut self, fx: &mut Effects) {
        self.sweep_shares();
        nodes::sweep(self, fx);
        self.sweep_sessions(fx);
        session_fences::sweep(self, fx);
        fence_pacing::sweep(self, fx);
        fencing::sweep(self);
        self.announce_dead_servers(fx);
        deletions::sweep(self, fx);
        salvage::sweep(self, fx);
        if salvage::is_held(self) {
            self.sweep_admin_states();
        } else {
            self.sweep_takeovers(fx);
            self.sweep_joins(fx);
            self.expire_complaints();
            self.sweep_recovery(fx);
            retirement::sweep(self);
        }
        capacity::sweep(self, fx);
        self.sweep_throttle();
        self.sweep_leases(fx);
        self.sweep_attr_caches(fx);
        self.request_digests();
        self.reap();
        self.sweep_members();
    }
}

impl Node for MetaServer {
    fn id(&self) -> NodeId {
        NodeId::Mds(self.cfg.id)
    }
    fn connected(&mut self, peer: NodeId, features: Features) {
        self.versions.connected(peer, features);
        if let NodeId::Mds(id) = peer {
            self.consensus.set_peer_takes_pieces(id, features.contains(Features::SNAPSHOT_PIECES));
        }
    }
    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        self.now = self.now.max(now);
        match input {
            Input::Message(from, msg) => self.receive(from, msg, fx),
            Input::Reset(node) => self.handle_reset(node),
            Input::Disk(tag, done) => self.handle_disk(tag, done, fx),
            Input::Time => {}
        }
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        self.now = self.now.max(now);
        // A client must have a server's address before it gets a chunk on that server.
        if self.leader.as_mut().is_some_and(|l| l.address_changes.take_news()) {
            self.notify_clients(fx);
        }
        self.resume(fx);
        self.handle_time(fx);
        self.step_snapshot(fx);
        // A commit may unblock waiters. Serve them now, because the next input may be a long time away.
        for _ in 0..4 {
            self.serve_dirty(fx);
            self.step_new_takeovers(fx);
            self.drive_consensus(fx);
            if nodes::serve_confirmed(self, fx) {
                continue;
            }
            if self.leader.as_ref().is_none_or(|l| l.dirty.is_empty()) {
                break;
            }
        }
        if self.transfer_deadline.is_some() {
            self.step_stop(fx);
        }
        self.publish_addresses(fx);
        fx.log.append(&mut self.log);
        let has_work = self.budgets.is_any_spent() || self.leader.as_ref().is_some_and(|l| !l.new_takeovers.is_empty());
        self.resume_at = if has_work { self.now + Nanos(1) } else { Nanos::NEVER };
        self.budgets = budget::Budgets::new(self.options.turn_budget);
    }
    fn set_wall_base(&mut self, wall_base: i64) {
        self.cfg.wall_base = wall_base;
    }
    fn deadline(&self) -> Nanos {
        let sweep = if self.leader.is_some() { self.next_sweep } else { Nanos::NEVER };
        self.next_tick.min(sweep).min(self.resume_at)
    }
}

impl MetaServer {
    fn handle_disk(&mut self, tag: Tag, done: DiskDone, fx: &mut Effects) {
        if let DiskDone::Failed(e) = &done {
            fx.log.push(format!("metadata log I/O failed: {e}"));
        }
        self.consensus.complete(tag, done);
    }
}
