//! What a node and its event loop exchange so that a client can read the files of a chunk server on its host.
//!
//! A client requests such a read with a [`DiskOp::Read`](crate::disk::DiskOp::Read) that names the server's file, under a tag
//! from [`tag`]. The loop reports success only if the process that shared the memory was still running after the read. A read of
//! no bytes performs only that check.

use crate::disk::Tag;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use types::{CsId, NodeId};

/// A client has at most this many reads in flight. They all fit in the kernel's queue, so none waits for a disk that hangs.
pub const READS_MAX: usize = 512;

/// Memory that a chunk server writes and its clients read. It starts as zeros. A client's mapping is read-only, which allows only
/// relaxed loads.
pub type SharedWords = Arc<dyn AsRef<[AtomicU64]> + Send + Sync>;

/// Allocates such memory within one process, for tests and the simulator.
pub fn words_on_heap(bytes: usize) -> SharedWords {
    Arc::new(Vec::from_iter((0..bytes / size_of::<u64>()).map(|_| AtomicU64::new(0))))
}

/// An event for [`Node::direct_reads`](crate::node::Node::direct_reads).
pub enum DirectEvent {
    /// This memory is shared with the peer until its connection is reset. A server shares the same memory with all clients.
    Shared(NodeId, SharedWords),
    /// A client has just read from this server's disk.
    Used,
}

/// Returns the tag for a read from the disk of `cs`.
pub fn tag(cs: CsId, number: u32) -> Tag {
    Tag(u64::from(cs.0) << 32 | u64::from(number))
}

/// Reverses [`tag`].
pub fn split_tag(tag: Tag) -> (CsId, u32) {
    (CsId((tag.0 >> 32) as u32), tag.0 as u32)
}
