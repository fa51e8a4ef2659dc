//! The Raft log around the replicated state: proposals and their continuations, events, linearizable reads, snapshots
//! and shutdown.

mod backups;
mod entries;
mod events;
mod leader_lease;
mod reads;
mod scrub;
mod sites;
mod snapshots;
mod spare_followers;
mod upgrade;

pub(crate) use entries::{Applied, OnApply};
pub use entries::{apply_entry, entry_payload};
pub(crate) use reads::ReadBatch;
pub use snapshots::{StateError, load_state};
pub(crate) use upgrade::skip_chunk_ids;

use crate::context::Context;
use crate::limits::{LEADER_TRANSFER_TIMEOUT, TICK};
use consensus::{Apply, Consensus, MemberChange, Membership};
use host::disk::{DiskDone, Tag};
use host::node::Effects;
use leader_lease::LeaderLease;
use meta_state::messages;
use reads::ReadQueue;
use scrub::LogScrub;
use snapshots::Snapshots;
use spare_followers::SpareFollowers;
use std::collections::BTreeMap;
use types::{MdsId, Nanos, NodeId};
use wire::Msg;
use wire::hello::Features;

/// This server's member of the Raft group.
pub(crate) struct RaftLog {
    consensus: Consensus,
    /// The buffers for polling `consensus`.
    out: consensus::Out,
    next_tick: Nanos,
    /// Identifies this incarnation's proposals in the log.
    nonce: u64,
    next_proposal: u64,
    /// The continuations of the proposals that are not applied yet.
    pending: BTreeMap<u64, OnApply>,
    /// The highest feature level that this leader has proposed.
    proposed_level: u8,
    reads: ReadQueue,
    leader_lease: LeaderLease,
    snapshots: Snapshots,
    scrub: LogScrub,
    spare_followers: SpareFollowers,
    /// During shutdown, the deadline for transferring leadership. The server stops earlier if another one takes over.
    transfer_deadline: Option<Nanos>,
    stopping: bool,
    stopped: bool,
    /// The lines for the process's own log that this turn has produced.
    notes: Vec<String>,
}

/// What one poll of Raft leaves for the dispatcher to route.
pub(crate) struct Polled {
    /// False if Raft was idle.
    pub has_moved: bool,
    pub role: Option<consensus::Role>,
    pub apply: Vec<Apply>,
    /// The new membership, if it changed.
    pub group: Option<Membership>,
    pub wants_snapshot: bool,
}

impl RaftLog {
    pub fn new(cx: &Context, mut consensus: Consensus, nonce: u64) -> RaftLog {
        if cx.is_witness() {
            consensus.campaign_last();
        }
        RaftLog {
            consensus,
            out: consensus::Out::default(),
            next_tick: cx.now + TICK,
            nonce,
            next_proposal: 1,
            pending: BTreeMap::new(),
            proposed_level: 0,
            reads: ReadQueue::new(),
            leader_lease: LeaderLease::default(),
            snapshots: Snapshots::new(cx.options.log_bytes_min),
            scrub: LogScrub::new(cx.now),
            spare_followers: SpareFollowers::default(),
            transfer_deadline: None,
            stopping: false,
            stopped: false,
            notes: Vec::new(),
        }
    }

    /// Returns Raft's state, for inspection.
    pub fn raft(&self) -> &Consensus {
        &self.consensus
    }

    /// Drops the proposals and reads of a leader that has stepped down. Their clients repeat them.
    pub fn step_down(&mut self) {
        self.pending.clear();
        self.proposed_level = 0;
        self.reads.clear();
        self.leader_lease = LeaderLease::default();
    }

    pub fn receive(&mut self, from: MdsId, message: wire::raft::RaftMessage, fx: &mut Effects) {
        self.spare_followers.on_message_from(from);
        if let Err(e) = self.consensus.step(from, message) {
            fx.log.push(e.to_string());
        }
    }

    pub fn receive_transfer(&mut self, from: MdsId, transfer: wire::snapshot::SnapshotMsg, fx: &mut Effects) {
        if let Err(e) = self.consensus.step_transfer(from, transfer) {
            fx.log.push(e.to_string());
        }
    }

    pub fn peer_connected(&mut self, peer: MdsId, features: Features) {
        self.consensus.set_peer_takes_pieces(peer, features.contains(Features::SNAPSHOT_PIECES));
    }

    /// Starts the election without waiting for the timeout, if it is the leader that has died.
    pub fn peer_died(&mut self, cx: &Context, peer: MdsId) {
        if cx.other_leader() == Some(peer) && !cx.is_leader() && !cx.is_witness() {
            self.consensus.campaign();
        }
    }

    pub fn complete_io(&mut self, tag: Tag, done: DiskDone, fx: &mut Effects) {
        if let DiskDone::Failed(e) = &done {
            fx.log.push(format!("metadata log I/O failed: {e}"));
        }
        self.consensus.complete(tag, done);
    }

    /// Advances Raft's clock. Returns true if a tick was due.
    pub fn tick(&mut self, cx: &Context) -> bool {
        let mut ticks = 0;
        while cx.now >= self.next_tick && ticks < 4 {
            self.next_tick = self.next_tick + TICK;
            self.consensus.tick();
            ticks += 1;
        }
        if cx.now >= self.next_tick {
            // After a long pause, skip the missed ticks so that elections do not start in bursts.
            self.next_tick = cx.now + TICK;
        }
        if ticks > 0 {
            self.step_scrub(cx);
        }
        ticks > 0
    }

