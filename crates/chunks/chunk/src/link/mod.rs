//! The chunk server's link to the metadata cluster: finds the leader, registers, and sends the inventory, heartbeats and
//! probes.

mod heartbeat;
mod inventory;
pub(crate) mod listing;
mod registration;
mod reservation;
mod rollback;
mod tails;

use crate::config::ChunkConfig;
use crate::replicas::Context;
use crate::resync::Resync;
use crate::work::AfterServerState;
use chunk_store::OpenReport;
pub(crate) use heartbeat::space;
use inventory::Inventory;
pub(crate) use registration::Registration;
use replica::probes::Prober;
use replica::state::ServerState;
use reservation::Reservation;
use rollback::Rollback;
use tails::Tails;
use types::{ChunkId, MdsId, Nanos, NodeId, Term};
use wire::Msg;
use wire::health::HealthMsg;
use wire::load::Load;

/// Interval between heartbeats, and between registration attempts.
const HEARTBEAT_INTERVAL: Nanos = Nanos::from_millis(500);
/// If the leader does not reply for this long, the server searches for the leader again.
const LEADER_TIMEOUT: Nanos = Nanos::from_secs(2);

/// What this incarnation knows about the metadata cluster.
#[derive(Debug, Default)]
pub(crate) struct MdsLink {
    pub reservation: Reservation,
    /// The metadata servers to register with.
    servers: Vec<MdsId>,
    /// The metadata servers and their addresses, as the leader last sent them.
    addresses: Vec<(MdsId, String)>,
    /// They have changed since they were last retrieved.
    addresses_changed: bool,
    /// The highest term seen. Messages from older leaders are ignored.
    term: Term,
    leader: Option<MdsId>,
    /// When to send the next registration or heartbeat.
    next: Nanos,
    last_reply: Nanos,
    /// A redirect was followed since the last attempt. Only one is, so that servers pointing at each other cause no
    /// loop.
    redirected: bool,
    /// A registration reply is being written to the store.
    storing: bool,
    lost_memory: bool,
    /// When the server last registered or had an unclean replica.
    unchecked_at: Nanos,
    inventory: Option<Inventory>,
    rollback: Rollback,
    tails: Tails,
    pub prober: Prober,
    /// Recent disk load.
    load: Load,
    /// The non-default cluster settings for chunk servers, once a leader has sent them.
    settings: Option<Vec<(String, String)>>,
}

impl MdsLink {
    pub fn new(cfg: &ChunkConfig, report: &OpenReport) -> MdsLink {
        let lost_memory = report.memory_lost || report.replicas_lost;
        let rollback = Rollback::new(report.replicas_lost);
        let (servers, now) = (cfg.mds.clone(), cfg.now);
        MdsLink { servers, lost_memory, rollback, unchecked_at: now, next: now, last_reply: now, ..MdsLink::default() }
    }
    pub fn leader(&self) -> Option<MdsId> {
        self.leader
    }
    pub fn term(&self) -> Term {
        self.term
    }
    /// Records the term of a message. Returns false if the message comes from a deposed leader.
    pub fn accept_term(&mut self, term: Term) -> bool {
        let is_current = term >= self.term;
        self.term = self.term.max(term);
        is_current
    }
    pub fn settings(&self) -> Option<&[(String, String)]> {
        self.settings.as_deref()
    }
    pub fn set_load(&mut self, load: Load) {
        self.load = load;
    }
    /// Returns all metadata servers with their addresses, once after each change.
    pub fn take_changed_addresses(&mut self) -> Option<Vec<(MdsId, String)>> {
        std::mem::take(&mut self.addresses_changed).then(|| self.addresses.clone())
    }
    /// Clears the leader if the broken connection was to it, so that the server registers again.
    pub fn on_reset(&mut self, node: NodeId) {
        self.leader.take_if(|leader| node == NodeId::Mds(*leader));
    }
    pub fn on_replica_deleted(&mut self, chunk: ChunkId) {
        self.tails.remove(chunk);
    }

    /// Runs the timers for registration, inventory, heartbeats and probes.
    pub fn step(&mut self, cx: &mut Context, resync: &Resync) {
        if self.leader.is_some() && cx.now.since(self.last_reply) > LEADER_TIMEOUT {
            (self.leader, self.next) = (None, cx.now);
        }
        if cx.now >= self.next {
            (self.next, self.redirected) = (cx.now + HEARTBEAT_INTERVAL, false);
            cx.replicas.prune_read_leases(cx.now);
            match self.leader {
                Some(_) => self.send_heartbeat(cx, resync),
                None => self.servers.clone().into_iter().for_each(|server| self.register(cx, resync, server)),
            }
        }
        if let Some(leader) = self.leader {
            self.reservation.report_if_changed(cx, leader);
        }
        if let Some(inventory) = self.inventory.as_mut().filter(|inventory| cx.now >= inventory.deadline()) {
            inventory.send_part(cx, self.leader);
        }
        // The heartbeats wake the server often enough for this.
        if self.prober.is_due(cx.now) {
            let probe = Msg::Health(HealthMsg::Probe(Box::new(self.prober.begin_round(cx.now, &self.servers))));
            self.servers.iter().for_each(|server| cx.send(NodeId::Mds(*server), probe.clone()));
        }
    }
    pub fn deadline(&self) -> Nanos {
        self.inventory.as_ref().map_or(Nanos::NEVER, Inventory::deadline).min(self.next)
    }

    /// Whether `sender` is the leader, or may be because none is known.
    fn may_lead(&self, sender: MdsId) -> bool {
        self.leader.is_none_or(|leader| leader == sender)
    }
    /// Updates server addresses and replaces the list of metadata servers.
    fn update_addresses(&mut self, cx: &mut Context, servers: Vec<(NodeId, String)>) {
        let as_mds = |(node, address): &(NodeId, String)| match node {
            NodeId::Mds(id) => Some((*id, address.clone())),
            _ => None,
        };
        let addresses: Vec<(MdsId, String)> = servers.iter().filter_map(as_mds).collect();
        if !addresses.is_empty() && addresses != self.addresses {
            self.servers = addresses.iter().map(|(id, _)| *id).collect();
            (self.addresses, self.addresses_changed) = (addresses, true);
        }
        let me = NodeId::Cs(cx.cfg.cs);
        cx.fx.address.extend(servers.into_iter().filter(|(node, address)| *node != me && !address.is_empty()));
    }
}

/// Applies `change` to the server's state, and stores the result if it returns true.
fn update_server(cx: &mut Context, change: impl FnOnce(&mut ServerState) -> bool) {
    let mut server = cx.store().server().clone();
    if change(&mut server)
        && let Err(error) = cx.storage.set_server(server, AfterServerState::Nothing)
    {
        cx.on_store_error(&error);
    }
}
