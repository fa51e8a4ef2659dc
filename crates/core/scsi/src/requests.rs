//! The requests to storage that have not completed, including those of aborted commands.

use crate::limits::ABANDONED_MEMORY;
use crate::{Lun, TaskId};
use block::{Handle, Request, Tag};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// What an abandoned request counts for at least, so that the number of small ones is limited too.
const ABANDONED_MIN: u32 = 16 << 10;

/// The arguments of [`block::Backend::submit`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Submission {
    pub tag: Tag,
    pub handle: Handle,
    pub request: Request,
}

#[derive(Debug)]
pub(crate) enum Pending {
    Wanted { task: TaskId, is_write: bool, bytes: u64 },
    Abandoned { lun: Lun, memory: u64 },
}

/// Bytes that only one command may access.
#[derive(Debug)]
struct Lock {
    task: TaskId,
    handle: Handle,
    range: Range<u64>,
}

#[derive(Debug)]
struct Candidate {
    task: TaskId,
    submission: Submission,
    /// The range to lock when the request is submitted.
    exclusive: Option<Range<u64>>,
}

#[derive(Debug, Default)]
pub(crate) struct Requests {
    next_tag: Tag,
    pending: BTreeMap<Tag, Pending>,
    ready: VecDeque<Submission>,
    locks: Vec<Lock>,
    /// Requests that wait for a lock, oldest first.
    held: Vec<Candidate>,
    abandoned: BTreeMap<Lun, u64>,
}

impl Requests {
    pub fn submit(&mut self, task: TaskId, handle: Handle, request: Request, exclusive: Option<Range<u64>>) -> Tag {
        self.next_tag += 1;
        let tag = self.next_tag;
        let bytes = match &request {
            Request::Read { length, .. } => u64::from(*length),
            Request::Write { data, .. } | Request::CompareAndWrite { data, .. } => data.len() as u64,
            _ => 0,
        };
        let is_write = request.modifies() || request == Request::Flush;
        self.pending.insert(tag, Pending::Wanted { task, is_write, bytes });
        self.release_or_hold(Candidate { task, submission: Submission { tag, handle, request }, exclusive });
        tag
    }

    fn release_or_hold(&mut self, candidate: Candidate) {
        let (task, handle) = (candidate.task, candidate.submission.handle);
        let range = candidate.exclusive.clone().unwrap_or_else(|| candidate.submission.request.range());
        let overlaps = |lock: &Lock| lock.range.start.max(range.start) < lock.range.end.min(range.end);
        if self.locks.iter().any(|lock| lock.task != task && lock.handle == handle && overlaps(lock)) {
            return self.held.push(candidate);
        }
        if candidate.exclusive.is_some() && self.locks.iter().all(|lock| lock.task != task) {
            self.locks.push(Lock { task, handle, range });
        }
        self.ready.push_back(candidate.submission);
    }

    pub fn next_submission(&mut self) -> Option<Submission> {
        self.ready.pop_front()
    }

    pub fn complete(&mut self, tag: Tag) -> Option<Pending> {
        let pending = self.pending.remove(&tag)?;
        if let Pending::Abandoned { lun, memory } = pending
            && let Some(total) = self.abandoned.remove(&lun).filter(|total| *total > memory)
        {
            self.abandoned.insert(lun, total - memory);
        }
        Some(pending)
    }

    /// Gives up a request. One that storage already has keeps its memory until it completes.
    pub fn abandon(&mut self, tag: Tag, lun: Lun, memory: u32) {
        if self.pending.remove(&tag).is_none() {
            return;
        }
        if let Some(at) = self.held.iter().position(|held| held.submission.tag == tag) {
            self.held.remove(at);
        } else if let Some(at) = self.ready.iter().position(|ready| ready.tag == tag) {
            self.ready.remove(at);
        } else {
            let memory = memory.max(ABANDONED_MIN).into();
            self.pending.insert(tag, Pending::Abandoned { lun, memory });
            *self.abandoned.entry(lun).or_default() += memory;
        }
    }

    pub fn unlock(&mut self, task: TaskId) {
        if let Some(at) = self.locks.iter().position(|lock| lock.task == task) {
            self.locks.swap_remove(at);
            for candidate in std::mem::take(&mut self.held) {
                self.release_or_hold(candidate);
            }
        }
    }

    /// Whether abandoned requests hold so much memory that no further one should start.
    pub fn is_congested(&self, lun: Lun) -> bool {
        self.abandoned.get(&lun).is_some_and(|memory| *memory >= ABANDONED_MEMORY)
    }
}
