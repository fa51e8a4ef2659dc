//! The chunk server registry: registration, heartbeats, liveness, inventories, administrative states and placement.

mod address_updates;
mod admission;
mod complaints;
mod deletions;
mod disks;
mod domains;
mod headroom;
mod identity;
mod integrity;
mod inventory;
mod leaving;
mod locations;
mod move_history;
mod peer_checks;
mod placing;
mod registration;
mod reservations;
pub(crate) mod shard_targets;
mod sites;
mod space;
mod space_report;
mod stalls;

pub(crate) use address_updates::Sent;
pub(crate) use complaints::{Reporter, Verdict};
pub(crate) use domains::servers_of;
pub(crate) use headroom::{Priority, SpaceNeed};
pub(crate) use integrity::{on_scrub_requested, request_scrub};
pub(crate) use placing::Placing;
pub(crate) use registration::ended_sessions;
pub(crate) use registration::{Heartbeat, Registration};
pub(crate) use stalls::{lacking_space, takeover_rule, would_stall};

use crate::budget::{Budget, Discarded, MESSAGES_PER_UNIT};
use crate::context::Context;
use crate::limits::{DEAD_AFTER_RESET, SERVER_TIMEOUT};
use crate::members::Members;
use address_updates::AddressChanges;
use complaints::Suspicion;
use deletions::Deletions;
use disks::Disks;
use host::node::Effects;
use integrity::Report;
use meta_state::AdminState;
use placing::PlacementCache;
use reservations::Reservation;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, Incarnation, Nanos, NodeId, ReplicaId, SessionId};
use wire::health::DiskReport;
use wire::load::Load;
use wire::server::{Site, Space};
use wire::settings::{FILL_MARGIN, FREE_MARGIN, GUEST_RESERVE, RESERVE_LIMIT, emergency_reserve};
use wire::{FromMds, Msg};

/// The leader's view of a chunk server.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub incarnation: Incarnation,
    pub addr: String,
    pub host: String,
    /// The location that the server reported to this metadata server, if any.
    pub site: Option<Site>,
    /// Replicas that it is resyncing, with the bytes copied so far.
    pub resyncing: Vec<(ChunkId, u64)>,
    /// Evidence that the server is unresponsive.
    suspicion: Suspicion,
    pub last_seen: Nanos,
    reset: Option<Nanos>,
    /// True if the server's parent process reported its death.
    confirmed_dead: bool,
    /// True if clients were notified that the server is down.
    down_announced: bool,
    pub space: Space,
    /// Bytes reserved as a margin that new replicas must not use.
    pub reserved: u64,
    /// The further bytes that background work must not use.
    guest_reserve: u64,
    /// When it last reported its space.
    pub reported_at: Nanos,
    /// What it had allocated when it last registered, or last had no former replicas.
    allocated_before_resync: u64,
    /// The space that it sets aside for metadata write-back, which its capacity does not include.
    reservation: Reservation,
    /// The load on its disk.
    pub load: Load,
    /// Since when its disk has been much slower than the others.
    slow_since: Option<Nanos>,
    /// The server counts as slow until this time, after its disk was slow for long enough.
    slow_until: Nanos,
    pub last_error: String,
    /// True if the server has registered in this term.
    pub registered: bool,
    /// Number of replicas assigned to the server when it last reported its usage.
    replicas: u64,
    /// Its administrative state.
    pub admin_state: AdminState,
    /// Incarnation and address of the write proxy in the server's process, or `NONE` if there is none.
    pub proxy: (Incarnation, String),
    addresses: Sent,
    /// The tombstone at which its deletions continue.
    next_deletion: (ChunkId, ReplicaId),
}

impl Server {
    /// Creates the entry for a server that is known only from the replicated state.
    pub fn unregistered(addr: &str, host: &str, now: Nanos) -> Server {
        Server {
            incarnation: Incarnation::NONE,
            addr: addr.into(),
            host: host.into(),
            site: None,
            resyncing: Vec::new(),
            suspicion: Suspicion::default(),
            last_seen: now,
            reset: None,
            confirmed_dead: false,
            down_announced: false,
            space: Space::default(),
            reserved: 0,
            guest_reserve: 0,
            reported_at: Nanos::ZERO,
            allocated_before_resync: 0,
            reservation: Reservation::default(),
            load: Load::default(),
            slow_since: None,
            slow_until: Nanos::ZERO,
            last_error: String::new(),
            registered: false,
            replicas: 0,
            admin_state: AdminState::Serving,
            proxy: (Incarnation::NONE, String::new()),
            addresses: Sent::default(),
            next_deletion: Default::default(),
        }
    }

