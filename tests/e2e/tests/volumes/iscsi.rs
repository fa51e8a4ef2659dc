//! The `iscsi` commands in a cluster without agents.

use crate::cluster;
use anyhow::Result;
use testkit::manual_cluster::TIMEOUT;
use testkit::process::wait_until;

const IQN: &str = "iqn.2014-06.com.pstorage:store";

#[test]
fn a_target_changes_online_and_has_one_gateway() -> Result<()> {
    const SECRET: &str = "twelve-letters";
    let mut c = cluster("iscsi-admin", 1, 1, "1:1")?;
    c.ok("volume create data --size 64M")?;
    assert_eq!(c.json("iscsi create -n store")?["iqn"], IQN);
    c.refused("iscsi create -n store", "already exists")?;
    c.refused("iscsi lun-add -t store -l 0 --volume missing", "does not exist")?;
    c.ok("iscsi lun-add -t store -l 0 --volume data")?;
    c.refused("volume delete data", "LUN 0 of iSCSI target `store`")?;
    c.refused("iscsi serve -t store --portal 192.0.2.1", "--insecure")?;
    let serve = |n| format!("iscsi serve -t store --portal {}", c.address(n));
    let (first, second, portal) = (serve(1), serve(2), c.address(2));
    c.start_gateway("gateway", &first)?;
    c.refused(&second, "already has a gateway")?;
    c.refused("iscsi delete -t store", "stop that gateway first")?;
    c.kill("gateway")?;
    c.start_gateway("gateway", &second)?;

    let size = |login: &str, lun: u8| {
        c.sh(&format!("iscsi-readcapacity16 -s iscsi://{login}{portal}/{IQN}/{lun}")).ok()?.trim().parse::<u64>().ok()
    };
    // If the change ends its session, libiscsi tries to log in again for ever.
    let is_refused = |login: &str| {
        let output = c.sh(&format!("! timeout 3 iscsi-readcapacity16 iscsi://{login}{portal}/{IQN}/0 2>&1"));
        output.is_ok_and(|output| output.contains("Failed to log in"))
    };
    assert_eq!(size("", 0), Some(64 << 20));
    c.ok("iscsi lun-grow -t store -l 0 -s 128M")?;
    c.ok("iscsi lun-add -t store -l 1 -s 32M")?;
    wait_until("the changes", TIMEOUT, || (size("", 0), size("", 1)) == (Some(128 << 20), Some(32 << 20)))?;
    c.sh(&format!("printf '{SECRET}\\r\\n' | pstorage iscsi account-add -t store -u host1"))?;
    wait_until("CHAP to be required", TIMEOUT, || is_refused(""))?;
    let login = format!("host1%{SECRET}@");
    assert_eq!(size(&login, 0), Some(128 << 20));
    c.ok("iscsi acl-add -t store -i iqn.2026-01.org.example:other")?;
    wait_until("the ACL to apply", TIMEOUT, || is_refused(&login))?;

    let listings = c.sh("pstorage iscsi list; pstorage iscsi list --json; pstorage get-event; cat gateway.log")?;
    assert!(listings.contains("host1") && !listings.contains(SECRET), "{listings}");
    c.ok("iscsi lun-delete -t store -l 0")?;
    wait_until("the volume to be released", TIMEOUT, || c.ok("volume delete data").is_ok())?;
    c.stop("gateway")?;
    c.ok(&format!("iscsi delete -t {IQN}"))?;
    c.ok("volume delete store-lun1").map(drop)
}
