//! The chunk server, which serves the replicas in a chunk store according to the replication protocol.
//!
//! [`ChunkServer`] is a state machine without I/O: it consumes messages and disk completions, and produces messages and
//! disk operations. `replica::member` decides which requests are served, and the store holds the durable state. The
//! server only routes inputs to these components, each of which may use those above it in the list:
//!
//! - `storage` owns the store, its pending operations, its errors and the trash.
//! - `replicas` tracks what the store has completed for each replica, admits requests and builds replies.
//! - `read_load` counts the memory of reads and of their replies.
//! - `direct_readers` fills the read map for the clients that read the store's files themselves.
//! - `versions` serves and trims the old content that snapshots need.
//! - `requests` serves the writes, reads and flushes of lease holders, and queues requests beyond the [`Bounds`].
//! - `resync` fetches data for joins, merges and replacements, and serves it to other servers.
//! - `stripes` serves and builds the shards of erasure-coded chunks.
//! - `fences` blocks former lease holders.
//! - `paths` checks and relays for clients that cannot reach a server.
//! - `ledger` keeps what a restore of the metadata must not undo.
//! - `link` registers with the metadata cluster and sends heartbeats.
//! - `scrub` finds and repairs corruption.
#![forbid(unsafe_code)]

mod bounds;
mod caches;
mod config;
mod direct_readers;
mod fences;
mod ledger;
mod link;
mod pace;
mod paths;
mod permits;
mod read_load;
mod replicas;
mod requests;
mod resync;
mod scrub;
mod server;
mod storage;
mod stripes;
mod validation;
mod versions;
mod work;

pub use bounds::{Bounds, PendingWork};
pub use caches::Caches;
pub use config::ChunkConfig;
pub use pace::Pace;
pub use server::ChunkServer;
pub use stripes::{Coded, Coding};
