//! Snapshots, clones and streams, and their servers on volumes and on shared files.

mod damage;
mod interrupted;

use crate::{MIB, cluster};
use anyhow::Result;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::time::Duration;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::process::wait_until;
use testkit::snapshots::{ActiveServer, NODES, Scene, start_agents};

/// So long that a busy machine fails no node. Frozen servers are left to the soak test.
const LONG_BUDGET_MS: u32 = 120_000;
const WRITE_PAUSE: Duration = Duration::from_millis(10);

pub fn with_agents(test: &str) -> Result<ManualCluster> {
    let mut c = cluster(test, 1, 1, "1:1")?;
    start_agents(&mut c, LONG_BUDGET_MS).map(|()| c)
}

pub fn io(c: &ManualCluster, export: &str, commands: &str) -> Result<String> {
    let read_only = if export.contains('@') { "-r" } else { "" };
    c.sh(&format!("qemu-io -f raw -d unmap {read_only} 'nbd+unix:///{export}?socket=nbd.sock' {commands} 2>&1"))
}

pub fn names(c: &ManualCluster, volume: &str) -> Result<Vec<Value>> {
    Ok(c.json(&format!("volume snapshots {volume}"))?["snapshots"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|s| s["name"].clone())
        .collect())
}

#[test]
fn snapshots_stay_the_same_while_their_servers_are_killed() -> Result<()> {
    let mut c = with_agents("snapshot-failover")?;
    let mut scene = Scene::on_volume(&mut c, 4 * MIB, WRITE_PAUSE)?;
    for signal in [Signal::SIGKILL, Signal::SIGTERM] {
        scene.snapshot(&c, 2)?;
        scene.fail_server(&c, signal)?;
        scene.verify(&c)?;
    }
    // A writer that has died is fenced, and holds no snapshot up.
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    scene.finish(&c)?;
    let write = "exec qemu-io -f raw 'nbd+unix:///disk?socket=nbd.sock' -c 'write -P 3 0 4k' -c 'sleep 600000'";
    c.spawn_command("guest", c.shell(write))?;
    wait_until("the write", TIMEOUT, || io(&c, "disk", "-c 'read -P 3 0 4k'").is_ok())?;
    c.kill("nbd guest")?;
    c.ok("volume snapshot --engine csnap disk@last")?;
    c.sh("pstorage volume export -q disk@last last.img; qemu-io -f raw last.img -c 'read -P 3 0 4k'")?;
    NODES.iter().try_for_each(|node| c.stop(node))?;
    let status = c.json("status")?;
    assert!(status["healthy"] == false && status["warnings"].to_string().contains("no server is active"), "{status}");
    Ok(())
}

#[test]
fn shared_files_have_one_server_per_node_and_a_copy_is_refused() -> Result<()> {
    let mut c = with_agents("snapshot-files")?;
    let mut scene = Scene::on_files(&mut c, 4 * MIB, WRITE_PAUSE)?;
    scene.snapshot(&c, 2)?;
    let id = c.json("csnap status")?["stores"][0]["id"].clone();
    ActiveServer::find(&c, scene.store, 0, 3)?;
    assert_eq!(c.json("group list")?["groups"][0]["name"], format!("csnap/{}", id.as_str().unwrap_or_default()));
    c.refused("--node b csnap server ./store.img", "one member per node")?;
    let stamp = || Ok::<_, anyhow::Error>(std::fs::read(c.path("store.img"))?[4096 + 48..4096 + 64].to_vec());
    let before = stamp()?;
    scene.snapshot(&c, 2)?;
    wait_until("the use of the store to change its stamp", TIMEOUT, || stamp().is_ok_and(|now| now != before))?;
    c.sh("cp store.img copy.img")?;
    c.refused("--node b csnap server ./copy.img", "outdated copy")?;
    c.refused("csnap mksnapstore --origin ./origin.img --store ./store.img --force", "rmsnapstore")?;
    c.refused("csnap server ./origin.img", "not a snapshot store")?;
    scene.fail_server(&c, Signal::SIGKILL)?;
    scene.snapshot(&c, 2)?;
    scene.finish(&c)?;
    c.refused("csnap rmsnapstore ./store.img", "stop it first")?;
    c.refused("node remove c", "may still write a shared disk")?;
    NODES.iter().try_for_each(|node| c.stop(&format!("nbd-{node}")).and_then(|()| c.stop(&format!("csnap-{node}"))))?;
    assert_eq!(c.json("csnap check ./store.img")?["unreplayed"], 0);
    c.refused("csnap rmsnapstore ./store.img", "add --yes")?;
    c.ok("csnap rmsnapstore ./store.img --yes").map(drop)
}

