//! Routes messages and broken connections to the components.

use super::{Leader, MetaServer};
use crate::fences::FenceReply;
use crate::members::request_preference;
use crate::permissions::protection;
use crate::recovery::is_size_query;
use crate::reporting;
use crate::requests::{Attaching, MapRequest, OpRequest, Restriction, ReturnedLease};
use crate::risks::Cluster;
use crate::servers;
use crate::servers::{Heartbeat, Registration};
use crate::volume_status::Facts;
use crate::volumes;
use host::node::Effects;
use marks::coverage_point;
use types::{CsId, Incarnation, NodeId, SessionId};
use wire::admin::ledger::LedgerMsg;
use wire::admin::{AdminMsg, Reply, Request};
use wire::coordination::CoordinationMsg;
use wire::directories::DirectoryMsg;
use wire::health::HealthMsg;
use wire::integrity::IntegrityMsg;
use wire::names::MetaOp;
use wire::node_relay::NodeRelay;
use wire::stripes::StripeMsg;
use wire::versions::VersionMsg;
use wire::volume::VolumeMsg;
use wire::{CsToMds, FromMds, LeaseKind, MdsToCs, Msg, ToMds};

impl MetaServer {
    /// Handles a message, unless it has to wait in the backlog.
    pub(super) fn receive(&mut self, from: NodeId, message: Msg, fx: &mut Effects) {
        match from {
            NodeId::Client(client) if self.is_leader() => {
                self.leader.routes.record_direct(self.cx.now, client, &message)
            }
            NodeId::Client(client) if self.redirects.relay(&self.cx, client, &message, fx) => return,
            _ => {}
        }
        self.spacing.is_long_turn |= crate::backlog::is_huge(&message);
        let peers = self.servers.len() + self.cx.state.counts().sessions as usize;
        let admitted = match self.is_leader() {
            true => self.leader.backlog.admit(from, message, peers, !self.budgets.messages.is_spent()),
            false => Some((message, 0)),
        };
        if let Some((message, cost)) = admitted {
            self.budgets.messages.charge(cost);
            self.route(from, message, fx);
        }
    }

