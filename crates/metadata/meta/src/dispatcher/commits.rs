//! Routes Raft's output: changes of leadership, applied commands, and reads that are ready.

use super::{Leader, MetaServer};
use crate::attr_caches::AttrCaches;
use crate::context::Leadership;
use crate::fences::Fences;
use crate::grants::Declarations;
use crate::hold::Hold;
use crate::leases::Leases;
use crate::log;
use crate::log::{Applied, OnApply, Polled, ReadBatch};
use crate::namespace;
use crate::permissions;
use crate::requests::{InFlightOp, OpRequest};
use crate::servers;
use crate::snapshots::{Sources, TreeReads};
use crate::volumes;
use consensus::Apply;
use host::node::Effects;
use marks::coverage_point;
use meta_state::{BaseChange, Command, Outcome};
use types::Term;
use wire::FromMds;
use wire::file_snapshots::{Changed, Refusal};
use wire::names::MetaOp;

fn snapshot_result(outcome: Outcome) -> Result<Changed, Refusal> {
    if let Outcome::Snapshots(result) = outcome { result } else { Err(Refusal::Invalid) }
}

impl MetaServer {
    /// Drives Raft until it is idle: applies committed entries, serves ready reads, and emits messages and disk writes.
    pub(super) fn drive_consensus(&mut self, fx: &mut Effects) {
        self.log.request_read_index(&self.cx);
        for _ in 0..16 {
            let Polled { has_moved, role, apply, group, wants_snapshot } = self.log.poll(&mut self.cx, fx);
            if let Some(role) = &role {
                self.cx.leader_hint = role.leader;
                if !role.leading {
                    self.step_down();
                }
            }
            for update in apply {
                if matches!(update, Apply::InstallSnapshot { .. }) {
                    self.members.on_snapshot_installed();
                }
                if fx.fatal.is_none()
                    && let Some(applied) = self.log.apply(&mut self.cx, update, fx)
                {
                    self.on_applied(applied, fx);
                }
            }
            if let Some(group) = group {
                self.members.on_group_changed(&self.cx, &mut self.log, &group, fx);
            }
            if wants_snapshot {
                self.log.request_snapshot(&self.cx);
            }
            if let Some(role) = role.filter(|role| role.ready && !self.is_leader() && !self.cx.is_witness()) {
                self.become_leader(Term(role.term), fx);
            }
            if self.is_leader() {
                self.serve_reads(fx);
            }
            if !has_moved || fx.fatal.is_some() {
                break;
            }
        }
    }

    pub(super) fn become_leader(&mut self, term: Term, fx: &mut Effects) {
        fx.log.push(format!("leading in term {}", term.0));
        self.cx.leadership = Some(Leadership { term, since: self.cx.now });
        let (cx, mut leases) = (&self.cx, Leases::new(term));
        self.servers.begin_term(cx);
        self.ledger.begin_term();
        self.leader = Leader {
            hold: Hold::new(&cx.state),
            attr_caches: AttrCaches::new(cx),
            fences: Fences::new(cx, &mut leases),
            declarations: Declarations::new(cx),
            leases,
            ..Leader::default()
        };
        if let (None, Some(init)) = (cx.state.cluster(), &self.init) {
            self.log.propose(cx, init, OnApply::Initialized);
        }
        self.log.propose(cx, &log::skip_chunk_ids(cx), OnApply::Nothing);
        self.next_sweep = cx.now;
    }

    fn step_down(&mut self) {
        if self.cx.leadership.take().is_some() {
            let Leader { leases, takeovers, .. } = std::mem::take(&mut self.leader);
            leases.discard(&mut self.discarded);
            takeovers.discard(&mut self.discarded);
            self.servers.end_term(&mut self.discarded);
            self.observations.end_term();
            self.recovery.end_term();
            self.risks.end_term();
            self.log.note("stepped down as leader".into());
        }
        self.log.step_down();
    }

