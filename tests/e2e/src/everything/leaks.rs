//! Checks that memory, descriptors, space and processes do not leak.

use super::layout::{HOSTS, SPARED_HOST, services};
use super::site::Site;
use super::status::{self, items};
use anyhow::{Context, Result, ensure};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use testkit::procfs;

/// A process is checked if it has this many samples.
const MIN_SAMPLES: usize = 9;
/// Memory may grow by a tenth and this much, because allocators and caches keep their peak.
const MEMORY_SLACK_KIB: u64 = 4096;
/// Connections come and go with the placement of replicas.
const DESCRIPTOR_SLACK: u64 = 8;

/// The anonymous memory in KiB and the number of descriptors of each process, while the cluster is recovered.
#[derive(Default)]
pub struct Usage(BTreeMap<(usize, String, Pid), Vec<[u64; 2]>>);

impl Usage {
    pub fn sample(&mut self, site: &Site) -> Result<()> {
        for host in HOSTS {
            for process in site.processes(host)?.into_iter().filter(|process| process.is_product) {
                let descriptors = std::fs::read_dir(format!("/proc/{}/fd", process.pid)).map(Iterator::count);
                if let (Some(memory), Ok(descriptors)) = (procfs::memory(process.pid, "RssAnon"), descriptors) {
                    self.0.entry((host, process.kind, process.pid)).or_default().push([memory, descriptors as u64]);
                }
            }
        }
        Ok(())
    }

    /// Compares the medians of the first and the last third of each process's samples. Returns the number of processes.
    pub fn check(&self, site: &Site) -> usize {
        let long_lived = Vec::from_iter(self.0.iter().filter(|(_, samples)| samples.len() >= MIN_SAMPLES));
        for ((host, kind, _), samples) in &long_lived {
            let third = samples.len() / 3;
            let ([memory, descriptors], [last_memory, last_descriptors]) =
                (medians(&samples[..third]), medians(&samples[samples.len() - third..]));
            let text = format!(
                "{kind} on host{host} went from {memory} to {last_memory} KiB, and from {descriptors} to \
                 {last_descriptors} descriptors, in {} samples",
                samples.len()
            );
            if last_memory > memory + memory / 10 + MEMORY_SLACK_KIB
                || last_descriptors > descriptors + DESCRIPTOR_SLACK
            {
                site.monitor.report(format!("{text}: {samples:?}"));
            } else if *host == SPARED_HOST {
                site.monitor.log(&text);
            }
        }
        long_lived.len()
    }
}

fn medians(samples: &[[u64; 2]]) -> [u64; 2] {
    [0, 1].map(|index| {
        let mut values = Vec::from_iter(samples.iter().map(|sample| sample[index]));
        values.sort();
        values[values.len() / 2]
    })
}

/// Deletes all data, and waits until the servers have freed its space.
pub fn check_space(site: &Site) -> Result<()> {
    site.sh(1, "pstorage ha remove db; pstorage iscsi stop -t soak; rm -r $MOUNT/files")?;
    site.retry("the deletion of the target", || site.sh(1, "pstorage iscsi delete -t soak"))?;
    let list = site.json(1, "volume list")?;
    for volume in items(list.get("volumes").unwrap_or(&list)) {
        let name = volume["name"].as_str().context("a volume has no name")?;
        let delete = format!("pstorage volume delete {name} --with-snapshots");
        site.retry("the deletion of the volumes", || site.sh(1, &delete))?;
    }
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
