//! Random operations on volumes of 1 GiB, their snapshots and their clones, and the model that follows them.

use super::image::{Image, SECTOR, dirty_ranges};
use crate::block_client::{BlockClient, NbdClient, Request};
use crate::manual_cluster::{ManualCluster, TIMEOUT};
use crate::rng::Rng;
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

pub const SIZE: u64 = 1 << 30;
const SECTORS: u64 = SIZE / SECTOR;
/// Most requests fall into this many sectors around each quarter of the volume, which is a boundary of chunks.
const HOT_SECTORS: u64 = 2048;
/// The requests that are in flight together, as in the queue of a guest.
const BATCH: u16 = 128;
const VOLUMES_MAX: usize = 4;
const SNAPSHOTS_MAX: usize = 5;
/// No deeper clones are made.
const DEPTH_MAX: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Operation {
    Write,
    Snapshot,
    DeleteSnapshot,
    Clone,
    Flatten,
    Rollback,
    DeleteVolume,
    Verify,
}

impl Operation {
    /// Each appears as often as its weight.
    const MIX: [Operation; 14] = {
        use Operation::*;
        [
            Write,
            Write,
            Write,
            Write,
            Snapshot,
            Snapshot,
            Snapshot,
            DeleteSnapshot,
            Clone,
            Flatten,
            Rollback,
            DeleteVolume,
            Verify,
            Verify,
        ]
    };
}

/// The content of a volume or snapshot.
#[derive(Clone, Default)]
struct Version {
    name: String,
    image: Image,
    /// The number of snapshots below it.
    depth: usize,
}

#[derive(Default)]
struct Volume {
    current: Version,
    /// Oldest first.
    snapshots: Vec<Version>,
}

pub struct Volumes {
    rng: Rng,
    all: Vec<Volume>,
    last_number: u64,
    pub counts: BTreeMap<Operation, u64>,
}

