//! The client library. It maintains a session with the metadata cluster and leases on files, replicates writes to all
//! members of a chunk, and validates reads with chunk read leases.
//!
//! A [`Client`] is a [`host::node::Node`]: one state machine without clock, socket or randomness. An application
//! submits [`ClientOp`]s with [`Client::submit`] and collects the results with [`Client::finished`].
//!
//! # Components
//!
//! Each directory is a component with private state, and uses only those listed before it. Where a step needs several
//! components, a short-lived handler borrows them. A component never calls a later one: it returns a result, which
//! `files` or `dispatch` routes.
//!
//! Client-wide:
//!
//! - `env`: the configuration, the clock, ids, and what has to run next.
//! - `operations`: the operations in flight and their results.
//! - `session`: the connection to the metadata leader.
//! - `quota`: the accounts of the byte quotas of directories, users and groups.
//! - `calls` and `queries`: exactly-once calls to the leader, and queries about the cluster.
//! - `attr_cache`: which attributes a front end may cache.
//! - `inspections`: on-demand scrubs of single replicas.
//! - `locks`: application file locks.
//! - `servers`: what is known about each chunk server, including its read lease.
//! - `detours`: the chunk servers that are reached through another one.
//! - `direct`: reads from the files of the chunk servers on this host.
//! - `snapshots`: reads of native snapshots, which need no lease.
//!
//! With a part for each file, and mostly a client-wide part too:
//!
//! - `lease`: the file lease, and when to request or return it.
//! - `page_cache`: the content that a front end has cached under the lease.
//! - `durability`: unflushed records and lost writes.
//! - `chunks`: the chunk map, and each chunk's view and sequencer.
//! - `fetch`: reads of one range from a chunk's members.
//! - `size`: the size and modification time, and their reports to the leader.
//! - `buffer`: dirty bytes and inline data.
//! - `proxy`: the requests that a write proxy executes for shared writers.
//! - `write`: the write path, from queued changes to acknowledged records.
//! - `read`: the read path, from an application's read to its parts and back.
//! - `share`: the shared writer's side, which forwards operations to a write proxy.
//!
//! Above them:
//!
//! - `files`: the table of files. It routes between the parts of one file.
//! - `flush`: flushes, which can span many files.
//! - `writeback`: directory leases, and the namespace changes that are made in memory under them.
//! - `dispatch`: the [`Client`], which routes inputs and timers.
#![forbid(unsafe_code)]

mod attr_cache;
mod bitmap;
mod buffer;
mod calls;
mod chunks;
mod config;
mod detours;
mod direct;
mod dispatch;
mod durability;
mod env;
mod event;
mod fetch;
mod files;
mod flush;
mod inspections;
mod lease;
mod locks;
mod op;
mod operations;
mod page_cache;
mod proxy;
mod queries;
mod quota;
mod read;
mod servers;
mod session;
mod share;
mod size;
mod snapshots;
mod window;
mod write;
mod writeback;

pub use attr_cache::DetailsCache;
pub use config::ClientConfig;
pub use direct::DirectReadStats;
pub use dispatch::{Client, ClientStats};
pub use event::{Event, REVOKE_MAX};
pub use files::FileView;
pub use op::{ClientAnswer, ClientError, ClientOp, Extent, LockAction, LockCall, SnapshotOp};
pub use session::Admission;
pub use writeback::{InvalidLog, LogStore, Unfinished, WritebackStats};

/// The former name of [`LockAction`], kept for existing programs.
#[doc(hidden)]
pub use self::LockAction as LockWish;
