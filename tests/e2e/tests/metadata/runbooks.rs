//! Each test follows one runbook.

use crate::{MIB, cluster, warning};
use anyhow::{Result, ensure};
use std::fs;
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt};
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::process::wait_until;
use testkit::tools::run_in;

/// Returns the lines `PROBLEM PATH` of a list of files.
fn files(c: &ManualCluster, command: &str) -> Result<Vec<String>> {
    let list = c.json(&format!("metadata {command}"))?;
    let line = |file: &serde_json::Value| format!("{} {}", file["problem"], file["path"]).replace('"', "");
    let mut lines: Vec<String> = list["files"].as_array().into_iter().flatten().map(line).collect();
    lines.sort();
    Ok(lines)
}

fn wait_restored(c: &ManualCluster) -> Result<()> {
    c.wait_status("the restore to finish", |s| s["metadata"]["restore"]["is_finished"] == true).map(drop)
}

/// Waits until all three metadata servers have what is committed now. Any two are a quorum without the third.
fn wait_replicated(c: &ManualCluster) -> Result<()> {
    let committed = c.applied_by(1)?.max(c.applied_by(2)?).max(c.applied_by(3)?);
    let have_all = || (1..=3).all(|n| c.applied_by(n).is_ok_and(|applied| applied >= committed));
    Ok(wait_until("all servers to have the metadata", TIMEOUT, have_all).map(drop)?)
}

#[test]
fn a_corrupt_server_is_rebuilt_from_its_peers() -> Result<()> {
    let mut c = cluster("rebuild")?;
    c.create(3, 1, "1:1")?;
    c.put("/file", &pattern(1, MIB))?;
    c.refused("metadata rebuild -r mds2", "stop this metadata server first")?;
    c.stop("mds2")?;
    fs::write(c.path("mds2/store/super"), [7; 8192])?;
    c.refused("mdsd -r mds2", "pstorage metadata rebuild")?;

    c.ok("metadata rebuild -r mds2")?;
    c.start("mds2")?;
    c.wait_healthy(3, 1)?;
    c.kill("mds1")?;
    c.put("/later", b"written by the rebuilt server and one other")?;
    c.verify("/file", &pattern(1, MIB))
}

#[test]
fn one_survivor_recovers_a_lost_quorum() -> Result<()> {
    let mut c = cluster("recover")?;
    c.create(3, 2, "2:1")?;
    c.put("/known", &pattern(1, MIB))?;
    wait_replicated(&c)?;
    c.stop("mds3")?;
    c.refused("metadata recover -r mds3", "still has working metadata servers")?;
    c.put("/missed", &pattern(2, MIB))?;
    c.kill("mds1 mds2")?;

    c.ok("metadata recover -r mds3")?;
    c.start("mds3")?;
    wait_restored(&c)?;
    c.verify("/known", &pattern(1, MIB))?;
    c.refused("fs cat /missed", "/missed")?;
    for former in ["mds1", "mds2"] {
        let process = c.spawn(former)?;
        ensure!(!process.wait(TIMEOUT)?.success() && process.output()?.contains("has left"), "{}", process.output()?);
    }
    c.add_mds(4, "")?;
    c.add_mds(5, "")?;
    c.wait_healthy(3, 2)?;
    c.kill("mds3")?;
    c.put("/new", &pattern(3, MIB))?;
    c.verify("/new", &pattern(3, MIB))
}

