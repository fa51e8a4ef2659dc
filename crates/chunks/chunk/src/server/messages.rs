//! Routes received messages to the components.

use super::Router;
use crate::fences::{ChunkFence, Part, SessionFence};
use crate::link::{MdsLink, Registration, listing};
use crate::paths;
use crate::replicas::Context;
use crate::requests::read;
use crate::resync::{MergeCommand, ReplaceCommand, source};
use crate::versions::{PruneRequest, Request, TrimRequest};
use crate::work::{PullKind, Read, Requester, VerifyJob};
use replica::member::Access;
use types::{MdsId, NodeId};
use wire::access::AccessMsg;
use wire::admin::AdminMsg;
use wire::directories::DirectoryMsg;
use wire::events::Kind;
use wire::health::HealthMsg;
use wire::holders::{HolderMsg, ReplicaSize};
use wire::jobs::Job;
use wire::server::EndedSessions;
use wire::settings::TRASH_HOURS;
use wire::stripes::StripeMsg;
use wire::versions::{VersionData, VersionMsg};
use wire::volume::{USAGE_CHUNKS_MAX, VolumeMsg};
use wire::{DataCtl, MdsToCs, Msg, ReplicaRequest};

impl Router {
    pub(super) fn on_message(&mut self, cx: &mut Context, from: NodeId, message: Msg) {
        match self.paths.receive(cx, &self.read_load, from, message) {
            Some((from, read)) if self.requests.must_queue_read(&self.read_load, &cx.cfg.bounds, from, &read) => {
                self.requests.queue_read(from, read)
            }
            Some((from, message)) => self.route(cx, from, message),
            None => {}
        }
    }

    pub(super) fn start_queued_reads(&mut self, cx: &mut Context) {
        while let Some((from, read)) = self.requests.next_read(&self.read_load, &cx.cfg.bounds) {
            self.route(cx, from, read);
        }
    }

    fn route(&mut self, cx: &mut Context, from: NodeId, message: Msg) {
        match (message, from) {
            (Msg::Write(write), _) => {
                self.scrubber.note_client_request(cx.now);
                self.requests.write(cx, from, write);
            }
            (Msg::Relay(relayed), NodeId::Client(_) | NodeId::Cs(_)) => {
                self.scrubber.note_client_request(cx.now);
                self.requests.on_relayed_write(cx, &self.read_load, from, *relayed);
            }
            (Msg::Data(control), _) => self.on_data_control(cx, from, control),
            (Msg::ReplicaData(piece), _) => self.resync.on_source_data(cx, from, piece),
            (Msg::Integrity(message), _) => self.scrubber.on_message(cx, self.link.leader(), from, message),
            (Msg::Version(message), NodeId::Cs(cs)) => {
                if let Some(message) = self.stripes.on_reply(cx, cs, *message) {
                    self.on_version_message(cx, from, message);
                }
            }
            (Msg::Version(message), _) => self.on_version_message(cx, from, *message),
            (Msg::Stripe(message), _) => match *message {
                StripeMsg::Build(ref order) if !self.link.accept_term(order.epoch.term()) => {}
                message => {
                    if matches!(from, NodeId::Client(_)) {
                        self.scrubber.note_client_request(cx.now);
                    }
                    self.stripes.on_message(cx, &mut self.read_load, from, message);
                }
            },
            (Msg::Repair(reply), _) => self.scrubber.on_repair_reply(cx, from, reply),
            (Msg::MdsToCs(message), NodeId::Mds(sender)) if !cx.storage.has_failed() => {
                self.on_mds_message(cx, sender, message)
            }
            (Msg::Health(HealthMsg::ProbeReply), NodeId::Mds(sender)) => self.link.prober.on_reply(sender),
            (Msg::Reach(message), _) => {
                let is_serving = cx.check_available().is_ok() && !self.requests.is_stuck(cx.now);
                paths::on_check_message(cx, self.link.leader(), is_serving, from, message);
            }
            (Msg::Volume(message), _) => {
                if let Some(reply) = measure(cx, &message) {
                    cx.send(from, reply.into());
                }
            }
            (Msg::Directory(message), NodeId::Mds(_)) if !cx.storage.has_failed() => {
                if let DirectoryMsg::Reserve { term, bytes } = *message
                    && self.link.accept_term(term)
                {
                    self.link.reservation.on_request(cx, bytes);
                }
            }
            (Msg::Access(message), NodeId::Mds(_)) => {
                if let AccessMsg::Permits { id, client, permits } = *message {
                    for request in self.permits.on_permits(cx, id, client, permits) {
                        self.on_message(cx, NodeId::Client(client), request);
                    }
                }
            }
            (Msg::Admin(message), NodeId::Mds(_)) => match *message {
                AdminMsg::ListReplicas { survey, after } => {
                    let replicas = listing::page(cx.store(), after);
                    cx.send(from, AdminMsg::Replicas { survey, after, replicas }.into());
                }
                AdminMsg::Ledger(message) => self.ledger.on_message(cx.now, from, message, cx.fx),
                _ => {}
            },
            _ => {}
        }
    }

