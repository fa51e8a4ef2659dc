//! Backups of directories, through the commands and with stock restic.

use crate::backups::RESTIC;
use crate::cluster;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::time::Instant;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::prerequisite::can_mount;
use testkit::process::wait_until;

/// Has every kind of entry and attribute, except sockets, which restic does not restore.
pub const POPULATE: &str = r#"mkdir -p mnt/srv/data; cd mnt/srv/data
    mkdir -p sub/deep empty inherits .snapshots; echo own >.snapshots/1; echo text >small; : >nothing; head -c 2500K /dev/urandom >sub/large
    head -c 5000 /dev/urandom >"$(printf 'odd \377\n"\\')"; head -c 100 /dev/zero >zeros
    truncate -s 40M sparse; echo middle | dd of=sparse bs=1M seek=20 conv=notrunc status=none
    ln sub/large sub/deep/second; ln -s ../small sub/link; mkfifo fifo; mknod char c 1 3; mknod block b 259 70000
    for n in $(seq 150); do echo $n >sub/deep/$n; done
    chown 12:34 small sub; chown -h 56:78 sub/link; chmod 6755 small; chmod 1777 empty; chmod 2750 .
    setfattr -n user.note -v 0x00ff small; setfattr -n user.empty sub; setfattr -n trusted.top -v yes .
    echo before >inherits/plain; setfacl -m u:99:rw sub/large; setfacl -d -m g:98:rx inherits
    touch -d '1969-07-20 20:17:40.5' nothing; touch -h -d 2001-01-01 sub/link; sync ."#;

/// Returns all that a restore must preserve.
pub fn describe(c: &ManualCluster, directory: &str) -> Result<String> {
    c.sh(&format!(
        r"export LC_ALL=C; cd '{directory}'; {{
        find . -printf '%p %y %m %U %G %T@ %l\n' | sort; find . ! -type d -printf '%p %s %n\n' | sort
        find . -type b,c -exec stat -c '%n %t %T' {{}} + | sort; find . -type f -exec cksum {{}} + | sort
        find . -print0 | sort -z | xargs -0 getfattr -h -d -m - -e hex; }} | cat -v"
    ))
}

pub fn start(test: &str) -> Result<ManualCluster> {
    let mut c = cluster(test, 1, 1, "1:1")?;
    c.sh("mkdir nas && echo hunter2 | pstorage backup target add nas nas -P")?;
    c.mount("mnt")?;
    Ok(c)
}

fn has_backup_snapshot(c: &ManualCluster, path: &str) -> Result<bool> {
    Ok(c.ok(&format!("fs snapshots {path}"))?.contains("pstorage-backup."))
}

