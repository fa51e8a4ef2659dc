//! Runs a host's agent: the state machine of `agent` on the sockets of `agentd`, together with the HA manager, the iSCSI
//! gateways and the snapshot servers that the cluster assigns to the node.
#![forbid(unsafe_code)]

mod metrics;
mod placement;
mod process;
mod services;
mod table;

pub use process::{Options, run};
pub use services::base_command;
