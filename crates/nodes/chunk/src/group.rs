//! The chunk server's link to the metadata cluster: registration, inventory, heartbeats and commands from the leader.

use crate::config::ChunkConfig;
use crate::merge::{Converge, Replace};
use crate::server::{ChunkServer, ServerThen, VouchJob};
use crate::takeover::Clear;
use host::disk::Tag;
use host::node::Effects;
use replica::lineage::is_tracked;
use replica::member::store_marks;
use types::{ChunkId, CopyId, LeaseEpoch, MdsId, Nanos, NodeId, SessionId, Term};
use wire::{CsToMds, MdsToCs, Msg};

/// Interval between heartbeats, and between registration attempts.
const BEAT: Nanos = Nanos::from_millis(500);
/// Interval at which an unacknowledged inventory part is resent.
const PART_AGAIN: Nanos = Nanos::from_secs(1);
/// If the leader does not reply for this long, the server searches for the leader again.
const SILENCE: Nanos = Nanos::from_secs(2);
/// Number of replicas per inventory part.
const PART: usize = 4096;

/// What this incarnation knows about the metadata cluster.
#[derive(Debug)]
pub(crate) struct Group {
    mds: Vec<MdsId>,
    known: Vec<(MdsId, String)>,
    /// The list of metadata servers has changed since it was last retrieved.
    news: bool,
    lost_memory: bool,
    /// The highest term seen. Messages from older leaders are ignored.
    pub term: Term,
    pub leader: Option<MdsId>,
    /// The blocked sessions and watermarks from the registration are durable, so requests may be served.
    pub registered: bool,
    /// The leader has the full inventory, so requests for absent replicas may be answered.
    pub reconciled: bool,
    /// The cluster settings have been received from a leader.
    pub told: bool,
    /// The oldest in-flight disk request at the last heartbeat, and when it was first seen.
    oldest: Option<(Tag, Nanos)>,
    /// A registration reply is being written to the store.
    storing: bool,
    inventory: Option<Inventory>,
    /// When to send the next registration or heartbeat.
    next: Nanos,
    heard: Nanos,
    /// A redirect was followed since the last attempt. Only one is, so that servers pointing at each other cause no
    /// loop.
    redirected: bool,
    pub now: Nanos,
}
#[derive(Debug)]
struct Inventory {
    copies: Vec<(ChunkId, CopyId)>,
    part: usize,
    again: Nanos,
}

