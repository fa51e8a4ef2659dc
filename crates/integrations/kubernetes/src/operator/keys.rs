//! Gives the CSI driver its keys and the addresses of the metadata servers. The driver renews the keys itself.

use crate::pod::Context;
use crate::release::{KEYS, Release};
use crate::report::KeyFacts;
use anyhow::{Context as _, Result};
use manage::access::{Key, Rights, Scope};
use manage::hosts::Topology;
use serde_json::json;
use session::cluster::peer_address;
use session::keys;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const CONTROLLER_RIGHTS: Rights = Rights::MANAGE.with(Rights::SNAPSHOT).with(Rights::MONITOR);

#[derive(Default)]
pub struct DriverKeys {
    /// The time of the last check, and the addresses that it has stored.
    checked: Option<(Instant, Vec<SocketAddr>)>,
}

impl DriverKeys {
    pub fn update(&mut self, cx: &Context, release: &Release, topology: &Topology) -> Result<()> {
        let addresses =
            Vec::from_iter(topology.report.mds.iter().filter_map(|server| server.addr.parse().ok().map(peer_address)));
        let is_current =
            self.checked.as_ref().is_some_and(|(time, old)| time.elapsed() < CHECK_INTERVAL && *old == addresses);
        // The driver starts once it has its keys, and would publish a capacity of 0.
        if is_current || !topology.report.cs.iter().any(|server| server.alive) {
            return Ok(());
        }
        let servers = json!({ "bootstrap": [], "addresses": addresses }).to_string();
        release.write(KEYS, &release.read(KEYS)?, &[("servers.json", Some(&servers))])?;
        // Staged volumes may still be using the earlier keys of the nodes.
        ensure_key(cx, release, "node", Rights::WRITE)?;
        for earlier in ensure_key(cx, release, "controller", CONTROLLER_RIGHTS)? {
            cx.cluster.keys().revoke_any(&earlier)?;
        }
        self.checked = Some((Instant::now(), addresses));
        Ok(())
    }
}

/// Creates a plug-in's key if the Secret has no valid one. In that case, returns the names of the plug-in's earlier keys.
fn ensure_key(cx: &Context, release: &Release, plugin: &str, rights: Rights) -> Result<Vec<String>> {
    let (cluster, prefix, entry) = (cx.at.name()?, &cx.options.prefix, format!("{plugin}.key"));
    let (secret, listed) = (release.read(KEYS)?, cx.cluster.keys().list()?);
    let (own, start) = (keys::find(cluster)?.context("this host has no key")?, format!("csi.{prefix}.{plugin}."));
    let stored =
        secret.data.get(&entry).and_then(|text| Key::parse(text).ok()).filter(|key| key.facts.host.starts_with(&start));
    if stored.is_some_and(|key| KeyFacts::of(&key).is_valid(&own, &listed, keys::unix_time())) {
        return Ok(Vec::new());
    }
    let name = format!("{start}{:08x}", host::random::nonzero_u64()? >> 32);
    let scope = Scope { volumes: vec![format!("{prefix}-*"), format!("/kubernetes/{prefix}-*")], rights };
    let key = cx.cluster.keys().create(&name, scope)?;
    let written = release.write(KEYS, &secret, &[(&entry, Some(&key.to_text(cluster)))]);
    written.inspect_err(|_| _ = cx.cluster.keys().revoke_any(&name))?;
    tracing::info!("created the key `{name}` for the CSI driver");
    Ok(listed.into_iter().map(|key| key.name).filter(|name| name.starts_with(&start)).collect())
}
