//! Shared writing (mode S). When a write lease moves back and forth between sessions that support sharing, the leader
//! directs them to one client, the write proxy, which holds the lease and writes on their behalf. This is a performance
//! optimization; the proxy's ordinary write lease keeps the replicas consistent.
//!
//! One rule matters for safety: operations of a blocked session must not execute after those of the session that
//! acquires its locks. Each operation therefore names a share, which the leader assigned to the shared writer. Before a
//! session is blocked, the proxy leases of all its shares are recalled.

use crate::leader::{Attached, FileLease};
use crate::limits::AGAIN;
use crate::propose::{PendingRead, Then};
use crate::{MetaServer, lease};
use host::node::Effects;
use marks::mark;
use meta_state::{Command, EndSource};
use std::collections::BTreeSet;
use types::{Incarnation, InodeId, LeaseEpoch, Nanos, SessionId};
use wire::meta::FileEnd;
use wire::share::Sharing;
use wire::{FromMds, LeaseKind};

/// Number of write conflicts in quick succession after which a file is shared.
const TURNS: u32 = 4;
/// Maximum gap between conflicts that count as consecutive.
const PAUSE: Nanos = Nanos::from_millis(500);
/// Maximum number of shared writers per file, since replicas remember the operations of only that many. With more, the
/// sessions take turns.
const SHARERS: usize = 16;

/// A period during which one write proxy writes a file for a set of shared writers.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    pub epoch: LeaseEpoch,
    steward: Incarnation,
    addr: String,
    sharers: BTreeSet<SessionId>,
}

/// A lease held by a write proxy.
#[derive(Clone, Debug)]
pub(crate) struct Stewarded {
    session: SessionId,
    epoch: LeaseEpoch,
    share: LeaseEpoch,
    /// The sessions whose operations the proxy may execute.
    sharers: BTreeSet<SessionId>,
    /// True if the lease was revoked.
    taken: bool,
}

/// A size query sent to the write proxy, with the client queries that are waiting for its reply.
#[derive(Clone, Debug)]
pub(crate) struct Telling {
    number: u64,
    epoch: LeaseEpoch,
    sent: Nanos,
    reads: Vec<PendingRead>,
}

/// How a lease ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ended {
    /// The holder returned it.
    Returned,
    /// It was revoked. The holder will acknowledge that, or its chunks will be fenced.
    Taken,
    /// Its session was fenced, or the holder confirmed that it issues no more writes.
    Fenced,
}

/// Counts recent write conflicts on a file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Turns {
    count: u32,
    last: Nanos,
}
impl Turns {
    /// Records a request for a file that another session is writing. Returns true if the file should be shared.
    fn another(&mut self, now: Nanos) -> bool {
        if now.since(self.last) > PAUSE {
            self.count = 0;
        }
        self.last = now;
        self.count += 1;
        self.count >= TURNS
    }
}

/// How a lease request is routed.
pub(crate) enum Way {
    /// Handle it as an ordinary request for this kind of lease.
    Lease(LeaseKind),
    /// The session has already received a `Shared` reply.
    Sent,
}

impl FileLease {
    /// Requeues the queries that were waiting for a proxy that no longer writes the file.
    fn tell_anew(&mut self) {
        if let Some(t) = self.telling.take() {
            self.stats.extend(t.reads);
        }
    }
}

impl MetaServer {
    fn share(&self, ino: InodeId) -> Option<&Share> {
        self.leader.as_ref().and_then(|l| l.files.get(&ino)).and_then(|f| f.share.as_ref())
    }
    fn attached(&self, session: SessionId) -> Option<&Attached> {
        self.leader.as_ref().and_then(|l| l.attached.get(&session))
    }
    pub(crate) fn sharing(&self, session: SessionId) -> Sharing {
        self.attached(session).map_or(Sharing::No, |a| a.sharing)
    }

