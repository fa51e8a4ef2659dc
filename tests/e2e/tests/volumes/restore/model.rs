//! Random operations on volumes, snapshots and clones, with a backup and a restore at random points.

use super::{restore, start_cluster};
use crate::MIB;
use anyhow::{Context, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::ManualCluster;
use testkit::rng::Rng;

/// Half a chunk of a snapshot store.
const BLOCK: usize = 8192;
const READ_BLOCKS: usize = 32;
/// A range is written or discarded in up to this many concurrent requests.
const QUEUE_DEPTH: usize = 128;
const VOLUMES_MAX: usize = 6;
const REFUSALS: [&str; 4] = ["it is a clone", "it has snapshots", "has clones", "not a clone"];

/// For each block, the number of the write that it holds, or 0 for zeros.
type Content = Vec<u32>;

fn block_of(write: u32, index: usize) -> Vec<u8> {
    let word = if write == 0 { 0 } else { u64::from(write) << 32 | index as u64 };
    word.to_be_bytes().repeat(BLOCK / 8)
}

/// A volume or a snapshot.
#[derive(Clone, Default)]
struct Disk {
    content: Content,
    /// What each block has held since the backup.
    held: Vec<BTreeSet<u32>>,
    /// The disks that it reads from, or once did.
    sources: BTreeSet<usize>,
    /// What a clone started with.
    inherited: Option<Content>,
}

impl Disk {
    fn set(&mut self, content: Content) {
        self.held.resize(self.held.len().max(content.len()), BTreeSet::new());
        self.held.iter_mut().zip(&content).for_each(|(held, write)| _ = held.insert(*write));
        self.content = content;
    }
}

struct Model {
    c: ManualCluster,
    rng: Rng,
    disks: Vec<Disk>,
    /// The volumes, each with its index in `disks`.
    volumes: BTreeMap<String, usize>,
    /// The volume and the index of each snapshot that has been taken, by its name. No name is used twice.
    snapshots: BTreeMap<String, (usize, usize)>,
    deleted_snapshots: BTreeSet<String>,
    /// The disks that were flattened since the backup.
    flattened: BTreeSet<usize>,
    /// The disks that were deleted since the backup.
    deleted: BTreeSet<usize>,
    counter: u32,
}

impl Model {
    fn below(&self, n: usize) -> usize {
        self.rng.below(n as u64) as usize
    }

    fn add(&mut self, content: Content, source: Option<usize>) -> usize {
        let sources = source.iter().flat_map(|s| self.disks[*s].sources.iter().chain([s])).copied().collect();
        let mut disk = Disk { sources, ..Disk::default() };
        disk.set(content);
        self.disks.push(disk);
        self.disks.len() - 1
    }

    /// Returns false if the command is refused because of snapshots or clones.
    fn run(&self, args: &str) -> Result<bool> {
        let output = self.c.run(args)?;
        println!("{args}: {}", output.stderr.trim());
        let is_refused = REFUSALS.iter().any(|text| output.stderr.contains(text));
        ensure!(output.status.success() || is_refused, "`{args}` has failed: {}", output.stderr);
        Ok(output.status.success())
    }

    fn write(&mut self, name: &str, disk: usize, is_discard: bool) -> Result<()> {
        let mut content = self.disks[disk].content.clone();
        let first = self.below(content.len());
        let longest = [3, 100, content.len()][self.below(3)];
        let blocks = first..content.len().min(first + 1 + self.below(longest));
        println!("{name}: blocks {blocks:?} get {}", if is_discard { 0 } else { self.counter });
        let mut client = NbdClient::connect(&self.c.path("nbd.sock"), name)?;
        let piece_blocks = blocks.len().div_ceil(QUEUE_DEPTH);
        let pieces = blocks.clone().step_by(piece_blocks).map(|first| first..blocks.end.min(first + piece_blocks));
        for (tag, piece) in (0..).zip(pieces.clone()) {
            let (offset, length) = ((piece.start * BLOCK) as u64, (piece.len() * BLOCK) as u32);
            if is_discard {
                client.submit_discard(tag, offset, length);
            } else {
                let data: Vec<u8> = piece.flat_map(|index| block_of(self.counter, index)).collect();
                client.submit(tag, Request::Write { offset, data: &data, fua: false });
            }
        }
        (0..pieces.len()).try_for_each(|_| client.receive().map(drop))?;
        client.run(Request::Flush)?;
        content[blocks].fill(if is_discard { 0 } else { self.counter });
        self.disks[disk].set(content);
        Ok(())
    }

    fn step(&mut self) -> Result<()> {
        self.counter += 1;
        let (new, has_room) = (format!("v{}", self.counter), self.volumes.len() < VOLUMES_MAX);
        let chosen = self.volumes.iter().nth(self.below(self.volumes.len())).map(|(name, disk)| (name.clone(), *disk));
        let Some((name, disk)) = chosen.filter(|_| !(has_room && self.rng.one_in(20))) else {
            self.run(&format!("volume create {new} --size 8M"))?;
            let disk = self.add(vec![0; 8 * MIB / BLOCK], None);
            self.volumes.insert(new.clone(), disk);
            return self.write(&new, disk, false);
        };
        let is_own = |(name, (volume, _)): &(&String, &(usize, usize))| {
            *volume == disk && !self.deleted_snapshots.contains(*name)
        };
        let own: Vec<_> = self.snapshots.iter().filter(is_own).map(|(name, (_, disk))| (name.clone(), *disk)).collect();
        let mut content = self.disks[disk].content.clone();
        match (self.below(22), own.get(self.below(own.len())).cloned()) {
            (0..=3, _) | (4..=6, None) => {
                let snapshot = format!("s{}", self.counter);
                self.run(&format!("volume snapshot --engine csnap {name}@{snapshot}"))?;
                let taken = self.add(content, Some(disk));
                self.snapshots.insert(snapshot, (disk, taken));
            }
            (4..=6, Some((snapshot, base))) if has_room => {
                self.run(&format!("volume clone {name}@{snapshot} {new}"))?;
                let clone = self.add(self.disks[base].content.clone(), Some(base));
                self.disks[clone].inherited = Some(self.disks[base].content.clone());
                self.volumes.insert(new, clone);
            }
            (7, Some((snapshot, _))) if self.run(&format!("volume delete {name}@{snapshot}"))? => {
                self.deleted_snapshots.insert(snapshot);
            }
            (8, Some((snapshot, base))) => {
                self.run(&format!("volume rollback {name}@{snapshot}"))?;
                let mut old = self.disks[base].content.clone();
                old.resize(content.len(), 0);
                self.disks[disk].set(old);
            }
            (9 | 16, _) if !self.disks[disk].sources.is_empty() => {
                if self.run(&format!("volume flatten -q {name}"))? {
                    self.flattened.insert(disk);
                }
            }
            (10, _) => {
                content.resize((4 + self.below(9)) * MIB / BLOCK, 0);
                if self.run(&format!("volume resize {name} --shrink --size {}", content.len() * BLOCK))? {
                    self.disks[disk].set(content);
                }
            }
            (11, _) if self.run(&format!("volume rename {name} {new}"))? => {
                self.volumes.remove(&name);
                self.volumes.insert(new, disk);
            }
            (12, _) if self.run(&format!("volume delete {name}"))? => self.deleted.extend(self.volumes.remove(&name)),
            (14, Some((snapshot, base))) if has_room => {
                println!("sending {name}@{snapshot} to {new}");
                let receive = format!("pstorage volume receive --engine csnap {new}");
                self.c.sh(&format!("pstorage volume send {name}@{snapshot} | {receive}"))?;
                self.c.ok(&format!("volume delete {new}@{snapshot}"))?;
                let copy = self.add(self.disks[base].content.clone(), None);
                self.volumes.insert(new, copy);
            }
            (15, _) => {
                std::fs::write(
                    self.c.path("image"),
                    (0..content.len()).flat_map(|i| block_of(self.counter, i)).collect::<Vec<_>>(),
                )?;
                if self.run(&format!("volume import -q --format raw {name} image"))? {
                    self.disks[disk].set(vec![self.counter; content.len()]);
                }
            }
            (action, _) => self.write(&name, disk, action == 13)?,
        }
        Ok(())
    }

    /// Returns the volumes and snapshots that the cluster lists, each with its disk and its size in blocks.
    fn list(&self) -> Result<Vec<(String, usize, usize)>> {
        let entries = |list: &serde_json::Value| -> Vec<(String, usize)> {
            let entry =
                |e: &serde_json::Value| Some((e["name"].as_str()?.into(), e["size"].as_u64()? as usize / BLOCK));
            list.as_array().into_iter().flatten().filter_map(entry).collect()
        };
        let (mut all, volumes) = (Vec::new(), entries(&self.c.json("volume list")?["volumes"]));
        ensure!(volumes.iter().map(|(name, _)| name).eq(self.volumes.keys()), "the volumes are {volumes:?}");
        for (name, size) in volumes {
            all.push((name.clone(), self.volumes[&name], size));
            let snapshots = self.c.json(&format!("volume snapshots {name}")).unwrap_or_default();
            for (snapshot, size) in entries(&snapshots["snapshots"]) {
                all.push((format!("{name}@{snapshot}"), self.snapshots[&snapshot].1, size));
            }
        }
        Ok(all)
    }

    /// Reads a disk, and checks that each block has held its content. A block that cannot be read is `None`.
    fn read(&self, name: &str, disk: usize, size: usize) -> Result<Vec<Option<u32>>> {
        let Ok(mut client) = NbdClient::connect(&self.c.path("nbd.sock"), name) else { return Ok(vec![None; size]) };
        let largest = self.disks[disk].held.len();
        ensure!(size <= largest, "`{name}` has {size} blocks, but has had at most {largest}");
        let mut content = Vec::new();
        for first in (0..size).step_by(READ_BLOCKS) {
            let request = Request::Read { offset: (first * BLOCK) as u64, length: (READ_BLOCKS * BLOCK) as u32 };
            let data = match client.run(request) {
                Ok(data) => data,
                Err(e) => {
                    ensure!(e.to_string().contains("failed with error"), "reading `{name}` hangs: {e:#}");
                    content.extend([None; READ_BLOCKS]);
                    continue;
                }
            };
            for (index, block) in (first..).zip(data.chunks(BLOCK)) {
                let (write, held) = (u32::from_be_bytes(block[..4].try_into()?), &self.disks[disk].held[index]);
                let is_right = held.contains(&write) && block == block_of(write, index);
                ensure!(is_right, "block {index} of `{name}` has write {write}, but has held only {held:?}");
                content.push(Some(write));
            }
        }
        Ok(content)
    }

    /// Reads everything. `status` and the report must explain each failure. With `accepts_loss`, the blocks that fail may
    /// be zeros from now on, or what a deleted clone had inherited.
    fn check(&mut self, accepts_loss: bool) -> Result<()> {
        for (name, disk, size) in self.list()? {
            let content = self.read(&name, disk, size)?;
            if content.iter().all(Option::is_some) {
                continue;
            }
            let is_involved = |volume: &usize| *volume == disk || self.disks[disk].sources.contains(volume);
            let names: Vec<_> = self.volumes.iter().filter(|(_, volume)| is_involved(volume)).map(|(n, _)| n).collect();
            self.c.wait_status(&format!("a warning on `{name}`"), |status| status["healthy"] == false)?;
            let report = self.c.json("metadata report")?;
            let entries = |key: &str| report[key].as_array().into_iter().flatten();
            let is_named = |name: &&String| {
                entries("volumes").any(|entry| entry["volume"] == **name)
                    || entries("files")
                        .any(|file| file["problem"] == "lost" && file["path"] == format!("/.volumes/{name}"))
            };
            ensure!(names.iter().any(is_named), "the report does not say why `{name}` fails: {report}");
            println!("{name}: {} blocks fail", content.iter().filter(|block| block.is_none()).count());
            let Disk { held, inherited, .. } = &mut self.disks[disk];
            let inherited = inherited.as_ref().filter(|_| self.deleted.contains(&disk));
            for index in (0..size).filter(|index| content[*index].is_none() && accepts_loss) {
                held[index].extend([0].iter().chain(inherited.and_then(|content| content.get(index))));
            }
        }
        Ok(())
    }

    /// Reads everything, which must succeed, and forgets what the disks held before.
    fn settle(&mut self) -> Result<()> {
        self.deleted_snapshots = self.snapshots.keys().cloned().collect();
        for (name, disk, size) in self.list()? {
            let content: Option<Content> = self.read(&name, disk, size)?.into_iter().collect();
            let content = content.with_context(|| format!("`{name}` cannot be read"))?;
            self.disks[disk].held.clear();
            self.disks[disk].set(content);
            name.split_once('@').map(|(_, snapshot)| self.deleted_snapshots.remove(snapshot));
        }
        Ok(())
    }

    /// Like an operator, the model knows which clones it has flattened.
    fn recover_flattened(&self, options: &str) -> Result<()> {
        for (name, _) in self.volumes.iter().filter(|(_, disk)| self.flattened.contains(disk)) {
            let output = self.c.run(&format!("volume recover -q {name} --flattened {options}"))?;
            println!("{}{}", output.stdout, output.stderr);
        }
        Ok(())
    }

    fn round(&mut self) -> Result<()> {
        (0..8 + self.below(16)).try_for_each(|_| self.step())?;
        for disk in &mut self.disks {
            disk.held.clear();
            disk.set(disk.content.clone());
        }
        self.c.sh("rm -f backup")?;
        self.run("metadata backup backup")?;
        let saved = self.volumes.clone();
        (self.flattened, self.deleted) = Default::default();
        (0..1 + self.below(16)).try_for_each(|_| self.step())?;
        let kept: Vec<String> = self.list()?.into_iter().map(|(name, ..)| name).collect();
        println!("restoring; the cluster has {kept:?}");
        restore(&mut self.c)?;
        self.volumes = saved;
        self.check(false)?;
        let output = self.c.run("volume recover -q --all")?;
        println!("{}{}", output.stdout, output.stderr);
        self.recover_flattened("")?;
        self.check(true)?;
        println!("{}", self.c.ok("metadata accept-loss --all --zeros")?);
        self.recover_flattened("--accept-loss")?;
        println!("{}", self.c.ok("volume recover -q --all --accept-loss")?);
        self.c.wait_status("a healthy cluster", |status| status["healthy"] == true)?;
        self.settle()
    }
}

pub fn run(seed: u64, rounds: usize) -> Result<()> {
    let (c, rng) = (start_cluster(&format!("restore-model-{seed}"))?, Rng::seeded(seed));
    // With small chunks, files and stores get new chunks after the backup.
    c.ok(&format!("set-attr -p -R / chunk-size={}M", [1, 4, 8][rng.below(3) as usize]))?;
    let (volumes, snapshots, deleted_snapshots, flattened, deleted) = Default::default();
    let mut model =
        Model { c, rng, disks: Vec::new(), volumes, snapshots, deleted_snapshots, flattened, deleted, counter: 0 };
    let result = (0..rounds).try_for_each(|_| model.round()).and_then(|()| {
        (0..8).try_for_each(|_| model.step())?;
        model.settle()
    });
    result.with_context(|| format!("seed {seed}"))
}
