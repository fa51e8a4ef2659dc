//! Finds the chunks that a session fence has not reached: those with all their members on servers that lack it. There are some only
//! while servers in several failure domains are down, and the scan then takes time in proportion to their replicas.
//!
//! A result stays complete enough. A chunk that loses its last member with the fence afterwards has already reported its size, and
//! the session cannot write it, because it only knows the old view.

use super::{Fences, SessionFence};
use crate::budget::{Budget, ENTRIES_PER_UNIT};
use crate::context::Context;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ChunkId, CsId, InodeId, SessionId};

/// This many entries of the merged indexes cost one unit of the budget.
const OVERLAPS_PER_UNIT: usize = 4;

/// The result of a scan, by file. Some of these chunks may have been reached.
#[derive(Debug, Default)]
pub(crate) struct Unreached(BTreeMap<InodeId, Vec<ChunkId>>);

impl Unreached {
    pub fn of_file(&self, ino: InodeId) -> impl Iterator<Item = ChunkId> {
        self.0.get(&ino).into_iter().flatten().copied()
    }

    pub fn all(&self) -> impl Iterator<Item = ChunkId> {
        self.0.values().flatten().copied()
    }
}

/// One scan serves all fences that are due when it starts, and that the same servers lack.
#[derive(Debug, Default)]
pub(super) struct Scan {
    /// Each with its number of acknowledgements.
    sessions: Vec<(SessionId, usize)>,
    servers: BTreeSet<CsId>,
    next: ChunkId,
    found: Unreached,
}

impl SessionFence {
    /// Returns the result of the latest scan, if there was one.
    pub fn unreached(&self) -> Option<&Arc<Unreached>> {
        self.scanned.as_ref().map(|(_, found)| found)
    }

    /// Returns the number of acknowledgements with which that scan started.
    pub fn scanned_with(&self) -> Option<usize> {
        self.scanned.as_ref().map(|(acknowledgements, _)| *acknowledgements)
    }
}

impl Fences {
    /// Starts a scan for the fences that running servers have had time to acknowledge, unless they have a current result.
    pub fn start_scan(&mut self, cx: &Context) {
        if self.scan.is_some() {
            return;
        }
        let (mut scan, mut budget) = (Scan::default(), Budget::new(cx.options.turn_budget));
        let is_due = |fence: &SessionFence| !fence.is_recent() && fence.scanned_with() != Some(fence.acked_by.len());
        let mut due = Vec::from_iter(self.fences.iter_mut().filter(|(_, fence)| is_due(fence)));
        due.sort_by_key(|(_, fence)| fence.scanned_with());
        for (session, fence) in due {
            let servers = fence.servers_without(&cx.state);
            if !cx.state.replicas().may_have_chunks_within(&servers) {
                fence.scanned = Some((fence.acked_by.len(), Arc::default()));
            } else if scan.sessions.is_empty() || scan.servers == servers {
                scan.servers = servers;
                scan.sessions.push((*session, fence.acked_by.len()));
            }
            budget.charge(fence.acked_by.len() / ENTRIES_PER_UNIT);
            if budget.is_spent() {
                break;
            }
        }
        self.scan = (!scan.sessions.is_empty()).then_some(scan);
    }

    /// Returns true when a scan has ended.
    pub fn continue_scan(&mut self, cx: &Context, budget: &mut Budget) -> bool {
        let Some(mut scan) = self.scan.take_if(|_| !budget.is_spent()) else { return false };
        let overlaps = cx.state.replicas().overlaps([&scan.servers, &BTreeSet::new()], scan.next).enumerate();
        for (nth, overlap) in overlaps {
            let is_within = overlap.members_on[0] == overlap.redundancy.members;
            if let Some(record) = is_within.then(|| cx.state.chunk(overlap.chunk)).flatten() {
                scan.found.0.entry(record.ino).or_default().push(overlap.chunk);
            }
            budget.charge(usize::from(is_within || nth % OVERLAPS_PER_UNIT == 0));
            if budget.is_spent() {
                self.scan = Some(Scan { next: ChunkId(overlap.chunk.0 + 1), ..scan });
                return false;
            }
        }
        let found = Arc::new(scan.found);
        for (session, acknowledgements) in scan.sessions {
            self.fences.entry(session).and_modify(|fence| fence.scanned = Some((acknowledgements, found.clone())));
        }
        true
    }
}