    /// Routes a lease request for a file that is shared or should become shared.
    pub(crate) fn share_instead(&mut self, ino: InodeId, session: SessionId, want: LeaseKind, fx: &mut Effects) -> Way {
        if self.steward_left(ino) {
            mark!("share.steward-left");
            self.end_share(ino, fx);
        }
        let shared = self.share(ino).is_some();
        let plain = if want == LeaseKind::Shared { LeaseKind::Write } else { want };
        match (self.sharing(session), want) {
            (Sharing::Steward, _) if self.serves(ino, session) => Way::Lease(plain),
            (Sharing::Steward, _) => {
                mark!("share.none-for-steward");
                self.tell_not_shared(ino, session, fx);
                Way::Sent
            }
            (Sharing::Sharer, LeaseKind::Shared | LeaseKind::Read) if shared => self.join(ino, session, plain, fx),
            (Sharing::Sharer, LeaseKind::Shared) if self.in_turns(ino, session) && self.begin_share(ino) => {
                self.join(ino, session, plain, fx)
            }
            _ => {
                if shared {
                    mark!("share.ended-for-another");
                    self.end_share(ino, fx);
                }
                Way::Lease(plain)
            }
        }
    }
    /// Returns true if the file is shared and its write proxy is disconnected or dead.
    fn steward_left(&self, ino: InodeId) -> bool {
        let Some(l) = &self.leader else { return false };
        let Some(s) = self.share(ino) else { return false };
        let session = l.nodes.get(&s.steward).and_then(|x| l.attached.get(x));
        session.is_some_and(|a| a.reset.is_some() || a.dead)
    }
    /// Returns true if the session is the write proxy of the file's share.
    fn serves(&self, ino: InodeId, session: SessionId) -> bool {
        self.share(ino).is_some_and(|s| self.attached(session).is_some_and(|a| a.incarnation == s.steward))
    }
    /// Returns the share epoch for a grant, which is `NONE` unless the session is the file's write proxy.
    pub(crate) fn share_of(&self, ino: InodeId, session: SessionId) -> LeaseEpoch {
        self.share(ino).filter(|_| self.serves(ino, session)).map_or(LeaseEpoch::NONE, |s| s.epoch)
    }
    /// Returns true if the session is a write proxy but is not, or no longer, assigned to this file.
    pub(crate) fn stewards_in_vain(&self, ino: InodeId, session: SessionId) -> bool {
        self.sharing(session) == Sharing::Steward && !self.serves(ino, session)
    }
    pub(crate) fn tell_not_shared(&self, ino: InodeId, session: SessionId, fx: &mut Effects) {
        let Some(proxy) = self.attached(session).map(|a| a.incarnation) else { return };
        let chunks = self.state.newest_chunk();
        let Some(meta_state::InodeView { attr, layout, .. }) = self.state.inode(ino) else { return };
        let m =
            FromMds::Shared { ino, share: LeaseEpoch::NONE, steward: proxy, addr: String::new(), attr, layout, chunks };
        self.send_session(session, m, fx);
    }

    /// Records a conflict if another shared writer holds the write lease. Returns true if conflicts are frequent.
    fn in_turns(&mut self, ino: InodeId, session: SessionId) -> bool {
        let now = self.now;
        let Some(l) = &mut self.leader else { return false };
        let Some(f) = l.files.get_mut(&ino) else { return false };
        let Some((writer, _)) = f.writer().filter(|(s, _)| *s != session) else { return false };
        l.attached.get(&writer).is_some_and(|a| a.sharing == Sharing::Sharer) && f.turns.another(now)
    }
    /// Starts a share and chooses its write proxy, preferably on a server of the first chunk to save a network hop.
    /// Returns false if no proxy is available.
    fn begin_share(&mut self, ino: InodeId) -> bool {
        let now = self.now;
        let view = self.state.all_chunks(ino).next().and_then(|(_, c, _)| self.state.chunk(c)).map(|r| r.view.clone());
        let members = view.iter().flat_map(|v| &v.members).map(|m| m.cs);
        let any = self.servers.keys().copied();
        let serves = |cs: &types::CsId| {
            let s = self.servers.get(cs)?;
            (s.known && !s.dead(now) && s.steward.0.is_some()).then(|| s.steward.clone())
        };
        let Some((proxy, addr)) = members.chain(any).find_map(|cs| serves(&cs)) else { return false };
        let Some(l) = &mut self.leader else { return false };
        mark!("share.begun");
        let epoch = l.mint();
        let f = l.file(ino);
        f.share = Some(Share { epoch, steward: proxy, addr, sharers: BTreeSet::new() });
        true
    }
    fn join(&mut self, ino: InodeId, session: SessionId, plain: LeaseKind, fx: &mut Effects) -> Way {
        let chunks = self.state.newest_chunk();
        let Some(l) = &mut self.leader else { return Way::Lease(plain) };
        let f = l.file(ino);
        let Some(s) = &mut f.share else { return Way::Lease(plain) };
        if s.sharers.len() >= SHARERS && !s.sharers.contains(&session) {
            mark!("share.too-many");
            self.end_share(ino, fx);
            return Way::Lease(plain);
        }
        s.sharers.insert(session);
        let epoch = s.epoch;
        f.stewarded.iter_mut().filter(|x| x.share == epoch).for_each(|x| {
            x.sharers.insert(session);
        });
        let Some(meta_state::InodeView { attr, layout, .. }) = self.state.inode(ino) else { return Way::Sent };
        let m = FromMds::Shared { ino, share: s.epoch, steward: s.steward, addr: s.addr.clone(), attr, layout, chunks };
        f.queue.retain(|w| w.session != session);
        self.send_session(session, m, fx);
        Way::Sent
    }

