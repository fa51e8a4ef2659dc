//! Namespace operations on the leader: the checks and additions made before they enter the log, and the queries that
//! only the leader can answer.

mod admission;
mod effects;
mod handler;
mod queries;

pub(crate) use admission::Admission;
pub(crate) use handler::NamespaceHandler;
pub(crate) use queries::evaluate;

use crate::attr_caches::{AttrCaches, Wait};
use crate::context::Context;
use crate::leases::Leases;
use crate::limits::REAP_STEPS;
use crate::log::{OnApply, RaftLog};
use crate::requests::{OpRequest, OpResult};
use effects::{Name, resolved_entries};
use meta_state::Command;
use std::collections::BTreeMap;
use types::InodeId;
use wire::LeaseKind;
use wire::names::{MetaOp, MetaOutcome};

/// An operation that is waiting for other sessions to invalidate the attributes that it changes.
#[derive(Debug)]
struct HeldBack {
    request: OpRequest,
    touches: Vec<InodeId>,
    waits: Vec<Wait>,
}

/// The operations that are waiting or in flight.
#[derive(Default)]
pub(crate) struct Namespace {
    /// For each directory entry, the number of unapplied operations that create, remove or rename it.
    pending_entries: BTreeMap<Name, u32>,
    /// Operations that are waiting for one of those entries.
    deferred: Vec<OpRequest>,
    /// Operations that are waiting for invalidations.
    held_back: Vec<HeldBack>,
    /// True while a `Reap` command is in flight.
    reaping: bool,
    /// Limits the events about restored and purged volumes.
    events: crate::volumes::EventBudget,
}

impl Namespace {
    /// Returns true if an entry that the operation resolves has a pending change.
    fn is_changing(&self, op: &MetaOp) -> bool {
        resolved_entries(op).iter().any(|name| self.pending_entries.contains_key(name))
    }

    /// Returns true if the operation would overtake a held-back one that has already resolved one of its entries.
    fn is_overtaking(&self, op: &MetaOp) -> bool {
        self.held_back
            .iter()
            .flat_map(|h| resolved_entries(&h.request.op))
            .any(|name| op.changed_entries().contains(&name))
    }

    /// Sets a request aside until the next operation has been applied. It replaces an earlier try.
    fn defer(&mut self, request: OpRequest) {
        self.deferred.retain(|d| (d.session, d.slot) != (request.session, request.slot));
        self.deferred.push(request);
    }

    fn begin_op(&mut self, attr_caches: &mut AttrCaches, op: &MetaOp, touches: &[InodeId]) {
        for name in op.changed_entries() {
            *self.pending_entries.entry(name).or_default() += 1;
        }
        attr_caches.begin_change(touches);
    }

    fn end_op(&mut self, attr_caches: &mut AttrCaches, op: &MetaOp, touches: &[InodeId]) {
        attr_caches.end_change(touches);
        for name in op.changed_entries() {
            let left = self.pending_entries.get(&name).map_or(0, |c| c.saturating_sub(1));
            if left == 0 {
                self.pending_entries.remove(&name);
            } else {
                self.pending_entries.insert(name, left);
            }
        }
    }

    /// Defers a query that opens a file whose link is about to be removed, and returns true in that case. The command
    /// that removes the link already lists the file's openers, and this session would be missing.
    pub fn defer_if_unlinking(&mut self, log: &RaftLog, leases: &Leases, query: &OpRequest, result: &OpResult) -> bool {
        let is_being_unlinked = |ino| leases.has_pending_update(ino) && log.has_pending_unlink(ino);
        let waits = query.want != LeaseKind::None
            && matches!(result, Ok(MetaOutcome::Attr { attr, .. }) if is_being_unlinked(attr.ino));
        if waits {
            self.defer(query.clone());
        }
        waits
    }

    /// Returns the requests that have waited for an operation to be applied.
    pub fn take_deferred(&mut self) -> Vec<OpRequest> {
        std::mem::take(&mut self.deferred)
    }

    /// Proposes the next step of removing unreachable inodes and chunks, and of counting inodes for quotas.
    pub fn reap(&mut self, cx: &Context, log: &mut RaftLog) {
        let is_due = || cx.state.is_reap_due() || cx.state.pending_owner_counts() > 0;
        if !self.reaping && is_due() && cx.rules.dead_leave {
            self.reaping = log.propose(cx, &Command::Reap { steps: REAP_STEPS }, OnApply::Reaped);
        }
    }

    pub fn on_reaped(&mut self, cx: &Context, log: &mut RaftLog) {
        self.reaping = false;
        self.reap(cx, log);
    }
}
