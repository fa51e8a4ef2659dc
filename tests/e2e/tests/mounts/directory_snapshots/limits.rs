//! Rollbacks under quotas and on a full cluster.

use anyhow::{Result, ensure};
use testkit::manual_cluster::ManualCluster;

/// Prints the names, link counts and content of the files below a directory.
const DESCRIBE: &str = r#"describe() { (cd "$1"; find . -type f -printf '%p %n ' -exec cksum {} \; | sort); }"#;

/// Each `secret` is hidden from user 1000 by one version of its directory. `top` gives that user all new files.
const CREATE_SECRETS: &str =
    "mkdir mount/private; cd mount/private; mkdir -m 700 mode; mkdir -m 750 owner group list; mkdir later
    for d in mode owner group list; do echo text >$d/secret; done; seq 50000 >mode/large
    echo text >secret; chmod 640 secret; setfacl -m d:u:1000:rx,d:o::- .";
const OPEN_DIRECTORIES: &str =
    "cd mount/private; rm secret */secret mode/large; chmod 700 later; echo text >later/secret
    chmod 755 mode; chown 1000 owner; chgrp 1000 group; setfacl -m u:1000:rx list";
const CHECK_SECRETS: &str = "cd mount/private; getfacl -nd . | grep -q ^user:1000; test -e secret
    for file in secret */secret; do setpriv --reuid 1000 --regid 1000 --clear-groups test ! -r $file || echo $file; done";
const LIST_ACCESS: &str = "find . | sort | xargs getfacl";

fn describe(c: &ManualCluster, path: &str) -> Result<String> {
    c.sh(&format!("{DESCRIBE}; rm -rf copy; pstorage fs get -qr {path} copy >/dev/null; describe copy"))
}

fn a_quota_refuses_a_rollback_before_it_begins(c: &ManualCluster, name: &str, option: &str) -> Result<()> {
    c.sh(&format!(
        "mkdir -p mount/{name}/sub; cd mount/{name}/sub; for n in 1 2 3; do seq $n 200000 >$n; done; chown 7 *; ln 1 link"
    ))?;
    c.ok(&format!("fs snapshot /{name}@one"))?;
    c.sh(&format!("cd mount/{name}/sub; rm 2; echo more >>1; mv 3 renamed"))?;
    let changed = describe(c, &format!("/{name}"))?;
    c.ok(&format!("attr set -p {option}/{name}/sub quota-bytes=3M"))?;
    c.refused(&format!("fs rollback /{name}@one"), "is unchanged: the snapshot exceeds")?;
    ensure!(describe(c, &format!("/{name}"))? == changed);
    // This has room for the snapshot, but not for both versions.
    c.ok(&format!("attr set -p {option}/{name}/sub quota-bytes=4M"))?;
    c.ok(&format!("fs rollback /{name}@one"))?;
    ensure!(describe(c, &format!("/{name}"))? == describe(c, &format!("/{name}/.snapshots/one"))?);

    // Nothing has to be replaced here.
    c.ok(&format!("fs snapshot /{name}@two"))?;
    c.sh(&format!("rm mount/{name}/sub/[23]"))?;
    c.ok(&format!("attr set -p {option}/{name}/sub quota-bytes=3M"))?;
    c.refused(&format!("fs rollback /{name}@two"), "is unchanged: the snapshot exceeds")
}

/// The mount keeps its write lease after the close, so a listing has an outdated size.
fn a_download_has_what_a_mount_has_just_written(c: &ManualCluster) -> Result<()> {
    c.sh("mkdir mount/fresh; seq 100000 >mount/fresh/file; pstorage fs get -qr /fresh fresh; seq 100000 | cmp - fresh/file")
        .map(drop)
}

fn a_long_listing_has_the_sizes_that_a_mount_has_just_written(c: &ManualCluster) -> Result<()> {
    for (name, command) in [("long", "-l /long | awk '{print $5}'"), ("json", "--json /json | jq '.[].size'")] {
        let write = format!("mkdir mount/{name}; exec 3>mount/{name}/file; head -c 100000 /dev/zero >&3");
        let size = c.sh(&format!("{write}; pstorage fs ls {command}"))?;
        ensure!(size == "100000\n", "{command}: {size}");
    }
    Ok(())
}

