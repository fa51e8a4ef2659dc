//! The nodes' storage clients. Besides serving the programs, each writes to a file of its own without any lock. A write that
//! begins after the node shows as fenced must never be acknowledged. It must never be read either, unless a power loss has left
//! no clean replica that could undo it.

use super::super::Application;
use super::{Hosts, NODES};
use crate::actor::{AppOp, AppResult};
use crate::block::Seen;
use crate::world::S;
use std::collections::{BTreeMap, BTreeSet};
use wire::coordination::query::NodeState;

/// The number of blocks in each node's file.
const BLOCKS: u32 = 8;
/// How long after a power loss its replicas may still be unclean: the longest outage, and a takeover.
const UNCLEAN_FOR: u64 = 10 * S;

/// A write without a lock.
struct Write {
    value: u64,
    node: usize,
    /// The version of the node, if an operator had fenced it when the write began.
    fenced_at: Option<u64>,
}

/// The operations that belong to no program.
#[derive(Default)]
pub struct Storage {
    last_ticket: u64,
    writes: BTreeMap<u64, Write>,
    /// The values that processes wrote after a fence had evicted them, with the node and the time.
    forbidden: BTreeMap<u64, (usize, u64)>,
    /// When each node last lost power.
    pub power_losses: [Option<u64>; NODES],
    /// The tickets of the reads of the nodes' files.
    pub audits: BTreeSet<u64>,
}

impl Storage {
    pub fn new_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    fn must_be_invisible(&self, value: u64) -> bool {
        self.forbidden.get(&value).is_some_and(|(writer, written)| {
            let was_unclean = |node: usize| self.power_losses[node].is_some_and(|at| at + UNCLEAN_FOR > *written);
            !(0..NODES).any(|node| node != *writer && was_unclean(node))
        })
    }
}

impl Hosts {
    /// Starts a write through the node's storage client.
    pub fn write_unlocked(&mut self, node: usize) {
        let Some(slot) = self.nodes[node].storage else { return };
        let Some(client) = self.world.node::<Application>(slot).map(|app| &app.client) else { return };
        let (session, boot) = (client.session(), client.admission.origin.as_ref().and_then(|origin| origin.boot));
        let is_issued = session.is_some() && self.state().is_some_and(|state| state.has_issued(session));
        let fenced = self.node_row(node).filter(|row| row.state == NodeState::Fenced);
        let (value, ticket) = (self.checkers.new_value(), self.storage.new_ticket());
        if is_issued && fenced.as_ref().is_some_and(|row| row.is_fenced_by_operator || boot == Some(row.identity.boot))
        {
            self.checkers.count("writes of evicted processes");
            self.storage.forbidden.insert(value, (node, self.world.now()));
        }
        let fenced_at = fenced.filter(|row| row.is_fenced_by_operator).map(|row| row.version);
        self.storage.writes.insert(ticket, Write { value, node, fenced_at });
        let (file, block) = (node as u32 + 1, (value % u64::from(BLOCKS)) as u32);
        self.world.submit(slot, ticket, AppOp::Write { file, block, values: vec![value], buffered: false });
    }

    /// Starts a read of the node's file from another host.
    pub fn audit(&mut self, node: usize) {
        let ticket = self.storage.new_ticket();
        let read = AppOp::Read { file: node as u32 + 1, block: 0, count: BLOCKS };
        if self.nodes[node].storage.is_some() && self.world.submit(self.auditor, ticket, read) {
            self.storage.audits.insert(ticket);
        }
    }

    /// Checks the result of an operation, unless it belongs to a program.
    pub(super) fn check_io(&mut self, ticket: u64, result: &AppResult) -> Result<(), String> {
        let is_audit = self.storage.audits.remove(&ticket);
        let is_forbidden = |seen: &&Seen| matches!(seen, Seen::Value(value) if self.storage.must_be_invisible(*value));
        if let (true, AppResult::Blocks(blocks)) = (is_audit, result)
            && let Some(seen) = blocks.iter().find(is_forbidden)
        {
            return Err(format!("a reader saw {seen:?}, which was written after its node was fenced"));
        }
        let write = self.storage.writes.remove(&ticket).filter(|_| *result == AppResult::Done);
        let Some(Write { value, node, fenced_at }) = write else { return Ok(()) };
        self.checkers.count("writes without a lock");
        let is_still_fenced = fenced_at.is_some() && self.node_row(node).map(|row| row.version) == fenced_at;
        match is_still_fenced || self.storage.forbidden.contains_key(&value) {
            true => {
                Err(format!("the write of {value} was acknowledged, although it began after node {node} was fenced"))
            }
            false => Ok(()),
        }
    }
}