    pub(super) fn route(&mut self, from: NodeId, message: Msg, fx: &mut Effects) {
        let MetaServer { cx, log, members, servers, leader, .. } = self;
        match (from, message) {
            (NodeId::Mds(peer), Msg::Raft(message)) => members.receive_raft(cx, log, peer, *message, fx),
            (NodeId::Mds(peer), Msg::Snapshot(transfer)) if !cx.state.has_member_left(peer) => {
                log.receive_transfer(peer, transfer, fx)
            }
            (NodeId::Mds(peer), Msg::Integrity(message)) => match message {
                IntegrityMsg::Removed => {
                    let has_chunk_servers = servers.values().any(|server| server.is_running(cx.now));
                    let is_serving = cx.is_leader() && has_chunk_servers && !leader.hold.is_active(cx);
                    members.handle_removed(cx, log, peer, is_serving, fx)
                }
                IntegrityMsg::Vitals(vitals) if cx.is_peer(peer) => members.record_vitals(cx, peer, vitals, fx),
                IntegrityMsg::Event { text } if cx.is_leader() && cx.is_peer(peer) => log.propose_event_line(cx, text),
                message => self.digests.handle(cx, log, peer, message, fx),
            },
            (NodeId::Mds(peer), Msg::NodeRelay(NodeRelay { client, message })) if cx.is_peer(peer) => {
                let message = message.into();
                if cx.other_leader() == Some(peer) {
                    members.on_relayed_reply(cx);
                    fx.send.push((NodeId::Client(client), message));
                } else if cx.is_leader() && leader.routes.accept(cx, client, peer, &message) {
                    self.route(NodeId::Client(client), message, fx);
                }
            }
            (_, Msg::Ha(message)) => leader.watchers.handle(cx, log, members, from, *message, fx),
            (_, Msg::Access(message)) => self.route_access(from, *message, fx),
            (_, Msg::Admin(message)) => self.route_admin(from, *message, fx),
            (_, Msg::ToMds(ToMds::Death { node, incarnation })) => self.route_death(node, incarnation, fx),

            (NodeId::Client(client), Msg::Volume(message)) => match *message {
                VolumeMsg::ListSnapshotted { after } if cx.is_leader() => {
                    let page = leader.snapshots.summaries(&cx.state, after, |_| true);
                    fx.send.push((from, VolumeMsg::Snapshotted(page).into()));
                }
                VolumeMsg::ListBases { after } if cx.is_leader() => {
                    fx.send.push((from, leader.bases.list(cx, after).into()))
                }
                VolumeMsg::StatusRequest(request) => {
                    let facts =
                        Facts { cx, servers, sessions: &leader.sessions, encoding: &leader.encoding, scoped: None };
                    let reply = leader.volume_statuses.handle(&facts, client, request);
                    fx.send.extend(reply.map(|reply| (from, reply.into())));
                }
                message => volumes::handle(cx, log, &leader.sessions, &mut self.volume_events, client, message, fx),
            },
            (NodeId::Client(client), Msg::Coordination(message)) => match *message {
                CoordinationMsg::Origin(origin) => self.origins.insert(client, origin),
                message => self.nodes().handle(client, message, fx),
            },
            (NodeId::Client(client), Msg::ToMds(ToMds::Status { id })) => {
                if let Some(census) = leader.counting.request(cx, servers, &mut self.budgets.census, (client, id)) {
                    self.reporter().send_status((client, id), census, fx);
                }
            }
            (NodeId::Client(client), Msg::ToMds(ToMds::Events { id, after, limit })) => {
                reporting::send_events(cx, client, id, after, limit, fx)
            }
            (NodeId::Client(_), Msg::Health(HealthMsg::Query)) => {
                let health = self.reporter().health(&self.observations);
                fx.send.push((from, Msg::Health(HealthMsg::Reply(Box::new(health)))));
            }
            (NodeId::Client(_), Msg::Health(HealthMsg::QueryRisks)) => {
                let risks = self.risks.report(Cluster { cx, log, members, servers });
                fx.send.push((from, Msg::Health(HealthMsg::Risks(risks.map(Box::new)))));
            }
            (NodeId::Client(_), Msg::Health(HealthMsg::QuerySites)) => {
                let sites = self.risks.report_sites(Cluster { cx, log, members, servers });
                fx.send.push((from, Msg::Health(HealthMsg::Sites(sites.map(Box::new)))));
            }
            (NodeId::Client(_), Msg::Health(HealthMsg::QuerySpace)) => {
                let space = self.reporter().space();
                fx.send.push((from, Msg::Health(HealthMsg::Space(space.map(Box::new)))));
            }
            (NodeId::Client(_), Msg::Health(HealthMsg::QueryFailover)) => {
                let report = self.risks.report_failover(Cluster { cx, log, members, servers });
                fx.send.push((from, Msg::Health(HealthMsg::Failover(Box::new(report)))));
            }
            (NodeId::Cs(_) | NodeId::Mds(_), Msg::Health(HealthMsg::Probe(probe))) => {
                members.paths_mut().on_probe(cx, from, *probe, fx)
            }
            (NodeId::Mds(peer), Msg::Health(HealthMsg::ProbeReply)) => members.paths_mut().on_reply(peer),
            (NodeId::Mds(peer), Msg::Health(HealthMsg::Location(location)))
                if cx.is_leader() && cx.state.member(peer).is_some() =>
            {
                log.propose_location(cx, from, location)
            }
            (NodeId::Client(_), Msg::Health(HealthMsg::QueryRecords)) => {
                let records = crate::reporting::admin_records(cx);
                fx.send.push((from, Msg::Health(HealthMsg::Records(records.map(Box::new)))));
            }
            (NodeId::Client(_), Msg::Health(HealthMsg::QueryJobs)) => {
                fx.send.push((from, Msg::Health(HealthMsg::Jobs(self.list_jobs()))));
            }
            (NodeId::Cs(_) | NodeId::Mds(_), Msg::Health(HealthMsg::Hardware(hardware))) => {
                self.risks.record_hardware(from, *hardware)
            }
            (NodeId::Client(client), Msg::ToMds(message)) if cx.is_leader() => self.route_client(client, message, fx),
            (NodeId::Client(client), Msg::Directory(message)) if cx.is_leader() => {
                self.route_holder(client, *message, fx)
            }
            (NodeId::Client(_), Msg::ToMds(_) | Msg::Directory(_)) => {
                fx.send.push((
                    from,
                    Msg::FromMds(FromMds::NotLeader { leader: cx.other_leader(), mds: members.addresses(cx) }),
                ));
            }

            (NodeId::Cs(cs), Msg::Health(HealthMsg::Disk(report))) => servers.record_disk(cs, report),
            (NodeId::Cs(cs), Msg::Directory(message)) if cx.is_leader() => {
                servers.record_reservation(cx, cs, *message, fx)
            }
            (NodeId::Cs(cs), Msg::Integrity(message)) if cx.is_leader() => {
                servers.handle_integrity_message(cx, log, cs, message, fx)
            }
            (_, Msg::Reach(message)) if cx.is_leader() => self.views().handle_reach_message(from, message),
            (NodeId::Cs(cs), Msg::Version(message)) if cx.is_leader() => {
                if let VersionMsg::Settled { epoch, positions } = &*message {
                    self.encoding().on_settled(cs, *epoch, positions);
                }
                if matches!(*message, VersionMsg::Pruned { .. } | VersionMsg::Runs { .. }) {
                    self.bases().on_server_message(cs, (*message).clone(), fx);
                }
                self.snapshots().on_server_message(cs, *message, fx)
            }
            (NodeId::Cs(cs), Msg::Stripe(message)) if cx.is_leader() && !leader.hold.is_active(cx) => match *message {
                StripeMsg::Inspected { id, replicas } if is_size_query(id) => {
                    self.recovery.on_sizes(cx, servers, id, &replicas)
                }
                message => self.encoding().on_server_message(cs, message, fx),
            },
            (NodeId::Client(_), Msg::Stripe(query)) => {
                fx.send.extend(self.encoding().answer(*query, |_| true).map(|reply| (from, reply.into())))
            }
            (NodeId::Cs(cs), Msg::Data(message)) => self.joins().handle_message(cs, message, fx),
            (NodeId::Cs(cs), Msg::CsToMds(message)) if cx.is_leader() => self.route_server(cs, message, fx),
            (NodeId::Cs(_), Msg::CsToMds(_)) => {
                fx.send.push((
                    from,
                    Msg::MdsToCs(MdsToCs::NotLeader { leader: cx.other_leader(), mds: members.addresses(cx) }),
                ));
            }
            _ => {} // The message is for another role or from a newer version.
        }
    }

