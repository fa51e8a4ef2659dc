//! Hosts whose processes, shared memory and page cache are each in one memory cgroup.

use super::HOSTS;
use crate::filesystem::memory_limits::cgroup::Cgroup;
use anyhow::{Result, ensure};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use testkit::hosts::Operator;
use testkit::product::{self, CommandOutput};
use testkit::stress::Access;

/// `MemTotal` of a machine with 2 GiB.
pub const MEMORY: u64 = 1960 << 20;
/// A file in memory of this size stands for the kernel, the system's services and the programs' code.
const SYSTEM: u64 = 384 << 20;
/// It only guards against hangs.
const TIMEOUT: Duration = Duration::from_secs(600);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

pub struct Machines {
    /// Declared before the cgroups, which can be removed only when they are empty.
    operator: Mutex<Operator>,
    cgroups: Vec<Cgroup>,
    dir: PathBuf,
}

#[derive(Clone, Copy)]
pub struct Machine<'a> {
    all: &'a Machines,
    pub number: usize,
}

impl Machines {
    pub fn create(program: &Path, dir: &Path) -> Result<Machines> {
        let create = |host| Cgroup::new(&format!("pstorage-small-{}-{host}", std::process::id()), MEMORY);
        let cgroups = HOSTS.into_iter().map(create).collect::<Result<Vec<_>>>()?;
        let mut operator = Operator::with_system_directories(program, dir, HOSTS.len())?;
        HOSTS
            .into_iter()
            .zip(&cgroups)
            .for_each(|(host, cgroup)| operator.set_prologue(host, cgroup.script_to_enter()));
        let machines = Machines { operator: Mutex::new(operator), cgroups, dir: dir.into() };
        HOSTS.into_iter().try_for_each(|host| machines.get(host).occupy_system_memory())?;
        Ok(machines)
    }

    pub fn get(&self, number: usize) -> Machine<'_> {
        Machine { all: self, number }
    }

    fn operator(&self) -> MutexGuard<'_, Operator> {
        self.operator.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `work`, which fails if the kernel kills a process meanwhile. Also returns the most memory that each host could not
    /// have reclaimed, without [`SYSTEM`].
    pub fn watch<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> (Result<T>, [u64; HOSTS.len()]) {
        let mut peaks = [0; HOSTS.len()];
        let result = std::thread::scope(|scope| {
            let worker = scope.spawn(work);
            while !worker.is_finished() {
                for (peak, cgroup) in peaks.iter_mut().zip(&self.cgroups) {
                    *peak = cgroup.unreclaimable()?.saturating_sub(SYSTEM).max(*peak);
                }
                std::thread::sleep(SAMPLE_INTERVAL);
            }
            let result = worker.join().expect("the test has panicked");
            // A kill explains most other failures.
            for (host, cgroup) in HOSTS.into_iter().zip(&self.cgroups) {
                let kills = cgroup.oom_kills()?;
                ensure!(kills == 0, "host{host} ran out of memory, and the kernel has killed {kills} processes");
            }
            result
        });
        (result, peaks)
    }
}

impl Machine<'_> {
    /// Unlike [`Operator::run`], it lets other threads run their commands meanwhile.
    fn output(&self, script: &str) -> Result<CommandOutput> {
        let command = self.all.operator().command(self.number, script)?;
        product::run(command, script, &self.all.dir, TIMEOUT)
    }

    /// Repeats a script while it fails with an error that `is_transient`.
    fn run_while(&self, script: &str, is_transient: impl Fn(&str) -> bool) -> Result<String> {
        let started = Instant::now();
        loop {
            let CommandOutput { status, stdout, stderr, .. } = self.output(script)?;
            if status.success() {
                return Ok(stdout);
            }
            let may_repeat = is_transient(&stderr) && started.elapsed() < TIMEOUT;
            ensure!(may_repeat, "host{}: `{script}` failed with {status}: {stdout}{stderr}", self.number);
            std::thread::sleep(Duration::from_secs(1));
        }
    }

    pub fn run(&self, script: &str) -> Result<String> {
        self.run_while(script, |_| false)
    }

    pub fn retry(&self, script: &str) -> Result<()> {
        self.run_while(script, |_| true).map(drop)
    }

    fn occupy_system_memory(&self) -> Result<()> {
        self.run(&format!("fallocate -l {SYSTEM} /dev/shm/system")).map(drop)
    }

    pub fn mount(&self) -> Result<()> {
        self.retry("test -S /run/pstorage/nbd/mycl.sock; mkdir -p /mnt/mycl; pstorage mount /mnt/mycl")
    }

    pub fn power_cycle(&self, outage: Duration) -> Result<()> {
        self.all.operator().hosts.power_cut(self.number)?;
        std::thread::sleep(outage);
        self.all.operator().boot(self.number)?;
        self.occupy_system_memory()?;
        self.mount()
    }
}

impl Access for Machine<'_> {
    fn command(&self, arguments: &str) -> Result<()> {
        self.run_while(&format!("pstorage {arguments}"), testkit::native_snapshots::is_transient).map(drop)
    }

    fn nbd_socket(&self) -> Result<PathBuf> {
        let init = self.all.operator().hosts.host(self.number).namespaces()?.init_pid();
        Ok(format!("/proc/{init}/root/run/pstorage/nbd/mycl.sock").into())
    }
}
