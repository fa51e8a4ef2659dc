//! Submits changes of replicas to the store, and records their completion.

use super::{Context, Replicas};
use crate::storage::ReserveUse;
use crate::work::{AfterPatch, Requester, Work};
use bytes::Bytes;
use chunk_store::{Extent, StoreError, Ticket};
use marks::{coverage_point, invariant};
use replica::member::is_blocked;
use replica::state::ReplicaState;
use types::{ChunkId, NodeId, ReplicaId, Seq, SessionId, Term};
use wire::{CsToMds, Msg, WriteHeader, WriteKind, flags};

impl Context<'_> {
    /// Runs changes that may use the emergency reserve if there is a `purpose`.
    pub fn with_reserve<T>(&mut self, purpose: Option<ReserveUse>, run: impl FnOnce(&mut Self) -> T) -> T {
        purpose.into_iter().for_each(|purpose| self.storage.open_reserve(purpose));
        let result = run(self);
        self.storage.close_reserve();
        result
    }

    /// Submits a change to a replica. `ends` is the replica's new last record, if the change moves it.
    pub fn patch(
        &mut self,
        chunk: ChunkId,
        state: Option<ReplicaState>,
        extents: Vec<Extent>,
        durable: bool,
        ends: Option<Seq>,
        then: AfterPatch,
    ) -> Result<(), StoreError> {
        // Content in the trash must not become visible through a new replica.
        self.storage.purge(chunk)?;
        if cfg!(debug_assertions)
            && let Some(next) = &state
        {
            next.check_invariants();
            if let Some(stored) = self.store().replica(chunk) {
                stored.check_successor(next);
            }
        }
        // Initialize the volatile state first, so that it starts from the stored state rather than from this change.
        self.volatile(chunk);
        let (ticket, ()) =
            self.storage.submit(|store, ticket, fx| store.patch(ticket, chunk, state, extents, durable, fx))?;
        let Some(volatile) = self.volatile(chunk) else { return Err(StoreError::NoReplica(chunk)) };
        volatile.submitted(ticket.0, ends, durable);
        let replica = volatile.replica;
        self.storage.track(ticket, Work::Patch { chunk, replica, then });
        Ok(())
    }

    /// Submits a write record. `requester` gets an acknowledgement once it is stored.
    pub fn append(
        &mut self,
        requester: Requester,
        header: &WriteHeader,
        crcs: Vec<u32>,
        payload: Bytes,
    ) -> Result<(), StoreError> {
        let (chunk, session) = (header.chunk, header.session);
        invariant!(!is_blocked(self.store().server(), session), "a blocked session writes nothing: session {session}");
        if cfg!(debug_assertions)
            && let Some(stored) = self.store().replica(chunk)
        {
            stored.check_record(header);
        }
        let is_raised = !header.has_flag(flags::DURABLE) && self.needs_durability(header);
        let header = if is_raised { &WriteHeader { flags: header.flags | flags::DURABLE, ..*header } } else { header };
        // Initialize the volatile state first, so that it starts from the stored state rather than from this write.
        let follows_zeroing = self.volatile(chunk).is_some_and(|volatile| volatile.ends_with_zeroing);
        let bytes = payload.len() as u64; // Zero writes have no payload and use no credit.
        let (ticket, ()) = self.with_reserve(ReserveUse::of_write(header, follows_zeroing), |cx| {
            cx.storage.submit(|store, ticket, fx| store.write(ticket, header, crcs, payload, fx))
        })?;
        let Some(volatile) = self.volatile(chunk) else { return Err(StoreError::NoReplica(chunk)) };
        volatile.ends_with_zeroing = header.kind != WriteKind::Data;
        volatile.submitted(ticket.0, Some(header.seq), header.has_flag(flags::DURABLE));
        if let Some(resync) = &mut volatile.resync {
            resync.insert_range(header.offset, header.length);
        }
        volatile.schedule_ack(requester, header.seq);
        let replica = volatile.replica;
        *self.replicas.in_flight.entry(session).or_default() += bytes;
        self.storage.track(ticket, Work::Write { chunk, replica, session, bytes });
        Ok(())
    }

    /// Schedules the reply to a duplicate record, or one beyond a gap. A duplicate that requests durability may have been
    /// recovered from the previous incarnation's ring. Its reply then has to wait for a flush, up to the returned record.
    pub fn ack_unapplied(&mut self, requester: Requester, header: &WriteHeader) -> Option<Seq> {
        let volatile = self.volatile(header.chunk)?;
        let is_held = header.seq <= volatile.held;
        if is_held && header.has_flag(flags::DURABLE) && header.seq > volatile.durable {
            return Some(volatile.held);
        }
        let due = if is_held || volatile.is_idle() { Seq(0) } else { header.seq.min(volatile.held.next()) };
        volatile.schedule_ack(requester, due);
        self.replicas.advanced.insert(header.chunk);
        None
    }

    /// Removes a replica that is not in use, without waiting for that to be durable.
    pub fn remove(&mut self, chunk: ChunkId) -> Result<(), StoreError> {
        self.storage.submit(|store, ticket, fx| store.remove(ticket, chunk, false, fx))?;
        self.replicas.volatile.remove(&chunk);
        Ok(())
    }

    /// Deletes exactly the given replica, and returns whether that has started. If the replica is absent, the deletion is
    /// confirmed at once. `terms` are that of the command and the highest that the server has seen.
    pub fn delete(
        &mut self,
        reply: NodeId,
        chunk: ChunkId,
        replica: ReplicaId,
        (term, seen): (Term, Term),
        to_trash: bool,
    ) -> bool {
        // The replica's promised epoch preserves the newest term across restarts.
        let newest = self.store().replica(chunk).map_or(term, |stored| stored.promised.term()).max(seen);
        if term < newest && self.cfg.rules.deletes_name_terms {
            coverage_point!("delete.outdated");
            return false;
        }
        if !self.member(chunk).should_delete(replica) {
            // The completion of a pending deletion sends the reply.
            if !self.storage.is_deleting(chunk) {
                self.send_deleted(reply, chunk, replica);
            }
            return false;
        }
        let trashed_at = to_trash.then(|| self.wall());
        if let Err(error) = self.storage.delete(reply, chunk, replica, trashed_at) {
            self.on_store_error(&error);
            return false;
        }
        self.replicas.volatile.remove(&chunk);
        true
    }
    pub fn send_deleted(&mut self, reply: NodeId, chunk: ChunkId, replica: ReplicaId) {
        self.replicas.remember_deletion(chunk, replica);
        self.send(reply, Msg::CsToMds(CsToMds::Deleted { cs: self.cfg.cs, chunk, replica }));
    }
}

impl Replicas {
    /// Returns the credit that a completed write has used.
    pub fn release_credit(&mut self, session: SessionId, bytes: u64) {
        invariant!(
            bytes <= self.bytes_in_flight(session).unwrap_or(0),
            "a write returns only the credit that it has used: session {session}"
        );
        if let Some(used) = self.in_flight.get_mut(&session) {
            *used = used.saturating_sub(bytes);
            if *used == 0 {
                self.in_flight.remove(&session);
            }
        }
    }
    /// Records a completed change. Returns false if its replica has since been replaced or deleted.
    pub fn on_change_stored(&mut self, chunk: ChunkId, replica: ReplicaId, ticket: Ticket) -> bool {
        let Some(volatile) = self.volatile.get_mut(&chunk).filter(|v| v.replica == replica) else { return false };
        if volatile.finished(ticket.0) {
            self.advanced.insert(chunk);
        }
        true
    }
    /// Records the completion of a flush that began when the replica ended at `last`.
    pub fn on_flushed(&mut self, chunk: ChunkId, last: Seq, ticket: Ticket) {
        if let Some(volatile) = self.volatile.get_mut(&chunk) {
            volatile.flushed(ticket.0, last);
            self.advanced.insert(chunk);
        }
    }
}
