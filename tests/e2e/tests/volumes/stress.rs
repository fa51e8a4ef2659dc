//! The short form of the soak test `volume-stress`.

use crate::empty_cluster;
use anyhow::Result;
use std::time::Duration;
use testkit::prerequisite;
use testkit::stress::Scale;

#[test]
fn bursts_of_requests_keep_every_byte_and_stay_within_the_documented_memory() -> Result<()> {
    if !(prerequisite::has_root() && prerequisite::has_device("/dev/loop-control")) {
        return Ok(());
    }
    let mut c = empty_cluster("stress")?;
    // The discards after a snapshot must copy more than a chunk server may hold for them.
    let scale = Scale {
        snapshotted_bytes: 144 << 20,
        bytes: 24 << 20,
        requests: 300,
        duration: Duration::ZERO,
        wait_limit: None,
    };
    println!("{}", testkit::stress::run(&mut c, 1, scale)?);
    Ok(())
}
