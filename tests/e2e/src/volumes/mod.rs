//! Tests of volumes and their gateways: under faults, across power loss, in guests, and as the manual describes them.

mod boot_sector;
pub mod erasure_coding;
pub mod examples;
pub mod exclusive;
pub mod faults;
pub mod guests;
pub mod large_disk;
mod libvirt;
mod manual;
pub mod multipath;
pub mod native_snapshots;
pub mod power_loss;
mod retained_upgrade;
pub mod snapshot_hosts;
pub mod snapshot_upgrade;
pub mod snapshots;
pub mod stress;

use anyhow::Result;
use testkit::arguments::Arguments;
use testkit::manual_cluster::ManualCluster;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

/// The start of the IQN that a target gets by default.
const IQN_PREFIX: &str = "iqn.2014-06.com.pstorage:";
const ISCSI_PORT: u16 = 3260;

/// A part of a test. It gets a cluster without servers, and returns its result line.
type Part = (&'static str, fn(&mut ManualCluster) -> Result<String>);

/// Runs the selected parts, also after a failure.
fn run_parts(a: &Arguments, parts: &[Part]) -> Result<String> {
    a.validate_parts(&parts.iter().map(|part| part.0).collect::<Vec<_>>())?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut results = Vec::new();
    for (name, part) in parts.iter().filter(|part| a.is_selected(part.0)) {
        let mut cluster = ManualCluster::new(&work_dir.dir().join(name), product.exe())?;
        cluster.keep_files();
        results.push((*name, part(&mut cluster)));
    }
    work_dir.finish(&results)
}
