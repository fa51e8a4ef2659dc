//! Removes the versions of deleted snapshots, one replica at a time.

use crate::replicas::Context;
use crate::work::Work;
use chunk_store::{Removal, StoreError};
use std::collections::BTreeMap;
use types::{ChunkId, NodeId, ReplicaId};
use wire::Refusal;
use wire::versions::VersionMsg;

/// The most trims that wait. Further ones are dropped, and the leader repeats them.
const WAITING_MAX: usize = 1024;

pub(crate) struct TrimRequest {
    pub reply: NodeId,
    pub replica: ReplicaId,
    pub live: Vec<u32>,
    pub highest: u32,
    pub round: u64,
}

/// The replica records the deletion first, so that it never serves a snapshot whose content is gone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Record,
    RemoveRecords,
    RemoveVersions,
    /// A full store has space for the record only now.
    RecordAgain,
    Confirm,
    /// The space for the record is not free yet. The leader repeats a trim that is not confirmed.
    Abandon,
}

struct Trim {
    request: TrimRequest,
    step: Step,
    removal: Option<Removal>,
}

#[derive(Default)]
pub(crate) struct Trims {
    waiting: BTreeMap<ChunkId, Trim>,
    unrecorded: Unrecorded,
}

/// The trims that a full store has not recorded, each as the live ids and the highest id.
#[derive(Default)]
struct Unrecorded(BTreeMap<ChunkId, (Vec<u32>, u32)>);

impl Unrecorded {
    /// Trims may arrive out of order, so a snapshot stays deleted.
    fn add(&mut self, chunk: ChunkId, live: &[u32], highest: u32) {
        let (known, end) = self.0.entry(chunk).or_default();
        known.retain(|id| *id > highest || live.binary_search(id).is_ok());
        known.extend(live.iter().filter(|id| **id > *end && **id <= highest));
        *end = highest.max(*end);
    }

    /// Forgets what the record of this trim covers.
    fn on_recorded(&mut self, chunk: ChunkId, live: &[u32], highest: u32) {
        if self.0.get(&chunk).is_some_and(|(_, end)| *end <= highest)
            && !live.iter().any(|id| self.is_deleted(chunk, *id))
        {
            self.0.remove(&chunk);
        }
    }

    fn is_deleted(&self, chunk: ChunkId, snapshot: u32) -> bool {
        self.0.get(&chunk).is_some_and(|(live, highest)| snapshot <= *highest && live.binary_search(&snapshot).is_err())
    }
}

impl Trims {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether a trim has found the snapshot deleted, although the replica's index does not say so.
    pub fn has_deleted(&self, chunk: ChunkId, snapshot: u32) -> bool {
        self.unrecorded.is_deleted(chunk, snapshot)
    }

    pub fn add(&mut self, chunk: ChunkId, request: TrimRequest) {
        if self.waiting.len() < WAITING_MAX && request.live.is_sorted() && !request.live.contains(&0) {
            self.waiting.entry(chunk).or_insert(Trim { request, step: Step::Record, removal: None });
        }
    }

    pub fn step(&mut self, cx: &mut Context) {
        while let Some(mut first) = self.waiting.first_entry() {
            let chunk = *first.key();
            match first.get_mut().run(cx, chunk, &mut self.unrecorded) {
                Ok(false) => return,
                Ok(true) => {}
                Err(error) => _ = cx.on_store_error(&error),
            }
            first.remove();
        }
    }
}

impl Trim {
    /// Returns true once it has ended.
    fn run(&mut self, cx: &mut Context, chunk: ChunkId, unrecorded: &mut Unrecorded) -> Result<bool, StoreError> {
        let TrimRequest { reply, replica, round, .. } = self.request;
        match cx.check_available().and_then(|()| cx.member(chunk).admit_version_query(replica)) {
            Ok(()) => {}
            // An initial replica is absent until its first write.
            Err(Refusal::NoReplica) => self.step = Step::Confirm,
            // One that is being resynced lacks versions, and cannot tell which are needed.
            Err(_) => return Ok(true),
        }
        while !matches!(self.step, Step::Confirm | Step::Abandon) {
            if !cx.load_versions(chunk)? || !self.take_step(cx, chunk, unrecorded)? {
                return Ok(false);
            }
        }
        let reply = (self.step == Step::Confirm).then_some((reply, VersionMsg::Trimmed { chunk, replica, round }));
        cx.storage.start(Work::ChangeVersions { reply }, |store, ticket, fx| store.flush(ticket, fx)).map(|()| true)
    }

    /// Returns false if the step has to continue in a later turn.
    fn take_step(&mut self, cx: &mut Context, chunk: ChunkId, unrecorded: &mut Unrecorded) -> Result<bool, StoreError> {
        let (live, highest) = (&self.request.live[..], self.request.highest);
        let is_done = match (self.step, cx.store().versions(chunk)) {
            (Step::Record | Step::RecordAgain, _) if !cx.cfg.rules.trims_recorded => true,
            (Step::Record | Step::RecordAgain, _) => match cx.record_trim(chunk, live, highest) {
                Err(StoreError::NoSpace { coming, .. }) => {
                    unrecorded.add(chunk, live, highest);
                    if self.step == Step::RecordAgain && coming > 0 {
                        self.step = Step::Abandon;
                    }
                    true
                }
                Ok(true) if self.step == Step::RecordAgain => {
                    unrecorded.on_recorded(chunk, live, highest);
                    true
                }
                result => result?,
            },
            (Step::RemoveRecords, Some(index)) => {
                let removal = self.removal.get_or_insert_with(|| index.outdated_records(live, highest).collect());
                cx.remove_versions(chunk, removal)?
            }
            (Step::RemoveVersions, Some(index)) => {
                let removal = self.removal.get_or_insert_with(|| index.unneeded(live, highest).collect());
                cx.remove_versions(chunk, removal)?
            }
            _ => false,
        };
        if is_done {
            self.removal = None;
            self.step = match self.step {
                Step::Record => Step::RemoveRecords,
                Step::RemoveRecords => Step::RemoveVersions,
                Step::RemoveVersions => Step::RecordAgain,
                Step::RecordAgain => Step::Confirm,
                last @ (Step::Confirm | Step::Abandon) => last,
            };
        }
        Ok(is_done)
    }
}
