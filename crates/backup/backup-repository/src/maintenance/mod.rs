//! Operations on a whole repository.

pub mod delete;
pub mod prune;
mod usage;
pub mod verify;
mod walk;
