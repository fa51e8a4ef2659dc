//! Access to the objects and blobs of a repository, regardless of what they contain.

pub mod blobs;
mod cache;
pub mod damage;
pub mod index;
pub mod index_state;
pub mod index_writer;
pub mod keys;
pub mod lock;
pub mod objects;
pub mod packer;
pub mod read_log;
pub mod store;
pub mod trees;
