//! Runs takeovers on the leader: starts, steps and restarts them, and sends or proposes the actions that they request.

mod handler;
mod parking;
mod queue;
mod stalled;
mod waiting;

pub(crate) use handler::TakeoverHandler;
pub(crate) use waiting::Waiting;

use crate::budget::Discarded;
use crate::context::Context;
use crate::hold::Hold;
use crate::joins::Joins;
use crate::leases::Leases;
use crate::limits::{DELAYED_TAKEOVERS_MAX, TAKEOVERS_MAX, TICK, takeovers_max};
use crate::views::{Interruption, Views};
use marks::{coverage_point, invariant};
use parking::Stopped;
use queue::TakeoverQueue;
use replica::takeover::{Retry, Seal, Takeover};
use stalled::Stalled;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, Member, Nanos, ReplicaId, SessionId};

/// A takeover in progress.
struct Running {
    takeover: Takeover,
    ino: InodeId,
    restarts: u32,
    /// When the newest clean replica replied.
    replied_at: Nanos,
    /// The absent members, if the last step has found that the others may lack flushed writes. One may have returned since.
    needs_absent: Option<Vec<CsId>>,
}

/// A takeover that is scheduled to restart.
#[derive(Clone, Copy, Debug)]
struct DelayedTakeover {
    ino: InodeId,
    at: Nanos,
    /// Number of restarts so far.
    restarts: u32,
    retry: Retry,
}

/// The result of a takeover that has left unresponsive members in the view.
#[derive(Debug)]
struct Sealed {
    seal: Seal,
    left_out: Vec<Member>,
}

/// The takeovers that are queued, running, waiting, stalled or scheduled to restart.
#[derive(Default)]
pub(crate) struct Takeovers {
    queue: TakeoverQueue,
    running: BTreeMap<ChunkId, Running>,
    /// Running takeovers that have not sent their first messages yet.
    new: Vec<ChunkId>,
    delayed: BTreeMap<ChunkId, DelayedTakeover>,
    pub waiting: Waiting,
    stalled: Stalled,
    /// Has the chunks of both `waiting` and `stalled`.
    stopped: Stopped,
    /// The result of each chunk's last takeover, if that left an unresponsive member in the view. At most
    /// [`SEALS_MAX`](crate::limits::SEALS_MAX) entries.
    seals: BTreeMap<ChunkId, Sealed>,
    /// The earliest time at which a majority is asked again to confirm the leadership.
    next_confirmation: Nanos,
    /// The files that were reported to keep late records of a session whose fence is still in progress.
    reported: BTreeSet<(SessionId, InodeId)>,
}

impl Takeovers {
    /// Ends the term. Freeing millions of entries at once would stall the event loop.
    pub fn discard(self, discarded: &mut Discarded) {
        discarded.add(self.queue.chunks.into_entries().chain(self.waiting.into_entries()));
        discarded.add(self.stalled.into_entries().chain(self.stopped.into_entries()));
    }

    /// Returns true if a takeover of the chunk is running, queued, waiting, stalled or scheduled to restart.
    pub fn contains(&self, chunk: ChunkId) -> bool {
        self.running.contains_key(&chunk)
            || self.delayed.contains_key(&chunk)
            || self.queue.chunks.contains(&chunk)
            || self.waiting.chunks().contains(&chunk)
            || self.stalled.chunks().contains(&chunk)
    }

    /// Whether the chunk's takeover has found that it cannot finish without unresponsive members.
    pub fn needs_silent_members(&self, chunk: ChunkId) -> bool {
        self.running.get(&chunk).is_some_and(|running| running.takeover.needs_silent_members())
            || self.stalled.needs_silent_members(chunk)
    }

    pub fn is_running(&self, chunk: ChunkId) -> bool {
        self.running.contains_key(&chunk)
    }

    pub fn len(&self) -> usize {
        self.running_or_queued() + self.delayed.len() + self.stalled.chunks().len()
    }

    pub fn running_or_queued(&self) -> usize {
        self.running.len() + self.queue.chunks.len()
    }

    pub fn has_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Whether any takeover is queued, waiting or stalled.
    pub fn has_backlog(&self) -> bool {
        [&self.queue.chunks, self.waiting.chunks(), self.stalled.chunks()].iter().any(|chunks| !chunks.is_empty())
    }

    /// Returns true if a takeover has yet to send its first messages.
    pub fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    /// Returns the chunks with a takeover that is running or scheduled to restart.
    pub fn started(&self) -> impl Iterator<Item = ChunkId> {
        self.running.keys().chain(self.delayed.keys()).copied()
    }

    /// Returns the file's chunks with a running takeover.
    pub fn running_in(&self, ino: InodeId) -> impl Iterator<Item = ChunkId> {
        self.running.iter().filter(move |(_, running)| running.ino == ino).map(|(chunk, _)| *chunk)
    }

    /// Returns the file's chunks with a takeover that is running, waiting, stalled or scheduled to restart, and not parked.
    pub fn started_in(&self, ino: InodeId) -> impl Iterator<Item = ChunkId> {
        self.active_in(ino).chain(self.stopped.blocking.of_file(ino))
    }

    /// Returns the file's chunks with a takeover that is running or scheduled to restart.
    pub fn active_in(&self, ino: InodeId) -> impl Iterator<Item = ChunkId> {
        self.running_in(ino)
            .chain(self.delayed.iter().filter(move |(_, delayed)| delayed.ino == ino).map(|(chunk, _)| *chunk))
    }