    fn on_version_message(&mut self, cx: &mut Context, from: NodeId, message: VersionMsg) {
        match (message, from) {
            (VersionMsg::Query { chunk, replica, id, query }, _) => {
                self.scrubber.note_client_request(cx.now);
                let is_trimming = |snapshot| self.versions.trims.has_deleted(chunk, snapshot);
                self.direct_readers.on_query(cx, from, chunk, &query, is_trimming);
                self.versions.on_query(cx, &mut self.read_load, Request { from, chunk, replica, id, query });
            }
            (VersionMsg::State { ans, report }, _) => self.resync.on_source_state(cx, from, &ans, report, true),
            (VersionMsg::Trim { chunk, replica, live, highest, round }, NodeId::Mds(_)) => {
                self.versions.trims.add(chunk, TrimRequest { reply: from, replica, live, highest, round })
            }
            (VersionMsg::Prune { chunk, replica, id, snapshot, step }, NodeId::Mds(_)) => {
                self.versions.prunes.add(chunk, PruneRequest { reply: from, replica, id, snapshot, step })
            }
            (VersionMsg::Settle { epoch, replicas }, NodeId::Mds(_)) => {
                self.versions.settles.add(from, epoch, replicas)
            }
            (VersionMsg::Measure { id, chunks }, NodeId::Mds(_)) => {
                let bytes = chunks.iter().map(|chunk| cx.store().old_content_bytes(*chunk)).sum();
                cx.send(from, VersionMsg::Measured { id, bytes }.into());
            }
            (
                reply @ (VersionMsg::Data(VersionData { chunk, .. })
                | VersionMsg::Listed { chunk, .. }
                | VersionMsg::Refused { chunk, .. }),
                NodeId::Cs(_),
            ) => {
                if let Some(reply) = self.scrubber.on_version_reply(cx.now, chunk, reply) {
                    self.resync.on_source_versions(cx.now, chunk, reply);
                }
            }
            _ => {}
        }
    }

    /// Handles a broken connection.
    pub(super) fn on_reset(&mut self, cx: &mut Context, node: NodeId) {
        self.link.on_reset(node);
        self.requests.on_reset(node);
        self.direct_readers.on_reset(node);
        if let NodeId::Client(client) = node {
            self.permits.on_reset(client);
        }
        if let NodeId::Cs(cs) = node {
            self.resync.on_reset(cx, cs);
            self.stripes.on_reset(cx, cs);
            self.scrubber.on_reset(cx.now, cs);
        }
    }

