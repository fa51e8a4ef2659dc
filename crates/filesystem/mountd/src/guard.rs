//! The guard process, which waits for the process that serves a mount. If that process is killed, the guard sends the changes
//! that it had only in memory. It then reports the death to the cluster, so other hosts can take over the mount's leases and
//! locks without waiting for a timeout.

use crate::background::{READY, SERVER, detach, spawn};
use crate::change_log::ChangeLog;
use anyhow::{Context, Result, ensure};
use client::{ClientOp, Unfinished};
use session::cluster::ClusterSpec;
use session::link::Link;
use std::path::Path;
use std::time::{Duration, Instant};
use types::plural;
use types::{Incarnation, NodeId};

/// Time limit for reaching the cluster if nothing is left to send. After it, the cluster will have detected the death by itself.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the server process, reports that the mount is ready, and waits for the server to exit. Fails if it cannot be
/// started.
pub(crate) fn guard(at: &ClusterSpec, point: &Path) -> Result<()> {
    let (point, log) = (std::path::absolute(point)?, ChangeLog::create().ok());
    let (mut server, me) = spawn(SERVER, "", log.as_ref().map(ChangeLog::variable))?;
    let me = Incarnation(me.parse().context("the mount process did not report its client id")?);
    // Tells the two processes apart in `ps` and `top`.
    let _ = rustix::thread::set_name(c"pstorage-guard");
    detach(READY);
    let status = server.wait()?;
    if status.success() {
        return Ok(());
    }
    tracing::warn!("the mount process exited with {status}");
    let replayed = log.map_or(Ok(false), |log| replay(at, &point, &log));
    if let Err(e) = &replayed {
        tracing::error!("its newest changes may be lost: {e:#}");
    }
    match if matches!(replayed, Ok(true)) { Ok(()) } else { report_death(at, me) } {
        Ok(()) => tracing::warn!("reported the failure to the cluster; unmount and mount again"),
        Err(e) => tracing::warn!("failed to report the failure to the cluster: {e:#}; unmount and mount again"),
    }
    Ok(())
}

/// Finishes the mount's work and ends its session. Returns false if it has logged nothing.
fn replay(at: &ClusterSpec, point: &Path, log: &ChangeLog) -> Result<bool> {
    let (log, mut has_warned) = (log.read()?, false);
    // Like the mount, it waits for as long as the cluster lacks a quorum or chunk servers.
    let (mut link, changes, files) = loop {
        let Some(work) = Unfinished::decode(&log)? else { return Ok(false) };
        let (changes, files) = (work.changes(), work.files());
        match Link::open_for_replay(at, CONNECT_TIMEOUT, point, work) {
            Ok(link) => break (link, changes, files),
            Err(e) if changes + files == 0 => return Err(e),
            Err(e) if !std::mem::replace(&mut has_warned, true) => tracing::warn!(
                "waiting to replay its {} and {}, which are lost if process {} ends: {e:#}",
                plural::count(changes, "change"),
                plural::count(files, "file"),
                std::process::id()
            ),
            Err(_) => {}
        }
        std::thread::sleep(RETRY_INTERVAL);
    };
    link.detach(Duration::MAX)?;
    let stats = link.event_loop().node().writeback_stats();
    ensure!(stats.losses == 0 || changes + files == 0, "its directory leases had been revoked");
    ensure!(stats.lost_files == 0, "{} could not be written", plural::count(stats.lost_files, "new file"));
    tracing::warn!(
        "replayed its {} and {}",
        plural::count(changes, "unsent change"),
        plural::count(files, "unwritten file")
    );
    Ok(true)
}

fn report_death(at: &ClusterSpec, node: Incarnation) -> Result<()> {
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    link.submit(ClientOp::Death { node: NodeId::Client(node), incarnation: node });
    // The session is closed on the same connection, so the report is delivered first.
    link.close()
}

/// Warns when the guard has exited. The process that serves the mount calls it in each iteration.
pub(crate) fn watch() -> impl FnMut() {
    let (mut guard, mut checked) = (rustix::process::getppid(), Instant::now());
    move || {
        if checked.elapsed() >= WATCH_INTERVAL {
            checked = Instant::now();
            if guard.take_if(|guard| Some(*guard) != rustix::process::getppid()).is_some() {
                tracing::warn!("the mount's guard has exited, so a crash would lose the newest changes; mount again");
            }
        }
    }
}
