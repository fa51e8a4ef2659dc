//! The mark of damaged data follows that data through snapshots, clones, rollbacks, streams and conversions.

use super::io;
use crate::{MIB, cluster};
use anyhow::{Result, ensure};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::native_snapshots::dirty_ranges;
use testkit::process::wait_until;
use testkit::snapshots::start_agents;

/// Returns a cluster in which `cs2` is the only server of tier 1, so that a test chooses what is lost with it.
fn with_doomed_server(test: &str, engine: &str) -> Result<ManualCluster> {
    let mut c = cluster(test, 1, 1, "1:1")?;
    c.ok(&format!("make-cs -a {} -r cs2 --host h2 -t 1 --journal 72 --segment 16 --ring 4 --cache 4", c.address(1)))?;
    c.start("cs2")?;
    c.wait_healthy(1, 2)?;
    c.ok("set-attr -p / chunk-size=1M")?;
    if engine == "csnap" {
        start_agents(&mut c, 120_000)?;
    }
    c.start_gateway("nbd", "nbd --socket nbd.sock").map(|()| c)
}

fn lose_server(c: &mut ManualCluster, paths: &[&str]) -> Result<()> {
    c.kill("cs2")?;
    c.ok(&format!("rm-cs --force {}", c.id("cs2")?))?;
    let is_lost = |all: &str, path: &str| all.lines().any(|line| line.starts_with("lost ") && line.contains(path));
    wait_until("the loss", TIMEOUT, || {
        c.run("metadata lost").is_ok_and(|all| paths.iter().all(|path| is_lost(&all.stdout, path)))
    })?;
    c.ok("metadata accept-loss --zeros --all").map(drop)
}

/// Returns the names of a volume's damaged snapshots, followed by `now` if its current content is damaged.
fn damaged(c: &ManualCluster, volume: &str) -> Result<String> {
    let listing = c.json(&format!("volume snapshots {volume}"))?;
    let snapshots = listing["snapshots"].as_array().into_iter().flatten().filter(|s| s["damaged"] == true);
    let names = snapshots.filter_map(|s| s["name"].as_str()).chain((listing["damaged"] == true).then_some("now"));
    let info = c.json(&format!("volume info {volume}"))?;
    ensure!((info["health"] == "damaged") == (listing["damaged"] == true), "{info}");
    Ok(Vec::from_iter(names).join(" "))
}

fn warns(c: &ManualCluster, command: &str) -> Result<bool> {
    Ok(c.sh(&format!("pstorage {command} 2>&1 >output"))?.contains("is damaged"))
}

fn ensure_equal(c: &ManualCluster, first: &str, second: &str) -> Result<()> {
    c.sh(&format!("pstorage volume export -q {first} a.img; pstorage volume export -q {second} b.img; cmp a.img b.img"))
        .map(drop)
}

/// Creates `v` with data on the doomed server, and its snapshot `one`. A csnap store stays on the other server.
fn create_on_doomed_server(c: &ManualCluster, engine: &str) -> Result<()> {
    c.sh(&format!("pstorage volume create v --size 2M; pstorage volume snapshot --engine {engine} v@empty"))?;
    c.sh("pstorage jobs pause relocate; pstorage volume set v --tier 1")?;
    if engine == "csnap" {
        c.ok("attr set -p -R /.snapshots tier=0")?;
    }
    c.ok("jobs resume relocate")?;
    io(c, "v", "-c 'write -P 1 0 2M'")?;
    c.sh("pstorage volume snapshot v@one; pstorage volume send v@one >one.stream").map(drop)
}

