//! [`MetaServer`] owns the components, routes inputs and commits to them, and calls their timers.

mod access;
mod client_only;
mod commits;
mod handlers;
mod messages;
mod waiters;
mod workers;

use crate::attr_caches::AttrCaches;
use crate::backlog::Backlog;
use crate::bases::Bases;
use crate::budget::{Budgets, Discarded, Routine, Spacing};
use crate::capacity::Pressure;
use crate::census::Counting;
use crate::clients::{Attaches, Origins};
use crate::config::{HostOptions, MetaConfig};
use crate::context::Context;
use crate::details::QuotaWarnings;
use crate::directories::Directories;
use crate::displaced::Displaced;
use crate::divergence::Digests;
use crate::encoding::Encoding;
use crate::fences::Fences;
use crate::grace_periods::GraceTimers;
use crate::grants::Declarations;
use crate::ha::Watchers;
use crate::hold::Hold;
use crate::joins::{JoinHandler, Joins};
use crate::leases::Leases;
use crate::ledger::Publisher;
use crate::limits::{FULL_SCAN_BATCH_MIN, LEADER_STALL_MAX, full_scan_batch};
use crate::log::{OnApply, RaftLog};
use crate::members::Members;
use crate::namespace::Namespace;
use crate::nodes::Coordinator;
use crate::observations::Observations;
use crate::permissions::Reserved;
use crate::recovery::Recovery;
use crate::relays::{Redirects, Routes};
use crate::reporting::{Monitor, Reporter};
use crate::risks::RiskAssessor;
use crate::salvage::Salvage;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use crate::snapshots::Snapshots;
use crate::suspects::Marking;
use crate::takeovers::Takeovers;
use crate::views::Views;
use crate::volume_status::VolumeStatuses;
use crate::volumes::{DamagedOpens, EventBudgets, Purger};
use consensus::{Consensus, Membership};
use host::node::{Effects, Input, Node};
use meta_state::{Command, State};
use std::collections::BTreeMap;
use types::{MdsId, Nanos, NodeId, Term};
use wire::Msg;
use wire::events::Kind;
use wire::hello::Features;
use wire::load::ResourceUsage;
use wire::paths::Ip;
use workers::Stage;

/// A metadata server.
pub struct MetaServer {
    cx: Context,
    /// See [`MetaConfig::init`].
    init: Option<Command>,
    log: RaftLog,
    digests: Digests,
    members: Members,
    observations: Observations,
    servers: ChunkServers,
    ledger: Publisher,
    volume_events: EventBudgets,
    damaged_opens: DamagedOpens,
    quota_warnings: QuotaWarnings,
    origins: Origins,
    redirects: Redirects,
    recovery: Recovery,
    risks: RiskAssessor,
    monitor: Monitor,
    leader: Leader,
    /// The leader sweeps once per Raft tick, in the same wake-up.
    next_sweep: Nanos,
    budgets: Budgets,
    spacing: Spacing,
    /// When to continue the work that the last turn had no budget for.
    resume_at: Nanos,
    discarded: Discarded,
}

