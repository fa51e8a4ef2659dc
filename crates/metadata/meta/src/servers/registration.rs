//! Registration and heartbeats.

use super::address_updates::Sent;
use super::{ChunkServers, Server};
use crate::context::Context;
use crate::hold::Hold;
use crate::limits::{SLOW_DURATION, SLOW_FACTOR, SLOW_TTL, SLOW_US};
use crate::log::{OnApply, RaftLog};
use crate::members::Members;
use crate::observations::Observations;
use host::node::Effects;
use meta_state::{AdminState, Command, Outcome, RegisterResult, SESSION_RETIREMENT_LEVEL, State};
use types::{ChunkId, CsId, Incarnation, Nanos, NodeId};
use wire::load::Load;
use wire::power_loss::WRITE_INTENTS_LEVEL;
use wire::server::{EndedSessions, Site, Space};
use wire::settings::{STORE_UPGRADE, STORE_UPGRADE_LEVEL, WRITE_INTENTS};
use wire::{MdsToCs, Msg};

/// The fields of [`wire::CsToMds::Register`].
pub(crate) struct Registration {
    pub incarnation: Incarnation,
    pub boot: types::BootVerifier,
    pub lost_memory: bool,
    pub addr: String,
    pub host: String,
    pub site: Site,
    pub space: Space,
    pub proxy: (Incarnation, String),
}

/// The fields of [`wire::CsToMds::Heartbeat`] that describe the server itself.
pub(crate) struct Heartbeat {
    pub incarnation: Incarnation,
    pub space: Space,
    pub load: Load,
    pub last_error: String,
    pub resyncing: Vec<(ChunkId, u64)>,
    pub stalled: Nanos,
}

/// Returns what chunk servers may store in place of single sessions, if the feature level allows that format.
pub(crate) fn ended_sessions(state: &State) -> Option<EndedSessions> {
    (state.feature_level() >= SESSION_RETIREMENT_LEVEL).then(|| state.ended_sessions())
}

