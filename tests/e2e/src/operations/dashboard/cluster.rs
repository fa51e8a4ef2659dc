//! A cluster that has something to show on every page of the dashboard.

use anyhow::Result;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use testkit::block_client::IscsiClient;
use testkit::manual_cluster::{ManualCluster, pattern};
use testkit::multipath::{Action, Commands, Paths};

pub const PASSWORD: &str = "correct horse";

/// Adds chunk server `csN`, which gets the id 1024 + N.
pub fn add_disk(c: &mut ManualCluster, n: usize, host: &str) -> Result<()> {
    c.sh(&format!(
        "pstorage make-cs -a {} -r cs{n} --host '{host}' -s 72M --segment 16M --ring 4M --cache 4M",
        c.address(1)
    ))?;
    c.start(&format!("cs{n}"))
}

/// Three hosts with two disks each, volumes, an iSCSI target and HA resources. Returns an initiator that holds a reservation.
pub fn create(c: &mut ManualCluster) -> Result<IscsiClient> {
    c.sh(&format!("echo {PASSWORD} | pstorage make-mds -I -P --replicas 3:2 -a {} -r mds1", c.address(1)))?;
    c.start("mds1")?;
    (2..=3).try_for_each(|n| c.add_mds(n, ""))?;
    for n in 1..=6 {
        c.limit_disk(&format!("cs{n}"), 400)?;
        add_disk(c, n, &format!("host{}", n.div_ceil(2)))?;
    }
    c.wait_healthy(3, 6)?;
    // A busy machine must not fail a node.
    c.ok("set-config mds.failover.budget=2m")?;
    (0..12).try_for_each(|n| c.put(&format!("/file{n}"), &pattern(n, 4 << 20)))?;
    let mut initiator = Paths::new(c)?.connect("initiator1", 0)?;
    initiator.change(0, Action::Register(0xa1))?;
    initiator.change(0xa1, Action::Reserve)?;
    for command in
        ["volume import debian upload", "volume snapshot debian@installed", "volume clone debian@installed web1"]
    {
        c.ok(command)?;
    }
    ["db", "web"].iter().try_for_each(|name| c.ok(&format!("ha add {name} -- sleep 100000")).map(drop))?;
    Ok(initiator)
}

/// Reads and writes at a changing rate until `stop` is set.
pub fn generate_load(initiator: &mut IscsiClient, stop: &AtomicBool) -> Result<()> {
    const BLOCKS: u8 = 128;
    let (started, data) = (Instant::now(), pattern(1, usize::from(BLOCKS) * 512));
    for step in (0..=u8::MAX).cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
        if step % 3 == 0 {
            initiator.write(u64::from(step) << 8, &data)?;
        }
        initiator.query(&[0x28, 0, 0, 0, step, 0, 0, 0, BLOCKS, 0], data.len() as u32)?;
        std::thread::sleep(Duration::from_secs_f64(0.012 + 0.008 * (started.elapsed().as_secs_f64() / 7.0).sin()));
    }
    Ok(())
}
