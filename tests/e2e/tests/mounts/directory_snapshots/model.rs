//! Changes a tree at random through two mounts, and a local twin in the same way. Each snapshot must stay equal to a copy of the
//! twin through crashes, rollbacks and restores of the metadata. In the end, all space and memory must return.

use anyhow::{Context, Result, ensure};
use nix::mount::{MntFlags, umount2};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::process::wait_until;
use testkit::rng::Rng;

const NAMES: [&str; 9] = ["a", "b", "c", "d", "d/a", "d/b", "d/e", "d/e/a", "e/a"];
/// This file is only overwritten in place, so a restore of the metadata leaves it with its latest content.
const ANCHOR: &str = "anchor";
/// The events of a run stay in the metadata.
const EVENT_BYTES: u64 = 200_000;

/// The mode, the number of links and the content or target of everything below a directory.
fn read_tree(top: &Path) -> Result<BTreeMap<PathBuf, (u32, u64, Vec<u8>)>> {
    let (mut tree, mut directories) = (BTreeMap::new(), vec![top.to_owned()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).with_context(|| directory.display().to_string())? {
            let path = entry?.path();
            let content = match fs::symlink_metadata(&path)?.file_type() {
                kind if kind.is_file() => fs::read(&path).with_context(|| path.display().to_string())?,
                kind if kind.is_symlink() => fs::read_link(&path)?.into_os_string().into_encoded_bytes(),
                _ => Vec::new(),
            };
            let stat = fs::symlink_metadata(&path)?;
            let links = if stat.is_dir() { 0 } else { stat.nlink() };
            tree.insert(path.strip_prefix(top)?.to_owned(), (stat.mode(), links, content));
            directories.extend(stat.is_dir().then_some(path));
        }
    }
    Ok(tree)
}

fn compare(found: &Path, expected: &Path) -> Result<()> {
    let (ours, theirs) = (read_tree(found)?, read_tree(expected)?);
    let Some(path) = ours.keys().chain(theirs.keys()).find(|path| ours.get(*path) != theirs.get(*path)) else {
        return Ok(());
    };
    let [ours, theirs] =
        [&ours, &theirs].map(|tree| tree.get(path).map(|(mode, links, data)| (mode, links, data.len())));
    anyhow::bail!("{} differs: {ours:?} instead of {theirs:?}", found.join(path).display())
}

struct Model {
    c: ManualCluster,
    rng: Rng,
    /// The tree on a mount with the default options, and on one with metadata write-back.
    mounts: Vec<PathBuf>,
    snapshots: Vec<String>,
    /// Files that stay open for writing, each with its twin.
    open: Vec<[File; 2]>,
    serial: u32,
}

impl Model {
    fn pick<T: Clone>(&self, all: &[T]) -> T {
        all[self.rng.below(all.len() as u64) as usize].clone()
    }

    fn next_name(&mut self, prefix: &str) -> String {
        self.serial += 1;
        format!("{prefix}{}", self.serial)
    }

    fn mount(&mut self) -> Result<()> {
        for old in self.mounts.drain(..) {
            umount2(old.parent().context("no mount point")?, MntFlags::MNT_DETACH | MntFlags::MNT_FORCE)?;
        }
        for options in ["-o metadata=sync", "-o metadata=writeback"] {
            let name = self.next_name("mount");
            self.mounts.push(self.c.mount_with(&name, options)?.join("top"));
        }
        Ok(())
    }

