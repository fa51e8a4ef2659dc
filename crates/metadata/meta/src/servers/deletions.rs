//! Asks the chunk servers to delete the replicas that have a tombstone.

use super::ChunkServers;
use crate::budget::Budget;
use crate::context::Context;
use crate::hold::Hold;
use crate::log::{OnApply, RaftLog};
use host::node::Effects;
use meta_state::Command;
use types::{ChunkId, CsId, Nanos, NodeId, ReplicaId};
use wire::{MdsToCs, Msg};

/// The time between the starts of two passes over the servers.
const PASS_INTERVAL: Nanos = Nanos::from_millis(500);
/// The number of tombstones of one server that a pass examines.
const TOMBSTONES_PER_SERVER: usize = 256;
/// Deciding on a tombstone takes this many lookups.
const TOMBSTONE_COST: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Deletions {
    next_pass: Nanos,
    /// The server at which the current pass continues.
    next_server: Option<CsId>,
    /// The deletions that servers have confirmed since the last sweep. They share log entries.
    confirmed: Vec<Command>,
}

impl ChunkServers {
    pub fn record_deletion(&mut self, cs: CsId, chunk: ChunkId, replica: ReplicaId) {
        self.term.deletions.confirmed.push(Command::Deleted { cs, chunk, replica });
    }

    pub fn sweep_deletions(&mut self, cx: &Context, log: &mut RaftLog, hold: &Hold, fx: &mut Effects) {
        let pass = &mut self.term.deletions;
        for commands in std::mem::take(&mut pass.confirmed).chunks(TOMBSTONES_PER_SERVER) {
            log.propose(cx, &Command::Batch(commands.to_vec()), OnApply::Nothing);
        }
        if pass.next_server.is_none() && cx.now >= pass.next_pass {
            (pass.next_server, pass.next_pass) = (Some(CsId::default()), cx.now + PASS_INTERVAL);
        }
        let (mut next, mut budget) = (pass.next_server, Budget::new(cx.options.turn_budget));
        while let Some(from) = next.filter(|_| !budget.is_spent()) {
            let running = self.servers.range_mut(from..).find(|(_, s)| s.is_running(cx.now));
            next = running.as_ref().map(|(cs, _)| CsId(cs.0 + 1));
            let Some((&cs, server)) = running else { break };
            let mut all = cx.state.tombstones_from(cs, server.next_deletion);
            let batch: Vec<_> = all.by_ref().take(TOMBSTONES_PER_SERVER).collect();
            server.next_deletion = all.next().map(|(chunk, replica, _)| (chunk, replica)).unwrap_or_default();
            budget.charge(1 + TOMBSTONE_COST * batch.len());
            for (chunk, replica, _) in batch.into_iter().filter(|(.., obsolete_since)| obsolete_since.is_some()) {
                delete(cx, hold, cs, chunk, replica, fx);
            }
        }
        pass.next_server = next;
    }
}

pub(super) fn delete(cx: &Context, hold: &Hold, cs: CsId, chunk: ChunkId, replica: ReplicaId, fx: &mut Effects) {
    // An obsolete replica of a lost chunk may be the best one left.
    if !hold.is_active(cx) && !cx.state.lost_chunks().contains(&chunk) {
        let trash = cx.state.chunk(chunk).is_none() && cx.state.stripe(chunk).is_none();
        let request = MdsToCs::Delete { chunk, replica, term: cx.term(), trash };
        fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(request)));
    }
}
