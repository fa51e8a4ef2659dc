//! The chunk server's link to the metadata cluster: registration, inventory, heartbeats and commands from the leader.

use crate::config::ChunkConfig;
use crate::merge::{Converge, Replace};
use crate::server::{ChunkServer, ServerContinuation, VouchJob};
use crate::takeover::Clear;
use host::disk::Tag;
use host::node::Effects;
use replica::lineage::is_tracked;
use replica::member::{store_ended, store_watermarks};
use replica::state::ServerState;
use types::{ChunkId, Incarnation, LeaseEpoch, MdsId, Nanos, NodeId, ReplicaId, SessionId, Term};
use wire::server::EndedSessions;
use wire::{CsToMds, MdsToCs, Msg};

/// Interval between heartbeats, and between registration attempts.
const HEARTBEAT_INTERVAL: Nanos = Nanos::from_millis(500);
/// Interval at which an unacknowledged inventory part is resent.
const INVENTORY_RETRY_INTERVAL: Nanos = Nanos::from_secs(1);
/// If the leader does not reply for this long, the server searches for the leader again.
const LEADER_TIMEOUT: Nanos = Nanos::from_secs(2);
/// A loss of memory is reported to each new leader, which then checks all replicas. That ends once the server has had no
/// unclean replica under one leader for this long.
const LOSS_CHECKED_AFTER: Nanos = Nanos::from_secs(600);
/// Number of replicas per inventory part.
const INVENTORY_PART_SIZE: usize = 4096;

/// What this incarnation knows about the metadata cluster.
#[derive(Debug)]
pub(crate) struct MdsLink {
    mds: Vec<MdsId>,
    known: Vec<(MdsId, String)>,
    /// The list of metadata servers has changed since it was last retrieved.
    mds_changed: bool,
    lost_memory: bool,
    /// When the server last registered or had an unclean replica.
    unchecked_at: Nanos,
    /// The highest term seen. Messages from older leaders are ignored.
    pub term: Term,
    pub leader: Option<MdsId>,
    /// The blocked sessions and watermarks from the registration are durable, so requests may be served.
    pub registered: bool,
    /// The leader has the full inventory, so requests for absent replicas may be answered.
    pub reconciled: bool,
    /// The cluster settings have been received from a leader.
    pub has_settings: bool,
    /// The oldest in-flight disk request at the last heartbeat, and when it was first seen.
    oldest: Option<(Tag, Nanos)>,
    /// A registration reply is being written to the store.
    storing: bool,
    inventory: Option<Inventory>,
    /// When to send the next registration or heartbeat.
    next: Nanos,
    last_reply: Nanos,
    /// A redirect was followed since the last attempt. Only one is, so that servers pointing at each other cause no
    /// loop.
    redirected: bool,
    pub now: Nanos,
}
#[derive(Debug)]
struct Inventory {
    copies: Vec<(ChunkId, ReplicaId)>,
    part: usize,
    resend_at: Nanos,
}

/// The fields of `RegisterOk` or `Registered`.
struct Registration {
    incarnation: Incarnation,
    term: Term,
    leader: MdsId,
    blocked: Vec<(SessionId, LeaseEpoch)>,
    low_water: SessionId,
    absent_mark: ChunkId,
    servers: Vec<(NodeId, String)>,
    ended: EndedSessions,
}

