//! The settings of a volume, and whether the pages say in plain words what is going on.

use crate::can_run;
use crate::cluster::{self, check};
use anyhow::Result;
use testkit::qemu_io::QemuIo;

/// Adds the warning of a full cluster to each status that the page reads.
const REPORT_FULL: &str = "
    const realFetch = fetch;
    window.fetch = async (url, options) => {
        const response = await realFetch(url, options);
        if (!url.endsWith('v1/status')) return response;
        const warnings = [{ code: 'full', message: 'no space', cause: null }];
        return Response.json({ ...(await response.json()), level: 'critical', warnings });
    }";
const SHOW_AUDIT_LOG: &str = "{
    const log = document.querySelector('select:has([value=audit])');
    log.value = 'audit';
    log.dispatchEvent(new Event('input', { bubbles: true }));
}";

#[test]
fn a_volume_is_changed_and_explained() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let mut c = cluster::small("daily")?;
    let mut b = cluster::browse(&c)?;
    b.go("volumes")?;
    b.shows(&["Updated"])?;
    b.click("Create volume")?;
    b.wait_for_text("dialog .warn", &["With one replica"])?;
    b.fill(&[("name", "no/name"), ("replicas", "2:1"), ("size", "512M\n")])?;
    b.wait_for_text("dialog:not(:has(.warn)) .bad", &["\"Name\" is invalid"])?;
    b.submit(&[("name", "vm")])?;
    b.notice("Created volume vm")?;

    b.go("volumes/vm")?;
    let settings =
        [("replicas", "3"), ("minimum", "2"), ("tier", "1"), ("access", "exclusive"), ("durability", "sync")];
    b.act("Change settings: vm", &settings, "Changed")?;
    check(
        &c,
        "volume info vm",
        r#"[.replicas, .min_replicas, .tier, .access, .durability] == [3, 2, 1, "exclusive", "sync"]"#,
    )?;
    b.click("Change settings: vm")?;
    b.fill(&[("replicas", "1"), ("minimum", "1"), ("tier", "0")])?;
    c.ok("volume set vm --durability flush")?;
    b.confirm("With one replica", "vm")?;
    b.notice("Changed")?;
    check(&c, "volume info vm", r#"[.replicas, .tier, .durability] == [1, 0, "flush"]"#)?;

    b.click("Resize: vm")?;
    b.fill(&[("size", "+256M")])?;
    c.ok("volume resize vm --size +128M")?;
    b.submit(&[])?;
    b.notice("Resized")?;
    check(&c, "volume info vm", ".size == 896 * 1024 * 1024")?;

    c.sh("pstorage volume snapshot vm@old; pstorage volume delete vm@old --yes")?;
    b.go("events")?;
    b.wait_for_text(".events tr:has(details)", &["Create volume vm Done By token browser from 127."])?;
    b.wait_for_text(".events tr", &["Refused By token browser", "The request is invalid"])?;
    assert_eq!(b.evaluate("document.querySelector('.events').innerText.includes('/api/')")?, false);
    b.evaluate(SHOW_AUDIT_LOG)?;
    b.wait_for_text(".events tr:has(.badge.good)", &["Delete snapshot vm@old Done By user root on", "with a command"])?;

    c.start_gateway("nbd", "nbd --socket nbd.sock --owner kvm1")?;
    let mut guest = QemuIo::open(&c.path("nbd.sock"), "vm")?;
    guest.run("write -P 1 0 64k")?;
    b.go("volumes/vm")?;
    b.shows(&["NBD on"])?;
    assert_eq!(b.evaluate("document.body.innerText.includes('still holds')")?, false);
    c.kill("nbd")?;
    b.wait_for_text(".alert.warn", &["still holds this volume", "Detach"])?;

    c.ok("volume create thin --size 100T")?;
    b.go("overview")?;
    b.shows(&["would take 100 TiB", "times the capacity"])?;
    b.evaluate(REPORT_FULL)?;
    b.go("volumes")?;
    b.wait_for_text(".above", &["The cluster is full"])
}

#[test]
fn tabs_share_their_login_and_their_time_zone() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let c = cluster::small("tabs")?;
    let mut b = cluster::browse(&c)?;
    c.sh(
        "for name in team-1 other; do pstorage volume create $name --size 1M; done; pstorage volume snapshot other@now",
    )?;
    let local_time = c.sh("created=$(pstorage volume snapshots other --json | jq -r '.snapshots[0].created')
        date -u -d \"$created UTC + 330 minutes\" '+%F %T UTC+05:30'")?;
    b.click("Show local time")?;
    b.add_tab()?;
    b.set_time_zone("Asia/Kolkata")?;
    b.open(&format!("http://{}/#/volumes/other", cluster::address(&c)))?;
    b.wait_for_text("aside", &["Administrator"])?;
    b.wait_for_text(".tree", &[local_time.trim()])?;

    let token = c.ok("web token create team --volumes team-* --allow read")?;
    b.evaluate(&format!("location.hash = '#token={}'", token.trim()))?;
    b.shows(&["This token has a scope", "team-1"])?;
    assert_eq!(b.evaluate("document.querySelector('main').innerText.includes('other')")?, false);
    // The first tab has another session, which must end too.
    b.log_out()?;
    b.wait_for_text("aside", &["Read-only"])?;
    b.shows(&["Is my data safe?"])?;
    assert!(b.evaluate("sessionStorage['pstorage-session']")?.is_null());
    Ok(())
}
