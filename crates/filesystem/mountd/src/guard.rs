//! The guard process, which waits for the process that serves a mount. If that process is killed, the guard reports its
//! death to the cluster at once, so other hosts can take over its leases and locks without waiting for a timeout.

use crate::background::{READY, SERVER, detach, spawn};
use anyhow::{Context, Result};
use client::ClientOp;
use connect::cluster::ClusterSpec;
use connect::link::Link;
use std::time::Duration;
use types::{Incarnation, NodeId};

/// Time limit for reaching the cluster. After it, the cluster will have detected the death by itself.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts the server process, reports that the mount is ready, and waits for the server to exit. Fails if it cannot be
/// started.
pub(crate) fn guard(at: &ClusterSpec) -> Result<()> {
    let (mut server, me) = spawn(SERVER, "")?;
    let me = Incarnation(me.parse().context("the mount process did not report its client id")?);
    detach(READY);
    let status = server.wait()?;
    if !status.success() {
        tracing::warn!("the mount process exited with {status}");
        match report_death(at, me) {
            Ok(()) => tracing::warn!("reported the failure to the cluster; unmount and mount again"),
            Err(e) => tracing::warn!("failed to report the failure to the cluster: {e:#}; unmount and mount again"),
        }
    }
    Ok(())
}

fn report_death(at: &ClusterSpec, node: Incarnation) -> Result<()> {
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    link.submit(ClientOp::Death { node: NodeId::Client(node), incarnation: node });
    // The session is closed on the same connection, so the report is delivered first.
    link.close()
}
