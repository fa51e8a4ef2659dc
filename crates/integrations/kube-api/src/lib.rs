//! A small blocking client of the Kubernetes API, for programs that run in a pod.
#![forbid(unsafe_code)]

mod api;
mod events;
mod restore;

pub use api::{Api, Unreachable};
pub use events::{Events, Severity};
pub use hyper::Method;
pub use restore::RestorePhase;