    /// Ends the share and recalls the proxy's lease. Later requests get ordinary leases.
    pub(crate) fn end_share(&mut self, ino: InodeId, fx: &mut Effects) {
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        let Some(f) = l.files.get_mut(&ino) else { return };
        let Some(s) = f.share.take() else { return };
        l.dirty.insert(ino);
        f.turns = Turns::default();
        let Some(proxy) = l.nodes.get(&s.steward).copied() else { return };
        if f.holders.contains_key(&proxy) {
            lease::recall(f, &[proxy], now, ino, fx, &l.attached);
        } else {
            f.queue.retain(|w| w.session != proxy);
            self.tell_not_shared(ino, proxy, fx);
        }
    }
    /// Asks the write proxy for the file size, without recalling its lease. Returns false if no proxy holds the file.
    pub(crate) fn ask_steward(&mut self, ino: InodeId, fx: &mut Effects) -> bool {
        let now = self.now;
        let writer = self.leader.as_ref().and_then(|l| l.files.get(&ino)).and_then(|f| f.writer());
        let Some((session, epoch)) = writer.filter(|(s, _)| self.sharing(*s) == Sharing::Steward) else {
            if let Some(f) = self.leader.as_mut().and_then(|l| l.files.get_mut(&ino)) {
                f.tell_anew();
            }
            return false;
        };
        let Some(l) = &mut self.leader else { return false };
        let Some(f) = l.files.get_mut(&ino) else { return false };
        let t = match &mut f.telling {
            Some(t) => t,
            None if f.stats.is_empty() => return true,
            none => {
                l.tells += 1;
                let (number, reads) = (l.tells, std::mem::take(&mut f.stats));
                none.insert(Telling { number, epoch, sent: Nanos::ZERO, reads })
            }
        };
        if t.epoch == epoch && (t.sent == Nanos::ZERO || now.since(t.sent) >= AGAIN) {
            t.sent = now;
            let m = FromMds::Tell { ino, epoch, number: t.number };
            self.send_session(session, m, fx);
        }
        true
    }
    /// Commits the size that the write proxy reported, and then replies to the queries that preceded the request.
    pub(crate) fn told(&mut self, session: SessionId, number: u64, end: FileEnd) {
        let Some(f) = self.leader.as_mut().and_then(|l| l.files.get_mut(&end.ino)) else { return };
        let holds = f.holders.get(&session).is_some_and(|h| h.epoch == end.epoch);
        let Some(t) = f.telling.take_if(|t| holds && t.number == number && t.epoch == end.epoch) else { return };
        mark!("share.end-told");
        let (reads, time) = (t.reads, self.wall());
        let cmd = Command::SetEnds { ends: vec![end], source: EndSource::Holder, time };
        self.propose(&cmd, Then::Told(reads));
    }

