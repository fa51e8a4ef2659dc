//! Heartbeats, which report space, load and errors. Their replies carry settings, addresses and watermarks.

use super::{MdsLink, update_server};
use crate::replicas::Context;
use crate::resync::Resync;
use crate::storage::Storage;
use replica::lineage::is_tracked;
use replica::member::{store_ended, store_watermarks};
use types::{ChunkId, MdsId, Nanos, NodeId, SessionId, Term};
use wire::health::HealthMsg;
use wire::server::{EndedSessions, Space};
use wire::{CsToMds, Msg};

/// A loss of memory is reported to each new leader, which then checks all replicas. That ends once the server has had no
/// unclean replica under one leader for this long.
const LOSS_CHECKED_AFTER: Nanos = Nanos::from_secs(600);

/// Returns the space figures that are reported to the leader.
pub(crate) fn space(storage: &Storage, resync: &Resync) -> Space {
    storage.space(resync.fetched_bytes())
}

/// Sends the disk report that has to precede the returned figures.
pub(super) fn report_space(cx: &mut Context, resync: &Resync, to: MdsId) -> Space {
    let space = space(cx.storage, resync);
    if let Some(report) = cx.storage.disk_report(cx.cfg.incarnation, space) {
        cx.send(NodeId::Mds(to), Msg::Health(HealthMsg::Disk(report)));
    }
    space
}

impl MdsLink {
    pub fn send_heartbeat(&mut self, cx: &mut Context, resync: &Resync) {
        let Some(leader) = self.leader else { return };
        let (now, incarnation) = (cx.now, cx.cfg.incarnation);
        self.reservation.report(cx, leader);
        let space = report_space(cx, resync, leader);
        if space.unclean > 0 {
            self.unchecked_at = now;
        }
        self.lost_memory &= now.since(self.unchecked_at) < LOSS_CHECKED_AFTER;
        cx.storage.sample_stall(now);
        let heartbeat = CsToMds::Heartbeat {
            cs: cx.cfg.cs,
            incarnation,
            space,
            load: self.load,
            last_error: cx.storage.take_last_error(),
            tails: self.tails.scan(now, cx.store().replicas_after(self.tails.cursor())),
            resyncing: resync.join_progress(),
            stalled: cx.storage.stalled_for(now),
        };
        cx.send(NodeId::Mds(leader), Msg::CsToMds(heartbeat));
        let position = cx.store().position();
        if is_tracked(incarnation) && self.rollback.advanced_to(position) {
            cx.send(NodeId::Mds(leader), Msg::CsToMds(CsToMds::Progress { incarnation, position }));
        }
    }
    /// Returns false if the reply is not from the current leader, and must be ignored.
    pub fn on_heartbeat_reply(
        &mut self,
        cx: &mut Context,
        sender: MdsId,
        term: Term,
        low_water: SessionId,
        servers: Vec<(NodeId, String)>,
        settings: Vec<(String, String)>,
    ) -> bool {
        if self.leader != Some(sender) || !self.accept_term(term) {
            return false;
        }
        self.last_reply = cx.now;
        cx.storage.apply_settings(cx.now, &settings);
        self.settings = Some(settings);
        self.update_addresses(cx, servers);
        update_server(cx, |server| store_watermarks(server, &[], low_water, ChunkId::NONE));
        true
    }
    pub fn on_sessions_ended(&self, cx: &mut Context, sender: MdsId, ended: &EndedSessions) {
        if self.leader == Some(sender) {
            let rules = cx.cfg.rules;
            update_server(cx, |server| store_ended(&rules, server, ended));
        }
    }
}
