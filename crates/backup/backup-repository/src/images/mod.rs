//! Disk images as files in snapshots.

pub mod backup;
pub mod catalog;
pub mod geometry;
pub mod layout;
pub mod partial_file;
pub mod reader;
pub mod restore;
pub mod session;
pub mod source;
mod upload;
