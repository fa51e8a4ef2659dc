//! Connects the snapshot state machines to a cluster. See `docs/internals/protocols/snapshots.md`.

pub mod admin;
pub mod channel;
pub mod damage;
pub(crate) mod devices;
pub mod disk;
pub mod engine;
pub mod manage;
pub mod native;
pub mod presence;
pub mod registry;
pub mod restore;
pub mod rewrite;
pub(crate) mod router;
