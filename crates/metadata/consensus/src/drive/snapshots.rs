//! Snapshots of a member: writing a local one, and transferring one between members.

use super::Consensus;
use crate::convert;
use crate::effects::{Apply, MessageError, SnapshotError};
use crate::open::encode_meta;
use crate::ram::RamSnapshot;
use crate::receiver::Receiver;
use crate::sender::Read;
use bytes::Bytes;
use raft::eraftpb as pb;
use raft::{ProgressState, SnapshotStatus, StateRole};
use raft_log::{Base, SnapshotInfo, SnapshotPurpose, Ticket};
use std::collections::BTreeMap;
use types::{MdsId, NodeId};
use wire::raft::{RaftMessage, SNAPSHOT_MAX};
use wire::snapshot::{PIECE_MAX, Piece, PieceRequest, SnapshotMsg, SnapshotOffer};

/// The number of election timeouts after which a snapshot that its receiver shows no interest in is offered again.
const SNAPSHOT_TIMEOUT_ELECTIONS: u32 = 4;
/// The maximum size of the entries that are retained before a snapshot, in bytes.
const RETAINED_BYTES_MAX: u64 = 16 << 20;

/// How much of the log is retained before a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retain {
    /// The configured number of entries, from which a member that was briefly offline can catch up.
    Recent,
    /// No entries, so that all older log files can be removed.
    Nothing,
}

impl Consensus {
    /// Starts a snapshot of the state at `index`, whose `len` bytes must follow through [`Self::write_snapshot`]. Once
    /// it is durable, the log is compacted. The result appears in [`crate::Out::snapshot`].
    pub fn begin_snapshot(&mut self, index: u64, len: u64, retain: Retain) -> Result<(), SnapshotError> {
        if self.saving.is_some() || self.receiver.is_some() || self.installing > 0 || self.is_halted() {
            return Err(SnapshotError::Busy);
        }
        if index > self.delivered.0 {
            return Err(SnapshotError::Ahead { applied: self.delivered.0 });
        }
        let ram = self.node.raft.raft_log.store();
        let old = SnapshotError::Old { current: ram.snapshot.index };
        if index <= ram.snapshot.index {
            return Err(old);
        }
        let count = if retain == Retain::Recent { self.keep_entries } else { 0 };
        let first = ram.first_retained(index, count, RETAINED_BYTES_MAX);
        let (Some(term), Some(prev_term)) = (ram.term_of(index), ram.term_of(first - 1)) else { return Err(old) };
        let conf = self.configurations.iter().rev().find(|(from, _)| *from <= index).map(|(_, c)| c.clone());
        let conf = conf.expect("the oldest configuration takes effect at or before the snapshot");
        let info = SnapshotInfo { index, term, meta: encode_meta(&conf, false), len, crc: 0 };
        let ticket = self.next_ticket();
        let purpose = SnapshotPurpose::Compact { first, prev_term };
        self.log.begin_snapshot(ticket, info, purpose).map_err(|_| SnapshotError::Busy)?;
        self.saving = Some((ticket, RamSnapshot { index, term, conf }));
        Ok(())
    }
    /// Returns the number of bytes that [`Self::write_snapshot`] should be given now, at most one piece.
    pub fn snapshot_demand(&self) -> usize {
        let backlog = self.log.snapshot_backlog().filter(|_| self.saving.is_some());
        backlog.filter(|bytes| *bytes < self.piece_bytes as usize).map_or(0, |_| self.piece_bytes as usize)
    }
    /// Appends to the data of the local snapshot. Does nothing if that has been abandoned.
    pub fn write_snapshot(&mut self, data: &[u8]) {
        if self.saving.is_some() {
            self.log.write_snapshot(data);
        }
    }
    /// Returns the snapshot from which the log starts.
    pub fn current_snapshot(&self) -> Option<&SnapshotInfo> {
        self.log.snapshot_at(self.node.raft.raft_log.store().snapshot.index)
    }
    /// Returns the bytes received so far and in total, while a snapshot is being received.
    pub fn receiving(&self) -> Option<(u64, u64)> {
        self.receiver.as_ref().map(|r| (r.received(), r.info.len))
    }
    /// Returns true if a new snapshot would interrupt a transfer, or compact entries that a peer is catching up on.
    pub fn is_snapshot_in_use(&self) -> bool {
        self.sender.has_active_readers()
    }
    /// Records whether a peer can receive a snapshot in pieces, which is assumed until this is called.
    pub fn set_peer_takes_pieces(&mut self, peer: MdsId, takes_pieces: bool) {
        match takes_pieces {
            true => self.sender.whole_only.remove(&peer),
            false => self.sender.whole_only.insert(peer),
        };
    }
    /// Returns true if the log no longer has the entries that a peer lacks. Only the leader knows.
    pub fn needs_snapshot(&self, peer: MdsId) -> bool {
        let first = self.node.raft.raft_log.first_index();
        let progress = self.node.raft.prs().get(convert::id(peer)).filter(|_| self.is_leader());
        progress.is_some_and(|p| p.state == ProgressState::Snapshot || p.next_idx < first)
    }
    /// Returns true if the current snapshot is too large for a peer of the first release.
    pub fn is_snapshot_too_large_for(&self, peer: MdsId) -> bool {
        self.sender.whole_only.contains(&peer) && self.current_snapshot().is_some_and(|s| s.len > SNAPSHOT_MAX as u64)
    }

