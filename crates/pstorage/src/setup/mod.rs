//! Commands that create clusters and servers, and that start and check them on a host.

pub mod auth;
pub mod dev;
pub mod discover;
pub mod hwflush;
pub mod make;
pub mod service;
pub mod ssd;
