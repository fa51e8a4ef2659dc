//! What the client knows about each chunk server: its responsiveness, its backlog, its write credit and its read lease,
//! whether relaying works, and to which files the chunks in its replies belong.

mod sites;
mod slow;

pub(crate) use slow::{Responsiveness, SlowServers};

use crate::env::Env;
use crate::session::Session;
use replica::sequencer::{OWN_SITE, SeqOut, Sequencer};
use sites::Sites;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Member, Nanos};
use wire::ReplicaReply;

/// Duration of a chunk read lease on the client's clock, counted from the sending of the request.
pub(crate) const READ_LEASE_DURATION: Nanos = Nanos::from_millis(500);
/// A read lease that ends within this time may have ended when the reply to a new read arrives.
pub(crate) const READ_LEASE_MARGIN: Nanos = Nanos::from_millis(100);

/// Initial time for which relaying is disabled after a failure. It doubles with each further failure, because servers
/// that all reach the client may be unable to reach each other.
const RELAY_BACKOFF: Nanos = Nanos::from_millis(100);
const RELAY_BACKOFF_MAX: Nanos = Nanos::from_secs(600);
/// The backoff resets once relaying has worked for this long and for at least the last backoff.
const RELAY_BACKOFF_RESET: Nanos = Nanos::from_secs(2);

/// A request that took this long has waited in a queue.
const QUEUED_THRESHOLD: Nanos = Nanos::from_millis(50);
/// A server that sends no reply for this long is stalled rather than busy.
const STALLED_THRESHOLD: Nanos = Nanos::from_millis(500);

/// A chunk server's guarantee that it replies to no fence before `until`, by this client's clock.
#[derive(Clone, Copy, Debug)]
struct ReadLease {
    until: Nanos,
    fence: LeaseEpoch,
}

/// How far away a server is, from the nearest on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Distance {
    SameHost,
    SameSite,
    OtherSite,
    LostSite,
}

/// Why a server counts as down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Down {
    /// The leader has declared it dead. That happens at every restart, and a client that does not use the server does not learn
    /// of its return.
    Declared,
    /// It has left a query of this client unanswered.
    Silent,
}

/// The chunk servers that this client has used.
#[derive(Debug, Default)]
pub(crate) struct ChunkServers {
    /// For each connected server, the send and reply times of the newest request that it has answered.
    newest: BTreeMap<CsId, (Nanos, Nanos)>,
    /// When each server last reported a backlog.
    backlogged: BTreeMap<CsId, Nanos>,
    /// The servers that were declared dead or have left a query unanswered, until they reply. This only saves the timeout before
    /// a report, because the leader decides what becomes of their replicas.
    down: BTreeMap<CsId, Down>,
    /// The connected servers that run on this host.
    local: BTreeSet<CsId>,
    pub sites: Sites,
    /// The write credit in bytes that each server last granted.
    credits: BTreeMap<CsId, u64>,
    /// When a server last granted a credit of 0, which means that it has used reserved space.
    depleted_at: Option<Nanos>,
    read_leases: BTreeMap<CsId, ReadLease>,
    /// The file and index of each mapped chunk.
    chunks: BTreeMap<ChunkId, (InodeId, u32)>,
    /// The current relay backoff, and its end.
    pause: Nanos,
    paused_until: Nanos,
}

impl ChunkServers {
    /// Returns the file and index of a mapped chunk.
    pub fn locate(&self, chunk: ChunkId) -> Option<(InodeId, u32)> {
        self.chunks.get(&chunk).copied()
    }
    pub fn register_chunk(&mut self, chunk: ChunkId, ino: InodeId, index: u32) {
        self.chunks.insert(chunk, (ino, index));
    }
    pub fn unregister_chunk(&mut self, chunk: ChunkId) {
        self.chunks.remove(&chunk);
    }

    /// Records what a reply says about its server.
    pub fn note_reply(&mut self, cs: CsId, reply: &ReplicaReply, now: Nanos) {
        self.credits.insert(cs, reply.credit);
        if reply.credit == 0 {
            self.depleted_at = Some(now);
        }
        self.note_up(cs);
        let (sent, newest) = (Nanos(reply.stamp), self.newest.entry(cs).or_default());
        if sent >= newest.0 {
            *newest = (sent, now);
        }
    }
    /// When a server last replied that it has used space that is reserved for metadata write-back.
    pub fn depleted_at(&self) -> Option<Nanos> {
        self.depleted_at
    }
    /// Returns the lowest write credit of these members, or `None` unless all have granted one.
    pub fn credit(&self, members: &[Member]) -> Option<u64> {
        members.iter().map(|member| self.credits.get(&member.cs).copied()).min().flatten()
    }

