//! Submits operations to the clients, enters their results into the model, and lets time pass.

use super::caller::{Caller, Reply};
use super::model::{InTree, Stage, Unchanged};
use super::{Run, Setting, cells};
use crate::actor::{AppOp, AppResult, SlotId};
use crate::block::Seen;
use crate::history::Record;
use crate::world::MS;
use client::{ClientAnswer, ClientError, ClientOp, SnapshotOp};
use std::ops::Range;
use wire::names::MetaError;

const POLL_INTERVAL: u64 = 20 * MS;

/// What an operation reads or changes.
#[derive(Clone, Debug)]
pub enum Request {
    /// A read, change, flush or close, in cells.
    File(AppOp),
    Extents(u32),
    SnapshotData(usize, Range<u32>),
    SnapshotExtents(usize),
    /// Between an older and a newer snapshot.
    Changes([usize; 2]),
    /// The model ignores it.
    Other(ClientOp),
}

pub struct Pending {
    pub slot: SlotId,
    generation: u32,
    start: u64,
    pub request: Request,
    /// Its place in the history.
    record: Option<usize>,
}

impl<W: Setting> Run<W> {
    /// Returns the ticket, or `None` if the client is not running.
    pub(super) fn submit(&mut self, slot: SlotId, request: Request) -> Option<u64> {
        let (op, ticket) = (self.translate(&request), self.last_ticket + 1);
        self.world.node::<Caller>(slot)?.calls.push((ticket, op));
        self.world.wake(slot);
        self.world.note(|| format!("CALL #{ticket} of slot {}: {request:?}", slot.0).chars().take(300).collect());
        let (generation, start, records) =
            (self.world.slot(slot).generation, self.start_time(), &mut self.model.history.records);
        let record = if let Request::File(op) = &request {
            records.push(Record { slot, generation, op: op.clone(), start, end: None });
            Some(records.len() - 1)
        } else {
            None
        };
        self.pending.insert(ticket, Pending { slot, generation, start, request, record });
        self.last_ticket = ticket;
        Some(ticket)
    }

    /// An operation that is submitted now starts after those that have just ended.
    pub(super) fn start_time(&self) -> u64 {
        self.world.now() + 1
    }

    fn translate(&self, request: &Request) -> ClientOp {
        let (id, length) = (|snapshot: usize| self.model.snapshots[snapshot].id, cells::bytes(cells::END));
        let in_tree = match *request {
            Request::SnapshotData(snapshot, _) | Request::SnapshotExtents(snapshot) => {
                self.model.snapshots[snapshot].tree
            }
            _ => None,
        };
        match (request, in_tree) {
            (Request::SnapshotData(_, Range { start, end }), Some(InTree { ino, .. })) => {
                return ClientOp::Read { ino, offset: cells::bytes(*start), length: (end - start) * cells::CELL };
            }
            (_, Some(InTree { ino, .. })) => return ClientOp::Extents { ino, offset: 0, length },
            (_, None) => {}
        }
        match *request {
            Request::File(ref op) => self.translate_file_op(op),
            Request::Extents(file) => ClientOp::Extents { ino: self.ino(file), offset: 0, length },
            Request::SnapshotData(snapshot, Range { start, end }) => ClientOp::Snapshot(SnapshotOp::Read {
                snapshot: id(snapshot),
                offset: cells::bytes(start),
                length: (end - start) * cells::CELL,
            }),
            Request::SnapshotExtents(snapshot) => {
                ClientOp::Snapshot(SnapshotOp::Extents { snapshot: id(snapshot), offset: 0, length })
            }
            Request::Changes([older, newer]) => {
                ClientOp::Snapshot(SnapshotOp::Changes { snapshot: id(newer), since: id(older).id, offset: 0, length })
            }
            Request::Other(ref op) => op.clone(),
        }
    }

