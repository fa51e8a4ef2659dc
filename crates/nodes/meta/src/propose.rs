//! Proposes commands to the log, applies committed entries, and serves reads once their read index is reached.
//!
//! An entry is a 16-byte token (the proposer's nonce and a proposal number) followed by the encoded command. The
//! proposer uses the token to find the continuation for the outcome. All other servers only apply the command.

use crate::leader::Leader;
use crate::leader_lease::LeaderLease;
use crate::maps::MapRequest;
use crate::namespace::InFlightOp;
use crate::{MetaServer, admin, details, joins, lease, nodes, salvage, takeovers, upgrade, views};
use consensus::Apply;
use host::node::Effects;
use meta_state::{AdminState, Command, CommandError, EventRecord, Outcome, STRUCTURED_EVENTS_LEVEL, State};
use types::{ChunkId, CsId, Incarnation, InodeId, LeaseEpoch, Nanos, NodeId, OpId, SessionId, Term};
use wire::hello::FEATURE_LEVEL;
use wire::names::{MetaError, MetaOp, MetaOutcome, Remover};
use wire::{FromMds, LeaseKind, Msg};

const TOKEN_LEN: usize = 16;

/// Returns the encoded command of an entry, for tools that print a log. Returns `None` if the entry is shorter than a
/// token, as the empty entry of a new leader is.
pub fn entry_payload(data: &[u8]) -> Option<&[u8]> {
    data.get(TOKEN_LEN..)
}

/// Returns the command of an entry. The empty entry of a new leader is an empty batch.
fn decode_entry(data: &[u8]) -> Result<Command, CommandError> {
    entry_payload(data).map_or(Ok(Command::Batch(vec![])), Command::decode)
}

/// Applies a log entry to a state, for tools that replay a log.
pub fn apply_entry(state: &mut State, index: u64, data: &[u8]) -> Result<(), CommandError> {
    state.apply(index, &decode_entry(data)?);
    state.take_granted();
    Ok(())
}

/// The continuation to run when a command proposed by this leader has been applied.
#[derive(Debug)]
pub(crate) enum OnApply {
    Nothing,
    Op(InFlightOp),
    Attach { client: Incarnation, who: crate::session::Attaching },
    Register { cs: CsId, incarnation: Incarnation, lost_memory: bool, is_new: bool },
    Alloc(MapRequest),
    Return { session: SessionId, ino: InodeId, epoch: LeaseEpoch, lasts: Vec<(ChunkId, types::Seq)> },
    View { chunk: ChunkId },
    Takeover { chunk: ChunkId, epoch: LeaseEpoch },
    Blocked { session: SessionId },
    Settled { session: SessionId },
    JoinCancelled { chunk: ChunkId },
    Ends { ends: Vec<(InodeId, LeaseEpoch)>, notify: Option<SessionId> },
    Reaped,
    Scrub { client: Incarnation, id: u64 },
    ServerEvent { cs: CsId, incarnation: Incarnation, number: u64 },
    MinLeaseEpoch { ino: InodeId, session: SessionId, epoch: LeaseEpoch },
    ProxyEnd(Vec<PendingRead>),
    Initialized,
    Salvaged(Vec<ChunkId>),
    LossAccepted(Vec<ChunkId>),
    LockBatch,
    TimingBound,
}

/// A client request. A read waits until all entries committed before it have been applied.
#[derive(Clone, Debug)]
pub(crate) struct PendingRead {
    pub client: Incarnation,
    pub session: SessionId,
    pub slot: u16,
    pub seq: u32,
    pub op: MetaOp,
    pub want: LeaseKind,
    pub remover: Option<Remover>,
}

impl PendingRead {
    /// Returns the operation id, which stays the same across client retries.
    pub fn id(&self) -> OpId {
        OpId { session: self.session, slot: self.slot, seq: self.seq }
    }
}

