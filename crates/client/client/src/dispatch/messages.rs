//! Routes messages and broken connections.

use super::Client;
use crate::calls::{CallPurpose, plain_reply};
use crate::chunks::MapReply;
use crate::detours::Suggestion;
use crate::direct::Completed;
use crate::event::Event;
use crate::op::ClientAnswer;
use crate::share::Assignment;
use host::node::Effects;
use std::cmp::Reverse;
use types::{CsId, Incarnation, InodeId, LeaseEpoch, MdsId, Nanos, NodeId};
use wire::coordination::CoordinationMsg;
use wire::details::LeaseTerms;
use wire::integrity::IntegrityMsg;
use wire::meta::Grant;
use wire::names::MetaOp;
use wire::reach::ReachMsg;
use wire::share::{FirstAttempt, ShareCtl, ShareMsg};
use wire::versions::VersionMsg;
use wire::{DataCtl, FromMds, Msg};

impl Client {
    pub(super) fn on_message(&mut self, from: NodeId, message: Msg, fx: &mut Effects) {
        match (from, message) {
            (NodeId::Mds(mds), Msg::FromMds(message)) => self.on_mds_message(mds, message, fx),
            (NodeId::Mds(mds), Msg::Directory(message)) => {
                self.session.note_message(mds);
                self.writeback_handler().on_message(*message);
            }
            (NodeId::Mds(_), Msg::Coordination(message)) if !self.session.id().is_some() => {
                if let CoordinationMsg::SessionDenied(denial) = *message {
                    self.admission.on_denied(denial, fx);
                }
            }
            (NodeId::Cs(cs), Msg::Read(data)) => {
                let mut files = self.files_handler();
                files.on_replica_reply(cs, &data.ans, fx);
                files.data.fetches.note_reply(cs);
                files.with_file_of_fetch(data.id, |file| file.drive_fetch(fx, |f, fx| f.on_data(cs, data, fx)));
            }
            (NodeId::Cs(cs), Msg::Data(message)) => self.on_chunk_server_message(cs, message, fx),
            (NodeId::Cs(cs), Msg::Version(message)) => self.snapshot_reader().on_message(cs, *message, fx),
            (NodeId::Cs(cs), Msg::Integrity(IntegrityMsg::ScrubProgress { chunk, id, progress })) => {
                self.inspections.on_progress(cs, chunk, id, progress, &mut self.env);
            }
            (NodeId::Mds(leader), Msg::Reach(ReachMsg::Detour { target, mut via })) => {
                via.sort_by_key(|cs| Reverse(self.data.servers.newest(*cs)));
                self.detours.on_suggested(&self.env, self.session.id(), Suggestion { leader, target, via }, fx);
            }
            (NodeId::Cs(cs), Msg::Reach(ReachMsg::Pong { .. })) => self.detours.on_pong(self.session.id(), cs, fx),
            (NodeId::Cs(_), Msg::Forwarded(reply)) => {
                self.detours.on_reply(reply.server);
                self.on_message(NodeId::Cs(reply.server), reply.message, fx);
            }
            (NodeId::Client(client), Msg::Share(message)) => self.on_share_message(client, message, fx),
            _ => {} // A message for another role, or from a newer version.
        }
    }
    pub(super) fn on_direct_read(&mut self, Completed { cs, request, data }: Completed, fx: &mut Effects) {
        if let Msg::Data(DataCtl::Read { req, id, .. }) = request {
            self.files_handler()
                .with_file_of_fetch(id, |file| file.drive_fetch(fx, |f, fx| f.on_direct_data(id, cs, &req, data, fx)));
        } else if let Msg::Version(query) = request
            && let VersionMsg::Query { id, .. } = *query
        {
            self.snapshot_reader().on_direct_data(id, data);
        }
    }
    pub(super) fn on_reset(&mut self, node: NodeId, fx: &mut Effects) {
        match node {
            NodeId::Mds(mds) => self.session.on_reset(mds, &mut self.env),
            NodeId::Cs(cs) => {
                self.direct.on_reset(cs);
                if self.detours.on_reset(cs) {
                    self.on_chunk_server_reset(cs, false, fx);
                }
            }
            NodeId::Client(client) => self.files_handler().with_all_files(|file| file.share().on_reset(client)),
        }
    }
    fn on_chunk_server_reset(&mut self, cs: CsId, is_down: bool, fx: &mut Effects) {
        self.files_handler().on_server_reset(cs, is_down, fx);
        self.flush_handler().on_server_reset(cs, fx);
        self.snapshot_reader().on_server_reset(cs, fx);
    }

