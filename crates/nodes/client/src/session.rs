//! The session with the metadata cluster: leader discovery, attaching, renewal and exactly-once calls.

use crate::calls::CallPurpose;
use crate::file::File;
use crate::{Client, ClientAnswer, ClientConfig};
use host::node::Effects;
use marks::mark;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{InodeId, LeaseEpoch, MdsId, Nanos, NodeId, SessionId, Term};
use wire::details::{DetailedReply, LeaseTerms};
use wire::hello::Features;
use wire::meta::{AttrCacheGrant, Grant, HeldLease};
use wire::names::{Attr, MetaError, MetaOp, MetaOutcome, Remover};
use wire::share::Sharing;
use wire::{FromMds, LeaseKind, Msg, ToMds};

/// Duration of a session on the client's clock, counted from the sending of the last request that renewed it.
const SESSION_DURATION: Nanos = Nanos::from_secs(30);
const RENEW_INTERVAL: Nanos = Nanos::from_secs(5);
/// Renewal interval while applications are active. The leader throttles recovery by the latency in these reports.
const BUSY_RENEW_INTERVAL: Nanos = Nanos::from_secs(1);
const URGENT_RENEW_INTERVAL: Nanos = Nanos::from_millis(50);
const ATTACH_RETRY_INTERVAL: Nanos = Nanos::from_millis(150);
const CALL_RETRY_INTERVAL: Nanos = Nanos::from_millis(500);
/// If the leader does not reply for this long, the client tries another server.
const LEADER_TIMEOUT: Nanos = Nanos::from_millis(900);
/// A non-leader's reply to a status query is accepted if no leader has answered within this time.
const STALE_REPLY_DELAY: Nanos = Nanos::from_millis(300);
/// Number of slots per session, which limits the calls in flight.
pub(crate) const SLOTS: usize = 64;

#[derive(Clone, Debug)]
struct Call {
    purpose: CallPurpose,
    op: MetaOp,
    want: LeaseKind,
    remover: Option<Remover>,
}
#[derive(Debug, Default)]
struct Slot {
    seq: u32,
    /// The call in flight and when it was last sent.
    call: Option<(Call, Nanos)>,
    first_sent: Nanos,
    /// Files whose write lease ended after the call was sent. The reply may contain a stale size for them.
    written: BTreeSet<InodeId>,
}

/// A query that any metadata server can answer, though only the leader's answer is current.
#[derive(Debug)]
pub(crate) struct ClusterQuery {
    what: ToMds,
    since: Nanos,
    sent: Nanos,
}

/// The client's connection to the metadata cluster.
#[derive(Debug)]
pub(crate) struct Link {
    pub mds: Vec<MdsId>,
    /// What each metadata server advertised on its latest connection.
    pub features: BTreeMap<MdsId, Features>,
    current: usize,
    attached: bool,
    pub term: Term,
    pub session: SessionId,
    pub settled: LeaseEpoch,
    /// Highest fence carried by a read lease. Read leases with a fence above `settled` are unusable.
    pub fence_seen: LeaseEpoch,
    pub session_until: Nanos,
    attach_sent: Nanos,
    attach_tries: u32,
    /// Number of redirects followed since the last timer-driven attach attempt.
    hops: usize,
    renew_sent: Nanos,
    renew_due: Nanos,
    awaiting: Option<Nanos>,
    slots: Vec<Slot>,
    queue: VecDeque<Call>,
    /// Cluster queries in flight, by ticket.
    pub queries: BTreeMap<u64, ClusterQuery>,
    /// Scrub requests in flight, by ticket, with the time when each was last sent.
    pub scrubs: BTreeMap<u64, Nanos>,
    pub detaching: Option<u64>,
    /// All metadata servers with their addresses, as last reported by the leader.
    known: Vec<(MdsId, String)>,
    /// That list has changed since it was last retrieved.
    mds_changed: bool,
    detached: bool,
}