#[test]
fn snapshots_are_cloned_rolled_back_and_protected() -> Result<()> {
    let mut c = cluster("snapshot-life", 1, 1, "1:1")?;
    c.ok("volume create a --size 1G")?;
    c.refused("volume snapshot --engine csnap a@one", "agent")?;
    start_agents(&mut c, LONG_BUDGET_MS)?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    io(&c, "a", "-c 'write -P 1 0 1M' -c 'write -P 1 900M 64k'")?;
    c.refused("volume snapshot --engine csnap a", "VOLUME@NAME")?;
    c.refused("volume snapshot --engine csnap a@x/y", "invalid snapshot name")?;
    c.ok("volume snapshot --engine csnap a@one")?;
    c.refused("volume snapshot --engine csnap a@one", "already exists")?;
    c.ok("volume resize a --size 2G")?;
    io(&c, "a", "-c 'write -P 2 4k 4k' -c 'discard 512k 1G' -c 'write -P 2 1536M 4k'")?;
    c.ok("volume clone a@one b")?;
    io(&c, "b", "-c 'write -P 3 8k 4k' -c 'discard 128k 128k'")?;
    c.ok("volume snapshot --engine csnap a@two b@two")?;
    io(&c, "b", "-c 'write -P 4 0 12k'")?;
    let one = "-c 'read -P 1 0 1M' -c 'read -P 0 1M 1M' -c 'read -P 1 900M 64k'";
    let clone = "-c 'read -P 1 12k 116k' -c 'read -P 0 128k 128k' -c 'read -P 1 900M 64k'";
    io(&c, "a@one", one)?;
    io(&c, "b@two", &format!("{clone} -c 'read -P 1 0 8k' -c 'read -P 3 8k 4k'"))?;
    assert_eq!(c.json("volume snapshots a")?["snapshots"][0]["clones"], json!(["b"]));
    assert_eq!(c.json("volume info b")?["clone_of"], "a@one");

    c.refused("csnap resize a --size 1M", "for what it holds")?;
    c.refused("volume delete a", "it has snapshots")?;
    c.refused("volume delete a@one", "has clones")?;
    c.refused("volume resize a --size 1G --shrink", "it has snapshots")?;
    c.refused("volume import a nbd.log --format raw", "it has snapshots")?;
    c.mount("mnt")?;
    for access in [
        "echo x >> mnt/.volumes/a",
        "truncate -s 0 mnt/.volumes/a",
        "head -c 1 mnt/.volumes/b",
        "rm mnt/.volumes/a",
        "touch mnt/x; mv mnt/x mnt/.volumes/a",
    ] {
        assert!(c.sh(access).is_err_and(|e| e.to_string().contains("not supported")), "{access}");
    }

    c.sh("touch mnt/.volumes/copy; cp --attributes-only --preserve=xattr mnt/.volumes/a mnt/.volumes/copy")?;
    c.refused("csnap rmsnapstore copy --yes --force", "copied with the marks of another")?;

    c.ok("volume rollback a@one")?;
    io(&c, "a", &format!("{one} -c 'read -P 0 1536M 4k'"))?;
    io(&c, "a@two", "-c 'read -P 2 4k 4k' -c 'read -P 0 900M 64k' -c 'read -P 2 1536M 4k'")?;
    c.sh("pstorage volume clone b@two c; pstorage volume flatten -q c")?;
    io(&c, "c", clone)?;
    c.refused("csnap rmsnapstore a --yes", "has clones, such as `b`")?;
    c.ok("volume flatten -q b")?;
    ["a@one", "a@two", "a"].iter().try_for_each(|name| c.ok(&format!("volume delete {name}")).map(drop))?;
    io(&c, "b", &format!("{clone} -c 'read -P 4 0 12k'"))?;
    io(&c, "b@two", clone)?;

    c.ok("volume schedule b --every 1s --keep 1")?;
    let has_replaced_one = |events: String| {
        events.contains("snapshot b@auto-1s-") && events.lines().any(|e| e.contains("b@auto") && e.contains("deleted"))
    };
    wait_until("the schedule", TIMEOUT, || c.ok("get-event").is_ok_and(has_replaced_one))?;
    c.ok("volume schedule b --every 1s --remove")?;
    for name in names(&c, "b")? {
        c.ok(&format!("volume delete b@{}", name.as_str().unwrap_or_default()))?;
    }
    assert_eq!(c.json("csnap status")?["stores"], json!([]));
    io(&c, "b", "-c 'write -P 5 0 4k'").map(drop)
}

#[test]
fn streams_are_incremental_resumable_and_refused_for_the_wrong_base() -> Result<()> {
    streams("csnap", "csnap")
}

#[test]
fn streams_work_between_native_volumes_and_between_the_engines() -> Result<()> {
    streams("native", "native")?;
    streams("csnap", "native")?;
    streams("native", "csnap")
}