    pub fn next_tick(&self) -> Nanos {
        self.next_tick
    }

    /// Returns when [`Self::tick`] or [`Self::poll`] is due.
    pub fn deadline(&self) -> Nanos {
        self.next_tick.min(self.spare_followers.deadline())
    }

    /// Emits Raft's messages and disk writes, and returns its other output.
    pub fn poll(&mut self, cx: &mut Context, fx: &mut Effects) -> Polled {
        let out = &mut self.out;
        self.consensus.poll(out);
        let has_moved =
            !(out.apply.is_empty() && out.messages.is_empty() && out.disk.is_empty() && out.reads.is_empty())
                || out.role.is_some();
        self.send_messages(cx, fx);
        let out = &mut self.out;
        fx.send.extend(out.transfers.drain(..).map(|(to, message)| (to, Msg::Snapshot(message))));
        fx.disk.append(&mut out.disk);
        if let Some(e) = out.fatal.take() {
            fx.fatal = Some(format!("metadata server {}: {e}", cx.id));
        }
        self.stopped |= std::mem::take(&mut out.stopped);
        for (number, index) in out.reads.drain(..) {
            self.leader_lease.confirmed(number);
            self.reads.confirm(number, index);
        }
        let polled = Polled {
            has_moved,
            role: out.role.take(),
            apply: std::mem::take(&mut out.apply),
            group: out.group.take().map(|(_, group)| group),
            wants_snapshot: std::mem::take(&mut out.snapshot_wanted),
        };
        let (checked, saved) = (out.checked.take(), out.snapshot.take());
        if let Some(found) = checked {
            self.on_log_checked(cx, &found, fx);
        }
        if let Some(error) = saved.and_then(|result| self.snapshots.finish(cx.now, result, &mut cx.state)) {
            let event = messages::snapshot_failed(cx.id, error);
            self.report_event(cx, event, fx);
        }
        polled
    }

    fn send_messages(&mut self, cx: &Context, fx: &mut Effects) {
        let (consensus, spares) = (&self.consensus, &mut self.spare_followers);
        if self.out.messages.iter().any(|(_, message)| !message.entries.is_empty()) {
            let followers = consensus.membership().voters.into_iter().filter(|id| *id != cx.id);
            spares.choose(followers.map(|id| (id, consensus.matched(id).unwrap_or(0))).collect());
        }
        let mut send = |to, message| fx.send.push((NodeId::Mds(to), Msg::Raft(Box::new(message))));
        self.out.messages.drain(..).for_each(|(to, message)| spares.submit(cx.now, to, message, &mut send));
        if self.stopping { spares.send_held(&mut send) } else { spares.poll(cx.now, &mut send) }
    }

    /// Advances the local snapshot by at most one piece.
    pub fn step_snapshot(&mut self, cx: &mut Context, fx: &mut Effects) {
        if let Some(error) = self.snapshots.step(cx.now, &mut cx.state, &mut self.consensus) {
            let event = messages::snapshot_failed(cx.id, error);
            self.report_event(cx, event, fx);
        }
    }

    /// Requests a snapshot that includes everything that has been applied.
    pub fn request_snapshot(&mut self, cx: &Context) {
        self.snapshots.request(cx.state.position().index);
    }

    /// Returns why the latest snapshot failed, or an empty text if it succeeded.
    pub fn snapshot_error(&self) -> &str {
        self.snapshots.error()
    }

    /// Proposes changes of roles. Returns false if Raft refuses them.
    pub fn change_membership(&mut self, changes: &[MemberChange]) -> bool {
        self.consensus.change_membership(changes).is_ok()
    }

    /// Moves to `term` if that is higher than the current one. A leader steps down.
    pub fn raise_term(&mut self, term: u64) {
        self.consensus.raise_term(term);
    }

    /// Transfers leadership to `next`. This ends the leader lease, because `next` may take over at any time.
    pub fn transfer_leadership(&mut self, next: MdsId) {
        self.leader_lease.surrender();
        // An error means that this server is no longer the leader.
        let _ = self.consensus.transfer(next);
    }

    /// Starts a clean shutdown. A leader first hands over to its `successor`.
    pub fn begin_stop(&mut self, cx: &Context, successor: Option<MdsId>) {
        if self.transfer_deadline.is_none() && self.consensus.role().leading {
            self.transfer_deadline = successor.map(|_| cx.now + LEADER_TRANSFER_TIMEOUT);
        }
    }

    /// Stops Raft, unless a leadership transfer is still in progress.
    pub fn step_stop(&mut self, cx: &Context, successor: Option<MdsId>) {
        let hands_over = self.transfer_deadline.is_some_and(|until| cx.now < until) && self.consensus.role().leading;
        if !hands_over {
            self.stopping = true;
            self.consensus.stop();
        } else if let Some(next) = successor {
            self.transfer_leadership(next);
        }
    }

    /// Returns true if a shutdown has begun with a leadership transfer.
    pub fn is_handing_over(&self) -> bool {
        self.transfer_deadline.is_some()
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped
    }
}
