//! The long form of the model test of native snapshots.

use anyhow::Result;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::manual_cluster::ManualCluster;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut cluster = ManualCluster::new(&work_dir.dir().join("model"), product.exe())?;
    cluster.keep_files();
    let result = testkit::native_snapshots::run(&mut cluster, a.seed, Duration::from_secs(a.seconds.unwrap_or(600)));
    drop(cluster);
    work_dir.finish(&[("model", result)])
}