    fn translate_file_op(&self, op: &AppOp) -> ClientOp {
        let ino = self.ino(op.file().expect("the operation is on a file"));
        match *op {
            AppOp::Write { block, ref values, buffered, .. } => {
                ClientOp::Write { ino, offset: cells::bytes(block), data: cells::fill(block, values), buffered }
            }
            AppOp::CompareWrite { block, ref expected, ref values, .. } => {
                let (expected, data) = (cells::fill(block, expected), cells::fill(block, values));
                ClientOp::CompareWrite { ino, offset: cells::bytes(block), expected, data }
            }
            AppOp::Zero { block, count, discard, .. } => {
                let (offset, length) = (cells::bytes(block), cells::bytes(count));
                ClientOp::Zero { ino, offset, length, discard, keep_size: count % 3 > 0 }
            }
            AppOp::Truncate { blocks, .. } => ClientOp::Truncate { ino, size: cells::bytes(blocks) },
            AppOp::Read { block, count, .. } => {
                ClientOp::Read { ino, offset: cells::bytes(block), length: count * cells::CELL }
            }
            AppOp::Flush { .. } => ClientOp::Flush { ino: Some(ino) },
            _ => ClientOp::Close { ino },
        }
    }

    /// Runs until `is_done`, or for `time`. Returns whether it is done. The test is made after each reply, and periodically.
    pub(crate) fn run_until(&mut self, time: u64, mut is_done: impl FnMut(&mut Self) -> bool) -> Result<bool, String> {
        let end = self.world.now() + time;
        while !is_done(self) {
            if self.world.now() >= end {
                return Ok(false);
            }
            self.advance(end.min(self.world.now() + POLL_INTERVAL))?;
        }
        Ok(true)
    }

    pub(crate) fn run_for(&mut self, time: u64) -> Result<(), String> {
        self.run_until(time, |_| false).map(drop)
    }

    /// Runs up to a time, or until a client replies.
    fn advance(&mut self, end: u64) -> Result<(), String> {
        while self.replies.borrow().is_empty() {
            if self.world.next_event().is_none_or(|next| next > end) {
                self.world.run_until(end);
                break;
            } else if let Some(alarm) = self.world.process_event(&mut self.cluster)? {
                self.on_alarm(alarm);
            }
        }
        self.revocations.take().into_iter().for_each(|ino| self.model.note_revocation(ino));
        for (ticket, reply) in self.replies.take() {
            let Some(pending) = self.pending.remove(&ticket) else { continue };
            self.world.note(|| format!("REPLY #{ticket}: {}", describe(&reply)));
            self.on_reply(&pending, &reply).map_err(|why| format!("#{ticket} {:?}: {why}", pending.request))?;
            if ticket == self.awaited {
                self.last_reply = Some(reply);
            }
        }
        let world = &self.world;
        self.pending.retain(|_, call| world.is_up(call.slot) && world.slot(call.slot).generation == call.generation);
        self.world.violations().first().map_or(Ok(()), |violation| Err(violation.clone()))
    }

    /// Waits for an operation. Returns `None` if its client has died, or the operator's patience has ended.
    pub(crate) fn call(&mut self, slot: SlotId, request: Request) -> Result<Option<Reply>, String> {
        match self.submit(slot, request) {
            Some(ticket) => self.wait(ticket),
            None => Ok(None),
        }
    }

    pub(super) fn wait(&mut self, ticket: u64) -> Result<Option<Reply>, String> {
        (self.awaited, self.last_reply) = (ticket, None);
        self.run_until(self.patience, |run| !run.pending.contains_key(&ticket))?;
        Ok(self.last_reply.take())
    }

