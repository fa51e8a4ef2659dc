//! The pages of directories and of shares. The cluster has no nodes, so no share runs.

use crate::browser::{Browser, DESKTOP, PHONE};
use crate::can_run;
use crate::cluster::{self, PASSWORD, check};
use anyhow::{Result, ensure};
use std::path::Path;
use std::time::UNIX_EPOCH;
use testkit::manual_cluster::TIMEOUT;
use testkit::process::wait_until;

const ODD_NAME: &str = "<img src=x> a&b#c?%2F";

/// Fails if the page is wider than a phone or a desktop.
fn check_widths(b: &mut Browser, name: &str) -> Result<()> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("screenshots");
    std::fs::create_dir_all(&dir)?;
    for screen in [PHONE, DESKTOP] {
        b.set_screen(screen)?;
        b.screenshot(&dir.join(format!("{name}-{}.png", screen.name)))?;
    }
    Ok(())
}

fn offered_actions(b: &mut Browser) -> Result<Vec<String>> {
    let names = "[...document.querySelectorAll('button.action')].map(e => e.ariaLabel ?? e.textContent)";
    Ok(serde_json::from_value(b.evaluate(names)?)?)
}

#[test]
fn the_space_page_shows_what_holds_the_space_below_a_directory() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let c = cluster::small("space")?;
    c.sh(&format!(
        "head -c 1M /dev/urandom >data; pstorage fs mkdir -p '/team/{ODD_NAME}'; pstorage fs put -q data '/team/{ODD_NAME}/file'
        pstorage fs snapshot /team@monday; pstorage fs rm '/team/{ODD_NAME}/file'; pstorage volume import -q disk data --format raw"
    ))?;
    let mut b = cluster::browse(&c)?;
    b.click("Space")?;
    b.shows(&["Volume data", "Directory snapshots", "Overhead", "fs snapshot --delete", "disk"])?;
    check_widths(&mut b, "space")?;
    b.click("/team")?;
    b.shows(&["Root / team", &format!("/team/{ODD_NAME}")])?;
    ensure!(b.evaluate("document.querySelector('main img')")?.is_null(), "the page has interpreted the name");
    Ok(())
}

