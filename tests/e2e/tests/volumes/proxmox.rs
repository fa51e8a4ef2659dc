//! Calls the plug-in for Proxmox VE in the order in which `qemu-server` and `pve-container` do.

mod kernel;
mod nodes;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use nodes::Nodes;
use serde_json::{Value, json};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;
use testkit::manual_cluster::{NAME, pattern};
use testkit::prerequisite;

const DISK: &str = "vm-100-disk-0";

/// Returns nodes with the stopped guest 100 on `one`.
fn with_guest(test: &str) -> Result<Option<Nodes>> {
    let Some(nodes) = Nodes::start(test)? else { return Ok(None) };
    assert_eq!(nodes.call("one", "alloc_image", json!([100, "raw", null, 8192]))?, json!([DISK]));
    nodes.place(100, "one", DISK)?;
    Ok(Some(nodes))
}

fn names(nodes: &Nodes, filter: Value) -> Result<String> {
    let listed = nodes.call("two", "list_images", filter)?;
    let disks = listed[0].as_array().context("no list")?;
    Ok(Vec::from_iter(disks.iter().filter_map(|disk| disk["volid"].as_str())).join(" "))
}

#[test]
fn perlcritic_has_no_complaints() -> Result<()> {
    let mut critic = Command::new("perlcritic");
    critic.args(["--profile", "perlcriticrc", "."]).current_dir(nodes::PACKAGE);
    let output = critic.output();
    if prerequisite::has("perlcritic", output.is_ok()) {
        let output = output?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success() && text.contains("PstoragePlugin.pm source OK"), "{text}");
    }
    Ok(())
}

#[test]
fn a_new_storage_shares_no_disks_by_accident() -> Result<()> {
    let Some(nodes) = with_guest("pve-storages")? else { return Ok(()) };
    for (hook, id, key, value, error) in [
        ("on_add_hook", "new", "pstorage-replicas", "3:2", ""),
        ("on_add_hook", "new", "pstorage-replicas", "1:5", "invalid pstorage-replicas"),
        ("on_update_hook", "slow", "pstorage-replicas", "16", "invalid pstorage-replicas"),
        ("on_add_hook", "new", "pstorage-prefix", "slow", "storage 'slow' has the prefix"),
        ("on_add_hook", "fast", "content", "images", "another Proxmox VE cluster"),
        ("on_add_hook", "fast", "pstorage-prefix", "fast", ""),
    ] {
        let output = nodes.run(nodes.perl("one", hook, &json!([id, { "cluster": NAME, key: value }])))?;
        ensure!(output.status.success() == error.is_empty() && output.stderr.contains(error), "{}", output.stderr);
    }
    Ok(())
}

#[test]
fn new_disks_get_the_encoding_of_their_storage() -> Result<()> {
    let Some(mut nodes) = Nodes::start("pve-encoding")? else { return Ok(()) };
    nodes.cluster.add_cs(2).and_then(|()| nodes.cluster.add_cs(3))?;
    nodes.cluster.wait_healthy(1, 3)?;
    for (scheme, is_confirmed, error) in
        [("2+2", 0, "needs 4 failure domains"), ("2+1", 0, "confirmation"), ("2+1", 1, "")]
    {
        let storage = json!({
            "cluster": NAME, "pstorage-replicas": "3", "pstorage-encoding": scheme, "pstorage-encode-after": "2h",
            "pstorage-allow-less-redundancy": is_confirmed,
        });
        let output = nodes.run(nodes.perl("one", "alloc_image", &json!(["fast", storage, 100, "raw", null, 8192])))?;
        ensure!(output.status.success() == error.is_empty() && output.stderr.contains(error), "{}", output.stderr);
    }
    let info = nodes.cluster.json(&format!("volume info fast.{DISK}"))?;
    ensure!(info["encoding"] == "2+1" && info["encode_after"] == 7200, "{info}");
    Ok(())
}

