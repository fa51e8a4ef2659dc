//! Commands that report the health, load and speed of a cluster.

pub mod bench;
pub mod events;
pub mod notify;
pub mod report;
pub mod space;
pub mod stat;
pub mod status;
pub mod web;
