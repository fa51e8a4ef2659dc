//! The driver of the Raft library. It turns `Ready` states into messages, log appends and entries to apply, with
//! several `Ready` states in flight at once.

mod backoff;
mod probes;
mod snapshots;

pub use snapshots::Retain;

use crate::convert;
use crate::effects::{Apply, ConsensusError, Entry, MessageError, NotLeader, Out, Refused, Role};
use crate::group::Membership;
use crate::open::OpenOptions;
use crate::ram::{RamLog, RamSnapshot};
use crate::receiver::Receiver;
use crate::sender::Sender;
use backoff::ElectionBackoff;
use bytes::Bytes;
use host::disk::{DiskDone, Tag};
use probes::ProbeLimiter;
use raft::eraftpb::{self as pb, MessageType};
use raft::{ProgressState, RawNode, SnapshotStatus, StateRole};
use raft_log::{Append, Done, ENTRY_MAX, HardState, Log, LogStats, Ticket};
use std::collections::VecDeque;
use types::MdsId;
use types::rng::{self, Rng};
use wire::raft::{RaftConf, RaftMessage};

/// Maximum size of the entries in one append message, unless a single entry is larger.
const MESSAGE_BYTES: u64 = 1 << 20;
/// Maximum number of unacknowledged append messages per member. A member that reconnects is sent all of them at once,
/// so together they must stay well below a connection's send buffer limit (64 MiB). Otherwise the connection would be
/// dropped every time.
const MAX_INFLIGHT_APPENDS: usize = 32;
/// Maximum size of uncommitted proposals in bytes. Further proposals are rejected as busy.
const MAX_UNCOMMITTED_BYTES: u64 = 64 << 20;
/// Maximum size of the committed entries delivered in one `Ready`, in bytes.
const APPLY_BYTES: u64 = 8 << 20;

/// A `Ready` state whose messages are held until its log append is durable.
struct PendingReady {
    number: u64,
    /// The term that is durable once it is.
    term: u64,
    /// `None` if nothing has to become durable. The entry then only preserves the order.
    ticket: Option<Ticket>,
    messages: Vec<pb::Message>,
    /// The index and term of the snapshot that it installs.
    install: Option<(u64, u64)>,
}

/// One member of the Raft group.
pub struct Consensus {
    me: MdsId,
    seed: u64,
    election: u32,
    /// This member always has the longest election timeout.
    campaigns_last: bool,
    backoff: ElectionBackoff,
    probes: ProbeLimiter,
    keep_entries: u64,
    piece_bytes: u32,
    pub(crate) node: RawNode<RamLog>,
    log: Log,
    waiting: VecDeque<PendingReady>,
    /// The highest term that is known to be on disk.
    durable_term: u64,
    ticket: u64,
    persisted: Ticket,
    /// The number of snapshots from peers that the log is switching to.
    installing: usize,
    /// The local snapshot that is being written to disk.
    saving: Option<(Ticket, RamSnapshot)>,
    /// Membership configurations, each with the index at which it takes effect, oldest first. The first is that of the
    /// snapshot.
    configurations: Vec<(u64, RaftConf)>,
    /// The index and term of the last entry delivered to the state machine.
    delivered: (u64, u64),
    role: Role,
    reads: u64,
    receiver: Option<Receiver>,
    sender: Sender,
    stopping: bool,
    fatal: Option<ConsensusError>,
    out: Out,
}

