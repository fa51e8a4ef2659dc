//! The leader's handling of chunk servers: registration, inventory, heartbeats and failures.

mod admission;
pub(crate) mod identity;

use crate::MetaServer;
use crate::budget::{Budget, MESSAGES_PER_UNIT};
use crate::disks;
use crate::leader::Server;
use crate::limits::{PROBE_TIMEOUT, SLOW_DURATION, SLOW_FACTOR, SLOW_TTL, SLOW_US};
use crate::propose::OnApply;
use crate::suspects::{self, Cause};
use crate::{retirement, salvage, takeovers};
use host::node::Effects;
use marks::mark;
use meta_state::{AdminState, Command, Outcome, RegisterResult};
use types::{ChunkId, CsId, Incarnation, Nanos, NodeId, ReplicaId};
use wire::load::Load;
use wire::server::Space;
use wire::settings::{STORE_UPGRADE, STORE_UPGRADE_LEVEL};
use wire::{CsToMds, FromMds, MdsToCs, Msg};

/// Creates the entry for a server that is known only from the replicated state.
pub(crate) fn unregistered(addr: &str, host: &str, now: Nanos) -> Server {
    Server {
        incarnation: Incarnation::NONE,
        addr: addr.into(),
        host: host.into(),
        site: None,
        resyncing: Vec::new(),
        suspicion: Default::default(),
        last_seen: now,
        reset: None,
        confirmed_dead: false,
        down_announced: false,
        space: Space::default(),
        reserved: 0,
        load: Load::default(),
        slow_since: None,
        slow_until: Nanos::ZERO,
        last_error: String::new(),
        registered: false,
        replicas: 0,
        admin_state: AdminState::Serving,
        swept: Nanos::ZERO,
        proxy: (Incarnation::NONE, String::new()),
        addresses: Default::default(),
        next_deletion: Default::default(),
    }
}

