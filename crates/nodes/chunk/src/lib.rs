//! Chunk server: serves copies by the replication rules out of a chunk store.
//!
//! [`ChunkServer`] is a pure node: messages and disk completions in, messages and disk operations out. Which request is
//! served is decided by `replica::member`; the store keeps what must survive; what is here joins the two, remembers who
//! waits for an answer, fetches content for joins, merges and replacements, and keeps in touch with the metadata group.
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
