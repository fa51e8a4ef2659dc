//! Volumes, snapshots, clones and LUNs across a restore of the metadata.

mod encoded;
mod ledger;
mod model;
mod native;

use crate::cluster;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::block_client::{BlockClient, IscsiClient, NbdClient, Outcome, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::multipath::{Action, Commands, IQN, Paths};
use testkit::process::wait_until;
use testkit::snapshots::start_agents;

/// A restore fences all nodes, which takes this long.
const BUDGET_MS: u32 = 12_000;

fn start_cluster(test: &str) -> Result<ManualCluster> {
    with_gateway(cluster(test, 1, 1, "1:1")?)
}

fn with_gateway(mut c: ManualCluster) -> Result<ManualCluster> {
    start_agents(&mut c, BUDGET_MS)?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    Ok(c)
}

/// Replaces the metadata server with one from the file `backup`, and waits until all stores have been checked.
fn restore_metadata(c: &mut ManualCluster) -> Result<()> {
    c.kill("mds1")?;
    start_restored(c)
}

fn start_restored(c: &mut ManualCluster) -> Result<()> {
    std::fs::remove_dir_all(c.path("mds1"))?;
    c.ok("metadata restore backup -r mds1")?;
    c.start("mds1")?;
    await_restore(c)
}

fn await_restore(c: &mut ManualCluster) -> Result<()> {
    let are_online =
        |list: Value| list["nodes"].as_array().is_some_and(|all| all.iter().all(|node| node["state"] == "online"));
    c.wait_status("the restore to finish", |s| s["metadata"]["restore"]["is_finished"] == true)?;
    wait_until("the node to join again", TIMEOUT, || c.json("node list").is_ok_and(are_online))?;
    let is_final = |report: String| !report.contains("run this command again") && !report.contains("writes wait");
    let waited = wait_until("the snapshot servers", TIMEOUT, || c.ok("metadata report").is_ok_and(is_final));
    waited.map(drop).with_context(|| format!("{:?}", c.ok("metadata report")))
}

/// Like [`restore_metadata`]. The gateway is started again.
fn restore(c: &mut ManualCluster) -> Result<()> {
    restore_metadata(c)?;
    restart_gateway(c)
}

fn restart_gateway(c: &mut ManualCluster) -> Result<()> {
    c.kill("nbd")?;
    admit_this_process(c)?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")
}

/// The test acts as new guests, but a gateway whose node was fenced refuses processes from before that.
fn admit_this_process(c: &ManualCluster) -> Result<()> {
    c.sh("rm -rf etc/clusters/*/fenced/*/????????.json etc/clusters/*/fenced/*/sessions").map(drop)
}

fn io(c: &ManualCluster, export: &str, commands: &[&str]) -> Result<String> {
    let read_only = if export.contains('@') { "-r" } else { "" };
    let commands: String = commands.iter().map(|command| format!(" -c '{command}'")).collect();
    c.sh(&format!("timeout 100 qemu-io -f raw {read_only} 'nbd+unix:///{export}?socket=nbd.sock' {commands} 2>&1"))
}

/// Waits until both `status` and `metadata report` contain `text`.
fn expect_advice(c: &ManualCluster, text: &str) -> Result<()> {
    c.wait_status(text, |status| status["healthy"] == false && status["warnings"].to_string().contains(text))?;
    let report = c.ok("metadata report")?;
    ensure!(report.contains(text), "{report}");
    Ok(())
}

fn wait_healthy(c: &ManualCluster) -> Result<Value> {
    c.wait_status("a healthy cluster", |status| status["healthy"] == true)
}

#[test]
fn clones_that_were_written_or_flattened_later_are_blocked_until_they_are_recovered() -> Result<()> {
    let mut c = start_cluster("restore-clones")?;
    c.ok("volume create gold --size 4M")?;
    io(&c, "gold", &["write -P 1 0 4M"])?;
    c.sh("pstorage volume snapshot --engine csnap gold@a; for v in written flattened idle; do pstorage volume clone gold@a $v; done")?;
    c.ok("metadata backup backup")?;
    // The gateway of a host without an agent keeps running.
    c.start_gateway("other", "--node other nbd --socket other.sock")?;
    let mut guest = NbdClient::connect(&c.path("other.sock"), "written")?;
    guest.run(Request::Write { offset: 0, data: &[2; 1 << 20], fua: true })?;
    c.sh("pstorage volume flatten -q flattened; pstorage volume clone gold@a later")?;
    restore(&mut c)?;

    ensure!(guest.run(Request::Read { offset: 0, length: 4096 }).is_err());
    drop(guest);
    io(&c, "idle", &["read -P 1 0 4M"])?;
    for clone in ["written", "flattened"] {
        ensure!(io(&c, clone, &["read 0 4k"]).is_err());
        expect_advice(&c, &format!("pstorage volume recover {clone}"))?;
        c.ok(&format!("volume recover {clone}"))?;
        io(&c, clone, &["read -P 1 0 4M", "write -P 3 4k 4k", "read -P 1 0 4k"])?;
        c.ok(&format!("volume delete {clone}"))?;
    }
    wait_healthy(&c)?;
    // The clone that the metadata does not know no longer holds on to its base.
    c.sh("pstorage volume delete idle; pstorage volume delete gold@a").map(drop)
}

#[test]
fn a_deleted_clone_whose_replicas_still_exist_is_not_taken_for_a_flattened_one() -> Result<()> {
    let mut c = with_gateway(cluster("restore-deleted", 1, 3, "3:2")?)?;
    c.ok("volume create gold --size 4M")?;
    io(&c, "gold", &["write -P 1 0 3M"])?;
    c.sh("pstorage volume snapshot --engine csnap gold@a; for v in deleted trimmed whole; do pstorage volume clone gold@a $v; done")?;
    for clone in ["deleted", "trimmed", "whole"] {
        io(&c, clone, &["write -P 2 1M 4k"])?;
    }
    c.sh("qemu-io -f raw -d unmap 'nbd+unix:///trimmed?socket=nbd.sock' -c 'discard 2M 64k'")?;
    c.sh("pstorage metadata backup backup; pstorage volume flatten -q trimmed; pstorage volume flatten -q whole")?;
    wait_healthy(&c)?;
    // This server keeps its replicas, because it never learns of the deletion.
    c.kill("cs3")?;
    c.ok("volume delete deleted")?;
    c.kill("mds1")?;
    c.start("cs3")?;
    start_restored(&mut c)?;
    restart_gateway(&mut c)?;

    c.refused("volume recover deleted", "empty where `gold@a` has data")?;
    c.refused("volume recover trimmed", "--flattened")?;
    ensure!(io(&c, "deleted", &["read 0 4k"]).is_err());
    c.sh("pstorage volume recover whole; pstorage volume recover trimmed --flattened")?;
    c.ok("volume recover deleted --accept-loss")?;
    for clone in ["deleted", "trimmed", "whole"] {
        let third = if clone == "trimmed" { "read -P 0 2M 64k" } else { "read -P 1 2M 64k" };
        io(&c, clone, &["read -P 1 0 1M", "read -P 2 1M 4k", "read -P 1 1028k 1020k", third, "read -P 0 3M 1M"])?;
    }
    wait_healthy(&c).map(drop)
}

#[test]
fn the_clones_of_an_offline_volume_are_listed() -> Result<()> {
    let mut c = start_cluster("offline-clones")?;
    c.sh("pstorage volume create gold --size 4M; pstorage volume create other --size 4M")?;
    io(&c, "gold", &["write -P 1 0 4M"])?;
    c.sh("pstorage volume snapshot --engine csnap gold@a; pstorage volume clone gold@a c")?;
    c.kill("cs1")?;
    let lost = || c.run("metadata lost --json").map_or_else(|e| e.to_string(), |output| output.stdout);
    wait_until("the clone", TIMEOUT, || lost().contains(r#""clones":["c"]"#)).map(drop).with_context(lost)
}

#[test]
fn a_clone_whose_later_chunk_is_on_an_unknown_server_does_not_read_zeros() -> Result<()> {
    let mut c = start_cluster("restore-unknown-server")?;
    c.ok("volume create gold --size 4M")?;
    io(&c, "gold", &["write -P 1 0 4M"])?;
    c.sh("pstorage volume snapshot --engine csnap gold@a; pstorage volume clone gold@a c; pstorage metadata backup backup")?;
    c.add_cs(2)?;
    c.wait_healthy(1, 2)?;
    // A server that is being drained gets no new chunk.
    c.sh(&format!("pstorage jobs pause; pstorage rm-cs {}", c.id("cs1")?))?;
    io(&c, "c", &["write -P 2 1M 1M"])?;
    let later = c.id("cs2")?;
    c.kill("cs2 mds1")?;
    c.sh("rm -r mds1; pstorage metadata restore backup -r mds1")?;
    c.start("mds1")?;
    wait_until("the removal of the server", TIMEOUT, || c.ok(&format!("rm-cs --force {later}")).is_ok())?;
    await_restore(&mut c)?;
    restart_gateway(&mut c)?;

    ensure!(io(&c, "c", &["read 1M 4k"]).is_err());
    expect_advice(&c, "pstorage volume recover c")?;
    c.ok("volume recover c")?;
    io(&c, "c", &["read -P 1 0 4M"]).map(drop)
}

#[test]
#[ignore = "takes long; run by `cargo xtask soak restore-seeds`"]
fn a_restore_that_has_waited_beyond_the_session_timeout_finishes() -> Result<()> {
    let mut c = start_cluster("restore-late")?;
    c.sh("pstorage volume create v --size 4M; pstorage volume snapshot --engine csnap v@a; pstorage metadata backup backup")?;
    c.kill("mds1 cs1")?;
    c.sh("rm -r mds1; pstorage metadata restore backup -r mds1")?;
    c.start("mds1")?;
    std::thread::sleep(std::time::Duration::from_secs(40));
    c.start("cs1")?;
    await_restore(&mut c)
}

#[test]
fn snapshots_whose_store_may_be_stale_are_read_only_with_consent() -> Result<()> {
    let mut c = with_gateway(cluster("restore-stale", 1, 2, "2:1")?)?;
    c.ok("volume create v --size 4M")?;
    io(&c, "v", &["write -P 1 0 4M"])?;
    c.sh("pstorage volume snapshot --engine csnap v@a; pstorage volume clone v@a c; pstorage metadata backup backup")?;
    io(&c, "v", &["write -P 2 0 1M"])?;
    let given_up = c.id("cs2")?;
    c.kill("mds1 cs2")?;
    std::fs::remove_dir_all(c.path("mds1"))?;
    c.ok("metadata restore backup -r mds1")?;
    c.start("mds1")?;
    wait_until("the removal of the server", TIMEOUT, || c.ok(&format!("rm-cs --force {given_up}")).is_ok())?;
    await_restore(&mut c)?;
    restart_gateway(&mut c)?;

    ensure!(io(&c, "v@a", &["read 0 4k"]).is_err() && io(&c, "c", &["read 0 4k"]).is_err());
    expect_advice(&c, "pstorage volume recover v")?;
    c.refused("volume recover c", "may show writes from after they were taken")?;
    c.ok("volume recover --all --accept-loss")?;
    io(&c, "c", &["read -P 1 0 4M"])?;
    io(&c, "v", &["read -P 2 0 1M", "write -P 3 2M 4k"]).map(drop)
}

#[test]
fn a_store_that_has_grown_since_the_backup_is_served() -> Result<()> {
    let mut c = start_cluster("restore-grown")?;
    c.ok("volume create v --size 64M")?;
    io(&c, "v", &["write -P 1 0 64M"])?;
    c.sh("pstorage volume snapshot --engine csnap v@a; pstorage volume clone v@a c; pstorage metadata backup backup")?;
    io(&c, "v", &["write -P 2 0 48M"])?;
    c.ok("volume snapshot --engine csnap v@later")?;
    restore(&mut c)?;

    io(&c, "v", &["write -P 3 60M 64k", "read -P 2 0 48M"])?;
    io(&c, "c", &["read -P 1 0 64M"])?;
    io(&c, "v@later", &["read -P 2 0 48M", "read -P 1 48M 16M"])?;
    wait_healthy(&c).map(drop)
}

#[test]
fn a_clone_keeps_its_own_data_when_its_store_has_lost_chunks() -> Result<()> {
    let mut c = start_cluster("restore-gaps")?;
    c.sh("pstorage set-attr -p -R / chunk-size=1M; pstorage volume create v --size 8M")?;
    io(&c, "v", &["write -P 1 0 8M"])?;
    c.sh("pstorage volume snapshot --engine csnap v@a; pstorage volume clone v@a c")?;
    io(&c, "c", &["write -P 2 0 64k"])?;
    c.ok("metadata backup backup")?;
    io(&c, "v", &["write -P 3 0 8M"])?;
    io(&c, "c", &["write -P 4 4M 64k"])?;
    restore(&mut c)?;

    ensure!(io(&c, "v@a", &["read 0 8M"]).is_err() && io(&c, "c", &["read 0 8M"]).is_err());
    expect_advice(&c, "pstorage volume recover v")?;
    c.refused("volume recover v", "--accept-loss")?;
    c.ok("volume recover --all --accept-loss")?;
    io(&c, "v", &["read -P 3 0 8M", "write -P 5 0 8M"])?;
    io(&c, "c", &["read -P 2 0 64k", "read 0 8M"])?;
    wait_healthy(&c).map(drop)
}

#[test]
fn a_store_that_was_removed_later_fails_writes_until_it_is_given_up() -> Result<()> {
    let mut c = start_cluster("restore-removed")?;
    c.ok("volume create v --size 4M")?;
    io(&c, "v", &["write -P 1 0 4M"])?;
    c.sh("pstorage volume snapshot --engine csnap v@a; pstorage metadata backup backup")?;
    // The chunk server deletes the replicas some time after the metadata has dropped them, and then reports less space.
    let allocated = |status: &Value| status["report"]["cs"][0]["allocated"].as_u64().unwrap_or(0);
    // The volume and the store each have two pages of block map, at 8 KiB each, if a checkpoint has run since they were written.
    let volume_only = 4 << 20..=(4 << 20) + (32 << 10);
    c.wait_status("the space of the store", |status| allocated(status) > *volume_only.end())?;
    c.ok("volume delete v@a")?;
    io(&c, "v", &["write -P 2 0 1M"])?;
    let deleted = c.wait_status("the deletion of the store", |status| volume_only.contains(&allocated(status)));
    deleted.with_context(|| format!("{:?}", c.sh("pstorage stat; pstorage fs ls -l /.snapshots; tail -n 9 ?.log")))?;
    restore(&mut c)?;

    ensure!(io(&c, "v@a", &["read 0 4k"]).is_err());
    let written = io(&c, "v", &["write -P 3 2M 4k"]);
    ensure!(written.as_ref().is_err_and(|e| e.to_string().contains("Input/output error")), "{written:?}");
    expect_advice(&c, "pstorage volume recover v")?;
    c.refused("volume recover v", "--accept-loss")?;
    c.ok("volume recover v --accept-loss")?;
    io(&c, "v", &["read -P 2 0 1M", "read -P 1 1M 3M", "write -P 3 0 4k"])?;
    wait_healthy(&c).map(drop)
}

#[test]
fn a_preempted_initiator_does_not_get_its_lun_back() -> Result<()> {
    let mut c = cluster("restore-lun", 1, 1, "1:1")?;
    c.ok(&format!("set-config mds.failover.budget={BUDGET_MS}"))?;
    let mut paths = Paths::without_gateways(&mut c)?;
    // The LUN's record names the volume's identity, which after an import is not that of its file.
    let volume = paths.cluster.json("volume list")?["volumes"][0]["name"].take();
    paths.cluster.sh(&format!("truncate -s 1M image; pstorage volume import -q --format raw {volume} image"))?;
    (0..2).try_for_each(|path| paths.start_gateway(path))?;
    let (mut first, mut second) = (paths.connect("first", 0)?, paths.connect("second", 1)?);
    first.change(0, Action::RegisterDurably(0xa))?;
    first.change(0xa, Action::Reserve)?;
    ensure!(first.write(0, &[1; 512])? == Outcome::Good);
    paths.cluster.ok("metadata backup backup")?;
    second.change(0, Action::RegisterDurably(0xb))?;
    second.change(0xb, Action::Preempt(0xa))?;
    ensure!(second.write(0, &[2; 512])? == Outcome::Good);
    paths.cluster.ok("iscsi lun-add -t store -l 1 -s 1M")?;
    restore_metadata(paths.cluster)?;

    paths.cluster.kill("gateway0 gateway1")?;
    admit_this_process(paths.cluster)?;
    paths.start_gateway(0)?;
    let mut first = IscsiClient::connect_as("iqn.2026-01.test.pstorage:first", paths.portal(0), IQN, 0);
    ensure!(!first.as_mut().is_ok_and(|first| first.write(0, &[3; 512]).is_ok_and(|outcome| outcome == Outcome::Good)));
    expect_advice(paths.cluster, "may admit a fenced initiator")?;
    paths.cluster.refused(&format!("volume import {} image", volume.as_str().unwrap_or_default()), "volume recover")?;
    paths.cluster.ok("volume recover --all")?;
    let mut second = paths.connect("second", 0)?;
    ensure!(second.read(0, 512)? == [2; 512] && second.status()?.holder == Some(0xa));
    second.change(0, Action::RegisterDurably(0xb))?;
    second.change(0xb, Action::Preempt(0xa))?;
    ensure!(second.write(0, &[4; 512])? == Outcome::Good);
    Ok(())
}

#[test]
fn no_volume_reads_what_it_did_not_hold() -> Result<()> {
    model::run(4, 1)
}

#[test]
#[ignore = "takes long; run by `cargo xtask soak restore-seeds`"]
fn no_volume_reads_what_it_did_not_hold_with_many_seeds() -> Result<()> {
    testkit::seeds::selected_or(2..40).try_for_each(|seed| model::run(seed, 3))
}
