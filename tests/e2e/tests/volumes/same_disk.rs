//! A restored or mirrored volume is the same disk for its guest, and its cluster says what it lacks.

use crate::backups::{self, io};
use crate::mirrors::{content, pair, wait_for};
use anyhow::{Result, ensure};
use serde_json::Value;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use volume_admin::properties::{Operation, Property};

/// Returns the serial number that an iSCSI initiator reads from a volume.
fn serial_number(c: &mut ManualCluster, volume: &str) -> Result<String> {
    let portal = c.address(5);
    c.sh(&format!("pstorage iscsi create -n t; pstorage iscsi lun-add -t t -l 0 --volume {volume}"))?;
    c.spawn_command("iscsi", c.command(&format!("iscsi serve -t t --portal {portal}")))?;
    let inquiry = format!("iscsi-inq -e 1 -c 128 iscsi://{portal}/iqn.2014-06.com.pstorage:t/0");
    wait_until("the LUN", TIMEOUT, || c.sh(&inquiry).is_ok())?;
    let serial = c.sh(&inquiry)?;
    let shown = c.sh(&format!("pstorage volume info {volume} --json | jq -je .iscsi_serial"))?;
    ensure!(serial.contains(&shown), "`volume info` shows {shown}, but the initiator reads {serial}");
    c.stop("iscsi")?;
    c.sh("pstorage iscsi lun-delete -t t -l 0; pstorage iscsi delete -t t")?;
    ensure!(serial.contains("Serial Number"), "{serial}");
    Ok(serial)
}

#[test]
fn only_a_restore_that_replaces_the_original_gets_its_serial_number() -> Result<()> {
    let mut c = backups::start("same-disk-restore", 1, "1:1")?;
    c.sh(
        "pstorage config set volume.keep_deleted=3600; pstorage volume create db --size 4M; pstorage backup create db",
    )?;
    let original = serial_number(&mut c, "db")?;
    c.sh("pstorage volume rename db living; pstorage backup restore db 2>&1 | grep 'gets a new serial number'")?;
    ensure!(serial_number(&mut c, "db")? != original);

    c.sh("pstorage volume delete --purge db; pstorage volume delete living; pstorage backup restore db --as copy")?;
    c.ok("backup restore db")?;
    ensure!(serial_number(&mut c, "db")? == original);
    c.sh("pstorage volume undelete living 2>&1 | grep 'gets a new serial number'")?;
    ensure!(serial_number(&mut c, "living")? != original);
    Ok(())
}