impl MetaServer {
    /// Proposes a command. Returns false if this server is no longer the leader, or if the command needs a higher feature
    /// level.
    pub(crate) fn propose(&mut self, cmd: &Command, then: OnApply) -> bool {
        let (required, proposed) = (cmd.required_level(), self.leader.as_ref().map_or(0, |l| l.proposed_level));
        if required > 0 && required > self.state.feature_level().max(proposed.into()) {
            return false;
        }
        let number = self.next_proposal;
        let mut data = Vec::with_capacity(TOKEN_LEN + 128);
        data.extend_from_slice(&self.cfg.nonce.to_le_bytes());
        data.extend_from_slice(&number.to_le_bytes());
        data.extend_from_slice(&cmd.encode());
        if self.consensus.propose(data).is_err() {
            return false;
        }
        self.next_proposal += 1;
        if !matches!(then, OnApply::Nothing) {
            self.pending.insert(number, then);
        }
        true
    }
    /// Logs an event, and proposes it for the cluster's event log.
    pub(crate) fn record_event(&mut self, record: EventRecord) {
        self.log.push(record.text());
        self.propose_event(record);
    }
    /// Proposes an event in the form that the cluster's feature level allows.
    pub(crate) fn propose_event(&mut self, record: EventRecord) {
        self.propose(&self.event_command(record), OnApply::Nothing);
    }
    /// Returns the command that stores an event.
    pub(crate) fn event_command(&self, record: EventRecord) -> Command {
        match self.state.feature_level() >= STRUCTURED_EVENTS_LEVEL {
            true => Command::RecordEvent { time: self.wall_time(), record },
            false => Command::Event { time: self.wall_time(), text: record.line() },
        }
    }
    /// Proposes an already formatted [event line](wire::events::format_line).
    pub(crate) fn event_line(&mut self, text: String) {
        let time = self.wall_time();
        self.propose(&Command::Event { time, text }, OnApply::Nothing);
    }
    pub(crate) fn read(&mut self, r: PendingRead) {
        self.new_reads.push(r);
    }
    /// Asks a majority to confirm the leadership, which renews the leader lease.
    pub(crate) fn confirm_leadership(&mut self) {
        self.next_read += 1;
        if self.consensus.read_index(self.next_read - 1).is_ok() {
            self.leader_lease.request_sent(self.next_read - 1, self.now);
        }
    }

