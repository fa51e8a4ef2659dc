//! Gives up on chunks whose replicas cannot return, so that their readers get an error instead of waiting.

use super::SalvageHandler;
use crate::context::Context;
use crate::ledger::given_up_key;
use crate::limits::LEAVING_SCAN_BATCH;
use crate::log::OnApply;
use crate::servers::ChunkServers;
use marks::coverage_point;
use meta_state::{AdminState, Command, messages};
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Member, Nanos};

/// How long a server must have been silent before its replicas count as gone.
const GIVE_UP_AFTER: Nanos = Nanos::from_secs(5);
/// The minimum interval between two events about lost chunks.
const EVENT_INTERVAL: Nanos = Nanos::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct LostScan {
    /// The next chunk to examine on each server that was given up.
    cursors: BTreeMap<CsId, ChunkId>,
    /// A chunk was marked since the last event.
    has_news: bool,
    next_event: Nanos,
}

pub(super) fn is_silent(cx: &Context, servers: &ChunkServers, cs: CsId) -> bool {
    servers.get(cs).is_none_or(|s| cx.now.since(s.last_seen) >= GIVE_UP_AFTER)
}

/// Whether the operator has removed a server that does not run.
pub(crate) fn is_given_up(cx: &Context, servers: &ChunkServers, cs: CsId) -> bool {
    is_silent(cx, servers, cs)
        && cx.state.admin_state(cs) == AdminState::Releasing
        && cx.state.setting(&given_up_key(cs)).is_some()
}

impl SalvageHandler<'_> {
    /// Records whether the operator has given up a server with this removal: by force, or while it is down.
    pub fn on_removal(&mut self, cs: CsId, force: bool) {
        let (key, gives_up) = (given_up_key(cs), force || !self.servers.is_running(self.cx, cs));
        if gives_up != self.cx.state.setting(&key).is_some() {
            self.log.propose(
                self.cx,
                &Command::SetSetting { key, value: if gives_up { "1" } else { "" }.into() },
                OnApply::Nothing,
            );
        }
    }

    /// Marks the next chunks whose members are all on servers that were given up, or are unusable.
    pub(super) fn scan_for_lost_chunks(&mut self) {
        let given_up: Vec<CsId> =
            self.cx.state.releasing().filter(|cs| is_given_up(self.cx, self.servers, *cs)).collect();
        for cs in given_up {
            self.takeovers.waiting.consent(self.cx.now, cs);
            let from = self.salvage.lost.cursors.get(&cs).copied().unwrap_or(ChunkId::NONE);
            let batch: Vec<ChunkId> = self.cx.state.chunks_on(cs, from).take(LEAVING_SCAN_BATCH).collect();
            let is_lost = |chunk: &ChunkId| {
                let is_gone = |member: &Member| {
                    is_given_up(self.cx, self.servers, member.cs)
                        || (self.servers.is_running(self.cx, member.cs) && self.servers.is_unusable(member.cs, *chunk))
                };
                let Some(record) = self.cx.state.chunk(*chunk) else { return false };
                // Only a takeover can tell whether unclean replicas have every flushed write.
                let running = record.view.members.iter().filter(|m| self.servers.is_running(self.cx, m.cs)).count();
                let may_continue = running >= usize::from(record.min)
                    && !self.hold.is_active(self.cx)
                    && !self.takeovers.needs_silent_members(*chunk);
                record.view.on(cs).is_some() && record.view.members.iter().all(is_gone) && !may_continue
            };
            let lost: Vec<ChunkId> = batch.iter().copied().filter(is_lost).collect();
            lost.into_iter().for_each(|chunk| self.log.propose_lost_mark(self.cx, chunk, true));
            let next = batch.last().map_or(ChunkId::NONE, |last| ChunkId(last.0 + 1));
            self.salvage.lost.cursors.insert(cs, next);
        }
        let scan = &mut self.salvage.lost;
        if scan.has_news && self.cx.now >= scan.next_event {
            (scan.has_news, scan.next_event) = (false, self.cx.now + EVENT_INTERVAL);
            self.log.record_event(self.cx, messages::chunks_lost(self.cx.state.lost_chunks().len()));
        }
    }

    /// Drops what the leader knew about chunks whose mark or view has changed, and makes their files' holders learn of it.
    pub fn on_chunks_changed(&mut self, chunks: &[ChunkId]) {
        for chunk in chunks {
            coverage_point!("salvage.chunk-changed");
            self.salvage.lost.has_news |= self.cx.state.lost_chunks().contains(chunk);
            self.takeovers.cancel(self.views, *chunk);
            if let Some(ino) = self.cx.state.chunk(*chunk).map(|r| r.ino) {
                self.leases.invalidate_chunk(self.cx, ino, *chunk);
            }
        }
    }
}
