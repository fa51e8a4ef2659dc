//! The health and the load of single volumes, in the commands and in the dashboard's API.

use crate::snapshots::{io, with_agents};
use crate::{MIB, cluster};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use testkit::block_client::VhostClient;
use testkit::http::Client;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::snapshots::NODES;

pub fn start_web(c: &mut ManualCluster) -> Result<Client> {
    let address = (c.address(1), 8421).into();
    let web = Client::new(address);
    c.spawn_command("web", c.command(&format!("web --listen {address}")))?;
    wait_until("the dashboard", TIMEOUT, || web.get("/api/v1/session").is_ok())?;
    Ok(web)
}

fn get(web: &Client, path: &str) -> Result<Value> {
    let response = web.get(&format!("/api/v1/{path}"))?;
    ensure!(response.status == 200, "{path}: {response:?}");
    Ok(response.json())
}

fn column(list: &Value, key: &str) -> Vec<Value> {
    list.as_array().into_iter().flatten().map(|item| item[key].clone()).collect()
}

/// Returns an object with the summary of each volume under its name.
pub fn summaries(web: &Client) -> Result<Value> {
    let list = get(web, "volume-summaries")?;
    let all = list["volumes"].as_array().into_iter().flatten();
    Ok(all.map(|volume| (volume["name"].as_str().unwrap_or_default(), volume.clone())).collect())
}

fn wait_for(web: &Client, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut all = Value::Null;
    let waited = wait_until(what, TIMEOUT, || {
        all = summaries(web).unwrap_or_default();
        all.is_object() && is_wanted(&all)
    });
    waited.with_context(|| all.to_string()).map(|_| all)
}

fn wait_for_health(web: &Client, wanted: &[(&str, &str)]) -> Result<Value> {
    wait_for(web, &format!("{wanted:?}"), |all| wanted.iter().all(|(name, health)| all[name]["health"] == *health))
}

fn figure(all: &Value, volume: &str, key: &str) -> f64 {
    all[volume]["load"][key].as_f64().unwrap_or(f64::NAN)
}

/// Returns the sums of the replicas, the shards and the inherited chunks on all servers.
fn stored(web: &Client, volume: &str) -> Result<[u64; 3]> {
    let servers = get(web, &format!("volumes/{volume}/placement"))?["servers"].take();
    Ok(["replicas", "shards", "inherited"].map(|key| column(&servers, key).iter().filter_map(Value::as_u64).sum()))
}

