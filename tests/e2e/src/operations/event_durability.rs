//! Kills a chunk server and the leader and keeps them down for a while. The event log must record each failure once, be
//! identical on all metadata servers and survive a full restart.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::dev_cluster::Dev;
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::work_dir::Stage;

const PATIENCE: Duration = Duration::from_secs(90);

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = Stage::set(a)?;
    let product = Product::copied(work_dir.dir())?;
    let mut dev = Dev::new(&product, &work_dir.dir().join("dev"), "flush");
    dev.start()?;
    let count = events(&mut dev)?;
    dev.stop()?;
    work_dir.clear()?;
    Ok(format!("{count} events, identical on all metadata servers after a leader change and a restart"))
}

/// Returns the whole event log, one JSON value per event.
fn log(dev: &Dev, from: &[&str]) -> Result<Vec<Value>> {
    let output = dev.must(&[from, &["get-event", "--json"]].concat(), PATIENCE)?;
    output.out.lines().map(|l| serde_json::from_str(l).with_context(|| format!("invalid JSON: {l}"))).collect()
}
fn count(log: &[Value], kind: &str, about: &str) -> usize {
    log.iter().filter(|e| e["kind"] == kind && e["about"] == about).count()
}
/// Waits until the log contains an event for each `(kind, about)` pair.
fn told(dev: &Dev, wanted: &[(&str, &str)]) -> Result<()> {
    let mut last = vec![];
    let waited = wait_until("events", PATIENCE, || {
        last = log(dev, &[]).unwrap_or_default();
        wanted.iter().all(|(kind, about)| count(&last, kind, about) > 0)
    });
    waited.with_context(|| format!("one of {wanted:?} is missing: {last:#?}")).map(drop)
}

fn events(dev: &mut Dev) -> Result<usize> {
    let server = |name: &str, file: &str| -> Result<String> {
        let text = std::fs::read_to_string(dev.dir().join(name).join(file))?;
        Ok(serde_json::from_str::<Value>(&text)?["id"].to_string())
    };
    let (cs, leader) = (server("cs2", "cs.json")?, dev.leader()?.to_string());
    told(dev, &[("leader", ""), ("cs-started", &cs)])?;
    let leaders = count(&log(dev, &[])?, "leader", "");

    dev.neglect()?;
    dev.kill9("cs2")?;
    dev.kill9(&format!("mds{leader}"))?;
    told(dev, &[("cs-silent", &cs), ("mds-silent", &leader)])?;
    dev.tend()?;
    told(dev, &[("cs-back", &cs), ("mds-back", &leader)])?;
    dev.wait_healthy(PATIENCE)?;
    println!("ok      a chunk server and the leader were killed and restarted");

    let before = log(dev, &[])?;
    ensure!(count(&before, "leader", "") > leaders, "no new leader was logged: {before:#?}");
    for (kind, about) in [("cs-silent", &cs), ("cs-back", &cs), ("mds-silent", &leader), ("mds-back", &leader)] {
        let n = count(&before, kind, about);
        ensure!(n == 1, "{kind} for {about} was logged {n} times: {before:#?}");
    }
    for (m, addr) in dev.place()?.mds {
        // The command line takes the lower of a server's two ports.
        let addr = std::net::SocketAddr::new(addr.ip(), addr.port() - 1).to_string();
        if !log(dev, &["-b", &addr])?.starts_with(&before) {
            bail!("metadata server {} returned a different log", m.0);
        }
    }
    dev.stop()?;
    dev.start()?;
    let after = log(dev, &[])?;
    ensure!(after.starts_with(&before), "the log changed across a restart: {after:#?}, before: {before:#?}");
    println!("ok      the log is identical on all servers and after a restart");
    Ok(after.len())
}
