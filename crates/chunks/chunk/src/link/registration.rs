//! Registration with the leader, and the replies that accept, redirect or refuse it.

use super::heartbeat::report_space;
use super::{HEARTBEAT_INTERVAL, MdsLink, listing};
use crate::replicas::Context;
use crate::resync::Resync;
use crate::work::AfterServerState;
use replica::lineage::is_tracked;
use replica::member::{store_ended, store_watermarks};
use types::{ChunkId, CsId, LeaseEpoch, MdsId, NodeId, SessionId, Term};
use wire::admin::AdminMsg;
use wire::server::EndedSessions;
use wire::{CsToMds, Msg};

/// The fields of `RegisterOk` or `Registered`.
pub(crate) struct Registration {
    pub term: Term,
    pub leader: MdsId,
    pub blocked: Vec<(SessionId, LeaseEpoch)>,
    pub low_water: SessionId,
    pub absent_mark: ChunkId,
    pub servers: Vec<(NodeId, String)>,
    pub ended: EndedSessions,
}

impl MdsLink {
    pub(super) fn register(&mut self, cx: &mut Context, resync: &Resync, to: MdsId) {
        self.reservation.report(cx, to);
        let space = report_space(cx, resync, to);
        if self.rollback.is_marking() {
            return;
        }
        let (cfg, to) = (cx.cfg, NodeId::Mds(to));
        if is_tracked(cfg.incarnation) {
            cx.send(to, Msg::CsToMds(self.rollback.lineage(cx.store(), cfg.incarnation)));
        }
        cx.send(to, AdminMsg::Horizon(listing::horizon(cx.store(), self.term)).into());
        let registration = CsToMds::Register {
            cs: cfg.cs,
            incarnation: cfg.incarnation,
            boot: cfg.boot,
            lost_memory: self.lost_memory,
            addr: cfg.addr.clone(),
            host: cfg.host.clone(),
            site: cfg.site.clone(),
            space,
            proxy: cfg.write_proxy.clone(),
        };
        cx.send(to, Msg::CsToMds(registration));
    }

    /// Handles the leader's acceptance of a registration. Requests are served once its content is durable.
    pub fn on_accepted(&mut self, cx: &mut Context, sender: MdsId, reply: Registration) {
        if reply.leader != sender || self.rollback.is_marking() || !self.accept_term(reply.term) {
            return;
        }
        self.rollback.registered(reply.term);
        cx.storage.store_mut().confirm_incarnation();
        (self.last_reply, self.unchecked_at) = (cx.now, cx.now);
        self.update_addresses(cx, reply.servers);
        if self.leader.replace(sender) != Some(sender) {
            self.next = cx.now + HEARTBEAT_INTERVAL;
        }
        if !self.storing {
            let mut server = cx.store().server().clone();
            let absent_mark = reply.absent_mark.max(self.rollback.absent_mark());
            store_watermarks(&mut server, &reply.blocked, reply.low_water, absent_mark);
            store_ended(&cx.cfg.rules, &mut server, &reply.ended);
            // Store a registration even if it changes nothing, because the in-memory state may not be durable yet.
            match cx.storage.set_server(server, AfterServerState::Registered) {
                Ok(()) => self.storing = true,
                Err(error) => _ = cx.on_store_error(&error),
            }
        }
    }

    /// Handles the reply of a server that is not the leader.
    pub fn on_redirect(
        &mut self,
        cx: &mut Context,
        resync: &Resync,
        sender: MdsId,
        leader: Option<MdsId>,
        servers: Vec<(MdsId, String)>,
    ) {
        // The sender's list may be stale, so servers are only added, never removed. It does know where its leader is,
        // which matters after the servers were renumbered.
        for (server, address) in servers {
            let is_new = !self.servers.contains(&server);
            self.servers.extend(is_new.then_some(server));
            if is_new || leader == Some(server) {
                cx.fx.address.push((NodeId::Mds(server), address));
            }
        }
        if self.may_lead(sender) {
            self.leader = None;
            if let Some(leader) = leader.filter(|l| *l != sender && self.servers.contains(l) && !self.redirected) {
                self.redirected = true;
                self.register(cx, resync, leader);
            }
            self.next = self.next.min(cx.now + HEARTBEAT_INTERVAL);
        }
    }

    pub fn on_unknown(&mut self, cx: &mut Context, sender: MdsId, cs: CsId) {
        if cs == cx.cfg.cs && self.may_lead(sender) {
            cx.replicas.set_registered(false);
            self.leader = None;
            let error = format!("{cs} is unknown to the metadata cluster: create a new chunk server directory");
            cx.storage.set_last_error(error.clone());
            cx.log(error);
        }
    }
    /// No term check is needed: the removal is committed and permanent.
    pub fn on_dropped(&self, cx: &mut Context, sender: MdsId, cs: CsId) {
        if cs == cx.cfg.cs && self.may_lead(sender) {
            cx.fx.fatal.get_or_insert(format!(
                "chunk server {cs} was dropped from its cluster permanently and its data is no longer needed. Remove its \
                 directory; use `cs create` to create a new chunk server"
            ));
        }
    }
    pub fn on_duplicate(cx: &mut Context, address: &str, host: &str) {
        let cs = cx.cfg.cs;
        cx.fx.fatal.get_or_insert(format!(
            "chunk server {cs} is already running at {address} (host {host}), so this one is refused. If this directory \
             or machine is a clone, remove the directory and create a new chunk server with `cs create`; to move the \
             server, stop the other process first"
        ));
    }
}
