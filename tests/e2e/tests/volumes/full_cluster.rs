//! Clusters whose disks really fill up: what frees space still works, and what cannot finish changes nothing.

use crate::snapshots::io;
use crate::{MIB, empty_cluster};
use anyhow::{Result, ensure};
use serde_json::Value;
use std::time::Duration;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::process::wait_until;

const FILL_ATTEMPTS: usize = 3;
/// The servers normally report their space within this time.
const REPORT_TIME: Duration = Duration::from_secs(20);

/// Each server stores less than 100 MiB. All have every chunk, and are needed for every write.
fn small_cluster(test: &str, servers: usize) -> Result<ManualCluster> {
    let mut c = empty_cluster(test)?;
    (1..=servers).try_for_each(|n| c.limit_disk(&format!("cs{n}"), 210))?;
    c.create(1, servers, &format!("{servers}:{servers}"))?;
    c.ok("volume create filler --size 256M")?;
    c.ok("set-attr -p /.volumes chunk-size=8M")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock").map(|()| c)
}

/// Writes into one large chunk until a server refuses, so that not even its margin is left. That refusal ends the writes, so the
/// other servers may keep a little space.
fn fill(c: &ManualCluster) -> Result<()> {
    let has = |list: &Value, test: fn(&Value) -> bool| list.as_array().into_iter().flatten().any(test);
    // The refused record has 1 MiB, so anything less may remain.
    let lacks_space = |cs: &Value| cs["free"].as_u64().is_some_and(|free| free < MIB as u64);
    let is_full = |s: &Value| has(&s["warnings"], |w| w["code"] == "full") && has(&s["report"]["cs"], lacks_space);
    // A server also counts the records in flight. If those are abandoned after its refusal, it has some space again.
    for _ in 0..FILL_ATTEMPTS {
        let error = io(c, "filler", "-c 'write -P 9 0 100M'").err().map(|e| e.to_string()).unwrap_or_default();
        ensure!(error.contains("No space"), "the cluster does not fill up: {error}");
        if wait_until("no free space", REPORT_TIME, || c.json("status").is_ok_and(|status| is_full(&status))).is_ok() {
            return Ok(());
        }
    }
    c.wait_status("no free space", is_full).map(drop)
}

fn wait_for_space(c: &ManualCluster, mib: usize) -> Result<()> {
    wait_until("free space", TIMEOUT, || io(c, "filler", &format!("-c 'write -P 9 224M {mib}M'")).is_ok())?;
    Ok(())
}

#[test]
fn a_writer_that_keeps_retrying_continues_on_new_servers() -> Result<()> {
    let mut c = small_cluster("full-growth", 2)?;
    fill(&c)?;
    (3..=4).try_for_each(|n| c.add_cs(n))?;
    wait_until("the chunk to move", TIMEOUT, || io(&c, "filler", "-c 'write -P 8 100M 20M'").is_ok())?;
    io(&c, "filler", "-c 'read -P 9 0 32M' -c 'read -P 8 100M 20M'").map(drop)
}

#[test]
fn backups_give_way_to_a_guest_that_overwrites_its_blocks() -> Result<()> {
    let mut c = small_cluster("full-backups", 1)?;
    for name in ["busy", "idle"] {
        c.ok(&format!("volume create {name} --size 32M"))?;
        io(&c, name, "-c 'write -P 1 0 16M'")?;
    }
    c.sh("mkdir nas; echo secret | pstorage backup target add nas nas -P; pstorage backup create busy")?;
    fill(&c)?;
    let mut guest = NbdClient::connect(&c.path("nbd.sock"), "busy")?;
    wait_until("the snapshot to be dropped", TIMEOUT, || io(&c, "busy", "-c 'write -P 2 0 16M'").is_ok())?;
    ensure!(crate::backups::snapshots(&c, "busy")?.is_empty());

    fill(&c)?;
    c.spawn_command("scheduler", c.command("backup scheduler"))?;
    c.ok("backup schedule set s busy idle --every 365d")?;
    c.refused("backup schedule run s", "volume `busy`: the cluster is nearly full")?;
    guest.run(Request::Flush)?;
    io(&c, "busy", "-c 'write -P 3 0 16M'")?;
    ensure!(c.sh("pstorage backup create busy 2>&1")?.contains("writes to the source can fail"));
    c.sh("pstorage backup restore idle --to-file idle.img; pstorage volume export idle - | cmp - idle.img").map(drop)
}