impl ChunkServers {
    /// Records what a registering server reports, and proposes its registration.
    pub fn register(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        observations: &mut Observations,
        cs: CsId,
        registration: Registration,
        fx: &mut Effects,
    ) {
        let Registration { incarnation, boot, lost_memory, addr, host, site, space, proxy } = registration;
        if cx.state.admin_state(cs) == AdminState::Dropped {
            return fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(MdsToCs::Dropped { cs })));
        }
        let known = cx.state.server(cs).map_or(Incarnation::NONE, |record| record.incarnation);
        observations.record_registration(cs, incarnation, known, lost_memory);
        if self.get(cs).is_some_and(|server| server.incarnation != incarnation) {
            self.term.inventoried.remove(&cs); // The inventory of an earlier incarnation is no longer valid.
        }
        if self.get(cs).is_none_or(|server| server.addr != addr) {
            self.term.address_changes.record(cs);
        }
        let server = self.servers.entry(cs).or_insert_with(|| Server::unregistered(&addr, &host, cx.now));
        (server.addr, server.host, server.site, server.proxy) = (addr.clone(), host.clone(), Some(site), proxy);
        server.record_space(cx, space);
        server.allocated_before_resync = space.allocated;
        server.replicas = cx.state.replicas_on(cs);
        if cx.state.server(cs).is_some() {
            server.propose_location(cx, log, cs);
        }
        self.share_free_space(cx, cs, incarnation);
        self.invalidate_domains();
        fx.address.push((NodeId::Cs(cs), addr.clone()));
        let (time, capacity) = (cx.wall_time(), space.capacity);
        let cmd = Command::RegisterCs { cs, incarnation, boot, lost_memory, addr, host, capacity, time };
        log.propose(cx, &cmd, OnApply::Register { cs, incarnation, lost_memory, is_new: incarnation != known });
    }

    /// Completes a registration after it was applied. Returns false if it was refused.
    pub fn on_registered(
        &mut self,
        cx: &Context,
        members: &Members,
        hold: &Hold,
        (cs, incarnation): (CsId, Incarnation),
        is_new: bool,
        outcome: Outcome,
        fx: &mut Effects,
    ) -> bool {
        let Outcome::Registered(RegisterResult::Ok { absent_mark }) = outcome else {
            fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(MdsToCs::Unknown { cs })));
            return false;
        };
        let blocked = cx.state.blocked().map(|(session, block)| (session, block.epoch)).collect();
        // A process that has only changed leaders knows its peers already. They all register at once, so their lists
        // are left to the heartbeat replies.
        let servers =
            if is_new { self.addresses(cx, members, &mut Sent::default()) } else { members.node_addresses(cx) };
        if let Some(server) = self.servers.get_mut(&cs) {
            (server.incarnation, server.registered) = (incarnation, true);
            (server.last_seen, server.reset, server.confirmed_dead) = (cx.now, None, false);
            server.last_error.clear();
            server.addresses = Sent::default();
        }
        let (term, leader, low_water) = (cx.term(), cx.id, cx.state.low_water());
        // The session ids of outdated metadata would make the current metadata look outdated in turn.
        let is_outdated = hold.servers_ahead(cx).next().is_some();
        let reply = match ended_sessions(&cx.state).filter(|_| !is_outdated) {
            Some(ended) => {
                MdsToCs::Registered { incarnation, term, leader, blocked, low_water, absent_mark, servers, ended }
            }
            None => MdsToCs::RegisterOk { incarnation, term, leader, blocked, low_water, absent_mark, servers },
        };
        fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(reply)));
        true
    }

    /// Records the heartbeat of a registered server, and replies with its `rate_limit` for recovery.
    pub fn heartbeat(
        &mut self,
        cx: &Context,
        members: &Members,
        cs: CsId,
        heartbeat: Heartbeat,
        rate_limit: Option<u64>,
        fx: &mut Effects,
    ) {
        let Heartbeat { incarnation, space, load, last_error, resyncing, stalled } = heartbeat;
        let mut sent = self.get(cs).map(|server| server.addresses).unwrap_or_default();
        let servers = self.addresses(cx, members, &mut sent);
        let is_slow = self.has_high_latency(cx, cs, &load);
        if let Some(server) = self.servers.get_mut(&cs) {
            server.record_space(cx, space);
            if cx.state.tombstones_from(cs, Default::default()).next().is_none() {
                server.allocated_before_resync = space.allocated;
            }
            (server.load, server.last_error, server.resyncing) = (load, last_error, resyncing);
            (server.replicas, server.addresses, server.reset) = (cx.state.replicas_on(cs), sent, None);
            server.slow_since = is_slow.then(|| server.slow_since.unwrap_or(cx.now));
            if server.slow_since.is_some_and(|since| cx.now.since(since) >= SLOW_DURATION) {
                server.slow_until = cx.now + SLOW_TTL;
            }
            server.suspicion.record_stall(cx.now, stalled);
        }
        self.share_free_space(cx, cs, incarnation);
        let level = cx.state.feature_level();
        // The level tells the server which formats its store may have.
        let upgrade = (level >= STORE_UPGRADE_LEVEL).then(|| (STORE_UPGRADE.into(), level.to_string()));
        let intents = (level >= WRITE_INTENTS_LEVEL).then(|| (WRITE_INTENTS.into(), "1".into()));
        let hints = upgrade.into_iter().chain(intents);
        let settings = cx.state.settings().filter(|(name, _)| name.starts_with("cs.")).chain(hints).collect();
        let (term, low_water) = (cx.term(), cx.state.low_water());
        let reply = MdsToCs::HeartbeatOk { incarnation, term, low_water, servers, settings, rate_limit };
        fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(reply)));
    }

    /// Returns true if the server reports a much higher disk latency than the other servers.
    fn has_high_latency(&self, cx: &Context, cs: CsId, load: &Load) -> bool {
        if load.recent < SLOW_US {
            return false;
        }
        let others = self.servers.iter().filter(|(id, s)| **id != cs && s.is_running(cx.now));
        // An idle server reports 0, which says nothing about its speed.
        let mut others: Vec<u64> = others.map(|(_, s)| s.load.recent).filter(|latency| *latency > 0).collect();
        others.sort_unstable();
        others.get(others.len() / 2).is_some_and(|median| load.recent >= SLOW_FACTOR * median)
    }
}
