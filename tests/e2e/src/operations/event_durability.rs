//! Story: what an operator finds the next morning. A chunk server and the leader die and stay dead for a while; the event log says so once,
//! the same from every metadata server, and after a restart of everything still does.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::dev_cluster::Dev;
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::work_dir::Stage;

const PATIENCE: Duration = Duration::from_secs(90);

/// Runs it; the line to print.
pub fn run(a: &Arguments) -> Result<String> {
    let stage = Stage::set(a)?;
    let product = Product::copied(stage.dir())?;
    let mut dev = Dev::new(&product, &stage.dir().join("dev"), "flush");
    dev.start()?;
    let count = events(&mut dev)?;
    dev.stop()?;
    stage.clear()?;
    Ok(format!("{count} events, the same from all metadata servers, after a change of the leader and a restart"))
}

/// The whole log, one line of JSON each.
fn log(dev: &Dev, from: &[&str]) -> Result<Vec<Value>> {
    let said = dev.must(&[from, &["get-event", "--json"]].concat(), PATIENCE)?;
    said.out.lines().map(|l| serde_json::from_str(l).with_context(|| format!("no JSON: {l}"))).collect()
}
fn count(log: &[Value], kind: &str, about: &str) -> usize {
    log.iter().filter(|e| e["kind"] == kind && e["about"] == about).count()
}
/// Waits until the log has these.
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
    println!("held    a chunk server and the leader die and come back");

    let before = log(dev, &[])?;
    ensure!(count(&before, "leader", "") > leaders, "nobody else has led: {before:#?}");
    for (kind, about) in [("cs-silent", &cs), ("cs-back", &cs), ("mds-silent", &leader), ("mds-back", &leader)] {
        let n = count(&before, kind, about);
        ensure!(n == 1, "{kind} of {about} is told {n} times: {before:#?}");
    }
    for (m, addr) in dev.place()?.mds {
        // Their lower port is what people name.
        let addr = std::net::SocketAddr::new(addr.ip(), addr.port() - 1).to_string();
        if !log(dev, &["-b", &addr])?.starts_with(&before) {
            bail!("metadata server {} tells another log", m.0);
        }
    }
    dev.stop()?;
    dev.start()?;
    let after = log(dev, &[])?;
    ensure!(after.starts_with(&before), "the log is another one after a restart: {after:#?}, before: {before:#?}");
    println!("held    the log is the same everywhere, and after a restart");
    Ok(after.len())
}
