//! Operations on snapshots and their stores, which the `manage` crate presents. They call the servers of `csnapd`, and copy
//! data through ordinary volume requests. Nothing here prints.
#![forbid(unsafe_code)]

pub mod catalog;
pub mod interval;
pub mod lookup;
pub mod mapped;
pub mod receive;
pub mod recover;
pub mod rollback;
pub mod send;
pub mod snapshots;
pub mod stores;
