//! Disk images as files in snapshots.

pub mod backup;
pub mod catalog;
mod geometry;
mod layout;
pub mod reader;
pub mod restore;
mod session;
pub mod source;
mod upload;
