//! Checks the metrics, the packaged alert rules and the Grafana dashboard's queries with promtool and a real Prometheus.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::http::Client;
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::tools::{require_program, workspace};
use testkit::work_dir::WorkDir;

const WEB_PORT: u16 = 2520;
/// Three metadata servers, four chunk servers, an agent, a gateway and a CSI plug-in.
const PROCESS_PORTS: std::ops::RangeInclusive<u16> = 2530..=2539;
const PROMETHEUS_PORT: u16 = 2590;
/// Prometheus has new data only every few seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn packaged(name: &str) -> PathBuf {
    workspace().join("package/monitoring").join(name)
}

pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&[])?;
    require_program("promtool", "prometheus")?;
    let work_dir = WorkDir::create(a)?;
    let mut c = ManualCluster::new(&work_dir.dir().join("cluster"), Product::install(work_dir.dir())?.exe())?;
    c.keep_files();
    c.sh(&format!(
        "promtool check rules {:?}; promtool test rules {:?}",
        packaged("alerts.yml"),
        packaged("alerts-test.yml")
    ))?;
    let endpoints = start_cluster(&mut c)?;
    let names = check_metrics(&c, &endpoints)?;
    let prometheus = Prometheus::start(&mut c, &endpoints)?;
    let queries = check_queries(&c, &prometheus, &names)?;
    prometheus.wait_for_alerts(&[])?;

    fs::remove_dir_all(c.path("cs4/store"))?;
    let alerts = prometheus.wait_for_alerts(&["PstorageDiskFailed"])?;
    ensure!(
        alerts[0]["labels"]["host"] == "h4" && alerts[0]["labels"]["cs"] == "1028",
        "the wrong disk is named: {alerts:?}"
    );

    let is_nearly_full = |space: &Value| space["free"].as_u64().map(|free| 6 * free) < space["total"].as_u64();
    let mut space = c.json("status")?["space"].take();
    for n in 0..100 {
        if is_nearly_full(&space) {
            break;
        }
        c.put(&format!("/fill{n}"), &pattern(n, 2 << 20))?;
        // Chunk servers report their space with their heartbeats.
        let has_changed = |status: &Value| status["space"]["free"].is_u64() && status["space"]["free"] != space["free"];
        space = c.wait_status("the free space to change", has_changed)?["space"].take();
    }
    prometheus.wait_for_alerts(&["PstorageDiskFailed", "PstorageNearlyFull"])?;

    c.kill("mds2 mds3")?;
    prometheus.wait_for_alerts(&["PstorageQuorumLost"])?;
    drop(c);
    work_dir.remove()?;
    Ok(format!(
        "promtool accepted the rules, their tests and {} metrics; {queries} Grafana queries returned data; a dead disk, a \
         nearly full cluster and a lost quorum each raised their alert and no other",
        names.len()
    ))
}

/// Returns the addresses of all metrics endpoints.
fn start_cluster(c: &mut ManualCluster) -> Result<Vec<SocketAddr>> {
    let (host, (first, last)) = (c.address(1), PROCESS_PORTS.into_inner());
    let metrics = format!("{host}:{first}-{last}");
    for file in ["etc/mds.config", "etc/cs.config"] {
        fs::write(c.path(file), format!("metrics = {metrics}"))?;
    }
    (1..=4).try_for_each(|n| c.limit_disk(&format!("cs{n}"), 160))?;
    c.create(3, 4, "3:2")?;
    c.ok("set-config mds.failover.budget=2m")?;
    c.spawn_command("agent", c.command(&format!("agent --simulated --node a -a {host} --metrics {metrics}")))?
        .wait_for("has joined", 0, TIMEOUT)?;
    c.ok("ha add service -- sleep 100000")?;
    c.ok("volume create vm1 --size 1G")?;
    c.start_gateway("nbd", &format!("nbd --socket nbd.sock --metrics {metrics}"))?;
    c.start_gateway("csi", &format!("csi controller --socket csi.sock --metrics {metrics}"))?;
    c.start_gateway("web", &format!("web --listen {host}:{WEB_PORT}"))?;
    Ok(PROCESS_PORTS.chain([WEB_PORT]).map(|port| (host, port).into()).collect())
}

