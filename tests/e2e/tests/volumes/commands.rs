//! The `volume` commands.

use crate::{MIB, cluster, used};
use anyhow::Result;
use serde_json::json;
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use testkit::manual_cluster::{NAME, TIMEOUT, pattern};
use testkit::process::wait_until;

#[test]
fn volumes_are_created_changed_and_protected_while_attached() -> Result<()> {
    let mut c = cluster("volume-life", 1, 2, "2:1")?;
    assert_eq!(c.json("volume list")?, json!({ "volumes": [] }));
    c.ok("volume create a --size 1.5G --replicas 1:1 --iops 50")?;
    c.refused("volume create a --size 1G", "already exists")?;
    c.refused("volume create a/b --size 1G", "invalid volume name")?;
    c.refused("volume create b --size 1G --tier 9", "tier")?;
    c.refused("volume info b", "does not exist")?;
    c.ok("volume set a --iops 0 --bandwidth 500M")?;
    let info = c.json("volume info a")?;
    let fields = ["size", "used", "replicas", "iops_limit", "bandwidth_limit"].map(|key| &info[key]);
    assert_eq!(json!(fields), json!([1536 << 20, 0, 1, null, 500 << 20]));

    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    let io = |commands: &str| format!("qemu-io -f raw -d unmap 'nbd+unix:///a?socket=nbd.sock' {commands}");
    c.sh(&io("-c 'write -P 7 1G 3M' -c 'discard 1G 1M' -c 'read -P 0 1G 1M'"))?;
    assert_eq!(used(&c, "a")?, Some(2 << 20));
    wait_until("the release", TIMEOUT, || c.json("volume info a").is_ok_and(|info| info["attached"] == false))?;

    c.spawn_command("guest", c.shell(&format!("exec {}", io("-c 'sleep 600000'"))))?;
    wait_until("the attachment", TIMEOUT, || c.json("volume info a").is_ok_and(|info| info["attached"] == true))?;
    assert!(c.ok("volume list")?.contains(" nbd "));
    let totals = &c.json("status")?["volumes"];
    assert_eq!((&totals["attached"], totals["gateways"].as_array().map(Vec::len)), (&json!(1), Some(1)));
    c.refused("volume delete a", "it is attached")?;
    c.refused("volume rename a b", "it is attached")?;
    c.refused("volume resize a --size 1G --shrink", "it is attached")?;
    assert_eq!(c.json("volume resize a --size +512M")?["size"], 2u64 << 30);
    c.sh(&io("-c 'write -P 9 2047M 1M'"))?;

    // A gateway that has died holds nothing back.
    c.kill("nbd guest")?;
    c.refused("volume resize a --size 1G", "--shrink")?;
    c.ok("volume resize a --size 1G --shrink")?;
    c.ok("volume resize a --size 2G")?;
    c.ok("volume rename a b")?;
    assert_eq!(used(&c, "b")?, Some(0));
    c.ok("volume delete b")?;
    // A command does not wait until its event is committed.
    wait_until("the last event", TIMEOUT, || c.ok("get-event").is_ok_and(|events| events.contains("b was deleted")))?;
    let events = c.ok("get-event")?;
    for text in ["volume a of 1610612736 bytes was created", "nbd.sock has started", "renamed to b"] {
        assert!(events.contains(text), "{text}: {events}");
    }
    Ok(())
}

#[test]
fn a_destructive_change_is_a_question_on_a_terminal_and_a_warning_in_a_script() -> Result<()> {
    let c = cluster("volume-guards", 1, 1, "1:1")?;
    c.ok("volume create a --size 20G")?;
    let on_terminal = |answer: &str, arguments: &str| {
        c.sh(&format!("{answer} | script -qc \"$0 -c {NAME} volume {arguments}\" /dev/null | tee printed"))
    };
    for (arguments, warning) in [
        ("create tiny --size 10", "`10M` or `10G`"),
        ("resize a --size +10", "has no unit"),
        ("resize a --size 10 --shrink", "has no unit"),
        ("resize a --size 1G --shrink", "from 20.0 GiB to 1.0 GiB"),
    ] {
        let printed = on_terminal("echo n", arguments)?;
        assert!(printed.contains(warning) && printed.contains("nothing was changed"), "{printed}");
    }
    assert_eq!(c.json("volume info a")?["size"], 20u64 << 30);
    c.refused("volume info tiny", "does not exist")?;

    on_terminal("echo y", "resize a --size 2G --shrink")?;
    assert_eq!(c.json("volume info a")?["size"], 2u64 << 30);
    on_terminal("echo n", "resize a --size 1G --shrink --yes")?;
    assert_eq!(c.json("volume info a")?["size"], 1u64 << 30);
    let warnings = c.sh("pstorage volume resize a --size 10 --shrink 2>&1 </dev/null")?;
    assert!(warnings.contains("has no unit") && warnings.contains("destroys"), "{warnings}");
    assert_eq!(c.json("volume info a")?["size"], 512);

    // The names are swapped while the question is open.
    c.sh("pstorage volume create b --size 1M; pstorage volume snapshot a@s b@s; : >printed")?;
    let swap = "{ until grep -q 'y/N' printed; do sleep 0.1; done
                  pstorage volume rename a old >&2; pstorage volume rename b a >&2; echo y; }";
    let printed = on_terminal(swap, "rollback a@s")?;
    assert!(printed.contains("now another volume"), "{printed}");
    Ok(())
}