#[test]
fn restic_and_pstorage_restore_everything_in_a_directory() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let c = start("directory-backup")?;
    c.sh(POPULATE)?;
    let old = describe(&c, "mnt/srv/data")?;
    let first = c.json("backup create /srv/data/")?;
    ensure!(first["read"].as_u64() < Some(7 << 20) && !has_backup_snapshot(&c, "/srv/data")?, "{first}");
    assert_eq!(first["backup"]["directories"][0]["files"], 168);
    c.sh(&format!("{RESTIC} -r nas restore latest --target out"))?;
    assert_eq!(describe(&c, "out/srv/data")?, old);

    // The restored files must not inherit anything from their new parent.
    c.sh("mkdir mnt/to; chown :7 mnt/to; chmod g+s mnt/to; setfacl -d -m u:5:rwx mnt/to")?;
    c.ok("backup restore /srv/data --as /to/copy")?;
    assert_eq!(describe(&c, "mnt/to/copy")?, old);
    c.sh("test $(ls -A mnt/to) = copy; test mnt/to/copy/sub/large -ef mnt/to/copy/sub/deep/second")?;
    assert_eq!(c.json("scrub /to/copy")?["missing"], json!([]), "a file has a chunk that was never written");
    let copy = c.json("backup create /to/copy")?;
    assert_eq!(copy["read"], first["read"], "the holes have been filled");

    // A file with a time in the future keeps that time when it is written through a mapping.
    c.sh("cd mnt/srv/data; echo 1 >future; touch -d 2100-01-01 future; echo TEXT 1<>small; rm sub/deep/7")?;
    assert_eq!(c.json("backup create /srv/data")?["read"], 7);
    let store =
        "import mmap; f = open('mnt/srv/data/future', 'r+b'); m = mmap.mmap(f.fileno(), 0); m[0] = 50; m.flush()";
    c.sh(&format!("python3 -c \"{store}\""))?;
    assert_eq!(c.json("backup create /srv/data")?["read"], 2);
    let (new, id) = (describe(&c, "mnt/srv/data")?, first["backup"]["id"].as_str().context("no id")?);
    c.refused("backup restore /srv/data/sub/deep/7", "--backup")?;
    c.ok(&format!("backup restore /srv/data/sub/deep/7 --backup {id} --as /seven"))?;
    assert_eq!(c.sh("cat mnt/seven")?, "7\n");

    assert_eq!(c.json("backup prune --keep 1 --yes")?["deleted"].as_array().map(Vec::len), Some(2));
    c.sh(&format!("rm -r mnt/srv/data; pstorage backup restore /srv/data; {RESTIC} -r nas check --read-data"))?;
    assert_eq!(describe(&c, "mnt/srv/data")?, new);
    ensure!(c.ok("backup list /srv")?.contains("/srv/data") && !c.ok("backup list /srv")?.contains("/to/copy"));
    ensure!(c.ok("event list")?.contains("directory /srv/data was backed up"));

    for (command, text) in [
        ("create /", "root directory"),
        ("create /missing", "does not exist"),
        ("create /seven", "not a directory"),
        ("create /srv /srv/data", "lies in another"),
        ("create /srv vm1", "either volumes or directories"),
        ("restore /srv/data", "already exists"),
        ("restore /srv/data --as /no/parent", "does not exist"),
        ("restore /srv/data --as /.backup-targets/x", "its own records"),
        ("restore /srv/data --as /.volumes", "its own records"),
        ("restore /srv/data --as relative", "must start with"),
        ("restore /srv/data --to-file x", "use restic"),
        ("restore /nothing --as /x", "has no path"),
    ] {
        c.refused(&format!("backup {command}"), text)?;
    }
    c.sh("s=mnt/.pstorage-restore-$(printf x | sha256sum | head -c 16); mkdir -m 700 $s; echo keep >$s/x")?;
    c.refused("backup restore /srv/data --as /x", "does not belong to a restore")?;
    c.sh("grep keep mnt/.pstorage-restore-*/x; find nas/data -type f -size +1024k -delete")?;
    c.refused("backup restore /srv/data --as /to/damaged", "is damaged")?;
    c.refused("backup verify", "is damaged")?;
    // It alone has files that no longer exist.
    c.ok(&format!("backup delete --yes {}", copy["backup"]["id"].as_str().context("no id")?))?;
    c.sh(
        "test $(ls -A mnt/to) = copy; pstorage backup create /srv/data; pstorage backup prune; pstorage backup verify",
    )?;
    Ok(())
}

#[test]
fn a_backup_sees_one_instant_and_killed_commands_leave_nothing_behind() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let mut c = start("directory-backup-kills")?;
    c.sh("mkdir mnt/a mnt/b; head -c 3M /dev/urandom >data; cp data mnt/a/1; echo old >mnt/b/2")?;
    let await_snapshot = |c: &ManualCluster, is_wanted| {
        wait_until("the backup's snapshot", TIMEOUT, || has_backup_snapshot(c, "/b").is_ok_and(|is| is == is_wanted))
    };
    c.spawn_command("slow", c.command("backup create /a /b --rate 4K"))?;
    await_snapshot(&c, true)?;
    c.process("slow")?.signal(Signal::SIGINT)?;
    ensure!(!c.process("slow")?.wait(TIMEOUT)?.success() && !has_backup_snapshot(&c, "/b")?);
    c.spawn_command("slow", c.command("backup create /a /b --rate 4K"))?;
    await_snapshot(&c, true)?;
    c.kill("slow")?;
    await_snapshot(&c, false)?;

    // restic 0.14 cannot restore these.
    drop(std::os::unix::net::UnixListener::bind(c.path("mnt/a/socket"))?);
    let old = c.sh(r#"ln -s "$(printf '\377')" mnt/a/link"#).and_then(|_| describe(&c, "mnt/a"))?;
    c.spawn_command("backup", c.command("backup create /a /b --rate 2M"))?;
    wait_until("the snapshot", TIMEOUT, || {
        has_backup_snapshot(&c, "/b").unwrap_or(false) || c.ok("backup list").is_ok_and(|all| all.contains("/a /b"))
    })?;
    c.sh("echo new >mnt/b/2; rm mnt/a/1")?;
    ensure!(c.process("backup")?.wait(TIMEOUT)?.success());
    assert_eq!(c.sh(&format!("{RESTIC} -r nas dump latest /b/2"))?, "old\n");

    c.sh("rm -r mnt/a")?;
    c.spawn_command("restore", c.command("backup restore /a --rate 4K"))?;
    wait_until("the restore", TIMEOUT, || c.sh("ls mnt/.pstorage-restore-*/a/1").is_ok())?;
    c.refused("backup restore /a", "another restore")?;
    c.kill("restore")?;
    wait_until("the next restore", TIMEOUT, || c.ok("backup restore /a").is_ok())?;
    assert_eq!(describe(&c, "mnt/a")?, old);
    c.sh("! ls -A mnt | grep restore").map(drop)
}

