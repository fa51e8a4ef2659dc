//! Files that keep the cluster more than 70 % full.

use super::layout::HOSTS;
use super::site::Site;
use anyhow::{Context, Result, ensure};
use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// The other workloads need and free a few percent. `status` warns from 80 % on.
const PERCENT_USED: RangeInclusive<u64> = 73..=77;
const PERCENT_USED_MIN: u64 = 70;
/// With its four replicas, a file takes about 1 % of the space.
const FILE_BYTES: usize = 12 << 20;

#[derive(Default)]
pub struct Ballast {
    /// The oldest comes first.
    files: VecDeque<String>,
    created: usize,
    /// The space after the latest adjustment.
    adjusted: Option<Space>,
    /// The percentages that were used after each fault, before the files were adjusted. Space that the fault has added to the
    /// total does not count.
    samples: Vec<u64>,
}

impl Ballast {
    /// Adds or deletes files until the cluster is as full as it should be. All hosts must run.
    pub fn adjust(&mut self, site: &Site) -> Result<()> {
        let mut space = Space::measure(site)?;
        if let Some(before) = self.adjusted {
            // A mount that has failed gives back its reservation for write-back, which is 6 % of these small disks.
            self.samples.push(Space { total: space.total.min(before.total), ..space }.percent_used());
        }
        if space.percent_used() > *PERCENT_USED.end() {
            self.delete_oldest(site)?;
        }
        while space.percent_used() < *PERCENT_USED.start() {
            // The servers report their space with a delay, so the steps get smaller towards the end.
            for _ in 0..(PERCENT_USED.start() - space.percent_used()).div_ceil(3) {
                self.add(site)?;
            }
            std::thread::sleep(std::time::Duration::from_secs(2));
            space = Space::measure(site)?;
        }
        self.adjusted = Some(space);
        Ok(())
    }

    fn add(&mut self, site: &Site) -> Result<()> {
        self.created += 1;
        let name = format!("/ballast-{}", self.created);
        site.sh(site.pick(HOSTS), &format!("content {name} {FILE_BYTES} >ballast; pstorage fs put -q ballast {name}"))?;
        self.files.push_back(name);
        Ok(())
    }

    fn delete_oldest(&mut self, site: &Site) -> Result<()> {
        let name = self.files.pop_front().context("the workloads alone fill the cluster")?;
        let compare =
            format!("rm -f ballast; pstorage fs get -q {name} ballast; cmp ballast <(content {name} {FILE_BYTES})");
        site.sh(site.pick(HOSTS), &format!("{compare}; pstorage fs rm {name}")).map(drop)
    }

    /// Verifies and deletes all files, and returns how full the cluster has been.
    pub fn finish(mut self, site: &Site) -> Result<String> {
        while !self.files.is_empty() {
            self.delete_oldest(site)?;
        }
        let range = self.samples.iter().min().copied().zip(self.samples.iter().max());
        let (lowest, highest) = range.context("the space was never measured")?;
        ensure!(lowest > PERCENT_USED_MIN, "only {lowest} % of the space was used");
        Ok(format!("{lowest} to {highest} % of the space was used"))
    }
}

#[derive(Clone, Copy)]
struct Space {
    used: u64,
    total: u64,
}

impl Space {
    /// Adds up the servers' own figures, which release 0.4 has too. The free space excludes their margins.
    fn measure(site: &Site) -> Result<Space> {
        let status = site.retry("the use of the space", || super::status::ensure_redundant(site))?;
        let [used, free] = ["/allocated", "/free"].map(|key| super::status::total(&status, key));
        Ok(Space { used, total: used + free })
    }

    fn percent_used(self) -> u64 {
        self.used * 100 / self.total.max(1)
    }
}
