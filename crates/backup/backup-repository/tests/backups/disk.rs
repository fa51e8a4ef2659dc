//! An image in memory that remembers its changes.

use backup_repository::{Changes, Id, Source};
use fastrand::Rng;
use std::io;
use std::ops::Range;

#[derive(Clone)]
pub struct Disk {
    pub data: Vec<u8>,
    /// Each change, with the version that it was applied to.
    history: Vec<(String, Range<usize>)>,
}

impl From<Vec<u8>> for Disk {
    fn from(data: Vec<u8>) -> Self {
        Self { data, history: Vec::new() }
    }
}

impl Disk {
    pub fn new(size: usize) -> Self {
        Self::from(vec![0; size])
    }

    pub fn random(size: usize, seed: u64) -> Self {
        let mut disk = Self::new(size);
        disk.write(0..size, seed);
        disk
    }

    pub fn write(&mut self, range: Range<usize>, seed: u64) {
        self.fill(range.clone(), 0);
        Rng::with_seed(seed).fill(&mut self.data[range]);
    }

    pub fn fill(&mut self, range: Range<usize>, byte: u8) {
        self.history.push((self.version(), range.clone()));
        self.data[range].fill(byte);
    }

    /// Makes the present content also known as `version`.
    pub fn alias(&mut self, version: &str) {
        self.history.push((version.into(), 0..0));
    }

    pub fn resize(&mut self, size: usize) {
        self.fill(size.min(self.data.len())..self.data.len(), 0);
        self.data.resize(size, 0);
    }

    pub fn change_randomly(&mut self, rng: &mut Rng) {
        let size = self.data.len();
        let start = rng.usize(..size);
        let range = start..size.min(start + rng.usize(..=size / 3));
        match rng.u8(..8) {
            0 => self.resize(rng.usize(size - size / 4..=size + size / 4)),
            1 => self.fill(range, 0),
            2 => self.fill(range, 1),
            3 => {}
            _ => self.write(range, rng.u64(..)),
        }
    }
}

impl Source for Disk {
    fn size(&self) -> u64 {
        self.data.len() as u64
    }

    fn version(&self) -> String {
        format!("{}/{}", self.history.len(), Id::of(&self.data))
    }

    fn allocated(&self, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()> {
        for (block, data) in (0..).zip(self.data.chunks(512)) {
            if *data != [0; 512][..data.len()] {
                visit(block * 512..(block + 1) * 512);
            }
        }
        Ok(())
    }

    fn changed_since(&self, version: &str, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<Changes> {
        let changes = Vec::from_iter(self.history.iter().skip_while(|(before, _)| before != version));
        changes.iter().for_each(|(_, range)| visit(range.start as u64..range.end as u64));
        Ok(if changes.is_empty() && version != self.version() { Changes::Unknown } else { Changes::Known })
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        buffer.copy_from_slice(&self.data[offset as usize..][..buffer.len()]);
        Ok(())
    }
}