    /// Handles a message of a snapshot transfer.
    pub fn step_transfer(&mut self, from: MdsId, message: SnapshotMsg) -> Result<(), MessageError> {
        match message {
            _ if self.is_halted() => {}
            SnapshotMsg::Offer(offer) => {
                let m = self.validate(from, offer.message)?;
                if m.msg_type != pb::MessageType::MsgSnapshot {
                    return Err(MessageError { from, what: "the offer contains no snapshot".into() });
                }
                return self.handle_offer(from, m, offer.len, offer.crc);
            }
            SnapshotMsg::Fetch(_) if !self.membership().contains(from) => {}
            SnapshotMsg::Fetch(request) => {
                // A peer that asks for a replaced snapshot must time out, so that it is offered the current one.
                if self.read_piece(NodeId::Mds(from), request) {
                    self.sender.waiting_ticks.remove(&convert::id(from));
                }
            }
            SnapshotMsg::Piece(piece) => {
                if let Some(r) = self.receiver.as_mut().filter(|r| r.from == from && r.info.index == piece.index) {
                    r.accept(piece.offset, piece.payload);
                }
            }
            // If the file is corrupt, the scrub finds that and has it replaced.
            SnapshotMsg::Corrupt { .. } => self.check_log(),
        }
        Ok(())
    }
    /// Sends a piece of a snapshot to `to`. Returns false if the snapshot no longer exists or the request is invalid.
    pub fn read_piece(&mut self, to: NodeId, request: PieceRequest) -> bool {
        let PieceRequest { index, offset, len } = request;
        !self.sender.has_capacity()
            || self.start_read(index, offset, len.min(PIECE_MAX), Read::Piece { to, index, offset })
    }
    fn start_read(&mut self, index: u64, offset: u64, len: u32, read: Read) -> bool {
        let ticket = self.next_ticket();
        let is_started = self.log.read_snapshot(ticket, index, offset, len, &mut self.out.disk);
        if is_started {
            self.sender.start_read(ticket, read);
        }
        is_started
    }
    pub(super) fn on_snapshot_read(&mut self, ticket: Ticket, data: Option<Bytes>) {
        match (self.sender.end_read(ticket), data) {
            (Some(Read::Piece { to, index, offset }), Some(payload)) => {
                self.out.transfers.push((to, SnapshotMsg::Piece(Piece { index, offset, payload })));
            }
            (Some(Read::Whole { to, mut message }), Some(data)) => {
                message.snapshot.iter_mut().for_each(|s| s.data.extend_from_slice(&data));
                self.collect_whole(to, message);
            }
            (_, None) => self.check_log(),
            (None, _) => {}
        }
    }
    /// Sends a snapshot that the Raft library has requested for a peer.
    pub(super) fn offer_snapshot(&mut self, to: MdsId, message: RaftMessage) {
        let info = message.snapshot.as_ref().and_then(|s| self.log.snapshot_at(s.index));
        let Some(&SnapshotInfo { len, crc, .. }) = info else { return };
        if !self.sender.whole_only.contains(&to) {
            let offer = Box::new(SnapshotOffer { message, len, crc });
            self.out.transfers.push((NodeId::Mds(to), SnapshotMsg::Offer(offer)));
        } else if len <= SNAPSHOT_MAX as u64 && !self.sender.is_collecting_for(to) {
            self.collect_whole(to, Box::new(message));
        }
    }
    /// Reads the next piece into `message`, or sends it if it is complete.
    fn collect_whole(&mut self, to: MdsId, message: Box<RaftMessage>) {
        let Some((s, info)) = message.snapshot.as_ref().and_then(|s| Some((s, self.log.snapshot_at(s.index)?))) else {
            return;
        };
        let (index, collected) = (s.index, s.data.len() as u64);
        self.sender.waiting_ticks.remove(&convert::id(to));
        if collected < info.len {
            self.start_read(index, collected, self.piece_bytes, Read::Whole { to, message });
        } else if checksum::crc32c(&s.data) == info.crc {
            self.out.messages.push((to, *message));
        } else {
            self.check_log();
        }
    }

