//! This host's identity, and the files of its configuration.

pub mod json_file;
pub mod keys;
pub mod node;
pub mod timed_read;
