//! What has to be settled about a file's chunks before the leader reports its size or grants a lease on it.

use crate::leader::{Leader, LeaderJoin, SessionFence};
use crate::{MetaServer, joins, salvage, takeovers};
use meta_state::State;
use std::collections::BTreeSet;
use types::{ChunkId, CsId, InodeId};
use wire::LeaseKind;

/// While a file has more takeovers than this running, its chunks are not scanned again.
const TAKEOVERS_WITHOUT_SCAN: usize = 8;
/// Up to this many chunks, reading a file's chunk records costs less than asking the index of replicas.
pub(crate) const FEW_CHUNKS: usize = 64;

/// The progress of a search for the chunks that fenced sessions can still reach, if it takes more than one turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FenceScan {
    /// The scan starts over after a further fence.
    fences_started: u64,
    /// The index of the next chunk, or `None` at the end.
    next: Option<u32>,
}

/// Returns the servers that have replicas but lack the fence.
pub(crate) fn servers_without(state: &State, fence: &SessionFence) -> BTreeSet<CsId> {
    state.replicas().servers().filter(|cs| !fence.acked_by.contains(cs)).collect()
}

/// Returns true if the size of a file without a writer is known. A writer that was fenced, or disappeared before this
/// term, may have written beyond the committed size. The size is then unknown until the replicas have reported it.
pub(crate) fn is_end_known(state: &State, l: &Leader, ino: InodeId) -> bool {
    let file = l.files.get(&ino);
    if file.is_some_and(|f| f.is_recovering_end(l.is_busy_or_queued(ino))) {
        return false;
    }
    // Readers are granted a lease only once the size is known.
    if file.is_some_and(|f| !f.holders.is_empty()) {
        return true;
    }
    if !l.all_declared || l.pending_updates.contains_key(&ino) || l.fences.values().any(|f| !f.committed) {
        return false;
    }
    if l.fences.is_empty() {
        return true;
    }
    let is_unknown = |c: ChunkId| !l.lasts.is_known(ino, c) && !state.lost_chunks().contains(&c);
    let listed = l.fences.values().flat_map(|f| f.chunks.of_file(ino));
    let suspects = file.into_iter().flat_map(|f| f.suspects.iter(state, ino));
    let takeovers = l.started_takeovers(ino).chain(l.takeover_queue.chunks.of_file(ino));
    if takeovers.chain(listed).chain(suspects).any(|c| is_unknown(c) && state.chunk(c).is_some()) {
        return false;
    }
    // Every member has all acknowledged writes, so one server's reply to a session fence suffices if its replica is
    // clean and has no tail.
    let is_unheard = |(_, c, record): (u32, ChunkId, meta_state::ChunkRecord)| {
        is_unknown(c) && l.fences.values().any(|f| !record.view.members.iter().any(|m| f.acked_by.contains(&m.cs)))
    };
    let mut chunks = state.all_chunks(ino).peekable();
    if chunks.by_ref().take(FEW_CHUNKS).any(is_unheard) {
        return false;
    }
    if chunks.peek().is_none() {
        return true;
    }
    let may_be_unheard = |f: &&SessionFence| state.replicas().may_have_chunks_within(&servers_without(state, f));
    let incomplete: Vec<&SessionFence> = l.fences.values().filter(may_be_unheard).collect();
    // Waiting for the remaining acknowledgements is cheaper than reading all chunks.
    incomplete.is_empty() || (!incomplete.iter().any(|f| f.is_recent()) && !chunks.any(is_unheard))
}

/// Starts the takeovers that must finish before a grant, and cancels leader-driven joins if a session wants to write.
/// Returns true if the grant has to wait.
pub(crate) fn prepare_grant(m: &mut MetaServer, ino: InodeId, want: Option<LeaseKind>) -> bool {
    let Some(l) = &mut m.leader else { return true };
    let Some(f) = l.files.get_mut(&ino) else { return false };
    if f.suspects.is_empty() && l.takeovers.values().filter(|t| t.ino == ino).count() > TAKEOVERS_WITHOUT_SCAN {
        if want.is_some() {
            l.takeover_queue.prioritize(ino);
        }
        return true;
    }
    let mut take = f.suspects.take(&m.state, ino, m.budgets.files.left());
    m.budgets.files.charge(take.len());
    // Readers can coexist with a join until it is ready to commit. A writer cannot, because it becomes the sequencer.
    let reads = want == Some(LeaseKind::Read) && f.revoked.is_empty();
    let is_complete = f.suspects.is_empty() && scan_for_fences(m, ino, &mut take);
    let Some(l) = &m.leader else { return true };
    if want.is_some() && !reads {
        let cancel: Vec<ChunkId> = l.joins.iter().filter(|(_, j)| j.ino == ino).map(|(c, _)| *c).collect();
        cancel.into_iter().for_each(|c| joins::cancel_join(m, c));
    }
    take.into_iter().for_each(|c| takeovers::start_takeover(m, ino, c));
    let Some(l) = &mut m.leader else { return true };
    let is_queued = want.is_some() && l.takeover_queue.prioritize(ino);
    if !is_complete {
        l.dirty.insert(ino);
        return true;
    }
    let blocks_grant = |(c, j): (&ChunkId, &LeaderJoin)| {
        j.ino == ino && (!reads || j.ready || j.committing) && m.state.chunk(*c).is_some()
    };
    // The previous holder may have requested a join commit. The next holder would still treat that replica as joining
    // and not wait for its acknowledgements.
    let is_joining =
        |c: ChunkId| m.cfg.rules.joins_end_before_grants && m.state.chunk(c).is_some_and(|r| r.view.joiner.is_some());
    is_queued
        || l.is_busy(ino)
        || l.joins.iter().any(blocks_grant)
        || l.changing.of_file(ino).any(|c| !l.takeovers.is_empty() || is_joining(c))
}

/// Adds the chunks that a fenced session may still read on a server that has not received the fence. They have to be
/// fenced individually. Returns false if the scan continues in the next turn.
fn scan_for_fences(m: &mut MetaServer, ino: InodeId, take: &mut Vec<ChunkId>) -> bool {
    if salvage::is_held(m) {
        return true; // No takeover would start.
    }
    let Some(l) = m.leader.as_mut().filter(|l| l.fences.values().any(|f| f.committed)) else { return true };
    let Some(f) = l.files.get_mut(&ino) else { return true };
    let resumed = f.fence_scan.filter(|scan| scan.fences_started == l.fences_started);
    let Some(first) = resumed.map_or(Some(0), |scan| scan.next) else { return true };
    let mut chunks = m.state.file_chunks(ino, first, usize::MAX);
    for (_, c, record) in chunks.by_ref().take(m.budgets.files.left()) {
        m.budgets.files.charge(1);
        let lacks_fence = |cs: CsId| l.fences.values().any(|fence| !fence.acked_by.contains(&cs));
        if !l.lasts.is_known(ino, c) && record.view.members.iter().any(|member| lacks_fence(member.cs)) {
            take.push(c);
        }
    }
    let next = chunks.next().map(|(index, ..)| index);
    let is_kept = resumed.is_some() || next.is_some();
    f.fence_scan = is_kept.then_some(FenceScan { fences_started: l.fences_started, next });
    next.is_none()
}