    fn on_data_control(&mut self, cx: &mut Context, from: NodeId, control: DataCtl) {
        let range = |req: &ReplicaRequest, id, offset, length| Read {
            requester: Requester::new(from, req),
            id,
            offset,
            length,
        };
        match control {
            DataCtl::Read { req, id, offset, length } => {
                self.scrubber.note_client_request(cx.now);
                read::start(cx, &mut self.read_load, &req, range(&req, id, offset, length));
                self.direct_readers.on_read(cx, from, req.chunk, offset, length);
            }
            DataCtl::Allocation { req, id, offset, length } => {
                read::allocation(cx, &req, range(&req, id, offset, length))
            }
            DataCtl::ReadLease(req) => read::acknowledge(cx, from, &req, Access::ReadLease),
            DataCtl::Stable(req) => read::acknowledge(cx, from, &req, Access::Stable),
            DataCtl::ChunkState(req) => read::state(cx, from, &req),
            DataCtl::Flush { reqs, id } => self.requests.flush(cx, from, &reqs, id),

            DataCtl::JoinStart { req, base } => {
                self.resync.start_join(cx, from, &req, base, self.link.replicas_trusted_from())
            }
            DataCtl::Pull { req, sources } => self.resync.pull(cx, from, &req, sources),
            DataCtl::State { ans, report } => self.resync.on_source_state(cx, from, &ans, report, false),
            DataCtl::Extents { ans, to, extents, changed } => {
                self.resync.on_source_extents(cx, from, &ans, to, &extents, changed.as_deref())
            }
            DataCtl::Digests { ans, id, pages } => self.resync.on_source_digests(cx, from, &ans, id, pages),

            DataCtl::ListExtents { req, to, since } => source::list_extents(cx, from, &req, to, since),
            DataCtl::ReplicaRead { req, to, id, offset, length } => {
                source::start_read(cx, &mut self.read_load, &req, to, range(&req, id, offset, length), PullKind::Bytes)
            }
            DataCtl::PageDigests { req, to, id, offset, length } => source::start_read(
                cx,
                &mut self.read_load,
                &req,
                to,
                range(&req, id, offset, length),
                PullKind::Digests,
            ),

            DataCtl::Ack(_)
            | DataCtl::FlushAck { .. }
            | DataCtl::JoinState { .. }
            | DataCtl::Allocated { .. }
            | DataCtl::Backlogged => {}
        }
    }