fn streams(sender: &str, receiver: &str) -> Result<()> {
    let mut c = with_agents(&format!("streams-{sender}-{receiver}"))?;
    std::fs::write(c.path("source.img"), pattern(1, 4 * MIB))?;
    c.ok("volume import -q a source.img")?;
    c.mount("mnt")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.ok(&format!("volume snapshot --engine {sender} a@one"))?;
    c.ok("volume resize a --size 8M")?;
    io(&c, "a", "-c 'write -P 2 1M 64k' -c 'discard 2M 1M' -c 'write -P 3 7M 4k'")?;
    c.ok("volume snapshot a@two")?;
    c.sh("pstorage volume send a@one > full; pstorage volume send --from a@one a@two > changes")?;
    assert!(c.path("changes").metadata()?.len() < 4096);
    let refused =
        |script: &str, text: &str| assert!(c.sh(script).is_err_and(|e| e.to_string().contains(text)), "{script}");
    refused("pstorage volume receive b < source.img", "not a stream");
    refused("head -c $(($(stat -c %s full) / 2)) full | pstorage volume receive b", "--resume");
    assert!(io(&c, "b", "-c 'read 0 4k'").is_err());
    refused("pstorage volume receive b < changes", "incomplete");
    let offset = c.json("volume snapshots b")?["resume"].as_u64().unwrap_or_default();
    assert!(offset > 0);
    let status = c.wait_status("the incomplete volume", |s| s["volumes"]["incomplete"] == json!(["b"]))?;
    assert_eq!(c.json("volume info b")?["health"], "incomplete");
    let warnings = status["warnings"].to_string();
    assert!(warnings.contains("volume-incomplete") && warnings.contains(&format!("--resume {offset}")), "{warnings}");
    c.refused("volume resize b --size 1M --shrink", "incomplete")?;
    refused("truncate -s 0 mnt/.volumes/b", "not supported");
    c.sh(&format!("pstorage volume send a@one --resume {offset} | pstorage volume receive --engine {receiver} b"))?;
    assert_eq!(c.json("volume snapshots b")?["engine"], receiver);
    assert_eq!(c.json("status")?["volumes"]["incomplete"], json!([]));
    io(&c, "b", "-c 'write -P 9 0 4k'")?;
    refused("pstorage volume receive b < changes", "has changed");
    c.ok("volume rollback b@one")?;
    refused("head -c -1 changes | pstorage volume receive b", "--resume");
    c.refused("volume delete b@one", "incremental stream of `two`")?;
    c.sh("pstorage volume receive b < changes")?;
    c.sh("pstorage volume export a@two - > a.img; pstorage volume export b@two - | cmp - a.img")?;
    c.sh("pstorage volume export b@one - | cmp - source.img")?;
    c.sh(&format!("pstorage volume receive --engine {receiver} c < full"))?;
    c.sh("pstorage volume resize c --size 9M; pstorage volume receive c < changes")?;
    c.sh("pstorage volume export c@two - | cmp -n 8M - a.img")?;
    refused("cat full changes full | pstorage volume receive d", "already exists");
    assert_eq!(names(&c, "d")?, [json!("one"), json!("two")]);
    c.ok("volume create other --size 4M")?;
    refused("pstorage volume receive other < changes", "does not have the stream's base");
    assert_eq!((names(&c, "b")?, names(&c, "other")?), (vec![json!("one"), json!("two")], vec![]));

    c.sh("pstorage volume create store --size 8M; pstorage volume import -q other source.img")?;
    c.ok("csnap mksnapstore --origin other --store store --when-full drop")?;
    c.ok("volume snapshot other@old")?;
    io(&c, "other", "-c 'write -P 2 0 2M'")?;
    c.ok("volume snapshot other@new")?;
    c.refused("volume rollback other@old", "above its limit")?;
    Ok(())
}

#[test]
fn a_store_takes_a_limit_below_the_size_that_it_once_needed() -> Result<()> {
    let mut c = with_agents("snapshot-limit")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.ok("volume create v --size 24M")?;
    io(&c, "v", "-c 'write -P 1 0 24M'")?;
    c.ok("volume snapshot --engine csnap v@a")?;
    io(&c, "v", "-c 'write -P 2 0 24M'")?;
    c.refused("csnap resize v --size 16M", "delete snapshots first")?;
    c.sh("pstorage volume snapshot --engine csnap v@b; pstorage volume delete v@a")?;
    wait_until("the space of the snapshot", TIMEOUT, || c.ok("csnap resize v --size 16M").is_ok())?;
    io(&c, "v", "-c 'write -P 3 0 4M'")?;
    assert!(io(&c, "v", "-c 'write -P 3 0 24M'").is_err_and(|e| e.to_string().contains("No space")));
    io(&c, "v@b", "-c 'read -P 2 0 24M'").map(drop)
}

#[test]
fn the_parent_of_a_running_clone_is_renamed() -> Result<()> {
    let mut c = with_agents("snapshot-rename")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    c.ok("volume create gold --size 1M")?;
    io(&c, "gold", "-c 'write -P 1 0 1M'")?;
    c.sh("pstorage volume snapshot --engine csnap gold@a; pstorage volume clone gold@a guest")?;
    let mut guest = NbdClient::connect(&c.path("nbd.sock"), "guest")?;
    assert_eq!(guest.run(Request::Read { offset: 0, length: 512 })?, [1; 512]);
    c.ok("volume rename gold old")?;
    assert_eq!(guest.run(Request::Read { offset: 512 << 10, length: 512 })?, [1; 512]);
    assert_eq!(c.json("volume info guest")?["clone_of"], "old@a");
    Ok(())
}
