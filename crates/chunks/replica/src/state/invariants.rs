//! The invariants of a replica's durable state. The chunk server checks them for the changes that it submits. Journal replay does
//! not, because its input is stored data.

use super::ReplicaState;
use marks::invariant;
use wire::WriteHeader;

impl ReplicaState {
    /// Checks the state by itself. A shard has no records, and uses their fields for other purposes.
    pub fn check_invariants(&self) {
        if !cfg!(debug_assertions) || self.is_shard() {
            return;
        }
        let ReplicaState { chunk, last, stable, flushed, .. } = *self;
        invariant!(
            stable <= last && flushed <= last,
            "a replica has its stable and flushed records: chunk {chunk}, last {last}, stable {stable}, flushed {flushed}"
        );
        invariant!(
            self.written <= self.promised,
            "a replica has promised the epoch of its newest record: chunk {chunk}"
        );
        invariant!(
            self.tail.is_sorted_by_key(|record| record.seq)
                && self.tail.first().is_none_or(|record| record.seq > stable)
                && self.tail.last().is_none_or(|record| record.seq <= last),
            "the tail lists records after `stable` and up to `last`, in order: chunk {chunk}, {:?}",
            self.tail
        );
        invariant!(self.joining.is_some() || self.resync_base.is_none(), "only a joining replica has a resync base");
    }

    /// Checks that `next` may replace this state.
    pub fn check_successor(&self, next: &ReplicaState) {
        let chunk = self.chunk;
        invariant!(next.replica >= self.replica, "a server never returns to an older replica id: chunk {chunk}");
        invariant!(next.promised >= self.promised, "the promised epoch never decreases: chunk {chunk}");
        // A replica that is being filled takes its position from its source.
        if next.replica == self.replica && !self.is_incomplete() {
            invariant!(next.last >= self.stable, "an acknowledged record is never undone (I1): chunk {chunk}");
            invariant!(next.ver >= self.ver, "a replica's view version never decreases: chunk {chunk}");
            invariant!(
                next.last == self.last || next.written == next.promised,
                "only a merge under the newest fence moves `last` without a record: chunk {chunk}"
            );
        }
    }

    /// Checks that this replica may take the record.
    pub fn check_record(&self, header: &WriteHeader) {
        let chunk = self.chunk;
        invariant!(header.epoch >= self.promised, "a replica takes no record below its promised epoch: chunk {chunk}");
        invariant!(header.replica == self.replica, "a replica takes only its own records: chunk {chunk}");
        invariant!(!self.unclean, "an unclean replica takes no record (L4): chunk {chunk}");
        invariant!(
            header.epoch == self.promised || header.stable == self.last,
            "a new lease holder starts where the replica ends (L1): chunk {chunk}"
        );
    }
}