#[test]
fn a_recovered_server_gives_way_to_a_working_quorum() -> Result<()> {
    let mut c = cluster("give-way")?;
    c.create(3, 1, "1:1")?;
    wait_replicated(&c)?;
    c.stop("mds3")?;
    c.put("/missed", &pattern(2, MIB))?;
    c.stop("cs1")?;
    c.kill("mds1 mds2")?;
    c.ok("metadata recover -r mds3")?;
    let exits_with = |process: &mut testkit::process::Process, text| {
        ensure!(!process.wait(TIMEOUT)?.success() && process.output()?.contains(text), "{}", process.output()?);
        Ok(())
    };

    c.start("mds3")?;
    ["mds1", "mds2"].into_iter().try_for_each(|name| c.start(name))?;
    exits_with(c.process("mds3")?, "its former peers have a working quorum")?;
    exits_with(c.spawn("mds3")?, "still has running metadata servers")?;

    c.start("cs1")?;
    c.ok(&format!("-b {} metadata rebuild -r mds3", c.address(1)))?;
    c.start("mds3")?;
    c.wait_healthy(3, 1)?;
    c.verify("/missed", &pattern(2, MIB))
}

#[test]
fn a_working_quorum_ignores_a_server_that_has_finished_a_recovery() -> Result<()> {
    let mut c = cluster("two-histories")?;
    c.create(3, 1, "1:1")?;
    wait_replicated(&c)?;
    c.stop("mds3")?;
    c.put("/missed", &pattern(2, MIB))?;
    c.stop("cs1")?;
    c.kill("mds1 mds2")?;
    c.ok("metadata recover -r mds3")?;
    c.start("mds3")?;
    c.ok(&format!("rm-cs --force {}", c.id("cs1")?))?;
    wait_until("the new history to take over", TIMEOUT, || !c.path("mds3/former-members").exists())?;
    c.stop("mds3")?;

    ["mds1", "mds2", "cs1"].into_iter().try_for_each(|name| c.start(name))?;
    c.verify("/missed", &pattern(2, MIB))?;
    c.start("mds3")?;
    let has_ignored = |log| fs::read_to_string(c.path(log)).is_ok_and(|text| text.contains("and is ignored"));
    wait_until("the leader to ignore the notice", TIMEOUT, || has_ignored("mds1.log") || has_ignored("mds2.log"))?;
    c.stop("mds3")?;
    c.verify("/missed", &pattern(2, MIB))
}

#[test]
fn a_second_recovered_survivor_does_not_take_over() -> Result<()> {
    let mut c = cluster("survivors")?;
    c.create(3, 1, "1:1")?;
    wait_replicated(&c)?;
    c.kill("mds1 mds2 mds3")?;
    ["mds1", "mds1", "mds2", "mds3"]
        .into_iter()
        .try_for_each(|dir| c.ok(&format!("metadata recover -r {dir}")).map(drop))?;
    let is_kept = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with("store.before-recovery");
    ensure!(fs::read_dir(c.path("mds1"))?.flatten().filter(is_kept).count() == 2);
    let switch = |c: &mut ManualCluster, from: &str, to: &str| {
        [from, "cs1"].into_iter().try_for_each(|name| c.stop(name))?;
        c.start(to)?;
        c.wait_status("a leader", |s| s["report"]["current"] == true)?;
        c.start("cs1")
    };
    c.start("mds3")?;
    wait_restored(&c)?;
    c.put("/file", &pattern(1, MIB))?;
    switch(&mut c, "mds3", "mds2")?;
    c.wait_status("the detection", |s| warning(s, "metadata-behind").is_some())?;
    switch(&mut c, "mds2", "mds3")?;
    c.verify("/file", &pattern(1, MIB))
}