    fn on_chunk_server_message(&mut self, cs: CsId, message: DataCtl, fx: &mut Effects) {
        let mut files = self.files_handler();
        match message {
            DataCtl::Ack(reply) => files.on_replica_reply(cs, &reply, fx),
            DataCtl::FlushAck { answers, .. } => answers.iter().for_each(|reply| files.on_replica_reply(cs, reply, fx)),
            DataCtl::Allocated { ans: reply, id, runs } => {
                files.on_replica_reply(cs, &reply, fx);
                files.data.fetches.note_reply(cs);
                files.with_file_of_fetch(id, |file| {
                    file.drive_fetch(fx, |f, fx| f.on_extents(id, cs, &reply, runs, fx))
                });
            }
            DataCtl::State { ans: reply, report } => {
                files.data.servers.note_up(cs);
                files.with_file_of_chunk(reply.chunk, |file, index| file.on_position(index, cs, &reply, report, fx));
            }
            DataCtl::JoinState { ans: reply, copied, .. } => files.with_file_of_chunk(reply.chunk, |file, index| {
                file.drive_chunks(|chunks| chunks.on_join_state(index, cs, &reply, copied, fx));
            }),
            DataCtl::Backlogged => self.data.servers.note_backlog(cs, self.env.now()),
            _ => {}
        }
    }

    fn on_share_message(&mut self, from: Incarnation, message: ShareMsg, fx: &mut Effects) {
        match message.ctl.clone() {
            ShareCtl::Request(action) => {
                if let Some((ticket, op)) = self.files_handler().on_shared_writer_request(from, message, action, fx) {
                    self.start(ticket, op, fx);
                }
            }
            ShareCtl::Reply(reply) => {
                self.files_handler().with_file(message.ino, |file| file.on_proxy_reply(from, message, reply));
            }
        }
    }

    fn on_mapped(&mut self, ino: InodeId, epoch: LeaseEpoch, id: u64, reply: MapReply) {
        if let Some(Some(index)) = self.files_handler().with_file(ino, |file| file.on_mapped(epoch, id, reply)) {
            self.details.chunk_allocated(ino, index);
        }
    }

