//! The chunk store with its pending operations. It turns the store's errors into refusals, and accounts for its space.

mod disk_report;
mod reserve;
mod space;
mod trash;
mod upkeep;

pub(crate) use reserve::ReserveUse;

use crate::work::{AfterServerState, Work};
use chunk_store::{ChunkStore, Done, StoreError, Ticket};
use disk_report::DiskReporter;
use host::disk::{DiskDone, DiskOp, Tag};
use replica::state::ServerState;
use reserve::ReserveSize;
use std::collections::BTreeMap;
use trash::Trash;
use types::{ChunkId, Nanos};
use upkeep::UpkeepTimers;
use wire::Refusal;

pub(crate) struct Storage {
    store: ChunkStore,
    effects: chunk_store::Effects,
    last_ticket: u64,
    pending: BTreeMap<Ticket, Work>,
    trash: Trash,
    upkeep: UpkeepTimers,
    reserve: ReserveSize,
    /// Bytes by which the store may still grow. `None` if not measured.
    disk_free: Option<u64>,
    /// The store's capacity at that measurement.
    blocks_when_measured: u64,
    disk_reporter: DiskReporter,
    /// The oldest in-flight disk request at the last [`Self::sample_stall`], and when it was first seen.
    oldest_request: Option<(Tag, Nanos)>,
    /// The error for the next heartbeat.
    last_error: String,
    has_logged_growth_error: bool,
    failure: Option<String>,
}

impl Storage {
    pub fn new(store: ChunkStore, disk_free: Option<u64>) -> Storage {
        let mut storage = Storage {
            blocks_when_measured: store.usage().capacity_blocks,
            trash: Trash::from_store(&store),
            store,
            effects: chunk_store::Effects::default(),
            last_ticket: 0,
            pending: BTreeMap::new(),
            upkeep: UpkeepTimers::default(),
            reserve: ReserveSize::default(),
            disk_free,
            disk_reporter: DiskReporter::default(),
            oldest_request: None,
            last_error: String::new(),
            has_logged_growth_error: false,
            failure: None,
        };
        storage.on_disk_measured();
        storage
    }
    pub fn store(&self) -> &ChunkStore {
        &self.store
    }
    /// The store, for calls that start no disk operation.
    pub fn store_mut(&mut self) -> &mut ChunkStore {
        &mut self.store
    }

    /// Starts a store operation whose completion is routed by `work`.
    pub fn start(
        &mut self,
        work: Work,
        operation: impl FnOnce(&mut ChunkStore, Ticket, &mut chunk_store::Effects) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let (ticket, ()) = self.submit(operation)?;
        self.track(ticket, work);
        Ok(())
    }
    /// Starts a store operation. Its completion is ignored, unless the ticket is passed to [`Self::track`].
    pub fn submit<T>(
        &mut self,
        operation: impl FnOnce(&mut ChunkStore, Ticket, &mut chunk_store::Effects) -> Result<T, StoreError>,
    ) -> Result<(Ticket, T), StoreError> {
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        Ok((ticket, operation(&mut self.store, ticket, &mut self.effects)?))
    }
    pub fn track(&mut self, ticket: Ticket, work: Work) {
        self.pending.insert(ticket, work);
    }
    /// Writes the server state durably.
    pub fn set_server(&mut self, state: ServerState, then: AfterServerState) -> Result<(), StoreError> {
        self.start(Work::ServerState(then), |store, ticket, fx| store.set_server(ticket, state, true, fx))
    }
    pub fn is_storing_server_state(&self) -> bool {
        self.pending.values().any(|work| matches!(work, Work::ServerState(_)))
    }
    pub fn is_deleting(&self, chunk: ChunkId) -> bool {
        self.pending.values().any(|work| matches!(work, Work::Delete { chunk: c, .. } if *c == chunk))
    }
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub fn on_disk_completion(&mut self, tag: Tag, completion: DiskDone) {
        self.store.complete(tag, completion, &mut self.effects);
        self.has_logged_growth_error &= self.store.growth_error().is_some();
    }
    /// Ends an event loop turn. The journal batch is written, unless `hold_batch` is set.
    pub fn end_turn(&mut self, hold_batch: bool) {
        self.store.hold_batches(hold_batch);
        self.resize_reserve();
        self.store.idle(&mut self.effects);
    }
    /// Returns the operations that have completed, if there are any. Each is then passed to [`Self::finish`].
    pub fn take_completions(&mut self) -> Option<Vec<(Ticket, Done)>> {
        (!self.effects.done.is_empty()).then(|| std::mem::take(&mut self.effects.done))
    }
    pub fn finish(&mut self, ticket: Ticket) -> Option<Work> {
        self.pending.remove(&ticket)
    }
    /// Returns the units that the store could not read, as (chunk, unit).
    pub fn take_suspect_units(&mut self) -> Vec<(ChunkId, u32)> {
        std::mem::take(&mut self.effects.suspect_units)
    }
    pub fn move_disk_operations(&mut self, out: &mut Vec<(Tag, DiskOp)>) {
        out.append(&mut self.effects.ops);
    }

