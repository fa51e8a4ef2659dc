//! Commands for the file system.

pub mod attributes;
pub mod encode;
pub mod fs;
pub mod locks;
pub mod mount;
mod owners;
pub mod share;