impl Consensus {
    pub(crate) fn start(me: MdsId, ram: RamLog, log: Log, o: &OpenOptions) -> Result<Consensus, ConsensusError> {
        let config = raft::Config {
            id: convert::id(me),
            election_tick: o.election_ticks as usize,
            heartbeat_tick: o.heartbeat_ticks as usize,
            applied: ram.snapshot.index,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: MAX_INFLIGHT_APPENDS,
            check_quorum: true,
            pre_vote: true,
            batch_append: true,
            // Followers serve no requests, so they can learn of commits with the next entry or heartbeat.
            skip_bcast_commit: true,
            max_uncommitted_size: MAX_UNCOMMITTED_BYTES,
            max_committed_size_per_ready: APPLY_BYTES,
            ..raft::Config::default()
        };
        let configurations = vec![(ram.snapshot.index, ram.snapshot.conf.clone())];
        let delivered = (ram.snapshot.index, ram.snapshot.term);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, ram, &logger).map_err(|e| ConsensusError::Config(e.to_string()))?;
        let role = Role { term: node.raft.term, ..Role::default() };
        let mut c = Consensus {
            me,
            seed: o.seed,
            election: o.election_ticks,
            campaigns_last: false,
            backoff: ElectionBackoff::new(role.term),
            probes: ProbeLimiter::default(),
            keep_entries: o.keep_entries,
            piece_bytes: o.piece_bytes,
            node,
            log,
            waiting: VecDeque::new(),
            durable_term: 0,
            ticket: 0,
            persisted: Ticket(0),
            installing: 0,
            saving: None,
            configurations,
            delivered,
            role,
            reads: 0,
            receiver: None,
            sender: Sender::default(),
            stopping: false,
            fatal: None,
            out: Out::default(),
        };
        c.pin_election_timeout();
        Ok(c)
    }

    /// Replaces the library's election timeout, which comes from the thread's RNG, with a deterministic one. Must
    /// follow every call that may have drawn a new timeout.
    pub(crate) fn pin_election_timeout(&mut self) {
        let mut z = self.seed ^ convert::id(self.me).wrapping_mul(rng::INCREMENT);
        for x in [self.node.raft.term, 0x5851_f42d_4c95_7f2d] {
            z = Rng::new(z ^ x).next();
        }
        let base = u64::from(self.election);
        let t = base + if self.campaigns_last { base - 1 } else { z % base };
        self.node.raft.set_randomized_election_timeout(t as usize);
    }

    /// Lets the other members start their elections first. This member still wins if only it has the whole log.
    pub fn campaign_last(&mut self) {
        self.campaigns_last = true;
        self.pin_election_timeout();
    }

    /// Returns the membership as of the last delivered entry.
    pub(crate) fn newest_conf(&self) -> &RaftConf {
        &self.configurations.last().expect("the snapshot's configuration is always present").1
    }
    fn is_halted(&self) -> bool {
        self.fatal.is_some() || self.stopping
    }
    fn fail(&mut self, e: ConsensusError) {
        if self.fatal.is_none() {
            self.out.fatal = Some(e.clone());
            self.fatal = Some(e);
        }
    }

    /// Advances time by one tick.
    pub fn tick(&mut self) {
        if self.is_halted() {
            return;
        }
        self.log.retry();
        // This member must not start an election until the peer's snapshot is on disk.
        if self.installing > 0 {
            return;
        }
        if self.backoff.tick(self.node.raft.term, &self.node.raft.soft_state()) {
            self.node.tick();
        }
        self.probes.tick();
        self.tick_transfers();
        self.pin_election_timeout();
    }

    /// Moves to `term` if that is higher than the current one. A leader steps down.
    pub fn raise_term(&mut self, term: u64) {
        if !self.is_halted() && term > self.node.raft.term && term < convert::TERM_LIMIT {
            self.node.raft.become_follower(term, 0);
            self.pin_election_timeout();
        }
    }

    /// Starts an election immediately. Call it when the leader is known to be dead; pre-vote makes it harmless
    /// otherwise.
    pub fn campaign(&mut self) {
        if !self.is_halted() && self.installing == 0 && !self.is_leader() {
            // An error only means that this member is not a voter or is already the leader.
            let _ = self.node.campaign();
            self.pin_election_timeout();
        }
    }

    /// Handles a message received on the connection to `from`.
    ///
    /// Fails if the message is malformed or not addressed to this member. The message is then dropped without any
    /// effect.
    pub fn step(&mut self, from: MdsId, message: RaftMessage) -> Result<(), MessageError> {
        if self.is_halted() {
            return Ok(());
        }
        match self.validate(from, message)? {
            m if m.msg_type == MessageType::MsgSnapshot => self.handle_whole_snapshot(from, m),
            m => self.step_library(from, m),
        }
    }
    fn validate(&self, from: MdsId, message: RaftMessage) -> Result<pb::Message, MessageError> {
        let error = |what: &str| MessageError { from, what: what.into() };
        if message.from != convert::id(from) || message.to != convert::id(self.me) || from == self.me {
            return Err(error("the sender or receiver does not match the connection"));
        }
        convert::from_wire(message).map_err(error)
    }
    fn step_library(&mut self, from: MdsId, m: pb::Message) -> Result<(), MessageError> {
        let refuse = |what: &str| Err(MessageError { from, what: what.into() });
        let (term, last) = (self.node.raft.term, self.node.raft.raft_log.last_index());
        match m.msg_type {
            // The commit index in a heartbeat never exceeds what this member has acknowledged.
            MessageType::MsgHeartbeat if m.term >= term && m.commit > last => {
                self.fail(ConsensusError::LostEntries { acknowledged: m.commit, last });
                return Ok(());
            }
            // Check this only on the leader. A member that led this term before a restart may have lost entries that it
            // had sent but not flushed, and may still receive their acknowledgements.
            MessageType::MsgAppendResponse if self.is_leader() && m.term == term && !m.reject && m.index > last => {
                return refuse("it acknowledges entries that were never sent");
            }
            MessageType::MsgTimeoutNow if self.installing > 0 => return Ok(()),
            _ => {}
        }
        let repeats_probe = m.msg_type == MessageType::MsgHeartbeatResponse
            && self.node.raft.prs().get(m.from).is_some_and(|p| p.state == ProgressState::Probe && p.paused);
        let queued = self.node.raft.msgs.len();
        let result = self.node.step(m);
        let messages = &mut self.node.raft.msgs;
        if repeats_probe && messages.get(queued).is_some_and(|probe| !self.probes.admits(probe, self.election)) {
            messages.remove(queued);
        }
        self.pin_election_timeout();
        match result {
            // `StepPeerNotFound` is a late reply from a server that was removed, or whose addition this member has not
            // applied yet.
            Ok(()) | Err(raft::Error::StepPeerNotFound) => Ok(()),
            Err(e) => refuse(&e.to_string()),
        }
    }

    pub(crate) fn not_leader(&self) -> Refused {
        let leader = (self.node.raft.leader_id != 0).then(|| convert::mds(self.node.raft.leader_id));
        Refused::NotLeader(NotLeader { leader: leader.filter(|l| *l != self.me) })
    }
    pub(crate) fn is_leader(&self) -> bool {
        !self.is_halted() && self.node.raft.state == StateRole::Leader
    }

    /// Proposes a command of 1 to [`ENTRY_MAX`] bytes. The command is committed once it is delivered as
    /// [`Apply::Entry`]. After a role change, it may or may not commit.
    pub fn propose(&mut self, command: Vec<u8>) -> Result<(), Refused> {
        if !self.is_leader() {
            return Err(self.not_leader());
        }
        if command.is_empty() || command.len() > ENTRY_MAX {
            return Err(Refused::Size(ENTRY_MAX));
        }
        let result = self.node.propose(Vec::new(), command);
        self.pin_election_timeout();
        result.map_err(|_| Refused::Busy)
    }

    /// Requests an index at which a read is linearizable. The result appears in [`Out::reads`] with `context`.
    pub fn read_index(&mut self, context: u64) -> Result<(), Refused> {
        if !self.is_leader() {
            return Err(self.not_leader());
        }
        if !self.node.raft.commit_to_current_term() {
            return Err(Refused::Busy);
        }
        // Make the key unique, because the library merges reads that have the same context.
        self.reads += 1;
        let mut key = self.reads.to_le_bytes().to_vec();
        key.extend_from_slice(&context.to_le_bytes());
        self.node.read_index(key);
        self.pin_election_timeout();
        Ok(())
    }

    /// Transfers leadership to another voter. The transfer is complete when the role changes. Until then, or until an
    /// election timeout has passed, proposals are rejected as busy.
    pub fn transfer(&mut self, to: MdsId) -> Result<(), Refused> {
        if !self.is_leader() {
            return Err(self.not_leader());
        }
        if !self.node.raft.prs().conf().to_conf_state().voters.contains(&convert::id(to)) {
            return Err(Refused::NotVoter(to));
        }
        self.node.transfer_leader(convert::id(to));
        self.pin_election_timeout();
        Ok(())
    }

    /// Reports that the connection to a member broke, so recent messages may have been lost.
    pub fn report_unreachable(&mut self, who: MdsId) {
        if self.is_leader() {
            self.node.report_unreachable(convert::id(who));
            self.node.report_snapshot(convert::id(who), SnapshotStatus::Failure);
        }
    }

    fn next_ticket(&mut self) -> Ticket {
        self.ticket += 1;
        Ticket(self.ticket)
    }
    /// Starts scrubbing the log files. The result appears in [`Out::checked`].
    pub fn check_log(&mut self) {
        if !self.is_halted() && !self.stopping {
            let ticket = self.next_ticket();
            self.log.check(ticket);
        }
    }
    /// Returns true if the log has a corrupt segment, which only a snapshot with [`Retain::Nothing`] removes.
    pub fn is_log_corrupt(&self) -> bool {
        self.log.has_corrupt_segments()
    }

    /// Shuts down cleanly: makes everything accepted durable, then sets [`Out::stopped`]. A leader should transfer
    /// leadership first.
    pub fn stop(&mut self) {
        if !self.is_halted() {
            self.pump();
            self.stopping = true;
            let ticket = self.next_ticket();
            self.log.stop(ticket);
        }
    }

    /// Handles the completion of an operation from [`Out::disk`].
    pub fn complete(&mut self, tag: Tag, result: DiskDone) {
        self.log.complete(tag, result, &mut self.out.disk);
    }

    /// Appends all effects of the inputs since the last poll to `out`.
    pub fn poll(&mut self, out: &mut Out) {
        self.node.mut_store().free_retired();
        self.pump();
        let role = self.current_role();
        if role != self.role {
            self.role = role;
            out.role = Some(role);
        }
        out.messages.append(&mut self.out.messages);
        out.transfers.append(&mut self.out.transfers);
        out.disk.append(&mut self.out.disk);
        out.apply.append(&mut self.out.apply);
        out.reads.append(&mut self.out.reads);
        out.group = self.out.group.take().or(out.group.take());
        out.snapshot_wanted |= self.node.raft.raft_log.store().snapshot_wanted.take();
        out.snapshot = self.out.snapshot.take().or(out.snapshot.take());
        out.fatal = self.out.fatal.take().or(out.fatal.take());
        out.checked = self.out.checked.take().or(out.checked.take());
        out.stopped |= self.out.stopped;
    }

    fn current_role(&self) -> Role {
        let raft = &self.node.raft;
        let leading = self.is_leader();
        Role {
            leader: (raft.leader_id != 0).then(|| convert::mds(raft.leader_id)),
            term: raft.term,
            leading,
            ready: leading && self.delivered.1 == raft.term,
        }
    }
    /// Returns the role as of the last poll.
    pub fn role(&self) -> Role {
        self.role
    }
    /// Returns the id of this member.
    pub fn me(&self) -> MdsId {
        self.me
    }
    /// Returns the last index delivered to the state machine.
    pub fn applied(&self) -> u64 {
        self.delivered.0
    }
    /// Returns the total size of the entries in memory.
    pub fn log_bytes(&self) -> u64 {
        self.node.raft.raft_log.store().bytes
    }
    /// Returns the error that is blocking progress if the disk is full.
    pub fn disk_full_error(&self) -> Option<&host::disk::DiskError> {
        self.log.disk_full_error()
    }
    /// Returns the log's counters.
    pub fn log_stats(&self) -> LogStats {
        self.log.stats()
    }

    fn pump(&mut self) {
        let mut done = Vec::new();
        loop {
            self.step_receiver();
            self.log.poll(&mut self.out.disk, &mut done);
            if let Some(e) = self.log.failure() {
                let e = ConsensusError::Log(e.clone());
                self.fail(e);
            }
            if self.fatal.is_some() {
                return;
            }
            let mut moved = !done.is_empty();
            if moved {
                done.drain(..).for_each(|d| self.log_done(d));
            }
            moved |= self.release();
            if !self.stopping && self.node.has_ready() {
                self.take_ready();
                // One that only commits entries waits for nothing, and need not cost another round.
                self.release();
                moved = true;
            }
            if !moved {
                return self.pin_election_timeout();
            }
        }
    }

    fn log_done(&mut self, d: Done) {
        match d {
            Done::Persisted(t) => self.persisted = self.persisted.max(t),
            Done::SnapshotSaved(t, base) => self.on_snapshot_saved(t, base),
            Done::SnapshotStaged(t) => self.on_snapshot_staged(t),
            Done::SnapshotAbandoned(t, why) => self.on_snapshot_abandoned(t, why),
            Done::SnapshotRead(t, data) => self.on_snapshot_read(t, data),
            Done::Checked(_, found) => self.out.checked = Some(found),
            Done::Stopped(_) => self.out.stopped = true,
        }
    }

    /// Releases, in order, the `Ready` states whose appends are durable. Returns true if there were any.
    fn release(&mut self) -> bool {
        let mut moved = false;
        while self.waiting.front().is_some_and(|w| w.ticket.is_none_or(|t| t <= self.persisted)) {
            let Some(w) = self.waiting.pop_front() else { break };
            self.node.on_persist_ready(w.number);
            self.durable_term = w.term;
            if let Some((index, term)) = w.install {
                self.installing -= 1;
                self.delivered = (index, term);
                self.node.advance_apply_to(index);
                self.out.apply.push(Apply::InstallSnapshot { index });
            }
            self.send(w.messages);
            moved = true;
        }
        moved
    }

    /// Most lists are empty, and the check for that is cheaper than the call.
    #[inline]
    fn send(&mut self, messages: Vec<pb::Message>) {
        if !messages.is_empty() {
            self.send_all(messages);
        }
    }
    fn send_all(&mut self, messages: Vec<pb::Message>) {
        for m in messages {
            let to = convert::mds(m.to);
            match convert::to_wire(m) {
                Some(w) if w.snapshot.is_some() => self.offer_snapshot(to, w),
                Some(w) => self.out.messages.push((to, w)),
                None => {}
            }
        }
    }

    fn take_ready(&mut self) {
        let mut rd = self.node.ready();
        let number = rd.number();
        let now = rd.take_messages();
        self.send(now);
        for r in rd.take_read_states() {
            if let Some(context) = r.request_ctx.get(8..16).and_then(|b| b.try_into().ok()) {
                self.out.reads.push((u64::from_le_bytes(context), r.index));
            }
        }
        let committed = rd.take_committed_entries();
        let mut append = Append::default();
        let mut install = None;
        if !rd.snapshot().is_empty() {
            let s = rd.snapshot();
            let meta = s.get_metadata();
            let conf = convert::conf(meta.get_conf_state());
            // The library is given a snapshot only after its file has been staged.
            let snapshot = RamSnapshot { index: meta.index, term: meta.term, conf: conf.clone() };
            append.restart = true;
            install = Some((snapshot.index, snapshot.term));
            self.out.group = Some((snapshot.index, Membership::of(&conf)));
            self.configurations = vec![(snapshot.index, conf)];
            self.node.mut_store().restart(snapshot);
            self.installing += 1;
        }
        append.entries = rd.entries().iter().map(convert::to_log).collect();
        self.node.mut_store().append(rd.entries());
        append.hard = rd.hs().map(|h| HardState { term: h.term, vote: h.vote, commit: h.commit });
        let must = rd.must_sync();
        // A heartbeat response depends only on the term. If it waited for earlier entries too, a slow flush, such as
        // one behind the deletion of a large snapshot, would make the leader step down.
        let is_independent =
            |m: &mut pb::Message| m.msg_type == MessageType::MsgHeartbeatResponse && m.term <= self.durable_term;
        let mut messages = rd.take_persisted_messages();
        let independent =
            if messages.is_empty() { Vec::new() } else { messages.extract_if(.., is_independent).collect() };
        self.node.advance_append_async(rd);
        self.send(independent);
        let mut ticket = None;
        if must {
            let next = *ticket.insert(self.next_ticket());
            self.log.append(next, append);
        } else if let Some(hard) = append.hard {
            // A change of only the commit index is safe to lose, so it is written with the next batch and nothing waits
            // for it.
            self.log.update_commit(hard);
        }
        self.waiting.push_back(PendingReady { number, term: self.node.raft.term, ticket, messages, install });
        self.deliver(committed);
    }

    fn deliver(&mut self, entries: Vec<pb::Entry>) {
        let Some(last) = entries.last().map(|e| (e.index, e.term)) else { return };
        for e in entries {
            let change = convert::change_of(&e);
            if let Some(c) = &change {
                // A change that is no longer valid has no effect, and every member reaches the same conclusion.
                if let Ok(conf) = self.node.apply_conf_change(c) {
                    let conf = convert::conf(&conf);
                    let group = Membership::of(&conf);
                    if self.is_leader() && !group.voters.contains(&self.me) && !group.outgoing.contains(&self.me) {
                        // This leader has committed its own removal, which can happen if the leader that proposed it
                        // died. Step down, because the library does not expect a leader that is not a voter.
                        let term = self.node.raft.term;
                        self.node.raft.become_follower(term, 0);
                    }
                    self.out.group = Some((e.index, group));
                    self.configurations.push((e.index, conf));
                }
            }
            let data = if change.is_some() { Bytes::new() } else { e.data };
            self.out.apply.push(Apply::Entry(Entry { index: e.index, term: e.term, data }));
        }
        self.delivered = last;
        self.node.advance_apply_to(last.0);
    }
}
