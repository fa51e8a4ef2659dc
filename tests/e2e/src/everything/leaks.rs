//! Checks that memory, descriptors, space and processes do not leak.

use super::layout::{HOSTS, SPARED_HOST, services};
use super::site::Site;
use super::status::{self, items};
use anyhow::{Context, Result, ensure};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::ops::Range;
use testkit::procfs;

/// A process counts in a third of the rounds if it has this many samples there.
const MIN_SAMPLES: usize = 9;
/// Memory may grow by a tenth and this much, because buffers fill and empty.
const MEMORY_SLACK_KIB: u64 = 4096;
/// The freed memory that the allocator of a daemon retains at most.
const RETAINED_KIB: u64 = 64 << 10;
/// Connections come and go with the placement of replicas.
const DESCRIPTOR_SLACK: u64 = 8;

#[derive(Clone, Copy, Debug)]
struct Sample {
    round: usize,
    /// Anonymous memory in KiB.
    memory: u64,
    descriptors: u64,
}

/// The samples of each process by its kind, taken while the cluster is recovered.
#[derive(Default)]
pub struct Usage {
    kinds: BTreeMap<String, BTreeMap<(usize, Pid), Vec<Sample>>>,
    rounds: usize,
}

impl Usage {
    pub fn sample(&mut self, site: &Site) -> Result<()> {
        for host in HOSTS {
            for process in site.processes(host)?.into_iter().filter(|process| process.is_product) {
                let descriptors = std::fs::read_dir(format!("/proc/{}/fd", process.pid)).map(Iterator::count);
                if let (Some(memory), Ok(descriptors)) = (procfs::memory(process.pid, "RssAnon"), descriptors) {
                    let sample = Sample { round: self.rounds, memory, descriptors: descriptors as u64 };
                    self.kinds.entry(process.kind).or_default().entry((host, process.pid)).or_default().push(sample);
                }
            }
        }
        self.rounds += 1;
        Ok(())
    }

    /// Compares each process in the last third of the rounds with the largest of its kind in the first third. Its own past would
    /// not do, because it may have just started then, or have become a leader since. Such a change happens once, so a process must
    /// also not grow from each third to the next. Returns the number of processes.
    pub fn check(&self, site: &Site) -> usize {
        let (third, mut checked) = (self.rounds / 3, 0);
        // The hosts inherit this setting. It finds smaller leaks, but is not the one that users have.
        let retained = if host::allocator::is_retention_off() { 0 } else { RETAINED_KIB };
        for (kind, processes) in &self.kinds {
            let early = Vec::from_iter(processes.values().map(|samples| within(samples, 0..third)));
            let memory = early.iter().filter_map(|samples| median(samples, |sample| sample.memory)).max();
            let descriptors = early.iter().flatten().map(|sample| sample.descriptors).max();
            for ((host, _), samples) in processes {
                let late = within(samples, self.rounds - third..self.rounds);
                let last = median(&late, |sample| sample.memory).zip(median(&late, |sample| sample.descriptors));
                let Some(((memory, descriptors), last)) = memory.zip(descriptors).zip(last) else { continue };
                let text = format!(
                    "{kind} on host{host} has {} KiB and {} descriptors, where its kind had {memory} and {descriptors}",
                    last.0, last.1
                );
                let history = Vec::from_iter(samples.iter().map(|sample| (sample.memory, sample.descriptors)));
                if has_grown(memory, last.0.saturating_sub(retained))
                    || last.1 > descriptors + DESCRIPTOR_SLACK
                    || self.keeps_growing(samples)
                {
                    site.monitor.report(format!("{text}: {history:?}"));
                } else if *host == SPARED_HOST {
                    site.monitor.log(&format!("{text}: {history:?}"));
                }
                checked += 1;
            }
        }
        checked
    }

    fn keeps_growing(&self, samples: &[Sample]) -> bool {
        let third = self.rounds / 3;
        let thirds = [0..third, third..self.rounds - third, self.rounds - third..self.rounds];
        let medians = thirds.map(|rounds| median(&within(samples, rounds), |sample| sample.memory));
        matches!(medians, [Some(first), Some(second), Some(last)] if has_grown(first, second) && has_grown(second, last))
    }
}

fn has_grown(before: u64, after: u64) -> bool {
    after > before + before / 10 + MEMORY_SLACK_KIB
}

fn within(samples: &[Sample], rounds: Range<usize>) -> Vec<Sample> {
    samples.iter().copied().filter(|sample| rounds.contains(&sample.round)).collect()
}

fn median(samples: &[Sample], value: impl Fn(&Sample) -> u64) -> Option<u64> {
    let mut values = Vec::from_iter(samples.iter().map(value));
    values.sort();
    (values.len() >= MIN_SAMPLES).then(|| values[values.len() / 2])
}

/// Deletes all data, and waits until the servers have freed its space.
pub fn check_space(site: &Site) -> Result<()> {
    site.sh(1, "pstorage ha remove db; pstorage iscsi stop -t soak; rm -r $MOUNT/files $MOUNT/share")?;
    site.retry("the deletion of the target", || site.sh(1, "pstorage iscsi delete -t soak"))?;
    let list = site.json(1, "volume list")?;
    for volume in items(list.get("volumes").unwrap_or(&list)) {
        let name = volume["name"].as_str().context("a volume has no name")?;
        let delete = format!("pstorage volume delete {name} --with-snapshots --purge");
        site.retry("the deletion of the volumes", || site.sh(1, &delete))?;
    }
    site.sh(1, "pstorage volume purge --all")?;
    site.retry("the space to return", || {
        let status = status::ensure_redundant(site)?;
        let stripes = status["erasure_coding"]["stripes"]["total"].as_u64().unwrap_or(0);
        let [replicas, bytes] = ["/copies", "/allocated"].map(|key| status::total(&status, key));
        let chunks = &status["report"]["chunks"];
        ensure!(
            *chunks == 0 && stripes + replicas + bytes == 0,
            "{chunks} chunks, {stripes} stripes, {replicas} replicas and {bytes} bytes remain"
        );
        Ok(())
    })
}

/// Stops all services, after which no process may remain.
pub fn check_processes(site: &Site) -> Result<()> {
    for service in ["mount", "nbd", "agent", "csd", "mdsd"] {
        let mut hosts = HOSTS.filter(|host| services(*host).contains(&service));
        hosts.try_for_each(|host| site.sh(host, &format!("stop {service}")).map(drop))?;
    }
    site.retry("all processes to exit", || {
        HOSTS.into_iter().try_for_each(|host| {
            let kinds = Vec::from_iter(site.processes(host)?.into_iter().map(|process| process.kind));
            ensure!(kinds.len() == 1, "host{host} runs more than its init process: {kinds:?}");
            Ok(())
        })
    })
}