#[test]
fn disks_of_any_size_are_listed_grown_renamed_and_deleted() -> Result<()> {
    let Some(nodes) = with_guest("pve-disks")? else { return Ok(()) };
    for (host, api) in [("10", 10), ("12", 12), ("99", 15)] {
        let mut perl = nodes.perl("one", "api", &json!([]));
        perl.env("APIVER", host);
        assert_eq!(nodes.run(perl)?.stdout.replace('"', ""), format!("[{api}]"));
    }
    nodes.cluster.sh("pstorage volume create other.vm-100-disk-1 --size 1M")?;
    // The size of an EFI disk, and that of an imported image.
    for (name, kib) in [("vm-7-state-a_b", 528.0), ("vm-7-cloudinit", 4.5)] {
        nodes.call("one", "alloc_image", json!([7, "raw", name, kib]))?;
        let size = nodes.start_guest("one", name)?.0.seek(SeekFrom::End(0))?;
        assert_eq!(size as f64, kib * 1024.0);
        assert_eq!(nodes.call("two", "volume_size_info", json!([name]))?, json!([size, "raw", 0, null]));
    }
    assert_eq!(names(&nodes, json!([7]))?, "fast:vm-7-cloudinit fast:vm-7-state-a_b");
    assert_eq!(names(&nodes, json!([7, ["fast:vm-100-disk-0"]]))?, "fast:vm-100-disk-0");
    nodes.refused("one", "alloc_image", json!([100, "raw", DISK, 1]), "already exists")?;
    nodes.refused("one", "alloc_image", json!([100, "qcow2", null, 1]), "only the format 'raw'")?;
    nodes.refused("one", "alloc_image", json!([100, "raw", "vm-100-a b", 1]), "invalid disk name")?;
    nodes.refused("one", "volume_snapshot_delete", json!([DISK, ""]), "invalid snapshot")?;

    let mut guest = nodes.start_guest("one", DISK)?;
    guest.write(1)?;
    assert_eq!(nodes.call("one", "volume_resize", json!([DISK, 16 << 20, 1]))?, json!([16 << 20]));
    assert_eq!(guest.0.seek(SeekFrom::End(0))?, 16 << 20);
    nodes.refused("one", "volume_resize", json!([DISK, 4 << 20, 1]), "cannot shrink")?;
    nodes.refused("two", "free_image", json!([DISK]), "owned by pve:one")?;
    nodes.refused("one", "free_image", json!([DISK]), "still in use")?;
    drop(guest);
    assert_eq!(nodes.call("one", "rename_volume", json!([DISK, 7]))?, json!(["fast:vm-7-disk-0"]));
    assert_eq!(nodes.read("one", json!(["vm-7-disk-0"]))?, 1);
    for name in ["vm-7-disk-0", "vm-7-cloudinit", "vm-7-state-a_b", "vm-7-disk-0"] {
        nodes.call("one", "free_image", json!([name]))?;
    }
    assert_eq!((names(&nodes, json!([]))?.as_str(), nodes.mappings("one")?.len()), ("", 0));
    Ok(())
}

#[test]
fn snapshots_templates_and_clones_keep_their_content() -> Result<()> {
    let Some(nodes) = with_guest("pve-snapshots")? else { return Ok(()) };
    let guest = nodes.start_guest("one", DISK)?;
    for (byte, name) in [(1, "first"), (2, "vzdump")] {
        // `qemu-img convert` does not flush either.
        guest.0.write_all_at(&[byte; 4096], 0)?;
        nodes.call("one", "volume_snapshot", json!([DISK, name]))?;
    }
    guest.write(3)?;
    // The backup of a container mounts its snapshot, and deletes it without deactivating it.
    assert_eq!(nodes.read("one", json!([DISK, "vzdump"]))?, 2);
    nodes.call("one", "volume_snapshot_delete", json!([DISK, "vzdump"]))?;
    nodes.refused("one", "volume_rollback_is_possible", json!([DISK, "vzdump"]), "has no snapshot")?;
    drop(guest);
    nodes.call("one", "volume_snapshot_rollback", json!([DISK, "first"]))?;
    assert_eq!(nodes.read("one", json!([DISK]))?, 1);

    let template = "base-100-disk-0";
    nodes.refused("one", "clone_image", json!([DISK, 101]), "not a template")?;
    assert_eq!(nodes.call("one", "create_base", json!([DISK]))?, json!([template]));
    assert_eq!(nodes.call("two", "clone_image", json!([template, 101]))?, json!(["vm-101-disk-0"]));
    let clone = nodes.start_guest("two", "vm-101-disk-0")?;
    assert_eq!((nodes.read("one", json!([template]))?, nodes.read("two", json!([template]))?), (1, 1));
    ensure!(nodes.start_guest("one", template).and_then(|guest| guest.write(9)).is_err(), "a template was written");
    nodes.call("two", "deactivate_volume", json!([template]))?;
    nodes.call("one", "free_image", json!([template]))?;
    assert_eq!(clone.read()?, 1);
    clone.write(4)
}

