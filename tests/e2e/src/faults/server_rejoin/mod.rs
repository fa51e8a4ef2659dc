//! Servers that return after an outage must resync only what changed. Covers a server frozen while the cluster is idle,
//! a server frozen for a minute under writes, and a host power loss after which up-to-date replicas must stay members.
//! A large file must also not pause for long when that host returns.

mod large_file;
mod offline;
mod power_loss;

use anyhow::Result;
use testkit::arguments::Arguments;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

/// Runs the test and returns its result line. `--only` selects a part, and `--size` is the size of the written file in
/// MiB.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&["offline", "power-loss", "large-file"])?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut results = vec![];
    if a.is_selected("offline") {
        results.push(offline::run(&product, &work_dir.dir().join("offline"), a)?);
    }
    if a.is_selected("power-loss") {
        results.push(power_loss::run(&product, &work_dir.dir().join("power-loss"), a)?);
    }
    if a.is_selected("large-file") {
        results.push(large_file::run(&product, &work_dir.dir().join("large-file"), a)?);
    }
    work_dir.remove()?;
    Ok(results.join("; "))
}
