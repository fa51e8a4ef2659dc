//! The short form of the soak test `native-snapshots`.

use crate::empty_cluster;
use anyhow::Result;
use std::time::Duration;

#[test]
fn native_snapshots_match_a_model_while_chunk_servers_are_killed_and_replaced() -> Result<()> {
    let mut c = empty_cluster("snapshot-model")?;
    println!("{}", testkit::native_snapshots::run(&mut c, 1, Duration::from_secs(10))?);
    Ok(())
}
