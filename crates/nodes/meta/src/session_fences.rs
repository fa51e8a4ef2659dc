//! Ends a session against its will: blocks it in the log, releases its leases, and has every chunk server reject it. See
//! `docs/internals/protocols/sessions-and-leases.md`.

use crate::MetaServer;
use crate::budget::{Budget, MESSAGES_PER_UNIT};
use crate::chunk_sets::ChunkSet;
use crate::fence_pacing::is_ready_for_fences;
use crate::leader::{FileLease, Leader, SessionFence};
use crate::limits::{RETRY_INTERVAL, SESSION_TIMEOUT};
use crate::propose::OnApply;
use crate::share::Ended;
use host::node::Effects;
use marks::mark;
use meta_state::{AdminState, ChunkRecord, Command, State};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Nanos, NodeId, SessionId};
use wire::meta::FileEnd;
use wire::{CsToMds, FromMds, LeaseKind, MdsToCs, Msg, ReplicaReport};

/// The number of a fence's chunks that one sweep checks.
const CHECKED_CHUNKS: usize = 256;

/// Creates a fence that no server has acknowledged yet, for a session whose last message arrived at `last_seen`.
pub(crate) fn fence(epoch: LeaseEpoch, committed: bool, last_seen: Nanos) -> SessionFence {
    SessionFence {
        epoch,
        reads_until: last_seen + SESSION_TIMEOUT,
        acked_by: BTreeSet::new(),
        sent: Nanos::ZERO,
        attempts: 0,
        checked: Nanos::ZERO,
        committed,
        settling: false,
        dead: false,
        chunks: ChunkSet::default(),
        writable: None,
    }
}

/// Returns the files on which one of these sessions has a write lease, or has not acknowledged a revocation.
fn writable_files(l: &Leader, writers: &[SessionId]) -> Vec<InodeId> {
    let held = writers.iter().flat_map(|session| l.files.leases_of(*session)).map(|(_, ino)| ino);
    let is_written =
        |ino: &InodeId| l.files.get(ino).and_then(FileLease::writer).is_some_and(|(s, _)| writers.contains(&s));
    let revoked = l.files.active().filter(|(_, f)| f.revoked.iter().any(|d| writers.contains(&d.session)));
    held.filter(is_written).chain(revoked.map(|(ino, _)| ino)).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the largest size and the newest time that these replicas have recorded for each file.
fn file_ends<'a>(state: &State, reports: impl Iterator<Item = &'a ReplicaReport>) -> Vec<FileEnd> {
    let mut newest: BTreeMap<(InodeId, u32, LeaseEpoch), (ChunkId, u64, i64)> = BTreeMap::new();
    for r in reports {
        let (_, size, mtime) = newest.entry((r.file, r.truncate_gen, r.written)).or_insert((r.chunk, 0, r.mtime));
        (*size, *mtime) = (r.file_end.max(*size), r.mtime.max(*mtime));
    }
    let end = |((_, truncate_gen, epoch), (chunk, size, mtime))| {
        Some(FileEnd { ino: state.chunk(chunk)?.ino, epoch, size, mtime, truncate_gen, zeroed: false })
    };
    newest.into_iter().filter_map(end).collect()
}

