//! Sends the requests of a flush to the chunk servers, and reports those that do not answer.

use super::{Flush, FlushHandler, Targets, UNTHROTTLED_ITEMS_MAX};
use crate::chunks::Chunk;
use crate::env::BUSY_TICK;
use crate::files::Files;
use host::node::Effects;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, Nanos, NodeId};
use wire::{DataCtl, Msg, ReplicaRequest};

const RESEND_INTERVAL: Nanos = Nanos::from_millis(500);
/// Retry interval while some chunks are not ready.
const NOT_READY_RETRY_INTERVAL: Nanos = Nanos::from_millis(5);
/// Maximum number of chunks in one message.
const REQUESTS_MAX: usize = 512;
/// Interval at which members that flush more slowly than others are reported.
const SLOW_REPORT_INTERVAL: Nanos = Nanos::from_millis(100);

impl FlushHandler<'_> {
    /// Sends or resends the requests for the remaining targets when that is due.
    pub(super) fn request(&mut self, flush: &mut Flush, fx: &mut Effects) {
        let (Some(targets), now) = (&flush.targets, self.now()) else { return };
        if now >= flush.late_at {
            flush.late_at = now + SLOW_REPORT_INTERVAL;
            self.report_slow_members(targets, fx);
        }
        let interval = if flush.incomplete { NOT_READY_RETRY_INTERVAL } else { RESEND_INTERVAL };
        if flush.sent == Nanos::ZERO {
            flush.late_at = now + SLOW_REPORT_INTERVAL;
        } else if now.since(flush.sent) < interval {
            return;
        }
        flush.sent = now;
        flush.rounds += u32::from(!flush.incomplete);
        flush.incomplete = self.send_requests(targets, flush.rounds > 2, fx);
    }
    /// Returns true if some chunks were not ready. With `reports_late`, members that have not flushed are reported.
    fn send_requests(&mut self, targets: &Targets, reports_late: bool, fx: &mut Effects) -> bool {
        let now = self.now();
        let mut by_server: BTreeMap<CsId, Vec<ReplicaRequest>> = BTreeMap::new();
        let (mut unprepared, mut lacks_lease) = (vec![], false);
        for (&chunk, &(ino, _)) in targets {
            let Some(file) = self.file(ino) else { continue };
            if file.lease().current().is_none() {
                lacks_lease = true;
                continue;
            }
            let index = file.unflushed().index_of(chunk).unwrap_or(0);
            let Some(sequencer) = file.chunks().sequencer(index).filter(|s| s.chunk() == chunk) else {
                unprepared.push((ino, index));
                continue;
            };
            for (cs, request) in sequencer.flush_requests(now) {
                by_server.entry(cs).or_default().push(request);
            }
            if reports_late {
                self.files.with_file(ino, |file| file.chunks().report_unflushed(index, fx));
            }
        }
        let is_incomplete = lacks_lease || !unprepared.is_empty();
        for (ino, index) in unprepared {
            self.files.with_file(ino, |file| file.chunks().prepare(index, false, now, fx));
        }
        for (cs, requests) in by_server {
            for part in requests.chunks(REQUESTS_MAX) {
                let id = self.files.env.allocate_id();
                fx.send.push((NodeId::Cs(cs), Msg::Data(DataCtl::Flush { reqs: part.to_vec(), id })));
            }
        }
        self.files.env.wake_within(if is_incomplete { NOT_READY_RETRY_INTERVAL } else { BUSY_TICK });
        is_incomplete
    }
    fn report_slow_members(&mut self, targets: &Targets, fx: &mut Effects) {
        for (&id, &(ino, record)) in targets.iter().take(UNTHROTTLED_ITEMS_MAX) {
            if let Some((index, _)) = chunk_in_place_of(self.files.files, ino, id).filter(|(_, c)| c.id() == id) {
                self.files.with_file(ino, |file| file.chunks().report_slow_flush(index, record, fx));
            }
        }
    }
    /// Handles a broken connection to `cs`: flushes that involve the server are resent in the next turn, and it is
    /// reported to the leader.
    pub fn on_server_reset(&mut self, cs: CsId, fx: &mut Effects) {
        let mut reported = BTreeSet::new();
        for flush in self.flushes.iter_mut() {
            for (&id, &(ino, _)) in flush.targets.iter().flatten() {
                let Some((index, chunk)) = chunk_in_place_of(self.files.files, ino, id) else { continue };
                let is_member = chunk.view().members.iter().any(|member| member.cs == cs);
                if is_member || chunk.view().joiner.is_some_and(|joiner| joiner.cs == cs) {
                    flush.sent = Nanos::ZERO;
                }
                if is_member && chunk.id() == id {
                    reported.insert((id, ino, index));
                }
            }
        }
        for (_, ino, index) in reported {
            self.files.with_file(ino, |file| file.chunks().report_unresponsive(index, &[cs], fx));
        }
    }
}

/// Returns the index at which the chunk `id` was written, and the chunk that is mapped there now.
fn chunk_in_place_of(files: &Files, ino: InodeId, id: ChunkId) -> Option<(u32, &Chunk)> {
    let file = files.get(ino)?;
    let index = file.unflushed().index_of(id)?;
    Some((index, file.chunks().get(index)?))
}
