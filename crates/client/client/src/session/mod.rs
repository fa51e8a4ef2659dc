//! The session with the metadata cluster: leader discovery, attaching and renewal.

mod admission;

pub use admission::Admission;

use crate::config::ClientConfig;
use crate::env::Env;
use host::node::Effects;
use marks::coverage_point;
use replica::rules::Rules;
use std::collections::BTreeMap;
use types::{Incarnation, LeaseEpoch, MdsId, Nanos, NodeId, SessionId, Term};
use wire::hello::Features;
use wire::load::Load;
use wire::meta::{FileEnd, HeldLease};
use wire::share::Sharing;
use wire::{Msg, ToMds};

/// Duration of a session on the client's clock, counted from the sending of the last request that renewed it.
const SESSION_DURATION: Nanos = Nanos::from_secs(30);
const RENEW_INTERVAL: Nanos = Nanos::from_secs(5);
/// Renewal interval while applications are active. The leader throttles recovery by the latency in these reports.
const BUSY_RENEW_INTERVAL: Nanos = Nanos::from_secs(1);
/// Renewal interval while locks are held. With [`LEADER_TIMEOUT`], it must stay well below the time that a new leader waits for
/// the sessions (L6).
const LOCKED_RENEW_INTERVAL: Nanos = Nanos::from_secs(1);
const URGENT_RENEW_INTERVAL: Nanos = Nanos::from_millis(50);
const ATTACH_RETRY_INTERVAL: Nanos = Nanos::from_millis(150);
/// Minimum delay between attempts to attach that no timer drives, which keeps them out of a tight loop.
const RECONNECT_DELAY: Nanos = Nanos::from_millis(20);
/// An unanswered call or query is resent after this time.
pub(crate) const CALL_RETRY_INTERVAL: Nanos = Nanos::from_millis(500);
/// If the leader does not reply for this long, the client tries another server.
const LEADER_TIMEOUT: Nanos = Nanos::from_millis(900);

/// A message that the session has to send, and for which it needs the state of the files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Due {
    Attach,
    Renew,
}

/// The client's connection to the metadata cluster.
#[derive(Debug)]
pub(crate) struct Session {
    incarnation: Incarnation,
    id: SessionId,
    term: Term,
    /// The metadata servers. `current` is the index of the presumed leader.
    servers: Vec<MdsId>,
    current: usize,
    /// What each metadata server advertised on its latest connection.
    features: BTreeMap<MdsId, Features>,
    /// All metadata servers with their addresses, as last reported by the leader.
    addresses: Vec<(MdsId, String)>,
    /// That list has changed since it was last retrieved.
    addresses_changed: bool,
    attached: bool,
    /// The leader has reported every lease of this session that was lost up to this fence.
    settled: LeaseEpoch,
    /// Highest fence carried by a read lease. Read leases with a fence above `settled` are unusable.
    fence_seen: LeaseEpoch,
    valid_until: Nanos,
    attach_sent: Nanos,
    attach_tries: u32,
    /// Number of redirects followed since the last timer-driven attach attempt.
    hops: usize,
    renew_sent: Nanos,
    renew_due: Nanos,
    /// When the oldest message was sent that the leader has not been heard from since.
    awaiting: Option<Nanos>,
    /// The ticket of the operation that is waiting to end the session.
    detaching: Option<u64>,
    detached: bool,
    /// It was taken over from a client that was killed, so it ends with a report of that death.
    is_inherited: bool,
    settings: Vec<(String, String)>,
    /// Only programs on this host use the client.
    is_local: bool,
    /// All chunk servers know [`wire::flags::LOCAL`].
    may_mark_local: bool,
}

impl Session {
    pub fn new(config: &ClientConfig) -> Session {
        Session {
            incarnation: config.incarnation,
            id: SessionId::NONE,
            term: Term(0),
            servers: config.mds.clone(),
            current: 0,
            features: BTreeMap::new(),
            addresses: Vec::new(),
            addresses_changed: false,
            attached: false,
            settled: LeaseEpoch::NONE,
            fence_seen: LeaseEpoch::NONE,
            valid_until: Nanos::ZERO,
            attach_sent: Nanos::ZERO,
            attach_tries: 0,
            hops: 0,
            renew_sent: Nanos::ZERO,
            renew_due: Nanos::ZERO,
            awaiting: None,
            detaching: None,
            detached: false,
            is_inherited: false,
            settings: Vec::new(),
            is_local: false,
            may_mark_local: false,
        }
    }