impl Link {
    pub fn new(cfg: &ClientConfig) -> Link {
        Link {
            mds: cfg.mds.clone(),
            features: BTreeMap::new(),
            current: 0,
            attached: false,
            term: Term(0),
            session: SessionId::NONE,
            settled: LeaseEpoch::NONE,
            fence_seen: LeaseEpoch::NONE,
            session_until: Nanos::ZERO,
            attach_sent: Nanos::ZERO,
            attach_tries: 0,
            hops: 0,
            renew_sent: Nanos::ZERO,
            renew_due: Nanos::ZERO,
            awaiting: None,
            slots: (0..SLOTS).map(|_| Slot::default()).collect(),
            queue: VecDeque::new(),
            queries: BTreeMap::new(),
            scrubs: BTreeMap::new(),
            detaching: None,
            known: Vec::new(),
            mds_changed: false,
            detached: false,
        }
    }
    pub fn is_attached(&self) -> bool {
        self.attached
    }
    /// Schedules an early renewal, because of an unsettled fence or an expired session.
    pub fn hurry_renew(&mut self, now: Nanos) {
        self.renew_due = self.renew_due.min(self.renew_sent + URGENT_RENEW_INTERVAL).max(now);
    }
    /// Whether a lease request for this file is queued or in flight.
    pub fn is_opening(&self, ino: InodeId) -> bool {
        let is = |c: &Call| c.purpose == CallPurpose::Lease(ino);
        self.queue.iter().any(is) || self.slots.iter().any(|s| s.call.as_ref().is_some_and(|(c, _)| is(c)))
    }
    pub fn deadline(&self) -> Nanos {
        if self.detached {
            Nanos::NEVER
        } else if self.attached {
            self.renew_due
        } else {
            self.attach_sent + ATTACH_RETRY_INTERVAL
        }
    }
    fn leader(&self) -> NodeId {
        NodeId::Mds(self.mds[self.current % self.mds.len()])
    }
    /// Whether the current leader commits a lease floor before it gives a revoked writer's file to another session.
    pub fn leader_reclaims(&self) -> bool {
        self.leader_supports(Features::LEASE_RECLAIM)
    }
    fn leader_supports(&self, feature: Features) -> bool {
        let leader = self.mds[self.current % self.mds.len()];
        self.features.get(&leader).is_some_and(|f| f.contains(feature))
    }
    /// Whether a read lease carried a fence that the leader has not yet settled with this session.
    pub fn has_unsettled_fences(&self) -> bool {
        self.fence_seen > self.settled
    }
    /// Whether the file's lease was granted by the leader of an earlier term.
    pub fn is_from_earlier_term(&self, f: &File) -> bool {
        f.lease.as_ref().is_some_and(|l| l.epoch.term() < self.term)
    }
    fn try_next_server(&mut self) {
        self.attached = false;
        self.awaiting = None;
        self.current = (self.current + 1) % self.mds.len();
        self.attach_tries = 0;
    }
}

/// Returns a reply without details or lease terms.
fn plain_reply(
    session: SessionId,
    slot: u16,
    seq: u32,
    outcome: Result<MetaOutcome, MetaError>,
    grant: Option<Grant>,
    cacheable: Option<AttrCacheGrant>,
) -> DetailedReply {
    DetailedReply { session, slot, seq, outcome, grant, cacheable, details: Vec::new(), terms: LeaseTerms::default() }
}

impl Client {
    /// Sends a message to the leader if attached. Otherwise it is dropped, and the caller's timer resends it later.
    pub(crate) fn send_to_leader(&mut self, m: ToMds, fx: &mut Effects) {
        if self.link.attached {
            self.link.awaiting.get_or_insert(self.now);
            fx.send.push((self.link.leader(), Msg::ToMds(m)));
        }
    }

    /// Whether `term` is older than the term in which this session is attached.
    pub(crate) fn is_stale_term(&self, term: Term) -> bool {
        term < self.link.term && self.cfg.rules.old_terms_ignored
    }