impl MetaServer {
    /// Ends an unresponsive session. It is rejected permanently once the block is committed.
    pub(crate) fn block(&mut self, session: SessionId, fx: &mut Effects) {
        let time = self.wall_time();
        let known = self.leader.as_ref().is_none_or(|l| l.fences.contains_key(&session));
        if known {
            return;
        }
        let waits = self.end_shares_of(session, fx);
        let Some(l) = &mut self.leader else { return };
        if waits {
            l.pending_blocks.insert(session);
            return;
        }
        l.pending_blocks.remove(&session);
        let epoch = l.mint();
        let (dead, heard) = l.attached.get(&session).map_or((false, l.since), |a| (a.dead, a.last_seen));
        l.fences_started += 1;
        l.fences.insert(session, SessionFence { dead, ..fence(epoch, false, heard) });
        if !self.propose(&Command::BlockSession { session, epoch, time }, OnApply::Blocked { session })
            && let Some(l) = &mut self.leader
        {
            l.fences.remove(&session);
        }
    }
    /// Releases the leases of a session once its block is committed. The next sweep sends the fence to all servers.
    pub(crate) fn on_session_blocked(&mut self, session: SessionId, fx: &mut Effects) {
        let Some(l) = &self.leader else { return };
        let leases: Vec<(LeaseEpoch, InodeId)> = l.files.leases_of(session).collect();
        if l.attached.get(&session).is_some_and(|a| !a.dead) {
            leases.iter().for_each(|(_, ino)| self.track_stale_pages(*ino, session));
        }
        let Some(l) = &mut self.leader else { return };
        let writable = crate::fencing::writers_for(&self.state, l, session).map(|writers| writable_files(l, &writers));
        if let Some(f) = l.fences.get_mut(&session) {
            (f.committed, f.writable) = (true, writable);
        }
        if let Some(a) = l.attached.remove(&session) {
            l.nodes.remove(&a.incarnation);
            let m = FromMds::SessionGone { session, term: l.term };
            fx.send.push((NodeId::Client(a.incarnation), Msg::FromMds(m)));
        }
        l.openers.remove_session(session);
        for (_, ino) in &leases {
            if l.files.remove_holder(*ino, session).is_some_and(|h| h.kind == LeaseKind::Write) {
                l.lasts.remove_file(*ino);
            }
            l.dirty.insert(*ino);
        }
        for (ino, f) in l.files.active_mut() {
            // Files that were already fenced chunk by chunk are settled, and other sessions may hold them by now.
            if f.revoked.iter().any(|d| d.session == session && !d.fenced_all) {
                f.suspects.insert_all(&self.state, ino);
            }
            // The session will not acknowledge the revocation. The session fence replaces the acknowledgement.
            let was_involved = f.forget_waits_of(session) | f.last_writer.take_if(|w| w.session == session).is_some();
            if was_involved || f.has_waiters() {
                l.dirty.insert(ino);
            }
        }
        for (epoch, ino) in leases {
            self.end_proxy_leases(ino, session, epoch, Ended::Fenced);
        }
        self.log.push(format!("session {session} ended; fencing it"));
    }

    /// Handles a server's acknowledgement of a session fence, with its reports on the affected replicas.
    pub(crate) fn handle_session_fenced(
        &mut self,
        cs: CsId,
        session: SessionId,
        epoch: LeaseEpoch,
        mut reports: Vec<ReplicaReport>,
    ) {
        let Some(l) = &mut self.leader else { return };
        if l.fences.get(&session).is_none_or(|f| f.epoch != epoch || f.acked_by.contains(&cs)) {
            return;
        }
        // After a power loss, a server reports all its replicas. The acknowledgement counts with the last of them.
        let is_complete = reports.len() <= self.options.turn_budget;
        if !is_complete {
            let part = reports.split_off(reports.len() - self.options.turn_budget);
            let rest = CsToMds::SessionFenced { cs, session, epoch, reports: std::mem::replace(&mut reports, part) };
            l.backlog.admit(NodeId::Cs(cs), Msg::CsToMds(rest), 0, false);
        }
        let taking: BTreeSet<ChunkId> = reports.iter().map(|r| r.chunk).filter(|c| l.is_taking_over(*c)).collect();
        let Some(f) = l.fences.get_mut(&session) else { return };
        f.acked_by.extend(is_complete.then_some(cs));
        let (mut complete, mut listed) = (vec![], vec![]);
        for r in &reports {
            let member = self.state.replicas().member_on(cs, r.chunk) == Some(r.replica);
            let mut plain = r.tail.is_empty() && !r.unclean && !r.joining;
            if (member && !plain) || taking.contains(&r.chunk) {
                let Some(ino) = self.state.chunk(r.chunk).map(|rec| rec.ino) else { continue };
                // After a restart, a server no longer knows that all members have its last records. If the leader knows
                // that and nothing was written since, an unrelated session's end is no reason for a takeover, which could
                // drop slow members.
                let idle = l.files.get(&ino).is_none_or(|f| f.writer().is_none() && f.revoked.is_empty());
                if !r.tail.is_empty() && idle && r.session != session && l.lasts.get(ino, r.chunk) == Some(r.last) {
                    mark!("session.old-tail");
                    plain = !r.unclean && !r.joining;
                }
                listed.extend((member && !plain).then_some(r.chunk));
                // A running takeover may have replaced this replica and has not reported the file size yet.
                if (member && !plain) || taking.contains(&r.chunk) {
                    f.chunks.insert(ino, r.chunk);
                }
            }
            // For a replica with a tail, or one that is unclean or joining, the takeover decides whether the last
            // record counts and reports the size.
            complete.extend((member && plain && r.session == session && r.file_end > 0).then_some(r));
        }
        let ends = file_ends(&self.state, complete.into_iter());
        // Do this at once, because a grant or reply in between would contain an outdated size.
        for chunk in listed {
            self.mark_suspect(chunk);
        }
        if !ends.is_empty() {
            mark!("session.ends-found");
            self.propose_ends(ends, None);
        }
    }
}