    /// Routes a message from a client. Leader only.
    fn route_client(&mut self, client: Incarnation, message: ToMds, fx: &mut Effects) {
        let (session, incarnation) = match message {
            ToMds::Attach { incarnation, session, held, ends, may_cache, sharing, description, stamp } => {
                let who = Attaching { held, stamp, sharing, description };
                return match session.is_some() {
                    _ if incarnation != client => {}
                    true => self.clients().attach(client, session, who, ends, fx),
                    false => self.clients().open(client, who, may_cache, fx),
                };
            }
            ToMds::Scrub { id } => return servers::request_scrub(&self.cx, &self.servers, &mut self.log, client, id),
            ToMds::Status { .. } | ToMds::Events { .. } | ToMds::Death { .. } => return,
            ToMds::Renew { session, incarnation, .. }
            | ToMds::Detach { session, incarnation }
            | ToMds::Meta { session, incarnation, .. }
            | ToMds::Remove { session, incarnation, .. }
            | ToMds::Map { session, incarnation, .. }
            | ToMds::Return { session, incarnation, .. }
            | ToMds::ViewChange { session, incarnation, .. }
            | ToMds::Unsettled { session, incarnation, .. }
            | ToMds::RecallProgress { session, incarnation, .. }
            | ToMds::FileEndReply { session, incarnation, .. }
            | ToMds::InvalidateAck { session, incarnation, .. }
            | ToMds::RevokeAck { session, incarnation, .. } => (session, incarnation),
        };
        if self.admit(client, session, incarnation, fx) {
            self.route_session(client, session, message, fx);
        }
    }