/// Runs a command, and repeats it while it waits for a failed server, or for the gateway to close an export.
pub fn command(c: &ManualCluster, arguments: &str) -> Result<()> {
    let started = Instant::now();
    loop {
        let output = c.run(arguments)?;
        if output.status.success() {
            return Ok(());
        }
        ensure!(is_transient(&output.stderr) && started.elapsed() < TIMEOUT, "`{arguments}` failed: {}", output.stderr);
        println!("        repeating `{arguments}`: {}", output.stderr.trim());
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Whether a command that has failed with this message may be repeated.
pub fn is_transient(error: &str) -> bool {
    ["try again", "is open", "is attached"].iter().any(|text| error.contains(text))
}

impl Volumes {
    pub fn create(c: &ManualCluster, seed: u64) -> Result<Volumes> {
        c.ok(&format!("volume create v0 --size {SIZE}"))?;
        let first = Volume { current: Version { name: "v0".into(), ..Version::default() }, snapshots: Vec::new() };
        Ok(Volumes { rng: Rng::seeded(seed), all: vec![first], last_number: 0, counts: BTreeMap::new() })
    }

    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn pick(&self, count: usize) -> usize {
        self.rng.below(count as u64) as usize
    }

    /// Picks a volume that satisfies `is_fit`.
    fn volume(&self, is_fit: impl Fn(&Volume) -> bool) -> Option<usize> {
        let fit = Vec::from_iter((0..self.all.len()).filter(|index| is_fit(&self.all[*index])));
        fit.get(self.pick(fit.len())).copied()
    }

    fn snapshot(&self) -> Option<(usize, usize)> {
        self.volume(|v| !v.snapshots.is_empty()).map(|volume| (volume, self.pick(self.all[volume].snapshots.len())))
    }

    fn export(&self, (volume, snapshot): (usize, usize)) -> String {
        format!("{}@{}", self.all[volume].current.name, self.all[volume].snapshots[snapshot].name)
    }

    fn sectors(&self, longest: u64) -> Range<u64> {
        let hot = (self.rng.below(5) * SECTORS / 4 + self.rng.below(HOT_SECTORS)).saturating_sub(HOT_SECTORS / 2);
        let start = if self.rng.one_in(20) { self.rng.below(SECTORS) } else { hot };
        let length = 1 + self.rng.below(longest);
        let (start, length) =
            if self.rng.one_in(3) { (start, length) } else { (start / 8 * 8, length.next_multiple_of(8)) };
        let start = start.min(SECTORS - length);
        start..start + length
    }

    pub fn random_operation(&self) -> Operation {
        Operation::MIX[self.pick(Operation::MIX.len())]
    }

    /// Sends a batch of writes, discards and zeroing to any volume, and calls `meanwhile` while they are in flight.
    pub fn write_during(
        &mut self,
        c: &mut ManualCluster,
        meanwhile: impl FnOnce(&mut ManualCluster) -> Result<()>,
    ) -> Result<()> {
        self.write(c, self.pick(self.all.len()), meanwhile)
    }

    fn write(
        &mut self,
        c: &mut ManualCluster,
        volume: usize,
        meanwhile: impl FnOnce(&mut ManualCluster) -> Result<()>,
    ) -> Result<()> {
        let mut client = NbdClient::connect(&c.path("nbd.sock"), &self.all[volume].current.name)?;
        for tag in 0..BATCH {
            let (is_discard, number) = (self.rng.one_in(6), self.number());
            let longest = match (self.rng.one_in(100), is_discard) {
                (true, true) => SECTORS / 3,
                (true, false) => 2 * HOT_SECTORS,
                (false, _) => 64,
            };
            let (sectors, image) = (self.sectors(longest), &mut self.all[volume].current.image);
            let (offset, length) = (sectors.start * SECTOR, (sectors.end - sectors.start) * SECTOR);
            if is_discard {
                image.discard(sectors);
                match self.rng.one_in(3) {
                    true => client.submit_write_zeroes(tag, offset, length as u32),
                    false => client.submit_discard(tag, offset, length as u32),
                }
            } else {
                client.submit(
                    tag,
                    Request::Write { offset, data: &image.write(sectors, number), fua: self.rng.one_in(10) },
                );
            }
        }
        client.receive()?;
        meanwhile(c)?;
        (1..BATCH).try_for_each(|_| client.receive().map(drop))?;
        client.disconnect()
    }

    /// Does nothing if no volume is in a state for the operation.
    pub fn apply(&mut self, c: &mut ManualCluster, operation: Operation) -> Result<()> {
        let result = match (operation, self.snapshot()) {
            (Operation::Write, _) => self.write_during(c, |_| Ok(())),
            (Operation::Snapshot, _) => self.take_snapshots(c),
            (Operation::DeleteSnapshot, Some(snapshot)) => self.delete_snapshot(c, snapshot),
            (Operation::Clone, Some(snapshot)) if self.all[snapshot.0].snapshots[snapshot.1].depth < DEPTH_MAX => {
                self.create_clone(c, snapshot)
            }
            (Operation::Flatten, _) => match self.volume(|v| v.current.depth > 0) {
                Some(clone) => self.flatten(c, clone),
                None => return Ok(()),
            },
            (Operation::Rollback, Some(snapshot)) => self.roll_back(c, snapshot),
            (Operation::DeleteVolume, _) if self.all.len() > 2 => self.delete_volume(c, self.pick(self.all.len())),
            (Operation::Verify, Some(snapshot)) => {
                self.verify_snapshot(c, snapshot).and_then(|()| self.verify_volume(c, self.pick(self.all.len())))
            }
            _ => return Ok(()),
        };
        *self.counts.entry(operation).or_default() += 1;
        result.with_context(|| format!("{operation:?} after {:?}", self.counts))
    }

    /// Takes snapshots of one volume, or of all at once.
    fn take_snapshots(&mut self, c: &ManualCluster) -> Result<()> {
        let (first, name) = (self.pick(self.all.len()), format!("s{}", self.number()));
        let mut exports = Vec::new();
        for index in if self.rng.one_in(4) { 0..self.all.len() } else { first..first + 1 } {
            if self.all[index].snapshots.len() == SNAPSHOTS_MAX {
                self.delete_snapshot(c, (index, self.pick(SNAPSHOTS_MAX)))?;
            }
            let volume = &mut self.all[index];
            volume.snapshots.push(Version { name: name.clone(), ..volume.current.clone() });
            exports.push(format!("{}@{name}", volume.current.name));
        }
        command(c, &format!("volume snapshot {}", exports.join(" ")))
    }

    fn delete_snapshot(&mut self, c: &ManualCluster, snapshot: (usize, usize)) -> Result<()> {
        self.verify_snapshot(c, snapshot)?;
        command(c, &format!("volume delete {}", self.export(snapshot)))?;
        self.all[snapshot.0].snapshots.remove(snapshot.1);
        Ok(())
    }

    fn create_clone(&mut self, c: &mut ManualCluster, snapshot: (usize, usize)) -> Result<()> {
        let (name, base) = (format!("v{}", self.number()), self.all[snapshot.0].snapshots[snapshot.1].clone());
        command(c, &format!("volume clone {} {name}", self.export(snapshot)))?;
        self.all.push(Volume { current: Version { name, depth: base.depth + 1, ..base }, snapshots: Vec::new() });
        self.write(c, self.all.len() - 1, |_| Ok(()))?;
        if self.all.len() > VOLUMES_MAX { self.delete_volume(c, self.pick(VOLUMES_MAX)) } else { Ok(()) }
    }

    /// The clone is written meanwhile.
    fn flatten(&mut self, c: &mut ManualCluster, clone: usize) -> Result<()> {
        c.spawn_command("flatten", c.command(&format!("volume flatten {}", self.all[clone].current.name)))?;
        let started = Instant::now();
        while c.process("flatten")?.try_wait()?.is_none() && started.elapsed() < Duration::from_secs(2) {
            self.write(c, clone, |_| Ok(()))?;
        }
        let process = c.process("flatten")?;
        ensure!(process.wait(TIMEOUT)?.success(), "the flatten failed: {}", process.output()?);
        self.all[clone].current.depth = 0;
        self.verify_volume(c, clone)
    }

    fn roll_back(&mut self, c: &ManualCluster, snapshot: (usize, usize)) -> Result<()> {
        self.verify_volume(c, snapshot.0)?;
        command(c, &format!("volume rollback {}", self.export(snapshot)))?;
        let volume = &mut self.all[snapshot.0];
        volume.current.image = volume.snapshots[snapshot.1].image.clone();
        self.verify_volume(c, snapshot.0)
    }

    /// Its clones stay.
    fn delete_volume(&mut self, c: &ManualCluster, volume: usize) -> Result<()> {
        while let count @ 1.. = self.all[volume].snapshots.len() {
            self.delete_snapshot(c, (volume, self.pick(count)))?;
        }
        self.verify_volume(c, volume)?;
        command(c, &format!("volume delete {}", self.all.remove(volume).current.name))
    }

    fn verify_volume(&self, c: &ManualCluster, volume: usize) -> Result<()> {
        self.all[volume].current.image.verify(c, &self.all[volume].current.name, SIZE)
    }

    /// Also checks one of its dirty bitmaps.
    fn verify_snapshot(&self, c: &ManualCluster, (volume, index): (usize, usize)) -> Result<()> {
        let (export, snapshots) = (self.export((volume, index)), &self.all[volume].snapshots);
        snapshots[index].image.verify(c, &export, SIZE)?;
        let Some(older) = snapshots[..index].get(self.pick(index)) else { return Ok(()) };
        let checked = snapshots[index].image.verify_changes(&older.image, &dirty_ranges(c, &export, &older.name)?);
        checked.with_context(|| format!("the dirty bitmap `{}` of `{export}`", older.name))
    }

    pub fn verify_all(&self, c: &ManualCluster) -> Result<()> {
        for (index, volume) in self.all.iter().enumerate() {
            self.verify_volume(c, index)?;
            (0..volume.snapshots.len()).try_for_each(|snapshot| self.verify_snapshot(c, (index, snapshot)))?;
        }
        Ok(())
    }
}
