//! Runs a cluster's servers in the pods of a DaemonSet; see `docs/internals/protocols/kubernetes.md`.
//!
//! Each pod is a `member`, which sets up its node and keeps the node's servers running. One pod at a time is also the `operator`,
//! which admits nodes, issues the CSI driver's keys, delays unsafe drains and replaces deleted nodes. `plan` has the decisions of
//! both, and performs no I/O. Kubernetes holds only what the pods can rebuild from the disks, so a node's servers start without it.
#![forbid(unsafe_code)]

mod command;
mod health;
mod logs;
mod member;
mod objects;
mod operator;
mod plan;
mod pod;
mod release;
mod report;
mod rollout;

pub use command::Kubernetes;
