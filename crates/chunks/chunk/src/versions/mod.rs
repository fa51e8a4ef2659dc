//! Serves the versions of blocks to readers of snapshots and to other servers, and removes those that no snapshot needs.

mod trim;

use crate::replicas::Context;
use crate::work::Work;
use chunk_store::{Done, Version};
use std::collections::VecDeque;
use trim::Trims;
use types::{BLOCK, ChunkId, NodeId, ReplicaId};
use wire::Refusal;
use wire::versions::{LIST_MAX, Query, READ_MAX, VersionData, VersionMsg};

/// The most queries that wait for an index. Further ones are dropped, like lost ones.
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
}

impl Versions {
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.trims.is_empty()
    }

    pub fn on_query(&mut self, cx: &mut Context, request: Request) {
        match answer(cx, &request) {
            Ok(false) if self.waiting.len() < WAITING_MAX => self.waiting.push_back(request),
            Ok(_) => {}
            Err(refusal) => refuse(cx, request.from, request.chunk, request.id, refusal),
        }
    }

    pub fn step(&mut self, cx: &mut Context) {
        for request in std::mem::take(&mut self.waiting) {
            self.on_query(cx, request);
        }
        self.trims.step(cx);
    }
}

/// Returns false if the index has to be read first.
fn answer(cx: &mut Context, &Request { from, chunk, replica, id, ref query }: &Request) -> Result<bool, Refusal> {
    cx.check_available()?;
    cx.member(chunk).admit_version_query(replica)?;
    match cx.load_versions(chunk) {
        Ok(true) => {}
        Ok(false) => return Ok(false),
        Err(error) => return Err(cx.on_store_error(&error).unwrap_or(Refusal::Failed)),
    }
    match query {
        Query::Read(wanted) if wanted.len() > READ_MAX => return Err(Refusal::Failed),
        Query::Read(wanted) => {
            let work = Work::ReadVersions { reply: from, chunk, replica, id };
            let started = cx.storage.start(work, |store, ticket, fx| store.read_versions(ticket, chunk, wanted, fx));
            started.map_err(|error| cx.on_store_error(&error).unwrap_or(Refusal::Failed))?;
        }
        Query::List { ranges, first_snapshot, after } => {
            let (index, stored) =
                cx.store().versions(chunk).zip(cx.store().replica(chunk)).ok_or(Refusal::NoReplica)?;
            let is_wanted = |version: &Version| version.snapshot >= *first_snapshot && covers(ranges, version.block);
            let versions = index.versions_after(*after).filter(is_wanted).take(LIST_MAX).collect();
            cx.send(from, VersionMsg::Listed { chunk, id, last: stored.last, versions }.into());
        }
    }
    Ok(true)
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