#[test]
fn running_backups_stop_when_the_cluster_fills_up() -> Result<()> {
    let mut c = small_cluster("full-running-backups", 1)?;
    c.ok("volume create busy --size 32M")?;
    c.sh("mkdir nas; echo secret | pstorage backup target add nas nas -P
         head -c 4M /dev/urandom >file; pstorage fs mkdir /staff; pstorage fs put file /staff/file")?;
    // Random data keeps the throttled backups running.
    io(&c, "busy", "-c 'write -s file 0 8M'")?;
    let _guest = NbdClient::connect(&c.path("nbd.sock"), "busy")?;
    c.spawn_command("volume", c.command("backup create busy --rate 4K"))?;
    c.spawn_command("directory", c.command("backup create /staff --rate 4K"))?;
    let count = |c: &ManualCluster| {
        c.sh("{ pstorage volume snapshots busy; pstorage fs snapshots /staff; } | grep -c pstorage-backup || true")
    };
    wait_until("the snapshots", TIMEOUT, || count(&c).is_ok_and(|count| count.trim() == "2"))?;
    fill(&c)?;
    for name in ["volume", "directory"] {
        c.process(name)?.wait_for("the cluster is nearly full", 0, TIMEOUT)?;
        ensure!(!c.process(name)?.wait(TIMEOUT)?.success());
    }
    assert_eq!(count(&c)?.trim(), "0");
    wait_until("the guest's write", TIMEOUT, || io(&c, "busy", "-c 'write -P 2 0 8M'").is_ok())?;
    Ok(())
}

#[test]
fn a_write_succeeds_if_its_server_is_full_but_another_has_space() -> Result<()> {
    let mut c = small_cluster("full-server", 1)?;
    c.ok("jobs pause balance")?;
    io(&c, "filler", "-c 'write -P 9 0 1M'")?;
    c.add_cs(2)?;
    c.wait_status("the new server", |s| s["report"]["cs"][1]["free"].as_u64() > Some(0))?;
    io(&c, "filler", "-c 'write -P 9 1M 127M' -c 'read -P 9 0 128M'").map(drop)
}

#[test]
fn a_rollback_runs_if_it_fits_and_is_otherwise_refused() -> Result<()> {
    let c = small_cluster("full-rollback", 1)?;
    for name in ["discarded", "overwritten", "moved"] {
        c.ok(&format!("volume create {name} --size 32M"))?;
        io(&c, name, "-c 'write -P 1 0 8M'")?;
        c.ok(&format!("volume snapshot {name}@good"))?;
    }
    io(&c, "discarded", "-c 'discard 0 8M'")?;
    io(&c, "overwritten", "-c 'write -P 2 0 8M'")?;
    io(&c, "moved", "-c 'discard 0 8M' -c 'write -P 2 8M 20M'")?;
    fill(&c)?;
    c.refused("volume rollback discarded@good", "too little free space")?;
    io(&c, "discarded", "-c 'read -P 0 0 32M'")?;
    c.ok("volume rollback overwritten@good")?;
    c.ok("volume rollback moved@good")?;
    wait_until("the rollback", TIMEOUT, || c.ok("volume rollback discarded@good").is_ok())?;
    let check = |name| io(&c, name, "-c 'read -P 1 0 8M' -c 'read -P 0 8M 24M'").map(drop);
    ["discarded", "overwritten", "moved"].into_iter().try_for_each(check)
}

#[test]
fn a_full_cluster_returns_after_a_power_cut() -> Result<()> {
    let mut c = empty_cluster("full-power-cut")?;
    let servers = ["cs1", "cs2", "cs3"];
    servers.into_iter().try_for_each(|name| c.limit_disk(name, 200))?;
    c.create(1, servers.len(), "2:2")?;
    c.sh("pstorage set-attr -p / chunk-size=4M; pstorage volume create v --size 80M")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    io(&c, "v", "-c 'write -P 1 0 80M'")?;
    c.ok("volume snapshot v@good")?;
    // Every chunk gets old blocks, until all servers are full.
    let offsets = (0..4).flat_map(|part| (0..20).map(move |chunk| chunk * 4 + part));
    let writes = offsets.map(|mib| io(&c, "v", &format!("-c 'write -P 2 {mib}M 1M'")));
    ensure!(writes.filter(Result::is_err).count() > 10, "the cluster does not fill up");
    c.cut_power();
    ["mds1"].into_iter().chain(servers).try_for_each(|name| c.start(name))?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    io(&c, "v", "-c 'read -P 2 0 1M' -c 'read 0 80M'")?;
    io(&c, "v@good", "-c 'read -P 1 0 80M'")?;
    c.ok("volume rollback v@good")?;
    io(&c, "v", "-c 'read -P 1 0 80M'").map(drop)
}

#[test]
fn snapshots_and_clones_can_be_discarded_and_deleted() -> Result<()> {
    let c = small_cluster("full-discard", 1)?;
    c.ok("volume create v --size 32M")?;
    io(&c, "v", "-c 'write -P 1 0 32M'")?;
    c.sh("pstorage volume snapshot v@a; pstorage volume clone v@a clone")?;
    fill(&c)?;
    c.refused("volume flatten clone", "it needs")?;
    io(&c, "clone", "-c 'discard 4M 24M' -c 'read -P 0 4M 24M' -c 'read -P 1 28M 4M'")?;
    io(&c, "v", &String::from_iter((0..16).map(|n| format!("-c 'discard {}M 2M' ", 2 * n))))?;
    io(&c, "v", "-c 'read -P 0 0 32M'")?;
    io(&c, "v@a", "-c 'read -P 1 0 32M'")?;
    c.sh("pstorage volume delete clone; pstorage volume delete v@a")?;
    wait_for_space(&c, 24)
}

#[test]
fn encoding_frees_space_and_decoding_is_refused() -> Result<()> {
    let mut c = small_cluster("full-encode", 3)?;
    c.ok("volume create v --size 32M")?;
    io(&c, "v", "-c 'write -P 1 0 32M'")?;
    fill(&c)?;
    // The reserve is not stored.
    c.kill("cs1")?;
    c.start("cs1")?;
    wait_until("the restart", TIMEOUT, || c.json("status").is_ok_and(|s| s["report"]["cs"][0]["alive"] == true))?;
    c.ok("volume set v --encoding 2+1 --encode-after 1s --yes")?;
    wait_until("the stripes", TIMEOUT, || c.json("encode --volume v").is_ok_and(|v| v["encoded_chunks"] == 4))?;
    wait_for_space(&c, 12)?;
    wait_until("the refusal", TIMEOUT, || {
        c.json("status").is_ok_and(|s| s["report"]["cs"][0]["free"].as_u64() < Some(8 << 20))
    })?;
    c.refused("volume set v --encoding none", "cannot decode")?;
    assert_eq!(c.json("volume info v")?["encoding"], "2+1");
    io(&c, "v", "-c 'read -P 1 0 32M'").map(drop)
}

#[test]
fn stripes_give_back_deleted_snapshots_and_discarded_blocks() -> Result<()> {
    let c = small_cluster("full-stripes", 3)?;
    c.ok("volume create v --size 16M")?;
    io(&c, "v", "-c 'write -P 1 0 16M'")?;
    c.ok("volume snapshot v@a")?;
    io(&c, "v", "-c 'write -P 2 0 16M'")?;
    c.sh("pstorage volume set v --encoding 2+1 --encode-after 1s --yes; pstorage encode --volume v --now --wait")?;
    fill(&c)?;
    c.sh("pstorage volume delete v@a; pstorage encode --volume v --now --wait")?;
    wait_for_space(&c, 6)?;
    fill(&c)?;
    io(&c, "v", "-c 'discard 1M 14M'")?;
    c.ok("encode --volume v --now --wait")?;
    wait_for_space(&c, 10)?;
    io(&c, "v", "-c 'read -P 2 0 1M' -c 'read -P 0 1M 14M' -c 'read -P 2 15M 1M'").map(drop)
}

#[test]
fn a_stream_or_an_image_that_does_not_fit_leaves_everything_as_it_was() -> Result<()> {
    let c = small_cluster("full-receive", 1)?;
    c.ok("volume create v --size 32M")?;
    io(&c, "v", "-c 'write -P 1 0 4M'")?;
    c.sh("pstorage volume snapshot v@a; pstorage volume send v@a | pstorage volume receive copy")?;
    io(&c, "v", "-c 'write -P 2 0 32M'")?;
    c.sh("pstorage volume snapshot v@b; pstorage volume send v@b >whole; pstorage volume send --from @a v@b >changes")?;
    std::fs::write(c.path("image"), pattern(1, 32 * MIB))?;
    fill(&c)?;
    io(&c, "filler", "-c 'discard 0 12M'")?;
    for command in ["receive copy <changes", "receive new <whole", "import new image --format raw"] {
        let output = c.sh(&format!("! pstorage volume {command} 2>&1"))?;
        assert!(output.contains("space") && !output.contains("incomplete"), "{command}: {output}");
        c.refused("volume info new", "does not exist")?;
        io(&c, "copy", "-c 'read -P 1 0 4M' -c 'read -P 0 4M 28M'")?;
    }
    wait_for_space(&c, 8)
}

#[test]
fn a_stream_takes_only_the_quota_that_it_needs() -> Result<()> {
    let c = crate::cluster("import-quota", 1, 1, "1:1")?;
    c.sh("pstorage volume create first --size 1M; pstorage set-attr -p /.volumes quota-bytes=33M")?;
    std::fs::write(c.path("image"), pattern(1, 20 * MIB))?;
    c.sh("cat image | pstorage volume import piped -; pstorage volume export piped copy; cmp image copy")?;
    let output = c.sh("gzip -1 image; ! pstorage volume import packed image.gz 2>&1")?;
    assert!(output.contains("quota") && output.contains("no volume was created"), "{output}");
    Ok(())
}