    /// Tracks a new lease if it was granted to the file's write proxy.
    pub(crate) fn share_granted(&mut self, ino: InodeId, session: SessionId, epoch: LeaseEpoch) {
        let Some(f) = self.leader.as_mut().and_then(|l| l.files.get_mut(&ino)) else { return };
        let share = f.holders.get(&session).map_or(LeaseEpoch::NONE, |h| h.share);
        if let Some(s) = f.share.as_ref().filter(|s| s.epoch == share) {
            f.stewarded.push(Stewarded { session, epoch, share, sharers: s.sharers.clone(), taken: false });
        }
    }
    /// Records that a lease has ended, along with all earlier leases of that session on the file.
    pub(crate) fn share_over(&mut self, ino: InodeId, session: SessionId, epoch: LeaseEpoch, how: Ended) {
        let Some(l) = &mut self.leader else { return };
        let Some(f) = l.files.get_mut(&ino) else { return };
        let over = |s: &Stewarded| s.session == session && s.epoch <= epoch;
        let shares: BTreeSet<LeaseEpoch> = f.stewarded.iter().filter(|s| over(s)).map(|s| s.share).collect();
        if shares.is_empty() {
            return;
        }
        f.tell_anew();
        if f.share.as_ref().is_some_and(|s| shares.contains(&s.epoch)) {
            f.share = None;
            f.turns = Turns::default();
        }
        if how == Ended::Returned {
            f.stewarded.retain(|s| !over(s));
            return;
        }
        f.stewarded.iter_mut().filter(|s| over(s)).for_each(|s| s.taken = true);
        if how == Ended::Fenced {
            // Only a takeover of the chunks guarantees that no more writes arrive. Start it now, because the file may
            // have no waiters.
            f.suspects.extend(self.state.all_chunks(ino).map(|(_, c, _)| c));
            l.dirty.insert(ino);
        }
    }

    /// Ends the shares of a session that is about to be blocked, so that no proxy executes its operations afterwards.
    /// Returns true if the block has to wait.
    pub(crate) fn leaves_shares(&mut self, session: SessionId, fx: &mut Effects) -> bool {
        if !self.cfg.rules.shares_end_before_sharers {
            return false;
        }
        let Some(l) = &mut self.leader else { return false };
        let shares = |f: &FileLease| f.share.as_ref().is_some_and(|s| s.sharers.contains(&session));
        let ended: Vec<InodeId> = l.files.iter().filter(|(_, f)| shares(f)).map(|(ino, _)| *ino).collect();
        for ino in ended {
            mark!("share.ended-for-the-dead");
            self.end_share(ino, fx);
        }
        let Some(l) = &self.leader else { return false };
        l.files.values().flat_map(|f| &f.stewarded).any(|s| s.sharers.contains(&session))
    }
    /// Removes revoked proxy leases once all chunks of their file have been taken over.
    pub(crate) fn sweep_shares(&mut self) {
        let Some(l) = &mut self.leader else { return };
        let taken = |f: &FileLease| f.stewarded.iter().any(|s| s.taken);
        let files: Vec<InodeId> = l.files.iter().filter(|(_, f)| taken(f)).map(|(ino, _)| *ino).collect();
        for ino in files {
            let busy = l.busy(ino) || self.state.all_chunks(ino).any(|(_, c, _)| l.taking(c));
            let Some(f) = l.files.get_mut(&ino) else { continue };
            let open =
                |s: &Stewarded| f.deposed.iter().any(|d| (d.session, d.epoch) == (s.session, s.epoch) && !d.fenced_all);
            let over = |s: &Stewarded| s.taken && !busy && f.suspects.is_empty() && !open(s);
            let left: Vec<Stewarded> = f.stewarded.iter().filter(|s| !over(s)).cloned().collect();
            f.stewarded = left;
            l.dirty.insert(ino);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_conflicts_in_quick_succession_count() {
        let mut t = Turns::default();
        let ms = Nanos::from_millis;
        assert!(!t.another(ms(1000)) && !t.another(ms(1400)) && !t.another(ms(1800)));
        assert!(t.another(ms(2200)));
        assert!(!t.another(ms(2800)), "a pause resets the count");
    }
}
