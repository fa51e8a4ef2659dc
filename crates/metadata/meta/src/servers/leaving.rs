//! Servers that are offline, in maintenance or being released.

use super::{ChunkServers, Server};
use crate::context::Context;
use crate::log::{OnApply, RaftLog};
use marks::coverage_point;
use meta_state::{AdminState, ChunkRecord, Command, ROOT};
use std::collections::BTreeSet;
use types::{CsId, Nanos};
use wire::names::{MetaError, MetaOp};
use wire::settings::{MAX_OFFLINE_HOSTS, OFFLINE_TIMEOUT, RESTART_TIMEOUT};

/// Returns true if an operator put the server into maintenance, so that it is expected back.
fn is_in_maintenance(cx: &Context, server: &Server) -> bool {
    server.admin_state == AdminState::Maintenance && cx.rules.maintenance_is_waited_for
}

impl ChunkServers {
    /// Returns the servers whose replicas are being rebuilt elsewhere.
    pub fn leaving(&self) -> impl ExactSizeIterator<Item = CsId> {
        self.leaving.iter().copied()
    }

    pub fn is_leaving(&self, cs: CsId) -> bool {
        self.leaving.contains(&cs)
    }

    /// Returns the servers that have been unreachable for so long that they are no longer waited for.
    pub fn offline(&self, cx: &Context) -> BTreeSet<CsId> {
        let timeout = Nanos::from_millis(cx.setting(&OFFLINE_TIMEOUT));
        let long = |cs, s: &Server| {
            s.is_dead(cx.now)
                && self.sites().silence(cx, cs, s) >= timeout
                && !is_in_maintenance(cx, s)
                && !self.sites().is_in_lost_site(cx, cs)
        };
        self.servers
            .iter()
            .filter(|(cs, s)| s.admin_state != AdminState::Dropped && long(**cs, s))
            .map(|(cs, _)| *cs)
            .collect()
    }

    /// Whether the server is dead, and its replicas will be rebuilt unless it returns before it counts as offline.
    pub fn is_going_offline(&self, cx: &Context, cs: CsId) -> bool {
        self.get(cs).is_some_and(|server| {
            server.is_dead(cx.now)
                && server.admin_state.is_in_service()
                && !is_in_maintenance(cx, server)
                && !self.sites().is_in_lost_site(cx, cs)
                && self.sites().silence(cx, cs, server) < Nanos::from_millis(cx.setting(&OFFLINE_TIMEOUT))
        })
    }

    /// Recovery from offline servers is suspended while so many hosts are offline that the network may be at fault,
    /// unless an operator raises the limit. Returns the number of offline hosts and the limit in that case.
    pub fn recovery_suspension(&self, cx: &Context, offline: &BTreeSet<CsId>) -> Option<(u64, u64)> {
        let limit = cx.setting(&MAX_OFFLINE_HOSTS);
        let hosts: BTreeSet<&str> =
            offline.iter().filter_map(|cs| self.servers.get(cs)).map(|s| s.host.as_str()).collect();
        let hosts = hosts.len() as u64;
        (limit > 0 && hosts > limit).then_some((hosts, limit))
    }

    /// Returns the servers that went down only recently or are down for maintenance. Those of a lost site are left out, because
    /// they must not delay repairs in the other sites.
    pub fn expected_back(&self, cx: &Context) -> Vec<CsId> {
        let soon = Nanos::from_millis(cx.setting(&RESTART_TIMEOUT).min(cx.setting(&OFFLINE_TIMEOUT)));
        let recent = |cs, s: &Server| {
            s.admin_state.is_in_service()
                && s.is_dead(cx.now)
                && !self.sites().is_in_lost_site(cx, cs)
                && (self.sites().silence(cx, cs, s) < soon || is_in_maintenance(cx, s))
        };
        self.servers.iter().filter(|(cs, s)| recent(**cs, s)).map(|(cs, _)| *cs).collect()
    }

    /// Returns the chunk's servers if all are running and none is leaving. Otherwise the placement cannot be judged,
    /// because an offline server may return.
    pub fn stable_servers(&self, cx: &Context, record: &ChunkRecord) -> Option<Vec<CsId>> {
        record
            .view
            .members
            .iter()
            .map(|m| (self.is_running(cx, m.cs) && !self.is_leaving(m.cs)).then_some(m.cs))
            .collect()
    }

