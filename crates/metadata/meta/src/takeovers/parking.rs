//! Parks the takeovers that cannot finish, so that the rest of their files stays usable.
//!
//! A parked chunk is granted with an unknown last record, exactly as by a new leader that has never heard of the takeover. A holder
//! can use it only if its members agree (L1). The takeover starts again once it can finish, after the leases have been recalled.

use super::{Running, Takeovers};
use crate::chunk_set::ChunkSet;
use crate::context::Context;
use crate::fences::Fences;
use crate::leases::Leases;
use crate::servers::{ChunkServers, would_stall};
use crate::volumes;
use marks::coverage_point;
use meta_state::ChunkRecord;
use replica::takeover::Takeover;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, InodeId};

/// What a takeover had found when it was stopped.
#[derive(Debug)]
pub(super) struct Stop {
    /// The number of session fences that it has taken into account, if all of them were committed.
    fences_started: Option<u64>,
    /// Only an unresponsive member can tell whether a fenced session's record arrived in time.
    awaits_witness: bool,
    /// See [`Running::needs_absent`].
    needs_absent: Option<Vec<CsId>>,
    /// The file size according to the clean members. Each of them has all acknowledged writes.
    reported_end: Option<u64>,
    /// The full servers whose old replicas it could not bring up to date.
    given_up: Vec<CsId>,
}

impl Stop {
    pub fn of(cx: &Context, servers: &ChunkServers, fences: &Fences, running: &Running) -> Stop {
        let takeover = &running.takeover;
        Stop {
            fences_started: (!fences.has_uncommitted()).then(|| fences.started()),
            awaits_witness: takeover.is_waiting_for_witness(),
            needs_absent: running.needs_absent.clone().filter(|_| takeover.needs_silent_members()),
            reported_end: takeover.reported_end(),
            given_up: given_up(cx, servers, takeover),
        }
    }
}

fn given_up(cx: &Context, servers: &ChunkServers, takeover: &Takeover) -> Vec<CsId> {
    if !takeover.avoids_full_servers() {
        return Vec::new();
    }
    let chunk = takeover.chunk();
    let has_replica =
        |cs: CsId| cx.state.has_resync_base(cs, chunk) || cx.state.replicas().member_on(cs, chunk).is_some();
    let exhausted = servers.ids().filter(|cs| servers.is_exhausted(cx, *cs));
    exhausted.filter(|cs| has_replica(*cs) && !takeover.has_clean_reply(*cs)).collect()
}

/// The takeovers that are stalled, or wait after a power loss.
#[derive(Debug, Default)]
pub(super) struct Stopped {
    stops: BTreeMap<ChunkId, Stop>,
    /// Those that hold up the grants of their files.
    pub blocking: ChunkSet,
    pub parked: ChunkSet,
}

impl Stopped {
    pub fn insert(&mut self, ino: InodeId, chunk: ChunkId, stop: Stop) {
        self.stops.insert(chunk, stop);
        self.blocking.insert(ino, chunk);
    }

    pub fn remove(&mut self, chunk: ChunkId) {
        self.stops.remove(&chunk);
        self.blocking.remove(&chunk);
        self.parked.remove(&chunk);
    }

    pub fn into_entries(self) -> impl Iterator<Item = ()> + Send + 'static {
        let sets = self.blocking.into_entries().chain(self.parked.into_entries());
        sets.chain(self.stops.into_iter().map(drop))
    }
}

/// Returns the servers of the members that are dead, and still expected back.
pub(super) fn absent_members(cx: &Context, servers: &ChunkServers, chunk: ChunkId) -> Vec<CsId> {
    let members = cx.state.chunk(chunk).into_iter().flat_map(|record| record.view.members);
    let is_absent = |cs: &CsId| servers.is_dead(cx, *cs) && cx.state.admin_state(*cs).is_in_service();
    members.map(|member| member.cs).filter(is_absent).collect()
}

impl Takeovers {
    pub fn is_parked(&self, chunk: ChunkId) -> bool {
        self.stopped.parked.contains(&chunk)
    }

    /// Whether the file has a stopped takeover that is not parked.
    pub fn has_blocking_in(&self, ino: InodeId) -> bool {
        self.stopped.blocking.of_file(ino).next().is_some()
    }

    pub fn has_parked_in(&self, ino: InodeId) -> bool {
        self.stopped.parked.of_file(ino).next().is_some()
    }

    /// Whether the chunk is parked, and no session has been fenced since its takeover ran.
    pub fn is_parked_since(&self, fences: &Fences, chunk: ChunkId) -> bool {
        self.is_parked(chunk) && self.stopped.stops[&chunk].fences_started == Some(fences.started())
    }

    /// Whether the chunk's takeover waits for servers, or for former holders whose servers are down.
    pub fn is_held_up(&self, chunk: ChunkId) -> bool {
        let takeover = self.running.get(&chunk).map(|running| &running.takeover);
        self.stopped.stops.contains_key(&chunk)
            || takeover.is_some_and(|takeover| takeover.is_stalled() || takeover.is_waiting_for_holders())
    }

