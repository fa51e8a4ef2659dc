//! File chunks, their views, the chunk servers that store their replicas, and tombstones of obsolete replicas.

mod admin_state;
mod alloc;
mod by_server;
mod check;
mod conversions;
mod gaps;
mod index;
mod overlays;
mod record;
mod salvage;
mod servers;
mod stripes;
#[cfg(test)]
mod tests;
mod unfinished;
mod views;

pub use admin_state::{AdminState, admin_state_since, serving};
pub use alloc::{MINT_MAX, check_placement};
pub use by_server::{Overlap, Redundancy, ReplicaIndex};
pub use conversions::{EncodingChange, NewStripe, Place};
pub use gaps::{last_skipped, newest_before, skip_ids};
pub use index::Chunks;
pub use overlays::{encodable_indexes, is_first_view, overlay_index};
pub use record::{
    ChunkRecord, Loss, all_after, file_chunks, get, has_resync_base, losses, mapped, mapped_after, may_have_allocated,
    record_loss, remove_tombstone, tombstones, tombstones_from,
};
pub use salvage::files_with_lost_chunks;
pub use servers::{FIRST_CS, Registration, Server, adopt, new_server, register, server, servers};
pub use stripes::{Origin, StripeRecord, StripeTotals, Stripes, stripe};
pub use unfinished::{
    CHANGED_CHUNKS_MAX, Change, is_truncating, lowest_min, remove_all_tombstones, remove_tombstones, unfinished,
};