#[test]
fn the_load_tells_busy_limited_and_stalled_guests_apart() -> Result<()> {
    let mut c = cluster("volume-load", 3, 1, "1:1")?;
    c.sh("for name in idle limited reader; do pstorage volume create $name --size 4M; done
         pstorage volume set limited --iops 4")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    ["idle", "reader"].iter().try_for_each(|name| io(&c, name, "-c 'write 0 1M'").map(drop))?;
    c.start_gateway("vhost", "vhost-user idle --socket vhost.sock")?;
    let (mut idle, web) = (VhostClient::connect(&c.path("vhost.sock"), 4096, 1)?, start_web(&mut c)?);
    for (name, script) in [
        ("limited", "exec qemu-img bench -f raw -w -c 99999 -d 8 -s 4k"),
        ("reader", "while :; do echo 'read -q 0 64k'; sleep 0.02; done | qemu-io -f raw"),
    ] {
        c.spawn_command(name, c.shell(&format!("{script} 'nbd+unix:///{name}?socket=nbd.sock'")))?;
    }
    // At 4 requests per second, each of 8 parallel requests waits for 2 s.
    let is_steady = |all: &Value| {
        (1.0..5.0).contains(&figure(all, "limited", "writes"))
            && figure(all, "limited", "latency") > 1.0
            && figure(all, "reader", "reads") > 5.0
            && [figure(all, "reader", "writes"), figure(all, "idle", "writes")] == [0.0; 2]
    };
    let all = wait_for(&web, "the loads", is_steady)?;
    assert_eq!(["idle", "limited", "reader"].map(|name| &all[name]["load"]["limited"]), [false, true, false]);
    assert_eq!((figure(&all, "reader", "read_bytes") / figure(&all, "reader", "reads") / 16384.0).round(), 4.0);
    assert_eq!(all["idle"]["load"]["latency"], Value::Null);
    for (order, first) in [("iops", "reader"), ("throughput", "reader"), ("latency", "limited")] {
        let list = || c.json(&format!("volume list --sort {order}"));
        wait_until(order, TIMEOUT, || list().is_ok_and(|list| list["volumes"][0]["name"] == first))?;
    }
    ensure!(c.ok("volume info limited")?.contains("wait for the volume's limits"));
    ensure!(web.get("/metrics")?.body.contains(r#"pstorage_volume_limited{cluster="manual",volume="limited"} 1"#));
    let monitor = web.with_token(c.ok("web token create prometheus --allow monitor")?.trim());
    ensure!(monitor.get("/metrics")?.body.contains(r#"volume_stalled_seconds{cluster="manual",volume="limited"}"#));
    let scoped = web.with_token(c.ok("web token create team --volumes reader --allow read,monitor")?.trim());
    let metrics = scoped.get("/metrics")?.body;
    ensure!(metrics.contains(r#"volume="reader""#) && !metrics.contains(r#"volume="limited""#), "{metrics}");
    assert_eq!(scoped.get("/api/v2/volumes/reader")?.json()["load"]["limited"], false);
    for path in ["volume-summaries", "volumes/reader/history", "volumes/reader/placement", "events?volume=reader"] {
        assert_eq!(scoped.get(&format!("/api/v1/{path}"))?.status, 403, "{path}");
    }

    c.kill(&format!("mds{}", c.json("status")?["report"]["answered_by"]))?;
    wait_for(&web, "the new leader", |all| is_steady(all) && all["reader"]["health"] == "healthy")?;
    let reads = column(&get(&web, "volumes/reader/history?range=24h")?["points"], "reads");
    ensure!(reads.iter().any(|reads| reads.as_f64() > Some(0.0)), "{reads:?}");
    for (path, status) in [("volumes/reader/history?range=2d", 400), ("volumes/read/history", 422)] {
        assert_eq!(web.get(&format!("/api/v1/{path}"))?.status, status, "{path}");
    }

    c.kill("cs1")?;
    c.process("nbd")?.signal(Signal::SIGSTOP)?;
    wait_for_health(&web, &[("idle", "unavailable")])?;
    let read = std::thread::spawn(move || idle.read(0).map(|_| idle));
    let all = wait_for(&web, "the stalled request", |all| figure(all, "idle", "stalled") >= 1.0)?;
    assert!(figure(&all, "idle", "reads") == 0.0 && figure(&all, "idle", "p99_latency") >= 1.0, "{all}");
    wait_for(&web, "the frozen gateway", |all| all["reader"]["load"].is_null())?;
    c.kill("nbd")?;
    c.start("cs1")?;
    read.join().expect("the reader does not panic").map(drop)
}

#[test]
fn a_clone_has_the_health_of_the_chunks_that_it_inherits() -> Result<()> {
    let mut c = cluster("volume-health-clones", 1, 1, "1:1")?;
    // Only `gold` is stored in tier 1.
    c.ok(&format!("make-cs -a {} -r cs2 --host h2 -t 1 --journal 72 --segment 16 --ring 4 --cache 4", c.address(1)))?;
    c.start("cs2")?;
    c.wait_healthy(1, 2)?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.sh("pstorage jobs pause balance; pstorage set-attr -p / chunk-size=1M; pstorage volume create gold --size 4M --tier 1
         pstorage volume snapshot gold@empty; pstorage volume clone gold@empty early")?;
    io(&c, "gold", "-c 'write 0 2M'")?;
    c.sh("pstorage volume snapshot gold@a; pstorage volume clone gold@a vm
         pstorage volume snapshot vm@b; pstorage volume clone vm@b leaf; pstorage volume create vm2 --size 1M")?;
    let web = start_web(&mut c)?;
    let all = wait_for(&web, "the used space", |all| all["gold"]["used"] == 2 * MIB)?;
    assert_eq!(json!([all["gold"]["snapshots"], all["leaf"]["clone_of"], all["vm2"]["used"]]), json!([2, "vm@b", 0]));
    assert_eq!(column(&get(&web, "volume-summaries?name=gold")?["volumes"], "name"), ["early", "gold", "leaf", "vm"]);
    // A clone starts with one chunk of its own.
    assert_eq!(
        [stored(&web, "gold")?, stored(&web, "leaf")?, stored(&web, "early")?],
        [[2, 0, 0], [1, 0, 3], [1, 0, 0]]
    );
    let events = json!(column(&get(&web, "events?volume=vm")?["events"], "text")).to_string();
    for text in [events, c.ok("event list --volume vm")?] {
        ensure!(text.contains("cloned as volume vm ") && text.contains("vm@b was taken"), "{text}");
        ensure!(!text.contains("vm2") && !text.contains("early"), "{text}");
    }

    let admin = web.with_token(c.ok("web token create admin")?.trim());
    assert_eq!(admin.send("POST", "/api/v2/volumes/vm2/snapshots", r#"{"name": "a"}"#)?.status, 201);
    assert_eq!(summaries(&web)?["vm2"]["snapshots"], 1);
    let requests = |volume: &str| c.ok(&format!("event list --kind web-request --json --volume {volume}"));
    wait_until("the request's event", TIMEOUT, || requests("vm2").is_ok_and(|events| !events.is_empty()))?;
    assert_eq!(requests("vm")?, "");

    c.ok("volume delete gold --with-snapshots")?;
    let all = summaries(&web)?;
    assert_eq!(json!([all["gold"], all["vm"]["clone_of"], all["vm"]["base_deleted"]]), json!([null, "gold@a", true]));
    c.kill("cs2")?;
    wait_for_health(&web, &[("vm", "unavailable"), ("leaf", "unavailable"), ("early", "healthy"), ("vm2", "healthy")])?;
    assert_eq!(column(&get(&web, "volumes/leaf/placement")?["servers"], "alive"), [true, false]);
    assert_eq!(column(&c.json("volume list --sort health")?["volumes"], "name"), ["leaf", "vm", "early", "vm2"]);
    ensure!(c.ok("volume info leaf")?.contains("inherits from its base cannot be read"));
    ensure!(web.get("/metrics")?.body.contains(r#"volumes_by_health{cluster="manual",health="unavailable"} 2"#));
    c.ok(&format!("rm-cs --force {}", c.id("cs2")?))?;
    wait_for_health(&web, &[("leaf", "damaged"), ("early", "healthy")])?;
    c.kill("mds1")?;
    assert_eq!(web.get("/api/v1/volume-summaries")?.status, 503);
    Ok(())
}

#[test]
fn the_health_follows_the_replicas_and_shards_that_are_left() -> Result<()> {
    let mut c = cluster("volume-health-layouts", 1, 3, "3:2")?;
    c.sh("head -c 1M /dev/urandom >image; pstorage set-attr -p / chunk-size=1M; pstorage volume create empty --size 1M
         pstorage volume import plain image --format raw; pstorage volume import coded image --format raw --encoding 2+1 --yes
         pstorage encode --volume coded --now --wait")?;
    let web = start_web(&mut c)?;
    assert_eq!([stored(&web, "plain")?, stored(&web, "coded")?], [[3, 0, 0], [0, 3, 0]]);
    for (server, plain, coded, empty) in [
        ("cs1", "degraded", "degraded", "healthy"),
        ("cs2", "read-only", "unavailable", "read-only"),
        ("cs3", "unavailable", "unavailable", "read-only"),
    ] {
        c.kill(server)?;
        wait_for_health(&web, &[("plain", plain), ("coded", coded), ("empty", empty)])?;
    }
    ["cs1", "cs2", "cs3"].iter().try_for_each(|server| c.start(server))?;
    wait_for_health(&web, &["plain", "coded", "empty"].map(|name| (name, "healthy"))).map(drop)
}

#[test]
fn an_origin_and_its_clones_depend_on_their_csnap_store() -> Result<()> {
    let mut c = with_agents("volume-health-csnap")?;
    c.sh("head -c 1M /dev/urandom >image; pstorage volume import gold image --format raw
         pstorage volume snapshot --engine csnap gold@a; pstorage volume clone gold@a vm")?;
    let web = start_web(&mut c)?;
    wait_for(&web, "the base", |all| all["vm"]["clone_of"] == "gold@a" && all["gold"]["snapshots"] == 1)?;
    wait_for_health(&web, &[("gold", "healthy"), ("vm", "healthy")])?;
    NODES.iter().try_for_each(|node| c.stop(node))?;
    wait_for_health(&web, &[("gold", "read-only"), ("vm", "unavailable")]).map(drop)
}

#[test]
fn a_volume_is_read_only_while_its_snapshots_are_at_their_limit() -> Result<()> {
    let mut c = cluster("volume-health-limit", 1, 1, "1:1")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.ok("volume create vm --size 8M")?;
    io(&c, "vm", "-c 'write 0 8M'")?;
    c.ok("volume snapshot vm@a")?;
    c.sh("pstorage volume snapshot-limit vm --size 2M
         qemu-io -f raw 'nbd+unix:///vm?socket=nbd.sock' -c 'write 0 6M' || true")?;
    let web = start_web(&mut c)?;
    wait_for_health(&web, &[("vm", "read-only")])?;
    ensure!(c.ok("volume info vm")?.contains("snapshots are at their limit"));
    c.ok("volume snapshot-limit vm --size 1G")?;
    wait_for_health(&web, &[("vm", "healthy")]).map(drop)
}