    /// Queues a namespace call.
    pub(crate) fn call(&mut self, purpose: CallPurpose, op: MetaOp, want: LeaseKind) {
        self.link.queue.push_back(Call { purpose, op, want, remover: None });
    }
    /// Queues an application's call that removes an entry on behalf of a user.
    pub(crate) fn call_remove(&mut self, ticket: u64, op: MetaOp, remover: Remover) {
        let purpose = CallPurpose::Application(ticket);
        self.link.queue.push_back(Call { purpose, op, want: LeaseKind::None, remover: Some(remover) });
    }
    /// Removes the lock requests that have not been sent from the queue and returns their tickets.
    pub(crate) fn take_unsent_locks(&mut self) -> Vec<u64> {
        let ticket = |c: &Call| match (&c.op, c.purpose) {
            (MetaOp::Lock { .. }, CallPurpose::Application(t)) => Some(t),
            _ => None,
        };
        let tickets = self.link.queue.iter().filter_map(ticket).collect();
        self.link.queue.retain(|c| ticket(c).is_none());
        tickets
    }
    /// Puts queued calls into free slots.
    pub(crate) fn pump_calls(&mut self, fx: &mut Effects) {
        if !self.link.attached {
            return;
        }
        for i in 0..SLOTS {
            if self.link.queue.is_empty() {
                break;
            }
            if self.link.slots[i].call.is_none()
                && let Some(c) = self.link.queue.pop_front()
            {
                let s = &mut self.link.slots[i];
                s.seq += 1;
                s.call = Some((c, self.now));
                s.first_sent = self.now;
                s.written.clear();
                self.send_slot(i, fx);
            }
        }
    }
    /// Notes that a write lease has ended. Replies to calls already in flight may not reflect the file's final size.
    pub(crate) fn note_write_lease_ended(&mut self, ino: InodeId) {
        for s in self.link.slots.iter_mut().filter(|s| s.call.is_some()) {
            s.written.insert(ino);
        }
    }
    /// Resends a call whose outcome is unknown. It keeps its id, so it is executed only once.
    fn repeat_slot(&mut self, i: usize, fx: &mut Effects) {
        if !self.cfg.rules.one_id_per_request {
            self.link.slots[i].seq += 1;
        }
        mark!("client.call-again");
        self.send_slot(i, fx);
    }
    fn send_slot(&mut self, i: usize, fx: &mut Effects) {
        let now = self.now;
        let (session, incarnation) = (self.link.session, self.cfg.incarnation);
        let checks_sticky_bit = self.link.leader_supports(Features::STICKY_CHECK);
        let knows_details = self.link.leader_supports(Features::INODE_DETAILS);
        let s = &mut self.link.slots[i];
        let Some((c, sent)) = &mut s.call else { return };
        *sent = now;
        let (op, want, seq) = (c.op.clone().asked_by(session), c.want, s.seq);
        let Some(op) = (if knows_details { Some(op) } else { op.without_details() }) else {
            let refusal = plain_reply(session, i as u16, seq, Err(MetaError::LevelTooLow), None, None);
            return self.call_done(refusal, fx);
        };
        let m = match c.remover.clone().filter(|_| checks_sticky_bit) {
            Some(remover) => ToMds::Remove { session, incarnation, slot: i as u16, seq, op, remover },
            None => ToMds::Meta { session, incarnation, slot: i as u16, seq, op, want },
        };
        self.send_to_leader(m, fx);
    }

    fn attach(&mut self, fx: &mut Effects) {
        let declared = |f: &File| {
            let revoked = f
                .revoked_lease()
                .filter(|_| self.cfg.rules.revoked_leases_are_declared)
                .map(|epoch| (LeaseKind::Write, epoch));
            let (kind, epoch) = f.lease.as_ref().map(|l| (l.kind, l.epoch)).or(revoked)?;
            Some(HeldLease { ino: f.ino, kind, epoch })
        };
        let held = self.files.values().filter_map(declared).collect();
        let m = ToMds::Attach {
            incarnation: self.cfg.incarnation,
            session: self.link.session,
            held,
            ends: self.all_ends(),
            may_cache: self.cfg.may_cache,
            description: self.cfg.about.clone(),
            sharing: match (self.cfg.is_write_proxy(), self.cfg.shares) {
                (true, _) => Sharing::WriteProxy,
                (_, true) => Sharing::SharedWriter,
                _ => Sharing::No,
            },
            stamp: self.now.0,
        };
        self.link.attach_sent = self.now;
        self.link.attach_tries += 1;
        self.admission.before_attach(self.link.leader(), fx);
        fx.send.push((self.link.leader(), Msg::ToMds(m)));
    }

