//! The actions on hosts and disks, and a rolling upgrade.

use crate::browser::Browser;
use crate::can_run;
use crate::cluster::{self, check};
use crate::fixture::{Fixture, program};
use anyhow::Result;
use testkit::hosts::{Operator, SpareDisk};
use testkit::prerequisite::has_device;
use testkit::released;

#[test]
fn a_host_joins_gets_disks_and_is_removed() -> Result<()> {
    if !can_run() || !has_device("/dev/loop-control") {
        return Ok(());
    }
    let files = Fixture::new("dashboard-hosts");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 4)?;
    o.run_ok(1, "pstorage init mycl --disk /srv/a")?;
    let mut b = Browser::start(o.hosts.host(1).namespaces()?.network_command("sh"), &files.path("browser"))?;
    b.open("http://127.0.0.1:2520/#/hosts")?;
    b.log_in(&[("secret", o.run_ok(1, "cat /etc/pstorage/mycl.password")?.trim())])?;
    for (host, disk) in [(2, "--disk /srv/a"), (3, "--disk /srv/a"), (4, "")] {
        b.click("Add a host")?;
        b.submit(&[])?;
        o.run_ok(host, &b.copyable("Run this")?.replace("--disk PATH", disk))?;
        b.click("Close")?;
    }
    o.retry(1, "pstorage get-attr -p / | grep replicas=3:2")?;
    b.shows(&["4 hosts, 3 disks", "Leader"])?;

    let [first, second] = SpareDisk::only_pair(&mut o, 4)?;
    b.click("Add disk: host4")?;
    b.submit(&[("device", &first.path)])?;
    b.confirm("destroys all data", &first.path)?;
    b.notice("is complete")?;
    o.retry(1, &format!("pstorage disk list | grep 1028 | grep -w {}", first.path))?;
    b.act("Start maintenance: host4", &[], "1028")?;
    o.retry(1, "pstorage disk list | grep 1028 | grep maintenance")?;
    b.act("End maintenance: host4", &[], "Maintenance ended")?;

    // A signature that appears after the check still prevents the formatting.
    b.click("Replace: disk 1028")?;
    b.submit(&[("device", &second.path)])?;
    b.wait_for_text("dialog", &["destroys all data"])?;
    o.run_ok(4, &format!("mkswap {}", second.path))?;
    b.submit(&[("confirmation", &second.path)])?;
    b.wait_for_text("dialog .bad", &["not empty (swap)"])?;
    o.run_ok(4, &format!("wipefs --all {}", second.path))?;
    b.submit(&[])?;
    b.notice("1029")?;
    o.retry(1, "pstorage disk list --json | jq -e '[.disks[].id] == [1025, 1026, 1027, 1029]'")?;

    // Every disk gets a replica of this file, so the pause keeps the removals from finishing.
    o.run_ok(1, "pstorage fs mkdir /wide; pstorage attr set -p /wide replicas=4:2")?;
    o.run_ok(1, "head -c 1M /dev/urandom >data; pstorage fs put data /wide/file")?;
    o.retry(1, "pstorage stat --json | jq -e '.cs[] | select(.id == 1029) | .replicas > 0'")?;
    b.go("jobs")?;
    b.act("Pause: release", &[], "is paused")?;
    b.go("hosts")?;
    b.click("Remove: disk 1029")?;
    b.confirm("leaves host4 for good", "1029")?;
    b.shows(&["Removal of disk 1029", "Draining"])?;
    b.click("Keep: disk 1029")?;
    b.submit(&[])?;
    b.wait_for_text("#notices", &["Removal of disk 1029"])?;
    o.retry(1, "pstorage disk list | grep 1029 | grep active")?;
    b.close_notices()?;
    b.click("Remove host: host4")?;
    b.confirm("for good", "host4")?;
    // The tab follows the operation only once it has the reply to its request.
    b.wait("!document.querySelector('dialog')")?;
    b.wait_for_text(".activity", &["Removal of host host4"])?;
    b.reload()?;
    b.wait_for_text(".activity", &["Removal of host host4"])?;
    b.go("jobs")?;
    b.click("Resume: release")?;
    b.submit(&[])?;
    o.run_ok(1, "pstorage attr set -p -R /wide replicas=3:2")?;
    b.wait_for_text("#notices .good", &["Removal of host host4 is complete"])?;
    for host in 1..=3 {
        o.retry(host, &format!("pstorage site set room{host}"))?;
    }
    b.go("hosts")?;
    b.wait_for_text("[aria-label=Sites] tr", &["room3", "host3"])?;
    b.close_notices()?;
    b.act("Prefer: site room3", &[], "is preferred")?;
    b.shows(&["Preferred: site room3"])?;
    b.act("Stop preferring: site room3", &[], "No site is preferred")?;
    o.run_ok(1, "pstorage host list --json | jq -e '.hosts | length == 3'; pstorage fs cat /wide/file | cmp - data")
        .map(drop)
}

#[test]
#[ignore = "builds release 0.3"]
fn a_rolling_upgrade_is_followed_and_finalized() -> Result<()> {
    let mut c = cluster::empty("upgrade")?;
    c.use_program(&released::binary(released::THIRD_RELEASE)?);
    c.create(1, 3, "3:2")?;
    c.sh("head -c 1M /dev/urandom >data; pstorage volume import old data --format raw")?;
    c.use_program(program());
    cluster::start_web(&mut c)?;
    let mut b = cluster::browse(&c)?;
    b.go("volumes")?;
    b.wait_for_text("tr", &["old", "Unknown"])?;
    b.click("old")?;
    b.act("Snapshot: old", &[], "Took snapshot")?;
    b.go("hosts")?;
    for (server, host) in [("cs1", "h1"), ("cs2", "h2"), ("cs3", "h3")] {
        b.wait_for_text(&format!("#host-{host}"), &["Older"])?;
        crate::appearance::capture(&mut b, "upgrade")?;
        c.stop(server).and_then(|()| c.start(server))?;
        c.wait_healthy(1, 3)?;
    }
    c.stop("mds1").and_then(|()| c.start("mds1"))?;
    b.destroy("Finalize: upgrade", "cannot return", "manual", "feature level")?;
    check(&c, "upgrade status", &format!(".feature_level == {}", wire::hello::FEATURE_LEVEL))?;
    b.go("volumes")?;
    b.wait_for_text("tr", &["old", "Healthy"])
}
