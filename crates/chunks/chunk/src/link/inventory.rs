//! The list of replicas that follows a registration. It is sent in parts, each of which the leader acknowledges.

use super::MdsLink;
use crate::replicas::Context;
use types::{ChunkId, MdsId, Nanos, NodeId, ReplicaId};
use wire::{CsToMds, Msg};

/// Interval at which an unacknowledged part is resent.
const RETRY_INTERVAL: Nanos = Nanos::from_secs(1);
/// Number of replicas per part.
const PART_SIZE: usize = 4096;

#[derive(Debug)]
pub(super) struct Inventory {
    replicas: Vec<(ChunkId, ReplicaId)>,
    part: usize,
    resend_at: Nanos,
}

impl Inventory {
    pub fn deadline(&self) -> Nanos {
        self.resend_at
    }
    pub fn send_part(&mut self, cx: &mut Context, leader: Option<MdsId>) {
        self.resend_at = cx.now + RETRY_INTERVAL;
        let Some(leader) = leader else { return };
        let start = self.part * PART_SIZE;
        let end = (start + PART_SIZE).min(self.replicas.len());
        let (replicas, part, last) = (self.replicas[start..end].to_vec(), self.part as u32, end == self.replicas.len());
        let is_unusable = |chunk: &ChunkId| cx.store().replica(*chunk).is_none_or(|r| r.unclean || r.joining.is_some());
        let unusable = replicas.iter().map(|(chunk, _)| *chunk).filter(is_unusable).collect();
        let (cs, incarnation) = (cx.cfg.cs, cx.cfg.incarnation);
        let inventory = CsToMds::Inventory { cs, incarnation, part, last, replicas, unusable };
        cx.send(NodeId::Mds(leader), Msg::CsToMds(inventory));
    }
}

impl MdsLink {
    /// Starts serving and sends the inventory, now that the registration is durable.
    pub fn on_registration_stored(&mut self, cx: &mut Context) {
        self.storing = false;
        cx.replicas.set_registered(true);
        let replicas = cx.store().replicas().map(|stored| (stored.chunk, stored.replica)).collect();
        self.inventory.insert(Inventory { replicas, part: 0, resend_at: cx.now }).send_part(cx, self.leader);
    }
    pub fn on_inventory_reply(&mut self, cx: &mut Context, sender: MdsId, part: u32) {
        if self.leader != Some(sender) {
            return;
        }
        self.last_reply = cx.now;
        let Some(inventory) = self.inventory.as_mut().filter(|inventory| inventory.part as u32 == part) else { return };
        inventory.part += 1;
        if inventory.part * PART_SIZE < inventory.replicas.len() {
            return inventory.send_part(cx, self.leader);
        }
        self.inventory = None;
        cx.replicas.set_reconciled(true);
    }
}
