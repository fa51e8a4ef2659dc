//! The actions on volumes and snapshots.

use crate::browser::{Network, PHONE};
use crate::can_run;
use crate::cluster::{self, check};
use anyhow::Result;
use testkit::qemu_io::QemuIo;

#[test]
fn a_volume_goes_through_its_life_on_a_phone() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let mut c = cluster::small("volume")?;
    let mut b = cluster::browse(&c)?;
    b.set_screen(PHONE)?;
    c.start_gateway("nbd", "nbd --socket nbd.sock --owner kvm1")?;
    b.click("Volumes")?;
    b.refused("Create volume", &[("name", "vm"), ("size", "10")], "needs a unit")?;
    b.act("Create volume", &[("name", "vm "), ("size", "1.5 GB"), ("access", "exclusive")], "Created volume vm")?;
    b.refused("Create volume", &[("name", "vm"), ("size", "1G")], "already exists")?;
    b.click("vm")?;
    b.refused("Resize: vm", &[("size", "1G")], "Cannot shrink")?;
    b.act("Resize: vm", &[("size", "+512M")], "Resized")?;
    b.act("Limit: vm", &[("iops", "500"), ("bandwidth", "20M")], "limits")?;
    check(
        &c,
        "volume info vm",
        r#"[.size, .access, .iops_limit, .bandwidth_limit] == [2147483648, "exclusive", 500, 20971520]"#,
    )?;

    let mut guest = QemuIo::open(&c.path("nbd.sock"), "vm")?;
    guest.run("write -P 1 0 64k")?;
    b.act("Snapshot: vm", &[("name", "monday")], "Took snapshot")?;
    guest.run("write -P 2 0 64k")?;
    b.act("Clone: vm@monday", &[("name", "copy")], "Created volume copy")?;
    c.sh("pstorage volume snapshot copy@first; pstorage volume clone copy@first grandchild")?;
    b.wait_for_text(".tree li li li li li", &["grandchild"])?;
    b.shows(&["kvm1", "disk 1025", "1 replica", "vm@monday was taken"])?;
    b.refused("Roll back: vm@monday", &[("confirmation", "vm")], "stop its writer first. The button \"Detach\"")?;
    b.destroy("Detach: vm", "is fenced", "vm", "Detached")?;
    assert!(guest.run("write -P 3 0 64k").is_err());
    drop(guest);
    check(&c, "volume info vm", ".owner == null and .attached == false")?;
    b.destroy("Roll back: vm@monday", "written to volume vm after", "vm", "Rollback of vm to monday is complete")?;

    b.click("Connect: vm")?;
    assert!(b.copyable("In <devices>")?.contains("<source protocol='nbd' name='vm'>"));
    b.fill(&[("way", "QEMU, over NBD")])?;
    let options = b.copyable("Options")?.replace("/run/pstorage/nbd/manual.sock", "nbd.sock");
    c.sh(&format!("set -- {options}; qemu-io -r --image-opts driver=$2 -c 'read -P 1 0 64k'"))?;
    b.click("Close")?;

    b.act("Schedule snapshots: vm", &[("interval", "1h"), ("keep", "24h, 7d")], "Scheduled")?;
    check(&c, "volume snapshots vm", r#".schedules[0] | .every == "1h" and .retention == "24h,7d""#)?;
    b.click("Schedule snapshots: vm")?;
    b.fill(&[("interval", "1h")])?;
    b.wait_for_text("dialog .warn", &["replaces the schedule that keeps 24h,7d"])?;
    b.click("Cancel")?;
    b.act("End schedule: 1h", &[], "ended")?;
    b.click("copy")?;
    b.act("Flatten: copy", &[], "Flattening of copy is complete")?;
    b.act("Rename: copy", &[("name", "web")], "Renamed")?;
    b.wait_for_text("h1", &["web"])?;
    check(&c, "volume info web", ".clone_of == null")?;
    b.go("volumes/vm")?;
    b.destroy("Delete: vm@monday", "lost for good", "monday", "Deleted snapshot")?;
    check(&c, "volume snapshots vm", r#".schedules == [] and all(.snapshots[]; .name != "monday")"#)?;

    b.go("volumes/grandchild")?;
    b.destroy("Delete: grandchild", "cannot be undone", "grandchild", "Deleted volume")?;
    c.refused("volume info grandchild", "does not exist")?;
    c.ok("config set volume.keep_deleted=2d")?;
    b.click("web")?;
    b.destroy(
        "Delete: web",
        "and 1 snapshot. No backup of it is on record. You can undelete for 2 days",
        "web",
        "Deleted",
    )?;
    b.click("Deleted")?;
    b.act("Undelete: web", &[("name", "back")], "Restored volume back")?;
    c.sh("qemu-io -r -f raw 'nbd+unix:///back?socket=nbd.sock' -c 'read -P 1 0 64k'")?;
    c.sh("pstorage volume create old --size 1M; pstorage volume delete old")?;
    b.destroy("Purge: old", "lost for good", "old", "Purged")?;
    c.refused("volume undelete old", "no deleted volume")?;

    // The dialog has said that it can be undone, which no longer holds.
    b.go("volumes/vm")?;
    b.click("Delete: vm")?;
    b.wait_for_text("dialog", &["You can undelete"])?;
    b.wait_for_preview()?;
    c.ok("config set volume.keep_deleted=0")?;
    b.submit(&[("confirmation", "vm")])?;
    b.wait_for_text("dialog .bad", &["changed after it was shown"])?;
    b.submit(&[("purge", "")])?;
    b.notice("Deleted volume vm")
}

#[test]
fn a_dialog_changes_only_what_it_has_described() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let c = cluster::small("identity")?;
    let mut b = cluster::browse(&c)?;
    c.sh(
        "for name in db other; do pstorage volume create $name --size 1M; pstorage volume snapshot $name@nightly; done",
    )?;
    let swap = "pstorage volume rename db old; pstorage volume rename other db; pstorage volume rename old other";
    let retake = "pstorage volume delete db@nightly; pstorage volume snapshot db@nightly";
    let cases = [
        ("Roll back: db@nightly", ("confirmation", "db"), swap, "was replaced or changed"),
        ("Roll back: db@nightly", ("confirmation", "db"), retake, "was replaced or changed"),
        ("Delete: db@nightly", ("confirmation", "nightly"), retake, "was replaced or changed"),
        ("Resize: db", ("size", "2M"), swap, "now another volume"),
        ("Rename: db", ("name", "web"), swap, "now another volume"),
        ("Limit: db", ("iops", "5"), swap, "now another volume"),
    ];
    b.go("volumes/db")?;
    for (button, field, change, refusal) in cases {
        b.reload()?;
        b.click(button)?;
        b.fill(&[field])?;
        b.wait_for_preview()?;
        c.sh(change)?;
        b.submit(&[])?;
        b.wait_for_text("dialog .bad", &[refusal])?;
    }
    // The name passes on before the dialog opens, while the page still shows the former snapshot.
    b.reload()?;
    b.wait("window.stale = document.querySelector('[aria-label=\"Delete: db@nightly\"]')?.onclick, !!stale")?;
    c.sh(retake)?;
    b.evaluate("void stale()")?;
    b.submit(&[("confirmation", "nightly")])?;
    b.wait_for_text("dialog .bad", &["now another snapshot"])?;
    check(
        &c,
        "volume list",
        r#"[.volumes[] | [.name, .size, .iops_limit]] == [["db", 1048576, null], ["other", 1048576, null]]"#,
    )?;
    check(&c, "volume snapshots db", r#"[.snapshots[].name] == ["nightly"]"#)?;
    assert!(!c.ok("event list")?.contains("rolled back"));

    b.go("events")?;
    b.wait_for_text(".events", &["was taken"])?;
    b.evaluate(
        "(log => (log.value = 'audit', log.dispatchEvent(new Event('input'))))(document.querySelector('#filter-log'))",
    )?;
    b.wait("(text => text?.includes('db@nightly was deleted') && !text.includes('was taken'))(document.querySelector('.events')?.innerText)")?;
    b.wait_for_text(".events", &["Roll volume db back", "was replaced or changed"])
}

#[test]
fn actions_reach_the_selected_volumes_and_no_others() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let mut c = cluster::small("selection")?;
    let mut b = cluster::browse(&c)?;
    c.sh("for name in db $(seq -f vm-%g 70); do pstorage volume create $name --size 1M; done")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    let _guest = QemuIo::open(&c.path("nbd.sock"), "vm-70")?;
    b.go("volumes")?;
    b.click("Select: db")?;
    b.search("VM-")?;
    b.search("db")?;
    b.wait_for_text("main:not(:has(#selection)) tbody tr:only-child", &["db"])?;
    b.search("VM-")?;
    b.click("Select all that match")?;
    b.shows(&["70 selected", "1 to 50 of 70"])?;
    b.act("Snapshot: selected volumes", &[("name", "all")], "70 volumes: done")?;
    b.wait("!document.querySelector('#selection')")?;
    b.click("Select all that match")?;
    b.act("Limit: selected volumes", &[("iops", "100")], "70 volumes: done")?;
    check(&c, "volume list", r#"[.volumes[] | select(.iops_limit != 100) | .name] == ["db"]"#)?;
    check(&c, "status", ".native_snapshots.volumes | length == 70")?;

    b.click("Select all that match")?;
    b.set_network(Network::Slow)?;
    b.click("Delete: selected volumes")?;
    b.confirm("and 70 snapshots", "70 volumes")?;
    b.wait("/[1-9]\\d* of 70 done/.test(document.querySelector('#batch')?.innerText)")?;
    b.reload()?;
    b.set_network(Network::Fast)?;
    c.sh("pstorage volume rename vm-69 moved; pstorage volume create vm-69 --size 1M")?;
    b.click("Continue: Delete 70 volumes")?;
    b.wait_for_text("#batch", &["vm-70: ", "attached", "vm-69: The object was replaced", "Close"])?;
    // The request that the reload has interrupted may not have been sent.
    b.click("Try again: Delete 70 volumes")?;
    check(&c, "volume list", r#"[.volumes[].name] == ["db", "moved", "vm-69", "vm-70"]"#)
}

#[test]
fn the_list_shows_which_volume_is_busy_and_which_cannot_be_read() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let mut c = cluster::small("health")?;
    let mut b = cluster::browse(&c)?;
    c.sh("pstorage volume create empty --size 8M; pstorage volume create noisy --size 8M --iops 20")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    cluster::start_guest(&mut c, "noisy", 1000)?;
    b.go("volumes")?;
    b.click("Sort by IOPS")?;
    b.wait_for_text("tbody tr:first-child", &["noisy", "Healthy", "limited"])?;
    b.click("noisy")?;
    b.wait("parseFloat(document.querySelector('figcaption b')?.innerText) > 0")?;
    c.kill("guest-noisy cs1")?;
    b.shows(&["Unavailable", "Not responding"])?;
    b.go("volumes")?;
    b.wait_for_text("tr", &["noisy", "Unavailable"])
}