#[test]
fn a_copy_has_the_serial_number_and_the_durability_of_its_source() -> Result<()> {
    let (mut east, mut west, _) = pair("same-disk-mirror")?;
    east.ok("volume create v --size 4M")?;
    let original = serial_number(&mut east, "v")?;
    east.sh("pstorage mirror add v --name m --every 365d; pstorage mirror sync m
        pstorage volume set v --durability sync; pstorage mirror switch m")?;
    ensure!(serial_number(&mut west, "v")? == original);
    ensure!(west.json("attr get -p /.volumes/v")?["durability"] == "sync");
    Ok(())
}

#[test]
fn the_status_a_drill_and_a_promotion_name_a_missing_key() -> Result<()> {
    let (east, west, _) = pair("same-disk-key")?;
    for c in [&east, &west] {
        c.sh("umask 077; mkdir -p etc/encryption-keys; head -c 32 /dev/urandom | base64 >etc/encryption-keys/default")?;
    }
    east.sh("pstorage volume create v --size 4M --encrypt; pstorage mirror add v --name m --every 365d; pstorage mirror sync m")?;
    let shown = wait_for(&west, "the warning", |shown| shown["state"] == "failing")?;
    ensure!(shown["problem"]["message"].to_string().contains("encryption key `default`"), "{shown}");
    for command in ["test m", "promote m --force"] {
        let output = west.sh(&format!("pstorage mirror {command} 2>&1"))?;
        ensure!(output.contains("encryption key `default`"), "{output}");
    }
    Ok(())
}

#[test]
fn a_backup_of_copies_never_mixes_two_transfers() -> Result<()> {
    let (mut east, west, _) = pair("same-disk-backup")?;
    west.sh("mkdir nas; echo hunter2 | pstorage backup target add nas nas -P")?;
    east.sh("for name in va vb; do pstorage volume create $name --size 4M; done
        pstorage mirror add va vb --name m --every 365d; pstorage mirror sync m")?;
    west.ok("backup create va vb")?;
    let complete = content(&east, "va vb")?;
    io(&east, "va", &["write -P 1 0 4k"])?;
    // The second volume takes minutes.
    east.sh("pstorage mirror set m --rate 16K; head -c 4M /dev/urandom >noise")?;
    io(&east, "vb", &["write -s noise 0 4M"])?;
    east.spawn_command("sync", east.command("mirror sync m"))?;
    let has_two_points = || backups::snapshots(&west, "va").is_ok_and(|all| all.len() == 3);
    wait_until("the first volume", TIMEOUT, has_two_points)?;
    west.sh("pstorage backup create va vb; pstorage backup restore va --group --suffix during")?;
    assert_eq!(content(&west, "va-during vb-during")?, complete);
    east.kill("sync")?;
    east.sh("pstorage mirror set m --rate 0; pstorage mirror sync m")?;
    west.sh("pstorage backup create va vb; pstorage backup restore va vb --suffix after")?;
    assert_eq!(content(&west, "va-after vb-after")?, content(&east, "va vb")?);
    Ok(())
}

/// Returns what the commands show of a property, unless they show nothing of it.
fn observe(c: &mut ManualCluster, volume: &str, property: Property) -> Result<Option<Value>> {
    let attribute = |name: &str| anyhow::Ok(c.json(&format!("attr get -p /.volumes/{volume}"))?[name].take());
    let info = |name: &str| anyhow::Ok(c.json(&format!("volume info {volume}"))?[name].take());
    Ok(Some(match property {
        Property::SerialNumber => serial_number(c, volume)?.into(),
        Property::Encryption => info("encryption_key")?,
        Property::Durability => attribute("durability")?,
        Property::AccessMode => info("access")?,
        Property::Placement => attribute("failure-domain")?,
        Property::RateLimits => info("iops_limit")?,
        Property::Schedules => info("backup_schedule")?,
        Property::Records | Property::ContentState => return Ok(None),
    }))
}

#[test]
fn each_operation_carries_the_properties_that_the_table_names() -> Result<()> {
    let (mut east, mut west, _) = pair("same-disk-table")?;
    for c in [&east, &west] {
        c.sh("umask 077; mkdir -p etc/encryption-keys; printf %064d 7 >etc/encryption-keys/default")?;
    }
    east.sh("mkdir nas; echo hunter2 | pstorage backup target add nas nas -P; pstorage backup schedule set s --every 365d
        pstorage volume create v --size 4M --encrypt --durability sync --access exclusive --failure-domain rack --iops 5000 \
            --backup-schedule s")?;
    let original =
        Property::ALL.map(|property| observe(&mut east, "v", property)).into_iter().collect::<Result<Vec<_>>>()?;
    ensure!(original.iter().flatten().all(|value| !value.is_null()), "{original:?}");
    for operation in Operation::ALL {
        let (script, volume) = match operation {
            Operation::Clone => (
                "pstorage volume snapshot v@a; pstorage volume clone v@a clone; pstorage volume flatten clone",
                "clone",
            ),
            Operation::Import => {
                ("pstorage volume delete v@a; head -c 4M /dev/urandom | pstorage volume import v - --yes", "v")
            }
            Operation::Send => {
                ("pstorage volume snapshot v@b; pstorage volume send v@b | pstorage volume receive sent", "sent")
            }
            Operation::Restore => (
                "pstorage backup create v; pstorage volume delete v --with-snapshots --purge; pstorage backup restore v",
                "v",
            ),
            Operation::Mirror => (
                "pstorage volume set v --backup-schedule s; pstorage mirror add v --name m; pstorage mirror switch m",
                "v",
            ),
        };
        east.sh(script)?;
        let c = if operation == Operation::Mirror { &mut west } else { &mut east };
        for (property, expected) in Property::ALL.into_iter().zip(&original).filter(|(_, value)| value.is_some()) {
            let found = observe(c, volume, property)?;
            assert_eq!(found == *expected, property.is_carried_by(operation), "{operation:?}, {property:?}: {found:?}");
        }
    }
    Ok(())
}