impl MdsLink {
    pub fn new(cfg: &ChunkConfig, lost_memory: bool) -> MdsLink {
        MdsLink {
            mds: cfg.mds.clone(),
            known: Vec::new(),
            mds_changed: false,
            lost_memory,
            unchecked_at: cfg.now,
            term: Term(0),
            leader: None,
            registered: false,
            reconciled: false,
            has_settings: false,
            oldest: None,
            storing: false,
            inventory: None,
            next: cfg.now,
            last_reply: cfg.now,
            redirected: false,
            now: cfg.now,
        }
    }
    pub fn deadline(&self) -> Nanos {
        self.inventory.as_ref().map_or(Nanos::NEVER, |i| i.resend_at).min(self.next)
    }
    /// Clears the leader if the broken connection was to it, so that the server registers again.
    pub fn reset(&mut self, node: NodeId) {
        if self.leader.is_some_and(|l| node == NodeId::Mds(l)) {
            self.leader = None;
        }
    }
    /// A lower bound on how long the oldest disk operation has been in flight.
    pub fn disk_stalled_for(&self, now: Nanos) -> Nanos {
        self.oldest.map_or(Nanos::ZERO, |(_, since)| now.since(since))
    }
    /// Handles a detected rollback of the store. Nothing is served until the server has registered as after a power
    /// loss.
    pub fn start_over(&mut self) {
        (self.lost_memory, self.registered, self.reconciled) = (true, false, false);
        (self.leader, self.inventory) = (None, None);
    }
    /// Records the term of a message. Returns false if the message comes from a deposed leader.
    fn accept_term(&mut self, term: Term) -> bool {
        let fresh = term >= self.term;
        self.term = self.term.max(term);
        fresh
    }
}

impl ChunkServer {
    /// Runs the timers for registration, inventory and heartbeats.
    pub(crate) fn step_mds_link(&mut self, now: Nanos, fx: &mut Effects) {
        if self.mds_link.leader.is_some() && now.since(self.mds_link.last_reply) > LEADER_TIMEOUT {
            self.mds_link.leader = None;
            self.mds_link.next = now;
        }
        if now >= self.mds_link.next {
            self.mds_link.next = now + HEARTBEAT_INTERVAL;
            self.mds_link.redirected = false;
            self.read_leases.prune(now);
            match self.mds_link.leader {
                Some(_) => self.heartbeat(now, fx),
                None => {
                    for m in self.mds_link.mds.clone() {
                        self.register(m, fx);
                    }
                }
            }
        }
        if self.mds_link.inventory.as_ref().is_some_and(|i| now >= i.resend_at) {
            self.send_inventory_part(now, fx);
        }
    }
    /// Sends the disk report that has to precede the returned figures.
    fn report_space(&mut self, to: MdsId, fx: &mut Effects) -> wire::server::Space {
        let (space, owned) = (self.space(), self.store.usage().capacity_blocks * u64::from(types::BLOCK));
        let report =
            self.disk_reporter.report(self.cfg.incarnation, space, owned, self.cfg.disk_free.unwrap_or(u64::MAX));
        fx.send.extend(report.map(|r| (NodeId::Mds(to), Msg::Health(wire::health::HealthMsg::Disk(r)))));
        space
    }
    fn register(&mut self, to: MdsId, fx: &mut Effects) {
        let space = self.report_space(to, fx);
        if self.rollback.is_marking() {
            return;
        }
        if is_tracked(self.cfg.incarnation) {
            fx.send.push((NodeId::Mds(to), Msg::CsToMds(self.lineage())));
        }
        fx.send.push((
            NodeId::Mds(to),
            wire::admin::AdminMsg::Horizon(crate::listing::horizon(&self.store, self.mds_link.term)).into(),
        ));
        let msg = CsToMds::Register {
            cs: self.cfg.cs,
            incarnation: self.cfg.incarnation,
            boot: self.cfg.boot,
            lost_memory: self.mds_link.lost_memory,
            addr: self.cfg.addr.clone(),
            host: self.cfg.host.clone(),
            site: self.cfg.site.clone(),
            space,
            proxy: self.cfg.write_proxy.clone(),
        };
        fx.send.push((NodeId::Mds(to), Msg::CsToMds(msg)));
    }
    /// Reports space, load and errors to the leader.
    pub(crate) fn heartbeat(&mut self, now: Nanos, fx: &mut Effects) {
        let Some(leader) = self.mds_link.leader else { return };
        let space = self.report_space(leader, fx);
        if space.unclean > 0 {
            self.mds_link.unchecked_at = now;
        }
        self.mds_link.lost_memory &= now.since(self.mds_link.unchecked_at) < LOSS_CHECKED_AFTER;
        let tails = self.tails.scan(now, self.store.replicas_after(self.tails.cursor()));
        let seen = self.mds_link.oldest;
        self.mds_link.oldest =
            self.store.oldest_in_flight().map(|tag| seen.filter(|s| s.0 == tag).unwrap_or((tag, now)));
        let joins = self.pulls.values().filter(|p| p.is_join());
        let msg = CsToMds::Heartbeat {
            cs: self.cfg.cs,
            incarnation: self.cfg.incarnation,
            space,
            load: self.load,
            last_error: self.last_error.clone(),
            tails,
            resyncing: joins.map(|p| (p.chunk, u64::from(p.done) * u64::from(types::BLOCK))).collect(),
            stalled: self.mds_link.disk_stalled_for(now),
        };
        fx.send.push((NodeId::Mds(leader), Msg::CsToMds(msg)));
        let (incarnation, position) = (self.cfg.incarnation, self.store.position());
        if is_tracked(incarnation) && self.rollback.advanced_to(position) {
            fx.send.push((NodeId::Mds(leader), Msg::CsToMds(CsToMds::Progress { incarnation, position })));
        }
        // An out-of-space error is reported once. A disk failure is reported in every heartbeat.
        if self.unavailable_reason() != Some(wire::Refusal::Failed) {
            self.last_error.clear();
        }
    }
    fn send_inventory_part(&mut self, now: Nanos, fx: &mut Effects) {
        let Some(i) = &mut self.mds_link.inventory else { return };
        i.resend_at = now + INVENTORY_RETRY_INTERVAL;
        let Some(leader) = self.mds_link.leader else { return };
        let start = i.part * INVENTORY_PART_SIZE;
        let end = (start + INVENTORY_PART_SIZE).min(i.copies.len());
        let replicas = i.copies[start..end].to_vec();
        let last = end == i.copies.len();
        let part = i.part as u32;
        let store = &self.store;
        let bad = |c: &ChunkId| store.replica(*c).is_none_or(|s| s.unclean || s.joining.is_some());
        let unusable = replicas.iter().map(|c| c.0).filter(bad).collect();
        let msg =
            CsToMds::Inventory { cs: self.cfg.cs, incarnation: self.cfg.incarnation, part, last, replicas, unusable };
        fx.send.push((NodeId::Mds(leader), Msg::CsToMds(msg)));
    }