    fn change(&mut self, mount: &Path) -> Result<()> {
        let (name, other, kind) = (self.pick(&NAMES), self.pick(&NAMES), self.rng.below(14));
        let scale = self.pick(&[100, 3000, 70_000, 1_500_000]);
        let (data, offset) = (pattern(self.rng.next() as u8, self.rng.below(scale) as usize), self.rng.below(scale));
        let mode = 0o700 | self.rng.below(0o100) as u32;
        let open = |path| File::options().write(true).create(true).truncate(false).open(path);
        let apply = |top: &Path| -> io::Result<Option<File>> {
            let (path, other) = (top.join(name), top.join(other));
            match kind {
                0 | 1 => fs::write(path, &data)?,
                2 | 3 => open(path)?.write_all_at(&data, offset)?,
                4 => open(path)?.set_len(offset)?,
                5 => return open(path).map(Some),
                6 => fs::create_dir(path)?,
                7 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path))?,
                8 | 9 => fs::rename(path, other)?,
                10 => fs::hard_link(path, other)?,
                11 => symlink("/dev/null/nothing", path)?,
                12 => fs::set_permissions(path, fs::Permissions::from_mode(mode))?,
                _ => open(top.join(ANCHOR))?.write_all_at(&data, offset)?,
            }
            Ok(None)
        };
        match (apply(mount), apply(&self.c.path("twin"))) {
            (Ok(ours), Ok(theirs)) => self.open.extend(ours.zip(theirs).map(<[File; 2]>::from)),
            (Err(ours), Err(theirs)) if ours.kind() == theirs.kind() => {}
            (ours, theirs) => anyhow::bail!("operation {kind} on {name} and {other}: {ours:?} instead of {theirs:?}"),
        }
        Ok(())
    }

    /// Leaves the data in the mount's buffers.
    fn write_open_files(&self) -> Result<()> {
        for files in &self.open {
            let (data, offset) =
                (pattern(self.rng.next() as u8, 1 + self.rng.below(9000) as usize), self.rng.below(20_000));
            files.iter().try_for_each(|file| file.write_all_at(&data, offset))?;
        }
        Ok(())
    }

    fn take(&mut self) -> Result<()> {
        self.write_open_files()?;
        let name = self.next_name("snapshot");
        self.c.sh(&format!("pstorage fs snapshot /top@{name}; cp -a twin {name}"))?;
        self.snapshots.push(name);
        self.write_open_files()
    }

    fn delete(&mut self) -> Result<()> {
        let name = self.snapshots.remove(self.rng.below(self.snapshots.len() as u64) as usize);
        self.c.sh(&format!("pstorage fs snapshot --delete /top@{name}; rm -r {name}")).map(drop)
    }

    fn sync(&mut self) -> Result<()> {
        self.open.clear();
        for mount in &self.mounts {
            self.c.sh(&format!("find {} '(' -type f -o -type d ')' -exec sync {{}} +", mount.display()))?;
        }
        Ok(())
    }

    fn cut_power(&mut self) -> Result<()> {
        self.sync()?;
        self.c.cut_power();
        ["mds1", "cs1", "cs2", "cs3"].into_iter().try_for_each(|name| self.c.start(name))?;
        self.c.wait_healthy(1, 3)?;
        self.mount()
    }

    /// The restored metadata does not know that a file of the newest snapshot has been overwritten.
    fn restore(&mut self) -> Result<()> {
        self.take()?;
        self.sync()?;
        self.c.sh("rm -f backup; pstorage metadata backup backup")?;
        for top in [self.mounts[0].clone(), self.c.path("twin")] {
            let file = File::options().write(true).open(top.join(ANCHOR))?;
            file.write_all_at(&pattern(self.serial as u8, 10_000), 5000).and_then(|()| file.sync_all())?;
        }
        self.c.kill("mds1")?;
        self.c.sh("rm -r mds1; pstorage metadata restore backup -r mds1")?;
        self.c.start("mds1")?;
        self.c.wait_status("the restore to finish", |status| status["metadata"]["restore"]["is_finished"] == true)?;
        self.mount()?;
        self.check()?;
        let newest = self.snapshots.last().cloned().context("no snapshot")?;
        self.take()?;
        self.roll_back(&newest)
    }

    fn roll_back(&mut self, name: &str) -> Result<()> {
        self.open.clear();
        self.c.sh(&format!("pstorage fs rollback /top@{name}; rm -r twin; cp -a {name} twin")).map(drop)
    }

    fn disturb(&mut self, kind: u64) -> Result<()> {
        let snapshot = self.pick(&self.snapshots);
        match kind {
            0 => self.c.kill("mds1").and_then(|()| self.c.start("mds1")),
            1 => {
                let server = format!("cs{}", 1 + self.rng.below(3));
                self.c.kill(&server)?;
                self.change(&self.mounts[0].clone())?;
                self.c.start(&server)
            }
            2 => self.cut_power(),
            3 => self.roll_back(&snapshot),
            4 => {
                self.c.ok(&format!("fs clone /top@{snapshot} /clone"))?;
                compare(&self.mounts[0].with_file_name("clone"), &self.c.path(&snapshot))?;
                self.c.ok("fs rm -r /clone").map(drop)
            }
            _ => self.restore(),
        }
    }

    fn check(&self) -> Result<()> {
        for name in &self.snapshots {
            compare(&self.pick(&self.mounts).join(".snapshots").join(name), &self.c.path(name))?;
        }
        compare(&self.pick(&self.mounts), &self.c.path("twin"))
    }
}

