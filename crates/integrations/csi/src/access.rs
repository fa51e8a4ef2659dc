//! Keeps a plug-in able to reach the cluster for years: renews its key, and follows the metadata servers.
//!
//! The kubelet shows a Secret as read-only files, so a plug-in works with a copy of its key. The controller stores the renewed
//! keys and the servers' addresses in a second Secret, from which a plug-in continues after its pod has been replaced.

use crate::helper;
use crate::plan::{condition, names};
use anyhow::{Context, Result};
use data_encoding::BASE64;
use hyper::Method;
use kube_api::Api;
use serde::{Deserialize, Serialize};
use serde_json::json;
use session::cluster::{ClusterSpec, parse_bootstrap};
use session::keys;
use session::probe::{ClusterInfo, ProbeIdentity};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use trust::Key;

const SERVERS_ENTRY: &str = "servers.json";
pub const CONTROLLER_KEY_ENTRY: &str = "controller.key";
pub const NODE_KEY_ENTRY: &str = "node.key";

/// Other versions of the driver read this, so fields are only added, with defaults.
#[derive(Serialize, Deserialize)]
struct Servers {
    /// The values of `-b` that have led to these servers. Other values may name another cluster.
    bootstrap: Vec<String>,
    addresses: Vec<String>,
}

/// Adds the metadata servers that the controller has stored to the bootstrap addresses.
pub fn with_stored_servers(at: &ClusterSpec, state: Option<&Path>) -> ClusterSpec {
    let stored =
        state.and_then(|dir| serde_json::from_slice::<Servers>(&std::fs::read(dir.join(SERVERS_ENTRY)).ok()?).ok());
    let Some(Servers { mut addresses, .. }) = stored.filter(|stored| stored.bootstrap == at.bootstrap) else {
        return at.clone();
    };
    // The name of a host that is gone may no longer resolve.
    addresses
        .extend(at.bootstrap.iter().filter(|&given| parse_bootstrap(std::slice::from_ref(given)).is_ok()).cloned());
    ClusterSpec { bootstrap: addresses, ..at.clone() }
}

fn find(at: &ClusterSpec) -> Result<ClusterInfo> {
    session::find::find(at, ProbeIdentity::with_key(keys::client_id(at.name()?)?), Duration::ZERO)
}

/// Whether the cluster responds at the stored addresses, and at none that this process knows.
pub fn has_moved(at: &ClusterSpec, stored: &ClusterSpec) -> bool {
    let known = at.current_bootstrap();
    let is_new = |address| !known.contains(address) && !at.bootstrap.contains(address);
    stored.bootstrap.iter().any(is_new) && find(stored).is_ok() && find(at).is_err()
}

/// A key that the operator has given, and the copy of it that is renewed.
pub struct KeyCopy {
    cluster: String,
    given: PathBuf,
    /// The key's entry in the controller's Secret, and the directory that shows that Secret.
    entry: &'static str,
    state: Option<PathBuf>,
    /// The copy's directory. The lock keeps two threads from writing at once.
    dir: Mutex<PathBuf>,
}

impl KeyCopy {
    pub fn new(cluster: &str, given: PathBuf, entry: &'static str, state: Option<&Path>, dir: PathBuf) -> KeyCopy {
        KeyCopy { cluster: cluster.into(), given, entry, state: state.map(PathBuf::from), dir: Mutex::new(dir) }
    }

    /// Gives the copy the newest version of the key, and returns its path and content. Processes read their key again when they
    /// are refused. Those that were started with a key of another name keep its file.
    pub fn update(&self) -> Result<Option<(PathBuf, Key)>> {
        let dir = self.dir.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let given =
            Key::read(&self.given).with_context(|| format!("cannot use key file `{}`", self.given.display()))?;
        let Some(given) = given else { return Ok(None) };
        let path = dir.join(format!("{}.key", names::encode(&given.facts.host)));
        let is_version = |key: &Key| (&key.facts.host, key.facts.cluster) == (&given.facts.host, given.facts.cluster);
        let read = |path: &Path| Key::read(path).ok().flatten().filter(is_version);
        let (copy, stored) = (read(&path), self.state.as_ref().and_then(|state| read(&state.join(self.entry))));
        let versions = copy.iter().chain(&stored).chain([&given]);
        let newest = versions.max_by_key(|key| (key.facts.until, key.facts.number)).unwrap_or(&given);
        if copy.as_ref().is_none_or(|copy| copy.certificate != newest.certificate) {
            newest.write(&path, &self.cluster).with_context(|| format!("failed to write `{}`", path.display()))?;
        }
        Ok(Some((path, newest.clone())))
    }

