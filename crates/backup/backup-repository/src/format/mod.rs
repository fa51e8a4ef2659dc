//! The encodings of restic's repository format, as specified by `doc/design.rst` in restic's sources.

pub mod config;
pub mod crypto;
pub mod envelope;
mod go_string;
pub mod id;
pub mod json;
pub mod key_file;
pub mod node;
pub mod pack;
pub mod snapshot;
pub mod tree;
