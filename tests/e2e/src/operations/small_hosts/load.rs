//! What the hosts do at the same time: bursts on thin clones with snapshots, small and large files, and a backup.
//!
//! The NBD clients stand for guests, and run outside the hosts' cgroups.

use super::HOSTS;
use super::machine::{Machine, Machines};
use anyhow::Result;
use std::thread::ScopedJoinHandle;
use testkit::rng::Rng;
use testkit::stress::{Access, Burst, Volume};

/// Each has three connections, with 128 requests in flight on each.
const CLONES_PER_HOST: u64 = 3;
const THIN_STRIDE: u64 = 16 << 30;
/// The requests of a mixed burst on each connection, for each MiB of a clone.
const REQUESTS_PER_MIB: u64 = 3;
/// The files of each of the two small sizes, for each MiB of a clone.
const FILES_PER_MIB: u64 = 8;

pub struct Load<'a> {
    machines: &'a Machines,
    template: Volume,
    seed: u64,
    bytes: u64,
    runs: u64,
}

/// What a load has left: volumes with the hosts that may open them, and the hosts that have written files.
pub struct Written {
    volumes: Vec<(usize, Volume)>,
    hosts: Vec<usize>,
}

fn join_all<T>(threads: Vec<ScopedJoinHandle<'_, Result<T>>>) -> Result<Vec<T>> {
    threads.into_iter().map(|thread| thread.join().expect("a load has panicked")).collect()
}

impl<'a> Load<'a> {
    /// `bytes` is the data in each clone.
    pub fn prepare(machines: &'a Machines, seed: u64, bytes: u64) -> Result<Load<'a>> {
        let first = &machines.get(1);
        let mut template = Volume::create(first, "template", "", bytes, Some(THIN_STRIDE))?;
        template.fill(first)?;
        Ok(Load { machines, template: template.snapshot(first)?, seed, bytes, runs: 0 })
    }

    /// Loads these hosts while `meanwhile` runs.
    pub fn run(&mut self, hosts: &[usize], meanwhile: impl FnOnce() -> Result<()>) -> Result<Written> {
        self.runs += 1;
        let load = &*self;
        std::thread::scope(|scope| {
            let (mut volumes, mut files) = (Vec::new(), Vec::new());
            for machine in hosts.iter().map(|host| load.machines.get(*host)) {
                volumes.extend((0..CLONES_PER_HOST).map(|n| scope.spawn(move || load.load_clone(machine, n))));
                files.push(scope.spawn(move || load.write_files(machine)));
            }
            meanwhile()?;
            join_all(files)?;
            Ok(Written { volumes: join_all(volumes)?, hosts: hosts.into() })
        })
    }

    /// The first clone of a host is also backed up and restored.
    fn load_clone(&self, machine: Machine<'_>, number: u64) -> Result<(usize, Volume)> {
        let (host, requests) = (machine.number, ((self.bytes >> 20) * REQUESTS_PER_MIB) as usize);
        let (name, rng) =
            (format!("clone{host}-{number}"), Rng::from_parts(&[self.seed, self.runs, host as u64, number]));
        let mut clone = self.template.create_clone(&machine, &name)?;
        let mut totals = clone.load(&machine, &rng, Burst::Mixed, requests)?;
        totals += clone.fill(&machine)?;
        if number == 0 {
            machine.command(&format!("backup create {name}"))?;
            machine.command(&format!("backup restore {name} --as {name}-restored"))?;
            let mut restored = clone.expect_same_in(&format!("{name}-restored"));
            totals += restored.verify(&machine)?;
            restored.delete(&machine)?;
        }
        let mut snapshot = clone.snapshot(&machine)?;
        for burst in Burst::ALL {
            totals += clone.load(&machine, &rng, burst, requests)?;
        }
        totals += snapshot.verify(&machine)?;
        println!("        {name}: {totals}");
        Ok((host, clone))
    }

    /// The small files are pieces of the large one. Some fit into their inodes, and the others need chunks.
    fn write_files(&self, machine: Machine<'_>) -> Result<()> {
        let (host, large, count) = (machine.number, 2 * self.bytes, (self.bytes >> 20) * FILES_PER_MIB);
        let script = format!(
            "mkdir /mnt/mycl/host{host}; cd /mnt/mycl/host{host}
            head -c {large} /dev/urandom | tee large | cksum >large.sum
            for size in 1500 9000; do head -c $(({count} * size)) large | split -a 5 -b $size - small-$size-; done
            cp large copy; sync -f ."
        );
        machine.run(&script).map(drop)
    }
}

impl Written {
    /// Reads everything at once. The files of a host are read on the next one, which has not cached them.
    pub fn verify_and_delete(self, machines: &Machines) -> Result<()> {
        std::thread::scope(|scope| {
            let verify_volume = |(host, mut volume): (usize, Volume)| {
                scope.spawn(move || {
                    volume.verify(&machines.get(host))?;
                    machines.get(host).command(&format!("volume delete {} --with-snapshots", volume.name))
                })
            };
            let verify_files = |host: usize| {
                let script = format!(
                    "cd /mnt/mycl/host{host}; cksum <large | cmp - large.sum; cksum <copy | cmp - large.sum
                    count=$(($(stat -c %s large) / 2097152 * {FILES_PER_MIB}))
                    for size in 1500 9000; do
                        test \"$(cat small-$size-* | cksum)\" = \"$(head -c $((count * size)) large | cksum)\"
                    done
                    cd ..; rm -r host{host}"
                );
                scope.spawn(move || machines.get(host % HOSTS.len() + 1).run(&script).map(drop))
            };
            let volumes = self.volumes.into_iter().map(verify_volume);
            join_all(volumes.chain(self.hosts.into_iter().map(verify_files)).collect()).map(drop)
        })
    }
}
