//! Drives the file system with kernel requests, and checks its replies and what it submits.

mod block_counts;
mod guarantees;
mod lifecycle;
mod listing_and_copying;
mod metadata_cache;
mod recorder;
