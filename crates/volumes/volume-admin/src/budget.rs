//! Keeps commands within the space that background work may use.
//!
//! The [`guard`] announces what a command needs before it starts. The [`reserve`] stops a restore or an incoming mirror while it
//! runs. Both take their figures from the crate `capacity`.

pub mod guard;
mod reports;
pub mod reserve;

pub use capacity::Estimate;
pub use reports::report;

/// What the operator can do about a lack of space.
pub const REMEDY: &str = "Add a disk, free space, or lower the setting `mds.alloc.guest_reserve`";
