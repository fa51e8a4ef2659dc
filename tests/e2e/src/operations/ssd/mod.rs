//! Measures the speedup from journals and read caches on fast devices, and checks that losing such a device loses no
//! data.

mod cache;
mod journal;
mod journal_loss;
mod throttle;

use anyhow::{Context, Result};
use std::path::Path;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::figure::Target;
use testkit::hosts::{Cluster, Hosts};
use testkit::product::Product;
use testkit::tools;
use testkit::work_dir::WorkDir;

const NAME: &str = "ssd";
const TIMEOUT: Duration = Duration::from_secs(120);
/// The speedup that a fast device should provide.
const SPEEDUP: Target = Target::AtLeast(5.0);
/// Below this speedup, the fast device is not being used. The slow path is throttled, so this holds on a loaded machine too.
const MIN_SPEEDUP: f64 = 1.5;

type Part = fn(&Arguments, &Product, &Path) -> Result<String>;
const PARTS: [(&str, Part); 3] =
    [("journal", journal::run), ("journal-loss", journal_loss::run), ("cache", cache::run)];

/// Runs the test and returns its result line. `--size` is the working set read through the cache in MiB, and
/// `--seconds` is how long writes continue with a full journal.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS.map(|p| p.0))?;
    tools::require_program("fio", "fio")?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut outcomes = vec![];
    for (name, part) in PARTS.into_iter().filter(|p| a.is_selected(p.0)) {
        let dir = work_dir.dir().join(name);
        std::fs::create_dir_all(dir.join("ssd"))?;
        outcomes.push((name, part(a, &product, &dir)));
    }
    work_dir.finish(&outcomes)
}

/// Stops a chunk server, moves its journal to the directory `ssd` with `configure-cs` and restarts it.
fn move_journal(cluster: &Cluster, hosts: &mut Hosts, number: usize, repo: &str, ssd: &Path) -> Result<()> {
    hosts.host(number).process(repo).context("the chunk server was not found")?.terminate(TIMEOUT)?;
    let dir = hosts.host(number).disk().join(repo);
    cluster.run_ok(
        hosts,
        number,
        &["configure-cs", "-r", &dir.to_string_lossy(), "-a", &ssd.to_string_lossy()],
        TIMEOUT,
    )?;
    cluster.start(hosts, number, repo)?;
    cluster.wait_healthy(hosts, number).map(drop)
}
