//! Waits until a development cluster and its mount work.

use super::HOSTS;
use super::supervisor::Supervisor;
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use client::{ClientAnswer, ClientOp};
use session::cluster::ClusterSpec;
use session::link::Link;
use session::monitor::{Monitor, Snapshot};
use std::path::Path;
use std::time::{Duration, Instant};
use wire::LeaseKind;
use wire::coordination::query::NodeInfo;
use wire::names::{MetaError, MetaOp, MetaOutcome, NewInode};

/// How long to wait for the agents to join before the cluster counts as ready.
const AGENT_TIMEOUT: Duration = Duration::from_secs(20);

/// Waits until the chunk servers have registered and the agents have joined, unless an operator has fenced them. Returns
/// false if a stop was requested first.
pub fn wait_for_hosts(
    at: &ClusterSpec,
    link: &mut Link,
    children: &mut Supervisor<'_>,
    stop: &dyn Fn() -> bool,
) -> Result<bool> {
    let (started, mut monitor) = (Instant::now(), Monitor::of(at, &link.group));
    // The agents of an earlier run are online until their leases expire, but they send no heartbeats.
    let has_joined = |node: &&NodeInfo| node.silent_ms.is_some() || node.fenced_by_operator;
    // A write before the chunk servers have registered would log an error. One that is still missing may be gone for good.
    let is_new = || started.elapsed() < Duration::from_secs(3);
    while !stop() && started.elapsed() < AGENT_TIMEOUT {
        match monitor.poll() {
            Ok(Snapshot { report, .. }) if report.cs.iter().any(|cs| !cs.alive || cs.capacity == 0) && is_new() => {
                link.sleep(Duration::from_millis(20))?;
            }
            Ok(Snapshot { nodes: Some(o), .. }) if o.nodes.iter().filter(has_joined).count() >= HOSTS as usize => break,
            // A cluster from an earlier release has no nodes until its feature level is raised.
            Ok(Snapshot { nodes: None, metadata: Some(_), .. }) => break,
            _ => link.sleep(Duration::from_millis(20))?,
        }
        children.supervise(None)?;
    }
    Ok(!stop())
}

/// Returns the device number of the file system that holds `point`.
pub fn device(point: &Path) -> Result<u64> {
    let found = std::fs::metadata(point);
    Ok(std::os::unix::fs::MetadataExt::dev(
        &found.with_context(|| format!("failed to stat mount point `{}`", point.display()))?,
    ))
}
/// Waits for the mount to appear, then writes and reads 4 KiB through it. Returns false if a stop was requested first.
pub fn wait_mounted(
    link: &mut Link,
    children: &mut Supervisor<'_>,
    stop: &dyn Fn() -> bool,
    (point, outside): (&Path, u64),
) -> Result<bool> {
    let started = Instant::now();
    while device(point).is_ok_and(|d| d == outside) {
        link.poll(Duration::from_millis(10))?;
        if let Some((status, log)) = children.supervise_while_mounting()? {
            let log = std::fs::read_to_string(log).unwrap_or_default();
            bail!("the mount process exited ({status}): {}", log.lines().last().unwrap_or_default());
        }
        if stop() {
            return Ok(false);
        }
        if started.elapsed() > Duration::from_secs(30) {
            bail!("timed out after 30 s waiting for the mount on `{}`; see mount.log", point.display());
        }
    }
    let path = point.join(format!(".pstorage-ready-{:08x}", host::random::nonzero_u64()? as u32));
    let proof = || -> std::io::Result<bool> {
        let mut f = std::fs::File::options().create_new(true).read(true).write(true).open(&path)?;
        std::io::Write::write_all(&mut f, &[0x5a; 4096])?;
        f.sync_all()?;
        let same = std::fs::read(&path)? == [0x5a; 4096];
        std::fs::remove_file(&path)?;
        Ok(same)
    };
    match proof().with_context(|| format!("test write to `{}` through the mount failed", path.display()))? {
        true => Ok(true),
        false => bail!("test write through the mount read back different data; this is a bug"),
    }
}

/// Checks the cluster with a durable 4 KiB write and a read. Returns false if a stop was requested first.
pub fn smoke_test(link: &mut Link, children: &mut Supervisor<'_>, stop: &dyn Fn() -> bool) -> Result<bool> {
    let name = format!(".pstorage-ready-{:08x}", host::random::nonzero_u64()? as u32).into_bytes();
    let new = NewInode { mode: 0o600, uid: 0, gid: 0, mtime: None, exact: true };
    let parent = types::InodeId(1);
    let op = MetaOp::Create { parent, name: name.clone(), new, body: None, layout: None, exclusive: true };
    let t = link.submit(ClientOp::Meta { op, want: LeaseKind::Write });
    let Some(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. })) = wait_for_reply(link, t, children, stop)? else {
        return Ok(false);
    };
    let data = Bytes::from(vec![0x5a; 4096]);
    loop {
        let t = link.submit(ClientOp::Write { ino: attr.ino, offset: 0, data: data.clone(), buffered: false });
        match wait_for_reply(link, t, children, stop) {
            Ok(Some(_)) => break,
            Ok(None) => return Ok(false),
            // The chunk servers are still starting.
            Err(e)
                if e.downcast_ref::<client::ClientError>() == Some(&client::ClientError::Meta(MetaError::NoSpace)) =>
            {
                link.poll(Duration::from_millis(5))?;
            }
            Err(e) => return Err(e),
        }
    }
    let t = link.submit(ClientOp::Flush { ino: Some(attr.ino) });
    if wait_for_reply(link, t, children, stop)?.is_none() {
        return Ok(false);
    }
    let t = link.submit(ClientOp::Read { ino: attr.ino, offset: 0, length: 4096 });
    match wait_for_reply(link, t, children, stop)? {
        Some(ClientAnswer::Data(d)) if d == data => {}
        Some(_) => bail!("test write to the cluster read back different data; this is a bug"),
        None => return Ok(false),
    }
    let t = link.submit(ClientOp::Close { ino: attr.ino });
    wait_for_reply(link, t, children, stop)?;
    let t = link.submit(ClientOp::Meta { op: MetaOp::Unlink { parent, name, keep: false }, want: LeaseKind::None });
    Ok(wait_for_reply(link, t, children, stop)?.is_some())
}
/// Waits for the operation `ticket` while supervising the children. Returns `None` if a stop was requested first.
fn wait_for_reply(
    link: &mut Link,
    ticket: u64,
    children: &mut Supervisor<'_>,
    stop: &dyn Fn() -> bool,
) -> Result<Option<ClientAnswer>> {
    loop {
        link.poll(Duration::from_millis(10))?;
        for (t, a) in link.take_completed() {
            if t == ticket {
                return Ok(Some(a?));
            }
        }
        children.supervise(None)?;
        if stop() {
            return Ok(None);
        }
    }
}