/// The components that last for one term of leadership. They are empty on a follower. A new leader fills them from what
/// sessions and servers report when they attach and register (L6).
#[derive(Default)]
struct Leader {
    backlog: Backlog,
    routes: Routes,
    pressure: Pressure,
    hold: Hold,
    sessions: Sessions,
    attaches: Attaches,
    attr_caches: AttrCaches,
    leases: Leases,
    fences: Fences,
    displaced: Displaced,
    views: Views,
    joins: Joins,
    takeovers: Takeovers,
    marking: Marking,
    reserved: Reserved,
    declarations: Declarations,
    directories: Directories,
    namespace: Namespace,
    snapshots: Snapshots,
    bases: Bases,
    purger: Purger,
    grace_timers: GraceTimers,
    encoding: Encoding,
    salvage: Salvage,
    watchers: Watchers,
    coordinator: Coordinator,
    counting: Counting,
    volume_statuses: VolumeStatuses,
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
        let MetaConfig { id, peers, wall_base, nonce, rules, init } = cfg;
        let cx = Context {
            id,
            configured_peers: peers,
            rules,
            options,
            now,
            wall_base,
            clock_stepped_at: None,
            state,
            leadership: None,
            leader_hint: None,
            features: BTreeMap::new(),
        };
        let log = RaftLog::new(&cx, consensus, nonce);
        MetaServer {
            init,
            digests: Digests::default(),
            members: Members::new(&cx, &log),
            observations: Observations::default(),
            servers: ChunkServers::default(),
            ledger: Publisher::default(),
            volume_events: EventBudgets::default(),
            damaged_opens: DamagedOpens::default(),
            redirects: Redirects::default(),
            quota_warnings: QuotaWarnings::default(),
            origins: Origins::default(),
            recovery: Recovery::default(),
            risks: RiskAssessor::default(),
            monitor: Monitor::default(),
            leader: Leader::default(),
            next_sweep: now,
            budgets: Budgets::new(cx.options.turn_budget),
            spacing: Spacing::default(),
            resume_at: Nanos::NEVER,
            discarded: Discarded::default(),
            log,
            cx,
        }
    }

    /// Returns the replicated state.
    pub fn state(&self) -> &State {
        &self.cx.state
    }

    /// Returns true if this server is the leader and has applied all entries of earlier terms.
    pub fn is_leader(&self) -> bool {
        self.cx.is_leader()
    }

    /// Returns the current leader, if known.
    pub fn leader_hint(&self) -> Option<MdsId> {
        self.cx.leader_hint
    }

    /// Returns the last applied log index.
    pub fn applied(&self) -> u64 {
        self.cx.state.position().index
    }

    /// Returns the voters other than this server.
    pub fn other_voters(&self) -> Vec<MdsId> {
        let Membership { voters, outgoing, .. } = self.log.raft().membership();
        voters.into_iter().chain(outgoing).filter(|id| *id != self.cx.id).collect()
    }

    /// Returns the number of takeovers and joins in progress. Always 0 on a follower.
    pub fn tasks_in_progress(&self) -> usize {
        self.leader.takeovers.len() + self.leader.joins.len()
    }

    /// Returns the durable snapshot if it includes log index `index`. Otherwise starts one, if that index has been
    /// applied.
    pub fn snapshot_including(&mut self, index: u64) -> Option<consensus::SnapshotInfo> {
        self.log.snapshot_including(&self.cx, index)
    }

    /// Sets the reason why the latest automatic backup failed, for `status`. An empty text means that it succeeded.
    pub fn set_backup_error(&mut self, error: String) {
        self.members.set_backup_error(error);
    }

    /// Stores this server's resource metrics, which the host process measures, and forwards them to the leader for
    /// status reports.
    pub fn set_vitals(&mut self, vitals: ResourceUsage, fx: &mut Effects) {
        self.members.record_vitals(&self.cx, self.cx.id, vitals, fx);
    }

    /// Stores the addresses of running servers that the host process cannot reach, for `status`.
    pub fn set_unreachable_addresses(&mut self, addresses: Vec<(NodeId, Ip)>) {
        self.risks.set_unreachable(addresses);
    }

    /// Adds an event from the host process to the cluster's event log.
    pub fn notice(&mut self, kind: Kind, text: &str, fx: &mut Effects) {
        self.log.report_text(&self.cx, kind, format!("metadata server {}: {text}", self.cx.id), fx);
    }

    /// Finishes a password change, which invalidates the old keys. The leader calls this once every host has a new key
    /// or the grace period has expired.
    pub fn finish_password_change(&mut self) {
        if let Some(trust) = self.cx.state.trust() {
            let time = self.cx.wall_time();
            self.log.propose(&self.cx, &Command::KeysRenewed { since: trust.password_since, time }, OnApply::Nothing);
        }
    }

    /// Writes events about changes in the cluster if this server is the leader. The host process calls this after each
    /// loop iteration. Returns true if it proposed an event, which the next iteration sends.
    pub fn report_events(&mut self, now: Nanos) -> bool {
        if !self.is_leader() || self.spacing.was_postponed(Routine::Count) || !self.monitor.is_due(now) {
            return false;
        }
        self.cx.now = self.cx.now.max(now);
        let MetaServer { cx, log, members, observations, servers, recovery, monitor, leader, budgets, .. } = self;
        let Leader { sessions, leases, fences, takeovers, counting, .. } = leader;
        observations.prune_failures(cx, takeovers.started());
        let cluster = Reporter { cx, log, members, servers, sessions, leases, fences, recovery };
        let events = monitor.check(cluster, observations, || counting.current(cx, servers, &mut budgets.census));
        let has_events = !events.is_empty();
        events.into_iter().for_each(|event| log.record_event(cx, event));
        has_events
    }

    /// Starts a clean shutdown. [`Self::is_stopped`] returns true once the log is marked clean.
    pub fn stop(&mut self, now: Nanos, fx: &mut Effects) {
        self.cx.now = self.cx.now.max(now);
        self.log.begin_stop(&self.cx, self.members.successor(&self.cx, &self.log));
        self.step_stop(fx);
    }

    /// Returns true once shutdown is complete.
    pub fn is_stopped(&self) -> bool {
        self.log.is_stopped()
    }

    fn step_stop(&mut self, fx: &mut Effects) {
        if !self.log.is_stopping() {
            self.log.step_stop(&self.cx, self.members.successor(&self.cx, &self.log));
            self.drive_consensus(fx);
        }
    }

    /// Continues the work that earlier turns had no budget for.
    fn resume(&mut self, fx: &mut Effects) {
        self.discarded.free_some();
        while !self.budgets.messages.is_spent()
            && let Some((from, message, cost)) = self.leader.backlog.pop()
        {
            self.budgets.messages.charge(cost);
            self.route(from, message, fx);
        }
        let mut budget = self.budgets.sessions;
        self.clients().continue_attaches(&mut budget, fx);
        self.leader.leases.continue_releases(&self.cx, &mut budget);
        if self.leader.fences.continue_scan(&self.cx, &mut budget) {
            self.leader.leases.wake_all();
        }
        self.budgets.sessions = budget;
        self.suspects().continue_marking();
        for (request, census) in self.leader.counting.resume(&self.cx, &self.servers, &mut self.budgets.census) {
            self.reporter().send_status(request, census, fx);
        }
    }

    fn handle_time(&mut self, may_sweep: bool, fx: &mut Effects) {
        if self.log.is_stopping() {
            return;
        }
        if self.log.tick(&self.cx) {
            self.members.send_report(&self.cx, &mut self.log, fx);
            self.members.paths_mut().step(&self.cx, fx);
            self.risks.announce(&self.cx, fx);
            if self.members.hand_over_if_unfit(&self.cx, &mut self.log) && !self.is_leader() {
                self.become_leader(Term(self.log.raft().role().term), fx);
            }
        }
        let stall = self.cx.now.since(self.next_sweep);
        if self.is_leader() && stall >= LEADER_STALL_MAX && self.cx.rules.stalled_leaders_step_down {
            self.log.note(format!("the leader has not run for {} s", stall.as_millis() / 1000));
            self.log.raise_term(self.cx.term().0 + 1);
            self.drive_consensus(fx);
        } else if self.is_leader() && self.cx.now >= self.next_sweep && may_sweep {
            self.spacing.is_long_turn |= full_scan_batch(self.cx.state.counts().chunks) > FULL_SCAN_BATCH_MIN;
            self.next_sweep = self.log.next_tick();
            self.sweep(fx);
        }
    }

    /// Runs the leader's periodic tasks.
    fn sweep(&mut self, fx: &mut Effects) {
        if self.servers.refresh_sites(&self.cx) {
            self.recovery.on_placement_changed();
            self.clients().notify_all(fx);
        }
        self.servers.sweep_sites(&self.cx, &mut self.log);
        let Leader { leases, sessions, takeovers, .. } = &mut self.leader;
        leases.sweep_shares(|ino| takeovers.all_in(ino).any(|chunk| !takeovers.is_held_up(chunk)));
        self.origins.record_missing(&self.cx, &mut self.log, sessions);
        self.nodes().sweep(fx);
        if let Some((node, via)) =
            self.leader.routes.sweep(&self.cx, |id| self.log.raft().membership().voters.contains(&id))
        {
            self.log.note(format!(
                "node {node} cannot reach this server, so the leadership moves to metadata server {via}"
            ));
            self.log.transfer_leadership(via);
        }
        self.session_endings().sweep(fx);
        self.writer_fencing().sweep(fx);

        let MetaServer { cx, log, servers, leader, .. } = self;
        let Leader { backlog, sessions, leases, fences, takeovers, .. } = leader;
        fences.sweep(cx, log, servers, leases, backlog, |chunk| takeovers.contains(chunk), fx);
        fences.send_paced(cx, servers, leases, backlog, fx);
        fences.sweep_witnesses(cx, log, servers);
        fences.start_scan(cx);
        servers.announce_deaths(cx, sessions.iter().map(|(_, client)| client.incarnation), fx);
        self.run_workers(Stage::Deletion, fx);
        self.servers.sweep_reservations(&self.cx, fx);
        if self.salvage().sweep(fx) {
            self.suspects().check_all_servers();
        }
        match self.leader.hold.is_active(&self.cx) {
            true => self.servers.sweep_admin_states(&self.cx, &mut self.log),
            false => self.sweep_chunks(fx),
        }

        self.clients().check_capacity(fx);
        self.recovery.sweep_throttle(&self.cx, &self.leader.sessions, self.leader.encoding.builders());
        for gateway in self.leader.leases.sweep(&self.cx, &mut self.log, &self.leader.sessions, fx) {
            self.session_endings().block_unless_attaching(gateway, fx);
        }
        self.namespace().sweep(fx);
        self.batch_replies().serve_held_replies(fx);
        self.leader.directories.sweep(&self.cx, &mut self.log, &self.leader.sessions, &self.leader.hold, fx);
        self.digests.sweep(&self.cx, &mut self.log);
        self.leader.grace_timers.sweep(&self.cx, &mut self.log);
        self.run_workers(Stage::Metadata, fx);
        self.members.sweep(&self.cx, &mut self.log);
    }

    /// Runs the periodic tasks that rely on the views, and so pause during a hold.
    fn sweep_chunks(&mut self, fx: &mut Effects) {
        let are_leases_declared = self.leader.declarations.check(&self.cx, &self.leader.sessions, &self.leader.fences);
        self.takeovers().sweep(fx);
        let MetaServer { cx, log, servers, leader, .. } = self;
        let Leader { sessions, leases, fences, views, joins, takeovers, .. } = leader;
        leases.mark_batches(cx, |ino| takeovers.prioritize(ino));
        JoinHandler { cx, log, servers, sessions, leases, fences, views, joins }.sweep(
            |chunk| takeovers.contains(chunk),
            are_leases_declared,
            fx,
        );
        self.leader.views.expire_complaints(&self.cx);
        self.servers.sweep_admin_states(&self.cx, &mut self.log);
        self.run_workers(Stage::Repair, fx);
        self.leader.fences.retire_sessions(&self.cx, &mut self.log);
        self.run_workers(Stage::Data, fx);
    }
}

