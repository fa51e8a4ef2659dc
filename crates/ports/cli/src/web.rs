//! `web`: serves a status page and Prometheus metrics. One process reports on the whole cluster.

mod metrics;
mod page;

use crate::cluster::ClusterSpec;
use crate::compat;
use crate::monitor::{Monitor, Snapshot};
use crate::prometheus::CONTENT_TYPE as METRICS;
use anyhow::{Context, Result, anyhow};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tiny_http::{Header, Method, Request, Response, Server, StatusCode};

/// Serve a status page and Prometheus metrics for the cluster.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl web                             serve on http://localhost:2520
  pstorage -c mycl web --listen 10.0.0.1:2520      serve to other hosts too
  curl -s localhost:2520/metrics

`/` is a status page that reloads itself, `/metrics` serves Prometheus metrics, and `/status.json` is the `report` object of
`status --json`. The server is read-only and unauthenticated: any client that can reach it sees host names, mount points,
volume names and events, but no file names. It runs until interrupted, even while the cluster is down, which the metrics
`pstorage_answers` and `pstorage_leader` then show.")]
pub struct Web {
    /// Listen address.
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:2520")]
    listen: SocketAddr,
}

/// Maximum age of the cached cluster state in a response.
const MAX_CACHE_AGE: Duration = Duration::from_secs(1);
/// Interval between checks for a stop signal.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The result of the last poll of the cluster.
struct CachedState {
    name: String,
    at: Option<Instant>,
    report: Result<Snapshot>,
}

pub fn web(at: &ClusterSpec, a: &Web) -> Result<()> {
    let mut monitor = Monitor::open_even_if_down(at)?;
    let stop = net::SignalFlag::install().context("failed to install signal handlers")?;
    let server = Server::http(a.listen).map_err(|e| anyhow!("{e}"));
    let server =
        server.with_context(|| format!("failed to listen on {}; choose a free port with --listen", a.listen))?;
    let mut cached =
        CachedState { name: at.name()?.into(), at: None, report: Err(anyhow!("the cluster has not been polled yet")) };
    println!("Serving the status of cluster `{}` at http://{}", cached.name, a.listen);
    while !stop.is_set() {
        let Some(request) = server.recv_timeout(SIGNAL_POLL_INTERVAL).context("failed to accept an HTTP request")?
        else {
            continue;
        };
        if cached.at.is_none_or(|t| t.elapsed() >= MAX_CACHE_AGE) {
            cached.report = monitor.poll_with_space();
            cached.at = Some(Instant::now());
        }
        // A client that has disconnected does not need the reply.
        let _ = respond(request, &cached);
    }
    Ok(())
}

fn respond(request: Request, cached: &CachedState) -> std::io::Result<()> {
    let (code, kind, body) = match request.method() {
        Method::Get | Method::Head => route(request.url(), cached),
        _ => (405, TEXT, "method not allowed; use GET\n".into()),
    };
    let kind =
        Header::from_bytes("Content-Type", kind).expect("the content type is a constant without control characters");
    request.respond(Response::from_string(body).with_status_code(StatusCode(code)).with_header(kind))
}

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";

/// Returns the status code, content type and body for a request path.
fn route(path: &str, cached: &CachedState) -> (u16, &'static str, String) {
    let path = path.split('?').next().unwrap_or_default();
    match (path, &cached.report) {
        ("/metrics", report) => (200, METRICS, metrics::text(&cached.name, report.as_ref().ok())),
        ("/" | "/status.json", Err(e)) => (503, TEXT, format!("{}\n", crate::escape::text(&format!("{e:#}")))),
        ("/", Ok(snapshot)) => (200, HTML, page::html(&cached.name, snapshot)),
        ("/status.json", Ok(snapshot)) => match serde_json::to_string(&compat::json("report", &snapshot.report)) {
            Ok(json) => (200, "application/json", crate::escape::text(&json).into_owned()),
            Err(e) => (500, TEXT, format!("{e}\n")),
        },
        _ => (404, TEXT, "not found; use /, /metrics or /status.json\n".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{CsId, SessionId};
    use wire::health::Health;
    use wire::status::{ClientReport, ClusterReport, CsReport};

    #[test]
    fn each_route_returns_its_content() {
        let mut cached = CachedState { name: "mycl".into(), at: None, report: Err(anyhow!("no server is responding")) };
        assert_eq!(route("/", &cached).0, 503);
        assert!(route("/metrics", &cached).2.contains("pstorage_answers{cluster=\"mycl\"} 0\n"));
        let cs = CsReport { id: CsId(1025), alive: true, capacity: 7, ..CsReport::default() };
        let about = "<script>".into();
        let client = ClientReport { session: SessionId(3), about, leases: 0, load: Default::default() };
        let r = ClusterReport { current: true, cs: vec![cs], clients: vec![client], ..ClusterReport::default() };
        let health = Health { allocatable_free: 5, allocatable_total: 9, ..Health::default() };
        cached.report = Ok(Snapshot { report: Box::new(r), health, ..Snapshot::default() });
        let page = route("/?x", &cached).2;
        assert!(page.contains("1025") && page.contains("&lt;script&gt;") && !page.contains("<script>"), "{page}");
        let metrics = route("/metrics", &cached).2;
        for line in [
            "pstorage_allocatable_free_bytes{cluster=\"mycl\"} 5",
            "pstorage_cs_capacity_bytes{cluster=\"mycl\",cs=\"1025\"} 7",
        ] {
            assert!(metrics.lines().any(|l| l == line), "{line} is missing: {metrics}");
        }
        assert!(route("/status.json", &cached).2.starts_with('{') && route("/x", &cached).0 == 404);
    }
}
