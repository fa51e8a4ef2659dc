//! Builds the cluster status report for operators and scripts.

use crate::MetaServer;
use crate::census::Census;
use crate::leader::{Attached, Server, SessionFence};
use host::node::Effects;
use meta_state::{AdminState, State};
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, Durability, Incarnation, Nanos, NodeId, SessionId};
use wire::events::{Kind, parse_line};
use wire::integrity::IntegrityMsg;
use wire::load::{Load, ResourceUsage};
use wire::share::Sharing;
use wire::status::{
    CleanupReport, ClientReport, ClusterReport, CsReport, CsState, EventReport, LockReport, MAX_REPORTED_CLIENTS,
    MAX_REPORTED_LOCKS, MdsReport,
};
use wire::{FromMds, Msg};

/// Number of recent events that are searched for disk failures.
const SEARCHED_EVENTS: usize = 1024;
/// Number of recent events in a report.
const REPORTED_EVENTS: usize = 100;

/// Returns the chunk servers whose last run ended with a disk failure, each with the reason. Such a server exits before its next
/// heartbeat, so only the event log has the reason.
fn disk_failures(state: &State) -> BTreeMap<CsId, String> {
    let mut failures = BTreeMap::new();
    for stored in state.events(SEARCHED_EVENTS) {
        let event = parse_line(&stored.text);
        let Ok(cs) = event.subject.parse().map(CsId) else { continue };
        match event.kind {
            // The rest of the text is advice.
            Kind::CsFailed => failures.insert(cs, event.text.split("; chunk server").next().unwrap_or_default().into()),
            Kind::CsStarted | Kind::CsBack => failures.remove(&cs),
            _ => None,
        };
    }
    failures
}

impl MetaServer {
    /// Replies to a status query.
    pub(crate) fn send_status(&self, (client, id): (Incarnation, u64), census: Census, fx: &mut Effects) {
        let report = Box::new(self.report(census));
        fx.send.push((NodeId::Client(client), Msg::FromMds(FromMds::Status { id, report })));
    }

    /// Stores this server's resource metrics, which the host process measures, and forwards them to the leader for
    /// status reports.
    pub fn set_vitals(&mut self, vitals: ResourceUsage, fx: &mut Effects) {
        self.vitals.insert(self.cfg.id, vitals);
        if let Some(leader) = self.leader_hint.filter(|l| *l != self.cfg.id) {
            fx.send.push((NodeId::Mds(leader), Msg::Integrity(IntegrityMsg::Vitals(vitals))));
        }
    }
    /// Returns the last applied log index.
    pub fn applied(&self) -> u64 {
        self.state.position().index
    }

    /// Returns the clients other than write proxies, and their total load. Empty on a follower.
    fn clients(&self) -> (Vec<ClientReport>, Load) {
        let Some(l) = &self.leader else { return Default::default() };
        let applications = || l.attached.iter().filter(|(_, a)| a.sharing != Sharing::WriteProxy);
        let all = applications().fold(Load::default(), |sum, (_, a)| sum.and(a.load));
        let report = |(session, a): (&SessionId, &Attached)| ClientReport {
            session: *session,
            about: a.description.clone(),
            leases: l.files.lease_count(*session) as u64,
            load: a.load,
        };
        (applications().take(MAX_REPORTED_CLIENTS).map(report).collect(), all)
    }

    /// Sends a client the newest events that follow event number `after`.
    pub(crate) fn events(&self, client: Incarnation, id: u64, after: u64, most: u32, fx: &mut Effects) {
        let newest = self.state.events(1).first().map_or(0, |e| e.seq);
        let most = newest.saturating_sub(after).min(most.into()) as usize;
        let events = self.state.events(most).iter().map(|e| EventReport::new(e.seq, e.time, &e.text)).collect();
        let m = FromMds::Events { id, current: self.leader.is_some(), events };
        fx.send.push((NodeId::Client(client), Msg::FromMds(m)));
    }

    /// Returns the ended sessions whose fences are incomplete, with the remaining work. Empty on a follower.
    fn cleanups(&self) -> Vec<CleanupReport> {
        let fences = self.leader.iter().flat_map(|l| &l.fences);
        let report = |(session, f): (&SessionId, &SessionFence)| CleanupReport {
            session: *session,
            servers: self.servers.keys().filter(|cs| !f.acked_by.contains(cs)).copied().collect(),
            chunks: f.chunks.len() as u64,
        };
        fences.map(report).collect()
    }

    fn cs_state(&self, cs: CsId, s: &Server, offline: &BTreeSet<CsId>) -> CsState {
        match (self.state.admin_state(cs), s.registered && !s.is_dead(self.now)) {
            (AdminState::Releasing | AdminState::Dropped, _) => CsState::Releasing,
            (AdminState::Maintenance, _) => CsState::Maintenance,
            (_, true) if s.last_error.is_empty() && s.is_slow(self.now) => CsState::Slow,
            (_, true) if s.last_error.is_empty() => CsState::Active,
            (_, true) => CsState::Failed,
            _ if offline.contains(&cs) => CsState::Offline,
            _ => CsState::Inactive,
        }
    }

