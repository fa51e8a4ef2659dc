//! Directories as ordinary trees, under their own paths in a snapshot.

pub mod backup;
mod budget;
mod content;
pub mod links;
pub mod lookup;
pub mod restore;
mod scan;
pub mod source;
pub mod summary;
