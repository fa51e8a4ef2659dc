//! What a client has received from one chunk server, and the load that it has yet to report to that server.

use crate::links::negotiation::random;
use host::direct::SharedWords;
use host::direct_reader::SharedFile;
use host::disk::FileId;
use host::sealed_memory;
use shm_ring::Mailbox;
use std::collections::BTreeMap;
use std::io;
use types::{Nanos, NodeId};
use wire::load::ReadTotals;
use wire::paths::DirectMsg;

/// A command that reads less than this would not recover the cost of the set-up.
const REQUESTS_BEFORE_MAP: u32 = 64;
/// A store has one data file per TiB. One of format 1 has thousands, which would use up a client's descriptors.
const FILES_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct Import {
    requests: u32,
    /// The only request for a descriptor that is in flight.
    opening: Option<(Mailbox, Option<FileId>)>,
    /// After a failure, there is no request until then.
    retry_at: Nanos,
    files: BTreeMap<FileId, SharedFile>,
    pub(super) has_map: bool,
    pub(super) load: UnreportedLoad,
}

impl Import {
    /// Counts a read that goes to the server. Returns the request for the map when that is due.
    pub(super) fn on_request(&mut self, now: Nanos) -> Option<DirectMsg> {
        self.requests = (self.requests + 1) % REQUESTS_BEFORE_MAP;
        if self.requests == 0 && !self.has_map { self.open(None, now) } else { None }
    }

    /// Returns the request for a file or the map, unless none can be made now. A later read then tries again.
    pub(super) fn open(&mut self, file: Option<FileId>, now: Nanos) -> Option<DirectMsg> {
        if self.opening.is_some() || now < self.retry_at || self.files.len() >= FILES_MAX {
            return None;
        }
        let name = random().ok()?;
        self.opening = Some((Mailbox::bind(name).ok()?, file));
        Some(DirectMsg::Open { mailbox: name, file: file.map(|file| file.0) })
    }

    /// Receives the requested descriptor. Returns the map if it was that.
    pub(super) fn on_opened(&mut self, server: NodeId, secret: u128) -> io::Result<Option<SharedWords>> {
        let (mailbox, file) =
            self.opening.take().ok_or_else(|| io::Error::other("received a reply without a request"))?;
        let [fd] = mailbox.receive_descriptors(secret)?;
        if let Some(file) = file {
            self.files.insert(file, SharedFile::new(format!("file {} of {server}", file.0), fd));
            return Ok(None);
        }
        let map = sealed_memory::open(&fd)?;
        self.has_map = true;
        Ok(Some(map))
    }

    pub(super) fn on_failure(&mut self, retry_at: Nanos) {
        (self.opening, self.retry_at) = (None, retry_at);
    }

    pub(super) fn file(&self, file: FileId) -> Option<&SharedFile> {
        self.files.get(&file)
    }
}

#[derive(Default)]
pub(super) struct UnreportedLoad {
    totals: ReadTotals,
    /// The busy time has been counted up to here.
    busy_until: Nanos,
}

impl UnreportedLoad {
    /// Returns true for the first read since the last report.
    pub(super) fn record(&mut self, started: Nanos, now: Nanos, bytes: u32) -> bool {
        let micros_since = |start: Nanos| u32::try_from(now.since(start).0 / 1000).unwrap_or(u32::MAX);
        let (totals, took) = (&mut self.totals, micros_since(started));
        totals.reads += 1;
        totals.bytes = totals.bytes.saturating_add(bytes);
        totals.waited = totals.waited.saturating_add(took);
        totals.slowest = totals.slowest.max(took);
        totals.busy = totals.busy.saturating_add(micros_since(started.max(self.busy_until)));
        self.busy_until = now;
        totals.reads == 1
    }

    pub(super) fn take(&mut self) -> ReadTotals {
        std::mem::take(&mut self.totals)
    }
}
