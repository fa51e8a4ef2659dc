//! Serves the versions of blocks to readers of snapshots and to other servers, and removes those that no snapshot needs.

mod prune;
mod runs;
mod settle;
mod trim;

pub(crate) use prune::PruneRequest;
pub(crate) use trim::TrimRequest;

use crate::read_load::ReadLoad;
use crate::replicas::Context;
use crate::work::Work;
use chunk_store::{Done, Version};
use prune::Prunes;
use settle::Settles;
use std::collections::VecDeque;
use trim::Trims;
use types::{BLOCK, ChunkId, NodeId, ReplicaId};
use wire::Refusal;
use wire::file_snapshots::SnapshotId;
use wire::versions::{LIST_MAX, Query, READ_MAX, TRIMMED_BLOCK, VersionData, VersionMsg};

/// The most queries that wait for an index, or after that for their turn to read. Further ones are dropped, like lost ones.
const WAITING_MAX: usize = 1024;

pub(crate) struct Request {
    pub from: NodeId,
    pub chunk: ChunkId,
    pub replica: ReplicaId,
    pub id: u64,
    pub query: Query,
}

#[derive(Default)]
pub(crate) struct Versions {
    waiting: VecDeque<Request>,
    pub trims: Trims,
    pub prunes: Prunes,
    pub settles: Settles,
}

impl Versions {
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.trims.is_empty() && self.prunes.is_empty() && self.settles.is_empty()
    }

    pub fn on_query(&mut self, cx: &mut Context, load: &mut ReadLoad, request: Request) {
        let is_same =
            |other: &Request| (other.from, other.chunk, other.id) == (request.from, request.chunk, request.id);
        if !self.waiting.iter().any(is_same) {
            self.serve(cx, load, request);
        }
    }

    fn serve(&mut self, cx: &mut Context, load: &mut ReadLoad, request: Request) {
        match answer(cx, load, &self.trims, &request) {
            Ok(false) if self.waiting.len() < WAITING_MAX => self.waiting.push_back(request),
            Ok(_) => {}
            Err(refusal) => refuse(cx, request.from, request.chunk, request.id, refusal),
        }
    }

    pub fn step(&mut self, cx: &mut Context, load: &mut ReadLoad) {
        for request in std::mem::take(&mut self.waiting) {
            self.serve(cx, load, request);
        }
        self.settles.step(cx);
        self.trims.step(cx);
        self.prunes.step(cx);
    }
}

/// Returns false if the request has to be repeated in a later turn.
fn answer(cx: &mut Context, load: &mut ReadLoad, trims: &Trims, request: &Request) -> Result<bool, Refusal> {
    let &Request { from, chunk, replica, id, ref query } = request;
    cx.check_available()?;
    cx.member(chunk).admit_version_query(replica)?;
    check_content(cx, chunk, query)?;
    match cx.load_versions(chunk) {
        Ok(true) => {}
        Ok(false) => return Ok(false),
        Err(error) => return Err(cx.on_store_error(&error).unwrap_or(Refusal::Failed)),
    }
    let (index, stored) = cx.store().versions(chunk).zip(cx.store().replica(chunk)).ok_or(Refusal::NoReplica)?;
    let runs = |runs| VersionMsg::Runs { chunk, id, runs };
    let is_deleted = |snapshot| index.is_deleted(snapshot) || trims.has_deleted(chunk, snapshot);
    let reply = match query {
        Query::Blocks { snapshot, .. } | Query::Allocated { snapshot, .. } if is_deleted(*snapshot) => {
            VersionMsg::Deleted { chunk, id }
        }
        Query::Changed { snapshots, .. } if is_deleted(snapshots.start) || is_deleted(snapshots.end) => {
            VersionMsg::Deleted { chunk, id }
        }
        Query::Read(wanted) => return start_read(cx, load, request, wanted),
        Query::Blocks { snapshot, blocks } => {
            let wanted = Vec::from_iter(blocks.iter().map(|block| Version { block: *block, snapshot: *snapshot }));
            return start_read(cx, load, request, &wanted);
        }
        Query::List { ranges, first_snapshot, after } => {
            let is_wanted = |version: &Version| version.snapshot >= *first_snapshot && covers(ranges, version.block);
            let versions = index.versions_after(*after).filter(is_wanted).take(LIST_MAX).collect();
            VersionMsg::Listed { chunk, id, last: stored.last, versions }
        }
        Query::Allocated { snapshot, blocks } => {
            runs(runs::with_data(&cx.store().allocated(chunk), &index.shown(*snapshot, blocks.clone()), blocks.clone()))
        }
        Query::Changed { snapshots, blocks } => runs(runs::of_blocks(index.changed(snapshots.clone(), blocks.clone()))),
        Query::Shared { snapshot } => {
            let copied = index.shown(*snapshot, 0..TRIMMED_BLOCK).into_iter().map(|(block, _)| (block, true));
            runs(runs::with_data(&cx.store().allocated(chunk), &Vec::from_iter(copied), 0..TRIMMED_BLOCK))
        }
        Query::Usage { live } if live.is_sorted() => VersionMsg::Usage { chunk, id, usage: index.usage(live) },
        Query::Usage { .. } => return Err(Refusal::Failed),
    };
    cx.send(from, reply.into());
    Ok(true)
}

/// Refuses a query for the current content of a replica or shard that has been pruned.
pub(crate) fn check_content(cx: &Context, chunk: ChunkId, query: &Query) -> Result<(), Refusal> {
    match query {
        Query::Blocks { snapshot: SnapshotId::CURRENT, .. }
        | Query::Allocated { snapshot: SnapshotId::CURRENT, .. }
            if cx.member(chunk).lacks_current_content() =>
        {
            Err(Refusal::Failed)
        }
        _ => Ok(()),
    }
}

fn start_read(cx: &mut Context, load: &mut ReadLoad, request: &Request, wanted: &[Version]) -> Result<bool, Refusal> {
    let &Request { from: reply, chunk, replica, id, .. } = request;
    if wanted.len() > READ_MAX {
        return Err(Refusal::Failed);
    } else if !load.admits(reply, &cx.cfg.bounds) {
        return Ok(false);
    }
    let work = Work::ReadVersions { reply, chunk, replica, id, blocks: wanted.len() };
    let started = load.start(cx, work, |store, ticket, fx| store.read_versions(ticket, chunk, wanted, fx));
    started.map(|()| true).map_err(|error| cx.on_store_error(&error).unwrap_or(Refusal::Failed))
}

/// Whether one of the ascending ranges of bytes contains a block.
fn covers(ranges: &[(u32, u32)], block: u32) -> bool {
    let before = ranges[..ranges.partition_point(|(offset, _)| offset / BLOCK <= block)].last();
    before.is_some_and(|(offset, length)| block < offset / BLOCK + length / BLOCK)
}

pub(crate) fn finish_read(
    cx: &mut Context,
    reply: NodeId,
    (chunk, replica): (ChunkId, ReplicaId),
    id: u64,
    done: Done,
) {
    match (cx.member(chunk).admit_version_query(replica), done) {
        (Ok(()), Done::Read { data, crcs }) => {
            cx.send(reply, VersionMsg::Data(VersionData { chunk, id, crcs, payload: data }).into())
        }
        (admitted, _) => refuse(cx, reply, chunk, id, admitted.err().unwrap_or(Refusal::BadCrc)),
    }
}

fn refuse(cx: &mut Context, to: NodeId, chunk: ChunkId, id: u64, refusal: Refusal) {
    cx.send(to, VersionMsg::Refused { chunk, id, refusal }.into());
}
