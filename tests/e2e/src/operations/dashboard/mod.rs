//! Drives every page and action of the dashboard in Chromium: on a desktop and a phone, with a healthy cluster and with two
//! chunk servers down. Screenshots of each page in light and dark go to `screenshots` in the work directory.

mod browser;
mod cluster;

use anyhow::{Context, Result, ensure};
use browser::{Browser, DESKTOP, PHONE, Screen};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use testkit::arguments::Arguments;
use testkit::http::Client;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::tools::require_program;
use testkit::work_dir::WorkDir;

const MARKUP: &str = "<img src=x onerror=alert(1)><b>&amp;\"/?#";
/// The names in the navigation, each with what its page must show in any state.
const PAGES: [(&str, &[&str]); 7] = [
    ("Hosts", &["host1", "1030", "Leader", "Online", "iscsi store"]),
    ("Volumes", &["debian", "web1", "store-lun0"]),
    ("iSCSI", &["pstorage:initiator1 from 127.", "Write exclusive, registrants only", "key 0xa1"]),
    ("HA", &["db Running", "web Running", "ahead of"]),
    ("Jobs", &["replicate", "Scrubbing", "% done"]),
    ("Events", &["cs-started", "volume-snapshot"]),
    ("Overview", &["Is my data safe?", "Capacity", "IOPS", "Throughput", "Latency"]),
];

struct Test {
    browser: Browser,
    cluster: ManualCluster,
    address: SocketAddr,
    screenshots: PathBuf,
    /// Names the cluster's state and the screen.
    scene: String,
}

pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&[])?;
    require_program("chromium", "chromium")?;
    let work_dir = WorkDir::create(a)?;
    let mut cluster = ManualCluster::new(&work_dir.dir().join("cluster"), Product::install(work_dir.dir())?.exe())?;
    cluster.keep_files();
    let mut initiator = cluster::create(&mut cluster)?;
    let (address, screenshots) = (SocketAddr::from((cluster.address(1), 2520)), work_dir.dir().join("screenshots"));
    cluster.start_gateway("web", &format!("web --listen {address}"))?;
    std::fs::create_dir(&screenshots)?;
    let mut test =
        Test { browser: Browser::start(work_dir.dir())?, cluster, address, screenshots, scene: String::new() };
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let load = scope.spawn(|| cluster::generate_load(&mut initiator, &stop));
        let result = test.while_healthy();
        stop.store(true, Ordering::Relaxed);
        result.and(load.join().expect("the load has panicked"))
    })?;
    test.disks_are_checked_and_confirmed()?;
    test.a_join_command_is_shown()?;
    test.markup_stays_text()?;
    test.with_two_disks_down()?;
    test.actions_are_refused()?;
    test.outages_are_not_hidden()?;
    let count = std::fs::read_dir(&test.screenshots)?.count();
    drop(test);
    work_dir.remove()?;
    Ok(format!(
        "every page and action works on both screens, healthy and with two chunk servers down; {count} screenshots"
    ))
}

impl Test {
    fn set_scene(&mut self, state: &str, screen: Screen) -> Result<()> {
        self.scene = format!("{state}-{}", screen.name);
        println!("ok      reached {}", self.scene);
        self.browser.set_screen(screen)
    }

    fn screenshot(&mut self, page: &str) -> Result<()> {
        for scheme in ["dark", "light"] {
            self.browser.set_color_scheme(scheme)?;
            self.browser.screenshot(&self.screenshots.join(format!(
                "{}-{}-{scheme}.png",
                self.scene,
                page.to_lowercase()
            )))?;
        }
        ensure!(self.browser.problems.is_empty(), "{:?}", self.browser.problems);
        Ok(())
    }

    fn shows(&mut self, selector: &str, texts: &[&str]) -> Result<()> {
        self.browser.wait_for_text(selector, texts).with_context(|| self.scene.clone())
    }

    fn visit_pages(&mut self) -> Result<()> {
        for (page, texts) in PAGES {
            self.browser.click(page)?;
            texts.iter().try_for_each(|text| self.shows("main", &text.split(' ').collect::<Vec<_>>()))?;
            self.screenshot(page)?;
        }
        Ok(())
    }

    fn log_in(&mut self, secret: &str) -> Result<()> {
        self.shows("dialog", &["Log in to manual"])?;
        self.browser.type_text(&format!("{secret}\n"))
    }

    /// Clicks a button, fills in its dialog, confirms with `verb`, and waits for a notice.
    fn act(&mut self, button: &str, typed: &str, verb: &str, notice: &str) -> Result<()> {
        self.browser.click(button)?;
        self.shows("dialog", &[verb])?;
        self.browser.type_text(typed)?;
        self.browser.click(verb)?;
        self.shows("#notices .good", &[notice])?;
        self.browser
            .evaluate("document.querySelectorAll('#notices button').forEach(button => button.click())")
            .map(drop)
    }

    fn expect(&self, command: &str, pointer: &str, wanted: Value) -> Result<()> {
        let is_reached = || self.cluster.json(command).is_ok_and(|output| output.pointer(pointer) == Some(&wanted));
        wait_until(&format!("{pointer} of `{command}` to be {wanted}"), TIMEOUT, is_reached)?;
        Ok(())
    }