    fn on_mds_message(&mut self, cx: &mut Context, sender: MdsId, message: MdsToCs) {
        let Router { requests, resync, fences, link, scrubber, .. } = self;
        let reply = NodeId::Mds(sender);
        match message {
            // Replies to an earlier incarnation.
            MdsToCs::RegisterOk { incarnation, .. }
            | MdsToCs::Registered { incarnation, .. }
            | MdsToCs::RolledBack { incarnation, .. }
            | MdsToCs::Duplicate { incarnation, .. }
            | MdsToCs::InventoryOk { incarnation, .. }
            | MdsToCs::HeartbeatOk { incarnation, .. }
                if incarnation != cx.cfg.incarnation => {}
            // Commands of a deposed leader.
            MdsToCs::FenceChunk { epoch, .. }
            | MdsToCs::MarkClean { epoch, .. }
            | MdsToCs::Converge { epoch, .. }
            | MdsToCs::Replace { epoch, .. }
                if !link.accept_term(epoch.term()) => {}

            MdsToCs::RegisterOk { term, leader, blocked, low_water, absent_mark, servers, .. } => {
                let ended = EndedSessions::default();
                link.on_accepted(
                    cx,
                    sender,
                    Registration { term, leader, blocked, low_water, absent_mark, servers, ended },
                );
            }
            MdsToCs::Registered { term, leader, blocked, low_water, absent_mark, servers, ended, .. } => {
                link.on_accepted(
                    cx,
                    sender,
                    Registration { term, leader, blocked, low_water, absent_mark, servers, ended },
                );
            }
            MdsToCs::RolledBack { round, position, absent_mark, .. } => {
                if let Some(text) = link.on_rolled_back(cx, round, position, absent_mark) {
                    resync.cancel_all();
                    scrubber.report_event(cx.cfg.cs, Kind::CsRestored, &text);
                    cx.log(text);
                }
            }
            MdsToCs::Duplicate { addr, host, .. } => MdsLink::on_duplicate(cx, &addr, &host),
            MdsToCs::NotLeader { leader, mds } => link.on_redirect(cx, resync, sender, leader, mds),
            MdsToCs::Unknown { cs } => link.on_unknown(cx, sender, cs),
            MdsToCs::Dropped { cs } => link.on_dropped(cx, sender, cs),
            MdsToCs::InventoryOk { part, .. } => link.on_inventory_reply(cx, sender, part),
            MdsToCs::HeartbeatOk { term, low_water, servers, settings, rate_limit, .. } => {
                let is_scrub_paused = Job::Scrub.pause_setting().value_in(&settings) == 1;
                if link.on_heartbeat_reply(cx, sender, term, low_water, servers, settings) {
                    resync.set_rate_limit(rate_limit);
                    scrubber.set_paused(is_scrub_paused);
                }
            }
            MdsToCs::SessionsEnded(ended) => link.on_sessions_ended(cx, sender, &ended),
            MdsToCs::Probe => link.send_heartbeat(cx, resync),

            // Blocking a session is permanent regardless of which leader requested it, so no term is checked.
            MdsToCs::FenceSession { session, epoch, dead } | MdsToCs::WitnessSession { session, epoch, dead } => {
                let is_witnessed = matches!(message, MdsToCs::WitnessSession { .. });
                fences.fence_session(cx, SessionFence { reply, session, epoch, dead, is_witnessed, part: Part::ALL })
            }
            MdsToCs::FenceSessionInParts { session, epoch, dead, after, limit } => {
                let part = Part { after, limit: limit as usize };
                fences.fence_session(cx, SessionFence { reply, session, epoch, dead, is_witnessed: true, part })
            }
            MdsToCs::FenceChunk { chunk, epoch, replica, initial, against } => {
                fences.fence_chunk(cx, resync, &ChunkFence { reply, chunk, epoch, replica, against }, initial)
            }
            MdsToCs::MarkClean { chunk, epoch, replica, against, written, last } => {
                fences.mark_clean(cx, resync, &ChunkFence { reply, chunk, epoch, replica, against }, written, last)
            }
            MdsToCs::Converge { chunk, epoch, replica, winner, last, ranges, ops } => {
                resync.merge(cx, reply, MergeCommand { chunk, epoch, replica, winner, last, ranges, ops })
            }
            MdsToCs::Replace { chunk, epoch, replica, supersedes, source } => {
                resync.replace(cx, reply, ReplaceCommand { chunk, epoch, replica, supersedes, source })
            }
            MdsToCs::Verify { number, replicas } => requests.verify(VerifyJob { reply, number, replicas }),
            MdsToCs::Delete { chunk, replica, term, trash } => {
                let to_trash = trash && TRASH_HOURS.value_in(link.settings().unwrap_or_default()) > 0;
                if cx.delete(reply, chunk, replica, (term, link.term()), to_trash) {
                    link.on_replica_deleted(chunk);
                    resync.cancel(chunk);
                    fences.on_replica_deleted(chunk);
                }
            }
        }
    }
}

/// Answers a query for the sizes of replicas.
fn measure(cx: &Context, query: &VolumeMsg) -> Option<VolumeMsg> {
    let store = cx.store();
    match query {
        VolumeMsg::QueryUsage(chunks) => {
            let usage = chunks.iter().take(USAGE_CHUNKS_MAX).map(|chunk| store.allocated_bytes(*chunk));
            Some(VolumeMsg::Usage(usage.collect()))
        }
        VolumeMsg::Holders(HolderMsg::Measure(chunks)) => {
            let size =
                |chunk| ReplicaSize { current: store.allocated_bytes(chunk), old: store.old_content_bytes(chunk) };
            let sizes = chunks.iter().copied().take(USAGE_CHUNKS_MAX).map(size).collect();
            let space = cx.storage.space(0);
            Some(VolumeMsg::Holders(HolderMsg::Measured { sizes, used: space.allocated, trash: space.trash }))
        }
        _ => None,
    }
}
