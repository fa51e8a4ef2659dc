//! Gives join tokens to the nodes that ask for one.

use super::View;
use crate::pod::Context;
use crate::release::{ACCESS, Release};
use crate::report::{JoinAnswer, JoinRequest};
use anyhow::{Context as _, Result};
use manage::access::TokenOptions;
use manage::hosts::Host;
use session::keys;
use std::collections::BTreeMap;
use std::time::Duration;

const TOKEN_LIFETIME: Duration = Duration::from_secs(600);
/// Hosts that join wait for each other's lock.
const TOKENS_PER_ROUND: usize = 8;

#[derive(Default)]
pub struct Admission {
    /// The Secret is known to have no tokens.
    is_empty: bool,
}

impl Admission {
    pub fn answer(&mut self, cx: &Context, release: &mut Release, view: &View) -> Result<()> {
        let requests =
            Vec::from_iter(view.reports().filter_map(|(node, report)| Some((node, report.host, report.request?))));
        if requests.is_empty() && self.is_empty {
            return Ok(());
        }
        let (secret, mut issued) = (release.read(ACCESS)?, 0);
        let old = secret.data.keys().filter(|entry| entry.starts_with(JoinAnswer::PREFIX));
        let mut changes = BTreeMap::from_iter(old.map(|entry| (entry.clone(), None)));
        for (node, host, request) in &requests {
            let entry = JoinAnswer::entry_for(host);
            let answer = secret.data.get(&entry).and_then(|text| serde_json::from_str::<JoinAnswer>(text).ok());
            if answer.is_some_and(|answer| answer.request == request.id) {
                changes.remove(&entry);
            } else if let Some((other, _)) = view
                .reports()
                .find(|(other, report)| other != node && report.host == *host && report.cluster_id.is_some())
            {
                release.warn(
                    node,
                    "StorageProblem",
                    &format!("Node {other} has joined under the name `{host}`. Give this node another name."),
                );
            } else if issued < TOKENS_PER_ROUND
                && let Some(token) = admit(cx, view, host, request)?
            {
                issued += 1;
                changes.insert(entry, Some(serde_json::to_string(&JoinAnswer { request: request.id.clone(), token })?));
            }
        }
        self.is_empty = false;
        release.write(
            ACCESS,
            &secret,
            &Vec::from_iter(changes.iter().map(|(entry, value)| (entry.as_str(), value.as_deref()))),
        )?;
        self.is_empty = requests.is_empty();
        Ok(())
    }
}

/// Returns a token, unless the host has a key that works. A node that has been reinstalled takes the place of its earlier host.
fn admit(cx: &Context, view: &View, host: &str, request: &JoinRequest) -> Result<Option<String>> {
    let (own, listed) = (keys::find(cx.at.name()?)?.context("this host has no key")?, cx.cluster.keys().list()?);
    let has_valid_key = request.key.as_ref().is_some_and(|key| key.is_valid(&own, &listed, keys::unix_time()));
    if has_valid_key || view.host(host).is_some_and(Host::is_responding) {
        return Ok(None);
    }
    if listed.iter().any(|key| key.name == host) {
        cx.cluster.keys().revoke_any(host)?;
    }
    let options = TokenOptions { expires: Some(TOKEN_LIFETIME), uses: Some(1), ..TokenOptions::default() };
    Ok(Some(cx.cluster.tokens().create(&options)?.to_string()))
}
