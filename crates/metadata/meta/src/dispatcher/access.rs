//! Routes the messages about tokens and keys, and those of clients with a scoped key.

use super::MetaServer;
use crate::census::Census;
use crate::details;
use crate::permissions::ScopedClient;
use crate::requests::OpRequest;
use crate::tokens::Tokens;
use crate::volume_status::Facts;
use crate::volumes::{self, attachments};
use host::node::Effects;
use meta_state::AccessChange;
use std::collections::BTreeSet;
use trust::{Identity, Role};
use types::InodeId;
use types::{Incarnation, NodeId};
use wire::access::{AccessMsg, Redemption, Reply, Rights};
use wire::names::MetaError;
use wire::stripes::{FILES_MAX, StripeMsg};
use wire::volume::{StoreMsg, VolumeMsg};
use wire::{LeaseKind, Msg, ToMds};

impl MetaServer {
    /// Continues the redemption of a token. Returns the role with which the host process is to certify the public key, or else
    /// the reply.
    pub fn redeem(&mut self, redemption: &Redemption) -> Result<Role, Reply> {
        self.tokens().redeem(redemption)
    }

    /// Adds a key with which a peer has connected to the cluster's list.
    pub fn record_key_use(&mut self, key: &Identity, fx: &mut Effects) {
        self.tokens().record_use(key, fx);
    }

    pub(super) fn route_access(&mut self, from: NodeId, message: AccessMsg, fx: &mut Effects) {
        match (from, message) {
            (NodeId::Client(_), AccessMsg::Request(request)) => {
                fx.send.push((from, AccessMsg::Reply(self.tokens().handle(request)).into()));
            }
            (NodeId::Mds(_), AccessMsg::Seen { name, is_server, number }) => {
                self.tokens().change(AccessChange::RecordKey { name, is_server, number });
            }
            (NodeId::Cs(cs), AccessMsg::Check { id, client, key, chunks }) if self.is_leader() => {
                let scoped = ScopedClient::new(&self.cx, &mut self.leader.reserved, client, &key);
                let permits = scoped.permits((&self.leader.sessions, &self.leader.leases), cs, &chunks);
                fx.send.extend(permits.map(|permits| (from, AccessMsg::Permits { id, client, permits }.into())));
            }
            _ => {}
        }
    }