    /// Handles a snapshot that a leader of the first release has sent as a whole.
    pub(super) fn handle_whole_snapshot(&mut self, from: MdsId, mut m: pb::Message) -> Result<(), MessageError> {
        let data = std::mem::take(&mut m.mut_snapshot().data);
        let (index, len, crc) = (m.get_snapshot().get_metadata().index, data.len() as u64, checksum::crc32c(&data));
        self.handle_offer(from, m, len, crc)?;
        if let Some(r) = self.receiver.as_mut().filter(|r| (r.info.index, r.info.len, r.info.crc) == (index, len, crc))
        {
            r.accept_all(data);
        }
        Ok(())
    }
    fn handle_offer(&mut self, from: MdsId, m: pb::Message, len: u64, crc: u32) -> Result<(), MessageError> {
        let meta = m.get_snapshot().get_metadata();
        let (index, term, raft) = (meta.index, meta.term, &self.node.raft);
        if m.term < raft.term || index < raft.raft_log.committed || raft.raft_log.match_term(index, term) {
            // The library only replies, and does not need the data.
            return self.step_library(from, m);
        }
        let info =
            SnapshotInfo { index, term, meta: encode_meta(&convert::conf(meta.get_conf_state()), false), len, crc };
        if let Some(r) = self.receiver.as_mut().filter(|r| r.info == info) {
            r.resume(from, m);
            return Ok(());
        }
        // A reordered offer must not replace the transfer of a newer snapshot from the same leader.
        let is_outdated = self.receiver.as_ref().is_some_and(|r| (m.term, index) < (r.message.term, r.info.index));
        if self.installing > 0 || is_outdated {
            return Ok(());
        }
        self.abandon_transfer();
        // A local snapshot whose file is complete can no longer be discarded, and does no harm.
        if self.log.snapshot_backlog().is_some() && self.saving.take().is_some() {
            self.log.discard_snapshot();
            self.out.snapshot = Some(Err(SnapshotError::Superseded));
        }
        let ticket = self.next_ticket();
        let begun = self.log.begin_snapshot(ticket, info.clone(), SnapshotPurpose::Install);
        begun.map_err(|e| MessageError { from, what: e.to_string() })?;
        self.receiver = Some(Receiver::new(from, m, info, ticket, self.piece_bytes));
        self.out.apply.push(Apply::BeginSnapshot);
        Ok(())
    }
    fn abandon_transfer(&mut self) {
        if self.receiver.take().is_some() {
            self.log.discard_snapshot();
            self.out.apply.push(Apply::AbandonSnapshot);
        }
    }
    /// Passes on the pieces that have arrived, and requests more.
    pub(super) fn step_receiver(&mut self) {
        let Some(r) = self.receiver.as_mut().filter(|_| !self.stopping) else { return };
        while let Some(piece) = r.next_piece() {
            self.log.write_snapshot(&piece);
            self.out.apply.push(Apply::SnapshotPiece(piece));
        }
        let (to, backlog) = (NodeId::Mds(r.from), self.log.snapshot_backlog().unwrap_or(0));
        self.out.transfers.extend(std::iter::from_fn(|| r.next_request(backlog)).map(|p| (to, SnapshotMsg::Fetch(p))));
        if r.is_corrupt() {
            self.out.transfers.push((to, SnapshotMsg::Corrupt { index: r.info.index }));
            self.abandon_transfer();
        }
    }
    /// Hands a received snapshot to the Raft library, now that it is durable.
    pub(super) fn on_snapshot_staged(&mut self, ticket: Ticket) {
        let Some(r) = self.receiver.as_ref().filter(|r| r.ticket == ticket && !self.stopping) else { return };
        // An error means that the library has ignored the message.
        let _ = self.step_library(r.from, r.message.clone());
        match self.node.snap() {
            Some(_) => self.receiver = None,
            None => self.abandon_transfer(),
        }
    }
    pub(super) fn on_snapshot_saved(&mut self, ticket: Ticket, base: Base) {
        let Some((_, snapshot)) = self.saving.take_if(|(t, _)| *t == ticket) else { return };
        let (index, ram) = (snapshot.index, self.node.mut_store());
        // A newer snapshot from a peer may have replaced the log in memory during the write.
        if index > ram.snapshot.index {
            ram.compact(snapshot, base.first, base.prev_term);
            let at = self.configurations.iter().rposition(|(from, _)| *from <= index).unwrap_or(0);
            self.configurations.drain(..at);
        }
        self.out.snapshot = Some(Ok(index));
    }
    pub(super) fn on_snapshot_abandoned(&mut self, ticket: Ticket, why: String) {
        if self.saving.take_if(|(t, _)| *t == ticket).is_some() {
            self.out.snapshot = Some(Err(SnapshotError::Failed(why)));
        } else if self.receiver.as_ref().is_some_and(|r| r.ticket == ticket) {
            self.abandon_transfer();
        }
    }