    /// Runs every action, and checks its effect with the command line.
    fn run_actions(&mut self) -> Result<()> {
        let volume = self.scene.clone();
        self.browser.click("Volumes")?;
        self.act("Create volume", &format!("{volume}\t1G"), "Create", "Created volume")?;
        self.act(&format!("Resize: {volume}"), "+1G", "Resize", "Resized volume")?;
        self.expect(&format!("volume info {volume}"), "/size", json!(2u64 << 30))?;
        self.browser.click(&volume)?;
        self.shows("main", &["no snapshots"])?;
        self.act(&format!("Snapshot: {volume}"), "monday", "Take snapshot", "Took snapshot")?;
        self.shows("tr", &["monday", "2 GiB"])?;
        self.screenshot("volume")?;
        self.browser.click(&format!("Resize: {volume}"))?;
        self.browser.type_text("1G\n")?;
        self.shows("dialog .bad", &["Cannot shrink"])?;
        self.screenshot("dialog")?;
        self.browser.click("Cancel")?;

        // The pause keeps the drain from finishing.
        self.browser.click("Jobs")?;
        self.act("Pause: release", "", "Pause", "is paused")?;
        self.browser.click("Hosts")?;
        self.act("Start maintenance: host1", "", "Start", "1025, 1026")?;
        self.expect("stat", "/cs/1/state", json!("maintenance"))?;
        self.act("End maintenance: host1", "", "End", "Maintenance ended")?;
        let report = self.cluster.json("stat")?;
        let disk = usize::from(report["cs"][1]["replicas"].as_u64() > report["cs"][0]["replicas"].as_u64());
        self.act(&format!("Drain: chunk server {}", 1025 + disk), "", "Drain", "Draining")?;
        self.expect("stat", &format!("/cs/{disk}/state"), json!("releasing"))?;
        self.act(&format!("Cancel drain: chunk server {}", 1025 + disk), "", "Keep it", "Removal cancelled")?;
        self.browser.click("Jobs")?;
        self.act("Resume: release", "", "Resume", "no longer paused")?;

        let node = self.cluster.json("ha status")?["resources"][0]["node"].take();
        let (node, other) = if node == "a" { ("a", "b") } else { ("b", "a") };
        self.browser.click("HA")?;
        self.act("Move: db", "", "Move", &format!("running on {other}"))?;
        self.act(&format!("Standby: {other}"), "", "Put on standby", "Standby was requested")?;
        self.expect("ha status", "/resources/0/node", json!(node))?;
        self.act(&format!("Bring online: {other}"), "", "Bring online", "may run resources again")
    }

    fn while_healthy(&mut self) -> Result<()> {
        self.browser.open(&format!("http://{}/", self.address))?;
        self.set_scene("healthy", DESKTOP)?;
        self.shows("aside", &["Read-only"])?;
        for _ in 0..20 {
            if self.browser.evaluate("document.activeElement.innerText")? != "Log in" {
                self.browser.type_text("\t")?;
            }
        }
        self.browser.type_text("\n")?;
        self.log_in(cluster::PASSWORD)?;
        self.shows("aside", &["Logged in with the cluster password"])?;
        for screen in [PHONE, DESKTOP] {
            self.set_scene("healthy", screen)?;
            self.run_actions()?;
            self.browser.click("Overview")?;
            self.shows("main", &["Healthy", "safe? Yes All", "available? Yes", "next? Nothing"])?;
            self.browser.wait("[...document.querySelectorAll('.three figcaption b')].every(figure => parseFloat(figure.innerText) > 0)")?;
            self.visit_pages()?;
        }
        self.browser.click("Events")?;
        self.shows("main", &["cs-started"])?;
        self.browser.evaluate("document.querySelector('input').focus()")?;
        self.browser.type_text("DEBIAN@installed")?;
        self.browser.wait("(rows => rows.length > 0 && rows.every(row => row.innerText.includes('debian@installed')))([...document.querySelectorAll('tbody tr')])")?;
        self.browser.evaluate("location.reload()").map(drop)
    }

    /// The device gets a signature before the confirmation, so nothing is formatted.
    fn disks_are_checked_and_confirmed(&mut self) -> Result<()> {
        self.set_scene("disk", DESKTOP)?;
        self.cluster.spawn_command("monitor", self.cluster.command("disk monitor"))?;
        let device = self.cluster.sh("truncate -s 2G spare.img; /sbin/losetup --find --show spare.img")?;
        // The device is detached when it is closed.
        let (device, _open) = (device.trim(), std::fs::File::open(device.trim())?);
        self.cluster.sh(&format!("/sbin/losetup --detach {device}"))?;
        self.browser.click("Hosts")?;
        self.browser.click("Replace: chunk server 1025")?;
        self.shows("dialog", &["New disk on host1"])?;
        self.browser.type_text(&format!("{device}\n"))?;
        self.shows("dialog", &[device, "spare.img, 2.0 GiB", "destroys all data"])?;
        self.cluster.sh(&format!("/sbin/mkswap {device}"))?;
        self.browser.click("Format and replace")?;
        self.shows("dialog .bad", &["not empty (swap)"])?;
        self.screenshot("replace")?;
        self.browser.click("Cancel")
    }

