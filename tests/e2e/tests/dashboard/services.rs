//! The actions on iSCSI targets, HA resources, jobs, settings and notification channels.

use crate::can_run;
use crate::cluster::{self, check};
use anyhow::Result;
use testkit::multipath::Paths;

#[test]
fn a_target_is_built_and_a_resource_is_moved() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let mut c = cluster::small("services")?;
    Paths::without_gateways(&mut c)?;
    c.sh("pstorage volume create esx --size 64M; pstorage ha add db -- sleep 100000")?;
    let mut b = cluster::browse(&c)?;
    let (portal, initiator) = (format!("{}:3260", c.address(1)), "iqn.2026-01.org.example:esx1");
    b.click("iSCSI")?;
    b.act("Create target", &[("name", "san")], "Created")?;
    b.act("Add LUN: san", &[("volume", "esx")], "Added")?;
    b.act("Add portal: san", &[("node", "a"), ("address", &c.address(1).to_string())], "Added")?;
    b.act("Add CHAP account: san", &[("user", "esx1"), ("secret", "twelve-letters")], "Saved")?;
    b.act("Allow initiator: san", &[("initiator", initiator)], "Allowed")?;
    b.act("Start: san", &[], "Started")?;
    c.sh(&format!("iscsi-inq -i {initiator} iscsi://esx1%twelve-letters@{portal}/iqn.2014-06.com.pstorage:san/0"))?;
    b.destroy("Stop: san", "lose their disks", "san", "Stopped")?;
    for part in ["LUN 0", "account esx1", initiator, &format!("portal {portal}")] {
        b.destroy(&format!("Remove: {part} of san"), "nitiators", "san", "Removed")?;
    }
    check(
        &c,
        "iscsi list",
        r#".targets[0] | .name == "san" and .luns + .accounts + .acl + [.ports[].portals[]] == []"#,
    )?;
    b.destroy("Delete: san", "Its volumes stay", "san", "Deleted")?;
    check(&c, "iscsi list", r#"[.targets[].name] == ["store"]"#)?;

    let (node, other) = if c.json("ha status")?["resources"][0]["node"] == "a" { ("a", "b") } else { ("b", "a") };
    b.click("HA")?;
    b.shows(&["ahead of"])?;
    b.act("Move: db", &[], &format!("running on {other}"))?;
    b.act(&format!("Standby: {other}"), &[], "Standby was requested")?;
    check(&c, "ha status", &format!(r#".resources[0].node == "{node}""#))?;
    b.act(&format!("Bring online: {other}"), &[], "may run resources again")?;
    check(&c, "ha status", r#"all(.nodes[]; .state == "online")"#)
}

#[test]
fn a_service_is_added_stopped_and_removed() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let mut c = cluster::small("ha")?;
    Paths::without_gateways(&mut c)?;
    let mut b = cluster::browse(&c)?;
    b.click("HA")?;
    let health_check = format!("test ! -e {}", c.path("sick").display());
    b.act("Add service", &[("name", "clock"), ("line", "sleep '100000'"), ("check", &health_check)], "running on")?;
    b.refused("Add service", &[("name", "clock"), ("line", "sleep 1")], "exists")?;
    b.act("Stop: clock", &[], "stopped")?;
    check(&c, "ha status", r#".resources[0].state == "stopped""#)?;
    b.act("Start: clock", &[], "running on")?;
    b.act("Restart: clock", &[], "running on")?;

    c.sh("touch sick")?;
    check(&c, "ha status", ".failures | length > 0")?;
    c.sh("rm sick")?;
    let failure = c.json("ha status")?["failures"][0].take();
    let [resource, node] = ["resource", "node"].map(|key| failure[key].as_str().unwrap_or_default());
    b.act(&format!("Clean up: {resource} on {node}"), &[], "Cleaned up")?;
    check(&c, "ha status", &format!(r#"all(.failures[]; .node != "{node}")"#))?;

    b.destroy("Remove: clock", "You would lose", "clock", "Removed")?;
    check(&c, "ha status", ".resources == []")
}

#[test]
fn a_volume_and_the_cluster_are_scrubbed() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let c = cluster::small("scrubs")?;
    c.sh("head -c 1M /dev/urandom >image; pstorage volume import vm image --replicas 1:1")?;
    let mut b = cluster::browse(&c)?;
    b.go("volumes/vm")?;
    b.act("Scrub: vm", &[], "256 blocks verified, 0 corrupt")?;
    b.go("jobs")?;
    b.act("Scrub now", &[], "The scrub has started")?;
    check(&c, "scrub", ".run == 1 and .complete")
}

#[test]
fn settings_and_channels_are_changed() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let c = cluster::small("settings")?;
    let mut b = cluster::browse(&c)?;
    b.click("Settings")?;
    b.refused("Change: volume.keep_deleted", &[("value", "long")], "long")?;
    b.act("Change: volume.access", &[("value", "exclusive")], "Changed")?;
    assert_eq!(c.ok("config get volume.access")?.trim(), "exclusive");
    b.act("Reset: volume.access", &[], "Reset")?;
    assert_eq!(c.ok("config get volume.access")?.trim(), "shared");

    let (receiver, requests) = cluster::serve_other_site(&c)?;
    b.click("Notifications")?;
    b.act(
        "Add channel",
        &[("name", "chat"), ("url", &format!("http://{receiver}/hook")), ("level", "critical")],
        "Added",
    )?;
    b.act("Send a test: chat", &[], "Sent a test")?;
    assert!(requests.try_recv()?.starts_with("POST /hook "));
    let server = format!("{}:2525", c.address(1));
    let addresses = [("to", "a@example.org, b@example.org"), ("from", "storage@example.org"), ("server", &server)];
    b.act("Add channel", &[&[("name", "mail"), ("kind", "email")][..], &addresses].concat(), "Added")?;
    b.refused("Send a test: mail", &[], "refused")?;
    b.destroy("Remove: chat", "no longer reported", "chat", "Removed")?;
    check(&c, "notify list", r#"[.channels[].name] == ["mail"]"#)
}
