//! Digest-based resync, for a replica whose resync base may differ anywhere. The source and the joining replica both read
//! each piece, and only pages whose digests differ cross the network.
//!
//! Reusing a page is equivalent to fetching it at the moment the source read it: a block of the joining replica changes
//! only through a record of this join, and such a block would not be fetched either.

use super::source::split_request_id;
use super::{Resync, note_fetched};
use crate::replicas::Context;
use crate::validation::as_cs;
use crate::work::{PageDigest, Work};
use marks::coverage_point;
use replica::rules::Rules;
use sha2::{Digest, Sha256};
use types::{ChunkId, NodeId, ReplicaId, UNIT};
use wire::ReplicaReply;

/// Returns a digest of each 64 KiB page. The stored checksums are too weak for this: all blocks that end with their own
/// CRC32C have the same checksum.
pub(super) fn page_digests(rules: &Rules, data: &[u8]) -> Vec<PageDigest> {
    let digest = |page: &[u8]| match rules.digests_are_strong {
        true => Sha256::digest(page).into(),
        false => Sha256::digest(checksum::crc32c(page).to_le_bytes()).into(),
    };
    data.chunks(UNIT as usize).map(digest).collect()
}

impl Resync {
    /// Handles the source's digests of a piece by reading the same piece locally.
    pub fn on_source_digests(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        reply: &ReplicaReply,
        id: u64,
        theirs: Vec<PageDigest>,
    ) {
        let (chunk, (to, piece)) = (reply.chunk, split_request_id(id));
        let Some(pull) = self.pulls.get_mut(&chunk).filter(|p| p.to == to) else { return };
        let Some((offset, length)) = as_cs(from).and_then(|cs| pull.piece(piece, cs, reply.epoch)) else { return };
        if pull.repeats(piece, reply, cx.now) {
            return;
        }
        note_fetched(cx, pull, reply);
        let work = Work::Compare { chunk, to, piece, theirs };
        if reply.refusal.is_none()
            && cx.storage.start(work, |store, ticket, fx| store.read(ticket, chunk, offset, length, true, fx)).is_ok()
        {
            pull.storing(piece);
        } else {
            // Fall back to fetching the piece, which has the error handling.
            pull.compared(piece, |_| false);
        }
    }
    /// Compares the local content of a piece with the source's digests. `own` is empty if the local read failed.
    pub fn compare_piece(
        &mut self,
        rules: &Rules,
        chunk: ChunkId,
        to: ReplicaId,
        piece: u32,
        theirs: &[PageDigest],
        own: &[u8],
    ) {
        let own = page_digests(rules, own);
        if let Some(pull) = self.pulls.get_mut(&chunk).filter(|pull| pull.to == to) {
            coverage_point!("pull.compared");
            pull.compared(piece, |page| own.get(page).is_some_and(|digest| theirs.get(page) == Some(digest)));
        }
    }
}