impl Node for MetaServer {
    fn id(&self) -> NodeId {
        NodeId::Mds(self.cx.id)
    }

    fn connected(&mut self, peer: NodeId, features: Features) {
        self.cx.features.insert(peer, features);
        if let NodeId::Mds(id) = peer {
            self.log.peer_connected(id, features);
        }
    }

    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        self.cx.now = self.cx.now.max(now);
        match input {
            Input::Message(from, msg) => self.receive(from, msg, fx),
            Input::Reset(node) => self.handle_reset(node),
            Input::Disk(tag, done) => self.log.complete_io(tag, done, fx),
            Input::Time => {}
        }
    }

    fn client_only_message(&mut self, now: Nanos, from: NodeId, message: Msg, fx: &mut Effects) {
        self.cx.now = self.cx.now.max(now);
        self.receive_from_client_only(from, message, fx);
    }

    fn scoped_message(&mut self, now: Nanos, from: types::Incarnation, key: &str, message: Msg, fx: &mut Effects) {
        self.cx.now = self.cx.now.max(now);
        self.receive_from_scoped(from, key, message, fx);
    }

    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        self.cx.now = self.cx.now.max(now);
        // A client must have a server's address before it gets a chunk on that server.
        if self.servers.take_address_news() {
            self.clients().notify_all(fx);
        }
        let postpones = self.spacing.postpones(Routine::Sweep);
        if !postpones {
            self.resume(fx);
        }
        self.handle_time(!postpones, fx);
        self.log.step_snapshot(&mut self.cx, fx);
        // A commit may unblock waiters. Serve them now, because the next input may be a long time away.
        for _ in 0..4 {
            self.serve_woken_files(fx);
            self.serve_frozen_files(fx);
            self.serve_conversions(fx);
            self.takeovers().step_new(fx);
            self.drive_consensus(fx);
            if !self.nodes().serve_confirmed(fx) && !self.leader.leases.has_woken_files() {
                break;
            }
        }
        if self.log.is_handing_over() {
            self.step_stop(fx);
        }
        // Clients may need the metadata servers' addresses to find the next leader.
        if self.members.publish_addresses(&self.cx, fx) {
            self.clients().notify_all(fx);
        }
        self.log.flush_notes(fx);
        self.leader.routes.divert(fx);
        let postpones_count = self.spacing.postpones(Routine::Count) && self.is_leader();
        self.spacing.is_long_turn = false;
        if self.is_leader() && !postpones_count {
            self.recovery.count_jobs(&self.cx, &self.servers);
        }
        let has_work = postpones || postpones_count || self.budgets.is_any_spent() || self.leader.takeovers.has_new();
        self.resume_at = if has_work { self.cx.now + Nanos(1) } else { Nanos::NEVER };
        self.budgets = Budgets::new(self.cx.options.turn_budget);
    }

    fn set_wall_base(&mut self, wall_base: i64) {
        if wall_base.abs_diff(self.cx.wall_base) > crate::limits::CLOCK_STEP_MIN.0 {
            self.cx.clock_stepped_at = Some(self.cx.now);
        }
        self.cx.wall_base = wall_base;
    }

    fn deadline(&self) -> Nanos {
        let sweep = if self.is_leader() { self.next_sweep } else { Nanos::NEVER };
        self.log.deadline().min(sweep).min(self.resume_at)
    }
}
