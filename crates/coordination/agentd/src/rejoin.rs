//! Decides when a mount or gateway whose node has failed and was fenced may start again.

use crate::locked_command::STARTED_VARIABLE;
use anyhow::{Context, Result};
use connect::cluster::{ClusterSpec, config_dirs};
use connect::leader::Leader;
use connect::link::Link;
use host::clock;
use std::fs::{File, TryLockError};
use std::path::PathBuf;
use std::time::Duration;
use types::Nanos;
use wire::coordination::query::NodeState;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns true once this process's node is online again, and no command is left that has lost its lock in the fence. Returns
/// false after a fence by an operator, which may be for programs that nothing else stops, and once `must_stop`. `action` says
/// in the log what follows the wait.
pub fn wait(at: &ClusterSpec, action: &str, mut must_stop: impl FnMut() -> bool) -> Result<bool> {
    let (name, noticed, mut shown) = (connect::node::name(at)?, clock::now(), String::new());
    while !must_stop() {
        if let Ok(overview) = Leader::open(at).and_then(|mut leader| leader.overview()) {
            let Some(node) = overview.nodes.iter().find(|node| node.name == name && !node.fenced_by_operator) else {
                break;
            };
            let awaited = match (node.state == NodeState::Online).then(|| was_unfenced(at, &name)) {
                Some(Ok(true)) => break,
                Some(Ok(false)) => match surviving_holder(noticed) {
                    Some(pid) => format!("process {pid}, which has lost the lock of `lock run`, has exited"),
                    None => return Ok(!must_stop()),
                },
                _ => "it has rejoined".into(),
            };
            if std::mem::replace(&mut shown, awaited) != shown {
                tracing::warn!("node `{name}` was fenced; {action} once {shown}");
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(false)
}

/// Whether an operator has fenced the node and admitted it again since this process was started, perhaps while it was out of
/// reach.
fn was_unfenced(at: &ClusterSpec, node: &str) -> Result<bool> {
    let started = gateway::process_start(std::process::id()).map(|time| time + gateway::PROCESS_START_UNIT);
    let started = clock::wall_base().saturating_add(started.unwrap_or_default().as_nanos().try_into()?);
    let (events, text) = (Link::open_for_queries(at, CONNECT_TIMEOUT)?.events(0)?, format!("node {node} was unfenced"));
    Ok(events.iter().any(|event| event.time >= started && event.text.starts_with(&text)))
}

/// Returns a process of a command that `lock run` has started before `time`, and has not been able to kill.
fn surviving_holder(time: Nanos) -> Option<u32> {
    let is_older = |started: &str| started.parse().is_ok_and(|started| Nanos(started) < time);
    crate::children::find_by_variable(STARTED_VARIABLE, is_older)
}

/// The directory in which a node's gateways record their fences. Each holds a shared lock on it until it has returned. It is
/// among the cluster's configuration, because a sandboxed gateway can write nowhere else.
pub fn gateway_dir(cluster: &str, node: &str) -> Result<PathBuf> {
    let dir = config_dirs().into_iter().next().context("no configuration directory; set HOME")?;
    Ok(dir.join("clusters").join(cluster).join("fenced").join(node))
}

pub fn has_waiting_gateway(cluster: &str, node: &str) -> bool {
    let dir = gateway_dir(cluster, node).ok().and_then(|dir| File::open(dir).ok());
    dir.is_some_and(|dir| matches!(dir.try_lock(), Err(TryLockError::WouldBlock)))
}
