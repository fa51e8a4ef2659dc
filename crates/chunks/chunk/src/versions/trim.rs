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
}

struct Trim {
    request: TrimRequest,
    step: Step,
    removal: Option<Removal>,
}

#[derive(Default)]
pub(crate) struct Trims(BTreeMap<ChunkId, Trim>);

impl Trims {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, chunk: ChunkId, request: TrimRequest) {
        if self.0.len() < WAITING_MAX && request.live.is_sorted() && !request.live.contains(&0) {
            self.0.entry(chunk).or_insert(Trim { request, step: Step::Record, removal: None });
        }
    }

    pub fn step(&mut self, cx: &mut Context) {
        while let Some(mut first) = self.0.first_entry() {
            let chunk = *first.key();
            match first.get_mut().run(cx, chunk) {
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
    fn run(&mut self, cx: &mut Context, chunk: ChunkId) -> Result<bool, StoreError> {
        let TrimRequest { reply, replica, round, .. } = self.request;
        match cx.check_available().and_then(|()| cx.member(chunk).admit_version_query(replica)) {
            Ok(()) => {}
            // An initial replica is absent until its first write.
            Err(Refusal::NoReplica) => self.step = Step::Confirm,
            // One that is being resynced lacks versions, and cannot tell which are needed.
            Err(_) => return Ok(true),
        }
        while self.step != Step::Confirm {
            if !cx.load_versions(chunk)? || !self.take_step(cx, chunk)? {
                return Ok(false);
            }
        }
        let reply = Some((reply, VersionMsg::Trimmed { chunk, replica, round }));
        cx.storage.start(Work::ChangeVersions { reply }, |store, ticket, fx| store.flush(ticket, fx)).map(|()| true)
    }

    /// Returns false if the step has to continue in a later turn.
    fn take_step(&mut self, cx: &mut Context, chunk: ChunkId) -> Result<bool, StoreError> {
        let (live, highest) = (&self.request.live[..], self.request.highest);
        let is_done = match (self.step, cx.store().versions(chunk)) {
            (Step::Record | Step::RecordAgain, _) if !cx.cfg.rules.trims_recorded => true,
            (Step::Record | Step::RecordAgain, _) => match cx.record_trim(chunk, live, highest) {
                Err(StoreError::NoSpace { .. }) => true,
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
                Step::RecordAgain | Step::Confirm => Step::Confirm,
            };
        }
        Ok(is_done)
    }
}
