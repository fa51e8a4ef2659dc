//! The speed of the list of volumes.

use crate::cluster;
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::time::{Duration, Instant};
use testkit::http::Client;

const VOLUMES: usize = 5000;
const TEMPLATES: usize = 4;
const LIMIT: Duration = Duration::from_secs(1);

/// Makes a template with data and its share of clones. Every fifth clone gets a snapshot.
fn create_clones(api: &Client, template: usize) -> Result<()> {
    let send = |method, path: String, body: String| {
        let response = api.send(method, &format!("/api/v2/volumes/{path}"), &body)?;
        ensure!(response.status < 300, "{path}: {}", response.body);
        Ok(())
    };
    let named = |name: &str| json!({ "name": name }).to_string();
    send("PUT", format!("template{template}/content"), "x".repeat(1 << 20))?;
    send("POST", format!("template{template}/snapshots"), named("gold"))?;
    for n in (TEMPLATES + template..VOLUMES).step_by(TEMPLATES) {
        send("POST", format!("template{template}/snapshots/gold/clones"), named(&format!("vm-{n}")))?;
        if n % 5 == 0 {
            send("POST", format!("vm-{n}/snapshots"), named("daily"))?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "asserts a timing"]
fn five_thousand_volumes_are_usable_within_a_second() -> Result<()> {
    let mut c = cluster::small("many")?;
    let api = &Client::new(cluster::address(&c)).with_token(&c.ok("web token create script")?);
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..TEMPLATES).map(|template| scope.spawn(move || create_clones(api, template))));
        threads.into_iter().try_for_each(|thread| thread.join().ok().context("a thread has panicked")?)
    })?;
    // The first request finds no cache.
    c.stop("web").and_then(|()| cluster::start_web(&mut c))?;
    let mut b = cluster::browse(&c)?;
    let mut slowest = Duration::ZERO;
    let mut report = |what, started: Instant| {
        slowest = slowest.max(started.elapsed());
        println!("{what}: {:.0?}", started.elapsed());
    };
    for _ in 0..5 {
        b.open("about:blank")?;
        std::thread::sleep(Duration::from_secs(3));
        let started = Instant::now();
        b.open(&format!("http://{}/#/volumes", cluster::address(&c)))?;
        b.shows(&["5,000 volumes", "Healthy"])?;
        report("loading the page", started);
    }
    let started = Instant::now();
    b.click("Sort by Used").and_then(|()| b.shows(&["Used ↓"]))?;
    report("sorting", started);
    let started = Instant::now();
    b.search("vm-4999").and_then(|()| b.wait_for_text("tbody tr:only-child", &["vm-4999"]))?;
    report("searching", started);
    ensure!(slowest < LIMIT, "a step took {slowest:.0?}");
    let started = Instant::now();
    b.go("volumes/template0").and_then(|()| b.wait_for_text(".tree", &["of 1,249"]))?;
    println!("the page of a template: {:.0?}", started.elapsed());
    Ok(())
}
