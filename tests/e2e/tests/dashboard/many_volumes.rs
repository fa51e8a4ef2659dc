//! The speed of the list of volumes, in a release build unless `PSTORAGE_BIN` names another.

use crate::cluster;
use anyhow::{Result, ensure};
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::figure;
use testkit::manual_cluster::ManualCluster;

const VOLUMES: usize = 5000;
const TEMPLATES: usize = 20;
const TARGET: Duration = Duration::from_secs(1);

/// Makes the templates, which have data, and their clones. Every fifth clone gets a snapshot.
fn create_volumes(c: &ManualCluster) -> Result<()> {
    c.sh("head -c 1M /dev/urandom >image")?;
    for n in 0..TEMPLATES {
        c.sh(&format!("pstorage volume import template{n} image -f raw; pstorage volume snapshot template{n}@gold"))?;
    }
    for first in (TEMPLATES..VOLUMES).step_by(TEMPLATES) {
        let clone = |n| format!("pstorage volume clone template{n}@gold vm-{} &", first + n);
        let snapshots = Vec::from_iter((first..first + TEMPLATES).step_by(5).map(|n| format!("vm-{n}@daily")));
        c.sh(&format!(
            "{} wait; pstorage volume snapshot {}",
            String::from_iter((0..TEMPLATES).map(clone)),
            snapshots.join(" ")
        ))?;
    }
    Ok(())
}

#[test]
#[ignore = "a measurement; run by `cargo xtask targets dashboard`"]
fn five_thousand_volumes_can_be_listed_sorted_and_searched() -> Result<()> {
    let mut c = cluster::empty("many")?;
    if std::env::var_os("PSTORAGE_BIN").is_none() {
        ensure!(
            testkit::tools::cargo().args(["build", "--release", "-p", "pstorage"]).status()?.success(),
            "the build has failed"
        );
        c.use_program(&Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("release/pstorage"));
    }
    let mut c = cluster::start_small(c)?;
    create_volumes(&c)?;
    // The first request finds no cache.
    c.stop("web").and_then(|()| cluster::start_web(&mut c))?;
    let mut b = cluster::browse(&c)?;
    let report = |what: &str, started: Instant| figure::report_time(what, started.elapsed(), TARGET);
    for _ in 0..5 {
        b.open("about:blank")?;
        std::thread::sleep(Duration::from_secs(3));
        let started = Instant::now();
        b.open(&format!("http://{}/#/volumes", cluster::address(&c)))?;
        b.shows(&["5,000 volumes", "Healthy"])?;
        report("loading the list of 5,000 volumes", started);
    }
    let started = Instant::now();
    b.click("Sort by Used").and_then(|()| b.shows(&["Used ↓"]))?;
    report("sorting the list", started);
    let started = Instant::now();
    b.search("vm-4999").and_then(|()| b.wait_for_text("tbody tr:only-child", &["vm-4999"]))?;
    report("searching the list", started);
    let started = Instant::now();
    b.go("volumes/template0").and_then(|()| b.wait_for_text(".tree", &["of 249"]))?;
    println!("the page of a template: {:.2?}", started.elapsed());
    Ok(())
}