impl MetaServer {
    /// Handles a message from a chunk server. Leader only.
    pub(crate) fn handle_server_message(&mut self, from: CsId, m: CsToMds, fx: &mut Effects) {
        if !admission::screen(self, from, &m, fx) {
            return;
        }
        let now = self.now;
        if let Some(s) = self.servers.get_mut(&from)
            && s.registered
        {
            s.last_seen = now;
        }
        match m {
            CsToMds::Register { cs, incarnation, boot, lost_memory, addr, host, site, space, proxy } if cs == from => {
                if salvage::is_awaiting_adoption(self, cs) {
                    return;
                }
                if self.state.admin_state(cs) == AdminState::Dropped {
                    return fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(MdsToCs::Dropped { cs })));
                }
                let (replicas, reserved) = (self.state.replicas_on(cs), self.reserved_bytes(space.capacity));
                let known = self.state.server(cs).map_or(Incarnation::NONE, |s| s.incarnation);
                self.monitor.seen.record_registration(cs, incarnation, known, lost_memory);
                if self.servers.get(&cs).is_some_and(|s| s.incarnation != incarnation)
                    && let Some(l) = &mut self.leader
                {
                    l.inventoried.remove(&cs); // The inventory of an earlier incarnation is no longer valid.
                }
                if self.servers.get(&cs).is_none_or(|s| s.addr != addr) {
                    self.leader.iter_mut().for_each(|l| l.address_changes.record(cs));
                }
                let s = self.servers.entry(cs).or_insert_with(|| unregistered(&addr, &host, now));
                s.addr = addr.clone();
                s.host = host.clone();
                s.site = Some(site);
                (s.space, s.reserved) = (space, reserved);
                s.replicas = replicas;
                s.proxy = proxy;
                disks::share_free_space(self, cs, incarnation);
                self.placement_cache.invalidate();
                fx.address.push((NodeId::Cs(cs), addr.clone()));
                let (time, capacity) = (self.wall_time(), space.capacity);
                let cmd = Command::RegisterCs { cs, incarnation, boot, lost_memory, addr, host, capacity, time };
                self.propose(&cmd, OnApply::Register { cs, incarnation, lost_memory, is_new: incarnation != known });
            }
            CsToMds::Inventory { cs, incarnation, part, last, replicas, unusable }
                if cs == from && self.is_current(cs, incarnation) =>
            {
                if let Some(l) = &mut self.leader {
                    if part == 0 {
                        l.unusable.extract_if((cs, ChunkId::NONE)..=(cs, ChunkId(u64::MAX)), |_| true).for_each(drop);
                        l.inventoried.remove(&cs);
                    }
                    l.unusable.extend(unusable.into_iter().map(|c| (cs, c)));
                    if last {
                        l.inventoried.insert(cs);
                    }
                }
                self.reconcile(cs, &replicas, fx);
                if last {
                    self.check_unusable_replicas(cs);
                }
                fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(MdsToCs::InventoryOk { incarnation, part })));
            }
            CsToMds::Heartbeat { cs, incarnation, space, load, last_error, tails, resyncing, stalled }
                if cs == from =>
            {
                if !self.is_current(cs, incarnation) {
                    // The server must register with this leader first.
                    fx.send.push((
                        NodeId::Cs(cs),
                        Msg::MdsToCs(MdsToCs::NotLeader { leader: Some(self.cfg.id), mds: self.peers() }),
                    ));
                    return;
                }
                let servers = self.addresses_for_server(cs);
                let low_water = self.state.low_water();
                let Some(l) = &mut self.leader else { return };
                let before = self.servers.get(&cs).map_or(0, |s| s.space.fetched);
                l.throttle.charge(space.fetched.saturating_sub(before));
                let (term, rate_limit) = (l.term, l.throttle.rate_limit_per_server());
                fx.send.extend(l.retirement.news_for(cs).map(|news| (NodeId::Cs(cs), Msg::MdsToCs(news))));
                self.record_resync_progress(cs, resyncing);
                let (replicas, reserved) = (self.state.replicas_on(cs), self.reserved_bytes(space.capacity));
                let is_slow = self.has_high_latency(cs, &load);
                let upgrade =
                    (self.state.feature_level() >= STORE_UPGRADE_LEVEL).then(|| (STORE_UPGRADE.into(), "1".into()));
                let settings =
                    self.state.settings().filter(|(name, _)| name.starts_with("cs.")).chain(upgrade).collect();
                if let Some(s) = self.servers.get_mut(&cs) {
                    (s.space, s.reserved, s.load) = (space, reserved, load);
                    s.slow_since = is_slow.then(|| s.slow_since.unwrap_or(now));
                    if s.slow_since.is_some_and(|since| now.since(since) >= SLOW_DURATION) {
                        s.slow_until = now + SLOW_TTL;
                    }
                    s.replicas = replicas;
                    s.last_error = last_error;
                    s.suspicion.stalled = stalled;
                    if stalled >= PROBE_TIMEOUT {
                        s.suspicion.stalled_at = Some(now);
                    }
                    s.reset = None;
                }
                disks::share_free_space(self, cs, incarnation);
                let m = MdsToCs::HeartbeatOk { incarnation, term, low_water, servers, settings, rate_limit };
                fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(m)));
                self.sweep_unclean(cs, space.unclean);
                for chunk in tails {
                    self.handle_stale_tail(cs, chunk);
                }
            }
            CsToMds::SessionFenced { cs, session, epoch, reports } if cs == from => {
                self.handle_session_fenced(cs, session, epoch, reports);
            }
            CsToMds::Fenced { cs, epoch, report, .. } if cs == from => takeovers::fenced(self, cs, epoch, report, fx),
            CsToMds::MarkedClean { cs, epoch, ok, report } if cs == from => {
                takeovers::cleared(self, cs, epoch, ok, report, fx)
            }
            CsToMds::Converged { cs, chunk, replica, epoch, ok } if cs == from => {
                takeovers::converged(self, cs, chunk, replica, epoch, ok, fx);
            }
            CsToMds::Replaced { cs, epoch, ok, report } if cs == from => {
                takeovers::replaced(self, cs, epoch, ok, report, fx)
            }
            CsToMds::Verified { cs, incarnation, number, replicas } if cs == from => {
                self.handle_verified(cs, incarnation, number, &replicas);
            }
            CsToMds::Deleted { cs, chunk, replica } if cs == from => {
                self.propose(&Command::Deleted { cs, chunk, copy: replica }, OnApply::Nothing);
            }
            _ => {} // The id in the message does not match the sender.
        }
    }
    /// Returns true if the server reports a much higher disk latency than the other servers.
    fn has_high_latency(&self, cs: CsId, load: &Load) -> bool {
        if load.recent < SLOW_US {
            return false;
        }
        let others = self.servers.iter().filter(|(id, s)| **id != cs && s.registered && !s.is_dead(self.now));
        // An idle server reports 0, which says nothing about its speed.
        let mut others: Vec<u64> = others.map(|(_, s)| s.load.recent).filter(|latency| *latency > 0).collect();
        others.sort_unstable();
        others.get(others.len() / 2).is_some_and(|median| load.recent >= SLOW_FACTOR * median)
    }
    /// Returns the addresses for the next reply to a chunk server.
    fn addresses_for_server(&mut self, cs: CsId) -> Vec<(NodeId, String)> {
        let mut sent = self.servers.get(&cs).map(|s| s.addresses).unwrap_or_default();
        let mut addresses = self.metadata_addresses();
        addresses.extend(self.leader.iter().flat_map(|l| l.address_changes.select(&self.servers, &mut sent)));
        self.servers.entry(cs).and_modify(|s| s.addresses = sent);
        addresses
    }
    pub(crate) fn is_current(&self, cs: CsId, incarnation: Incarnation) -> bool {
        self.servers.get(&cs).is_some_and(|s| s.registered && s.incarnation == incarnation)
    }

    pub(crate) fn on_registered(
        &mut self,
        cs: CsId,
        incarnation: Incarnation,
        (lost_memory, is_new): (bool, bool),
        outcome: Outcome,
        fx: &mut Effects,
    ) {
        let absent_mark = match outcome {
            Outcome::Registered(RegisterResult::Ok { absent_mark }) => absent_mark,
            _ => {
                fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(MdsToCs::Unknown { cs })));
                return;
            }
        };
        let now = self.now;
        let blocked = self.state.blocked().map(|(s, b)| (s, b.epoch)).collect();
        // A process that has only changed leaders knows its peers already. They all register at once, so their lists
        // are left to the heartbeat replies.
        let servers = if is_new { self.all_addresses() } else { self.metadata_addresses() };
        let low_water = self.state.low_water();
        let Some(l) = &self.leader else { return };
        let term = l.term;
        if let Some(s) = self.servers.get_mut(&cs) {
            s.incarnation = incarnation;
            s.registered = true;
            s.last_seen = now;
            s.reset = None;
            s.confirmed_dead = false;
            s.last_error.clear();
            s.addresses = Default::default();
            if lost_memory {
                // Check again even if an earlier incarnation was checked recently. Nothing else would detect a replica
                // that vanished without a trace.
                s.swept = Nanos::ZERO;
            }
        }
        let leader = self.cfg.id;
        // The session ids of outdated metadata would make the current metadata look outdated in turn.
        let is_outdated = salvage::servers_ahead(self).next().is_some();
        let m = match retirement::ended_sessions(&self.state).filter(|_| !is_outdated) {
            Some(ended) => {
                MdsToCs::Registered { incarnation, term, leader, blocked, low_water, absent_mark, servers, ended }
            }
            None => MdsToCs::RegisterOk { incarnation, term, leader, blocked, low_water, absent_mark, servers },
        };
        fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(m)));
        if lost_memory {
            self.log.push(format!(
                "chunk server {cs} restarted after a host crash or power loss; checking all its replicas"
            ));
            self.sweep_unclean(cs, 1);
        }
    }

    /// Schedules a takeover of every chunk on a server that reports unclean replicas.
    fn sweep_unclean(&mut self, cs: CsId, unclean: u64) {
        let now = self.now;
        let (Some(s), Some(l)) = (self.servers.get_mut(&cs), &self.leader) else { return };
        // The previous round of takeovers has to end first, which takes long for a large server.
        let is_busy = !l.unmarked.is_empty() || !l.takeover_queue.chunks.is_empty();
        if unclean == 0 || (s.swept != Nanos::ZERO && (now.since(s.swept) < Nanos::from_secs(5) || is_busy)) {
            return;
        }
        s.swept = now;
        suspects::mark_many(self, Cause::Unclean, cs, self.state.chunks_on(cs, ChunkId::NONE).collect());
    }

    /// Deletes the replicas in a server's inventory that are no longer needed.
    fn reconcile(&mut self, cs: CsId, copies: &[(ChunkId, ReplicaId)], fx: &mut Effects) {
        let mut unwanted = Vec::new();
        for (chunk, copy) in copies {
            if self.state.replica_on(cs, *chunk) == Some(*copy) && !self.state.lost_chunks().contains(chunk) {
                continue;
            }
            self.budgets.messages.charge(2);
            if !self.state.may_have_allocated(*chunk, *copy) {
                mark!("delete.unknown-here");
                salvage::check_replica(self, cs, *chunk, *copy);
                continue;
            }
            if self.state.lost_chunks().contains(chunk) {
                salvage::lost::check_returned(self, cs, *chunk, *copy);
                continue;
            }
            let busy = self.leader.as_ref().is_some_and(|l| l.is_taking_over(*chunk) || l.changing.contains(chunk));
            let wanted = self.state.chunk(*chunk).is_some_and(|r| {
                let v = &r.view;
                let counted = v.members.iter().chain(&v.joiner).any(|m| m.cs == cs && m.copy == *copy);
                // An uncommitted replacement that overwrote a member may hold the only remaining data. A former member
                // is a useful resync base while the chunk is degraded.
                let is_useful = v.on(cs).is_some_and(|m| *copy > m.copy) || r.is_degraded() && v.on(cs).is_none();
                counted || is_useful || r.is_from_earlier_era(*copy)
            });
            if !wanted && !busy {
                unwanted.push((*chunk, *copy));
            }
        }
        unwanted.into_iter().for_each(|(chunk, copy)| self.delete(cs, chunk, copy, fx));
    }
    pub(crate) fn delete(&self, cs: CsId, chunk: ChunkId, replica: ReplicaId, fx: &mut Effects) {
        // An obsolete replica of a lost chunk may be the best one left.
        let is_kept = salvage::is_held(self) || self.state.lost_chunks().contains(&chunk);
        let Some(l) = self.leader.as_ref().filter(|_| !is_kept) else { return };
        let m = MdsToCs::Delete { chunk, replica, term: l.term, trash: self.state.chunk(chunk).is_none() };
        fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(m)));
    }

    /// Handles a parent process's report that a node has died.
    pub(crate) fn handle_death(&mut self, node: NodeId, incarnation: Incarnation, fx: &mut Effects) {
        match node {
            NodeId::Cs(cs) => {
                let Some(s) = self.servers.get_mut(&cs) else { return };
                if !incarnation.is_some() || s.incarnation == incarnation {
                    s.confirmed_dead = true;
                    self.next_sweep = self.next_sweep.min(self.now);
                }
            }
            NodeId::Mds(m) => {
                // Start the election without waiting for the timeout, since the leader is known to be dead.
                if self.leader_hint == Some(m) && m != self.cfg.id && self.leader.is_none() {
                    self.consensus.campaign();
                }
            }
            NodeId::Client(i) => {
                if let Some(l) = &mut self.leader
                    && let Some(s) = l.nodes.get(&i).copied()
                {
                    l.attached.get_mut(&s).into_iter().for_each(|a| a.dead = true);
                    l.fences.get_mut(&s).into_iter().for_each(|f| f.dead = true);
                    self.block(s, fx);
                }
            }
        }
    }
    /// Notifies clients as soon as a server is declared dead, so that they repeat drop requests that the leader ignored
    /// earlier.
    pub(crate) fn announce_dead_servers(&mut self, fx: &mut Effects) {
        let Some(l) = &self.leader else { return };
        let mut budget = Budget::new(self.options.turn_budget);
        for (cs, s) in &mut self.servers {
            s.down_announced &= s.is_dead(self.now);
            if s.is_dead(self.now) && !s.down_announced && !budget.is_spent() {
                s.down_announced = true;
                budget.charge(l.attached.len() / MESSAGES_PER_UNIT);
                let to = l.attached.values().map(|a| NodeId::Client(a.incarnation));
                fx.send.extend(to.map(|c| (c, Msg::FromMds(FromMds::Down { cs: *cs }))));
            }
        }
    }
}
