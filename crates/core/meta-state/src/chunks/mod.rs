//! File chunks, their views, the chunk servers that store their replicas, and tombstones of obsolete replicas.

mod admin_state;
mod alloc;
mod check;
mod index;
mod record;
mod servers;
#[cfg(test)]
mod tests;
mod views;

pub use admin_state::{AdminState, admin_state_since, serving};
pub use alloc::{MINT_MAX, check_placement};
pub use index::Chunks;
pub use record::{
    ChunkRecord, Loss, all_after, file_chunks, get, has_resync_base, last_index, losses, mapped, may_have_allocated,
    record_loss, remove_all_tombstones, remove_tombstone, tombstones,
};
pub use servers::{Registration, Server, new_server, register, server, servers};