#[test]
fn a_backup_is_restored_after_later_writes_deletes_and_moves() -> Result<()> {
    let mut c = cluster("restore")?;
    c.create(1, 2, "2:1")?;
    c.ok("set-config cs.trash.hours=0")?;
    for (seed, name) in (1..).zip(["/unchanged", "/overwritten", "/appended", "/deleted"]) {
        c.put(name, &pattern(seed, MIB))?;
    }
    c.put("/small", b"inline")?;
    c.ok("metadata backup backup")?;
    ensure!(fs::metadata(c.path("backup"))?.permissions().mode() & 0o777 == 0o600);
    ensure!(c.json("metadata verify backup")?["inodes"] == 6);

    let mount = c.mount("m")?;
    fs::File::options().write(true).open(mount.join("overwritten"))?.write_all_at(&pattern(7, MIB), 0)?;
    fs::File::options().append(true).open(mount.join("appended"))?.write_all(b"tail")?;
    fs::remove_file(mount.join("deleted"))?;
    c.put("/later", &pattern(8, MIB))?;
    // All replicas move to two servers that the backup does not know.
    (3..=4).try_for_each(|n| c.add_cs(n))?;
    c.wait_healthy(1, 4)?;
    let old = [c.id("cs1")?, c.id("cs2")?];
    old.iter().try_for_each(|id| c.ok(&format!("rm-cs --wait {id}")).map(drop))?;
    let used = |s: &serde_json::Value| {
        s["report"]["cs"].as_array().map(|all| all.iter().filter_map(|cs| cs["allocated"].as_u64()).sum::<u64>())
    };
    c.wait_healthy(1, 2)?;
    // A removed server runs until its next attempt to register, and the restore could still find its replicas.
    c.kill("cs1 cs2 mds1")?;
    fs::remove_dir_all(c.path("mds1"))?;

    c.ok("metadata restore backup -r mds1")?;
    c.start("mds1")?;
    let status = c.wait_status("the new servers, and the wait for the old ones", |s| {
        let running = s["report"]["cs"].as_array().map(|all| all.iter().filter(|cs| cs["alive"] == true).count());
        running == Some(2) && warning(s, "restoring").is_some_and(|w| w.contains("cs remove"))
    })?;
    ensure!(status["healthy"] == false);
    c.refused("metadata report", "has not finished")?;
    old.iter().try_for_each(|id| c.ok(&format!("rm-cs --force {id}")).map(drop))?;
    wait_restored(&c)?;
    assert_eq!(files(&c, "report")?, ["lost /deleted", "modified /appended", "modified /overwritten"]);
    c.verify("/unchanged", &pattern(1, MIB))?;
    c.verify("/overwritten", &pattern(7, MIB))?;
    c.verify("/appended", &[&pattern(3, MIB)[..], b"tail"].concat())?;
    c.verify("/small", b"inline")?;
    c.refused("fs cat /deleted", "missing on every replica")?;
    ensure!(fs::read(mount.join("unchanged"))? == pattern(1, MIB), "the old mount must keep working");

    c.ok("fs rm /deleted")?;
    c.put("/new", &pattern(9, MIB))?;
    c.verify("/new", &pattern(9, MIB))?;
    // Four files and the chunk of `/later`, twice each.
    c.wait_healthy(1, 2)?;
    c.wait_status("the unknown chunk to be kept", |s| used(s) >= Some(10 * MIB as u64)).map(drop)
}

#[test]
fn a_backup_can_be_restored_twice() -> Result<()> {
    let mut c = cluster("twice")?;
    c.create(1, 1, "1:1")?;
    c.put("/truncated", &pattern(1, MIB))?;
    c.ok("metadata backup backup")?;
    let mount = c.mount("m")?;
    let open = || fs::File::options().write(true).open(mount.join("truncated"));
    open()?.set_len(1000)?;
    open()?.write_all_at(&pattern(2, 2 * MIB), 0)?;
    for (seed, size) in [(3, MIB), (4, 8192)] {
        c.kill("mds1")?;
        fs::remove_dir_all(c.path("mds1"))?;
        c.ok("metadata restore backup -r mds1")?;
        c.start("mds1")?;
        wait_restored(&c)?;
        c.verify("/truncated", &pattern(2, 2 * MIB))?;
        // A reused chunk id would show the first round's data in the second round's hole.
        c.put("/new", &pattern(seed, size))?;
        fs::File::options().write(true).open(mount.join("new"))?.set_len(MIB as u64)?;
        c.verify("/new", &[pattern(seed, size), vec![0; MIB - size]].concat())?;
    }
    Ok(())
}