fn run(seed: u64, rounds: u64) -> Result<()> {
    let Some(c) = super::cluster(&format!("directory-snapshots-{seed}"), 3, "3:2")? else { return Ok(()) };
    let (mounts, snapshots, open) = Default::default();
    let mut m = Model { c, rng: Rng::seeded(seed), mounts, snapshots, open, serial: 0 };
    let usage = |status: &Value| {
        let servers = status["report"]["cs"].as_array().into_iter().flatten();
        let replicas: u64 = servers.filter_map(|server| server["copies"].as_u64()).sum();
        let counts = (status["report"]["inodes"].as_u64(), status["report"]["chunks"].as_u64(), replicas);
        (counts, status["metadata"]["usage"]["memory"].as_u64().unwrap_or(u64::MAX))
    };
    // The first destructive command creates the file through which audit records are sent.
    m.c.sh("pstorage fs mkdir /first; pstorage fs snapshot /first@a
        pstorage fs snapshot --delete /first@a; pstorage fs rm -r /first")?;
    let mut status = Value::Null;
    wait_until("the removal of the first directory", TIMEOUT, || {
        status = m.c.json("status").unwrap_or_default();
        status["report"]["inodes"] == 3
    })?;
    let (counts, memory) = usage(&status);
    m.mount()?;
    for top in [m.mounts[0].clone(), m.c.path("twin")] {
        fs::create_dir(&top)?;
        fs::write(top.join(ANCHOR), pattern(0, 3_000_000))?;
    }
    for round in 0..rounds {
        for _ in 0..5 {
            let mount = m.pick(&m.mounts);
            (0..m.rng.below(25)).try_for_each(|_| m.change(&mount))?;
            match m.snapshots.len() as u64 > 1 + m.rng.below(4) {
                true => m.delete()?,
                false => m.take()?,
            }
            m.open.clear();
        }
        m.check().with_context(|| format!("seed {seed}, round {round}"))?;
        let kind = (seed + round) % 6;
        m.disturb(kind)
            .and_then(|()| m.check())
            .with_context(|| format!("seed {seed}, round {round}, event {kind}"))?;
    }
    while !m.snapshots.is_empty() {
        m.delete()?;
    }
    // The last event may have opened a file, which would keep its space after its removal.
    m.open.clear();
    m.c.ok("fs rm -r /top")?;
    let mut left = usage(&Value::Null);
    let waited = wait_until("all space and memory to return", TIMEOUT, || {
        left = usage(&m.c.json("status").unwrap_or_default());
        left.0 == counts
    });
    waited.with_context(|| format!("seed {seed}: {left:?} instead of {counts:?}"))?;
    ensure!(left.1 < memory + EVENT_BYTES, "the metadata has grown from {memory} to {} bytes", left.1);
    Ok(())
}

#[test]
fn snapshots_stay_as_they_were_taken() -> Result<()> {
    run(0, 6)
}

#[test]
#[ignore = "takes long; run by `cargo xtask soak directory-snapshots`"]
fn snapshots_stay_as_they_were_taken_with_many_seeds() -> Result<()> {
    testkit::seeds::selected_or(1..13).try_for_each(|seed| run(seed, 12))
}
