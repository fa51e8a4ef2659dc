//! `web`: the cluster as a page for people and as metrics for Prometheus. One process on one host tells of all of it.

mod metrics;
mod page;

use crate::cluster::At;
use crate::monitor::{Monitor, Snapshot};
use crate::prometheus::TYPE as METRICS;
use anyhow::{Context, Result, anyhow};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tiny_http::{Header, Method, Request, Response, Server, StatusCode};

/// Show the cluster in browsers, and to Prometheus.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl web                             then open http://localhost:2520
  pstorage -c mycl web --listen 10.0.0.1:2520      for others too
  curl -s localhost:2520/metrics

`/` is a page that renews itself, `/metrics` what Prometheus reads, `/status.json` what `status --json` calls report. Nothing can be
changed. Whoever reaches the address may read it: names of hosts and mount points, events, no file names. It runs until Ctrl-C,
also while the cluster is down: `pstorage_answers` and `pstorage_leader` then say so.")]
pub struct Web {
    /// Where to listen.
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:2520")]
    listen: SocketAddr,
}

/// What is known of the cluster is no older than this when it is told.
const FRESH: Duration = Duration::from_secs(1);
/// Between checks for a signal.
const STEP: Duration = Duration::from_millis(100);

/// What was asked last.
struct Known {
    name: String,
    at: Option<Instant>,
    report: Result<Snapshot>,
}

pub fn web(at: &At, a: &Web) -> Result<()> {
    let mut monitor = Monitor::open_even_if_down(at)?;
    let stop = net::SignalFlag::install().context("watch for signals")?;
    let server = Server::http(a.listen).map_err(|e| anyhow!("{e}"));
    let server = server.with_context(|| format!("listen at {}; name a free port with --listen", a.listen))?;
    let mut known = Known { name: at.name()?.into(), at: None, report: Err(anyhow!("nothing is known yet")) };
    println!("Cluster `{}` is shown at http://{}", known.name, a.listen);
    while !stop.is_set() {
        let Some(request) = server.recv_timeout(STEP).context("the page's socket")? else { continue };
        if known.at.is_none_or(|t| t.elapsed() >= FRESH) {
            known.report = monitor.poll_with_space();
            known.at = Some(Instant::now());
        }
        // A client that has disconnected does not need the reply.
        let _ = answer(request, &known);
    }
    Ok(())
}

fn answer(request: Request, known: &Known) -> std::io::Result<()> {
    let (code, kind, body) = match request.method() {
        Method::Get | Method::Head => told(request.url(), known),
        _ => (405, TEXT, "only GET\n".into()),
    };
    let kind = Header::from_bytes("Content-Type", kind).expect("a constant without control characters");
    request.respond(Response::from_string(body).with_status_code(StatusCode(code)).with_header(kind))
}

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";

/// Status, type and content for a path.
fn told(path: &str, known: &Known) -> (u16, &'static str, String) {
    let path = path.split('?').next().unwrap_or_default();
    match (path, &known.report) {
        ("/metrics", report) => (200, METRICS, metrics::text(&known.name, report.as_ref().ok())),
        ("/" | "/status.json", Err(e)) => (503, TEXT, format!("{}\n", crate::escape::text(&format!("{e:#}")))),
        ("/", Ok(snapshot)) => (200, HTML, page::html(&known.name, snapshot)),
        ("/status.json", Ok(snapshot)) => match serde_json::to_string(&snapshot.report) {
            Ok(json) => (200, "application/json", crate::escape::text(&json).into_owned()),
            Err(e) => (500, TEXT, format!("{e}\n")),
        },
        _ => (404, TEXT, "there are /, /metrics and /status.json\n".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{CsId, SessionId};
    use wire::health::Health;
    use wire::status::{ClientReport, ClusterReport, CsReport};

    #[test]
    fn each_path_tells_what_it_should() {
        let mut known = Known { name: "mycl".into(), at: None, report: Err(anyhow!("nobody answers")) };
        assert_eq!(told("/", &known).0, 503);
        assert!(told("/metrics", &known).2.contains("pstorage_answers{cluster=\"mycl\"} 0\n"));
        let cs = CsReport { id: CsId(1025), alive: true, capacity: 7, ..CsReport::default() };
        let about = "<script>".into();
        let client = ClientReport { session: SessionId(3), about, leases: 0, load: Default::default() };
        let r = ClusterReport { current: true, cs: vec![cs], clients: vec![client], ..ClusterReport::default() };
        let health = Health { allocatable_free: 5, allocatable_total: 9, ..Health::default() };
        known.report = Ok(Snapshot { report: Box::new(r), health });
        let page = told("/?x", &known).2;
        assert!(page.contains("1025") && page.contains("&lt;script&gt;") && !page.contains("<script>"), "{page}");
        let metrics = told("/metrics", &known).2;
        for line in [
            "pstorage_allocatable_free_bytes{cluster=\"mycl\"} 5",
            "pstorage_cs_capacity_bytes{cluster=\"mycl\",cs=\"1025\"} 7",
        ] {
            assert!(metrics.lines().any(|l| l == line), "{line} is missing: {metrics}");
        }
        assert!(told("/status.json", &known).2.starts_with('{') && told("/x", &known).0 == 404);
    }
}