/// Lints every endpoint, and returns the names of all metrics, each of which the manual must list.
fn check_metrics(c: &ManualCluster, endpoints: &[SocketAddr]) -> Result<BTreeSet<String>> {
    let read = |page: &str| fs::read_to_string(workspace().join("docs/reference").join(page));
    let (manual, mut names) = (read("metrics.md")? + &read("compatibility.md")?, BTreeSet::new());
    for endpoint in endpoints {
        let page = Client::new(*endpoint).get("/metrics")?.body;
        names.extend(page.lines().filter_map(|line| Some(line.strip_prefix("# TYPE ")?.split(' ').next()?.to_owned())));
        fs::write(c.path("metrics"), page)?;
        c.sh("promtool check metrics < metrics").with_context(|| endpoint.to_string())?;
    }
    let missing: Vec<_> = names.iter().filter(|name| !manual.contains(&format!("`{name}`"))).collect();
    ensure!(missing.is_empty(), "the manual lacks {missing:?}");
    Ok(names)
}

/// Checks that the rules use only existing metrics, and that each panel gets data. Returns the number of queries.
fn check_queries(c: &ManualCluster, prometheus: &Prometheus, names: &BTreeSet<String>) -> Result<usize> {
    let rules = fs::read_to_string(packaged("alerts.yml"))?;
    let mut words = rules.split(|c: char| !c.is_ascii_lowercase() && c != '_');
    let unknown = words.find(|word| word.starts_with("pstorage_") && !names.contains(*word));
    ensure!(unknown.is_none(), "the rules use {unknown:?}, which no process exports");

    let grafana: Value = serde_json::from_slice(&fs::read(packaged("grafana.json"))?)?;
    let targets = grafana["panels"].as_array().into_iter().flatten().filter_map(|panel| panel["targets"].as_array());
    let queries: Vec<&str> = targets.flatten().filter_map(|target| target["expr"].as_str()).collect();
    // The panel of the warnings needs one.
    c.ok("jobs pause balance")?;
    for query in &queries {
        let query = query.replace("$cluster", "manual").replace("$__rate_interval", "1m");
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        prometheus.poll(&query, &format!("query?query={encoded}"), TIMEOUT, |data| data["result"][0].is_object())?;
    }
    c.ok("jobs resume")?;
    Ok(queries.len())
}

struct Prometheus(Client);

impl Prometheus {
    fn start(c: &mut ManualCluster, endpoints: &[SocketAddr]) -> Result<Prometheus> {
        let configuration = json!({
            "global": { "scrape_interval": "5s", "evaluation_interval": "2s" },
            "rule_files": [packaged("alerts.yml")],
            "scrape_configs": [{ "job_name": "pstorage", "static_configs": [{ "targets": endpoints }] }],
        });
        fs::write(c.path("prometheus.yml"), configuration.to_string())?;
        let (address, mut command) = (SocketAddr::from((c.address(1), PROMETHEUS_PORT)), Command::new("prometheus"));
        command.args([
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=tsdb",
            &format!("--web.listen-address={address}"),
        ]);
        command.current_dir(c.path(""));
        c.spawn_command("prometheus", command)?.wait_for("Server is ready", 0, TIMEOUT)?;
        Ok(Prometheus(Client::new(address)))
    }

    /// Polls a route of the API until `is_done` accepts its data.
    fn poll(&self, what: &str, route: &str, timeout: Duration, mut is_done: impl FnMut(Value) -> bool) -> Result<()> {
        wait_until(what, timeout, || {
            let response = self.0.get(&format!("/api/v1/{route}"));
            let done = response.is_ok_and(|response| is_done(response.json()["data"].take()));
            if !done {
                std::thread::sleep(POLL_INTERVAL);
            }
            done
        })?;
        Ok(())
    }

    /// Waits until exactly these alerts are firing, and returns them.
    fn wait_for_alerts(&self, expected: &[&str]) -> Result<Vec<Value>> {
        let mut firing = Vec::new();
        let waited = self.poll("the alerts", "alerts", 2 * TIMEOUT, |mut data| {
            let Value::Array(all) = data["alerts"].take() else { return false };
            firing = all.into_iter().filter(|alert| alert["state"] == "firing").collect();
            firing.sort_by_key(|alert| alert["labels"]["alertname"].to_string());
            firing.iter().map(|alert| &alert["labels"]["alertname"]).eq(expected)
        });
        waited.with_context(|| format!("expected {expected:?}, but these are firing: {firing:#?}"))?;
        println!("ok      firing: {expected:?}");
        Ok(firing)
    }
}
