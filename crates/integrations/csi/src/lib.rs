//! The Container Storage Interface (CSI) driver, through which Kubernetes provisions, attaches and mounts volumes.
//!
//! `plan` decides and performs no I/O. `controller` and `node` read the present state for every call, and take the steps that
//! are still missing, so they store no state of their own. Only `grpc` is asynchronous. Except for a restored
//! backup, no data passes through this crate: each staged volume has a `pstorage map` or `pstorage mount` process, which
//! outlives the driver.
#![deny(unsafe_code)]

#[macro_use]
extern crate terminal;

#[macro_use]
mod error;

mod access;
mod command;
mod completeness;
mod controller;
mod failover;
mod grpc;
mod helper;
mod metrics;
mod node;
mod operations;
mod plan;
mod print_volumes;
mod programs;
mod space;
mod write_test;

pub use command::Csi;