#[test]
fn a_rollback_that_lacks_space_leaves_no_file_missing_or_exposed() -> Result<()> {
    if !(testkit::prerequisite::has_root() && testkit::prerequisite::can_mount()) {
        return Ok(());
    }
    let dir = std::env::temp_dir().join(format!("pstorage-test-rollback-space-{}", std::process::id()));
    let mut c = ManualCluster::new(&dir, crate::fixture::program())?;
    c.limit_disk("cs1", 160)?;
    c.create(1, 1, "1:1")?;
    c.mount("mount")?;
    a_download_has_what_a_mount_has_just_written(&c)?;
    a_long_listing_has_the_sizes_that_a_mount_has_just_written(&c)?;
    a_quota_refuses_a_rollback_before_it_begins(&c, "total", "")?;
    a_quota_refuses_a_rollback_before_it_begins(&c, "user", "--user 7 ")?;

    c.ok("config set cs.trash.hours=0")?;
    c.sh("mkdir mount/top; cd mount/top; seq 50000 >changed; seq 60000 >moved")?;
    c.ok("fs snapshot /top@one")?;
    c.sh("cd mount/top; echo more >>changed; mv moved renamed")?;
    let changed = describe(&c, "/top")?;
    c.sh(CREATE_SECRETS)?;
    c.ok("fs snapshot /private@one")?;
    c.sh(OPEN_DIRECTORIES)?;
    c.sh("! dd if=/dev/urandom of=mount/filler bs=1M count=200 conv=fsync")?;
    c.wait_status("the advice", |status| status["warnings"].to_string().contains("snapshots of /total, /user, /top"))?;
    // The advice appears at 80 %, and the leader's figures lag behind the writes.
    c.wait_status("no free space", |status| status["report"]["cs"][0]["free"] == 0)?;
    c.refused("fs rollback /top@one", "is unchanged: the cluster has")?;
    ensure!(describe(&c, "/top")? == changed);
    let access = c.sh(&format!("cd mount/private; {LIST_ACCESS}"))?;
    c.refused("fs rollback /private@one", "is unchanged: the cluster has")?;
    ensure!(c.sh(&format!("cd mount/private; {LIST_ACCESS}"))? == access);

    c.ok("fs rm /filler")?;
    testkit::process::wait_until("the rollback", testkit::manual_cluster::TIMEOUT, || {
        c.ok("fs rollback /top@one").is_ok()
    })?;
    ensure!(describe(&c, "/top")? == describe(&c, "/top/.snapshots/one")?);
    // This stops the rollback after it has restored the files, and before the directories have their attributes.
    c.sh("chattr +i mount/private/later/secret")?;
    c.refused("fs rollback /private@one", "is incomplete")?;
    let readable = c.sh(CHECK_SECRETS)?;
    ensure!(readable.is_empty(), "the failed rollback has opened {readable}");
    c.sh("chattr -i mount/private/later/secret")?;
    c.ok("fs rollback /private@one")?;
    let restored = c.sh(&format!("cd mount/private; {LIST_ACCESS}"))?;
    ensure!(restored == c.sh(&format!("cd mount/private/.snapshots/one; {LIST_ACCESS}"))?, "{restored}");
    Ok(())
}

#[test]
fn a_rollback_makes_room_for_large_attributes() -> Result<()> {
    let Some(mut c) = super::cluster("rollback-attributes", 1, "1:1")? else { return Ok(()) };
    c.mount("mount")?;
    c.sh("pstorage config set mds.quota.metadata=1; mkdir mount/q; cd mount/q
        for n in 1 2 3 4; do echo old >$n; setfattr -n user.x -v $(printf %020000d 0) $n; done
        pstorage fs snapshot /q@a; echo new | tee 1 2 3 4; sync .; pstorage attr set -p /q quota-files=30")?;
    ensure!(c.json("attr get -p /q")?["used-files"] == 80);
    c.refused("fs rollback /q@a", "is unchanged: the snapshot exceeds")?;
    // This has room for the snapshot, but not for both versions.
    c.ok("attr set -p /q quota-files=100")?;
    c.ok("fs rollback /q@a")?;
    ensure!(describe(&c, "/q")? == describe(&c, "/q/.snapshots/a")?);
    Ok(())
}