    /// Notes which disk request is the oldest. Call it periodically.
    pub fn sample_stall(&mut self, now: Nanos) {
        let seen = self.oldest_request;
        self.oldest_request =
            self.store.oldest_in_flight().map(|tag| seen.filter(|s| s.0 == tag).unwrap_or((tag, now)));
    }
    /// A lower bound on how long the oldest disk request has been in flight.
    pub fn stalled_for(&self, now: Nanos) -> Nanos {
        self.oldest_request.map_or(Nanos::ZERO, |(_, since)| now.since(since))
    }

    /// Marks the store as failed. It is not used again.
    pub fn fail(&mut self, reason: &str) {
        if self.failure.is_none() {
            self.failure = Some(reason.to_owned());
            self.last_error = format!("{}: {reason}", wire::status::DISK_FAILED);
        }
    }
    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }
    /// Returns why the store has failed, which includes a failure that no request has run into yet.
    pub fn check_failure(&mut self) -> Option<String> {
        if let Some(reason) = self.store.failure().map(str::to_owned) {
            self.fail(&reason);
        }
        self.failure.clone()
    }
    pub fn set_last_error(&mut self, error: String) {
        self.last_error = error;
    }
    /// Returns the error to report. A disk failure is returned every time, and any other error once.
    pub fn take_last_error(&mut self) -> String {
        if self.has_failed() { self.last_error.clone() } else { std::mem::take(&mut self.last_error) }
    }
    /// Handles an error from the store and returns the refusal to send, if any. A temporary lack of space gets no
    /// reply, so that the sender retries.
    pub fn on_error(&mut self, error: &StoreError, log: &mut Vec<String>) -> Option<Refusal> {
        match error {
            StoreError::Busy => None,
            StoreError::NoSpace { coming, .. } if *coming > 0 => None,
            StoreError::NoSpace { .. } if self.trash.bytes() > 0 => {
                self.trash.request_space();
                None
            }
            StoreError::NoSpace { .. } => {
                let cause = self.store.growth_error();
                self.last_error =
                    cause.map_or_else(|| error.to_string(), |cause| format!("the store cannot grow: {cause}"));
                if cause.is_some() && !std::mem::replace(&mut self.has_logged_growth_error, true) {
                    log.push(format!("rejecting writes: {}", self.last_error));
                }
                self.disk_reporter.refused = true;
                Some(Refusal::NoSpace)
            }
            StoreError::NoReplica(_) => Some(Refusal::NoReplica),
            StoreError::Corrupt { .. } => {
                self.last_error = error.to_string();
                log.push(error.to_string());
                Some(Refusal::BadCrc)
            }
            // An unreadable block is treated like a corrupt one. The rest of the replica is still served.
            StoreError::ReadFailed { .. } => {
                log.push(error.to_string());
                Some(Refusal::BadCrc)
            }
            StoreError::Stopped => Some(Refusal::Starting),
            StoreError::Failed(reason) => {
                self.fail(reason);
                Some(Refusal::Failed)
            }
            _ => {
                log.push(error.to_string());
                Some(Refusal::Failed)
            }
        }
    }
}