    fn is_stored(&self, key: &Key) -> bool {
        let stored = self.state.as_ref().and_then(|state| Key::read(&state.join(self.entry)).ok().flatten());
        stored.is_some_and(|stored| stored.certificate == key.certificate)
    }

    /// Makes this process use the copy.
    pub fn adopt(&self) -> Result<()> {
        self.update().map(|copy| copy.iter().for_each(|(path, _)| keys::use_file(path)))
    }

    /// A session renews its key, but one process has only one, so a child opens that session.
    fn renew_if_due(&self, at: &ClusterSpec) -> Result<()> {
        match self.update()? {
            Some((path, key)) if helper::is_due(&key) => {
                helper::renew_key(at, &path).with_context(|| format!("cannot renew the key `{}`", key.facts.host))
            }
            _ => Ok(()),
        }
    }

    pub fn problem(&self) -> Option<String> {
        match self.update() {
            Ok(copy) => {
                copy.and_then(|(_, key)| condition::key_problem(&key.facts.host, key.facts.until, keys::unix_time()))
            }
            Err(e) => Some(format!("{e:#}")),
        }
    }
}

/// The Secret that the controller writes.
pub struct StateSecret {
    api: Api,
    name: String,
    /// The values of `-b`, without the stored ones.
    bootstrap: Vec<String>,
    written: BTreeMap<&'static str, String>,
}

impl StateSecret {
    pub fn new(api: Api, name: &str, bootstrap: &[String]) -> StateSecret {
        StateSecret { api, name: name.into(), bootstrap: bootstrap.into(), written: BTreeMap::new() }
    }

    fn store(&mut self, addresses: Vec<String>, copies: &[&KeyCopy]) -> Result<()> {
        let mut data = BTreeMap::new();
        // Without `-b`, the servers are found through DNS.
        if !self.bootstrap.is_empty() && !addresses.is_empty() {
            let servers = Servers { bootstrap: self.bootstrap.clone(), addresses };
            data.insert(SERVERS_ENTRY, BASE64.encode(&serde_json::to_vec(&servers)?));
        }
        for copy in copies {
            // Writing a key that has not changed could undo its replacement by the storage pods, which the kubelet shows late.
            if let Some((_, key)) = copy.update()?
                && !copy.is_stored(&key)
            {
                data.insert(copy.entry, BASE64.encode(key.to_text(&copy.cluster).as_bytes()));
            }
        }
        if !data.is_empty() && data != self.written {
            let path = format!("/api/v1/namespaces/{}/secrets/{}", Api::own_namespace()?, self.name);
            let exists = self.api.change(Method::PATCH, &path, &json!({ "data": data }))?;
            anyhow::ensure!(exists, "the Secret `{}` is missing; upgrade the chart to create it", self.name);
        }
        self.written = data;
        Ok(())
    }
}

/// Learns the current metadata servers, renews the keys that are due, and stores both. Returns what has failed.
pub fn refresh(at: &ClusterSpec, copies: &[&KeyCopy], secret: Option<&mut StateSecret>) -> Vec<String> {
    let found = match find(at) {
        Ok(found) => found,
        Err(e) => return vec![format!("{e:#}")],
    };
    let mut results = Vec::from_iter(copies.iter().map(|copy| copy.renew_if_due(at)));
    let addresses = found.all_peer_addresses().iter().map(ToString::to_string).collect();
    results.extend(secret.map(|secret| secret.store(addresses, copies)));
    results.into_iter().filter_map(|result| Some(format!("{:#}", result.err()?))).collect()
}