    /// Drives Raft until it is idle: applies committed entries, serves ready reads, and emits messages and disk writes.
    pub(crate) fn drive_consensus(&mut self, fx: &mut Effects) {
        if !self.new_reads.is_empty() || !self.new_maps.is_empty() {
            let ctx = self.next_read;
            self.next_read += 1;
            let reads = std::mem::take(&mut self.new_reads);
            let maps = std::mem::take(&mut self.new_maps);
            // Every acknowledged write has been applied here, so under a leader lease the local state is current.
            let asked = if self.leader_lease.is_valid(self.now) || !self.cfg.rules.reads_confirmed {
                self.ready_reads.push((ctx, 0));
                Ok(())
            } else {
                self.leader_lease.request_sent(ctx, self.now);
                self.consensus.read_index(ctx)
            };
            match asked {
                Ok(()) => {
                    self.reads.insert(ctx, reads);
                    self.maps.insert(ctx, maps);
                }
                Err(_) if self.leader.is_some() => (self.new_reads, self.new_maps) = (reads, maps), // Retry on the next call.
                Err(_) => {}
            }
        }
        for _ in 0..16 {
            let mut out = std::mem::take(&mut self.out);
            self.consensus.poll(&mut out);
            let moved =
                !(out.apply.is_empty() && out.messages.is_empty() && out.disk.is_empty() && out.reads.is_empty())
                    || out.role.is_some();
            for (to, m) in out.messages.drain(..) {
                fx.send.push((NodeId::Mds(to), Msg::Raft(Box::new(m))));
            }
            fx.send.extend(out.transfers.drain(..).map(|(to, m)| (to, Msg::Snapshot(m))));
            fx.disk.append(&mut out.disk);
            if let Some(e) = out.fatal.take() {
                fx.fatal = Some(format!("metadata server {}: {e}", self.cfg.id));
            }
            let (group, wanted) = (out.group.take(), std::mem::take(&mut out.snapshot_wanted));
            let (checked, saved) = (out.checked.take(), out.snapshot.take());
            let apply = std::mem::take(&mut out.apply);
            self.stopped |= std::mem::take(&mut out.stopped);
            out.reads.iter().for_each(|(ctx, _)| self.leader_lease.confirmed(*ctx));
            self.ready_reads.append(&mut out.reads);
            let role = out.role.take();
            self.out = out;
            if let Some(found) = checked {
                self.on_log_checked(&found, fx);
            }
            if let Some(error) =
                saved.and_then(|r| self.snapshots.finish(self.now, r, &mut self.state)).map(str::to_owned)
            {
                admin::report_snapshot_error(self, &error, fx);
            }
            if let Some(r) = &role {
                self.leader_hint = r.leader;
                if !r.leading {
                    self.step_down();
                }
            }
            for a in apply {
                match a {
                    _ if fx.fatal.is_some() => break,
                    Apply::Entry(e) => self.apply(e.index, &e.data, fx),
                    Apply::BeginSnapshot => self.snapshots.begin_loading(),
                    Apply::SnapshotPiece(piece) => self.snapshots.load_piece(&piece),
                    Apply::AbandonSnapshot => self.snapshots.abandon_loading(),
                    Apply::InstallSnapshot { index } => self.install_snapshot(index, fx),
                }
            }
            if let Some((_, group)) = group {
                self.on_group_changed(&group, fx);
            }
            if wanted {
                self.snapshots.request(self.state.position().index);
            }
            if let Some(r) = role
                && r.ready
                && self.leader.is_none()
            {
                self.become_leader(Term(r.term), fx);
            }
            self.serve_reads(fx);
            if !moved || fx.fatal.is_some() {
                break;
            }
        }
    }
    /// Advances the local snapshot by at most one piece.
    pub(crate) fn step_snapshot(&mut self, fx: &mut Effects) {
        if let Some(error) = self.snapshots.step(self.now, &mut self.state, &mut self.consensus).map(str::to_owned) {
            admin::report_snapshot_error(self, &error, fx);
        }
    }
    fn install_snapshot(&mut self, index: u64, fx: &mut Effects) {
        match self.snapshots.finish_loading() {
            Ok(mut state) => {
                marks::mark!("snapshots.installed");
                state.set_lock_rules(self.state.lock_rules());
                state.set_coordination_rules(self.state.coordination().rules);
                self.state = state;
                self.members_dirty = true;
                self.log.push(format!("installed a peer's snapshot at log index {index}"));
                self.check_feature_level(fx);
            }
            Err(e) => {
                let id = self.cfg.id;
                fx.fatal =
                    Some(format!("metadata server {id}: failed to load a peer's snapshot at log index {index}: {e}"));
            }
        }
    }
    /// Stops the server if the cluster is at a level whose commands it would misapply.
    fn check_feature_level(&self, fx: &mut Effects) {
        let level = self.state.feature_level();
        if level > FEATURE_LEVEL.into() {
            fx.fatal = Some(format!("metadata server {}: {}", self.cfg.id, meta_state::LoadError::Level(level)));
        }
    }

    fn become_leader(&mut self, term: Term, fx: &mut Effects) {
        fx.log.push(format!("leading in term {}", term.0));
        let mut l = Leader::new(term, self.now);
        for s in self.servers.values_mut() {
            s.last_seen = self.now;
            s.registered = false;
            s.reset = None;
            s.confirmed_dead = false;
            s.swept = Nanos::ZERO;
        }
        let dropped = |cs: CsId| self.state.admin_state(cs) == AdminState::Dropped;
        for (cs, r) in self.state.servers().filter(|(cs, r)| r.incarnation.is_some() && !dropped(*cs)) {
            self.servers.entry(cs).or_insert_with(|| crate::server::unregistered(&r.addr, &r.host, self.now));
        }
        for (session, s) in self.state.sessions() {
            l.undeclared.push(session);
            if s.may_cache {
                l.attr_caches.inherit(session, self.now);
            }
        }
        // Restart the fence of every blocked session that is not yet settled.
        for (session, b) in self.state.blocked() {
            if !b.settled {
                let epoch = l.mint();
                l.fences.insert(session, crate::session_fences::fence(epoch, true, self.now));
            }
        }
        l.is_restoring = self.state.restore().is_some_and(|restore| !restore.is_finished);
        l.salvage = crate::salvage::Salvage::new(&self.state);
        self.leader = Some(l);
        self.reset_proposed_events();
        if let (None, Some(found)) = (self.state.cluster(), self.cfg.init.clone()) {
            self.propose(&found, OnApply::Initialized);
        }
        self.propose(&upgrade::skip_chunk_ids(self), OnApply::Nothing);
        self.next_sweep = self.now;
    }
    fn step_down(&mut self) {
        if let Some(leader) = self.leader.take() {
            leader.discard(&mut self.discarded);
            self.log.push("stepped down as leader".into());
        }
        self.pending.clear();
        self.reads.clear();
        self.new_reads.clear();
        self.maps.clear();
        self.new_maps.clear();
        self.ready_reads.clear();
        self.leader_lease = LeaderLease::default();
    }