    pub(super) fn receive_from_scoped(&mut self, client: Incarnation, key: &str, mut message: Msg, fx: &mut Effects) {
        let (from, is_leader) = (NodeId::Client(client), self.is_leader());
        let MetaServer { cx, servers, leader, .. } = self;
        let scoped = ScopedClient::new(cx, &mut leader.reserved, client, key);
        let is_passed = match message {
            _ if !message.is_allowed_with(scoped.scope.certified_rights()) && !matches!(message, Msg::Volume(_)) => {
                false
            }
            Msg::ToMds(ToMds::Status { id }) if !scoped.has(Rights::MONITOR) => {
                let census = Census::of_views(&cx.state);
                return self.reporter().send_servers((client, id), census, fx);
            }
            Msg::ToMds(ToMds::Meta { session, incarnation, slot, seq, op, want }) if is_leader => {
                let restriction = scoped.restriction(&op);
                let mut request = OpRequest { client, session, slot, seq, op, want, remover: None, restriction };
                let verdict = scoped.check(&mut request);
                return self.route_checked(request, incarnation, verdict, fx);
            }
            Msg::ToMds(ToMds::Remove { session, incarnation, slot, seq, op, remover }) if is_leader => {
                let (want, remover, restriction) = (LeaseKind::None, Some(remover), scoped.restriction(&op));
                let mut request = OpRequest { client, session, slot, seq, op, want, remover, restriction };
                let verdict = scoped.check(&mut request);
                return self.route_checked(request, incarnation, verdict, fx);
            }
            // A follower only redirects them.
            Msg::ToMds(ToMds::Meta { .. } | ToMds::Remove { .. }) => true,
            Msg::Directory(ref mut message) => {
                scoped.restrict_holder(message);
                true
            }
            Msg::ToMds(ref mut message) => scoped.restrict(message),
            Msg::Volume(ref query) if is_leader || matches!(**query, VolumeMsg::StatusRequest(_)) => {
                let (scope, includes) = (Some(&scoped.scope), |ino| scoped.includes(ino));
                let reply = match (**query).clone() {
                    VolumeMsg::List { after } => volumes::list(cx, &leader.sessions, scope, after),
                    VolumeMsg::ListIncomplete { after } => volumes::list_incomplete(cx, &leader.sessions, scope, after),
                    VolumeMsg::ListEncrypted { after } => volumes::encryption::list(&cx.state, scope, after),
                    VolumeMsg::ListDeleted { after } => volumes::deleted::list(cx, scope, after),
                    VolumeMsg::ListBackupSchedules if scoped.has(Rights::MONITOR) => {
                        volumes::backups::list_schedules(cx, &leader.sessions)
                    }
                    VolumeMsg::ListMirrors { after } if scoped.has(Rights::MONITOR) => {
                        volumes::mirrors::list(cx, &leader.sessions, after)
                    }
                    VolumeMsg::ListAttachments { after } => attachments::list(&cx.state, after, includes),
                    VolumeMsg::ListSnapshotted { after } => {
                        VolumeMsg::Snapshotted(leader.snapshots.summaries(&cx.state, after, includes))
                    }
                    // A retained file is in no scope.
                    VolumeMsg::ListBases { .. } => VolumeMsg::Bases { bases: Vec::new(), next: None },
                    VolumeMsg::ListChunks { ino, .. } if scoped.may_measure(ino) => {
                        return self.receive(from, message, fx);
                    }
                    VolumeMsg::ListChunks { .. } => VolumeMsg::Chunks { chunks: Vec::new(), next: None },
                    VolumeMsg::Store(StoreMsg::List { .. }) => VolumeMsg::Store(StoreMsg::Stores(Vec::new())),
                    VolumeMsg::StatusRequest(request) => {
                        let (sessions, encoding) = (&leader.sessions, &leader.encoding);
                        let facts = Facts { cx, servers, sessions, encoding, scoped: Some(&scoped) };
                        let Some(reply) = leader.volume_statuses.handle(&facts, client, request) else { return };
                        reply
                    }
                    VolumeMsg::Report(event) if scoped.may_log(&event) => return self.receive(from, message, fx),
                    _ => return,
                };
                return fx.send.push((from, reply.into()));
            }
            Msg::Stripe(query) => {
                let shown =
                    BTreeSet::from_iter(files_of(&query).iter().copied().filter(|ino| scoped.may_measure(*ino)));
                let reply = self.encoding().answer(*query, |ino| shown.contains(&ino));
                return fx.send.extend(reply.map(|reply| (from, reply.into())));
            }
            Msg::Volume(ref query) => !matches!(**query, VolumeMsg::Report(_)),
            _ => true,
        };
        if is_passed {
            self.receive(from, message, fx);
        }
    }

    fn route_checked(
        &mut self,
        request: OpRequest,
        incarnation: Incarnation,
        verdict: Result<(), MetaError>,
        fx: &mut Effects,
    ) {
        match verdict {
            _ if !self.admit(request.client, request.session, incarnation, fx) => {}
            Ok(()) => self.route_op(request, fx),
            Err(error) => details::send_reply(&self.cx, request.client, request.id(), Err(error), fx),
        }
    }

    fn tokens(&mut self) -> Tokens<'_> {
        Tokens { cx: &self.cx, log: &mut self.log, members: &self.members }
    }
}

fn files_of(query: &StripeMsg) -> &[InodeId] {
    match query {
        StripeMsg::QueryFiles { files, .. } => &files[..files.len().min(FILES_MAX)],
        StripeMsg::ListStripes { ino, .. } => std::slice::from_ref(ino),
        _ => &[],
    }
}
