//! The hosts, disks, layouts and data with which a run starts.

use crate::rng::Rng;
use std::ops::Range;

/// NORM and MIN.
pub type Replicas = (u8, u8);

const LAYOUTS: [Replicas; 6] = [(2, 1), (3, 1), (3, 2), (3, 2), (3, 2), (4, 2)];
const TWO_SITE_LAYOUTS: [Replicas; 4] = [(4, 2), (4, 2), (2, 1), (3, 2)];
/// Dense chunks need large disks, which take long to fill.
const DENSE_DISKS_MAX: usize = 6;

/// How much of each chunk the guest has written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Density {
    Dense,
    Sparse,
}

impl Density {
    /// Returns the range of the blocks in a chunk.
    pub fn blocks(self) -> Range<u64> {
        match self {
            Density::Dense => 256..257,
            Density::Sparse => 32..65,
        }
    }

    pub fn draw_disk_mib(self, rng: &mut Rng) -> u32 {
        match self {
            Density::Dense => rng.range(14, 25) as u32,
            Density::Sparse => rng.range(5, 13) as u32,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Shape {
    /// The size of each disk of each host, in MiB. The hosts are dealt over the racks or the sites in turn.
    pub hosts: Vec<Vec<u32>>,
    /// With racks, they are the failure domain of all files.
    pub racks: u32,
    pub sites: u32,
    /// The replicas of each file.
    pub files: Vec<Replicas>,
    /// The value of `mds.alloc.strict_domains`.
    pub is_strict: bool,
    pub density: Density,
}

impl Shape {
    /// Returns hosts without racks or sites, and one sparse file.
    pub fn of_hosts(hosts: &[&[u32]], replicas: Replicas) -> Shape {
        Shape {
            hosts: hosts.iter().map(|disks| disks.to_vec()).collect(),
            racks: 0,
            sites: 0,
            files: vec![replicas],
            is_strict: true,
            density: Density::Sparse,
        }
    }

    pub fn draw(rng: &mut Rng) -> Shape {
        let mut racks = 0;
        let mut sites = 0;
        let host_count = match rng.below(10) {
            0..2 => {
                racks = rng.range(2, 5) as u32;
                rng.range(racks.into(), 7)
            }
            2..4 => {
                sites = 2;
                rng.range(2, 7)
            }
            4 => {
                sites = 3;
                rng.range(3, 7)
            }
            5 => 3,
            _ => rng.range(1, 7),
        };
        let disks_min = if host_count == 1 { 2 } else { 1 };
        let disk_counts = Vec::from_iter((0..host_count).map(|_| rng.range(disks_min, 4) as usize));
        let is_small = disk_counts.iter().sum::<usize>() <= DENSE_DISKS_MAX;
        let density = if is_small && rng.percent(40) { Density::Dense } else { Density::Sparse };
        let mut hosts = Vec::new();
        for count in disk_counts {
            hosts.push(Vec::from_iter((0..count).map(|_| density.draw_disk_mib(rng))));
        }
        let layouts: &[Replicas] = if sites == 2 { &TWO_SITE_LAYOUTS } else { &LAYOUTS };
        let mut files = Vec::from_iter((0..3).map(|_| layouts[rng.below(layouts.len() as u64) as usize]));
        if rng.percent(70) {
            files = vec![files[0]; files.len()];
        }
        Shape { hosts, racks, sites, files, is_strict: rng.percent(60), density }
    }
}