fn a_damaged_base_is_refused(engine: &str) -> Result<()> {
    let mut c = with_doomed_server(&format!("damaged-base-{engine}"), engine)?;
    c.sh("pstorage volume create v --size 2M; pstorage volume snapshot v@empty")?;
    io(&c, "v", "-c 'write -P 1 0 2M'")?;
    c.sh(&format!("pstorage volume send v@empty | pstorage volume receive copy --engine {engine}"))?;
    c.sh("pstorage volume snapshot v@one; pstorage volume send --from @empty v@one >one.stream")?;
    c.sh("pstorage volume receive copy --tier 1 <one.stream")?;
    lose_server(&mut c, &["/.volumes/copy"])?;
    io(&c, "v", "-c 'write -P 2 0 4k'")?;
    c.sh("pstorage volume snapshot v@two; pstorage volume send --from @one v@two >two.stream")?;

    let error = c.sh("pstorage volume receive copy <two.stream").expect_err("the base is damaged").to_string();
    ensure!(error.contains("base `one` is damaged") && error.contains("send a full stream"), "{error}");
    assert_eq!(c.json("volume snapshots copy")?["incomplete"], false);
    if engine == "native" {
        // That snapshot is older than the lost chunks.
        ensure!(error.contains("volume rollback copy@empty"), "{error}");
        c.ok("volume rollback copy@empty")?;
        c.sh("pstorage volume send --from @empty v@two | pstorage volume receive copy")?;
        assert_eq!(damaged(&c, "copy")?, "one");
        ensure_equal(&c, "v@two", "copy@two")?;
    }
    Ok(())
}

#[test]
fn a_stream_is_refused_if_its_native_base_is_damaged() -> Result<()> {
    a_damaged_base_is_refused("native")
}

#[test]
fn a_stream_is_refused_if_its_csnap_base_is_damaged() -> Result<()> {
    a_damaged_base_is_refused("csnap")
}

fn the_mark_follows_the_data(engine: &str) -> Result<()> {
    let mut c = with_doomed_server(&format!("damage-{engine}"), engine)?;
    create_on_doomed_server(&c, engine)?;
    c.ok("volume clone v@one early")?;
    c.sh(&format!("pstorage volume receive backup --engine {engine} <one.stream"))?;
    lose_server(&mut c, &["/.volumes/v"])?;
    c.ok("volume delete v@empty")?;
    assert_eq!([damaged(&c, "v")?, damaged(&c, "early")?], ["one now", "now"]);
    for command in ["snapshot v@two", "export v a.img", "export v@one a.img", "export early a.img", "diff v@one @two"] {
        ensure!(warns(&c, &format!("volume {command}"))?, "`{command}` does not warn");
    }
    assert_eq!(c.json("volume export v@two a.img")?["damaged"], true);
    assert_eq!(c.json("volume diff v@one @two")?["changed"], 2 * MIB);

    ensure!(warns(&c, "volume clone v@two late")?);
    c.refused("volume clear-damage late", "pstorage volume flatten late")?;
    ensure!(warns(&c, "volume flatten late")?);
    c.ok("volume snapshot late@s")?;
    assert_eq!(damaged(&c, "late")?, "s now");
    ensure!(c.ok("metadata report")?.contains("/.volumes/late"));

    ensure!(warns(&c, "volume send --from @one v@two")? && c.sh("mv output two.stream").is_ok());
    ensure!(warns(&c, "volume receive backup <two.stream")?);
    assert_eq!(damaged(&c, "backup")?, "two now");

    // Once the volume is repaired, its backups continue from the damaged snapshot.
    io(&c, "v", "-c 'write -P 3 0 1M'")?;
    c.ok("volume clear-damage v")?;
    ensure!(!warns(&c, "volume snapshot v@three")? && !c.ok("metadata report")?.contains("/.volumes/v\n"));
    c.sh("pstorage volume send --from @two v@three | pstorage volume receive backup")?;
    assert_eq!([damaged(&c, "v")?, damaged(&c, "backup")?], ["one two", "two"]);
    ensure_equal(&c, "v@three", "backup@three")?;

    ensure!(warns(&c, "volume rollback backup@two")?);
    c.ok("volume snapshot backup@four")?;
    assert_eq!(damaged(&c, "backup")?, "two four now");
    ensure!(!warns(&c, "volume rollback backup@one")?);
    c.sh("pstorage volume snapshot backup@five; pstorage volume convert -q backup")?;
    assert_eq!(damaged(&c, "backup")?, "two four");
    Ok(())
}

#[test]
fn the_mark_follows_the_data_of_native_snapshots() -> Result<()> {
    the_mark_follows_the_data("native")
}

#[test]
fn the_mark_follows_the_data_of_csnap_snapshots() -> Result<()> {
    the_mark_follows_the_data("csnap")
}