impl Group {
    pub fn new(cfg: &ChunkConfig, lost_memory: bool) -> Group {
        Group {
            mds: cfg.mds.clone(),
            known: Vec::new(),
            news: false,
            lost_memory,
            term: Term(0),
            leader: None,
            registered: false,
            reconciled: false,
            told: false,
            oldest: None,
            storing: false,
            inventory: None,
            next: cfg.now,
            heard: cfg.now,
            redirected: false,
            now: cfg.now,
        }
    }
    pub fn deadline(&self) -> Nanos {
        self.inventory.as_ref().map_or(Nanos::NEVER, |i| i.again).min(self.next)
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
    fn hear(&mut self, term: Term) -> bool {
        let fresh = term >= self.term;
        self.term = self.term.max(term);
        fresh
    }
}

impl ChunkServer {
    /// Runs the timers for registration, inventory and heartbeats.
    pub(crate) fn step_group(&mut self, now: Nanos, fx: &mut Effects) {
        if self.group.leader.is_some() && now.since(self.group.heard) > SILENCE {
            self.group.leader = None;
            self.group.next = now;
        }
        if now >= self.group.next {
            self.group.next = now + BEAT;
            self.group.redirected = false;
            self.promises.prune(now);
            match self.group.leader {
                Some(_) => self.heartbeat(now, fx),
                None => {
                    for m in self.group.mds.clone() {
                        self.register(m, fx);
                    }
                }
            }
        }
        if self.group.inventory.as_ref().is_some_and(|i| now >= i.again) {
            self.send_part(now, fx);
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
        let msg = CsToMds::Register {
            cs: self.cfg.cs,
            incarnation: self.cfg.incarnation,
            boot: self.cfg.boot,
            lost_memory: self.group.lost_memory,
            addr: self.cfg.addr.clone(),
            host: self.cfg.host.clone(),
            site: self.cfg.site.clone(),
            space,
            steward: self.cfg.steward.clone(),
        };
        fx.send.push((NodeId::Mds(to), Msg::CsToMds(msg)));
    }
    /// Reports space, load and errors to the leader.
    pub(crate) fn heartbeat(&mut self, now: Nanos, fx: &mut Effects) {
        let Some(leader) = self.group.leader else { return };
        let space = self.report_space(leader, fx);
        let tails = self.tails.look(now, self.store.copies_behind(self.tails.cursor()));
        let seen = self.group.oldest;
        self.group.oldest = self.store.oldest_in_flight().map(|tag| seen.filter(|s| s.0 == tag).unwrap_or((tag, now)));
        let joins = self.pulls.values().filter(|p| p.is_join());
        let msg = CsToMds::Heartbeat {
            cs: self.cfg.cs,
            incarnation: self.cfg.incarnation,
            space,
            load: self.load,
            trouble: self.trouble.clone(),
            tails,
            filling: joins.map(|p| (p.chunk, u64::from(p.done) * u64::from(types::BLOCK))).collect(),
            stalled: self.group.disk_stalled_for(now),
        };
        fx.send.push((NodeId::Mds(leader), Msg::CsToMds(msg)));
        let (incarnation, position) = (self.cfg.incarnation, self.store.position());
        if is_tracked(incarnation) && self.rollback.advanced_to(position) {
            fx.send.push((NodeId::Mds(leader), Msg::CsToMds(CsToMds::Progress { incarnation, position })));
        }
        // An out-of-space error is reported once. A disk failure is reported in every heartbeat.
        if self.gate() != Some(wire::Refusal::Failed) {
            self.trouble.clear();
        }
    }
    fn send_part(&mut self, now: Nanos, fx: &mut Effects) {
        let Some(i) = &mut self.group.inventory else { return };
        i.again = now + PART_AGAIN;
        let Some(leader) = self.group.leader else { return };
        let start = i.part * PART;
        let end = (start + PART).min(i.copies.len());
        let copies = i.copies[start..end].to_vec();
        let last = end == i.copies.len();
        let part = i.part as u32;
        let store = &self.store;
        let bad = |c: &ChunkId| store.copy(*c).is_none_or(|s| s.unclean || s.joining.is_some());
        let doubtful = copies.iter().map(|c| c.0).filter(bad).collect();
        let msg =
            CsToMds::Inventory { cs: self.cfg.cs, incarnation: self.cfg.incarnation, part, last, copies, doubtful };
        fx.send.push((NodeId::Mds(leader), Msg::CsToMds(msg)));
    }

    /// Starts serving and sends the inventory, now that the registration is durable.
    pub(crate) fn registered(&mut self, now: Nanos, fx: &mut Effects) {
        self.group.storing = false;
        self.group.registered = true;
        let copies = self.store.copies().map(|c| (c.chunk, c.copy)).collect();
        self.group.inventory = Some(Inventory { copies, part: 0, again: now });
        self.send_part(now, fx);
    }
    fn inventory_ok(&mut self, now: Nanos, part: u32, fx: &mut Effects) {
        let Some(i) = &mut self.group.inventory else { return };
        if i.part as u32 != part {
            return;
        }
        i.part += 1;
        if i.part * PART >= i.copies.len() {
            self.group.inventory = None;
            self.group.reconciled = true;
        } else {
            self.send_part(now, fx);
        }
    }
    /// Updates server addresses and replaces the list of metadata servers.
    fn addresses(&mut self, servers: Vec<(NodeId, String)>, fx: &mut Effects) {
        let me = NodeId::Cs(self.cfg.cs);
        let mds: Vec<(MdsId, String)> = servers
            .iter()
            .filter_map(|(n, a)| if let NodeId::Mds(m) = n { Some((*m, a.clone())) } else { None })
            .collect();
        if !mds.is_empty() && mds != self.group.known {
            self.group.mds = mds.iter().map(|m| m.0).collect();
            self.group.known = mds;
            self.group.news = true;
        }
        fx.address.extend(servers.into_iter().filter(|(n, a)| *n != me && !a.is_empty()));
    }
    /// Returns all metadata servers with their addresses, once after each change. The caller should persist them for
    /// the next start.
    pub fn new_metadata_servers(&mut self) -> Option<Vec<(MdsId, String)>> {
        std::mem::take(&mut self.group.news).then(|| self.group.known.clone())
    }
    /// Durably stores the watermarks and blocked sessions, if they changed or come from a registration.
    fn marks(
        &mut self,
        blocked: &[(SessionId, LeaseEpoch)],
        low_water: SessionId,
        absent_mark: ChunkId,
        then: ServerThen,
    ) {
        let mut s = self.store.server().clone();
        let changed = store_marks(&mut s, blocked, low_water, absent_mark);
        let registers = matches!(then, ServerThen::Registered);
        if !changed && !registers {
            return;
        }
        // Store a registration even if it changes nothing, because the in-memory state may not be durable yet.
        match self.set_server(s, then) {
            Ok(()) => self.group.storing |= registers,
            Err(e) => {
                self.refused(&e);
            }
        }
    }

    /// Handles a message from a metadata server.
    pub(crate) fn group_says(&mut self, now: Nanos, from: NodeId, m: MdsToCs, fx: &mut Effects) {
        let NodeId::Mds(sender) = from else { return };
        let mine = |i| i == self.cfg.incarnation;
        if self.gate() == Some(wire::Refusal::Failed) {
            return;
        }
        match m {
            MdsToCs::RegisterOk { incarnation, term, leader, blocked, low_water, absent_mark, servers } => {
                if !mine(incarnation) || leader != sender || self.rollback.is_marking() || !self.group.hear(term) {
                    return;
                }
                self.rollback.registered(term);
                self.store.confirm_incarnation();
                let absent_mark = absent_mark.max(self.rollback.absent_mark);
                self.group.heard = now;
                self.addresses(servers, fx);
                if self.group.leader != Some(leader) {
                    self.group.leader = Some(leader);
                    self.group.next = now + BEAT;
                }
                if !self.group.storing {
                    self.marks(&blocked, low_water, absent_mark, ServerThen::Registered);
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
                // The sender's list may be stale, so servers are only added, never removed.
                for (m, addr) in mds {
                    if !self.group.mds.contains(&m) {
                        self.group.mds.push(m);
                        fx.address.push((NodeId::Mds(m), addr));
                    }
                }
                if self.group.leader == Some(sender) || self.group.leader.is_none() {
                    self.group.leader = None;
                    let named = leader.filter(|l| *l != sender && self.group.mds.contains(l));
                    if let Some(l) = named.filter(|_| !self.group.redirected) {
                        self.group.redirected = true;
                        self.register(l, fx);
                    }
                    self.group.next = self.group.next.min(now + BEAT);
                }
            }
            MdsToCs::InventoryOk { incarnation, part } => {
                if mine(incarnation) && self.group.leader == Some(sender) {
                    self.group.heard = now;
                    self.inventory_ok(now, part, fx);
                }
            }
            MdsToCs::HeartbeatOk { incarnation, term, low_water, servers, settings, allowance: rate_limit } => {
                if mine(incarnation) && self.group.leader == Some(sender) && self.group.hear(term) {
                    self.group.heard = now;
                    self.group.told = true;
                    self.allowance.set(rate_limit);
                    self.care.paused = wire::jobs::Job::Scrub.paused().of(&settings) == 1;
                    self.settings = settings;
                    self.addresses(servers, fx);
                    self.marks(&[], low_water, ChunkId::NONE, ServerThen::Nothing);
                }
            }
            MdsToCs::Unknown { cs } => {
                if cs == self.cfg.cs && (self.group.leader.is_none() || self.group.leader == Some(sender)) {
                    self.group.registered = false;
                    self.group.leader = None;
                    self.trouble =
                        format!("{cs} is unknown to the metadata cluster: create a new chunk server directory");
                    self.note(self.trouble.clone());
                }
            }
            MdsToCs::Dropped { cs } => {
                // No term check is needed: the removal is committed and permanent.
                if cs == self.cfg.cs && (self.group.leader.is_none() || self.group.leader == Some(sender)) {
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
            MdsToCs::FenceChunk { chunk, epoch, copy, initial, against } => {
                if self.group.hear(epoch.term()) {
                    self.fence_chunk(from, chunk, epoch, copy, initial, against, fx);
                }
            }
            MdsToCs::Clear { chunk, epoch, copy, against, written, last } => {
                if self.group.hear(epoch.term()) {
                    self.clear_copy(from, Clear { chunk, epoch, copy, against, written, last }, fx);
                }
            }
            MdsToCs::Converge { chunk, epoch, copy, winner, last, ranges, ops } => {
                if self.group.hear(epoch.term()) {
                    self.converge(from, Converge { chunk, epoch, copy, winner, last, ranges, ops }, fx);
                }
            }
            MdsToCs::Replace { chunk, epoch, copy, supersedes, source } => {
                if self.group.hear(epoch.term()) {
                    self.replace(from, Replace { chunk, epoch, copy, supersedes, source }, fx);
                }
            }
            MdsToCs::Vouch { number, copies } => {
                let reply = from;
                self.vouches.push(VouchJob { reply, number, copies });
            }
            MdsToCs::Delete { chunk, copy, term, trash } => self.delete(now, from, (chunk, copy), term, trash, fx),
            MdsToCs::Probe => self.heartbeat(now, fx),
        }
    }
}
