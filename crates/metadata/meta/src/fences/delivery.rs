//! Delivers the fences to the chunk servers, and recovers the file sizes from their replies.

use super::pacing::is_ready_for_fences;
use super::{Fences, SessionFence, has_tail_from};
use crate::backlog::Backlog;
use crate::budget::{Budget, MESSAGES_PER_UNIT};
use crate::context::Context;
use crate::leases::Leases;
use crate::limits::RETRY_INTERVAL;
use crate::log::{OnApply, RaftLog};
use crate::servers::ChunkServers;
use host::node::Effects;
use marks::coverage_point;
use meta_state::{AdminState, ChunkRecord, Command, State};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Nanos, NodeId, SessionId};
use wire::meta::FileEnd;
use wire::{CsToMds, Msg, ReplicaReport};

/// The number of a fence's chunks that one sweep checks.
const CHECKED_CHUNKS: usize = 1024;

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

/// A server's acknowledgement of a session fence, with its reports on the affected replicas.
pub(crate) struct FenceReply {
    pub cs: CsId,
    pub session: SessionId,
    pub epoch: LeaseEpoch,
    pub reports: Vec<ReplicaReport>,
    /// Otherwise the server has more, which it lists on request.
    pub is_last: bool,
}

impl Fences {
    /// Handles a server's acknowledgement. What exceeds the budget of a turn goes back into the backlog.
    pub fn handle_reply(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        leases: &mut Leases,
        backlog: &mut Backlog,
        reply: FenceReply,
        is_taking_over: impl Fn(ChunkId) -> bool,
        fx: &mut Effects,
    ) {
        let FenceReply { cs, session, epoch, mut reports, is_last } = reply;
        let is_open = |fence: &&mut SessionFence| fence.epoch == epoch && !fence.acked_by.contains(&cs);
        let Some(fence) = self.fences.get_mut(&session).filter(is_open) else { return };
        if !is_last {
            let listed_to = fence.listed_to.entry(cs).or_default();
            let Some(last) = reports.last().filter(|last| last.chunk > *listed_to) else { return };
            *listed_to = last.chunk;
            fx.send.push(fence.request(cx, session, cs));
        }
        // After a power loss, a server reports all its replicas. The acknowledgement counts with the last of them.
        let is_complete = is_last && reports.len() <= cx.options.turn_budget;
        if is_last && !is_complete {
            let part = reports.split_off(reports.len() - cx.options.turn_budget);
            let rest = CsToMds::SessionFenced { cs, session, epoch, reports: std::mem::replace(&mut reports, part) };
            backlog.admit(NodeId::Cs(cs), Msg::CsToMds(rest), 0, false);
        }
        let taking: BTreeSet<ChunkId> =
            reports.iter().map(|report| report.chunk).filter(|c| is_taking_over(*c)).collect();
        fence.acked_by.extend(is_complete.then_some(cs));
        fence.acked_at.entry(cs).or_insert(cx.now);
        let (mut complete, mut listed) = (vec![], vec![]);
        for report in &reports {
            let member = cx.state.replicas().member_on(cs, report.chunk) == Some(report.replica);
            let mut plain = report.tail.is_empty() && !report.unclean && !report.joining;
            if (member && !plain) || taking.contains(&report.chunk) {
                let Some(ino) = cx.state.chunk(report.chunk).map(|record| record.ino) else { continue };
                // After a restart, a server no longer knows that all members have its last records. If the leader knows
                // that and nothing was written since, an unrelated session's end is no reason for a takeover, which could
                // drop slow members.
                let idle = leases.writer(ino).is_none() && !leases.has_revocations(ino);
                if !report.tail.is_empty()
                    && idle
                    && report.session != session
                    && leases.last_record(ino, report.chunk) == Some(report.last)
                {
                    coverage_point!("session.old-tail");
                    plain = !report.unclean && !report.joining;
                }
                // Another session is writing the chunk under its current lease, and will confirm the tail itself. A takeover would
                // recall every busy file whenever a session ends.
                if !has_tail_from(report, session) && leases.is_writer(ino, report.session, report.written) {
                    plain = !report.unclean && !report.joining;
                }
                // Every fence lists all unclean replicas, also those of files that have nothing to do with its session.
                if member
                    && report.unclean
                    && fence.is_irrelevant_to(cx, leases, session, ino, report)
                    && leases.defer_suspect(cx, ino, report.chunk)
                {
                    continue;
                }
                listed.extend((member && !plain).then_some(report.chunk));
                // A running takeover may have replaced this replica and has not reported the file size yet.
                if (member && !plain) || taking.contains(&report.chunk) {
                    fence.chunks.insert(ino, report.chunk);
                    if has_tail_from(report, session) {
                        let servers = fence.tails.entry(report.chunk).or_default();
                        servers.extend((!servers.contains(&cs)).then_some(cs));
                    }
                }
            }
            // For a replica with a tail, or one that is unclean or joining, the takeover decides whether the last
            // record counts and reports the size.
            complete.extend((member && plain && report.session == session && report.file_end > 0).then_some(report));
        }
        let ends = file_ends(&cx.state, complete.into_iter());
        // Do this at once, because a grant or reply in between would contain an outdated size.
        for chunk in listed {
            leases.mark_suspect(cx, chunk);
        }
        if !ends.is_empty() {
            coverage_point!("session.ends-found");
            leases.propose_ends(cx, log, ends, None);
        }
    }