    /// Records the read lease in the reply to a request sent at `sent`.
    pub fn note_read_lease(&mut self, cs: CsId, sent: Nanos, fence: LeaseEpoch) {
        let until = sent + READ_LEASE_DURATION;
        let lease = self.read_leases.entry(cs).or_insert(ReadLease { until, fence });
        lease.until = lease.until.max(until);
        lease.fence = lease.fence.max(fence);
    }
    /// Whether the server's read lease is valid for more than `margin` from now. Using it requires knowing every file
    /// lease that was lost up to its fence.
    pub fn has_usable_read_lease(&self, cs: CsId, margin: Nanos, session: &Session, env: &Env) -> bool {
        self.read_leases.get(&cs).is_some_and(|lease| {
            lease.until > env.now() + margin
                && (session.is_settled(lease.fence) || !env.rules().read_leases_name_fences)
        })
    }
    /// Whether the server's read lease has not expired, whatever its fence.
    pub fn has_read_lease(&self, cs: CsId, now: Nanos) -> bool {
        self.read_leases.get(&cs).is_some_and(|lease| lease.until > now)
    }
    pub fn clear_read_leases(&mut self) {
        self.read_leases.clear();
    }

    /// Clears the state of a server whose connection has broken.
    pub fn reset(&mut self, cs: CsId) {
        self.newest.remove(&cs);
        self.backlogged.remove(&cs);
        self.local.remove(&cs);
    }
    pub fn note_local(&mut self, cs: CsId) {
        self.local.insert(cs);
    }
    pub fn distance(&self, cs: CsId) -> Distance {
        match self.sites.number_of(cs) {
            _ if self.sites.is_lost(cs) => Distance::LostSite,
            _ if self.local.contains(&cs) => Distance::SameHost,
            OWN_SITE => Distance::SameSite,
            _ => Distance::OtherSite,
        }
    }
    pub fn note_down(&mut self, cs: CsId) {
        self.down.entry(cs).or_insert(Down::Declared);
    }
    pub fn note_silent(&mut self, cs: CsId) {
        self.down.insert(cs, Down::Silent);
    }
    pub fn note_up(&mut self, cs: CsId) {
        self.down.remove(&cs);
    }
    pub fn down(&self, cs: CsId) -> Option<Down> {
        self.down.get(&cs).copied()
    }
    /// Lets a new sequencer report the servers that are down with its first write, instead of after a timeout.
    pub fn prime(&self, sequencer: &mut Sequencer, now: Nanos) {
        for cs in self.down.keys().chain(self.sites.lost()) {
            // It has issued no record yet, so it has nothing to send.
            sequencer.on_server_down(*cs, now, &mut SeqOut::default());
        }
    }
    pub fn note_backlog(&mut self, cs: CsId, now: Nanos) {
        self.backlogged.insert(cs, now);
    }
    /// Whether the server is overloaded but working, by its own recent report.
    pub fn is_backlogged(&self, cs: CsId, now: Nanos) -> bool {
        self.backlogged.get(&cs).is_some_and(|at| now.since(*at) < replica::sequencer::UNRESPONSIVE_TIMEOUT)
    }
    /// See [`replica::sequencer::Sequencer::note_queue_progress`].
    pub fn newest(&self, cs: CsId) -> Option<(Nanos, Nanos)> {
        self.newest.get(&cs).copied()
    }
    /// Whether the server is working through a backlog: it has just answered, late, a request sent at `sent` or earlier.
    pub fn is_catching_up(&self, cs: CsId, sent: Nanos, now: Nanos) -> bool {
        self.newest(cs).is_some_and(|(newest, answered)| {
            newest <= sent && answered.since(newest) >= QUEUED_THRESHOLD && now.since(answered) < STALLED_THRESHOLD
        })
    }
    /// Whether records may be relayed among these members. All need an open connection, because a server cannot connect
    /// to a client to reply. Relaying saves nothing unless a record would cross this host's link more than once.
    pub fn may_relay(&self, members: &[Member], now: Nanos) -> bool {
        let remote = members.iter().filter(|member| !self.local.contains(&member.cs)).count();
        remote > 1 && now >= self.paused_until && members.iter().all(|m| self.newest.contains_key(&m.cs))
    }
    /// Backs off from relaying after relayed records had to be resent.
    pub fn relay_failed(&mut self, now: Nanos) {
        if now < self.paused_until {
            return;
        }
        let again = now.since(self.paused_until) < RELAY_BACKOFF_RESET.max(self.pause);
        self.pause =
            if again { (self.pause + self.pause).clamp(RELAY_BACKOFF, RELAY_BACKOFF_MAX) } else { RELAY_BACKOFF };
        self.paused_until = now + self.pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::ReplicaId;

    #[test]
    fn records_are_relayed_only_if_several_members_are_on_other_hosts() {
        let members = [1, 2, 3].map(|n| Member::new(CsId(n), ReplicaId(n)));
        let mut servers = ChunkServers::default();
        servers.newest.extend(members.map(|member| (member.cs, Default::default())));
        servers.note_local(CsId(1));
        assert!(servers.may_relay(&members, Nanos::ZERO));
        assert!(!servers.may_relay(&members[..2], Nanos::ZERO));
    }
}
