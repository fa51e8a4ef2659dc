//! Describes each administrative operation once, for the commands, the REST API and the dashboard.
//!
//! A row of the [`table`] names an operation's route, rights, handler, commands and effect. The types of the handler parse its
//! input, and generate the OpenAPI document and the output of `--json`. So the comments on those types are written for users.
//!
//! An operation that destroys something returns a [`Destruction`]. That gives it an identity, a guard and an audit record,
//! whether a command or a request runs it.
#![forbid(unsafe_code)]

mod arguments;
mod caller;
mod destruction;
pub mod destructive;
mod effect;
mod error;
mod idempotency;
mod input;
mod operation;
mod output;
mod paging;
pub mod printed;
mod request;
mod resources;
mod running;
mod secrets;
pub mod table;
mod upload_pipe;
mod values;

pub use arguments::Arguments;
pub use caller::{Caller, Needs};
pub use destruction::{Confirmed, Destruction, Impact};
pub use error::{Cause, Error};
pub use input::{EXPECT_PARAMETER, KEY_HEADER, Part, Type};
pub use operation::{Lane, Operation};
pub use output::{Reply, Shape};
pub use request::{Prepared, Server};
pub use resources::hosts::hosts_and_upgrade;
pub use resources::space::SpaceBreakdown;
pub use values::ImpactId;

use request::Call;

/// The start of every route's path.
pub const PREFIX: &str = "/api/v2";
