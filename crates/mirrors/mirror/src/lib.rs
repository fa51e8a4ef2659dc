//! Decides what a mirror between two clusters sends, and how its roles change. See `docs/internals/protocols/mirroring.md`.
//!
//! This crate performs no I/O. A [`Side`] is the state machine of one cluster, and acts through a [`Site`]. Any call of the site
//! may be the last one before a crash, so the order of those calls is the protocol.
//!
//! | Module | Job |
//! |---|---|
//! | `record` | What a cluster stores about a mirror. |
//! | [`member`] | The names by which both clusters know a mirror's volumes. |
//! | `membership` | Adds, removes, renames and replaces volumes. |
//! | `message` | What the clusters send each other. |
//! | `site` | The steps that a cluster provides. |
//! | `sender` | Chooses the recovery point and the bases, and sends the changes. |
//! | `receiver` | Checks and applies the requests of the peer. |
//! | `roles` | Switch, promotion, failback and removal. |
//! | `status` | When a mirror is due, and whether it is healthy. |
#![forbid(unsafe_code)]

pub mod member;
mod membership;
mod message;
mod receiver;
mod record;
mod refusal;
mod roles;
mod sender;
mod site;
mod status;

pub use message::{Frame, Offer, Reply, Request, Transfer};
pub use receiver::is_in_scope;
pub use record::{Mirror, Point, Role, Settings};
pub use refusal::Refusal;
pub use site::{Found, Partial, Rules, Side, Site, Snapshot, Volume};
pub use status::{Attempt, Failure, Health, Progress, Status};