#[test]
fn a_stream_is_not_resumed_after_its_first_part_was_lost() -> Result<()> {
    let mut c = with_doomed_server("damage-resume", "native")?;
    c.sh("head -c 3M /dev/urandom >image; pstorage volume import -q v image --format raw")?;
    c.sh("pstorage volume snapshot v@s; pstorage volume send v@s >stream")?;
    ensure!(c.sh("head -c 2500K stream | pstorage volume receive copy --tier 1").is_err());
    lose_server(&mut c, &["/.volumes/copy"])?;
    let error = c.sh("pstorage volume receive copy <stream").expect_err("the first part is lost").to_string();
    ensure!(error.contains("it has lost data") && error.contains("delete it"), "{error}");
    Ok(())
}

#[test]
fn a_rollback_restores_what_a_flattened_clone_has_lost() -> Result<()> {
    let mut c = with_doomed_server("damage-flattened", "native")?;
    c.sh("head -c 2M /dev/urandom >image; pstorage volume import -q base image --format raw")?;
    c.sh("pstorage volume snapshot base@s; pstorage volume clone base@s v; pstorage volume snapshot v@before")?;
    // The first chunk exists already, and must not move.
    c.sh("pstorage jobs pause trim; pstorage jobs pause relocate; pstorage volume set v --tier 1")?;
    c.ok("volume flatten v")?;
    lose_server(&mut c, &["/.volumes/v"])?;
    assert_eq!(damaged(&c, "v")?, "now");
    c.ok("volume snapshot v@after")?;
    let changed = dirty_ranges(&c, "v@after", "before")?;
    assert_eq!(changed.iter().map(|range| range.end - range.start).sum::<u64>(), 2 * MIB as u64);
    c.ok("volume rollback v@before")?;
    assert_eq!(damaged(&c, "v")?, "after");
    ensure_equal(&c, "base@s", "v")
}

#[test]
fn an_ordinary_file_passes_its_mark_on_until_it_is_cleared() -> Result<()> {
    let mut c = with_doomed_server("damage-file", "native")?;
    c.sh("pstorage fs mkdir /d; pstorage set-attr -p /d tier=1")?;
    c.put("/d/f", &vec![7; MIB])?;
    lose_server(&mut c, &["/d/f"])?;
    ensure!(warns(&c, "fs snapshot /d/f@s")? && warns(&c, "fs clone /d/f /clone")?);
    c.refused("metadata clear-damage /clone", "clone of a damaged snapshot")?;
    ensure!(warns(&c, "fs get /d/f copy")? && warns(&c, "fs get -r / tree")?);
    ensure!(warns(&c, "fs cp /d/f /copy")? && warns(&c, "fs get /copy copy-of-copy")?);
    c.ok("metadata clear-damage /d/f")?;
    let is_logged = || c.ok("get-event").is_ok_and(|log| log.contains("/d/f is no longer marked as damaged"));
    wait_until("the event", TIMEOUT, is_logged)?;
    ensure!(!warns(&c, "fs get /d/f second-copy")?);
    ensure!(!warns(&c, "fs snapshot /d/f@t")? && warns(&c, "fs clone /d/f@s /second")?);
    Ok(())
}

/// Such a file has a chunk to lose because the budget for inline data was used up.
#[test]
fn a_small_file_passes_its_mark_on() -> Result<()> {
    let mut c = with_doomed_server("damage-small-file", "native")?;
    c.sh("seq 100 >data; pstorage fs mkdir /d; pstorage fs put -q data /d/intact; pstorage attr set -p /d tier=1")?;
    c.sh("pstorage config set mds.memory.inline_budget=0; pstorage fs put -q data /d/small")?;
    lose_server(&mut c, &["/d/small"])?;
    c.ok("fs snapshot /d@s")?;
    for budget in [0, 64] {
        c.sh(&format!("pstorage config set mds.memory.inline_budget={budget}; pstorage fs mkdir /{budget}"))?;
        for (command, copy) in [("cp /d/small", "file"), ("cp -r /d", "tree/small"), ("clone /d@s", "clone/small")] {
            let top = copy.trim_end_matches("/small");
            ensure!(warns(&c, &format!("fs {command} /{budget}/{top}"))?, "`{command}` does not warn");
            ensure!(warns(&c, &format!("fs get /{budget}/{copy} copy"))?, "`{command}` has lost the mark");
        }
        ensure!(!warns(&c, &format!("fs get /{budget}/tree/intact copy"))?);
    }
    Ok(())
}

