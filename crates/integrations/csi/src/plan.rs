//! The driver's decisions. They depend only on a request and on the state that the caller has read.

pub mod attachment;
pub mod capability;
pub mod capacity;
pub mod claims;
pub mod condition;
pub mod driver;
pub mod format;
pub mod manifests;
pub mod names;
pub mod page;
pub mod parameters;
pub mod pod_volumes;
pub mod release;