    fn on_applied(&mut self, Applied { index, command, outcome, then }: Applied, fx: &mut Effects) {
        self.members.on_applied(&command);
        self.ledger.on_applied(&self.cx, &command, &outcome);
        for waiter in self.cx.state.take_granted() {
            // This does nothing on followers, which have no attached sessions.
            self.leader.sessions.send(waiter.session, FromMds::Locked { number: waiter.number }, fx);
        }
        self.digests.on_applied(&self.cx, &mut self.log, index, &command, fx);
        if !self.is_leader() {
            return;
        }
        // A holder learns of its own removals before their file leases are revoked, which then needs no invalidation.
        let then = match (then, &outcome) {
            (Some(OnApply::Batch(request)), Outcome::Directories { outcome, .. }) => {
                self.batch_replies().on_applied(request, *outcome, fx);
                self.resume_directory_waiters(fx);
                None
            }
            (then, _) => then,
        };
        match command {
            Command::ChangeSite { .. } => self.servers.invalidate_domains(),
            Command::ChangeBase { change: BaseChange::Protect { ino, .. }, .. } => {
                self.recovery.on_placement_changed();
                self.leader.encoding.on_encoding_changed(ino);
            }
            Command::ChangeBase { change: BaseChange::PruneStripe { stripe, .. }, .. } => self
                .cx
                .state
                .stripe(stripe)
                .into_iter()
                .for_each(|record| self.leader.encoding.on_encoding_changed(record.ino)),
            _ => {}
        }
        self.namespace().drop_removed_inodes(&outcome, fx);
        if let Outcome::Coordination(changes) = &outcome {
            self.nodes().on_applied(changes, fx);
            self.leader.watchers.push(&self.cx.state, self.cx.now, fx);
        }
        if let Some(then) = then {
            self.run_continuation(then, outcome, fx);
        }
    }

    fn run_continuation(&mut self, then: OnApply, outcome: Outcome, fx: &mut Effects) {
        let MetaServer { cx, log, members, servers, leader, .. } = self;
        let Leader { hold, sessions, leases, fences, joins, namespace, .. } = leader;
        match then {
            OnApply::Nothing | OnApply::Batch(_) => {}
            OnApply::DirectoriesRevoked { session } => {
                self.leader.directories.on_revoked(session);
                self.resume_directory_waiters(fx);
            }
            OnApply::Initialized => _ = log.propose(cx, &log::skip_chunk_ids(cx), OnApply::Nothing),
            OnApply::Op(op) => self.on_op_applied(&op, outcome, fx),
            OnApply::Reaped => namespace.on_reaped(cx, log),
            OnApply::Attach { client, who } => {
                if let Outcome::Session(Ok(session)) = outcome {
                    self.clients().attach(client, session, who, Vec::new(), fx);
                }
            }
            OnApply::Blocked { session } => fences.on_blocked(cx, log, sessions, leases, session, fx),
            OnApply::Settled { session } => fences.on_settled(session),
            OnApply::FencingEnded { ino, session } => self.leader.displaced.on_ended(ino, session),
            OnApply::Snapshots(job) => self.snapshots().on_applied(job, snapshot_result(outcome), fx),
            OnApply::Marked(job) => {
                let result = snapshot_result(outcome);
                if let Some(job) = self.trees().on_marked(job, result.as_ref().err()) {
                    self.snapshots().conclude(&job, result, fx);
                }
            }
            OnApply::TreeSnapshots(job) => {
                if let Some(job) = self.trees().finish(job) {
                    self.snapshots().conclude(&job, snapshot_result(outcome), fx);
                }
            }
            OnApply::Preserved(ino) => leases.end_update(ino),
            OnApply::Encoding(job) => self.encoding().on_applied(job, outcome, fx),
            OnApply::StripesRestored => self.leader.salvage.on_stripes_restored(),
            OnApply::Return(lease) => leases.complete_return(cx, sessions, lease, fx),
            OnApply::Ends { ends, notify } => leases.on_ends_applied(sessions, &ends, notify, fx),
            OnApply::MinLeaseEpoch { ino, session, epoch } => {
                leases.on_min_lease_epoch_applied(cx, ino, session, epoch)
            }
            OnApply::ProxyEnd(queries) => queries.iter().for_each(|query| self.reply_to_query(query, fx)),
            OnApply::Alloc(request) => self.maps().on_allocated(request, outcome, fx),
            OnApply::View { chunk } => {
                // The table has only an estimate for a join. That could make the new member look like the best one to drop.
                if self.cx.state.chunk(chunk).is_some_and(|record| record.view.members.len() > record.norm.into()) {
                    self.servers.invalidate_placement();
                }
                self.joins().on_view_changed(chunk, outcome, fx)
            }
            OnApply::JoinCancelled { chunk } => {
                joins.abandon(chunk);
                self.joins().on_view_changed(chunk, outcome, fx);
            }
            OnApply::Takeover { chunk, epoch } => self.takeovers().on_committed(chunk, epoch, outcome, fx),
            OnApply::Register { cs, incarnation, lost_memory, is_new } => {
                if servers.on_registered(cx, members, hold, (cs, incarnation), is_new, outcome, fx) && lost_memory {
                    log.note(format!(
                        "chunk server {cs} was last started after a crash or power loss; checking its replicas"
                    ));
                    self.leader.takeovers.waiting.on_server_returned(self.cx.now);
                    self.suspects().check_all_chunks(cs);
                }
            }
            OnApply::Scrub { client, id } => servers::on_scrub_requested(cx, log, client, id, fx),
            OnApply::ServerEvent { cs, incarnation, number } => servers.on_event_logged(cs, incarnation, number),
            OnApply::Salvaged(chunks) => self.salvage().on_chunks_changed(&chunks),
            OnApply::LossAccepted(chunks) => self.salvage().on_loss_accepted(&chunks),
            OnApply::LockBatch => self.nodes().on_lock_batch_applied(),
            OnApply::TimingBound => self.nodes().on_timing_bound_applied(),
        }
    }

