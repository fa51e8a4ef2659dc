//! Builds replies, which report the replica's position and grant read leases and credit.

use super::Context;
use crate::work::Requester;
use bytes::Bytes;
use marks::invariant;
use replica::member::is_blocked;
use replica::state::ReplicaState;
use types::{Seq, SessionId};
use wire::{DataCtl, Msg, Refusal, ReplicaReply};

/// The result of a read: the data with its checksums, or a refusal.
pub(crate) type Content = Result<(Bytes, Vec<u32>), Refusal>;

impl Context<'_> {
    /// Builds the common part of a reply. It grants a read lease if `read_lease` is set and the replica is still
    /// servable.
    pub fn build_reply(&mut self, to: &Requester, refusal: Option<Refusal>, read_lease: bool) -> ReplicaReply {
        let (last, flushed) = match self.volatile(to.chunk) {
            Some(volatile) if volatile.replica == to.replica => (volatile.held, volatile.durable.min(volatile.held)),
            _ => (Seq(0), Seq(0)),
        };
        let store = self.storage.store();
        invariant!(
            self.replicas.has_changes_in_flight(to.chunk)
                || store.replica(to.chunk).is_none_or(|stored| last <= stored.last),
            "a reply confirms only records that the replica has: chunk {}, record {last}",
            to.chunk
        );
        let is_servable = |stored: &ReplicaState| {
            stored.replica == to.replica
                && !stored.unclean
                && stored.joining.is_none()
                && to.epoch >= stored.promised
                && self.check_available().is_ok()
        };
        let read_lease = read_lease
            && refusal.is_none()
            && to.session != SessionId::GROUP
            && !is_blocked(store.server(), to.session)
            && store.replica(to.chunk).is_some_and(is_servable);
        let used = self.replicas.bytes_in_flight(to.session).unwrap_or(0);
        // Only a depleted reservation gives a credit of 0, which stops a mount from relying on it.
        let credit = self.cfg.credit.saturating_sub(used).min(self.storage.available_bytes()).max(1);
        let credit = if store.is_reservation_depleted() { 0 } else { credit };
        ReplicaReply {
            chunk: to.chunk,
            replica: to.replica,
            epoch: to.epoch,
            incarnation: self.cfg.incarnation,
            boot: self.cfg.boot,
            last,
            flushed,
            read_lease: read_lease.then(|| self.replicas.read_leases.grant(self.now, to.session, store.server())),
            refusal,
            credit,
            stamp: to.stamp,
        }
    }
    /// Builds the reply to a read, with its data and checksums. The read is refused if the replica was replaced or deleted
    /// during the disk operation.
    pub fn build_read_reply(
        &mut self,
        to: &Requester,
        content: Content,
        read_lease: bool,
    ) -> (ReplicaReply, Bytes, Vec<u32>) {
        let content = content.and_then(|data| self.requested_replica(to).map(|_| data).ok_or(Refusal::NoReplica));
        let reply = self.build_reply(to, content.as_ref().err().copied(), read_lease);
        let (payload, crcs) = content.unwrap_or_default();
        (reply, payload, crcs)
    }
    /// Returns the replica that a request named, if it still exists.
    pub fn requested_replica(&self, requester: &Requester) -> Option<&ReplicaState> {
        let is_named = |stored: &&ReplicaState| stored.replica == requester.replica || !self.cfg.rules.replica_ids;
        self.store().replica(requester.chunk).filter(is_named)
    }
    pub fn send_ack(&mut self, to: &Requester, refusal: Option<Refusal>) {
        let reply = self.build_reply(to, refusal, true);
        self.send(to.node, Msg::Data(DataCtl::Ack(reply)));
    }
    /// Sends the acknowledgements that are due, one per sender and chunk.
    pub fn send_due_acks(&mut self) {
        for chunk in std::mem::take(&mut self.replicas.advanced) {
            let Some(volatile) = self.replicas.volatile.get_mut(&chunk) else { continue };
            for requester in volatile.take_due_acks() {
                self.send_ack(&requester, None);
            }
        }
    }
}