    pub fn inherit(&mut self, id: SessionId) {
        (self.id, self.is_inherited) = (id, true);
    }
    pub fn id(&self) -> SessionId {
        self.id
    }
    /// What identifies this client in its messages to the leader.
    pub fn identity(&self) -> (SessionId, Incarnation) {
        (self.id, self.incarnation)
    }
    pub fn term(&self) -> Term {
        self.term
    }
    pub fn is_attached(&self) -> bool {
        self.attached
    }
    pub fn is_attached_in(&self, term: Term) -> bool {
        self.attached && term == self.term
    }
    /// Whether `term` is older than the term in which this session is attached.
    pub fn is_stale_term(&self, term: Term, rules: &Rules) -> bool {
        term < self.term && rules.old_terms_ignored
    }
    /// Whether the leader may have ended the session for lack of a renewal.
    pub fn has_expired(&self, now: Nanos) -> bool {
        now >= self.valid_until
    }
    pub fn settings(&self) -> &[(String, String)] {
        &self.settings
    }

    pub fn leader(&self) -> MdsId {
        self.servers[self.current % self.servers.len()]
    }
    pub fn leader_supports(&self, feature: Features) -> bool {
        self.features.get(&self.leader()).is_some_and(|f| f.contains(feature))
    }
    /// Whether the current leader commits a lease floor before it gives a revoked writer's file to another session.
    pub fn leader_reclaims(&self) -> bool {
        self.leader_supports(Features::LEASE_RECLAIM)
    }
    /// Sends a message to the leader if attached. Otherwise it is dropped, and the caller's timer resends it later.
    pub fn send(&mut self, message: ToMds, now: Nanos, fx: &mut Effects) {
        self.send_message(Msg::ToMds(message), now, fx);
    }
    /// Like [`Self::send`], for any kind of message.
    pub fn send_message(&mut self, message: Msg, now: Nanos, fx: &mut Effects) {
        if self.attached {
            self.awaiting.get_or_insert(now);
            fx.send.push((NodeId::Mds(self.leader()), message));
        }
    }
    /// Sends a message to the presumed leader. The absence of a reply does not count against that server.
    pub fn send_untimed(&self, message: ToMds, fx: &mut Effects) {
        fx.send.push((NodeId::Mds(self.leader()), Msg::ToMds(message)));
    }
    /// Sends a message to all metadata servers.
    pub fn broadcast(&self, message: &ToMds, fx: &mut Effects) {
        fx.send.extend(self.servers.iter().map(|mds| (NodeId::Mds(*mds), Msg::ToMds(message.clone()))));
    }

    /// Whether the leader has reported every lease that was lost up to `fence`.
    pub fn is_settled(&self, fence: LeaseEpoch) -> bool {
        fence <= self.settled
    }
    /// Whether a read lease carried a fence that the leader has not yet settled with this session.
    pub fn has_unsettled_fences(&self) -> bool {
        !self.is_settled(self.fence_seen)
    }
    /// Records the fence that a read lease carried. The next renewal settles it.
    pub fn note_fence(&mut self, fence: LeaseEpoch, now: Nanos) {
        if !self.is_settled(fence) {
            coverage_point!("client.read-lease-unsettled");
            self.fence_seen = self.fence_seen.max(fence);
            self.hurry_renewal(now);
        }
    }
    /// Schedules an early renewal, because of an unsettled fence or an expired session.
    pub fn hurry_renewal(&mut self, now: Nanos) {
        self.renew_due = self.renew_due.min(self.renew_sent + URGENT_RENEW_INTERVAL).max(now);
    }
    /// Schedules the next renewal early enough to find a new leader before that ends the session. A leader that hangs, loses
    /// power or steps down does not close its connections, so only a request reveals the change.
    pub fn watch_leader(&mut self) {
        self.renew_due = self.renew_due.min(self.renew_sent.max(self.attach_sent) + LOCKED_RENEW_INTERVAL);
    }

