//! Kills a chunk server and the leader and keeps them down for a while. The event log must record each failure once, be
//! identical on all metadata servers and survive a full restart.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::dev_cluster::DevCluster;
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev"), "flush");
    dev.start()?;
    let count = check_events(&mut dev)?;
    dev.stop()?;
    work_dir.remove()?;
    Ok(format!("{count} events, identical on all metadata servers after a leader change and a restart"))
}

/// Returns the whole event log, one JSON value per event.
fn read_log(dev: &DevCluster, from: &[&str]) -> Result<Vec<Value>> {
    let output = dev.run_ok(&[from, &["get-event", "--json"]].concat(), TIMEOUT)?;
    output.stdout.lines().map(|l| serde_json::from_str(l).with_context(|| format!("invalid JSON: {l}"))).collect()
}
fn count(log: &[Value], kind: &str, about: &str) -> usize {
    log.iter().filter(|e| e["kind"] == kind && e["about"] == about).count()
}
/// Waits until the log contains an event for each `(kind, about)` pair.
fn wait_for_events(dev: &DevCluster, wanted: &[(&str, &str)]) -> Result<()> {
    let mut last = vec![];
    let waited = wait_until("events", TIMEOUT, || {
        last = read_log(dev, &[]).unwrap_or_default();
        wanted.iter().all(|(kind, about)| count(&last, kind, about) > 0)
    });
    waited.with_context(|| format!("one of {wanted:?} is missing: {last:#?}")).map(drop)
}

fn check_events(dev: &mut DevCluster) -> Result<usize> {
    let server = |name: &str, file: &str| -> Result<String> {
        let text = std::fs::read_to_string(dev.dir().join(name).join(file))?;
        Ok(serde_json::from_str::<Value>(&text)?["id"].to_string())
    };
    let (cs, leader) = (server("cs2", "cs.json")?, dev.leader()?.to_string());
    wait_for_events(dev, &[("leader", ""), ("cs-started", &cs)])?;
    let leaders = count(&read_log(dev, &[])?, "leader", "");

    dev.pause_restarts()?;
    dev.kill9("cs2")?;
    dev.kill9(&format!("mds{leader}"))?;
    wait_for_events(dev, &[("cs-silent", &cs), ("mds-silent", &leader)])?;
    dev.resume_restarts()?;
    wait_for_events(dev, &[("cs-back", &cs), ("mds-back", &leader)])?;
    dev.wait_healthy(TIMEOUT)?;
    println!("ok      a chunk server and the leader were killed and restarted");

    let before = read_log(dev, &[])?;
    ensure!(count(&before, "leader", "") > leaders, "no new leader was logged: {before:#?}");
    for (kind, about) in [("cs-silent", &cs), ("cs-back", &cs), ("mds-silent", &leader), ("mds-back", &leader)] {
        let n = count(&before, kind, about);
        ensure!(n == 1, "{kind} for {about} was logged {n} times: {before:#?}");
    }
    for (m, addr) in dev.address()?.mds {
        // The command line takes the lower of a server's two ports.
        let addr = std::net::SocketAddr::new(addr.ip(), addr.port() - 1).to_string();
        if !read_log(dev, &["-b", &addr])?.starts_with(&before) {
            bail!("metadata server {} returned a different log", m.0);
        }
    }
    dev.stop()?;
    dev.start()?;
    let after = read_log(dev, &[])?;
    ensure!(after.starts_with(&before), "the log changed across a restart: {after:#?}, before: {before:#?}");
    println!("ok      the log is identical on all servers and after a restart");
    Ok(after.len())
}
