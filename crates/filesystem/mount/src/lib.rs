//! Exposes a cluster as a local file system by translating FUSE requests into client library operations.
//!
//! [`FileSystem`] holds the logic and does no I/O: it receives kernel requests and client results, and decides what to
//! reply and what to submit. [`serve`] is the single-threaded event loop that drives it, the client and the FUSE queue.
//!
//! FUSE node ids are the cluster's inode numbers, except for the aliases of directories that another host has moved. The
//! root is 1 on both sides; a mounted subdirectory swaps numbers with it.
#![forbid(unsafe_code)]

mod acls;
mod appends;
mod attributes;
mod block_counts;
mod caller;
mod case_search;
mod changes;
mod completion;
mod cookies;
mod copy_range;
mod dentries;
mod directories;
mod directory_nodes;
mod errors;
mod files;
mod flags;
mod future_times;
mod generations;
mod held_ranges;
mod inherited_snapshots;
mod locks;
mod metadata_cache;
mod name_cache;
mod namespace;
mod offline;
mod pages;
mod pending;
mod privileges;
pub mod read_cache;
mod recent_lookups;
mod retries;
pub mod serve;
mod snapshots;
mod space;
mod sync;
mod system;
mod vanished;

pub use system::{After, Cache, FileSystem, Settings, Shell};