    fn a_join_command_is_shown(&mut self) -> Result<()> {
        self.browser.click("Add a host")?;
        self.browser.click("Create token")?;
        self.shows("dialog code", &["pstorage join ", "--disk PATH"])?;
        self.screenshot("join")?;
        self.browser.click("Cancel")
    }

    fn markup_stays_text(&mut self) -> Result<()> {
        cluster::add_disk(&mut self.cluster, 7, MARKUP)?;
        for page in ["Events", "Overview", "Hosts"] {
            self.browser.click(page)?;
            self.shows(&format!("#page-{}", page.to_lowercase()), &[MARKUP])?;
            ensure!(
                self.browser.evaluate("document.querySelector('main img')")?.is_null(),
                "{page} has interpreted the name"
            );
        }
        self.act(&format!("Start maintenance: {MARKUP}"), "", "Start", "1031")?;
        self.act(&format!("End maintenance: {MARKUP}"), "", "End", "1031")
    }

    fn with_two_disks_down(&mut self) -> Result<()> {
        self.cluster.kill("cs3 cs5")?;
        let is_down = |status: &Value| [2, 4].iter().all(|index| status["report"]["cs"][index]["alive"] == false);
        self.cluster.wait_status("two chunk servers to be down", is_down)?;
        for screen in [DESKTOP, PHONE] {
            self.set_scene("degraded", screen)?;
            self.browser.click("Overview")?;
            self.shows("main", &["Act", "cs-unreachable", "1027", "1029", "5 of 7"])?;
            self.shows(".answer:first-child:not(.good)", &["safe?"])?;
            self.visit_pages()?;
            self.run_actions()?;
        }
        Ok(())
    }

    fn actions_are_refused(&mut self) -> Result<()> {
        self.set_scene("refused", DESKTOP)?;
        let body = json!({ "name": "forbidden", "size": "1G" }).to_string();
        self.browser.click("Log out")?;
        self.browser.click("Volumes")?;
        self.shows("aside", &["Read-only"])?;
        let post = |url: &str, options: &str| {
            format!("fetch('{url}', {{ method: 'POST', body: {}, {options} }})", json!(body))
        };
        let status = self.browser.evaluate(&(post("api/v1/volumes", "") + ".then(response => response.status)"))?;
        ensure!(status == 401, "without a login: {status}");

        let token = self.cluster.ok("web token create revoked")?;
        self.browser.click("Create volume")?;
        self.log_in(token.trim())?;
        self.shows("dialog", &["Create a volume"])?;
        self.cluster.ok("web token revoke revoked")?;
        self.browser.type_text("forbidden\t1G\n")?;
        self.log_in(token.trim())?;
        self.shows("dialog .bad", &["unknown or revoked"])?;
        self.screenshot("login")?;

        // Another port of the same host is another origin. Its page even has a valid token.
        let (url, token) =
            (format!("http://{}/api/v1/volumes", self.address), self.cluster.ok("web token create stolen")?);
        self.browser.open(&format!("http://{}/", serve_empty_page(self.address)?))?;
        self.browser.wait("document.title === 'other'")?;
        let headers = format!("headers: {{ Authorization: 'Bearer {}' }}", token.trim());
        let outcome = self.browser.evaluate(&(post(&url, &headers) + ".then(() => 'sent', () => 'blocked')"))?;
        ensure!(outcome == "blocked", "from another origin: {outcome}");
        self.browser.evaluate(&(post(&url, "mode: 'no-cors'") + ".then(() => {}, () => {})"))?;
        let foreign = Client::new(self.address).with_token(&token).with("Sec-Fetch-Site: same-site");
        ensure!(foreign.send("POST", "/api/v1/volumes", &body)?.status == 403, "the server relies on the browser");
        self.browser.problems.clear();
        self.cluster.refused("volume info forbidden", "does not exist")
    }

    fn outages_are_not_hidden(&mut self) -> Result<()> {
        self.set_scene("no-quorum", DESKTOP)?;
        self.browser.open(&format!("http://{}/", self.address))?;
        self.cluster.kill("mds2 mds3")?;
        self.shows("main", &["Critical", "safe? Unknown", "available? No", "no-quorum"])?;
        self.screenshot("Overview")?;
        for (page, _) in &PAGES[..6] {
            self.browser.click(page)?;
            self.shows(
                &format!("#page-{}", page.to_lowercase()),
                &[if *page == "Events" { "cs-started" } else { "no leader" }],
            )?;
        }
        self.browser.click("Overview")?;
        self.cluster.stop("web")?;
        self.set_scene("no-server", DESKTOP)?;
        self.shows("main", &["Unknown", "does not answer"])?;
        self.screenshot("Overview")
    }
}

/// Serves a page on another port of the same address until the process ends.
fn serve_empty_page(beside: SocketAddr) -> Result<SocketAddr> {
    let listener = TcpListener::bind((beside.ip(), 0))?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let _ = stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<title>other</title>");
        }
    });
    Ok(address)
}