    pub(crate) fn tick_session(&mut self, fx: &mut Effects) {
        let now = self.now;
        if self.link.detached {
            return;
        }
        let Link { queries, mds, .. } = &mut self.link;
        for a in queries.values_mut().filter(|a| a.sent == Nanos::ZERO || now.since(a.sent) >= CALL_RETRY_INTERVAL) {
            a.sent = now;
            fx.send.extend(mds.iter().map(|m| (NodeId::Mds(*m), Msg::ToMds(a.what.clone()))));
        }
        for (ticket, sent) in self.link.scrubs.clone() {
            if self.link.attached && (sent == Nanos::ZERO || now.since(sent) >= CALL_RETRY_INTERVAL) {
                self.link.scrubs.insert(ticket, now);
                fx.send.push((self.link.leader(), Msg::ToMds(ToMds::Scrub { id: ticket })));
            }
        }
        if self.link.attached && self.link.awaiting.is_some_and(|t| now.since(t) >= LEADER_TIMEOUT) {
            mark!("client.leader-silent");
            self.link.try_next_server();
        }
        if !self.link.attached {
            if self.link.attach_sent == Nanos::ZERO || now.since(self.link.attach_sent) >= ATTACH_RETRY_INTERVAL {
                if self.link.attach_tries >= 2 {
                    self.link.try_next_server();
                }
                self.link.hops = 0;
                self.attach(fx);
            }
            return;
        }
        if now >= self.link.renew_due {
            self.link.renew_due = now + RENEW_INTERVAL;
            self.link.renew_sent = now;
            let ends = self.next_ends_batch();
            let (session, incarnation) = (self.link.session, self.cfg.incarnation);
            let load = self.meter.load(now);
            if load.p99 != [0; 2] {
                self.link.renew_due = now + BUSY_RENEW_INTERVAL;
            }
            self.send_to_leader(ToMds::Renew { session, incarnation, ends, load, stamp: now.0 }, fx);
        }
        for i in 0..SLOTS {
            if self.link.slots[i].call.as_ref().is_some_and(|(_, sent)| now.since(*sent) >= CALL_RETRY_INTERVAL) {
                self.repeat_slot(i, fx);
            }
        }
    }

    /// Ends the session once all leases are returned and all calls have completed.
    pub(crate) fn pump_detach(&mut self, fx: &mut Effects) {
        if let Some(ticket) = self.link.detaching
            && self.link.attached
            && self.files.values().all(|f| {
                f.lease.is_none()
                    && f.requested_lease.is_none()
                    && f.unreported_end.is_none()
                    && f.proxy_requests.is_empty()
            })
            && self.link.queue.is_empty()
            && self.link.slots.iter().all(|s| s.call.is_none())
        {
            let (session, incarnation) = (self.link.session, self.cfg.incarnation);
            self.send_to_leader(ToMds::Detach { session, incarnation }, fx);
            self.link.detached = true;
            self.link.detaching = None;
            self.op_part_done(ticket, None);
        }
    }

    /// Cleanly ends the session of an idle write proxy.
    pub(crate) fn detach_idle_proxy(&mut self, fx: &mut Effects) {
        if self.link.attached {
            let (session, incarnation) = (self.link.session, self.cfg.incarnation);
            self.send_to_leader(ToMds::Detach { session, incarnation }, fx);
            self.end_session();
        }
    }
    pub(crate) fn mds_reset(&mut self, m: MdsId) {
        if self.link.leader() == NodeId::Mds(m) {
            self.link.try_next_server();
            // Reconnect soon, but not in a tight loop while all servers are down.
            self.link.attach_sent = Nanos(self.now.0.saturating_sub(ATTACH_RETRY_INTERVAL.0 - 20_000_000));
            self.wake = self.wake.min(self.now + Nanos::from_millis(20));
        }
    }