#[test]
fn a_schedule_backs_up_directories_below_one_with_snapshots() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let mut c = start("directory-schedule")?;
    c.sh(
        "cd mnt; mkdir -p staff/ann staff/tmp staff/.hidden; echo 1 >staff/ann/file; touch -d yesterday staff/ann/file",
    )?;
    c.sh("pstorage fs snapshot /staff@mine; pstorage volume create vm --size 1M")?;
    c.refused("backup schedule set s /staff --exclude /other/tmp --every 1d", "excludes nothing")?;
    let set = c.json("backup schedule set s /staff/* /gone/ vm --exclude /staff/tmp --every 365d --keep 2")?;
    assert_eq!((&set["volumes"], &set["directories"]), (&json!(["vm"]), &json!(["/staff/ann"])));
    c.spawn_command("scheduler", c.command("backup scheduler"))?;
    c.sh("pstorage backup schedule run s; mkdir mnt/staff/bob; pstorage backup schedule run s")?;
    let totals: Value = c.json("backup schedule run s")?["last_run"]["totals"].take();
    ensure!(totals["read"] == 0 && totals["created"] == 3, "{totals}");
    let listed = c.sh("pstorage backup list --json | jq -r '.backups[].directories[].path' | sort | xargs")?;
    assert_eq!(listed, "/staff/ann /staff/ann /staff/bob /staff/bob\n");
    assert_eq!(c.sh("ls mnt/staff/.snapshots")?, "mine\n");
    ensure!(c.ok("backup schedule list")?.contains("no volume or directory for `/gone`"));
    c.sh(r#"mkdir "mnt/staff/$(printf '\377')""#)?;
    c.refused("backup schedule run s", "is not UTF-8")?;
    // restic does not wait for the lock of a scheduler that is pruning.
    c.stop("scheduler")?;
    assert_eq!(c.sh(&format!("{RESTIC} -r nas dump --path /staff/ann latest /staff/ann/file"))?, "1\n");
    Ok(())
}

#[test]
#[ignore = "prints timings; run by `cargo xtask soak directory-backups`"]
fn many_small_files() -> Result<()> {
    let c = start("directory-backup-scale")?;
    for n in 0..20_000 {
        let directory = c.path(&format!("tree/{}/{}", n / 1000, n / 20));
        std::fs::create_dir_all(&directory)?;
        let data = format!("{n:08}").repeat([64, 2048][n % 2]);
        std::fs::write(directory.join(n.to_string()), data)?;
    }
    let run = |args: &str| {
        let (started, output) = (Instant::now(), c.command(args).output()?);
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        ensure!(output.status.success(), "{args}: {stderr}");
        println!("{args}: {:.1?}: {stdout}", started.elapsed());
        Ok(())
    };
    [
        "fs put -r tree /tree",
        "backup create /tree --json",
        "backup create /tree --json",
        "backup restore /tree --as /copy",
    ]
    .into_iter()
    .chain(["backup verify", "fs get -r /copy copy"])
    .try_for_each(run)?;
    c.sh("diff -r tree copy").map(drop)
}
