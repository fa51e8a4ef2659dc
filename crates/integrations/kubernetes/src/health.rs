//! A storage pod's condition, and the HTTP endpoint that serves it to the kubelet and to Prometheus.

use crate::command::Options;
use crate::pod::Context;
use anyhow::{Context as _, Result};
use http_server::{Failure, Limits, Request, Response, Server, TEXT};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use terminal::prometheus::{CONTENT_TYPE, Metrics, label};

const LIMITS: Limits = Limits {
    head_bytes: 8192,
    body_bytes: 0,
    transfer: Duration::from_secs(2),
    linger: Duration::ZERO,
    is_upload: |_| false,
};
const CONNECTIONS_MAX: usize = 32;
const CONNECTIONS_PER_ADDRESS: usize = 4;

#[derive(Default)]
pub struct Condition {
    /// It stays true when the cluster degrades later, because a rollout replaces all pods at once that are not ready.
    pub is_ready: bool,
    /// The node belongs to the release's cluster, and has recently reached that cluster's leader.
    pub has_contact: bool,
    /// The named disks that have a chunk server of the cluster. It is `None` until they have been examined.
    pub disks: Option<Vec<PathBuf>>,
    /// On the operator, whether the drain of each node is delayed.
    pub delayed_drains: BTreeMap<String, bool>,
}

#[derive(Default)]
pub struct Health(Mutex<Condition>);

impl Health {
    pub fn get(&self) -> MutexGuard<'_, Condition> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub fn listen(options: &Options) -> Result<TcpListener> {
    let any: IpAddr =
        if options.address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let port = options.port + 2;
    TcpListener::bind((any, port))
        .with_context(|| format!("cannot listen on port {port}; choose another `storage.port`"))
}

pub fn serve(cx: &Context, socket: TcpListener) {
    let handler = |request: Result<&Request, Failure>| {
        let text = |status, text: &str| Response::new(status, TEXT, format!("{text}\n"));
        Some(match &*request.ok()?.path {
            // It does not depend on the cluster, because restarting the pod would not end an outage.
            "/livez" => text(200, "running"),
            "/readyz" if cx.health.get().is_ready => text(200, "ready"),
            "/readyz" => text(503, "not ready; the pod's log says why"),
            "/metrics" => Response::new(200, CONTENT_TYPE, metrics(cx.at.name().ok()?, &cx.health.get())),
            _ => text(404, "not found; use /livez, /readyz or /metrics"),
        })
    };
    Server { socket, tls: None, limits: LIMITS, headers: "", handler }
        .serve_concurrently(CONNECTIONS_MAX, CONNECTIONS_PER_ADDRESS);
}

fn metrics(cluster: &str, condition: &Condition) -> String {
    let mut metrics = Metrics::new(cluster, "");
    let help = "Whether this pod's servers have caught up since its start.";
    metrics.single_gauge("kubernetes_storage_ready", help, condition.is_ready.into());
    let delays =
        condition.delayed_drains.iter().map(|(node, is_delayed)| (label("node", node), f64::from(*is_delayed)));
    metrics.gauge("kubernetes_drain_delayed", "Whether the node is cordoned, but may not be drained yet.", delays);
    metrics.text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_metrics_are_present() {
        let condition =
            Condition { is_ready: true, delayed_drains: [("a".into(), true)].into(), ..Condition::default() };
        let page = metrics("c", &condition);
        assert!(page.contains("\npstorage_kubernetes_storage_ready{cluster=\"c\"} 1\n"), "{page}");
        assert!(page.contains("\npstorage_kubernetes_drain_delayed{cluster=\"c\",node=\"a\"} 1\n"), "{page}");
    }
}