    /// Like [`Self::started_in`], but a takeover that is still in the queue counts too.
    pub fn all_in(&self, ino: InodeId) -> impl Iterator<Item = ChunkId> {
        self.started_in(ino).chain(self.queue.chunks.of_file(ino))
    }

    /// Returns the files in which a takeover is waiting for former holders to stop.
    pub fn files_waiting_for_holders(&self) -> impl Iterator<Item = InodeId> {
        self.running.values().filter(|running| running.takeover.is_waiting_for_holders()).map(|running| running.ino)
    }

    /// Returns the chunks whose last takeover left an unresponsive member in the view.
    pub fn sealed(&self) -> impl Iterator<Item = ChunkId> {
        self.seals.keys().copied()
    }

    /// Whether the member has missed the chunk's last takeover, and may thus have a record that the others lack.
    pub fn has_left_out(&self, chunk: ChunkId, member: Member) -> bool {
        self.seals.get(&chunk).is_some_and(|sealed| sealed.left_out.contains(&member))
    }

    /// Gives priority to the file's queued takeovers. Returns true if it has any.
    pub fn prioritize(&mut self, ino: InodeId) -> bool {
        self.queue.prioritize(ino)
    }

    /// Drops the chunk's takeover, wherever it stands.
    pub fn cancel(&mut self, views: &mut Views, chunk: ChunkId) {
        self.running.remove(&chunk);
        self.delayed.remove(&chunk);
        self.queue.chunks.remove(&chunk);
        self.remove_stopped(chunk);
        views.forget_unwanted(chunk);
    }

    /// Queues a takeover of a chunk that has no lease holders.
    pub fn start(
        &mut self,
        cx: &Context,
        hold: &Hold,
        leases: &mut Leases,
        views: &mut Views,
        joins: &mut Joins,
        ino: InodeId,
        chunk: ChunkId,
    ) {
        let is_pointless = hold.is_active(cx) || cx.state.lost_chunks().contains(&chunk);
        // The file has had holders since the takeover of a parked chunk ran.
        if !is_pointless && self.is_parked(chunk) {
            self.remove_stopped(chunk);
        }
        if !is_pointless && !self.contains(chunk) {
            leases.forget_last_record(ino, chunk);
            leases.take_deferred(chunk);
            self.queue.chunks.insert(ino, chunk);
            self.start_queued(cx, leases, views, joins);
        }
    }

    fn start_queued(&mut self, cx: &Context, leases: &mut Leases, views: &mut Views, joins: &mut Joins) {
        // The limit matters if the queue holds the chunks of a large file that has been deleted.
        // Without a site, every chunk needs a takeover, and each commit waits for the distant witness.
        let most = if cx.state.sites().has_down_site() {
            TAKEOVERS_MAX
        } else {
            takeovers_max(cx.state.replicas().servers().len())
        };
        for _ in 0..4 * most {
            if self.running.len() >= most || self.delayed.len() >= DELAYED_TAKEOVERS_MAX {
                return;
            }
            let Some(chunk) = self.queue.pop() else { return };
            self.begin(cx, leases, views, joins, chunk, 0, Retry::default());
        }
    }

    fn restart_due(&mut self, cx: &Context, leases: &mut Leases, views: &mut Views, joins: &mut Joins) {
        let due: Vec<_> = self.delayed.extract_if(.., |_, delayed| delayed.at <= cx.now).collect();
        for (chunk, DelayedTakeover { restarts, retry, .. }) in due {
            self.begin(cx, leases, views, joins, chunk, restarts, retry);
        }
    }

    fn begin(
        &mut self,
        cx: &Context,
        leases: &mut Leases,
        views: &mut Views,
        joins: &mut Joins,
        chunk: ChunkId,
        restarts: u32,
        retry: Retry,
    ) {
        invariant!(!self.contains(chunk), "a chunk has at most one takeover: chunk {chunk}");
        let now = cx.now;
        let rules = cx.rules;
        let Some(record) = cx.state.chunk(chunk) else { return views.forget_unwanted(chunk) };
        if views.is_changing(chunk) {
            coverage_point!("takeover.waits-for-a-change");
            // The takeover must start from the view that results from the pending change.
            self.delayed.insert(chunk, DelayedTakeover { ino: record.ino, at: now + TICK, restarts, retry });
            return;
        }
        if record.view.joiner.is_some() {
            views.interruptions.record(now, chunk, Interruption::Takeover);
        }
        joins.abandon(chunk);
        let epoch = leases.mint();
        invariant!(
            self.seals.get(&chunk).is_none_or(|sealed| sealed.seal.to < epoch),
            "a takeover has a higher epoch than the previous one: chunk {chunk}"
        );
        let view = record.view.clone();
        let revoked: Vec<SessionId> = leases.revoked_sessions(record.ino).collect();
        let against = match revoked.as_slice() {
            [one] => *one,
            _ => SessionId::NONE,
        };
        let sites = cx.state.sites();
        let in_down_site =
            view.members.iter().filter(|member| sites.site_of(member.cs).is_some_and(|site| sites.is_down(site)));
        let accused = views.unwanted_members(chunk).chain(in_down_site.copied()).collect();
        let takeover =
            Takeover::new(rules, chunk, epoch, usize::from(record.min), view, ReplicaId(record.initial), against, now);

        let takeover = takeover
            .with_suspects(accused)
            .with_previous_seal(self.seals.get(&chunk).map(|sealed| sealed.seal))
            .retrying(retry);
        self.running
            .insert(chunk, Running { takeover, ino: record.ino, restarts, replied_at: now, needs_absent: None });
        self.new.push(chunk);
    }
}
