//! Stores mirrors and their peers, and transfers volumes between two clusters. The `mirror` crate makes the decisions.
//!
//! | Module | Job |
//! |---|---|
//! | [`peers`] | Pairs two clusters, and stores their keys. |
//! | `token` | The text that one cluster's operator passes to the other. |
//! | `channel` | An authenticated and encrypted connection. |
//! | [`store`] | Lists and locks the mirrors. |
//! | `members` | Finds the volumes of a mirror. |
//! | `sources` | What the commands on volumes do for a mirror's source. |
//! | `copies` | Names, checks and releases the copies. |
//! | `properties` | What a copy takes over besides the content. |
//! | `quota` | Limits the sizes of a peer's copies. |
//! | `site` | Runs the steps of the state machine in this cluster. |
//! | `outgoing` | Sends requests and streams. |
//! | `incoming` | Serves one connection of a peer. |
//! | `commands` | The operations of an operator. |
//! | `service` | Accepts connections, and starts the transfers that are due. |
#![forbid(unsafe_code)]

mod channel;
mod commands;
mod copies;
#[cfg(test)]
mod fixtures;
mod incoming;
mod members;
mod outgoing;
pub mod peers;
mod properties;
mod quota;
mod service;
mod site;
mod sources;
pub mod store;
mod token;

pub use commands::{Change, Local, Outcome};
pub use service::serve;
pub use sources::{effect_of_deletion, prepare_replacement, release_if_orphaned};
pub use token::Token;