    /// When [`Self::tick`] must be called next.
    pub fn deadline(&self) -> Nanos {
        if self.detached {
            Nanos::NEVER
        } else if self.attached {
            self.renew_due
        } else {
            self.attach_sent + ATTACH_RETRY_INTERVAL
        }
    }
    /// Leaves a server that does not answer, and returns the message that is due.
    pub fn tick(&mut self, now: Nanos) -> Option<Due> {
        if self.attached && self.awaiting.is_some_and(|since| now.since(since) >= LEADER_TIMEOUT) {
            coverage_point!("client.leader-silent");
            self.try_next_server();
        }
        if self.attached {
            return (now >= self.renew_due).then_some(Due::Renew);
        }
        if self.attach_sent != Nanos::ZERO && now.since(self.attach_sent) < ATTACH_RETRY_INTERVAL {
            return None;
        }
        if self.attach_tries >= 2 {
            self.try_next_server();
        }
        self.hops = 0;
        Some(Due::Attach)
    }
    fn try_next_server(&mut self) {
        self.attached = false;
        self.awaiting = None;
        self.current = (self.current + 1) % self.servers.len();
        self.attach_tries = 0;
    }

    /// Asks the presumed leader for a session, or to continue this one with the leases in `held`.
    pub fn attach(&mut self, held: Vec<HeldLease>, ends: Vec<FileEnd>, host: &Admission, env: &Env, fx: &mut Effects) {
        let config = env.config();
        let attach = ToMds::Attach {
            incarnation: self.incarnation,
            session: self.id,
            held: held.into_iter().collect(),
            ends,
            may_cache: config.may_cache,
            description: config.about.clone(),
            sharing: match (config.is_write_proxy(), config.shares) {
                (true, _) => Sharing::WriteProxy,
                (_, true) => Sharing::SharedWriter,
                _ => Sharing::No,
            },
            stamp: env.now().0,
        };
        self.attach_sent = env.now();
        self.attach_tries += 1;
        host.before_attach(NodeId::Mds(self.leader()), fx);
        self.send_untimed(attach, fx);
    }
    /// Whether an `AttachOk` comes from the presumed leader and is neither stale nor a duplicate.
    pub fn expects_attach_ok(&self, from: MdsId, term: Term) -> bool {
        term >= self.term && from == self.leader() && !self.is_attached_in(term)
    }
    pub fn on_attached(&mut self, id: SessionId, term: Term, now: Nanos) {
        (self.id, self.term) = (id, term);
        self.attached = true;
        self.attach_tries = 0;
        self.renew_due = now + RENEW_INTERVAL;
    }
    pub fn renew(&mut self, ends: Vec<FileEnd>, load: Load, now: Nanos, fx: &mut Effects) {
        self.renew_due = now + if load.p99 == [0; 2] { RENEW_INTERVAL } else { BUSY_RENEW_INTERVAL };
        self.renew_sent = now;
        let (session, incarnation) = self.identity();
        self.send(ToMds::Renew { session, incarnation, ends, load, stamp: now.0 }, now, fx);
    }
    /// Handles the leader's confirmation of an attach or renewal that was sent at `sent`.
    pub fn on_confirmed(&mut self, sent: Nanos, settled: LeaseEpoch, servers: Vec<(NodeId, String)>, fx: &mut Effects) {
        self.settled = self.settled.max(settled);
        self.valid_until = self.valid_until.max(sent + SESSION_DURATION);
        self.replace_servers(&servers);
        fx.address.extend(servers);
    }
    pub fn set_settings(&mut self, settings: Vec<(String, String)>) {
        self.may_mark_local = settings.iter().any(|(name, _)| name == wire::settings::LOCAL_WRITES);
        self.settings = settings;
    }

    pub fn set_local(&mut self, is_local: bool) {
        self.is_local = is_local;
    }