    /// Runs the timers of transfers. A snapshot whose receiver is silent is reported as failed, so that the library
    /// offers it again.
    pub(super) fn tick_transfers(&mut self) {
        let committed = self.node.raft.raft_log.committed;
        if self.receiver.as_mut().is_some_and(|r| !r.tick() || r.info.index <= committed) {
            self.abandon_transfer();
        }
        let (mut lagging, mut waiting) = (BTreeMap::new(), BTreeMap::new());
        let raft = &self.node.raft;
        for (id, p) in raft.prs().iter().filter(|(id, _)| raft.state == StateRole::Leader && **id != raft.id) {
            if p.state == ProgressState::Snapshot {
                waiting.insert(*id, self.sender.waiting_ticks.get(id).map_or(1, |ticks| ticks + 1));
            }
            if p.state == ProgressState::Snapshot || p.matched + self.keep_entries < committed {
                lagging.insert(convert::mds(*id), p.matched);
            }
        }
        for (id, _) in waiting.extract_if(.., |_, ticks| *ticks >= SNAPSHOT_TIMEOUT_ELECTIONS * self.election) {
            self.node.report_snapshot(id, SnapshotStatus::Failure);
        }
        self.sender.waiting_ticks = waiting;
        self.sender.tick(&lagging);
    }
}
