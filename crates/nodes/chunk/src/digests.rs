//! Digest-based resync, for a join whose resync base may differ anywhere. The source and the joining replica both read
//! each piece, and only pages whose digests differ cross the network.
//!
//! Reusing a page is equivalent to fetching it at the moment the source read it: a block of the joining replica changes
//! only through a record of this join, and such a block would not be fetched either.

use crate::resync::split_request_id;
use crate::server::{ChunkServer, Work, as_cs};
use chunk_store::Ticket;
use marks::mark;
use sha2::{Digest, Sha256};
use types::{ChunkId, NodeId, ReplicaId, UNIT};
use wire::ReplicaReply;

/// SHA-256 (FIPS 180-4) of a page.
pub(crate) type PageDigest = [u8; 32];

impl ChunkServer {
    /// Returns a digest of each 64 KiB page. The stored checksums are too weak for this: all blocks that end with their
    /// own CRC32C have the same checksum.
    pub(crate) fn digests(&self, data: &[u8]) -> Vec<PageDigest> {
        let of = |page: &[u8]| match self.cfg.rules.digests_are_strong {
            true => Sha256::digest(page).into(),
            false => Sha256::digest(checksum::crc32c(page).to_le_bytes()).into(),
        };
        data.chunks(UNIT as usize).map(of).collect()
    }
    /// Handles the source's digests of a piece by reading the same piece locally.
    pub(crate) fn on_source_digests(&mut self, from: NodeId, ans: &ReplicaReply, id: u64, theirs: Vec<PageDigest>) {
        let (chunk, (to, id), ticket) = (ans.chunk, split_request_id(id), self.ticket());
        let Some(p) = self.pulls.get_mut(&chunk).filter(|p| p.to == to && p.epoch == ans.epoch) else { return };
        let Some((offset, length)) = as_cs(from).and_then(|cs| p.piece(id, cs)) else { return };
        if ans.refusal.is_none() && self.store.read(Ticket(ticket), chunk, offset, length, true, &mut self.sfx).is_ok()
        {
            p.storing(id);
            self.works.insert(ticket, Work::Compare { chunk, to, id, theirs });
        } else {
            // Fall back to fetching the piece, which has the error handling.
            p.compared(id, |_| false);
        }
    }
    /// Compares the local content of a piece with the source's digests. `own` is empty if the local read failed.
    pub(crate) fn compare_piece(&mut self, chunk: ChunkId, to: ReplicaId, id: u32, theirs: &[PageDigest], own: &[u8]) {
        let own = self.digests(own);
        if let Some(p) = self.pulls.get_mut(&chunk).filter(|p| p.to == to) {
            mark!("pull.compared");
            p.compared(id, |page| own.get(page).is_some_and(|d| theirs.get(page) == Some(d)));
        }
    }
}