/// Resends each fence until all servers acknowledge it. The session is settled once the reported chunks have been taken
/// over too. Until then a new leader must repeat the fence, because only the replicas know the file sizes.
pub(crate) fn sweep(m: &mut MetaServer, fx: &mut Effects) {
    let (state, now) = (&m.state, m.now);
    let Some(l) = &mut m.leader else { return };
    let (mut budget, mut settle, mut unknown) = (Budget::new(m.options.turn_budget), vec![], vec![]);
    // The fences that have waited longest go first.
    let mut fences: Vec<_> = l.fences.iter_mut().filter(|(_, f)| f.committed).collect();
    fences.sort_by_key(|(_, f)| f.checked);
    for (session, f) in fences {
        if budget.is_spent() {
            break;
        }
        f.checked = now;
        budget.charge(m.servers.len() / MESSAGES_PER_UNIT + f.chunks.len().min(CHECKED_CHUNKS));
        if f.sent == Nanos::ZERO || now.since(f.sent) >= RETRY_INTERVAL {
            (f.sent, f.attempts) = (now, f.attempts.saturating_add(1));
            let has_replied =
                |cs: &CsId| f.acked_by.contains(cs) || l.backlog.has_fence_report(NodeId::Cs(*cs), *session);
            for (cs, _) in m.servers.iter().filter(|(cs, s)| is_ready_for_fences(s, now) && !has_replied(cs)) {
                let fence = MdsToCs::FenceSession { session: *session, epoch: f.epoch, dead: f.dead };
                fx.send.push((NodeId::Cs(*cs), Msg::MdsToCs(fence)));
            }
        }
        for _ in 0..f.chunks.len().min(CHECKED_CHUNKS) {
            let Some((ino, c)) = f.chunks.next_in_turn() else { break };
            let is_known = l.lasts.is_known(ino, c) || state.lost_chunks().contains(&c);
            if (is_known && !l.pending_updates.contains_key(&ino)) || state.chunk(c).is_none() {
                f.chunks.remove(&c);
            } else if !is_known {
                unknown.push(c);
            }
        }
        // The leader's own list is checked first, which is quicker than reading the servers' records.
        let is_needed = |cs: CsId| {
            state.admin_state(cs) != AdminState::Dropped && state.server(cs).is_some_and(|s| s.incarnation.is_some())
        };
        if f.chunks.is_empty() && !f.settling && m.servers.keys().all(|cs| f.acked_by.contains(cs) || !is_needed(*cs)) {
            f.settling = state.servers().all(|(cs, _)| f.acked_by.contains(&cs) || !is_needed(cs));
            settle.extend(f.settling.then_some(*session));
        }
    }
    // A chunk that was taken over may have lost another writer before this sweep got to it.
    unknown.retain(|c| {
        let is_suspect = |r: ChunkRecord| l.files.get(&r.ino).is_some_and(|f| f.suspects.contains(*c, r.index));
        !l.is_taking_over(*c) && !state.chunk(*c).is_some_and(is_suspect)
    });
    unknown.into_iter().for_each(|c| m.mark_suspect(c));
    for session in settle {
        mark!("session.settled");
        if !m.propose(&Command::SettleSession { session }, OnApply::Settled { session })
            && let Some(f) = m.leader.as_mut().and_then(|l| l.fences.get_mut(&session))
        {
            f.settling = false;
        }
    }
}
