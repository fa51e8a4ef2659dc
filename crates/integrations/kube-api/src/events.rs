//! Posts events to Kubernetes, where `kubectl describe` and `kubectl events` show them.

use crate::api::Api;
use anyhow::Result;
use data_encoding::HEXLOWER;
use hyper::Method;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

/// Kubernetes keeps an event for an hour, so a warning is repeated after half of that.
const PERIOD_SECONDS: u64 = 1800;
/// Further warnings of a period are dropped.
const EVENTS_PER_PERIOD: usize = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
pub enum Severity {
    Normal,
    Warning,
}

/// The events of the current period.
pub struct Events {
    source: String,
    period: u64,
    posted: BTreeSet<String>,
}

impl Events {
    pub fn new(source: &str) -> Events {
        Events { source: source.into(), period: 0, posted: BTreeSet::new() }
    }

    /// `object` has the `namespace`, `name` and `uid` of a pod or a claim. Its warning is posted once in each period, also by
    /// several controllers, because they choose the same name for it.
    pub fn warn(&mut self, api: &Api, (kind, object): (&str, &Value), reason: &str, message: &str) -> Result<()> {
        let [namespace, name, uid] = ["namespace", "name", "uid"].map(|key| object[key].as_str().unwrap_or_default());
        let object = json!({ "apiVersion": "v1", "kind": kind, "namespace": namespace, "name": name, "uid": uid });
        self.post(api, &object, &format!("{name} {uid} {reason}"), Severity::Warning, reason, message)
    }

    /// Posts an event once in each period for each `occasion`, which is any text that tells two similar events apart.
    pub fn post_on_node(
        &mut self,
        api: &Api,
        node: &str,
        occasion: &str,
        severity: Severity,
        reason: &str,
        message: &str,
    ) -> Result<()> {
        // `kubectl describe node` expects the name as the id, because the kubelet's events have it there.
        let object = json!({ "apiVersion": "v1", "kind": "Node", "name": node, "uid": node });
        self.post(api, &object, &format!("{} {node} {reason} {occasion}", self.source), severity, reason, message)
    }

    fn post(
        &mut self,
        api: &Api,
        object: &Value,
        identity: &str,
        severity: Severity,
        reason: &str,
        message: &str,
    ) -> Result<()> {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        if std::mem::replace(&mut self.period, now / PERIOD_SECONDS) != self.period {
            self.posted.clear();
        }
        let namespace = object["namespace"].as_str().unwrap_or("default");
        let digest = Sha256::digest(format!("{identity} {}", self.period));
        let event_name = format!("pstorage.{}", HEXLOWER.encode(&digest[..10]));
        if self.posted.contains(&event_name) || self.posted.len() >= EVENTS_PER_PERIOD {
            return Ok(());
        }
        let time = prost_types::Timestamp { seconds: now.cast_signed(), nanos: 0 }.to_string();
        let event = json!({
            "metadata": { "name": event_name },
            "involvedObject": object,
            "type": severity,
            "reason": reason,
            "message": message,
            "source": { "component": self.source },
            "firstTimestamp": time,
            "lastTimestamp": time,
            "count": 1,
        });
        // A namespace that is being deleted refuses events for good, so a failure is not repeated either.
        self.posted.insert(event_name);
        api.change(Method::POST, &format!("/api/v1/namespaces/{namespace}/events"), &event).map(drop)
    }
}
