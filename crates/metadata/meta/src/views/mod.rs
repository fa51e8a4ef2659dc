//! View changes on the leader: evaluates the requests of lease holders, and tracks the changes that are in the log. See
//! `docs/internals/protocols/replication.md`.

mod full_members;
mod interruptions;
mod requests;

pub(crate) use interruptions::Interruption;
pub(crate) use requests::ViewHandler;

use crate::chunk_set::ChunkSet;
use crate::context::Context;
use crate::limits::COMPLAINT_TTL;
use crate::log::{OnApply, RaftLog};
use full_members::FullMembers;
use interruptions::Interruptions;
use marks::{coverage_point, invariant};
use meta_state::{Command, ViewChange};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, InodeId, Member, Nanos, ViewVer};

/// A member that is reported again within this time has answered the takeover, but still fails its writes.
const REPLACEMENT_TTL: Nanos = Nanos::from_secs(30);

/// A lease holder's unconfirmed complaint about a member.
#[derive(Clone, Copy, Debug)]
struct Complaint {
    first: Nanos,
    newest: Nanos,
}

/// The view changes that are requested or proposed.
#[derive(Default)]
pub(crate) struct Views {
    /// Chunks with a view change that is proposed but not yet applied.
    changing: ChunkSet,
    complaints: BTreeMap<(ChunkId, Member), Complaint>,
    /// Members to drop unless they reply during the takeover of their chunk.
    unwanted: BTreeSet<(ChunkId, Member)>,
    pub full_members: FullMembers,
    pub interruptions: Interruptions,
    /// The last members of their sites that a takeover was recently started to replace, and when.
    to_replace: BTreeMap<(ChunkId, Member), Nanos>,
}

impl Views {
    /// Returns true if a change of the chunk's view is proposed but not yet applied.
    pub fn is_changing(&self, chunk: ChunkId) -> bool {
        self.changing.contains(&chunk)
    }

    pub fn changing_in(&self, ino: InodeId) -> impl Iterator<Item = ChunkId> {
        self.changing.of_file(ino)
    }

    pub fn propose_change(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        chunk: ChunkId,
        ver: ViewVer,
        change: ViewChange,
    ) {
        self.propose_change_then(cx, log, chunk, ver, change, OnApply::View { chunk });
    }

    /// Like [`Self::propose_change`], with another continuation. That has to call [`Self::end_change`] too.
    pub fn propose_change_then(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        chunk: ChunkId,
        ver: ViewVer,
        change: ViewChange,
        then: OnApply,
    ) {
        invariant!(!self.is_changing(chunk), "a view has one proposed change at a time: chunk {chunk}, {change:?}");
        if log.propose(cx, &Command::ChangeView { chunk, ver, change }, then) {
            self.changing.insert(cx.state.chunk(chunk).map_or(InodeId::NONE, |record| record.ino), chunk);
        }
    }

    /// Records that a change was applied or refused.
    pub fn end_change(&mut self, chunk: ChunkId) {
        self.changing.remove(&chunk);
    }

    pub fn has_complaint(&self, chunk: ChunkId, member: Member) -> bool {
        self.complaints.contains_key(&(chunk, member))
    }

    /// Removes complaints that were not repeated in time.
    pub fn expire_complaints(&mut self, cx: &Context) {
        let now = cx.now;
        self.interruptions.expire(now);
        self.to_replace.retain(|_, since| now.since(*since) < REPLACEMENT_TTL);
        let before = self.complaints.len();
        self.complaints.retain(|_, complaint| now.since(complaint.newest) <= COMPLAINT_TTL);
        if self.complaints.len() < before {
            coverage_point!("views.old-complaint");
        }
    }

    /// Returns the members that the chunk's takeover drops unless they reply.
    pub fn unwanted_members(&self, chunk: ChunkId) -> impl Iterator<Item = Member> {
        self.unwanted.iter().filter(move |(of, _)| *of == chunk).map(|(_, member)| *member)
    }

    pub fn mark_unwanted(&mut self, chunk: ChunkId, member: Member) {
        self.unwanted.insert((chunk, member));
    }

    pub fn forget_unwanted(&mut self, chunk: ChunkId) {
        self.unwanted.retain(|(of, _)| *of != chunk);
    }
}
