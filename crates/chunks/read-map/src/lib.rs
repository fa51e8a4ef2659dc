//! A cache of a chunk store's block map in shared memory, with which clients on the same host read the store's files themselves.
//! See `docs/internals/protocols/direct-reads.md`.
//!
//! The server never waits for a client, so it can overwrite or reuse a location during a read. It first withdraws the location,
//! which changes the generation of its entry. The client compares the generations after its read. The checksum alone would not
//! be enough: all blocks that end in their own CRC32C, as many file systems write them, have the same checksum.
#![forbid(unsafe_code)]

mod layout;
mod publisher;
mod reader;
#[cfg(test)]
mod tests;

/// `tests/model.rs` compiles the other modules with the atomics of a model checker in place of these.
mod memory {
    pub use host::direct::SharedWords;
    pub use std::sync::atomic::{AtomicU64, fence};
}

pub use layout::{Block, ReplicaInfo, UnitInfo};
pub use publisher::{Priority, Publisher};
pub use reader::{Extent, Plan, Reader, Wanted};
