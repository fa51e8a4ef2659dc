//! The cluster information base (CIB): the XML form of [`ha_policy::model::Cluster`].
//!
//! [`read()`] accepts the dialects of Heartbeat 2.0 and Pacemaker 1.x to 3.x. [`write()`] produces the schema
//! [`SCHEMA`], which Pacemaker 2.1.5 and later accept. Neither touches a file or the network.

mod decode;
mod diagnostic;
pub mod limits;
mod options;
mod pattern;
mod read;
mod shape;
mod write;
mod xml;

pub use diagnostic::{Error, Finding, Severity};
pub use pattern::match_fencing_patterns;
pub use read::{Document, read};
pub use write::{SCHEMA, write};