    /// Updates server addresses and replaces the list of metadata servers.
    fn update_addresses(&mut self, servers: Vec<(NodeId, String)>, fx: &mut Effects) {
        let named = |n: &(NodeId, String)| if let NodeId::Mds(m) = n.0 { Some((m, n.1.clone())) } else { None };
        let known: Vec<(MdsId, String)> = servers.iter().filter_map(named).collect();
        let mds: Vec<MdsId> = known.iter().map(|k| k.0).collect();
        if !mds.is_empty() && known != self.link.known {
            self.link.known = known;
            self.link.mds_changed = true;
        }
        if !mds.is_empty() && mds != self.link.mds {
            let now = self.link.mds[self.link.current % self.link.mds.len()];
            let leads = mds.iter().position(|m| *m == now);
            self.link.mds = mds;
            match leads {
                Some(i) => self.link.current = i,
                None => self.link.try_next_server(),
            }
        }
        fx.address.extend(servers);
    }

    /// The cluster settings for clients as (name, value) pairs, from the last renewal.
    pub fn settings(&self) -> &[(String, String)] {
        &self.settings
    }
    /// Returns the recent I/O load and latency of the client's applications.
    pub fn load(&mut self, now: Nanos) -> wire::load::Load {
        self.meter.load(now)
    }
    /// The meter behind [`Self::load`].
    pub fn meter(&self) -> &wire::load::Meter {
        &self.meter
    }

    /// Returns all metadata servers with their client addresses, once after each change. The caller should persist them
    /// for the next start.
    pub fn new_metadata_servers(&mut self) -> Option<Vec<(MdsId, String)>> {
        std::mem::take(&mut self.link.mds_changed).then(|| self.link.known.clone())
    }

    /// Adds the metadata servers listed by a non-leader. Its list may be stale, so none are removed, and only the
    /// address of its `leader` replaces a known one.
    fn add_metadata_servers(&mut self, mds: Vec<(MdsId, String)>, leader: Option<MdsId>, fx: &mut Effects) {
        for (m, addr) in mds {
            let is_new = !self.link.mds.contains(&m);
            self.link.mds.extend(is_new.then_some(m));
            if is_new || leader == Some(m) {
                fx.address.push((NodeId::Mds(m), addr));
            }
        }
    }

