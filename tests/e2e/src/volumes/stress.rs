//! The long form of the stress test, which also measures the longest request.

use anyhow::Result;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::figure::Pause;
use testkit::manual_cluster::ManualCluster;
use testkit::product::Product;
use testkit::stress::Scale;
use testkit::work_dir::WorkDir;

const REQUEST: Pause = Pause::new(Duration::from_secs(10), Duration::from_secs(60));

pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut cluster = ManualCluster::new(&work_dir.dir().join("stress"), product.exe())?;
    cluster.keep_files();
    let bytes = a.size.unwrap_or(384) << 20;
    let scale = Scale {
        snapshotted_bytes: bytes,
        bytes,
        requests: 2000,
        duration: Duration::from_secs(a.seconds.unwrap_or(1200)),
        wait_limit: Some(REQUEST),
    };
    let result = testkit::stress::run(&mut cluster, a.seed, scale);
    drop(cluster);
    work_dir.finish(&[("stress", result)])
}