    /// Starts serving and sends the inventory, now that the registration is durable.
    pub(crate) fn on_registered(&mut self, now: Nanos, fx: &mut Effects) {
        self.mds_link.storing = false;
        self.mds_link.registered = true;
        let copies = self.store.replicas().map(|c| (c.chunk, c.copy)).collect();
        self.mds_link.inventory = Some(Inventory { copies, part: 0, resend_at: now });
        self.send_inventory_part(now, fx);
    }
    fn inventory_ok(&mut self, now: Nanos, part: u32, fx: &mut Effects) {
        let Some(i) = &mut self.mds_link.inventory else { return };
        if i.part as u32 != part {
            return;
        }
        i.part += 1;
        if i.part * INVENTORY_PART_SIZE >= i.copies.len() {
            self.mds_link.inventory = None;
            self.mds_link.reconciled = true;
        } else {
            self.send_inventory_part(now, fx);
        }
    }
    /// Updates server addresses and replaces the list of metadata servers.
    fn update_addresses(&mut self, servers: Vec<(NodeId, String)>, fx: &mut Effects) {
        let me = NodeId::Cs(self.cfg.cs);
        let mds: Vec<(MdsId, String)> = servers
            .iter()
            .filter_map(|(n, a)| if let NodeId::Mds(m) = n { Some((*m, a.clone())) } else { None })
            .collect();
        if !mds.is_empty() && mds != self.mds_link.known {
            self.mds_link.mds = mds.iter().map(|m| m.0).collect();
            self.mds_link.known = mds;
            self.mds_link.mds_changed = true;
        }
        fx.address.extend(servers.into_iter().filter(|(n, a)| *n != me && !a.is_empty()));
    }
    /// Returns all metadata servers with their addresses, once after each change. The caller should persist them for
    /// the next start.
    pub fn new_metadata_servers(&mut self) -> Option<Vec<(MdsId, String)>> {
        std::mem::take(&mut self.mds_link.mds_changed).then(|| self.mds_link.known.clone())
    }
    /// Handles the leader's acceptance of a registration. Requests are served once its content is durable.
    fn on_accepted(&mut self, now: Nanos, sender: MdsId, r: Registration, fx: &mut Effects) {
        if r.incarnation != self.cfg.incarnation
            || r.leader != sender
            || self.rollback.is_marking()
            || !self.mds_link.accept_term(r.term)
        {
            return;
        }
        self.rollback.registered(r.term);
        self.store.confirm_incarnation();
        (self.mds_link.last_reply, self.mds_link.unchecked_at) = (now, now);
        self.update_addresses(r.servers, fx);
        if self.mds_link.leader != Some(r.leader) {
            self.mds_link.leader = Some(r.leader);
            self.mds_link.next = now + HEARTBEAT_INTERVAL;
        }
        if !self.mds_link.storing {
            let mut s = self.store.server().clone();
            store_watermarks(&mut s, &r.blocked, r.low_water, r.absent_mark.max(self.rollback.absent_mark));
            store_ended(&self.cfg.rules, &mut s, &r.ended);
            // Store a registration even if it changes nothing, because the in-memory state may not be durable yet.
            match self.set_server(s, ServerContinuation::Registered) {
                Ok(()) => self.mds_link.storing = true,
                Err(e) => _ = self.handle_store_error(&e),
            }
        }
    }
    /// Applies `change` to the server's state, and stores the result if it returns true.
    fn update_server(&mut self, change: impl FnOnce(&mut ServerState) -> bool) {
        let mut s = self.store.server().clone();
        if change(&mut s)
            && let Err(e) = self.set_server(s, ServerContinuation::Nothing)
        {
            self.handle_store_error(&e);
        }
    }