    /// Routes a message from a client with metadata write-back. Leader only.
    fn route_holder(&mut self, client: Incarnation, message: DirectoryMsg, fx: &mut Effects) {
        let (DirectoryMsg::Batch { session, .. } | DirectoryMsg::Lost { session, .. }) = message else { return };
        if !self.admit(client, session, client, fx) {
            return;
        }
        match message {
            DirectoryMsg::Batch { stamp, mut batch, .. } => {
                protection::restrict_batch(&self.cx, &mut self.leader.reserved, (client, session), &mut batch, fx);
                self.directories().handle(client, session, stamp, batch, fx)
            }
            DirectoryMsg::Lost { number, content, .. } => {
                let MetaServer { cx, log, leader: Leader { sessions, directories, .. }, .. } = self;
                let is_logged = directories.losses.log(cx, log, sessions, (session, number), content);
                fx.send.extend(is_logged.then(|| (NodeId::Client(client), DirectoryMsg::LostOk { number }.into())));
            }
            _ => {}
        }
    }

    /// Returns true if a message comes from an attached session. Otherwise tells its sender to attach.
    pub(super) fn admit(
        &mut self,
        client: Incarnation,
        session: SessionId,
        incarnation: Incarnation,
        fx: &mut Effects,
    ) -> bool {
        let is_attached = incarnation == client && self.leader.sessions.record_contact(&self.cx, session, client);
        if is_attached {
            // An earlier duplicate of its `Attach` would no longer match the leases that it holds.
            self.leader.backlog.forget(NodeId::Client(client));
            self.leader.attaches.forget(client);
        } else {
            // The client must first attach in this term and declare its leases. If its session has ended, it finds
            // out then.
            coverage_point!("session.not-attached");
            let reply = FromMds::NotLeader { leader: Some(self.cx.id), mds: self.members.addresses(&self.cx) };
            fx.send.push((NodeId::Client(client), Msg::FromMds(reply)));
        }
        is_attached
    }

    /// Routes a message from an attached session.
    fn route_session(&mut self, client: Incarnation, session: SessionId, message: ToMds, fx: &mut Effects) {
        let MetaServer { cx, log, leader: Leader { sessions, leases, .. }, .. } = self;
        match message {
            ToMds::Renew { ends, load, stamp, .. } => self.clients().renew(session, ends, load, stamp, fx),
            ToMds::Detach { .. } => self.session_endings().detach(session, fx),
            ToMds::Meta { slot, seq, op, want, .. } => {
                self.route_op(
                    OpRequest { client, session, slot, seq, op, want, remover: None, restriction: Restriction::None },
                    fx,
                );
            }
            ToMds::Remove { slot, seq, op, remover, .. } => {
                let (want, remover) = (LeaseKind::None, Some(remover));
                self.route_op(
                    OpRequest { client, session, slot, seq, op, want, remover, restriction: Restriction::None },
                    fx,
                );
            }
            ToMds::InvalidateAck { term, number, .. } => {
                self.namespace().handle_invalidate_ack(session, term, number, fx);
                self.batch_replies().serve_held_replies(fx);
            }
            ToMds::Map { ino, epoch, first, count, allocate, id, .. } => {
                self.maps().handle(MapRequest { session, ino, epoch, id, first, count }, allocate, fx);
            }
            ToMds::ViewChange { ino, epoch, changes, .. } => {
                for (chunk, ver, request) in changes {
                    self.views().handle_request(session, ino, epoch, chunk, ver, request, fx);
                }
            }
            ToMds::Unsettled { ino, epoch, chunk, .. } => {
                self.suspects().handle_unsettled_chunk(session, ino, epoch, chunk, fx)
            }
            ToMds::Return { ino, epoch, end, lasts, .. } => {
                leases.handle_return(cx, log, sessions, ReturnedLease { session, ino, epoch, lasts }, end, fx);
            }
            ToMds::RecallProgress { ino, epoch, remaining, .. } => {
                leases.handle_recall_progress(cx, session, ino, epoch, remaining)
            }
            ToMds::RevokeAck { ino, epoch, end, .. } => {
                leases.handle_revoke_ack(cx, log, sessions, session, ino, epoch, end, fx)
            }
            ToMds::FileEndReply { number, end, .. } => leases.handle_end_reply(cx, log, session, number, end),
            ToMds::Attach { .. }
            | ToMds::Status { .. }
            | ToMds::Events { .. }
            | ToMds::Scrub { .. }
            | ToMds::Death { .. } => {}
        }
    }

