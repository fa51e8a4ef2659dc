//! Operations on the snapshots of both engines and on csnap stores, which the `manage` crate presents. They call the leader or
//! the servers of `csnapd`, and copy data through ordinary volume requests. Nothing here prints.
#![forbid(unsafe_code)]

pub mod catalog;
pub mod convert;
pub mod diff;
mod history;
pub mod interval;
pub mod lookup;
pub mod mapped;
mod native;
pub mod receive;
pub mod recover;
pub mod rollback;
pub mod send;
pub mod snapshots;
mod space;
pub mod stores;
mod undo_receive;

pub use native::listing::{CloneBase, NativeSpace, base_of as native_base_of};