#[test]
fn backups_of_damaged_data_are_marked_and_never_displace_the_intact_ones() -> Result<()> {
    let mut c = with_doomed_server("damaged-backups", "native")?;
    c.sh("mkdir nas; echo hunter2 | pstorage backup target add nas nas -P; head -c 64K /dev/urandom >data
         pstorage volume import v data --tier 1; pstorage fs mkdir /d; pstorage fs put -q data /d/intact
         pstorage attr set -p /d tier=1; pstorage fs put -q data /d/f
         pstorage backup schedule set s v /d --every 365d --keep 1")?;
    c.spawn_command("scheduler", c.command("backup scheduler"))?;
    c.ok("backup schedule run s")?;
    lose_server(&mut c, &["/.volumes/v", "/d/f"])?;
    // Under its old name, the file would count as unchanged, and keep the content of its last backup.
    c.sh("pstorage fs mv /d/f /d/g; pstorage backup schedule run s; pstorage backup schedule run s")?;
    let listed = || c.sh("pstorage backup list --json | jq '.backups[] | (.volumes + .directories)[].damaged' | xargs");
    assert_eq!(listed()?, "false false true true\n");
    ensure!(c.ok("backup list /d")?.contains("/d (damaged)"));
    c.sh("oldest() { pstorage backup list $1 --json | jq -r '.backups[0].id'; }
         pstorage backup restore v --backup $(oldest v) --to-file v.img; cmp data v.img
         pstorage backup restore /d/f --backup $(oldest /d) --as /f; pstorage fs get -q /f f; cmp data f")?;

    ensure!(c.sh("pstorage backup restore /d --as /copy 2>&1")?.contains("had lost data"));
    let report = c.ok("metadata report")?;
    ensure!(report.contains("/copy/g") && !report.contains("/copy/intact"), "{report}");
    c.sh("pstorage volume clear-damage v; pstorage metadata clear-damage /d/g; pstorage backup schedule run s")?;
    assert_eq!(listed()?, "false false\n");
    Ok(())
}

#[test]
fn lost_ranges_fail_until_the_loss_is_accepted_and_then_every_open_is_reported() -> Result<()> {
    let mut c = with_doomed_server("damaged-open", "native")?;
    c.sh("pstorage volume create v --size 2M --tier 1; pstorage volume create intact --size 1M")?;
    io(&c, "v", "-c 'write -P 2 1M 1M'")?;
    c.ok("volume snapshot v@one")?;
    c.kill("cs2")?;
    c.ok(&format!("rm-cs --force {}", c.id("cs2")?))?;
    wait_until("the loss", TIMEOUT, || c.run("metadata lost").is_ok_and(|all| all.stdout.starts_with("lost ")))?;
    let error = io(&c, "v", "-c 'read 1M 4k'").expect_err("the range is lost");
    ensure!(error.to_string().contains("Input/output error"), "{error}");
    io(&c, "v", "-c 'write -P 1 0 1M' -c 'read -P 1 0 1M'")?;

    c.ok("metadata accept-loss --zeros --all")?;
    let await_event = |c: &ManualCluster, client: &str, content: &str| {
        let is_wanted =
            |line: &str| line.contains(client) && line.contains(&format!("has opened {content}, which is damaged"));
        wait_until("the event", TIMEOUT, || c.ok("event list").is_ok_and(|events| events.lines().any(is_wanted)))
    };
    io(&c, "intact", "-c 'read 0 4k'")?;
    io(&c, "v", "-c 'read -P 0 1M 1M'")?;
    c.process("nbd")?.wait_for("volume `v` is damaged", 0, TIMEOUT)?;
    await_event(&c, "nbd", "v")?;
    c.start_gateway("second", "nbd --socket second.sock")?;
    c.sh("qemu-io -f raw -r 'nbd+unix:///v@one?socket=second.sock' -c 'read 1M 4k'")?;
    await_event(&c, "nbd", "a snapshot of v")?;
    c.mount("mnt")?;
    c.sh("cat mnt/.volumes/v >/dev/null")?;
    await_event(&c, "mnt", "v")?;
    ensure!(
        !c.ok("event list")?.contains("opened intact") && !c.process("nbd")?.output()?.contains("`intact` is damaged")
    );
    Ok(())
}