    fn report(&self, census: Census) -> ClusterReport {
        let now = self.now;
        let s = &self.state;
        let counts = s.counts();
        let root = s.inode(meta_state::ROOT).map(|i| i.layout).unwrap_or_default();
        let heard = |m| self.peers_last_seen.get(&m).is_some_and(|t| now.since(*t) < Nanos::from_secs(2));
        let leads = self.leader.is_some();
        let group = self.consensus.membership();
        let mds = self
            .peers()
            .into_iter()
            .map(|(id, addr)| MdsReport {
                id,
                addr,
                leader: self.leader_hint == Some(id),
                alive: id == self.cfg.id || heard(id),
                voter: group.settled_voters().contains(&id),
                leaving: s.member(id).is_some_and(|m| m.leaving),
                vitals: self.vitals.get(&id).copied().unwrap_or_default(),
            })
            .collect();
        let offline = self.offline();
        // A released server that never registered is listed until it is dropped.
        let never = s.releasing().filter(|cs| !self.servers.contains_key(cs));
        let never: Vec<(CsId, Server)> = never.map(|cs| (cs, crate::server::unregistered("", "", now))).collect();
        let is_alive = |server: &Server| server.registered && !server.is_dead(now);
        let are_all_alive = never.is_empty() && self.servers.values().all(is_alive);
        let disk_failures = if are_all_alive { BTreeMap::new() } else { disk_failures(s) };
        let cs = self
            .servers
            .iter()
            .chain(never.iter().map(|(cs, x)| (cs, x)))
            .map(|(id, x)| CsReport {
                id: *id,
                addr: x.addr.clone(),
                host: x.host.clone(),
                site: x.site.clone().unwrap_or_default(),
                trash: x.space.trash,
                alive: is_alive(x),
                state: self.cs_state(*id, x, &offline),
                capacity: x.space.capacity,
                allocated: x.space.allocated,
                free: x.free(),
                overhead: x.space.overhead,
                copies: s.replicas_on(*id),
                unclean: x.space.unclean,
                fetched: x.space.fetched,
                trouble: match disk_failures.get(id) {
                    Some(reason) if !is_alive(x) => format!("disk failed: {reason}"),
                    _ => x.last_error.clone(),
                },
                integrity: self.reports.get(id).map(|r| r.integrity).unwrap_or_default(),
                load: x.load,
            })
            .collect();
        let dead =
            self.servers.iter().filter(|(_, x)| leads && x.is_dead(now)).map(|(id, _)| NodeId::Cs(*id)).collect();
        let locks = s.locks();
        let held = locks.held().map(|(ino, family, l)| LockReport { ino, family, lock: *l, waits: false });
        let waits = locks.waits().map(|(ino, family, w)| LockReport { ino, family, lock: w.lock, waits: true });
        let (name, id) = s.cluster().map(|c| (c.name.clone(), format!("{:032x}", c.id.0))).unwrap_or_default();
        let (clients, load) = self.clients();
        ClusterReport {
            name,
            id,
            answered_by: self.cfg.id.0,
            current: leads,
            mds,
            cs,
            norm: root.norm,
            min: root.min,
            sync: root.durability == Durability::Sync,
            // A count that took several turns may be older than the state.
            chunks: if leads { census.total() } else { counts.chunks },
            healthy: census.healthy,
            degraded: census.degraded + census.urgent,
            blocked: census.blocked + census.offline,
            offline: census.offline,
            standby: census.standby,
            urgent: census.urgent,
            overcommitted: s.surplus().len() as u64,
            braked: self.recovery_suspension(&offline).map(|(hosts, _)| hosts),
            jobs: self.jobs(),
            counting: self.leader.as_ref().is_none_or(|l| l.jobs.is_counting()),
            allowance: self.leader.as_ref().and_then(|l| l.throttle.rate_limit()),
            single: census.single,
            joining: counts.joining,
            inodes: counts.inodes,
            bytes: counts.bytes,
            sessions: counts.sessions,
            applied: s.position().index,
            term: self.leader.as_ref().map_or(0, |l| l.term.0),
            led: self.leader.as_ref().map_or(0, |l| now.since(l.since).as_millis() / 1000),
            events: s.events(REPORTED_EVENTS).into_iter().map(|e| EventReport::new(e.seq, e.time, &e.text)).collect(),
            scrub: self.scrub_run(),
            dead,
            locks_held: locks.held_count() as u64,
            locks_waited: locks.waits().count() as u64,
            locks: waits.chain(held).take(MAX_REPORTED_LOCKS).collect(),
            cleanups: self.cleanups(),
            clients,
            load,
        }
    }
}