    pub(crate) fn on_mds_message(&mut self, from: MdsId, m: FromMds, fx: &mut Effects) {
        let leader = self.link.leader() == NodeId::Mds(from);
        if leader {
            self.link.awaiting = None;
        }
        match m {
            FromMds::AttachOk { session, term, settled, revoked, servers, stamp } => {
                if term < self.link.term || !leader || (self.link.attached && term == self.link.term) {
                    return;
                }
                if self.link.session.is_some() && self.link.session != session {
                    mark!("client.other-session");
                    self.session_lost();
                }
                if term > self.link.term {
                    self.leave_shares();
                }
                self.admission.on_attached();
                self.link.attached = true;
                self.link.attach_tries = 0;
                self.link.session = session;
                self.link.term = term;
                self.link.settled = self.link.settled.max(settled);
                self.link.session_until = self.link.session_until.max(Nanos(stamp) + SESSION_DURATION);
                self.link.renew_due = self.now + RENEW_INTERVAL;
                if !self.link.leader_reclaims() {
                    self.files.values_mut().for_each(|f| f.reclaimable = false);
                }
                self.update_addresses(servers, fx);
                for h in revoked {
                    self.on_revoked(h.ino, h.epoch, fx);
                }
                for i in 0..SLOTS {
                    if self.link.slots[i].call.is_some() {
                        self.repeat_slot(i, fx);
                    }
                }
                self.pump_calls(fx);
                self.tick_files(fx);
            }
            FromMds::RenewOk { term, settled, servers, settings, stamp } => {
                if term == self.link.term && self.link.attached {
                    self.settings = settings;
                    self.link.settled = self.link.settled.max(settled);
                    self.link.session_until = self.link.session_until.max(Nanos(stamp) + SESSION_DURATION);
                    self.update_addresses(servers, fx);
                    self.renew_old_leases();
                    self.tick_reads(fx);
                }
            }
            FromMds::SessionGone { session, term } => {
                if session == self.link.session && !self.is_stale_term(term) {
                    mark!("client.session-over");
                    self.end_session();
                }
            }
            FromMds::NotLeader { leader: hint, mds } => {
                self.add_metadata_servers(mds, hint, fx);
                if leader {
                    self.link.attached = false;
                    self.link.attach_tries = 0;
                    let known = hint.and_then(|h| self.link.mds.iter().position(|m| *m == h));
                    let another = known.is_some_and(|i| self.link.mds[i] != from);
                    match known {
                        Some(i) => self.link.current = i,
                        None => self.link.current = (self.link.current + 1) % self.link.mds.len(),
                    }
                    // Follow the redirect at once, but not in a tight loop if servers point at each other.
                    let follow = another && self.link.hops < self.link.mds.len();
                    if follow || self.now.since(self.link.attach_sent) >= Nanos::from_millis(20) {
                        self.link.hops += 1;
                        self.attach(fx);
                    }
                }
            }
            FromMds::MetaOk { session, slot, seq, outcome, grant, cacheable } => {
                self.call_done(plain_reply(session, slot, seq, outcome, grant, cacheable), fx)
            }
            FromMds::DetailedReply(reply) => self.call_done(*reply, fx),
            FromMds::GrantWithTerms(g, terms) => self.on_grant(*g, terms, fx),
            FromMds::Quotas(quotas) => {
                for (ino, quota) in quotas {
                    if let Some(f) = self.files.get_mut(&ino) {
                        f.quota = Some(quota.directory);
                    }
                }
            }
            FromMds::Shared { ino, share, proxy, addr, attr, layout, newest_chunk } => {
                self.on_proxy_assigned(ino, share, proxy, addr, &attr, layout, newest_chunk, fx);
            }
            FromMds::QueryFileEnd { ino, epoch, number } => self.report_file_end(ino, epoch, number, fx),
            FromMds::Locked { number } => self.on_lock_granted(number),
            FromMds::InvalidateAttrs { term, number, inos } => self.on_invalidate(term, number, inos, fx),
            FromMds::Grant(g) => self.on_grant(g, LeaseTerms::default(), fx),
            FromMds::Mapped { ino, epoch, id, chunks: newest_chunk } => self.on_mapped(ino, epoch, id, newest_chunk),
            FromMds::Recall { ino, epoch, .. } => self.on_recall(ino, epoch, fx),
            FromMds::ReturnOk { ino, epoch } => self.on_returned(ino, epoch),
            FromMds::Revoke { ino, epoch } => self.on_revoked(ino, epoch, fx),
            FromMds::ViewUpdate { ino, epoch, chunk, view } => self.on_view_committed(ino, epoch, chunk, view, fx),
            FromMds::Down { cs } => self.server_reset(cs, true, fx),
            FromMds::Orphaned { ino } => self.on_orphan_retained(ino),
            FromMds::ScrubStarted { id, run } => {
                if self.link.scrubs.remove(&id).is_some() {
                    self.complete_op(id, Ok(ClientAnswer::Scrubbing(run)));
                }
            }
            FromMds::Status { id, report } => self.on_cluster_reply(id, report.current, ClientAnswer::Status(report)),
            FromMds::Events { id, current, events } => self.on_cluster_reply(id, current, ClientAnswer::Events(events)),
        }
    }

    /// Sends a cluster query to all metadata servers.
    pub(crate) fn query_cluster(&mut self, ticket: u64, what: ToMds, fx: &mut Effects) {
        self.link.queries.insert(ticket, ClusterQuery { what, since: self.now, sent: Nanos::ZERO });
        self.wake = Nanos::ZERO;
        self.tick_session(fx);
    }
    /// Handles a reply to a cluster query. A non-leader's reply is used only if the leader's does not arrive.
    fn on_cluster_reply(&mut self, ticket: u64, current: bool, answer: ClientAnswer) {
        let Some(a) = self.link.queries.get(&ticket) else { return };
        if current || (!self.link.attached && self.now.since(a.since) >= STALE_REPLY_DELAY) {
            self.link.queries.remove(&ticket);
            self.complete_op(ticket, Ok(answer));
        }
    }

