//! Keeps a recovered or restored metadata server from starting a second history beside a working quorum. Chunk servers follow
//! the highest term, so they would leave the working leader for it.

use anyhow::{Context, Result, ensure};
use meta_state::State;
use session::keys;
use session::probe::{self, PATIENT_TIMEOUT, ProbeIdentity};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use types::ClusterId;

/// Holds one peer address per line, until the restore has finished.
pub(crate) const FILE: &str = "former-members";

/// A metadata server of the earlier history that may be part of a working quorum.
pub struct Running {
    pub address: SocketAddr,
    /// Why it could not be asked. Otherwise it has reported a leader.
    pub failure: Option<String>,
}

/// Returns the servers of the cluster at these peer addresses that have a leader, or that run but do not accept this host.
pub fn find_running(name: &str, cluster: ClusterId, addresses: &[SocketAddr]) -> Result<Vec<Running>> {
    let me = keys::client_id(name)?;
    // A server names its cluster even to a host without a valid key.
    let [with_key, without_key] = [ProbeIdentity::with_key(me), ProbeIdentity::without_key(me)]
        .map(|identity| probe::probe_all_within(name, addresses, identity, PATIENT_TIMEOUT));
    let is_ours = |info: &probe::ClusterInfo| info.cluster == cluster;
    let alive = Vec::from_iter(without_key.iter().filter(|(_, info)| info.as_ref().is_ok_and(is_ours)).map(|(a, _)| a));
    let mut running = Vec::new();
    for (address, reply) in with_key {
        let failure = match reply {
            Ok(info) if is_ours(&info) && info.needs_auth => Some("this host has no key".into()),
            Ok(info) if is_ours(&info) && info.leader.is_some() => None,
            Err(e) if alive.contains(&address) => Some(format!("{e:#}")),
            _ => continue,
        };
        running.push(Running { address, failure });
    }
    running.sort_by_key(|server| server.address);
    Ok(running)
}

pub fn list(servers: &[Running]) -> String {
    Vec::from_iter(servers.iter().map(|server| server.address.to_string())).join(", ")
}

/// Stores the addresses that the server in `dir` checks before it starts.
pub fn record(dir: &Path, addresses: &[SocketAddr]) -> Result<()> {
    let (path, text) = (dir.join(FILE), String::from_iter(addresses.iter().map(|address| format!("{address}\n"))));
    // The server may run as another user.
    let written =
        std::fs::write(&path, text).and_then(|()| std::fs::set_permissions(&path, PermissionsExt::from_mode(0o644)));
    written.with_context(|| format!("failed to write `{}`", path.display()))
}

/// The file of a server that has passed the check.
pub(crate) struct FormerMembers(Option<PathBuf>);

impl FormerMembers {
    /// Fails if the former members of the server in `dir` may have a working quorum.
    pub fn check(dir: &Path, name: &str, cluster: ClusterId, state: &State) -> Result<FormerMembers> {
        let path = dir.join(FILE);
        let Ok(text) = std::fs::read_to_string(&path) else { return Ok(FormerMembers(None)) };
        let addresses = Vec::from_iter(text.lines().filter_map(|line| line.parse().ok()));
        let running = if state.is_tentative() { find_running(name, cluster, &addresses)? } else { Vec::new() };
        ensure!(
            running.is_empty(),
            "this server was recovered or restored, but cluster `{name}` still has running metadata servers at {}. To keep \
             their newer metadata, run `pstorage -b {} metadata rebuild -r {}`. To go back to the older metadata, stop them first",
            list(&running),
            running[0].address,
            dir.display()
        );
        Ok(FormerMembers(Some(path)))
    }

    /// Ends the checks once the new history has taken over. The snapshot that a start reads may be older than that.
    pub fn update(&mut self, state: &State) {
        self.0.take_if(|path| !state.is_tentative() && std::fs::remove_file(&*path).is_ok());
    }
}
