//! A volume or snapshot with its expected content, and the bursts of requests that it gets.

use super::MIB;
use super::connection::{self, DEPTH, Io, Kind, Totals};
use super::region::{Region, SECTOR};
use crate::manual_cluster::ManualCluster;
use crate::rng::Rng;
use anyhow::{Context, Result};
use std::ops::Range;
use std::path::PathBuf;

const CONNECTIONS: u64 = 3;
/// The size of the requests that fill or read a whole region.
const SEQUENTIAL_SECTORS: u64 = (256 << 10) / SECTOR;
/// The largest read or write that NBD allows.
const TRANSFER_MAX: u64 = 32 * MIB;
const BLOCK_SECTORS: u64 = 8;

#[derive(Clone, Copy, Debug)]
pub enum Burst {
    /// Zeroes nearly everything with one full queue on each connection, as `fstrim` does.
    Discards,
    /// Reads, writes, discards, zeroing and flushes of random sizes, which may overlap.
    Mixed,
}

impl Burst {
    pub const ALL: [Burst; 2] = [Burst::Discards, Burst::Mixed];
}

/// A host on which commands run, and that has an NBD gateway.
pub trait Access {
    /// Runs `pstorage`, and repeats it after a transient failure.
    fn command(&self, arguments: &str) -> Result<()>;
    fn nbd_socket(&self) -> Result<PathBuf>;
}

impl Access for ManualCluster {
    fn command(&self, arguments: &str) -> Result<()> {
        crate::native_snapshots::command(self, arguments)
    }

    fn nbd_socket(&self) -> Result<PathBuf> {
        Ok(self.path("nbd.sock"))
    }
}

pub struct Volume {
    pub name: String,
    /// One for each connection.
    regions: Vec<Region>,
}

fn sequential(kind: Kind, region: &Region) -> Vec<Io> {
    let Range { start, end } = region.sectors();
    let piece = |first: u64| Io { kind, sectors: first..end.min(first + SEQUENTIAL_SECTORS) };
    (start..end).step_by(SEQUENTIAL_SECTORS as usize).map(piece).collect()
}

fn discards(rng: &Rng, region: &Region) -> Vec<Io> {
    let Range { start, end } = region.sectors();
    let step = (end - start) / DEPTH as u64;
    let piece = |number: u64| {
        let kind = if rng.one_in(4) { Kind::WriteZeroes } else { Kind::Discard };
        Io { kind, sectors: start + number * step + rng.below(2 * BLOCK_SECTORS)..start + (number + 1) * step }
    };
    (0..DEPTH as u64).map(piece).collect()
}

fn random_io(rng: &Rng, region: &Region) -> Io {
    let kind = match rng.below(100) {
        0 => return Io { kind: Kind::Flush, sectors: 0..0 },
        1..4 => Kind::WriteWithFua,
        4..45 => Kind::Write,
        45..80 => Kind::Read,
        80..92 => Kind::Discard,
        _ => Kind::WriteZeroes,
    };
    let Range { start, end } = region.sectors();
    let largest = match (rng.below(100), kind) {
        (0..80, _) => (128 << 10) / SECTOR,
        (80..97, _) => 4 * MIB / SECTOR,
        (_, Kind::Discard | Kind::WriteZeroes) => u64::from(u32::MAX) / SECTOR,
        _ => TRANSFER_MAX / SECTOR,
    };
    // Each of the eight powers of two below the largest size is equally likely.
    let largest = largest.min(end - start);
    let limit = (largest >> rng.below(8)).max(1);
    let length = limit - rng.below(limit / 2);
    let first = start + rng.below(end - start - length + 1);
    let aligned = first.next_multiple_of(BLOCK_SECTORS)..(first + length) / BLOCK_SECTORS * BLOCK_SECTORS;
    let sectors = if aligned.is_empty() || rng.one_in(4) { first..first + length } else { aligned };
    Io { kind, sectors }
}

impl Volume {
    /// Creates a volume whose regions have `bytes` together. Without a `stride`, neighbouring regions share a block.
    pub fn create(c: &impl Access, name: &str, options: &str, bytes: u64, stride: Option<u64>) -> Result<Volume> {
        let sectors = (bytes / SECTOR / CONNECTIONS - 1) | 1;
        let distance = stride.map_or(sectors, |stride| stride / SECTOR - sectors / 2);
        let size = stride.map_or(bytes, |stride| stride * CONNECTIONS);
        c.command(format!("volume create {name} --size {size} {options}").trim())?;
        let regions = (0..CONNECTIONS).map(|n| Region::new(n * distance..n * distance + sectors)).collect();
        Ok(Volume { name: name.into(), regions })
    }

    /// Returns the volume `name`, which must have the present content of this one.
    pub fn expect_same_in(&self, name: &str) -> Volume {
        Volume { name: name.into(), regions: self.regions.clone() }
    }

    pub fn snapshot(&self, c: &impl Access) -> Result<Volume> {
        let name = format!("{}@before", self.name);
        c.command(&format!("volume snapshot {name}"))?;
        Ok(self.expect_same_in(&name))
    }

    /// Clones this snapshot.
    pub fn create_clone(&self, c: &impl Access, name: &str) -> Result<Volume> {
        c.command(&format!("volume clone {} {name}", self.name))?;
        Ok(self.expect_same_in(name))
    }

    pub fn delete(self, c: &impl Access) -> Result<()> {
        c.command(&format!("volume delete {}", self.name))
    }

    pub fn fill(&mut self, c: &impl Access) -> Result<Totals> {
        self.run(c, |region| sequential(Kind::Write, region))
    }

    pub fn verify(&mut self, c: &impl Access) -> Result<Totals> {
        self.run(c, |region| sequential(Kind::Read, region))
    }

    /// `requests` is the length of a mixed burst on each connection.
    pub fn load(&mut self, c: &impl Access, rng: &Rng, burst: Burst, requests: usize) -> Result<Totals> {
        self.run(c, |region| match burst {
            Burst::Discards => discards(rng, region),
            Burst::Mixed => (0..requests).map(|_| random_io(rng, region)).collect(),
        })
    }

    fn run(&mut self, c: &impl Access, plan: impl Fn(&Region) -> Vec<Io>) -> Result<Totals> {
        let (socket, name, mut totals) = (&c.nbd_socket()?, &self.name, Totals::default());
        let plans = Vec::from_iter(self.regions.iter().map(plan));
        std::thread::scope(|scope| {
            let start = |(region, requests)| scope.spawn(move || connection::run(socket, name, region, requests));
            for thread in Vec::from_iter(self.regions.iter_mut().zip(plans).map(start)) {
                totals += thread.join().expect("a connection has panicked").with_context(|| format!("`{name}`"))?;
            }
            Ok(totals)
        })
    }
}