    /// Whether a former writer may have extended the file with a write to this chunk, which only its replicas know.
    pub fn may_hide_end(&self, cx: &Context, leases: &Leases, fences: &Fences, chunk: ChunkId) -> bool {
        let Some(ChunkRecord { ino, index, .. }) = cx.state.chunk(chunk) else { return false };
        let Some(inode) = cx.state.inode(ino) else { return false };
        let chunk_end = (u64::from(index) + 1) << inode.layout.chunk_log2;
        let reported = match self.running.get(&chunk) {
            Some(running) => running.takeover.reported_end(),
            None => self.stopped.stops.get(&chunk).and_then(|stop| stop.reported_end),
        };
        if inode.attr.size >= chunk_end.min(reported.unwrap_or(u64::MAX)) {
            return false;
        }
        // A volume gets its size when it is created or resized. Only a mount can append to it.
        let is_volume = cx.state.parent_of(ino) == volumes::directory(&cx.state);
        let fenced = fences.iter().filter(|(_, fence)| fence.may_have_written(ino)).map(|(session, _)| session);
        fenced.chain(leases.revoked_sessions(ino)).any(|writer| !is_volume || cx.state.may_cache(writer))
    }

    /// Whether a takeover of the chunk could not finish now, so that it is not worth a lease.
    pub fn is_futile(&self, cx: &Context, servers: &ChunkServers, chunk: ChunkId) -> bool {
        let stop = self.stopped.stops.get(&chunk);
        let needs_absent = stop.and_then(|stop| stop.needs_absent.as_ref());
        let given_up = stop.into_iter().flat_map(|stop| &stop.given_up).copied();
        let still_full = Vec::from_iter(given_up.filter(|cs| servers.is_exhausted(cx, *cs)));
        self.waiting.chunks().contains(&chunk)
            || needs_absent.is_some_and(|absent| *absent == absent_members(cx, servers, chunk))
            || would_stall(cx, servers, chunk, &still_full)
    }

    /// Parks up to `limit` of the file's takeovers that cannot finish. Returns how many it has looked at.
    ///
    /// A takeover also keeps former holders from reading, and finds the size that they have left. It is parked only once neither
    /// is needed any more.
    pub fn park_in(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        leases: &Leases,
        fences: &Fences,
        ino: InodeId,
        limit: usize,
    ) -> usize {
        let has_former_holders = leases.has_revocations(ino) || fences.has_uncommitted();
        if has_former_holders || !cx.rules.stalled_chunks_block_only_themselves {
            return 0;
        }
        let stalled = self.running_in(ino).filter(|chunk| self.running[chunk].takeover.is_stalled());
        for chunk in Vec::from_iter(stalled) {
            self.stop_stalled(cx, servers, fences, chunk);
        }
        let mut examined = 0;
        for chunk in Vec::from_iter(self.stopped.blocking.of_file(ino).take(limit)) {
            examined += 1;
            let stop = &self.stopped.stops[&chunk];
            let has_readers = |record: ChunkRecord| !fences.allow_growth(&record.view, record.min, cx.now);
            if stop.fences_started != Some(fences.started()) {
                self.remove_stopped(chunk);
                self.queue.chunks.insert(ino, chunk);
            } else if stop.awaits_witness
                || cx.state.chunk(chunk).is_some_and(has_readers)
                || self.may_hide_end(cx, leases, fences, chunk)
            {
                break;
            } else {
                coverage_point!("takeover.parked");
                self.stopped.blocking.remove(&chunk);
                self.stopped.parked.insert(ino, chunk);
            }
        }
        examined
    }

    /// Gives up the place of a running takeover that cannot finish with the servers that run now.
    pub(super) fn stop_stalled(&mut self, cx: &Context, servers: &ChunkServers, fences: &Fences, chunk: ChunkId) {
        let Some(running) = self.running.remove(&chunk) else { return };
        self.stalled.insert(running.ino, chunk, running.takeover.needs_silent_members());
        self.stopped.insert(running.ino, chunk, Stop::of(cx, servers, fences, &running));
    }

    pub(super) fn remove_stopped(&mut self, chunk: ChunkId) {
        self.waiting.remove(chunk);
        self.stalled.remove(chunk);
        self.stopped.remove(chunk);
    }

    /// Starts the stopped takeovers that are due again. Those of a file in use wait until they can finish, and so do those that
    /// would copy to a full server again.
    pub(super) fn retry_stopped(&mut self, cx: &Context, servers: &ChunkServers, leases: &mut Leases) {
        let alive = servers.ids().filter(|cs| !servers.is_dead(cx, *cs)).collect();
        let mut due = self.waiting.release(cx, servers);
        for (ino, chunk) in self.stalled.release(cx.now, alive) {
            let is_in_use = leases.has_holders(ino) || leases.first_waiter(ino).is_some();
            let is_costly = self.is_parked(chunk) && is_in_use
                || self.stopped.stops.get(&chunk).is_some_and(|stop| !stop.given_up.is_empty());
            if is_costly && self.is_futile(cx, servers, chunk) {
                self.stalled.insert(ino, chunk, self.stopped.stops[&chunk].needs_absent.is_some());
            } else {
                due.push((ino, chunk));
            }
        }
        for (ino, chunk) in due {
            let is_held = self.is_parked(chunk) && !leases.is_unheld(ino);
            self.stopped.remove(chunk);
            if is_held {
                coverage_point!("takeover.unparked");
                leases.mark_suspect(cx, chunk);
            } else {
                leases.forget_last_record(ino, chunk);
                self.queue.chunks.insert(ino, chunk);
            }
            leases.wake(ino);
        }
    }
}