#[test]
fn a_plain_copy_serves_nothing_until_it_is_recovered() -> Result<()> {
    let mut c = cluster("copy")?;
    c.create(1, 1, "1:1")?;
    c.put("/old", &pattern(1, MIB))?;
    c.stop("mds1")?;
    run_in(&c.path(""), "cp", ["-a", "mds1", "copy"])?;
    c.start("mds1")?;
    c.put("/later", &pattern(2, MIB))?;
    c.stop("mds1")?;
    fs::remove_dir_all(c.path("mds1"))?;
    fs::rename(c.path("copy"), c.path("mds1"))?;
    c.start("mds1")?;
    let status = c.wait_status("the detection", |s| warning(s, "metadata-behind").is_some())?;
    ensure!(status["healthy"] == false && status["available"].as_str().is_some_and(|a| a.starts_with("no")));

    // The finding outlasts the leader, and the server that had the evidence.
    ["cs1", "mds1"].into_iter().try_for_each(|name| c.stop(name))?;
    c.start("mds1")?;
    c.wait_status("the finding to be kept", |s| warning(s, "metadata-behind").is_some())?;

    c.start("cs1")?;
    c.stop("mds1")?;
    c.ok("metadata recover -r mds1")?;
    c.start("mds1")?;
    wait_restored(&c)?;
    c.verify("/old", &pattern(1, MIB))?;
    c.put("/new", &pattern(3, 8192))?;
    c.verify("/new", &pattern(3, 8192))
}

#[test]
fn renumbered_servers_find_each_other() -> Result<()> {
    let mut c = cluster("renumber")?;
    c.create(3, 1, "1:1")?;
    c.put("/file", &pattern(1, MIB))?;
    let mount = c.mount("m")?;
    c.ok("volume create v --size 1M")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    // As in Kubernetes, this one knows the cluster only from its arguments and from a file.
    let mut listed = c.command(&format!("nbd --socket listed.sock -b {}", c.address(1)));
    listed.env("PSTORAGE_SERVERS_FILE", c.path("servers.json"));
    c.spawn_command("listed", listed)?.wait_for("Serving", 0, TIMEOUT)?;
    ["cs1", "mds3", "mds2", "mds1"].into_iter().try_for_each(|name| c.stop(name))?;
    for file in ["mds1/mds.json", "mds2/mds.json", "mds3/mds.json"] {
        let renumber =
            |text: String, n| text.replace(&format!("{}:2510", c.address(n)), &format!("{}:2510", c.address(n + 3)));
        fs::write(c.path(file), (1..=3).fold(fs::read_to_string(c.path(file))?, renumber))?;
    }
    ["mds1", "mds2", "mds3", "cs1"].into_iter().try_for_each(|name| c.start(name))?;
    c.wait_healthy(3, 1)?;
    c.verify("/file", &pattern(1, MIB))?;
    fs::write(c.path("servers.json"), format!("[\"{}\"]", c.address(4)))?;
    c.sh(&format!("timeout 60 cp {0}/file {0}/copy", mount.display()))?;
    c.verify("/copy", &pattern(1, MIB))?;
    c.sh(
        "for s in nbd listed; do timeout 60 qemu-io -f raw nbd+unix:///v?socket=$s.sock -c 'write 0 4k' || exit; done",
    )?;
    let stored = || c.ok("get-event").is_ok_and(|events| events.matches("now listens on").count() == 3);
    Ok(wait_until("the new addresses to be stored", TIMEOUT, stored).map(drop)?)
}

