//! The chunk server, which serves the replicas in a chunk store according to the replication protocol.
//!
//! [`ChunkServer`] is a state machine without I/O: it consumes messages and disk completions, and produces messages and
//! disk operations. `replica::member` decides which requests are served, and the store holds the durable state. This
//! crate connects the two, tracks pending replies, fetches data for joins, merges and replacements, scrubs the store
//! and maintains the link to the metadata cluster.
#![forbid(unsafe_code)]

mod allowance;
mod backlog;
mod care;
mod config;
mod digests;
mod disk_report;
mod fill;
mod group;
mod linger;
mod live;
mod merge;
mod pull;
mod rollback;
mod serve;
mod server;
mod tails;
mod takeover;
mod trash;

pub use care::Pace;
pub use config::ChunkConfig;
pub use server::ChunkServer;