    /// Returns the bytes available for new replicas.
    pub fn free(&self) -> u64 {
        self.headroom(Priority::Guest)
    }

    fn set_capacity(&mut self, cx: &Context, capacity: u64) {
        self.space.capacity = capacity;
        self.reserved = reserved_bytes(cx, capacity);
        self.guest_reserve = if cx.rules.guest_reserve_is_kept { guest_reserve(cx, capacity) } else { 0 };
    }

    fn record_space(&mut self, cx: &Context, space: Space) {
        self.space = space;
        self.set_capacity(cx, space.capacity);
        self.reported_at = cx.now;
    }

    pub fn tier(&self) -> u8 {
        self.site.as_ref().map_or(0, |s| s.tier)
    }

    /// Returns true if the server's disk is slow and should be avoided where possible.
    pub fn is_slow(&self, now: Nanos) -> bool {
        now < self.slow_until
    }

    /// Returns true if the server has registered in this term and is not dead.
    pub fn is_running(&self, now: Nanos) -> bool {
        self.registered && !self.is_dead(now)
    }

    pub fn is_dead(&self, now: Nanos) -> bool {
        self.confirmed_dead
            || self.reset.is_some_and(|t| now.since(t) >= DEAD_AFTER_RESET)
            || now.since(self.last_seen) >= SERVER_TIMEOUT
    }
}

/// All chunk servers. Their entries outlive a term, but only the leader hears from them.
#[derive(Default)]
pub(crate) struct ChunkServers {
    servers: BTreeMap<CsId, Server>,
    /// Servers whose replicas are being rebuilt elsewhere, because they are being released or have been offline for too
    /// long.
    leaving: BTreeSet<CsId>,
    disks: Disks,
    reports: BTreeMap<CsId, Report>,
    placement_cache: PlacementCache,
    term: TermState,
}

/// The part of the registry that is lost with the leadership.
#[derive(Default)]
struct TermState {
    /// Replicas that were unclean or resyncing in their server's latest inventory.
    unusable: BTreeSet<(CsId, ChunkId)>,
    /// Servers that have sent a complete inventory.
    inventoried: BTreeSet<CsId>,
    /// Servers for which `DropCs` is proposed but not yet applied.
    dropping: BTreeSet<CsId>,
    /// When each session was logged as cut off from a server.
    cut_off: BTreeMap<(SessionId, CsId), Nanos>,
    address_changes: AddressChanges,
    deletions: Deletions,
    sites: sites::Sites,
    /// When the stored locations are next compared with the reported ones.
    next_location_check: Nanos,
    space: std::cell::RefCell<space::SpaceCache>,
}

/// Returns the bytes that new replicas must leave free on a server with this capacity.
fn reserved_bytes(cx: &Context, capacity: u64) -> u64 {
    let share = u128::from(capacity) * u128::from(cx.setting(&FILL_MARGIN)) / 100;
    // The writes to the last chunks that were placed must not run into the emergency reserve.
    let emergency = emergency_reserve(capacity, cx.setting(&RESERVE_LIMIT)) / 4 * 5;
    (share as u64).max(cx.setting(&FREE_MARGIN) << 20).max(emergency).min(capacity)
}

/// Returns the further bytes that background work must leave free on a server with this capacity.
fn guest_reserve(cx: &Context, capacity: u64) -> u64 {
    capacity / 100 * cx.setting(&GUEST_RESERVE)
}