    fn apply(&mut self, index: u64, data: &[u8], fx: &mut Effects) {
        self.snapshots.count_entry(data.len());
        let Some(body) = entry_payload(data) else {
            self.state.apply(index, &Command::Batch(vec![])); // The empty entry of a new leader.
            return;
        };
        let nonce = u64::from_le_bytes(data[..8].try_into().expect("the slice has eight bytes"));
        let number = u64::from_le_bytes(data[8..TOKEN_LEN].try_into().expect("the slice has eight bytes"));
        let cmd = match Command::decode(body) {
            Ok(c) => c,
            Err(e) => {
                fx.fatal = Some(format!(
                    "metadata server {}: failed to read log entry {index}: {e}; start the pstorage version \
                     that wrote it",
                    self.cfg.id
                ));
                return;
            }
        };
        let outcome = self.state.apply(index, &cmd);
        self.members_dirty |= crate::members::changes_members(&cmd);
        if matches!(cmd, Command::FeatureLevel { .. } | Command::Batch(_)) {
            self.check_feature_level(fx);
        }
        for t in self.state.take_granted() {
            // This does nothing on followers, which have no attached sessions.
            self.send_session(t.session, FromMds::Locked { number: t.number }, fx);
        }
        if crate::divergence::is_digest_point(index, &cmd) {
            self.record_digest(index, fx);
        }
        let then = if nonce == self.cfg.nonce { self.pending.remove(&number) } else { None };
        if self.leader.is_some() {
            self.drop_removed_inodes(&outcome, fx);
            if let Outcome::Coordination(changes) = &outcome {
                nodes::on_applied(self, changes, fx);
                self.leader.iter_mut().for_each(|l| l.ha_watchers.push(&self.state, self.now, fx));
            }
            if let Some(then) = then {
                self.run_continuation(then, outcome, fx);
            }
        }
    }
    /// Drops the leases on files that the command removed.
    fn drop_removed_inodes(&mut self, outcome: &Outcome, fx: &mut Effects) {
        match outcome {
            Outcome::Op { gone, .. } | Outcome::Ended { gone } => {
                for ino in gone {
                    self.on_file_removed(*ino, fx);
                }
            }
            Outcome::Batch(v) => v.iter().for_each(|o| self.drop_removed_inodes(o, fx)),
            _ => {}
        }
    }

    fn run_continuation(&mut self, then: OnApply, outcome: Outcome, fx: &mut Effects) {
        match then {
            OnApply::Nothing => {}
            OnApply::Op(op) => self.on_op_applied(op, outcome, fx),
            OnApply::Attach { client, who } => {
                if let Outcome::Session(Ok(session)) = outcome {
                    self.complete_attach(client, session, &who, fx);
                }
            }
            OnApply::Register { cs, incarnation, lost_memory, is_new } => {
                self.on_registered(cs, incarnation, (lost_memory, is_new), outcome, fx)
            }
            OnApply::Alloc(asked) => self.on_allocated(asked, outcome, fx),
            OnApply::Return { session, ino, epoch, lasts } => self.complete_return(session, ino, epoch, lasts, fx),
            OnApply::View { chunk } => views::view_changed(self, chunk, outcome, fx),
            OnApply::Takeover { chunk, epoch } => takeovers::takeover_committed(self, chunk, epoch, outcome, fx),
            OnApply::Blocked { session } => self.on_session_blocked(session, fx),
            OnApply::Settled { session } => {
                if let Some(l) = &mut self.leader {
                    l.fences.remove(&session);
                }
            }
            OnApply::JoinCancelled { chunk } => joins::join_cancelled(self, chunk, outcome, fx),
            OnApply::Ends { ends, notify } => self.on_ends_applied(&ends, notify, fx),
            OnApply::Scrub { client, id } => self.on_scrub_requested(client, id, fx),
            OnApply::ServerEvent { cs, incarnation, number } => self.on_server_event_logged(cs, incarnation, number),
            OnApply::Initialized => _ = self.propose(&upgrade::skip_chunk_ids(self), OnApply::Nothing),
            OnApply::Salvaged(chunks) => salvage::lost::on_changed(self, &chunks),
            OnApply::LossAccepted(chunks) => salvage::on_loss_accepted(self, &chunks),
            OnApply::LockBatch => nodes::on_lock_batch_applied(self),
            OnApply::TimingBound => nodes::on_timing_bound_applied(self),
            OnApply::Reaped => self.on_reaped(),
            OnApply::MinLeaseEpoch { ino, session, epoch } => self.on_min_lease_epoch_applied(ino, session, epoch),
            OnApply::ProxyEnd(reads) => reads.into_iter().for_each(|r| self.reply_to_query(&r, fx)),
        }
    }