    fn on_reply(&mut self, call: &Pending, reply: &Reply) -> Result<(), String> {
        let model = &mut self.model;
        let is_removed = |file: u32| model.files[file as usize].stage == Stage::Removed;
        let may_be_gone = match call.request {
            Request::File(ref op) => op.file().is_some_and(is_removed),
            Request::Extents(file) => is_removed(file),
            Request::SnapshotData(snapshot, _) | Request::SnapshotExtents(snapshot) => model.may_be_deleted(snapshot),
            Request::Changes(snapshots) => snapshots.iter().any(|snapshot| model.may_be_deleted(*snapshot)),
            Request::Other(_) => true,
        };
        match (&call.request, reply) {
            (Request::File(_) | Request::Extents(_) | Request::Other(_), _) | (_, Err(_)) if may_be_gone => {}
            (Request::File(op), _) => return self.on_file_reply(call, op, reply),
            (Request::Extents(file), Ok(ClientAnswer::Extents(extents))) => {
                for block in cells::holes(extents) {
                    let (op, zeros) = (AppOp::Read { file: *file, block, count: 1 }, vec![Seen::Value(0)]);
                    let (&Pending { slot, generation, start, .. }, now) = (call, self.world.now());
                    model.history.records.push(Record {
                        slot,
                        generation,
                        op,
                        start,
                        end: Some((now, AppResult::Blocks(zeros))),
                    });
                }
            }
            (Request::Extents(_), Err(error)) if !is_loss(*error) => {}
            (Request::SnapshotData(snapshot, range), Ok(ClientAnswer::Data(data))) => {
                let end = model.snapshots[*snapshot].size.min(cells::bytes(range.end));
                if data.len() as u64 != end.saturating_sub(cells::bytes(range.start)) {
                    return Err(format!("returned {} bytes", data.len()));
                }
                let mut seen = range.clone().zip(cells::decode(data, range.clone()));
                seen.try_for_each(|(cell, seen)| model.observe(*snapshot, cell, seen))?;
            }
            (Request::SnapshotExtents(snapshot), Ok(ClientAnswer::Extents(extents))) => {
                cells::holes(extents).try_for_each(|cell| model.observe(*snapshot, cell, Seen::Value(0)))?;
            }
            (Request::Changes(snapshots), Ok(ClientAnswer::Extents(extents))) => {
                model.unchanged.push(Unchanged { snapshots: *snapshots, cells: cells::holes(extents).collect() });
            }
            _ => return Err(describe(reply)),
        }
        Ok(())
    }

    fn on_file_reply(&mut self, call: &Pending, op: &AppOp, reply: &Reply) -> Result<(), String> {
        let result = match (op, reply) {
            (_, Err(error)) if !self.is_justified(*error) => return Err(error.to_string()),
            (_, Err(error)) => AppResult::Failed(error.to_string()),
            (&AppOp::Read { file, block, count }, Ok(ClientAnswer::Data(data))) => {
                let seen = cells::decode(data, block..block + count);
                for (cell, seen) in (block..).zip(&seen) {
                    let (Seen::Value(value) | Seen::Torn(value, _)) = *seen;
                    self.model.latest.insert((file, cell), value);
                }
                AppResult::Blocks(seen)
            }
            (_, Ok(ClientAnswer::Differs(at))) => AppResult::Differs(*at),
            (AppOp::Write { file, block, values, .. } | AppOp::CompareWrite { file, block, values, .. }, Ok(_)) => {
                self.model.latest.extend((*block..).map(|cell| (*file, cell)).zip(values.iter().copied()));
                AppResult::Done
            }
            (_, Ok(_)) => AppResult::Done,
        };
        if let Some(record) = call.record {
            self.model.history.records[record].end = Some((self.world.now(), result));
        }
        Ok(())
    }

    /// Whether the faults of the run can explain an error of a read, a write or a flush.
    fn is_justified(&self, error: ClientError) -> bool {
        match error {
            ClientError::WritesLost => !self.model.history.losses.is_empty(),
            ClientError::Meta(MetaError::NoSpace) => true,
            _ => self.has_faults && !is_loss(error),
        }
    }
}

/// No fault that a run injects justifies these errors.
fn is_loss(error: ClientError) -> bool {
    matches!(error, ClientError::DataLost | ClientError::SnapshotDeleted)
}

fn describe(reply: &Reply) -> String {
    match reply {
        Ok(ClientAnswer::Data(data)) => {
            let values = data.chunks(cells::CELL as usize).filter_map(|cell| cell.first_chunk().copied());
            format!("{:?}", Vec::from_iter(values.map(u64::from_le_bytes)))
        }
        other => format!("{other:?}"),
    }
}