    /// Handles a message from a metadata server.
    pub(crate) fn on_mds_message(&mut self, now: Nanos, from: NodeId, m: MdsToCs, fx: &mut Effects) {
        let NodeId::Mds(sender) = from else { return };
        let mine = |i| i == self.cfg.incarnation;
        if self.unavailable_reason() == Some(wire::Refusal::Failed) {
            return;
        }
        match m {
            MdsToCs::RegisterOk { incarnation, term, leader, blocked, low_water, absent_mark, servers } => {
                let ended = EndedSessions::default();
                let r = Registration { incarnation, term, leader, blocked, low_water, absent_mark, servers, ended };
                self.on_accepted(now, sender, r, fx);
            }
            MdsToCs::Registered { incarnation, term, leader, blocked, low_water, absent_mark, servers, ended } => {
                let r = Registration { incarnation, term, leader, blocked, low_water, absent_mark, servers, ended };
                self.on_accepted(now, sender, r, fx);
            }
            MdsToCs::SessionsEnded(ended) => {
                if self.mds_link.leader == Some(sender) {
                    let rules = self.cfg.rules;
                    self.update_server(|s| store_ended(&rules, s, &ended));
                }
            }
            MdsToCs::RolledBack { incarnation, round, position, absent_mark } => {
                if mine(incarnation) {
                    self.rolled_back(round, position, absent_mark);
                }
            }
            MdsToCs::Duplicate { incarnation, addr, host } => {
                if mine(incarnation) {
                    fx.fatal.get_or_insert(format!(
                        "chunk server {} is already running at {addr} (host {host}), so this one is refused. \
                         If this directory or machine is a clone, remove the directory and create a new \
                         chunk server with `make-cs`; to move the server, stop the other process first",
                        self.cfg.cs
                    ));
                }
            }
            MdsToCs::NotLeader { leader, mds } => {
                // The sender's list may be stale, so servers are only added, never removed. It does know where its
                // leader is, which matters after the servers were renumbered.
                for (m, addr) in mds {
                    let is_new = !self.mds_link.mds.contains(&m);
                    self.mds_link.mds.extend(is_new.then_some(m));
                    if is_new || leader == Some(m) {
                        fx.address.push((NodeId::Mds(m), addr));
                    }
                }
                if self.mds_link.leader == Some(sender) || self.mds_link.leader.is_none() {
                    self.mds_link.leader = None;
                    let named = leader.filter(|l| *l != sender && self.mds_link.mds.contains(l));
                    if let Some(l) = named.filter(|_| !self.mds_link.redirected) {
                        self.mds_link.redirected = true;
                        self.register(l, fx);
                    }
                    self.mds_link.next = self.mds_link.next.min(now + HEARTBEAT_INTERVAL);
                }
            }
            MdsToCs::InventoryOk { incarnation, part } => {
                if mine(incarnation) && self.mds_link.leader == Some(sender) {
                    self.mds_link.last_reply = now;
                    self.inventory_ok(now, part, fx);
                }
            }
            MdsToCs::HeartbeatOk { incarnation, term, low_water, servers, settings, rate_limit } => {
                if mine(incarnation) && self.mds_link.leader == Some(sender) && self.mds_link.accept_term(term) {
                    self.mds_link.last_reply = now;
                    self.mds_link.has_settings = true;
                    self.rate_limit.set(rate_limit);
                    self.scrubber.paused = wire::jobs::Job::Scrub.pause_setting().value_in(&settings) == 1;
                    self.store_upkeep.on_settings(now, &settings, &mut self.store, &mut self.sfx);
                    self.settings = settings;
                    self.update_addresses(servers, fx);
                    self.update_server(|s| store_watermarks(s, &[], low_water, ChunkId::NONE));
                }
            }
            MdsToCs::Unknown { cs } => {
                if cs == self.cfg.cs && (self.mds_link.leader.is_none() || self.mds_link.leader == Some(sender)) {
                    self.mds_link.registered = false;
                    self.mds_link.leader = None;
                    self.last_error =
                        format!("{cs} is unknown to the metadata cluster: create a new chunk server directory");
                    self.log(self.last_error.clone());
                }
            }
            MdsToCs::Dropped { cs } => {
                // No term check is needed: the removal is committed and permanent.
                if cs == self.cfg.cs && (self.mds_link.leader.is_none() || self.mds_link.leader == Some(sender)) {
                    fx.fatal.get_or_insert_with(|| {
                        format!(
                            "chunk server {cs} was dropped from its cluster permanently and its data is no \
                             longer needed. Remove its directory; use `make-cs` to create a new chunk server"
                        )
                    });
                }
            }
            // Blocking a session is permanent regardless of which leader requested it, so no term is checked.
            MdsToCs::FenceSession { session, epoch, dead } => self.fence_session(from, session, epoch, dead),
            MdsToCs::FenceChunk { chunk, epoch, replica, initial, against } => {
                if self.mds_link.accept_term(epoch.term()) {
                    self.fence_chunk(from, chunk, epoch, replica, initial, against, fx);
                }
            }
            MdsToCs::MarkClean { chunk, epoch, replica, against, written, last } => {
                if self.mds_link.accept_term(epoch.term()) {
                    self.clear_unclean(from, Clear { chunk, epoch, copy: replica, against, written, last }, fx);
                }
            }
            MdsToCs::Converge { chunk, epoch, replica, winner, last, ranges, ops } => {
                if self.mds_link.accept_term(epoch.term()) {
                    self.converge(from, Converge { chunk, epoch, copy: replica, winner, last, ranges, ops }, fx);
                }
            }
            MdsToCs::Replace { chunk, epoch, replica, supersedes, source } => {
                if self.mds_link.accept_term(epoch.term()) {
                    self.replace(from, Replace { chunk, epoch, copy: replica, supersedes, source }, fx);
                }
            }
            MdsToCs::Verify { number, replicas } => {
                let reply = from;
                self.vouches.push(VouchJob { reply, number, copies: replicas });
            }
            MdsToCs::Delete { chunk, replica, term, trash } => {
                self.delete(now, from, (chunk, replica), term, trash, fx)
            }
            MdsToCs::Probe => self.heartbeat(now, fx),
        }
    }
}