    pub(super) fn on_mds_message(&mut self, from: MdsId, message: FromMds, fx: &mut Effects) {
        let now = self.env.now();
        self.session.note_message(from);
        match message {
            // The session.
            FromMds::AttachOk { session, term, settled, revoked, servers, stamp } => {
                if self.session.expects_attach_ok(from, term) {
                    self.on_attached(session, term, now);
                    self.session.on_confirmed(Nanos(stamp), settled, servers, fx);
                    self.resume_session(revoked, fx);
                }
            }
            FromMds::RenewOk { term, settled, servers, settings, stamp } => {
                if self.session.is_attached_in(term) {
                    self.session.set_settings(settings);
                    self.session.on_confirmed(Nanos(stamp), settled, servers, fx);
                    self.files_handler().return_old_leases(fx);
                    self.files_handler().tick_fetches(fx);
                }
            }
            FromMds::SessionGone { session, term } => self.on_session_gone(session, term),
            FromMds::NotLeader { leader, mds } => {
                if self.session.on_not_leader(from, leader, mds, now, fx) {
                    self.attach(fx);
                }
            }

            // Calls and queries.
            FromMds::MetaOk { session, slot, seq, outcome, grant, cacheable } => {
                self.on_call_reply(plain_reply(session, slot, seq, outcome, grant, cacheable), fx);
            }
            FromMds::DetailedReply(reply) => self.on_call_reply(*reply, fx),
            FromMds::ReplyWithSnapshots(reply) => {
                let (mut reply, snapshots) = *reply;
                reply.terms.snapshots = snapshots;
                self.on_call_reply(reply, fx);
            }
            FromMds::ReplyWithOwners(reply) => {
                let (mut reply, snapshots, owners) = *reply;
                reply.terms = LeaseTerms { snapshots, owners: Some(owners), ..reply.terms };
                self.on_call_reply(reply, fx);
            }
            FromMds::Status { id, report } => self.on_query_reply(id, report.current, ClientAnswer::Status(report)),
            FromMds::Events { id, current, events } => self.on_query_reply(id, current, ClientAnswer::Events(events)),
            FromMds::ScrubStarted { id, run } => {
                if self.queries.accept_scrub_started(id) {
                    self.ops.complete(id, Ok(ClientAnswer::Scrubbing(run)), now);
                }
            }
            FromMds::Locked { number } => self.lock_handler().on_granted(number),
            FromMds::InvalidateAttrs { term, number, inos } => {
                self.attr_cache.on_invalidate(term, number, inos, &mut self.session, &mut self.env, fx);
            }
            // A write proxy has no application that could have the file open, or release it.
            FromMds::Orphaned { ino } if self.env.config().is_write_proxy() => {
                self.calls.call(CallPurpose::ReleaseOrphan, MetaOp::Forget { ino })
            }
            FromMds::Orphaned { ino } => self.env.notify_once(Event::Nameless { ino }),

            // Leases.
            FromMds::Grant(grant) => self.on_grant(grant, LeaseTerms::default(), fx),
            FromMds::GrantWithTerms(grant, terms) => self.on_grant(*grant, terms, fx),
            FromMds::GrantWithSnapshots(grant) => {
                let (grant, terms, snapshots) = *grant;
                self.on_grant(grant, LeaseTerms { snapshots, ..terms }, fx);
            }
            FromMds::GrantWithOwners(grant) => {
                let (grant, terms, snapshots, owners) = *grant;
                self.on_grant(grant, LeaseTerms { snapshots, owners: Some(owners), ..terms }, fx);
            }
            FromMds::Recall { ino, .. } | FromMds::Revoke { ino, .. } if self.writeback.is_abandoned(ino) => {}
            FromMds::Recall { ino, epoch, .. } => {
                self.files_handler().with_opened_file(ino, |file| file.on_recall(epoch, fx));
            }
            FromMds::ReturnOk { ino, epoch } => {
                self.files_handler().with_file(ino, |file| file.on_returned(epoch));
            }
            FromMds::Revoke { ino, epoch } => self.files_handler().on_revoked(ino, epoch, fx),
            FromMds::QueryFileEnd { ino, epoch, number } => {
                self.files_handler().with_file(ino, |file| file.report_size(epoch, number, fx));
            }
            FromMds::Quotas(quotas) => {
                for (ino, quota) in quotas {
                    self.files.accounts_mut(ino).into_iter().for_each(|file| file.set_directory(quota.directory));
                }
            }
            FromMds::OwnerQuotas(quotas) => {
                for (ino, terms) in quotas {
                    self.files.accounts_mut(ino).into_iter().for_each(|file| file.set_owner_terms(terms));
                }
            }
            FromMds::Shared { ino, share: epoch, proxy, addr: address, attr, layout, newest_chunk } => {
                let begun = FirstAttempt { truncate_gen: attr.truncate_gen, newest_chunk };
                let assignment = Assignment { epoch, proxy, address, begun, size: attr.size, layout };
                self.files_handler().on_proxy_assigned(ino, assignment, fx);
            }

            // Chunks.
            FromMds::Mapped { ino, epoch, id, chunks } => {
                self.on_mapped(ino, epoch, id, MapReply { chunks, stripes: None, hole_end: None })
            }
            FromMds::MappedWithStripes { ino, epoch, id, chunks, stripes } => {
                self.on_mapped(ino, epoch, id, MapReply { chunks: Ok(chunks), stripes: Some(stripes), hole_end: None })
            }
            FromMds::MappedHole { ino, epoch, id, end, has_stripes } => {
                let (chunks, stripes) = (Ok(Vec::new()), has_stripes.then(Vec::new));
                self.on_mapped(ino, epoch, id, MapReply { chunks, stripes, hole_end: Some(end) })
            }
            FromMds::JoinBegun { ino, epoch, index } => {
                self.files_handler().with_file(ino, |file| file.chunks().on_join_begun(epoch, index));
            }
            FromMds::ViewUpdate { ino, epoch, chunk, view } => {
                self.files_handler().with_file(ino, |file| file.drive_chunks(|c| c.on_view(epoch, chunk, view, fx)));
            }
            FromMds::Sites(map) => self.data.servers.sites.update(&map),
            FromMds::Down { cs } => {
                self.detours.on_down(cs);
                self.data.servers.note_down(cs);
                self.on_chunk_server_reset(cs, true, fx);
            }
        }
    }
    pub(super) fn on_grant(&mut self, grant: Grant, terms: LeaseTerms, fx: &mut Effects) {
        let ino = grant.ino;
        if self.writeback.is_abandoned(ino) {
            return;
        }
        self.files_handler().on_grant(grant, terms, fx);
        self.writeback_handler().log_lease(ino);
        self.writeback_handler().try_handover(ino);
    }
    fn on_query_reply(&mut self, ticket: u64, is_current: bool, answer: ClientAnswer) {
        if self.queries.accept_reply(ticket, is_current, &self.session, self.env.now()) {
            self.ops.complete(ticket, Ok(answer), self.env.now());
        }
    }
}
