//! Fast devices beside slow disks and networks: what journals and read caches gain, and that their loss costs no data.

mod cache;
mod journal;
mod journal_loss;
mod throttle;

use anyhow::{Context, Result};
use std::path::Path;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, Hosts};
use testkit::product::Product;
use testkit::tools;
use testkit::work_dir::Stage;

const NAME: &str = "ssd";
const PATIENCE: Duration = Duration::from_secs(120);
/// A fast device has to make things so many times as fast.
const GAIN: f64 = 5.0;

type Part = fn(&Arguments, &Product, &Path) -> Result<String>;
const PARTS: [(&str, Part); 3] = [("journal", journal::run), ("lost", journal_loss::run), ("cache", cache::run)];

/// Plays it; `--size` is the set that is read through the cache, `--seconds` how long writes go on with a full journal.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&PARTS.map(|p| p.0))?;
    tools::package("fio", "fio")?;
    let stage = Stage::set(a)?;
    let product = Product::copied(stage.dir())?;
    let mut outcomes = vec![];
    for (name, part) in PARTS.into_iter().filter(|p| a.wants(p.0)) {
        let dir = stage.dir().join(name);
        std::fs::create_dir_all(dir.join("ssd"))?;
        outcomes.push((name, part(a, &product, &dir)));
    }
    stage.conclude(&outcomes)
}

/// Moves the journal of a running chunk server to the folder `ssd`, as an operator does.
fn attach(cluster: &Cluster, hosts: &mut Hosts, number: usize, repo: &str, ssd: &Path) -> Result<()> {
    hosts.host(number).process(repo).context("no such chunk server")?.terminate(PATIENCE)?;
    let dir = hosts.host(number).disk().join(repo);
    cluster.must(
        hosts,
        number,
        &["configure-cs", "-r", &dir.to_string_lossy(), "-a", &ssd.to_string_lossy()],
        PATIENCE,
    )?;
    cluster.start(hosts, number, repo)?;
    cluster.wait_healthy(hosts, number).map(drop)
}