#[test]
fn the_audit_log_keeps_the_deletions_that_the_event_log_drops() -> Result<()> {
    const VOLUMES: usize = 120;
    let mut c = cluster("volume-audit", 1, 1, "1:1")?;
    for n in 0..VOLUMES {
        c.ok(&format!("volume create v{n} --size 1M"))?;
        c.ok(&format!("volume delete v{n}"))?;
    }
    c.ok("config set volume.keep_deleted=1h")?;
    c.kill("mds1")?;
    c.start("mds1")?;
    c.wait_healthy(1, 1)?;
    let audit = c.ok("event list --audit")?;
    assert_eq!(audit.matches(" was deleted from ").count(), VOLUMES, "{audit}");
    assert!(!audit.contains("was created"), "{audit}");
    assert!(
        c.json("event list --audit -n 1")?["text"].as_str().is_some_and(|text| text.contains("volume.keep_deleted"))
    );
    let records = c.ok("event list --audit --volume v7 --json")?;
    assert_eq!(records.lines().count(), 2, "{records}");
    assert!(records.contains("v7 was deleted") && records.contains("Delete volume `v7`: user "), "{records}");
    Ok(())
}

#[test]
fn images_survive_import_and_export_with_their_holes() -> Result<()> {
    let c = cluster("volume-images", 1, 1, "1:1")?;
    let image = File::create(c.path("disk.img"))?;
    image.write_all_at(&pattern(1, 2 * MIB), 63 << 20)?;
    image.write_all_at(&[0; MIB], 80 << 20)?;
    image.write_all_at(&pattern(2, 4096), 90 << 20)?;
    image.set_len(100 << 20)?;
    let data = 2 * MIB as u64 + 4096;
    c.sh("pstorage volume import raw disk.img; pstorage volume export raw raw.img; cmp disk.img raw.img
        pstorage volume export raw out.qcow2; qemu-img compare -F qcow2 disk.img out.qcow2
        pstorage volume import converted out.qcow2; pstorage volume export converted - | cmp - disk.img
        cat disk.img | pstorage volume import piped -; pstorage volume export piped - | cmp - disk.img
        qemu-img create -f qcow2 -F raw -b disk.img overlay.qcow2
        head -c 1500000 out.qcow2 > cut.qcow2; pstorage volume export raw /dev/stdout | cmp - disk.img
        qemu-img convert -O vpc -o subformat=fixed,force_size disk.img fixed.vhd
        pstorage volume import vhd fixed.vhd; pstorage volume export vhd - | cmp - disk.img")?;
    assert_eq!([used(&c, "raw")?, used(&c, "converted")?, used(&c, "piped")?], [Some(data); 3]);
    assert!(c.path("raw.img").metadata()?.blocks() * 512 < 2 * data);

    c.refused("volume import x overlay.qcow2", "refers to other files")?;
    c.refused("volume import raw cut.qcow2", "truncated")?;
    c.refused("volume import raw missing.img", "missing.img")?;
    c.refused("volume export raw missing/out.img", "No such file")?;
    assert_eq!(used(&c, "raw")?, Some(data));
    c.ok("volume import x overlay.qcow2 --format qcow2")?;

    // A smaller image replaces all content, and leaves the size.
    std::fs::write(c.path("small.img"), pattern(3, 5000))?;
    c.sh(
        "pstorage volume import x small.img; truncate -s 100M small.img; pstorage volume export x - | cmp - small.img",
    )?;
    Ok(())
}

#[test]
fn a_mapped_volume_carries_a_file_system_and_grows() -> Result<()> {
    let c = cluster("volume-map", 1, 1, "1:1")?;
    c.ok("volume create data --size 64M")?;
    let output = c.sh(r#"trap 'umount mnt || true; pstorage unmap data --force || true' EXIT
        dev=$(pstorage map data); test "$(pstorage map data)" = "$dev"
        mkfs.ext4 -q "$dev"; mkdir mnt; mount "$dev" mnt; seq 100000 > mnt/file
        pstorage unmap data && exit 1
        pstorage volume resize data --size 128M
        until test "$(blockdev --getsize64 "$dev")" = 134217728; do sleep 0.1; done
        pstorage showmapped; umount mnt; pstorage unmap "$dev"; pstorage showmapped
        pstorage volume export data data.img; e2fsck -fn data.img
        debugfs -R 'cat file' data.img | tail -1"#)?;
    for text in ["running", "No volumes are mapped", "100000"] {
        assert!(output.contains(text), "{text}: {output}");
    }
    c.ok("volume delete data").map(drop)
}
