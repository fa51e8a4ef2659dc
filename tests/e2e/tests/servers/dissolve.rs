//! Tests `dissolve` on hosts in namespaces, which have their own system directories and boot scripts.

use crate::fixture::{Fixture, program};
use anyhow::{Context, Result};
use serde_json::json;
use testkit::hosts::Operator;
use testkit::prerequisite::{can_mount, has_device};

/// Lists what a host has, apart from its logs.
const STATE: &str = "{ find /etc/pstorage /srv /dev/shm/pstorage /run/pstorage -mindepth 1 || :
    find /var/lib /etc/init.d /etc/rc2.d /run/*.pid -path '*pstorage*' || :
    grep '^pstorage' /proc/[0-9]*/comm || :; } 2>/dev/null | sort";

fn expect_as_before(o: &mut Operator, host: usize) -> Result<()> {
    o.retry(host, &format!("{STATE} | diff before -")).map(drop)
}

fn text(o: &mut Operator, host: usize, command: &str, key: &str) -> Result<String> {
    Ok(o.json(host, &format!("pstorage {command} --json"))?[key].as_str().context("the key is missing")?.into())
}

#[test]
fn dissolving_restores_each_host_and_spares_what_is_not_the_clusters() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let files = Fixture::new("dissolve");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 3)?;
    o.run_ok(2, "mkdir /srv/a; pstorage -c other make-mds -I -a 127.0.0.9 -r /srv/other")?;
    (1..=3).try_for_each(|host| o.run_ok(host, &format!("{STATE} >before; sync before")).map(drop))?;
    let token = text(&mut o, 1, "init mycl --disk /srv/a", "token")?;
    (2..=3).try_for_each(|host| o.run_ok(host, &format!("pstorage join {token} --disk /srv/a")).map(drop))?;
    o.run_ok(1, "pstorage volume create vm --size 1M; pstorage web token create alice")?;
    o.run_ok(1, "echo password | pstorage web user add bob --role viewer")?;
    o.run_ok(2, "pstorage web expose --json | jq -e .serving")?;
    o.run_ok(2, "echo mine >/srv/a/notes; mkdir mnt; pstorage mount mnt")?;
    o.hosts.power_cut(3)?;
    o.retry(1, "pstorage host list | grep 'host3 *down'")?;

    let plan = o.json(1, "pstorage dissolve --dry-run --json")?;
    assert_eq!(json!([plan["volumes"], plan["remaining"]]), json!([["vm"], { "host3": "down" }]));
    assert!(plan["hosts"]["host2"]["destroys"].to_string().contains("in /srv/a"), "{plan}");
    let confirm = format!("--confirm {}", plan["confirmation"].as_str().context("no confirmation")?);
    let guest = "qemu-io -f raw -c 'sleep 600000' 'nbd+unix:///vm?socket=/run/pstorage/nbd/mycl.sock' >guest.log 2>&1 &
        echo $! >guest.pid";
    o.run_ok(1, guest)?;
    o.retry(1, "pstorage volume list --json | grep 'host1 nbd'")?;
    let refusal = o.expect_output(1, &format!("pstorage dissolve {confirm}"), 1, "volume `vm` by host1")?;
    assert!(refusal.contains("/mnt` on host2") && refusal.contains("the NBD socket"), "{refusal}");
    o.run_ok(1, "kill $(cat guest.pid)")?;
    o.run_ok(2, "umount mnt")?;
    o.retry(1, "pstorage dissolve --dry-run --json | jq -e '.uses == []'")?;
    o.expect_output(1, "yes | pstorage dissolve", 1, &confirm)?;
    o.expect_output(1, "pstorage dissolve --confirm mycl", 1, "is not the confirmation")?;
    o.expect_output(2, &format!("pstorage dissolve --this-host {confirm}"), 1, "is running")?;
    o.expect_output(2, &format!("pstorage -c other dissolve {confirm}"), 1, "cannot dissolve `other`")?;

    let output = o.expect_output(1, &format!("pstorage dissolve {confirm}"), 0, "is dissolved on host1, host2.")?;
    assert!(output.contains("On host3, run:") && output.contains("such as `notes`"), "{output}");
    o.run_ok(2, "rm /srv/a/notes")?;
    (1..=2).try_for_each(|host| expect_as_before(&mut o, host))?;

    // The third host returns to a new cluster with the same name.
    let token = text(&mut o, 1, "init mycl --disk /srv/a", "token")?;
    o.expect_output(1, &format!("pstorage dissolve {confirm}"), 1, "is not the confirmation")?;
    o.boot(3)?;
    o.expect_output(3, &format!("pstorage dissolve --this-host {confirm}"), 0, "is dissolved on host3.")?;
    expect_as_before(&mut o, 3)?;
    o.run_ok(3, &format!("pstorage join {token} --disk /srv/a")).map(drop)
}

#[test]
fn dissolving_erases_the_devices_that_have_only_its_data() {
    if can_mount() && has_device("/dev/loop-control") {
        crate::host_services::run(
            "dissolve-devices",
            concat!(include_str!("disks/hosts.sh"), include_str!("dissolve.sh")),
        );
    }
}
