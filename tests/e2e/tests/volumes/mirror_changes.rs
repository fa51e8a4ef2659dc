//! A mirror follows the additions, removals, new names and replacements of its volumes, and keeps protecting the others.

use crate::MIB;
use crate::backups::{io, snapshots};
use crate::mirrors::{content, pair, sync, wait_for, wait_until_used};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

const KEY: &str = "umask 077; mkdir -p etc/encryption-keys; printf %064d 7 >etc/encryption-keys/default";

/// Returns east and west, with the mirror `m` of `va` and `vb`.
fn mirrored(test: &str) -> Result<(ManualCluster, ManualCluster)> {
    let (east, west, _) = pair(test)?;
    east.sh("for name in va vb; do head -c 4M /dev/urandom | pstorage volume import $name -; done
        pstorage mirror add va vb --name m --every 365d; pstorage mirror sync m")?;
    Ok((east, west))
}

/// Returns the name of the former copy of a volume.
fn former(c: &ManualCluster, volume: &str) -> Result<String> {
    Ok(c.sh(&format!("pstorage volume list | grep -o '^{volume}[.][0-9a-f]*'"))?.trim().into())
}

fn volumes(c: &ManualCluster) -> Result<Value> {
    Ok(c.json("mirror status m")?["mirrors"][0]["volumes"].take())
}

#[test]
fn the_others_get_new_points_while_an_added_volume_is_sent() -> Result<()> {
    let (east, west) = mirrored("mirror-join")?;
    east.sh("head -c 64M /dev/urandom | pstorage volume import vc -; pstorage volume create other --size 1M")?;
    west.ok("volume create vd --size 1M")?;
    east.ok("volume create vd --size 1M")?;
    east.refused("mirror set m --add other", "outside the scope")?;
    east.refused("mirror set m --add vd", "does not belong to the mirror")?;
    east.refused("mirror set m --remove vd", "does not belong to it")?;
    east.refused("mirror set m --remove va --remove vb", "1 to 64")?;
    // At this rate, the new volume takes longer than any wait.
    east.sh("pstorage mirror set m --every 1s --rate 256K; pstorage mirror set m --add vc")?;
    wait_until_used(&west, "vc", MIB)?;
    io(&east, "va", &["write -P 1 0 4k"])?;
    let expected = content(&east, "va")?;
    wait_until("a new point", TIMEOUT, || content(&west, "va").is_ok_and(|copy| copy == expected))?;
    let shown = wait_for(&west, "the joining volume", |shown| shown["joining"] == json!(["vc"]))?;
    assert_eq!(shown["volumes"], json!(["va", "vb"]));
    west.ok("mirror test m")?;

    east.sh("pstorage mirror pause m; pstorage mirror set m --every 365d --rate 0")?;
    let sent = sync(&east)?;
    ensure!(sent < 63 * MIB + MIB / 2, "the stream has not resumed: {sent}");
    assert_eq!([volumes(&east)?, volumes(&west)?], [json!(["va", "vb", "vc"]), json!(["va", "vb", "vc"])]);
    west.ok("mirror promote m --force")?;
    assert_eq!(content(&west, "va vb vc")?, content(&east, "va vb vc")?);
    Ok(())
}

#[test]
fn a_promotion_leaves_out_a_volume_that_has_not_arrived() -> Result<()> {
    let (east, west) = mirrored("mirror-join-promote")?;
    east.sh("head -c 64M /dev/urandom | pstorage volume import vc -; pstorage mirror set m --rate 256K --add vc")?;
    wait_until_used(&west, "vc", MIB)?;
    let output = west.sh("pstorage mirror promote m --force 2>&1")?;
    ensure!(output.contains("volume `vc` was being added"), "{output}");
    assert_eq!((volumes(&west)?, content(&west, "va vb")?), (json!(["va", "vb"]), content(&east, "va vb")?));
    ensure!(!west.ok("volume list")?.contains("vc"));
    east.ok("mirror failback m")?;
    west.sh("pstorage mirror set m --rate 0; pstorage mirror switch m")?;
    io(&east, "vc", &["write -P 1 0 4k"])?;
    ensure!(snapshots(&east, "vc")?.is_empty() && volumes(&east)? == json!(["va", "vb"]));
    Ok(())
}

#[test]
fn the_copies_follow_new_names_without_being_sent_again() -> Result<()> {
    let (east, west) = mirrored("mirror-rename")?;
    east.sh("pstorage volume rename va spare; pstorage volume rename vb va; pstorage volume rename spare vb")?;
    ensure!(sync(&east)? < 16 << 10);
    assert_eq!(content(&west, "va vb")?, content(&east, "va vb")?);

    west.ok("volume create vtaken --size 1M")?;
    for (old, new, cause) in [("va", "outside", "outside the scope"), ("outside", "vtaken", "is named `va` here")] {
        east.ok(&format!("volume rename {old} {new}"))?;
        ensure!(sync(&east)? < 16 << 10);
        let shown = wait_for(&west, "the warning", |shown| shown["state"] == "failing")?;
        ensure!(shown["problem"]["message"].to_string().contains(cause), "{shown}");
    }
    west.ok("volume delete vtaken")?;
    east.ok("mirror switch m")?;
    assert_eq!(
        (volumes(&west)?, content(&west, "vb vtaken")?),
        (json!(["vb", "vtaken"]), content(&east, "vb vtaken")?)
    );
    ensure!(sync(&west)? < 16 << 10);
    wait_for(&east, "the reversed mirror", |shown| shown["state"] == "ok").map(drop)
}

#[test]
fn a_deleted_or_removed_volume_leaves_its_copy_behind() -> Result<()> {
    let (east, west) = mirrored("mirror-leave")?;
    east.sh("pstorage config set volume.keep_deleted=1d; pstorage volume create vc --size 1M
        pstorage mirror set m --add vc; pstorage mirror sync m")?;
    let last = content(&east, "va vb")?;
    east.sh("pstorage volume delete va 2>&1 | grep 'leaves mirror `m`'; pstorage mirror set m --remove vb")?;
    io(&east, "vc", &["write -P 1 0 4k"])?;
    ensure!(sync(&east)? < 16 << 10);
    let (va, vb) = (former(&west, "va")?, former(&west, "vb")?);
    assert_eq!((volumes(&west)?, content(&west, &format!("{va} {vb}"))?), (json!(["vc"]), last));
    assert_eq!(content(&west, "vc")?, content(&east, "vc")?);
    east.sh("pstorage volume undelete va 2>&1 | grep 'no longer belongs to a mirror'")?;
    for (c, va, vb) in [(&east, "va", "vb"), (&west, &va, &vb)] {
        io(c, vb, &["write -P 2 0 4k"])?;
        ensure!(snapshots(c, va)?.is_empty() && snapshots(c, vb)?.is_empty());
    }
    // The former copy keeps neither the name nor the serial number.
    east.sh("pstorage mirror set m --add va; pstorage mirror sync m; pstorage mirror sync m")?;
    assert_eq!(content(&west, "va")?, content(&east, "va")?);
    wait_for(&west, "a usable copy", |shown| shown["state"] == "ok")?;
    east.ok("mirror set m --remove va")?;
    east.sh("pstorage volume delete vc 2>&1 | grep 'mirror `m` stops'")?;
    east.refused("mirror sync m", "has been deleted")?;
    east.ok("volume undelete vc")?;
    ensure!(sync(&east)? < 16 << 10);
    Ok(())
}

#[test]
fn a_replaced_volume_is_sent_alone_and_its_old_copy_serves_until_then() -> Result<()> {
    let (mut east, west) = mirrored("mirror-replace")?;
    [&east, &west].iter().try_for_each(|c| c.sh(KEY).map(drop))?;
    east.sh("head -c 4M /dev/urandom | pstorage volume import va - --yes")?;
    ensure!((3 * MIB..5 * MIB).contains(&sync(&east)?));
    let plain = content(&east, "va vb")?;
    assert_eq!(content(&west, "va vb")?, plain);

    east.sh("pstorage mirror set m --rate 64K; pstorage mirror pause m
        head -c 4M /dev/urandom | pstorage volume import va - --encrypt --yes")?;
    east.spawn_command("sync", east.command("mirror sync m"))?;
    wait_until("the new copy", TIMEOUT, || west.ok("volume list").is_ok_and(|all| all.contains("va.")))?;
    west.ok("mirror test m")?;
    assert_eq!(content(&west, "va-test vb-test")?, plain);
    east.kill("sync")?;
    east.ok("mirror set m --rate 0")?;
    ensure!(sync(&east)? < 5 * MIB);
    assert_eq!(content(&west, "va vb")?, content(&east, "va vb")?);
    assert_eq!(content(&west, &format!("{} vb", former(&west, "va")?))?, plain);
    wait_for(&west, "a usable copy", |shown| shown["state"] == "ok")?;

    // A restore brings another volume, which takes the place of the deleted one.
    east.sh("pstorage volume delete vb; pstorage volume create vb --size 1M; pstorage mirror set m --add vb")?;
    ensure!(sync(&east)? < 16 << 10);
    assert_eq!(content(&west, "va vb")?, content(&east, "va vb")?);
    Ok(())
}

#[test]
fn a_failback_preserves_a_replacement_that_was_never_sent() -> Result<()> {
    let (east, west) = mirrored("mirror-replace-failback")?;
    east.sh(&format!(
        "{KEY}; pstorage mirror pause m; head -c 4M /dev/urandom | pstorage volume import va - --encrypt --yes"
    ))?;
    let unsent = content(&east, "va")?;
    west.ok("mirror promote m --force")?;
    let kept = east.json("mirror failback m")?["mirrors"][0]["preserved"].as_str().unwrap_or_default().to_owned();
    ensure!(io(&east, "va", &["write -P 9 0 4k"]).is_err());
    west.ok("mirror sync m")?;
    assert_eq!(content(&east, "va vb")?, content(&west, "va vb")?);
    assert_eq!(content(&east, &format!("{}@{kept}", former(&east, "va")?))?, unsent);
    wait_for(&east, "a usable copy", |shown| shown["state"] == "ok").map(drop)
}