#[test]
fn lost_chunks_are_named_and_their_loss_is_accepted() -> Result<()> {
    let mut c = cluster("lost")?;
    c.create(1, 2, "2:1")?;
    c.ok("fs mkdir /dir")?;
    c.put("/dir/stale", &pattern(1, MIB))?;
    let mount = c.mount("m")?;
    c.stop("cs1")?;
    fs::File::options().write(true).open(mount.join("dir/stale"))?.write_all_at(&pattern(2, MIB), 0)?;
    c.put("/dir/gone", &pattern(3, MIB))?;
    c.kill("cs2")?;
    // While the leader takes that server for running, it could begin to resync the old replica, or delete it.
    c.wait_status("both chunks to be offline", |s| s["report"]["offline"] == 2)?;
    c.start("cs1")?;
    c.wait_status("the offline files", |s| {
        warning(s, "offline-chunks").is_some_and(|w| w.contains("/dir/stale, /dir/gone"))
    })?;
    ensure!(c.run("scrub")?.stdout.contains("/dir/gone"));
    c.refused("metadata accept-loss /dir/stale", "give them up")?;

    c.ok(&format!("rm-cs --force {}", c.id("cs2")?))?;
    c.wait_status("the lost chunks", |s| s["metadata"]["lost_chunks"] == 2 && warning(s, "lost-chunks").is_some())?;
    assert_eq!(files(&c, "lost")?, ["lost /dir/gone", "lost /dir/stale"]);
    assert_eq!(fs::read(mount.join("dir/gone")).map_err(|e| e.raw_os_error()).err(), Some(Some(nix::libc::EIO)));
    c.refused("metadata accept-loss --all", "--zeros")?;
    c.verify("/dir/stale", &pattern(1, MIB))?;
    c.ok("metadata accept-loss --zeros /dir/gone")?;
    ensure!(fs::read(mount.join("dir/gone"))? == vec![0; MIB]);
    assert_eq!(files(&c, "report")?, ["salvaged /dir/gone", "salvaged /dir/stale"]);
    c.ok("metadata lost").map(drop)
}

#[test]
fn backups_are_automatic_restricted_and_verified() -> Result<()> {
    let mut c = cluster("backups")?;
    c.create(1, 1, "1:1")?;
    c.ok("set-config mds.backup.interval=1 mds.backup.count=2")?;
    let list = || fs::read_dir(c.path("mds1/backups")).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut seen = std::collections::BTreeSet::new();
    // Each command changes the metadata, so that another backup is due.
    wait_until("three backups", TIMEOUT, || {
        seen.extend(list());
        c.run("status").is_ok() && seen.len() >= 3 && list().count() == 2
    })?;
    c.ok("set-config mds.backup.interval=1000")?;
    let newest = list().max().unwrap_or_default();
    c.ok(&format!("metadata verify {}", newest.display()))?;

    let mut corrupt = fs::read(&newest)?;
    corrupt[4200] ^= 1;
    fs::write(c.path("damaged"), &corrupt)?;
    c.refused("metadata restore damaged -r new", "does not match its checksum")?;
    fs::write(c.path("damaged"), &corrupt[..4300])?;
    c.refused("metadata verify damaged", "truncated")?;
    c.refused("metadata verify mds1/mds.json", "not a metadata backup")?;
    c.refused(&format!("metadata restore {} -r new", newest.display()), "still has working metadata servers")?;
    fs::write(c.path("mds1/backup.token"), "1".repeat(32))?;
    c.refused("metadata backup manual", "with access to its directory")?;
    ensure!(!c.path("manual").exists() && !c.path("new").exists());
    Ok(())
}

#[test]
fn a_removal_that_is_waited_for_ends_with_the_server() -> Result<()> {
    let mut c = cluster("removal")?;
    c.create(1, 2, "1:1")?;
    let status = c.json("status")?;
    let server = &status["report"]["cs"][1];
    let output = c.run(&format!("rm-cs --wait {}", server["id"]))?;
    ensure!(output.status.success() && !output.stderr.contains("warning"), "{}", output.stderr);
    let refusal = std::net::TcpStream::connect(server["addr"].as_str().unwrap_or_default()).map_err(|e| e.kind());
    assert_eq!(refusal.err(), Some(std::io::ErrorKind::ConnectionRefused));
    Ok(())
}
