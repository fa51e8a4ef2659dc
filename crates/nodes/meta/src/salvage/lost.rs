//! Gives up on chunks whose replicas cannot return, so that their readers get an error instead of waiting.

use crate::MetaServer;
use crate::limits::LEAVING_SCAN_BATCH;
use crate::propose::OnApply;
use marks::mark;
use meta_state::{AdminState, Command, SalvageStep, messages};
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Member, Nanos, ReplicaId};

/// How long a server must have been silent before its replicas count as gone.
const GIVE_UP_AFTER: Nanos = Nanos::from_secs(5);
/// The minimum interval between two events about lost chunks.
const EVENT_INTERVAL: Nanos = Nanos::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct LostScan {
    /// The next chunk to examine on each server that was given up.
    cursors: BTreeMap<CsId, ChunkId>,
    /// A chunk was marked since the last event.
    has_news: bool,
    next_event: Nanos,
}

/// Returns the internal setting that tells a server that was given up from one that is merely being drained.
fn given_up_key(cs: CsId) -> String {
    format!("given-up.{}", cs.0)
}

/// Records whether the operator has given up a server with this removal: by force, or while it is down.
pub(crate) fn on_removal(m: &mut MetaServer, cs: CsId, force: bool) {
    let (key, is_given_up) = (given_up_key(cs), force || !m.is_running(cs));
    if is_given_up != m.state.setting(&key).is_some() {
        m.propose(&Command::SetSetting { key, value: if is_given_up { "1" } else { "" }.into() }, OnApply::Nothing);
    }
}

pub(super) fn is_silent(m: &MetaServer, cs: CsId) -> bool {
    m.servers.get(&cs).is_none_or(|s| m.now.since(s.last_seen) >= GIVE_UP_AFTER)
}

fn is_given_up(m: &MetaServer, cs: CsId) -> bool {
    is_silent(m, cs) && m.state.admin_state(cs) == AdminState::Releasing && m.state.setting(&given_up_key(cs)).is_some()
}

/// Marks the next chunks whose members are all on servers that were given up, or are unusable.
pub(super) fn sweep(m: &mut MetaServer) {
    let given_up: Vec<CsId> = m.state.releasing().filter(|cs| is_given_up(m, *cs)).collect();
    for cs in given_up {
        let Some(l) = &m.leader else { return };
        let from = l.salvage.lost.cursors.get(&cs).copied().unwrap_or(ChunkId::NONE);
        let batch: Vec<ChunkId> = m.state.chunks_on(cs, from).take(LEAVING_SCAN_BATCH).collect();
        let is_lost = |chunk: &ChunkId| {
            let is_gone =
                |x: &Member| is_given_up(m, x.cs) || (m.is_running(x.cs) && l.unusable.contains(&(x.cs, *chunk)));
            m.state.chunk(*chunk).is_some_and(|r| r.view.on(cs).is_some() && r.view.members.iter().all(is_gone))
        };
        let lost: Vec<ChunkId> = batch.iter().copied().filter(is_lost).collect();
        lost.into_iter().for_each(|chunk| set(m, chunk, true));
        let next = batch.last().map_or(ChunkId::NONE, |last| ChunkId(last.0 + 1));
        m.leader.iter_mut().for_each(|l| _ = l.salvage.lost.cursors.insert(cs, next));
    }
    if let Some(scan) = m.leader.as_mut().map(|l| &mut l.salvage.lost).filter(|s| s.has_news && m.now >= s.next_event) {
        (scan.has_news, scan.next_event) = (false, m.now + EVENT_INTERVAL);
        m.record_event(messages::chunks_lost(m.state.lost_chunks().len()));
    }
}

/// Proposes to mark a chunk as lost, or to remove the mark.
pub(crate) fn set(m: &mut MetaServer, chunk: ChunkId, is_lost: bool) {
    if m.state.lost_chunks().contains(&chunk) != is_lost {
        let command = Command::Salvage { step: SalvageStep::SetLost { chunk, is_lost }, time: m.wall_time() };
        m.propose(&command, OnApply::Salvaged(vec![chunk]));
    }
}

/// Removes the mark if a server has returned with a clean member.
pub(crate) fn check_returned(m: &mut MetaServer, cs: CsId, chunk: ChunkId, copy: ReplicaId) {
    let is_clean = m.leader.as_ref().is_some_and(|l| !l.unusable.contains(&(cs, chunk)));
    if is_clean && m.state.chunk(chunk).is_some_and(|r| r.view.has(Member { cs, copy })) {
        set(m, chunk, false);
    }
}

/// Drops what the leader knew about chunks whose mark or view has changed, and makes their files' holders learn of it.
pub(crate) fn on_changed(m: &mut MetaServer, chunks: &[ChunkId]) {
    for chunk in chunks {
        mark!("salvage.chunk-changed");
        let Some(l) = &mut m.leader else { return };
        l.salvage.lost.has_news |= m.state.lost_chunks().contains(chunk);
        l.takeovers.remove(chunk);
        l.delayed_takeovers.remove(chunk);
        l.takeover_queue.chunks.remove(chunk);
        l.unwanted.retain(|(unwanted, _)| unwanted != chunk);
        if let Some(ino) = m.state.chunk(*chunk).map(|r| r.ino) {
            l.lasts.remove(ino, *chunk);
            l.files.get_mut(&ino).into_iter().for_each(|f| f.fence_scan = None);
            l.dirty.insert(ino);
            m.recall_all(ino);
        }
    }
}
