//! Tests upgrades, the limits on the metadata's size, and the runbooks in `docs/guide/disaster-recovery.md`.

#[allow(dead_code, reason = "other tests use the rest of the fixture")]
#[path = "../fixture/mod.rs"]
mod fixture;
mod limits;
mod runbooks;
mod stored_data;

use anyhow::Result;
use serde_json::Value;
use testkit::manual_cluster::ManualCluster;

const MIB: usize = 1 << 20;

fn cluster(test: &str) -> Result<ManualCluster> {
    ManualCluster::new(
        &std::env::temp_dir().join(format!("pstorage-test-{test}-{}", std::process::id())),
        fixture::program(),
    )
}

/// Returns the message of a warning of `status --json`.
fn warning<'a>(status: &'a Value, code: &str) -> Option<&'a str> {
    status["warnings"].as_array()?.iter().find(|w| w["code"] == code)?["message"].as_str()
}