    fn call_done(&mut self, reply: DetailedReply, fx: &mut Effects) {
        let DetailedReply { session, slot, seq, mut outcome, grant, cacheable: kept, details, terms } = reply;
        let Some(s) = self.link.slots.get_mut(usize::from(slot)) else { return };
        if s.seq != seq || session != self.link.session {
            return;
        }
        let Some((call, _)) = s.call.take() else { return };
        let asked = s.first_sent;
        let written = std::mem::take(&mut s.written);
        if outcome.as_ref().is_ok_and(|outcome| self.details.update(outcome, details)) {
            self.attr_cache.next_generation();
        }
        // Only a reply confirmed by a majority proves that there is no other leader.
        if (kept.is_some() || call.purpose == CallPurpose::Contact) && outcome.is_ok() {
            self.note_contact(asked);
        }
        if let Some(kept) = kept {
            self.allow_caching(kept, asked, wire::names::cacheable_inodes(&call.op, &outcome));
        }
        // The reply to a repeated call may be older than the lease that comes with it.
        let attrs_current = match (&grant, &outcome) {
            (Some(g), Ok(MetaOutcome::Attr { attr, .. })) => g.attr == *attr,
            _ => false,
        };
        if let Some(g) = grant {
            self.on_grant(g, terms, fx);
        }
        self.adopt_touched_mtime(&call.op, &outcome);
        // Only replies to the application are corrected. Internal calls, such as a truncation, handle their own
        // replies.
        if let Ok(MetaOutcome::Attr { attr, .. } | MetaOutcome::Info { attr, .. }) = &mut outcome
            && matches!(call.purpose, CallPurpose::Application(_))
            && self.cfg.rules.own_ends_known
            && !self.apply_local_attrs(attr)
            && written.contains(&attr.ino)
        {
            mark!("client.answer-behind-own-writes");
            // A repeated lookup may find another file, on which the caller has no lease yet.
            let want = if matches!(call.op, MetaOp::Lookup { .. }) { call.want } else { LeaseKind::None };
            let op = if call.op.is_write() { MetaOp::Getattr { ino: attr.ino } } else { call.op };
            return self.link.queue.push_front(Call { op, want, ..call });
        }
        self.on_call_reply(call.purpose, &call.op, outcome, attrs_current);
    }

    /// Overrides `attr` with the local size if this client has the write lease, as only the writer knows the size until
    /// the leader confirms the return. Returns false if it has no such lease.
    fn apply_local_attrs(&self, attr: &mut Attr) -> bool {
        let view = self.files.get(&attr.ino).filter(|f| f.has_write_lease()).and_then(File::view);
        view.inspect(|v| v.correct(attr)).is_some()
    }

    /// Drops all state of an ended session. A new session is then opened.
    pub(crate) fn end_session(&mut self) {
        self.link.session = SessionId::NONE;
        self.link.attached = false;
        self.link.attach_sent = Nanos::ZERO;
        self.link.attach_tries = 0;
        self.link.settled = LeaseEpoch::NONE;
        self.link.fence_seen = LeaseEpoch::NONE;
        self.read_leases.clear();
        self.clear_attr_cache();
        self.session_lost();
        let mut unknown = vec![];
        let mut again = vec![];
        for s in &mut self.link.slots {
            s.seq = 0;
            s.first_sent = Nanos::ZERO;
            if let Some((c, _)) = s.call.take() {
                if c.op.is_write() { unknown.push(c) } else { again.push(c) }
            }
        }
        for c in unknown {
            self.on_call_reply(c.purpose, &c.op, Err(MetaError::SessionGone), false);
        }
        for c in again {
            match c.purpose {
                CallPurpose::Application(_) => self.link.queue.push_front(c),
                CallPurpose::Space => self.space_requested_at = Nanos::ZERO,
                CallPurpose::Contact => self.end_contact_probe(),
                _ => {}
            }
        }
        self.locks_lost();
        self.wake_starved();
    }
}
