//! Presents the state of a cluster: as a verdict, tables, JSON, metrics and a web page. `status`, `stat`, `top` and the
//! dashboard all use it, so they agree. Only [`top`] writes to the terminal.
#![forbid(unsafe_code)]

pub mod metadata;
mod metrics;
pub mod nodes;
mod page;
pub mod resources;
pub mod restore;
pub mod risks;
pub mod servers;
mod source;
pub mod stat;
pub mod status;
pub mod stores;
pub mod top;
mod verdict;
pub mod view;
pub mod volumes;

pub use source::Source;
pub use verdict::{Level, Verdict};