    fn serve_reads(&mut self, fx: &mut Effects) {
        let applied = self.state.position().index;
        self.check_all_declared();
        let ready: Vec<(u64, u64)> = self.ready_reads.extract_if(.., |r| r.1 <= applied).collect();
        for (ctx, _) in ready {
            for m in self.maps.remove(&ctx).unwrap_or_default() {
                self.serve_map(m, fx);
            }
            for r in self.reads.remove(&ctx).unwrap_or_default() {
                if self.leader.is_none() {
                    continue;
                }
                if lease::recall_for_stat(self, &r) {
                    // Another session is writing the file. The query is queued until the size is known.
                    continue;
                }
                self.reply_to_query(&r, fx);
            }
        }
    }
    /// Returns true if a proposed command removes a link to the inode.
    fn is_being_unlinked(&self, ino: InodeId) -> bool {
        self.leader.as_ref().is_some_and(|l| l.pending_updates.contains_key(&ino))
            && self.pending.values().any(|then| matches!(then, OnApply::Op(op) if op.unlinks(ino)))
    }
    fn reply_to_query(&mut self, r: &PendingRead, fx: &mut Effects) {
        let result = self.evaluate_query(r.session, &r.op);
        // The command that removes the link already lists the file's openers, and this session would be missing.
        if r.want != LeaseKind::None
            && matches!(&result, Ok(MetaOutcome::Attr { attr, .. }) if self.is_being_unlinked(attr.ino))
            && let Some(l) = &mut self.leader
        {
            return l.defer(r.clone());
        }
        self.reply_to_op(r.client, r.id(), &r.op, r.want, result, fx);
    }

    /// Replies to a namespace operation, and includes the requested lease if it is available at once.
    pub(crate) fn reply_to_op(
        &mut self,
        client: Incarnation,
        id: OpId,
        op: &MetaOp,
        want: LeaseKind,
        mut outcome: Result<MetaOutcome, MetaError>,
        fx: &mut Effects,
    ) {
        let ino = match (&outcome, op) {
            (Ok(MetaOutcome::Attr { attr, .. }), _) => Some(attr.ino),
            _ => None,
        };
        let mut grant = None;
        if let (Some(ino), true) = (ino, want != LeaseKind::None) {
            // A write proxy acts only for sessions that have passed this check.
            let is_proxy = self.sharing(id.session) == wire::share::Sharing::WriteProxy;
            let is_hidden = !details::is_aware(self, client) && details::is_hidden_from_unaware(&self.state, ino, want);
            if is_proxy || !(is_hidden || crate::stores::bypasses_snapshots(&self.state, ino, id.session, want)) {
                grant = self.request_lease(ino, id.session, want, fx);
            } else if !matches!(op, MetaOp::Lookup { .. }) {
                outcome = Err(MetaError::Unsupported);
            }
        }
        let cacheable = self.grant_attr_cache(id.session, op, &outcome);
        let m = details::reply_message(self, client, id, outcome, grant, cacheable);
        fx.send.push((NodeId::Client(client), Msg::FromMds(m)));
    }
}
