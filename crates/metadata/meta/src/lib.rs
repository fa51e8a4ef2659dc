//! The metadata server. It runs Raft around the replicated state and, on the leader, manages everything that lives only
//! in memory: leases, fences, takeovers, joins and failure detection. A [`MetaServer`] is a [`host::node::Node`].
//!
//! Each component owns its state, and uses only components that are listed before it. One whose work involves many
//! others has a handler: a struct that borrows them for one call.
//!
//! - Foundations: [`limits`], the [`budget`] that bounds each turn, the [`backlog`] of messages beyond it, [`config`],
//!   the cursors and the status of [`background`] jobs, [`chunk_set`], the read-only [`context`], and the clients'
//!   [`requests`].
//! - Metadata cluster: [`log`] proposes and applies commands, [`divergence`] compares the servers' states, [`members`]
//!   tracks the servers and the paths to them, and changes the Raft membership, and [`capacity`] limits the size of the state.
//! - Chunk servers: [`observations`] collects facts for the monitor, [`hold`] stops the cluster while its metadata is
//!   out of date, and [`servers`] is the registry, which also places replicas.
//! - Disasters: [`ledger`] has the chunk servers keep what a restore must not undo.
//! - Sessions: [`sessions`] tracks the attached clients, [`volumes`], [`owner_quotas`] and [`details`] hold the rules for special files,
//!   [`attr_caches`] and [`leases`] record what the clients cache and hold, [`fences`] ends sessions against their
//!   will, and [`displaced`] stops those that have lost an exclusive volume. [`volume_status`] reports the health and
//!   the load of each volume.
//! - Chunks: [`views`] changes views, [`joins`] adds replicas, [`takeovers`] settles chunks, [`suspects`] finds those
//!   that need it, and [`maps`] locates and allocates them.
//! - Requests: [`permissions`] restricts client-only hosts, [`grants`] decides when a waiter gets its lease,
//!   [`directories`] grants and recalls directory leases, [`namespace`] prepares operations for the log, and [`clients`]
//!   attaches, renews and expires sessions.
//! - Snapshots: [`snapshots`] takes, schedules, limits and trims the native snapshots of files. Like erasure coding, it commits
//!   its changes under a [`freeze`].
//! - Repair: [`recovery`] decides which chunks gain or lose replicas, and [`salvage`] recovers from disasters.
//! - Erasure coding: [`encoding`] turns quiet chunks into stripes and back, and repairs and moves their shards.
//! - Agents: [`ha`] serves the HA store, and [`nodes`] serves node leases, service groups and the lock manager.
//! - Operators: [`census`] counts chunks by state, [`risks`] finds single points of failure, and [`reporting`] builds
//!   reports and writes events. [`web_tokens`] recognises the dashboard's list of tokens.
//! - The [`dispatcher`] owns all components and routes inputs to them.
#![forbid(unsafe_code)]

mod attr_caches;
mod background;
mod backlog;
mod bases;
mod budget;
mod capacity;
mod census;
mod chunk_set;
mod clients;
mod config;
mod context;
mod details;
mod directories;
mod dispatcher;
mod displaced;
mod divergence;
mod encoding;
mod fences;
mod freeze;
mod grace_periods;
mod grants;
mod ha;
mod hold;
mod holders;
mod joins;
mod leases;
mod ledger;
mod limits;
mod log;
mod maps;
mod members;
mod namespace;
mod nodes;
mod observations;
mod owner_quotas;
mod permissions;
mod recovery;
mod relays;
mod reporting;
mod requests;
mod reserved_names;
mod risks;
mod salvage;
mod servers;
mod sessions;
mod snapshots;
mod suspects;
mod takeovers;
mod tokens;
mod views;
mod volume_status;
mod volumes;
mod web_tokens;

pub use config::{HostOptions, MetaConfig};
pub use dispatcher::MetaServer;
pub use log::{StateError, apply_entry, entry_payload, load_state};
