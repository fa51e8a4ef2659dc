//! The chunk server, which serves the replicas in a chunk store according to the replication protocol.
//!
//! [`ChunkServer`] is a state machine without I/O: it consumes messages and disk completions, and produces messages and
//! disk operations. `replica::member` decides which requests are served, and the store holds the durable state. This
//! crate connects the two, tracks pending replies, fetches data for joins, merges and replacements, scrubs the store
//! and maintains the link to the metadata cluster.
#![forbid(unsafe_code)]

mod backlog;
mod config;
mod digests;
mod disk_report;
mod linger;
mod listing;
mod mds_link;
mod merge;
mod pull;
mod rate_limit;
mod resync;
mod rollback;
mod scrub;
mod serve;
mod server;
mod store_upkeep;
mod tails;
mod takeover;
mod trash;
mod volatile;

pub use config::ChunkConfig;
pub use scrub::Pace;
pub use server::ChunkServer;