    pub(super) fn route_op(&mut self, request: OpRequest, fx: &mut Effects) {
        let MetaServer { cx, log, leader: Leader { sessions, leases, fences, reserved, .. }, .. } = self;
        match request.op {
            _ if protection::is_refused(cx, sessions, reserved, &request) => {
                crate::details::send_reply(cx, request.client, request.id(), Err(wire::names::MetaError::Protected), fx)
            }
            MetaOp::EndSession { session } => fences.end_session(cx, log, sessions, leases, session, request, fx),
            _ => {
                if let Some(change) = self.admission().admit(request, fx)
                    && let Some(change) = self.snapshots().intercept(change, fx)
                {
                    self.namespace().handle(change, fx);
                }
            }
        }
    }

    /// Routes a message from a chunk server. Leader only.
    fn route_server(&mut self, from: CsId, message: CsToMds, fx: &mut Effects) {
        let MetaServer { cx, log, members, observations, servers, leader, budgets, .. } = self;
        let Leader { backlog, hold, leases, fences, views, joins, takeovers, encoding, .. } = leader;
        if !servers.screen(cx, log, from, &message, fx) {
            return;
        }
        match message {
            CsToMds::Register { cs, incarnation, boot, lost_memory, addr, host, site, space, proxy }
                if cs == from && !hold.is_awaiting_adoption(cx, cs) =>
            {
                let registration = Registration { incarnation, boot, lost_memory, addr, host, site, space, proxy };
                servers.register(cx, log, observations, cs, registration, fx);
            }
            CsToMds::Inventory { cs, incarnation, part, last, replicas, unusable }
                if cs == from && servers.is_current(cs, incarnation) =>
            {
                encoding.on_inventory(cx, cs, (part, last), &replicas, &unusable);
                servers.record_inventory(cs, part, last, unusable);
                let is_busy =
                    |chunk| takeovers.contains(chunk) || views.is_changing(chunk) || encoding.is_building_on(cs, chunk);
                servers.reconcile(cx, log, hold, &mut budgets.messages, (cs, &replicas), is_busy, fx);
                if last {
                    self.suspects().check_unusable_replicas(cs);
                }
                fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(MdsToCs::InventoryOk { incarnation, part })));
            }
            CsToMds::Heartbeat { cs, incarnation, space, load, last_error, tails, resyncing, stalled }
                if cs == from =>
            {
                let Some(server) = servers.get(cs).filter(|_| servers.is_current(cs, incarnation)) else {
                    // The server must register with this leader first.
                    let reply = MdsToCs::NotLeader { leader: Some(cx.id), mds: members.addresses(cx) };
                    return fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(reply)));
                };
                let rate_limit = self.recovery.charge_fetched(space.fetched.saturating_sub(server.space.fetched));
                joins.record_progress(cx, server, &resyncing);
                fx.send.extend(fences.retirement_news_for(cs).map(|news| (NodeId::Cs(cs), Msg::MdsToCs(news))));
                let heartbeat = Heartbeat { incarnation, space, load, last_error, resyncing, stalled };
                servers.heartbeat(cx, members, cs, heartbeat, rate_limit, fx);
                self.suspects().on_heartbeat(cs, space.unclean, tails);
            }
            CsToMds::SessionFenced { cs, session, epoch, reports } if cs == from => {
                let reply = FenceReply { cs, session, epoch, reports, is_last: true };
                fences.handle_reply(cx, log, leases, backlog, reply, |chunk| takeovers.contains(chunk), fx);
            }
            CsToMds::SessionFencedPart { session, epoch, reports } => {
                let reply = FenceReply { cs: from, session, epoch, reports, is_last: false };
                fences.handle_reply(cx, log, leases, backlog, reply, |chunk| takeovers.contains(chunk), fx);
            }
            CsToMds::Fenced { cs, epoch, report, .. } if cs == from => {
                self.takeovers().on_fenced(cs, epoch, report, Vec::new(), None, fx)
            }
            CsToMds::FencedWitness { epoch, report, sessions } => {
                self.takeovers().on_fenced(from, epoch, report, sessions, None, fx)
            }
            CsToMds::FencedAfterPowerLoss { epoch, report, sessions, writers } => {
                self.takeovers().on_fenced(from, epoch, report, sessions, Some(writers), fx)
            }
            CsToMds::MarkedClean { cs, epoch, ok, report } if cs == from => {
                self.takeovers().on_marked_clean(cs, epoch, ok, report, fx)
            }
            CsToMds::Converged { cs, chunk, replica, epoch, ok } if cs == from => {
                self.takeovers().on_converged(cs, chunk, replica, epoch, ok, fx)
            }
            CsToMds::Replaced { cs, epoch, ok, report } if cs == from => {
                self.takeovers().on_replaced(cs, epoch, ok, report, fx)
            }
            CsToMds::Verified { cs, incarnation, number, replicas } if cs == from => {
                self.recovery().handle_verified(cs, incarnation, number, &replicas)
            }
            CsToMds::Deleted { cs, chunk, replica } if cs == from => servers.record_deletion(cs, chunk, replica),
            _ => {} // The id in the message does not match the sender, or the server has to try again.
        }
    }

    fn route_admin(&mut self, from: NodeId, message: AdminMsg, fx: &mut Effects) {
        let MetaServer { cx, log, members, leader, .. } = self;
        match (from, message) {
            (NodeId::Client(_), AdminMsg::Request(request)) => {
                fx.send.extend(self.serve_operator(from, request).map(|reply| (from, AdminMsg::Reply(reply).into())));
            }
            (NodeId::Mds(id), AdminMsg::Member(report)) if cx.state.member(id).is_some() => {
                members.record_report(id, report)
            }
            (NodeId::Cs(cs), AdminMsg::Horizon(horizon)) if cx.is_leader() => {
                leader.hold.check_horizon(cx, log, cs, horizon, leader.leases.newest());
            }
            (NodeId::Cs(cs), AdminMsg::Ledger(LedgerMsg::Page { survey, after, entries })) => {
                leader.salvage.on_ledger(cx, cs, (survey, after), entries, fx);
            }
            (NodeId::Cs(cs), AdminMsg::Ledger(LedgerMsg::Stored { id })) => self.ledger.on_stored(cs, id),
            (NodeId::Cs(cs), AdminMsg::Replicas { survey, after, mut replicas }) => {
                self.bases().on_survey(&mut replicas);
                self.leader.salvage.on_replicas(&self.cx, cs, (survey, after), replicas, fx);
            }
            _ => {}
        }
    }

    /// Returns the reply to an operator's request, unless that follows later.
    fn serve_operator(&mut self, client: NodeId, request: Request) -> Option<Reply> {
        if matches!(request, Request::Status | Request::UnreadableFiles { .. }) {
            self.encoding().refresh_count();
        }
        let cx = &self.cx;
        Some(match request {
            Request::BeginBackup { token, .. } | Request::ReadBackup { token, .. } if !cx.has_proved_access(token) => {
                Reply::NeedsToken { directory: cx.options.directory.clone() }
            }
            Request::BeginBackup { index, .. } => self.log.begin_backup(cx, index),
            Request::ReadBackup { piece, .. } => self.log.read_backup(client, piece)?,
            _ if !cx.is_leader() => Reply::NotLeader,
            Request::Status => Reply::Status(Box::new(self.metadata_reporter().metadata_status())),
            Request::Finalize { level } => {
                let status = self.metadata_reporter().metadata_status();
                self.log.finalize_upgrade(cx, level, &status);
                Reply::Status(Box::new(status))
            }
            Request::PreferSite { site } => match request_preference(cx, &mut self.log, site) {
                Ok(true) => Reply::Status(Box::new(self.metadata_reporter().metadata_status())),
                Ok(false) => Reply::Pending,
                Err(reason) => Reply::Refused(reason),
            },
            Request::RestoreReport { after } => Reply::Page(reporting::reported_files(cx, after)),
            Request::UnreadableFiles { after } => Reply::Page(reporting::unreadable_files(
                cx,
                &self.servers,
                self.leader.encoding.unreadable_files(),
                after,
            )),
            Request::AcceptLoss { files, allow_zeros } => self.accept_loss(&files, allow_zeros),
            Request::DropShards { files } => self.salvage().accept_loss(files, true, &Default::default()),
            Request::WaitingChunks => Reply::Waiting(reporting::waiting_chunks(cx, &self.leader.takeovers.waiting)),
            Request::ContinueWithout { servers } => {
                self.takeovers().continue_without(&servers);
                Reply::Waiting(reporting::waiting_chunks(&self.cx, &self.leader.takeovers.waiting))
            }
        })
    }

    /// The lost chunks come first, because some may lie over the stripes that are salvaged then.
    fn accept_loss(&mut self, files: &[types::InodeId], allow_zeros: bool) -> Reply {
        let is_salvaging = allow_zeros && self.leader.encoding.is_salvaging(files);
        if let Some(reply) = is_salvaging.then(|| self.encoding().salvage(files)).flatten() {
            return reply;
        }
        let kept = match self.leader.salvage.is_surveying() {
            true => Default::default(),
            false => self.leader.encoding.salvageable(&self.cx, &self.servers, |_| true).map(|(id, _)| id).collect(),
        };
        match self.salvage().accept_loss(files.to_vec(), allow_zeros, &kept) {
            reply @ Reply::Files(_) if allow_zeros => self.encoding().salvage(files).unwrap_or(reply),
            reply => reply,
        }
    }

    /// Routes a parent process's report that a node has died.
    fn route_death(&mut self, node: NodeId, incarnation: Incarnation, fx: &mut Effects) {
        match node {
            NodeId::Cs(cs) => {
                if self.servers.confirm_death(cs, incarnation) {
                    self.next_sweep = self.next_sweep.min(self.cx.now);
                }
            }
            NodeId::Mds(peer) => self.log.peer_died(&self.cx, peer),
            NodeId::Client(client) => self.session_endings().handle_death(client, fx),
        }
    }

    pub(super) fn handle_reset(&mut self, node: NodeId) {
        self.leader.backlog.forget(node);
        match node {
            NodeId::Cs(cs) => {
                if self.servers.disconnected(&self.cx, cs) {
                    self.next_sweep = self.next_sweep.min(self.cx.now);
                }
            }
            NodeId::Client(client) => {
                // A client's id is never used again after it has exited.
                self.cx.features.remove(&node);
                self.origins.forget(client);
                self.leader.attaches.on_disconnected(client);
                self.redirects.forget(client);
                self.leader.coordinator.disconnected(&self.cx.state, client);
                self.leader.sessions.disconnected(&self.cx, client);
            }
            NodeId::Mds(_) => {}
        }
    }
}