    /// Rejects the release of a server if too few servers or too little space would remain, which only the leader can
    /// determine.
    pub fn check_release(&self, cx: &Context, op: &MetaOp) -> Option<MetaError> {
        let MetaOp::ReleaseCs { cs, force: false } = op else { return None };
        let this = self.servers.get(cs).filter(|_| cx.state.admin_state(*cs).is_in_service())?;
        let root = cx.state.inode(ROOT)?.layout;
        // Assume that its replicas belong on its own tier. Knowing for sure would require scanning every file.
        let rule = cx.rule(&types::Layout { tier: this.tier(), ..root });
        // Its replicas stay in its site, unless it is the last server there.
        let share = rule.replicas / self.sites().count().max(1);
        let site = self.sites().servers().find(|site| share > 0 && site.len() > 1 && site.contains(cs));
        let (domain, norm) = (rule.domain, site.map_or(rule.replicas, |_| share));
        let others = |all: bool| -> Vec<CsId> {
            let stays = |id: &CsId, s: &Server| {
                cx.state.admin_state(*id).is_in_service()
                    && rule.allows(s.tier())
                    && s.is_running(cx.now)
                    && site.is_none_or(|site| site.contains(id))
            };
            self.servers.iter().filter(|(id, s)| stays(id, s) && (all || *id != cs)).map(|(id, _)| *id).collect()
        };
        let (before, after) = (others(true), others(false));
        let apart = |list: &[CsId]| self.placing(cx).spread(domain, list).min(norm);
        if after.len() < norm || apart(&after) < apart(&before) {
            return Some(MetaError::TooFewCs);
        }
        let free: u64 = after.iter().map(|cs| self.servers[cs].free()).sum();
        // The data on other servers that are being released needs space too.
        let releasing = self.servers.iter().filter(|(id, _)| cx.state.admin_state(**id) == AdminState::Releasing);
        let site_of = |id: &CsId| cx.state.sites().site_of(*id);
        let going: u64 = releasing
            // A server that is down keeps its last figure, also after its replicas have been rebuilt elsewhere.
            .filter(|(id, _)| cx.state.replicas_on(**id) > 0)
            .filter(|(id, _)| site.is_none() || site_of(id) == site_of(cs))
            .map(|(_, s)| s.space.allocated)
            .sum();
        let has_effect = this.is_running(cx.now) || cx.state.replicas_on(*cs) > 0;
        (has_effect && free < this.space.allocated + going).then_some(MetaError::CsFull)
    }

    /// Updates the set of leaving servers, and drops released servers that have no replicas left.
    pub fn sweep_admin_states(&mut self, cx: &Context, log: &mut RaftLog) {
        let state = &cx.state;
        self.servers.retain(|cs, _| state.admin_state(*cs) != AdminState::Dropped);
        let mut has_changed = false;
        for (cs, s) in &mut self.servers {
            has_changed |= s.admin_state != state.admin_state(*cs);
            s.admin_state = state.admin_state(*cs);
        }
        if has_changed {
            self.invalidate_domains();
        }
        self.sweep_locations(cx, log);
        // This includes servers that never registered.
        let empty: Vec<CsId> = state.releasing().filter(|cs| state.replicas_on(*cs) == 0).collect();
        self.term.dropping.retain(|cs| state.admin_state(*cs) == AdminState::Releasing);
        let done: Vec<CsId> = empty.into_iter().filter(|cs| !self.term.dropping.contains(cs)).collect();
        let time = cx.wall_time();
        for cs in done {
            if log.propose(cx, &Command::DropCs { cs, time }, OnApply::Nothing) {
                coverage_point!("recovery.dropped");
                self.term.dropping.insert(cs);
            }
        }
        let mut leaving = self.offline(cx);
        if self.recovery_suspension(cx, &leaving).is_some() {
            leaving.clear();
        }
        leaving.extend(self.servers.iter().filter(|(_, s)| s.admin_state == AdminState::Releasing).map(|(cs, _)| *cs));
        if self.leaving != leaving {
            self.leaving = leaving;
            self.invalidate_placement();
        }
    }
}