    /// Resends each fence until all servers acknowledge it. The session is settled once the reported chunks have been taken
    /// over too. Until then a new leader must repeat the fence, because only the replicas know the file sizes.
    pub fn sweep(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        servers: &ChunkServers,
        leases: &mut Leases,
        backlog: &Backlog,
        is_taking_over: impl Fn(ChunkId) -> bool,
        fx: &mut Effects,
    ) {
        let (state, now) = (&cx.state, cx.now);
        let (mut budget, mut settle, mut unknown) = (Budget::new(cx.options.turn_budget), vec![], vec![]);
        // The fences that have waited longest go first.
        let mut fences: Vec<_> = self.fences.iter_mut().filter(|(_, fence)| fence.committed).collect();
        fences.sort_by_key(|(_, fence)| fence.checked);
        for (session, fence) in fences {
            if budget.is_spent() {
                break;
            }
            fence.checked = now;
            budget.charge(servers.len() / MESSAGES_PER_UNIT + fence.chunks.len().min(CHECKED_CHUNKS));
            if fence.sent == Nanos::ZERO || now.since(fence.sent) >= RETRY_INTERVAL {
                (fence.sent, fence.attempts) = (now, fence.attempts.saturating_add(1));
                let has_replied =
                    |cs: &CsId| fence.acked_by.contains(cs) || backlog.has_fence_report(NodeId::Cs(*cs), *session);
                for (cs, _) in servers.iter().filter(|(cs, s)| is_ready_for_fences(s, now) && !has_replied(cs)) {
                    fx.send.push(fence.request(cx, *session, *cs));
                }
            }
            let is_replying = |cs: &CsId| fence.is_recent() || fence.listed_to.contains_key(cs);
            let mut running = servers.iter().filter(|(_, s)| is_ready_for_fences(s, now));
            fence.is_under_way = running.any(|(cs, _)| !fence.acked_by.contains(cs) && is_replying(cs));
            let paced = servers.iter().filter(|(_, s)| s.is_running(now) && !is_ready_for_fences(s, now));
            fence.paced_replicas =
                paced.filter(|(cs, _)| !fence.acked_by.contains(cs)).map(|(_, s)| s.space.unclean).sum();
            if leases.is_releasing(*session) {
                continue;
            }
            for _ in 0..fence.chunks.len().min(CHECKED_CHUNKS) {
                let Some((ino, chunk)) = fence.chunks.next_in_turn() else { break };
                let is_known = leases.is_last_known(ino, chunk) || state.lost_chunks().contains(&chunk);
                if (is_known && !leases.has_pending_update(ino)) || state.chunk(chunk).is_none() {
                    fence.chunks.remove(&chunk);
                    fence.tails.remove(&chunk);
                } else if !is_known {
                    unknown.push(chunk);
                }
            }
            // The leader's own list is checked first, which is quicker than reading the servers' records.
            let is_needed = |cs: CsId| {
                state.admin_state(cs) != AdminState::Dropped
                    && state.server(cs).is_some_and(|s| s.incarnation.is_some())
            };
            if fence.chunks.is_empty()
                && !fence.settling
                && servers.ids().all(|cs| fence.acked_by.contains(&cs) || !is_needed(cs))
            {
                fence.settling = state.servers().all(|(cs, _)| fence.acked_by.contains(&cs) || !is_needed(cs));
                settle.extend(fence.settling.then_some(*session));
            }
        }
        // A chunk that was taken over may have lost another writer before this sweep got to it.
        unknown.retain(|chunk| {
            let is_suspect = |record: ChunkRecord| leases.is_suspect(*chunk, &record);
            !is_taking_over(*chunk) && !state.chunk(*chunk).is_some_and(is_suspect)
        });
        unknown.into_iter().for_each(|chunk| leases.mark_suspect(cx, chunk));
        for session in settle {
            coverage_point!("session.settled");
            if !log.propose(cx, &Command::SettleSession { session }, OnApply::Settled { session })
                && let Some(fence) = self.fences.get_mut(&session)
            {
                fence.settling = false;
            }
        }
    }
}