    /// Whether writes get [`wire::flags::LOCAL`].
    pub fn marks_writes_local(&self) -> bool {
        self.is_local && self.may_mark_local
    }
    /// Replaces the list of metadata servers with those among the leader's list of all servers.
    fn replace_servers(&mut self, nodes: &[(NodeId, String)]) {
        let metadata_server = |(node, address): &(NodeId, String)| match node {
            NodeId::Mds(mds) => Some((*mds, address.clone())),
            _ => None,
        };
        let addresses: Vec<(MdsId, String)> = nodes.iter().filter_map(metadata_server).collect();
        let servers: Vec<MdsId> = addresses.iter().map(|(mds, _)| *mds).collect();
        if servers.is_empty() {
            return;
        }
        if addresses != self.addresses {
            self.addresses = addresses;
            self.addresses_changed = true;
        }
        if servers != self.servers {
            let leader = self.leader();
            self.servers = servers;
            match self.servers.iter().position(|mds| *mds == leader) {
                Some(index) => self.current = index,
                None => self.try_next_server(),
            }
        }
    }
    /// Returns the metadata servers with their addresses, once after each change.
    pub fn take_changed_addresses(&mut self) -> Option<Vec<(MdsId, String)>> {
        std::mem::take(&mut self.addresses_changed).then(|| self.addresses.clone())
    }

    pub fn on_discovery(&mut self, found: Vec<(MdsId, String)>, fx: &mut Effects) {
        for (mds, address) in found {
            if !self.servers.contains(&mds) {
                self.servers.push(mds);
            }
            fx.address.push((NodeId::Mds(mds), address));
        }
    }

    pub fn on_connected(&mut self, mds: MdsId, features: Features) {
        self.features.insert(mds, features);
    }
    /// Records that a message has arrived from a metadata server.
    pub fn note_message(&mut self, from: MdsId) {
        if from == self.leader() {
            self.awaiting = None;
        }
    }
    /// Handles a redirect to the leader `hint`. Returns true if the client is to attach at once.
    pub fn on_not_leader(
        &mut self,
        from: MdsId,
        hint: Option<MdsId>,
        listed: Vec<(MdsId, String)>,
        now: Nanos,
        fx: &mut Effects,
    ) -> bool {
        let was_leader = from == self.leader();
        // A non-leader's list may be stale, so no server is removed, and only the leader's address is replaced.
        for (mds, address) in listed {
            let is_new = !self.servers.contains(&mds);
            self.servers.extend(is_new.then_some(mds));
            if is_new || hint == Some(mds) {
                fx.address.push((NodeId::Mds(mds), address));
            }
        }
        if !was_leader {
            return false;
        }
        self.attached = false;
        self.attach_tries = 0;
        let hinted = self.servers.iter().position(|mds| Some(*mds) == hint);
        self.current = hinted.unwrap_or((self.current + 1) % self.servers.len());
        // Follow the redirect at once, but not in a tight loop if servers point at each other.
        let follows = hinted.is_some() && hint != Some(from) && self.hops < self.servers.len();
        let attaches = follows || now.since(self.attach_sent) >= RECONNECT_DELAY;
        self.hops += usize::from(attaches);
        attaches
    }
    /// Handles a broken connection to a metadata server.
    pub fn on_reset(&mut self, mds: MdsId, env: &mut Env) {
        if mds == self.leader() {
            self.try_next_server();
            // Reconnect soon, but not in a tight loop while all servers are down.
            self.attach_sent = env.now().since(ATTACH_RETRY_INTERVAL.since(RECONNECT_DELAY));
            env.wake_within(RECONNECT_DELAY);
        }
    }

    /// Records that operation `ticket` is waiting to end the session for good.
    pub fn begin_detach(&mut self, ticket: u64) {
        self.detaching = Some(ticket);
    }
    pub fn is_detaching(&self) -> bool {
        self.detaching.is_some()
    }
    pub fn is_detached(&self) -> bool {
        self.detached
    }
    /// Ends the session for good, and returns the ticket of the operation that asked for it.
    pub fn finish_detach(&mut self, now: Nanos, fx: &mut Effects) -> Option<u64> {
        self.send_detach(now, fx);
        self.detached = true;
        self.detaching.take()
    }
    pub fn send_detach(&mut self, now: Nanos, fx: &mut Effects) {
        let (session, incarnation) = self.identity();
        match self.is_inherited {
            true => self.broadcast(&ToMds::Death { node: NodeId::Client(incarnation), incarnation }, fx),
            false => self.send(ToMds::Detach { session, incarnation }, now, fx),
        }
    }
    /// Drops an ended session. The timer then opens a new one.
    pub fn on_ended(&mut self) {
        self.id = SessionId::NONE;
        self.attached = false;
        self.attach_sent = Nanos::ZERO;
        self.attach_tries = 0;
        self.settled = LeaseEpoch::NONE;
        self.fence_seen = LeaseEpoch::NONE;
    }
}