#[test]
fn a_directory_is_limited_snapshotted_and_rolled_back() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let c = cluster::small("files")?;
    let write = |text: &str| c.sh(&format!("echo {text} >file; pstorage fs put file /team/file"));
    let mut b = cluster::browse(&c)?;
    b.click("Files")?;
    b.act("Create directory", &[("name", "team")], "Created directory /team")?;
    b.refused("Create directory", &[("name", ".volumes")], "reserved")?;
    b.click("team")?;
    b.shows(&["Root / team", "no subdirectories", "no snapshots"])?;
    b.act("Create directory", &[("name", ODD_NAME)], "Created")?;
    b.click(ODD_NAME)?;
    b.shows(&[&format!("Root / team / {ODD_NAME}")])?;
    ensure!(b.evaluate("document.querySelector('main img')")?.is_null(), "the page has interpreted the name");
    b.click("Go to")?;
    b.fill(&[("path", "/team/\n")])?;

    write("first")?;
    b.act("Set quota: /team", &[("bytes", "1G"), ("files", "100")], "Set the quota")?;
    check(&c, "attr get -p /team", r#".["quota-bytes"] == 1073741824 and .["quota-files"] == 100"#)?;
    b.shows(&["6 B of 1 GiB", "2 of 100"])?;
    b.act("Change layout: /team", &[("durability", "sync"), ("recursive", "")], "is complete")?;
    check(&c, "attr get -p /team/file", r#".durability == "sync""#)?;

    b.act("Snapshot: /team", &[("name", "monday")], "Took snapshot monday")?;
    write("second")?;
    b.destroy("Roll back: /team@monday", "what has changed in directory /team", "/team", "is complete")?;
    assert_eq!(c.ok("fs cat /team/file")?, "first\n");
    // The schedule would take a second snapshot if a new hour began before its end.
    let has_a_minute_left = || UNIX_EPOCH.elapsed().is_ok_and(|time| time.as_secs() % 3600 < 3600 - 60);
    wait_until("the next hour", TIMEOUT, has_a_minute_left)?;
    b.act("Schedule snapshots: /team", &[("interval", "1h"), ("keep", "24h,7d")], "Scheduled")?;
    b.shows(&["Every hour, keeping 24h,7d", "auto-1h-"])?;
    check_widths(&mut b, "files")?;
    b.act("End schedule: 1h", &[], "has ended")?;

    // A colleague gives the name to another snapshot while the dialog is open.
    b.click("Delete: /team@monday")?;
    b.wait_for_preview()?;
    c.sh("pstorage fs snapshot --delete /team@monday --yes; pstorage fs snapshot /team@monday")?;
    b.confirm("You would lose snapshot /team@monday", "monday")?;
    b.wait_for_text("dialog .bad", &["replaced or changed"])?;
    b.click("Cancel")?;
    b.destroy("Delete: /team@monday", "You would lose snapshot /team@monday", "monday", "Deleted")?;
    check(&c, "fs snapshots /team", r#".schedules == [] and [.snapshots[].schedule] == [3600]"#)
}

#[test]
fn shares_and_their_users_are_managed_by_role() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let c = cluster::small("shares")?;
    c.sh(&format!("pstorage fs mkdir /data; echo {PASSWORD} | pstorage web user add helpdesk --role operator"))?;
    let mut b = cluster::browse(&c)?;
    b.click("Shares")?;
    let nfs = [("path", "/data"), ("address", "127.0.0.50/8"), ("allow", "127.0.0.0/24")];
    b.refused("Add share", &nfs[..2], "o client could use the share")?;
    b.act("Add share", &nfs, "Added share data as 127.0.0.50:/data")?;
    b.act("Change clients: data", &[("allow_read", "127.0.1.7, 127.0.1.8"), ("root_squash", "")], "Changed")?;
    let access = r#"[["127.0.0.0/24"], ["127.0.1.7", "127.0.1.8"], false]"#;
    check(&c, "share list", &format!(".shares[0] | [.allow, .allow_read, .root_squash] == {access}"))?;

    let smb = [("protocol", "smb"), ("path", "/data"), ("name", "docs"), ("address", "127.0.0.51")];
    b.act("Add share", &smb, "//127.0.0.51/docs")?;
    let twice = |password| [("password", password), ("again", password)];
    let user = [("name", "editor"), ("uid", "1000"), ("groups", "100, 101"), ("read_only", "")];
    b.act("Add user: docs", &[&user[..], &twice("the first password")].concat(), "Added user editor")?;
    check(&c, "share user list docs", ".users[0] | .gid == 1000 and .groups == [100, 101] and .read_only")?;
    b.act("Set password: editor of docs", &twice("the second password"), "Set the password")?;
    b.shows(&["2 shares", "Acts as root", "Read-only"])?;
    b.act("Edit: editor of docs", &[("groups", "102"), ("read_only", "")], "Changed user")?;
    check(&c, "share user list docs", ".users[0] | .groups == [102] and .read_only == false")?;
    b.act("Server options: docs", &[("options", "veto files = /*.tmp/")], "Changed the server options")?;
    b.shows(&["veto files = /*.tmp/"])?;
    b.act("Server options: docs", &[("options", "comment = Documents")], "Changed the server options")?;
    b.shows(&["comment = Documents"])?;
    b.act("Edit: docs", &[("profile", "basic")], "Changed docs")?;
    check(&c, "share list", r#".shares[1] | .options == {comment: "Documents"} and .profile == "basic""#)?;
    b.act("Attach share: docs", &[("path", "/data"), ("name", "sales")], "//127.0.0.51/sales")?;
    b.shows(&["Those of docs"])?;
    check_widths(&mut b, "shares")?;
    b.destroy("Remove: sales", "but no user and no file", "sales", "Removed share sales")?;
    b.destroy("Remove: editor of docs", "the password and the sessions of user editor", "editor", "Removed")?;
    check(&c, "share user list docs", ".users == []")?;

    b.log_out()?;
    b.log_in(&[("user", "helpdesk"), ("secret", PASSWORD)])?;
    b.go("files")?;
    b.shows(&["data"])?;
    assert_eq!(offered_actions(&mut b)?, ["Create directory"]);
    b.go("shares")?;
    b.destroy("Remove: data", "but no file in /data", "data", "Removed share data")?;
    b.shows(&["1 share"])?;
    assert_eq!(
        offered_actions(&mut b)?,
        ["Add share", "Change clients: docs", "Edit: docs", "Attach share: docs", "Remove: docs"]
    );
    c.ok("web user set helpdesk --role viewer")?;
    b.wait_for_text("aside", &["Viewer"])?;
    assert_eq!(offered_actions(&mut b)?, [""; 0]);
    b.click("/data")?;
    b.shows(&["Root / data", "no snapshots"])?;
    assert_eq!(offered_actions(&mut b)?, [""; 0]);
    Ok(())
}
