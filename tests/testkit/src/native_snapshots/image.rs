//! The expected content of a volume or snapshot, and its comparison with what libnbd's tools read.

use crate::manual_cluster::ManualCluster;
use anyhow::{Context, Result, ensure};
use nix::unistd::{Whence, lseek};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

pub const SECTOR: u64 = 512;

/// The number of the last write to each sector that does not read as zeros.
#[derive(Clone, Default)]
pub struct Image(BTreeMap<u64, u64>);

pub fn uri(export: &str) -> String {
    format!("'nbd+unix:///{export}?socket=nbd.sock'")
}

/// Returns the ranges that the dirty bitmap `since` of a snapshot marks.
pub fn dirty_ranges(c: &ManualCluster, snapshot: &str, since: &str) -> Result<Vec<Range<u64>>> {
    let map = c.sh(&format!("nbdinfo --json --map=qemu:dirty-bitmap:{since} {}", uri(snapshot)))?;
    let range =
        |e: &Value| e["offset"].as_u64().zip(e["length"].as_u64()).map(|(offset, length)| offset..offset + length);
    let extents: Vec<Value> = serde_json::from_str(&map)?;
    extents.iter().filter(|e| e["type"] == 1).map(range).collect::<Option<_>>().context(map)
}

fn content(sector: u64, write: Option<u64>) -> Vec<u8> {
    write.map_or(0, |write| sector << 32 | write).to_le_bytes().repeat(SECTOR as usize / 8)
}

impl Image {
    /// Records a write, and returns its data.
    pub fn write(&mut self, sectors: Range<u64>, write: u64) -> Vec<u8> {
        self.0.extend(sectors.clone().map(|sector| (sector, write)));
        Vec::from_iter(sectors.map(|sector| content(sector, Some(write)))).concat()
    }

    pub fn discard(&mut self, sectors: Range<u64>) {
        self.0.extract_if(sectors, |_, _| true).for_each(drop);
    }

    /// `nbdcopy` reads only what `base:allocation` reports as data, so that is checked too.
    pub fn verify(&self, c: &ManualCluster, export: &str, size: u64) -> Result<()> {
        c.sh(&format!("rm -f copy.img; nbdcopy --connections=1 {} copy.img", uri(&format!("{export}:ro"))))?;
        let (copy, mut position, mut matched) = (File::open(c.path("copy.img"))?, 0, 0);
        ensure!(copy.metadata()?.len() == size, "`{export}` has the wrong size");
        while let Ok(start) = lseek(&copy, position, Whence::SeekData) {
            position = lseek(&copy, start, Whence::SeekHole)?;
            let mut data = vec![0; (position - start) as usize];
            copy.read_exact_at(&mut data, start as u64)?;
            for (sector, found) in (start as u64 / SECTOR..).zip(data.chunks(SECTOR as usize)) {
                let write = self.0.get(&sector).copied();
                let word = found.first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
                ensure!(
                    found == content(sector, write),
                    "sector {sector} of `{export}` has write {} to sector {}, not {write:?}",
                    word as u32,
                    word >> 32
                );
                matched += usize::from(write.is_some());
            }
        }
        ensure!(matched == self.0.len(), "{} written sectors of `{export}` read as zeros", self.0.len() - matched);
        Ok(())
    }

    /// Checks that every sector that differs from `older` lies in one of the sorted `dirty` ranges.
    pub fn verify_changes(&self, older: &Image, dirty: &[Range<u64>]) -> Result<()> {
        for sector in self.0.keys().chain(older.0.keys()).filter(|s| self.0.get(s) != older.0.get(s)) {
            let offset = sector * SECTOR;
            let range = dirty.get(dirty.partition_point(|range| range.end <= offset));
            ensure!(
                range.is_some_and(|range| range.contains(&offset)),
                "sector {sector} has changed, but is not dirty"
            );
        }
        Ok(())
    }
}
