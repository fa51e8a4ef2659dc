//! Decides which requests of applications and administrators must get an answer. Each exception is a documented safety rule.

use super::chunks::{Chunk, Facts};
use crate::actor::{AdminOp, AppOp, ByteOp};
use crate::cluster::application::Request;
use std::ops::RangeInclusive;
use types::{BLOCK, InodeId};

pub struct Expectations<'a> {
    pub facts: &'a Facts,
    /// The unfinished requests of all clients, including those that are cut off.
    pub requests: &'a [Request],
    /// The leader has never changed, no client was lost, and no lease was revoked for a replacement. So the leader
    /// knows where the chunks end that nobody writes.
    pub are_ends_known: bool,
}

impl Expectations<'_> {
    /// Returns the name of the check that expects an answer to the request, and what it rests on.
    pub fn check_of(&self, request: &Request) -> Option<(&'static str, String)> {
        let is_due = match request.op {
            AppOp::Read { block, count, .. } => return self.check_of_read(request, block, count),
            AppOp::Bytes { op: ByteOp::Length, .. } => self.is_size_known(request.ino?),
            AppOp::Admin(AdminOp::SetReplicas(ino, (_, min))) => {
                let mut chunks = self.facts.chunks_of(InodeId(ino));
                chunks.clone().any(|chunk| min < chunk.record.min) || chunks.all(|chunk| self.can_settle(chunk))
            }
            // It needs the leases back, and a lease ends only once its writes have.
            AppOp::Admin(AdminOp::SetFlags(ino, _)) => self.facts.chunks_of(InodeId(ino)).all(|c| self.can_settle(c)),
            AppOp::Admin(_) | AppOp::Name(_) => true,
            _ => false,
        };
        is_due.then(|| ("request", "the metadata servers have a quorum".into()))
    }

    /// A forced attach or detach returns once each chunk has a member that rejects the former writer.
    pub fn can_fence(&self, ino: InodeId) -> bool {
        self.facts.chunks_of(ino).all(|chunk| !chunk.current.is_empty())
    }

    fn check_of_read(&self, read: &Request, block: u32, count: u32) -> Option<(&'static str, String)> {
        let ino = read.ino?;
        let indexes = self.indexes(ino, block, count)?;
        let chunks = Vec::from_iter(self.facts.chunks_of(ino).filter(|chunk| indexes.contains(&chunk.record.index)));
        let is_due = self.is_size_known(ino)
            && !self.awaits_other_writer(read)
            && chunks.iter().all(|chunk| self.is_readable(chunk));
        is_due.then(|| ("read", chunks.first().map_or("it reads a hole".into(), |chunk| format!("it reads {chunk}"))))
    }

    fn indexes(&self, ino: InodeId, block: u32, count: u32) -> Option<RangeInclusive<u32>> {
        let blocks = (1 << self.facts.chunk_log2.get(&ino)?) / BLOCK;
        Some(block / blocks..=(block + count.max(1) - 1) / blocks)
    }

    fn can_settle(&self, chunk: &Chunk) -> bool {
        self.facts.has_min(chunk) && !self.facts.may_await_witness(chunk)
    }

    /// After a writer's failure, the size waits for the fence and the takeovers. So does a truncation, which reads then follow.
    fn is_size_known(&self, ino: InodeId) -> bool {
        let mut own = self.requests.iter().filter(|request| request.ino == Some(ino));
        let is_truncating = own.any(|request| matches!(request.op, AppOp::Truncate { .. }));
        let may_hide_size = |chunk: &Chunk| {
            let has_fenced_tail = !chunk.tail_writers.is_disjoint(&self.facts.unsettled);
            is_truncating || has_fenced_tail || chunk.current.is_empty() && !self.facts.unsettled.is_empty()
        };
        self.facts.chunks_of(ino).all(|chunk| self.can_settle(chunk) || !may_hide_size(chunk))
    }

    /// A writer keeps its lease while its write waits for servers, because the write would fail if another client got the file.
    fn awaits_other_writer(&self, read: &Request) -> bool {
        let mut stuck = read.ino.into_iter().flat_map(|ino| self.facts.chunks_of(ino)).filter(|c| !self.can_settle(c));
        stuck.any(|chunk| self.writes_to(chunk).any(|write| write.client != read.client))
    }

    /// Without a takeover, a read needs enough read leases (L5), a known end (L1), no fenced session that may have written the
    /// chunk, and no unacknowledged write (I4).
    fn is_readable(&self, chunk: &Chunk) -> bool {
        let leases_needed = (chunk.record.view.members.len() + 1).saturating_sub(chunk.record.min.into());
        self.can_settle(chunk)
            || chunk.current.len() >= leases_needed.max(1)
                && self.are_ends_known
                && self.facts.unsettled.is_empty()
                && chunk.tail_writers.is_empty()
                && self.writes_to(chunk).next().is_none()
    }

    fn writes_to(&self, chunk: &Chunk) -> impl Iterator<Item = &Request> {
        let ino = chunk.record.ino;
        let covers =
            move |block, count| self.indexes(ino, block, count).is_none_or(|all| all.contains(&chunk.record.index));
        self.requests.iter().filter(move |request| request.ino == Some(ino)).filter(move |request| match &request.op {
            AppOp::Write { block, values, .. } | AppOp::CompareWrite { block, values, .. } => {
                covers(*block, values.len() as u32)
            }
            AppOp::Zero { block, count, .. } => covers(*block, *count),
            AppOp::Truncate { .. } | AppOp::Bytes { .. } => true,
            _ => false,
        })
    }
}
