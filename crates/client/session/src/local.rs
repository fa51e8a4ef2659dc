//! This host's identity, and the files of its configuration.

pub mod json_file;
pub mod keys;
pub mod location;
pub mod node;
pub mod service_user;
pub mod timed_read;