impl ChunkServers {
    /// Gives every server time to register with this new leader.
    pub fn begin_term(&mut self, cx: &Context) {
        for server in self.servers.values_mut() {
            (server.last_seen, server.registered, server.reset, server.confirmed_dead) = (cx.now, false, None, false);
        }
        let is_dropped = |cs: CsId| cx.state.admin_state(cs) == AdminState::Dropped;
        for (cs, record) in cx.state.servers().filter(|(cs, record)| record.incarnation.is_some() && !is_dropped(*cs)) {
            self.servers.entry(cs).or_insert_with(|| Server::unregistered(&record.addr, &record.host, cx.now));
        }
        self.load_locations(cx);
        self.reports.values_mut().for_each(Report::forget_proposals);
        self.refresh_sites(cx);
    }

    pub fn end_term(&mut self, discarded: &mut Discarded) {
        discarded.add(std::mem::take(&mut self.term).unusable);
    }

    pub fn len(&self) -> usize {
        self.servers.len()
    }

    pub fn get(&self, cs: CsId) -> Option<&Server> {
        self.servers.get(&cs)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&CsId, &Server)> {
        self.servers.iter()
    }

    pub fn ids(&self) -> impl Iterator<Item = CsId> {
        self.servers.keys().copied()
    }

    pub fn values(&self) -> impl Iterator<Item = &Server> {
        self.servers.values()
    }

    /// Returns true if this incarnation has registered in this term.
    pub fn is_current(&self, cs: CsId, incarnation: Incarnation) -> bool {
        self.servers.get(&cs).is_some_and(|s| s.registered && s.incarnation == incarnation)
    }

    pub fn is_running(&self, cx: &Context, cs: CsId) -> bool {
        self.get(cs).is_some_and(|server| server.is_running(cx.now))
    }

    /// Returns true if the server is unknown or dead. One that still has time to register is neither running nor dead.
    pub fn is_dead(&self, cx: &Context, cs: CsId) -> bool {
        self.get(cs).is_none_or(|server| server.is_dead(cx.now))
    }

    /// Handles a broken connection. Returns false if the server is unknown.
    pub fn disconnected(&mut self, cx: &Context, cs: CsId) -> bool {
        let Some(server) = self.servers.get_mut(&cs) else { return false };
        server.reset.get_or_insert(cx.now);
        server.addresses = Sent::default();
        true
    }

    /// Handles a parent process's report that a server has died. Returns false if it is about another incarnation.
    pub fn confirm_death(&mut self, cs: CsId, incarnation: Incarnation) -> bool {
        let is_meant = |server: &&mut Server| !incarnation.is_some() || server.incarnation == incarnation;
        let Some(server) = self.servers.get_mut(&cs).filter(is_meant) else { return false };
        server.confirmed_dead = true;
        true
    }

    /// Notifies clients as soon as a server is declared dead, so that they repeat drop requests that the leader ignored
    /// earlier.
    pub fn announce_deaths(
        &mut self,
        cx: &Context,
        clients: impl ExactSizeIterator<Item = Incarnation> + Clone,
        fx: &mut Effects,
    ) {
        let mut budget = Budget::new(cx.options.turn_budget);
        for (cs, server) in &mut self.servers {
            server.down_announced &= server.is_dead(cx.now);
            if server.is_dead(cx.now) && !server.down_announced && !budget.is_spent() {
                server.down_announced = true;
                budget.charge(clients.len() / MESSAGES_PER_UNIT);
                fx.send.extend(
                    clients.clone().map(|client| (NodeId::Client(client), Msg::FromMds(FromMds::Down { cs: *cs }))),
                );
            }
        }
    }

    /// Returns the addresses of the metadata servers and chunk servers for the next reply to a peer, and updates
    /// `sent`.
    pub fn addresses(&self, cx: &Context, members: &Members, sent: &mut Sent) -> Vec<(NodeId, String)> {
        let mut addresses = members.node_addresses(cx);
        addresses.extend(self.term.address_changes.select(&self.servers, sent));
        addresses
    }

    /// Returns true if an address has changed since the last call.
    pub fn take_address_news(&mut self) -> bool {
        self.term.address_changes.take_news()
    }

    pub fn record_disk(&mut self, cs: CsId, report: DiskReport) {
        self.disks.record(cs, report);
    }

    pub fn is_out_of_space(&self, cs: CsId) -> bool {
        self.disks.is_out_of_space(cs)
    }
}
