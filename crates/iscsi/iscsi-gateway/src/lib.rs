//! Runs one gateway of an iSCSI target: the protocol server of `iscsi`, on the cluster's volumes, with the configuration of
//! `iscsi-cluster`, and coordinated with the target's other gateways through the host agent.
#![forbid(unsafe_code)]

mod process;
mod restart;
mod server;

pub use process::{Options, serve};
