//! Operations on a whole repository.

pub mod delete;
mod packs;
pub mod prune;
mod usage;
pub mod verify;
mod walk;