    fn resume_directory_waiters(&mut self, fx: &mut Effects) {
        self.leader.directories.take_waiters(&self.cx).into_iter().for_each(|request| self.route_op(request, fx));
        self.log.request_read_index(&self.cx);
    }

    fn on_op_applied(&mut self, done: &InFlightOp, outcome: Outcome, fx: &mut Effects) {
        let mut deferred = self.leader.namespace.take_deferred();
        if outcome == Outcome::Leased {
            coverage_point!("directories.change-overtaken");
            deferred.push(done.to_request());
        }
        self.recovery.on_op_applied(&done.op);
        if let (MetaOp::ReleaseCs { cs, force }, Outcome::Op { result: Ok(_), .. }) = (&done.op, &outcome) {
            self.salvage().on_removal(*cs, *force);
        }
        self.quota_warnings.on_applied(&self.cx, &mut self.log, &done.op, &outcome);
        if let Outcome::Op { result: Ok(_), .. } = &outcome {
            crate::reporting::log_failing_disk(&self.cx, &mut self.log, &done.op);
            crate::web_tokens::log_changes(&self.cx, &mut self.log, &done.op);
        }
        match done.op {
            MetaOp::ChangeAttachment { ino, .. } => self.writer_fencing().on_changed(ino, fx),
            MetaOp::ChangeSnapshots(ref change) => {
                self.trees().on_op_applied(done.id);
                self.snapshots().on_op_applied(done.id, change, &outcome);
            }
            MetaOp::SetEncoding { ino, encoding }
                if matches!(outcome, Outcome::Op { result: Ok(_), replayed: false, .. }) =>
            {
                self.leader.encoding.on_encoding_changed(ino);
                if self.volume_events.admit(volumes::EventClass::Other, self.cx.now) {
                    self.log.record_event(&self.cx, crate::encoding::change_event(&self.cx, ino, encoding));
                }
            }
            _ => {}
        }
        if let Some(result) = self.namespace().on_applied(done, outcome, fx) {
            let MetaServer { cx, log, leader, volume_events, .. } = self;
            volumes::attachments::log_writer(cx, log, &leader.sessions, volume_events, done, &result);
            let result = result.map(|outcome| crate::owner_quotas::extend_reply(cx, done.client, &done.op, outcome));
            self.reply_to_op(done.client, done.id, &done.op, done.want, result, fx);
        }
        deferred.into_iter().for_each(|request| self.route_op(request, fx));
    }

    fn serve_reads(&mut self, fx: &mut Effects) {
        self.leader.declarations.check(&self.cx, &self.leader.sessions, &self.leader.fences);
        for ReadBatch { maps, queries } in self.log.take_ready_reads(&self.cx) {
            maps.into_iter().for_each(|request| self.maps().serve(request, fx));
            for query in queries {
                // While another session is writing the file, the query is queued until the size is known.
                let awaited = self.sizes().awaited_by(&query);
                if !awaited.is_some_and(|ino| self.leader.leases.queue_size_query(self.cx.now, ino, &query)) {
                    self.reply_to_query(&query, fx);
                }
            }
        }
    }

    fn reply_to_query(&mut self, query: &OpRequest, fx: &mut Effects) {
        if let Some(ino) = TreeReads::file_to_check(&self.cx, &self.leader.leases, query)
            && self.chunk_checks().prepare_all_chunks(ino)
        {
            coverage_point!("trees.read-waits");
            return self.leader.snapshots.tree_reads.defer(query);
        }
        if let Some(op) = self.cx.state.advance_listing(&query.op) {
            return self.leader.snapshots.tree_reads.defer(&OpRequest { op, ..query.clone() });
        }
        let mut result = namespace::evaluate(&self.cx, &self.servers, &self.leader.sessions, &self.sizes(), query);
        permissions::restrict_reply(&self.cx, &self.leader.sessions, query, &mut result);
        let Leader { fences, takeovers, .. } = &self.leader;
        let sources = Sources { cx: &self.cx, servers: &self.servers, fences, takeovers };
        if !sources.omit_unverified(&query.op, &mut result) {
            return self.leader.snapshots.tree_reads.defer(query);
        }
        let Leader { sessions, leases, directories, namespace, .. } = &mut self.leader;
        if !directories.hold_query(&self.cx, sessions, query, &result, fx)
            && !namespace.defer_if_unlinking(&self.log, leases, query, &result)
        {
            self.reply_to_op(query.client, query.id(), &query.op, query.want, result, fx);
        }
    }
}
