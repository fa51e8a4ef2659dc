//! Checks every page with axe-core, in a healthy cluster and in outages: light and dark, on a desktop and on a phone. The
//! screenshots stay in `target/tmp/screenshots`.

use crate::browser::{Browser, DESKTOP, PHONE};
use crate::cluster::{self, PAGES, PASSWORD};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::fs;
use std::path::Path;
use std::time::Duration;
use testkit::tools::run_in;

const OUTPUT: &str = env!("CARGO_TARGET_TMPDIR");
const AXE_VERSION: &str = "4.14.2";
/// A page, and a button on it.
const DIALOGS: [(&str, &str); 9] = [
    ("volumes", "Upload image"),
    ("volumes/debian", "Delete: debian"),
    ("volumes/debian", "Connect: debian"),
    ("volumes/debian", "Change settings: debian"),
    ("backups", "Change: nightly"),
    ("backups", "Add target"),
    ("hosts", "Start maintenance: host1"),
    ("settings/notifications", "Add channel"),
    ("settings/users", "Add user"),
];

fn axe_source() -> Result<String> {
    let (dir, archive) = (Path::new(OUTPUT), format!("axe-core-{AXE_VERSION}.tgz"));
    if !dir.join(&archive).exists() {
        run_in(dir, "npm", ["pack", &format!("axe-core@{AXE_VERSION}")])?;
    }
    run_in(dir, "tar", ["-xOf", &archive, "package/axe.min.js"])
}

/// Saves four screenshots of the page. Fails on any violation of the accessibility rules.
pub fn capture(b: &mut Browser, name: &str) -> Result<()> {
    let dir = Path::new(OUTPUT).join("screenshots");
    fs::create_dir_all(&dir)?;
    if b.evaluate("'axe' in window")? == false {
        b.evaluate(&axe_source()?)?;
    }
    for (screen, scheme) in [(PHONE, "dark"), (PHONE, "light"), (DESKTOP, "dark"), (DESKTOP, "light")] {
        let name = format!("{name}-{}-{scheme}", screen.name).replace(['/', ' ', ':'], "-");
        b.set_screen(screen).and_then(|()| b.set_color_scheme(scheme))?;
        b.screenshot(&dir.join(format!("{name}.png")))?;
        let found = b.evaluate(
            "axe.run({ preload: false }).then(all => all.violations.map(rule => [rule.id, rule.nodes[0].html, rule.nodes[0].failureSummary]))",
        )?;
        ensure!(found == json!([]), "{name}: {found:#}");
    }
    Ok(())
}

fn capture_pages(b: &mut Browser, state: &str) -> Result<()> {
    let mut problems = Vec::new();
    for (page, texts) in PAGES {
        b.go(page).and_then(|()| b.shows(texts)).with_context(|| format!("{state}: {page}"))?;
        problems.extend(capture(b, &format!("{state}-{page}")).err().map(|error| format!("{error:#}")));
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

#[test]
#[ignore = "takes minutes, and downloads axe-core"]
fn every_page_is_accessible_and_fits_its_screen() -> Result<()> {
    let (mut c, peer) = cluster::full("appearance")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock --owner host1")?;
    for (volume, iops) in [("db", 240), ("web1", 40), ("web2", 15)] {
        cluster::start_guest(&mut c, volume, iops)?;
    }
    let mut b = cluster::browse(&c)?;
    b.log_out()?;
    b.click("Log in")?;
    b.fill(&[("user", "admin")])?;
    capture(&mut b, "dialog-login")?;
    b.fill(&[("secret", &format!("{PASSWORD}\n"))])?;
    b.wait_for_text("aside", &["Log out"])?;
    for (page, button) in DIALOGS {
        b.go(page).and_then(|()| b.click(button)).and_then(|()| b.fill(&[]))?;
        capture(&mut b, &format!("dialog-{button}"))?;
        b.evaluate("document.querySelector('dialog').close()")?;
    }
    b.go("overview")?;
    b.shows(&["safe? Yes All", "available? Yes", "next? Nothing"])?;
    b.wait("[...document.querySelectorAll('.three figcaption b')].every(figure => parseFloat(figure.innerText) > 0)")?;
    // The charts in the manual need some history.
    std::thread::sleep(Duration::from_secs(120));
    b.go("iscsi").and_then(|()| b.shows(&["pstorage:initiator1 from 127."]))?;
    capture_pages(&mut b, "healthy")?;
    b.go("volumes")?;
    ["Select: web1", "Select: web2", "Delete: selected volumes"].into_iter().try_for_each(|name| b.click(name))?;
    b.confirm("web1, web2", "2 volumes")?;
    b.shows(&["2 failed"])?;
    capture(&mut b, "selection")?;
    b.click("Close: Delete 2 volumes")?;

    drop(peer);
    c.sh("mv nas unmounted; pstorage backup schedule run nightly --no-wait")?;
    c.kill("cs3 cs5 cs6")?;
    b.go("overview")?;
    b.shows(&["Act", "1027", "host3", "3 of 6"])?;
    b.wait_for_text(".answer:first-child:not(.good)", &["safe?"])?;
    capture_pages(&mut b, "degraded")?;
    b.go("hosts")?;
    b.click("Start maintenance: host1")?;
    b.wait_for_text("dialog", &["Do not stop this host now"])?;
    b.click("Cancel")?;

    c.kill("mds2 mds3")?;
    b.go("overview")?;
    b.shows(&["Critical", "safe? Unknown", "available? No", "no-quorum"])?;
    for (page, texts) in PAGES {
        b.go(page)?;
        b.shows(match page {
            "overview" | "events" => texts,
            _ => &["no leader"],
        })?;
        if ["overview", "hosts", "volumes"].contains(&page) {
            capture(&mut b, &format!("no-quorum-{page}"))?;
        }
    }
    c.stop("web")?;
    b.shows(&["Unknown", "does not answer"])?;
    capture(&mut b, "no-server")
}
