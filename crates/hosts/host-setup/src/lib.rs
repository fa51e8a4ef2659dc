//! Sets up a host: it creates the repositories of [metadata servers](mds) and [chunk servers](cs), [authenticates](auth) the
//! host, and registers and controls its [services](service). [`bootstrap`] does all of that in one call.
//!
//! This adds a chunk server to a cluster without a password, and starts it:
//!
//! ```no_run
//! use daemon::registry::Kind;
//! use host_setup::cs::{self, CsOptions};
//! use host_setup::service::{self, Verb};
//! use session::{cluster::ClusterSpec, observer::Unattended};
//!
//! let options = CsOptions::new("/disk1/cs".into());
//! let created = cs::create(&ClusterSpec::named("mycl"), &options)?;
//! service::register(Kind::Cs, "mycl", created.id.0, &options.repository, &Unattended)?;
//! let servers = service::select(Kind::Cs, Some("/disk1/cs"))?;
//! servers.control(Verb::Start, "/usr/bin/pstorage".as_ref(), |server, change| println!("{server}: {change:?}"))?;
//! # Ok::<(), anyhow::Error>(())
//! ```
#![forbid(unsafe_code)]

mod addresses;
pub mod auth;
pub mod bootstrap;
pub mod container;
pub mod cs;
pub mod dev;
pub mod discover;
pub mod disk;
pub mod dissolve;
pub mod host_config;
pub mod manager;
pub mod mds;
pub mod memory;
mod reachability;
pub mod service;
pub mod site;
pub mod ssd;
pub mod token;