#[test]
fn streams_are_imported_only_whole() -> Result<()> {
    let Some(nodes) = with_guest("pve-streams")? else { return Ok(()) };
    let stream = [&(528u64 << 10).to_le_bytes()[..], &pattern(1, 528 << 10)].concat();
    let transfer = |method, arguments, redirection: &str| {
        let perl = nodes.command("one", method, arguments);
        let mut shell = nodes.on("one", nodes.cluster.shell(&format!("{redirection} \"$@\" >out")));
        shell.arg("perl").args(perl.get_args());
        anyhow::Ok((nodes.run(shell)?.stderr, std::fs::read(nodes.cluster.path("out"))?))
    };
    std::fs::write(nodes.cluster.path("in"), &stream)?;
    let import = |may_rename| json!(["STDIN", DISK, "raw+size", null, null, 0, may_rename]);
    for (may_rename, input, error) in [(0, "cat in |", "already exists"), (1, "head -c 9000 in |", "8992 bytes")] {
        let (stderr, _) = transfer("volume_import", import(may_rename), input)?;
        ensure!(stderr.contains(error), "{stderr}");
        assert_eq!(names(&nodes, json!([]))?, "fast:vm-100-disk-0");
    }
    assert_eq!(transfer("volume_import", import(1), "cat in |")?, (String::new(), br#"["fast:vm-100-disk-1"]"#.into()));
    let (stderr, exported) = transfer("volume_export", json!(["STDOUT", "vm-100-disk-1", "raw+size"]), "")?;
    ensure!(exported == stream, "the export differs: {stderr}");
    Ok(())
}

#[test]
fn a_guest_migrates_and_stays_when_that_fails() -> Result<()> {
    let Some(nodes) = with_guest("pve-migration")? else { return Ok(()) };
    let source = nodes.start_guest("one", DISK)?;
    nodes.refused("two", "activate_volume", json!([DISK]), "owned by pve:one")?;
    drop(nodes.start_guest("two<one", DISK)?);
    nodes.call("two", "deactivate_volume", json!([DISK]))?;
    nodes.expect(DISK, "one")?;

    let target = nodes.start_guest("two<one", DISK)?;
    nodes.call("one", "activate_volume", json!([DISK]))?;
    nodes.expect(DISK, "one>two")?;
    source.write(1)?;
    nodes.place(100, "two", DISK)?;
    assert_eq!(target.read()?, 1);
    target.write(2)?;
    // The source's task is killed before it deactivates the disk, and the guest returns.
    drop(source);
    let returned = nodes.start_guest("one<two", DISK)?;
    nodes.expect(DISK, "two>one")?;
    target.write(3)?;
    nodes.place(100, "one", DISK)?;
    drop(target);
    nodes.call("two", "deactivate_volume", json!([DISK]))?;
    nodes.expect(DISK, "one")?;
    assert_eq!(returned.read()?, 3);
    returned.write(4)?;
    drop(returned);
    nodes.call("one", "deactivate_volume", json!([DISK]))?;
    nodes.expect(DISK, "")
}

#[test]
fn a_failover_fences_only_the_node_that_has_lost_the_guest() -> Result<()> {
    let Some(nodes) = with_guest("pve-failover")? else { return Ok(()) };
    let old = nodes.start_guest("one", DISK)?;
    old.write(1)?;
    nodes.place(100, "two", DISK)?;
    nodes.place(101, "one", DISK)?;
    nodes.refused("two", "activate_volume", json!([DISK]), "owned by pve:one")?;
    // `qm rescan` adds such lines.
    nodes.cluster.sh("sed -i s/scsi0/unused0/ pve/nodes/one/qemu-server/101.conf; chmod a-w pve/local")?;
    nodes.refused("two", "activate_volume", json!([DISK]), "has no quorum")?;
    old.write(2)?;

    nodes.cluster.sh("chmod u+w pve/local")?;
    let new = nodes.start_guest("two", DISK)?;
    ensure!(old.write(9).is_err(), "the fenced guest has written");
    assert_eq!(new.read()?, 2);
    new.write(3)?;
    // The second node dies, and the first still has its fenced device.
    drop((old, new));
    kill(Pid::from_raw(nodes.mappings("two")?[0]["pid"].as_i64().context("no process")? as i32), Signal::SIGKILL)?;
    nodes.place(100, "one", DISK)?;
    let guest = nodes.start_guest("one", DISK)?;
    assert_eq!(guest.read()?, 3);
    guest.write(4)?;
    nodes.call("two", "deactivate_volume", json!([DISK]))?;
    nodes.expect(DISK, "one")?;
    guest.write(5)
}

#[test]
fn the_monitor_releases_the_disks_of_guests_that_have_left() -> Result<()> {
    let Some(mut nodes) = with_guest("pve-monitor")? else { return Ok(()) };
    let monitor = nodes.on("one", nodes.cluster.command("proxmox monitor"));
    nodes.cluster.spawn_command("monitor", monitor)?;
    nodes.start_guest("one", DISK)?.0.write_all_at(b"unflushed", 0)?;
    nodes.cluster.sh(&format!("until pstorage volume export fast.{DISK} - | grep -q unflushed; do sleep 0.2; done"))?;
    nodes.call("one", "volume_snapshot", json!([DISK, "first"]))?;
    nodes.read("one", json!([DISK, "first"]))?;
    nodes.cluster.sh(&format!("touch -d '1 minute ago' one/proxmox/{NAME}/.*.json"))?;
    nodes.place(100, "two", DISK)?;
    nodes.call("two", "free_image", json!([DISK]))?;
    nodes.wait_unmapped("one")?;
    assert_eq!(names(&nodes, json!([]))?, "");
    Ok(())
}

#[test]
fn the_monitor_ends_a_migration_that_proxmox_has_given_up() -> Result<()> {
    let Some(mut nodes) = with_guest("pve-abandoned")? else { return Ok(()) };
    let (source, other) = (nodes.start_guest("one", DISK)?, "vm-101-disk-0");
    nodes.call("one", "alloc_image", json!([101, "raw", other, 8192]))?;
    nodes.place(101, "one", other)?;
    nodes.activate("one", json!([other]))?;
    nodes.cluster.sh("echo lock: migrate >>pve/nodes/one/qemu-server/101.conf")?;
    for disk in [DISK, other] {
        nodes.activate("two<one", json!([disk]))?;
    }
    nodes.cluster.sh(&format!("touch -d '1 minute ago' two/proxmox/{NAME}/.*.json"))?;
    let monitor = nodes.on("two", nodes.cluster.command("proxmox monitor"));
    nodes.cluster.spawn_command("monitor", monitor)?.wait_for("deactivated", 0, testkit::manual_cluster::TIMEOUT)?;
    nodes.expect(DISK, "one")?;
    nodes.expect(other, "one>two")?;
    source.write(1)
}

#[test]
fn the_device_of_a_volume_that_no_longer_exists_is_removed() -> Result<()> {
    let Some(mut nodes) = Nodes::start("pve-restore")? else { return Ok(()) };
    nodes.cluster.ok("metadata backup backup")?;
    nodes.call("one", "alloc_image", json!([100, "raw", DISK, 8192]))?;
    nodes.start_guest("one", DISK)?.write(1)?;
    nodes.cluster.kill("mds1")?;
    nodes.cluster.sh("rm -r mds1; pstorage metadata restore backup -r mds1")?;
    nodes.cluster.start("mds1")?;
    nodes.cluster.wait_status("the restore to finish", |s| s["metadata"]["restore"]["is_finished"] == true)?;
    nodes.refused("one", "activate_volume", json!([DISK]), "does not exist")?;
    nodes.wait_unmapped("one")
}

#[test]
fn status_fails_by_itself_without_quorum() -> Result<()> {
    let Some(mut nodes) = with_guest("pve-quorum")? else { return Ok(()) };
    // A busy machine may exceed the limit too.
    let mut space = Value::Null;
    testkit::process::wait_until("a status", testkit::manual_cluster::TIMEOUT, || {
        nodes.call("one", "status", json!([])).map(|result| space = result).is_ok()
    })?;
    let [total, free, used, active] = [0, 1, 2, 3].map(|n| space[n].as_u64().unwrap_or(0));
    ensure!(free > 0 && total == free + used && active == 1, "{space}");
    nodes.cluster.process("mds1")?.signal(Signal::SIGSTOP)?;
    nodes.refused("one", "status", json!([]), "has not answered within 1.5 s")?;
    nodes.refused("one", "list_volumes", json!([null, ["images"]]), "has not answered within 1.5 s")?;
    // These need no cluster.
    nodes.call("one", "deactivate_volume", json!([DISK]))?;
    let options = nodes.call("one", "qemu_blockdev_options", json!([DISK, "10.0", { "snapshot-name": "a" }]))?;
    assert_eq!(options[0]["filename"], nodes.call("one", "path", json!([DISK, "a"]))?[0]);
    Ok(nodes.cluster.process("mds1")?.signal(Signal::SIGCONT)?)
}

/// Kills each step of a guest's life once after each delay, and repeats it.
fn repeat_killed_tasks(test: &str, delays: impl IntoIterator<Item = u64>) -> Result<()> {
    let Some(nodes) = Nodes::start(test)? else { return Ok(()) };
    for (guest, delay) in (100..).zip(delays) {
        let step = |node, method, arguments: Value| {
            nodes.interrupt(Duration::from_millis(delay), node, method, arguments.clone())?;
            nodes.call(node, method, arguments).with_context(|| format!("after a kill at {delay} ms"))
        };
        let (disk, template) = (format!("vm-{guest}-disk-0"), format!("base-{guest}-disk-0"));
        nodes.call("one", "alloc_image", json!([guest, "raw", disk, 8192]))?;
        nodes.place(guest, "one", &disk)?;
        step("one", "activate_volume", json!([disk]))?;
        let source = nodes.start_guest("one", &disk)?;
        step("two<one", "activate_volume", json!([disk]))?;
        source.write(1)?;
        nodes.call("one", "volume_snapshot", json!([disk, "first"]))?;
        let target = nodes.start_guest("two<one", &disk)?;
        nodes.place(guest, "two", &disk)?;
        drop(source);
        step("one", "deactivate_volume", json!([disk]))?;
        nodes.expect(&disk, "two")?;
        target.write(2)?;
        drop(target);
        step("two", "volume_snapshot_rollback", json!([disk, "first"]))?;
        step("two", "create_base", json!([disk]))?;
        let clone = nodes.call("one", "clone_image", json!([template, guest]))?;
        assert_eq!(nodes.read("one", clone.clone())?, 1);
        step("two", "free_image", json!([template]))?;
        step("one", "free_image", clone)?;
        assert_eq!((names(&nodes, json!([]))?.as_str(), nodes.mappings("one")?.len()), ("", 0));
    }
    Ok(())
}

#[test]
fn killed_tasks_can_be_repeated() -> Result<()> {
    repeat_killed_tasks("pve-kills", [110])
}

#[test]
#[ignore = "takes minutes; run `cargo xtask soak proxmox`"]
fn killed_tasks_can_be_repeated_after_any_delay() -> Result<()> {
    repeat_killed_tasks("pve-many-kills", (40..300).step_by(10))
}
