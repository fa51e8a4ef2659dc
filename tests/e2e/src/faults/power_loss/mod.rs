//! Verifies the guarantees of each durability mode with real processes, on hosts whose disks drop unflushed data on
//! power loss. `--options` sets the mount options of the part `mount`.

mod history;
mod mount;
pub mod writer;

use anyhow::{Context, Result, bail};
use client::{ClientAnswer, ClientOp};
use history::History;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::library_client::LibraryClient;
use testkit::power_loss_cluster::{HOSTS, KINDS, PowerLossCluster};
use testkit::process::Process;
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::work_dir::WorkDir;
use types::{ChunkId, InodeId, View};
use wire::LeaseKind;
use wire::names::{MetaOp, MetaOutcome};
use writer::{BLOCK, BLOCKS, FILES, WriterArgs};

const ROUNDS: u64 = 5;
/// Deadline for a write to be acknowledged after the last server has restarted.
const RECOVERY_DEADLINE: Duration = Duration::from_secs(60);
/// Deadline for all replicas to be restored.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(90);
/// Number of writes that must be acknowledged before the fault is injected.
const WARMUP_WRITES: u64 = 200;

/// The fault to inject.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    /// kill -9 of some or all servers.
    Kills,
    /// One host loses power.
    OneHost,
    /// All hosts lose power at once.
    AllHosts,
    /// The writing client dies.
    Writer,
}
const FAULTS: [(Fault, &str); 4] =
    [(Fault::Kills, "kills"), (Fault::OneHost, "one-host"), (Fault::AllHosts, "all-hosts"), (Fault::Writer, "writer")];

/// Totals over all rounds.
#[derive(Default)]
struct Totals {
    rounds: u64,
    acked: u64,
    flushes: u64,
    /// Number of blocks that reverted to an older version where that is allowed.
    reverted: u64,
    loss_reports: u64,
    compared: u64,
    max_recovery: Duration,
}

/// Runs the test and returns its result line. `--only` selects durability modes and faults.
pub fn run(a: &Arguments) -> Result<String> {
    let (modes, rows) = (["flush", "sync"], [&FAULTS.map(|r| r.1)[..], &["mount"]].concat());
    a.validate_parts(&[&modes[..], &rows[..]].concat())?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut sums = Totals::default();
    let part = |names: &[&str], name: &str| !a.only.iter().any(|o| names.contains(&o.as_str())) || a.is_selected(name);
    for sync in [false, true] {
        let durability = if sync { "sync" } else { "flush" };
        if !part(&modes, durability) {
            continue;
        }
        let machines = PowerLossCluster::new(&product, &work_dir.dir().join(durability), durability, a.seed)?;
        let mut t =
            Fixture { machines, sync, rng: Rng::from_parts(&[a.seed, u64::from(sync)]), inodes: Vec::new(), round: 0 };
        t.machines.dev().wait_healthy(HEALTHY_TIMEOUT)?;
        for turn in 0..a.rounds.unwrap_or(ROUNDS) {
            for (fault, name) in FAULTS.into_iter().filter(|r| part(&rows, r.1)) {
                let line = t.run_round(work_dir.dir(), fault, turn, &mut sums);
                println!(
                    "{durability} {name} {turn}: {}",
                    line.with_context(|| format!("{durability} {name} {turn}"))?
                );
            }
            if part(&rows, "mount") {
                let line = t.run_mount_round(work_dir.dir(), &a.options);
                println!("{durability} mount {turn}: {}", line.with_context(|| format!("{durability} mount {turn}"))?);
                sums.rounds += 1;
            }
        }
        // Include one block beyond the writer's range, which the second client writes.
        let bytes = (u32::from(BLOCKS) * 2 + 1) * BLOCK as u32;
        let chunks = t.chunks()?;
        sums.compared += t.machines.compare_replicas(&chunks, bytes)?;
    }
    let line = format!(
        "{} rounds, {} writes and {} flushes acknowledged; no guaranteed data lost; {} unflushed blocks \
         reverted after power loss on all hosts, reported by {} failed flushes; service restored within \
         {:.1} s; {} blocks identical on all replicas",
        sums.rounds,
        sums.acked,
        sums.flushes,
        sums.reverted,
        sums.loss_reports,
        sums.max_recovery.as_secs_f64(),
        sums.compared
    );
    work_dir.remove()?;
    Ok(line)
}

struct Fixture {
    machines: PowerLossCluster,
    sync: bool,
    rng: Rng,
    /// Inodes of all files written so far.
    inodes: Vec<InodeId>,
    round: u64,
}

impl Fixture {
    fn run_round(&mut self, dir: &Path, fault: Fault, turn: u64, sums: &mut Totals) -> Result<String> {
        self.round += 1;
        let start_time = Instant::now();
        let dir = dir.join(if self.sync { "sync" } else { "flush" });
        let m = WriterArgs { repo: self.machines.repo(), dir, round: self.round };
        let mut c = Command::new(std::env::current_exe()?);
        c.arg("power-loss-writer").args(m.arguments());
        let mut p = Process::start("writer", c, &m.dir.join("writer.log"))?;
        let mut h = LogFollower { history: History::default(), at: 0 };
        let warm = |h: &History| h.acks >= WARMUP_WRITES;
        h.wait_until(&m, &mut p, "the writer to warm up", RECOVERY_DEADLINE, warm)?;
        std::thread::sleep(Duration::from_millis(self.rng.below(1000)));

        let killed = ::host::clock::now().0;
        let what = self.inject_fault(fault, turn, &mut p)?;
        std::fs::write(m.fault_file(), "")?;
        std::thread::sleep(Duration::from_millis(150 + self.rng.below(1350)));
        let started = ::host::clock::now().0;
        self.machines.start_all()?;
        let starting = Instant::now();
        let mut link = LibraryClient::open(&testkit::dev_cluster::read_cluster_address(&m.repo)?, RECOVERY_DEADLINE)?;
        if fault == Fault::Writer {
            h.read(&m)?;
            let ino = h.history.files.get(&0).context("the writer created no file")?;
            let op = ClientOp::Write {
                ino: InodeId(*ino),
                offset: u64::from(BLOCKS) * 2 * BLOCK as u64,
                data: writer::content(self.round, 0, 0, 0),
                buffered: false,
            };
            link.run(op, RECOVERY_DEADLINE)?.context("a write by a second client failed")?;
        } else {
            let back = |h: &History| h.times.iter().rev().take_while(|t| t.1 > started).any(|t| t.0 > killed);
            h.wait_until(&m, &mut p, "a write to be acknowledged after the fault", RECOVERY_DEADLINE, back)?;
        }
        let back = starting.elapsed();
        if fault != Fault::Writer {
            std::thread::sleep(Duration::from_millis(300));
            std::fs::write(m.stop_file(), "")?;
            let status = p.wait(RECOVERY_DEADLINE * 2)?;
            if !status.success() {
                bail!("the writer exited with {status}: {}", p.output()?.lines().last().unwrap_or_default());
            }
        }
        h.read(&m)?;
        let h = h.history;
        let (reverted, loss_reports) = self.verify(&mut link, fault, &h, started)?;
        link.close()?;
        self.machines.check()?;
        let healthy = self.machines.dev().wait_healthy(HEALTHY_TIMEOUT)?;
        sums.rounds += 1;
        sums.acked += h.acks;
        sums.flushes += h.flushes;
        sums.reverted += reverted;
        sums.loss_reports += loss_reports;
        sums.max_recovery = sums.max_recovery.max(back);
        Ok(format!(
            "{what}; {} writes, {} flushes, {reverted} blocks reverted, {loss_reports} flushes reported a loss; \
             service restored after {:.1} s, healthy {:.1} s later; {:.1} s in total",
            h.acks,
            h.flushes,
            back.as_secs_f64(),
            healthy.as_secs_f64(),
            start_time.elapsed().as_secs_f64()
        ))
    }

    fn inject_fault(&mut self, fault: Fault, turn: u64, writer: &mut Process) -> Result<String> {
        match fault {
            Fault::Kills => {
                let all: Vec<(usize, &str)> = (0..HOSTS).flat_map(|h| KINDS.map(|k| (h, k))).collect();
                let some: Vec<(usize, &str)> = match turn {
                    0 => all,
                    1 => all.into_iter().filter(|v| v.1 == "cs").collect(),
                    2 => all.into_iter().filter(|v| v.1 == "mds").collect(),
                    _ => {
                        let mask = 1 + self.rng.below((1 << all.len()) - 1);
                        all.into_iter().enumerate().filter(|(i, _)| mask >> i & 1 == 1).map(|(_, v)| v).collect()
                    }
                };
                self.machines.kill(&some)?;
                let names: Vec<String> = some.iter().map(|(h, k)| format!("{k}{}", h + 1)).collect();
                Ok(format!("killed {}", names.join(" ")))
            }
            Fault::OneHost => {
                let h = self.rng.below(HOSTS as u64) as usize;
                self.machines.power_loss(&[h])?;
                Ok(format!("host {} lost power", h + 1))
            }
            Fault::AllHosts => {
                self.machines.power_loss(&PowerLossCluster::all())?;
                Ok("all hosts lost power".into())
            }
            Fault::Writer => {
                writer.kill9()?;
                Ok("writer killed".into())
            }
        }
    }

    /// Reads all blocks and checks them against the durability guarantee. Returns the number of reverted blocks and the
    /// number of flushes that reported a loss.
    fn verify(&mut self, link: &mut LibraryClient, fault: Fault, h: &History, back: u64) -> Result<(u64, u64)> {
        let keeps_acked = self.sync || fault != Fault::AllHosts;
        if h.errors > 0 {
            bail!("{} writes or flushes failed; see the writer's log", h.errors);
        }
        let (mut violations, mut reverted_in_all, mut told_in_all) = (Vec::new(), 0, 0);
        for file in 0..FILES {
            let ino = InodeId(*h.files.get(&file).context("the writer did not create all files")?);
            let length = u32::from(BLOCKS) * 2 * BLOCK as u32;
            let data = match link.run(ClientOp::Read { ino, offset: 0, length }, RECOVERY_DEADLINE)? {
                Ok(ClientAnswer::Data(d)) => d,
                Ok(other) => bail!("unexpected reply to a read of file {file}: {other:?}"),
                Err(e) => bail!("failed to read file {file}: {e}"),
            };
            let mut reverted = 0;
            for block in 0..BLOCKS * 2 {
                let key = (file, block);
                let at = usize::from(block) * BLOCK;
                let bytes = data.get(at..at + BLOCK).unwrap_or(&[]);
                let found = writer::version_of(self.round, file, block, bytes)?;
                let acked = h.blocks.get(&key).map_or(0, |b| b.acked);
                if !h.is_allowed(key, found, keeps_acked, back) {
                    let b = h.blocks.get(&key).cloned().unwrap_or_default();
                    let newest = &b.submitted[b.submitted.len().saturating_sub(4)..];
                    violations.push(format!(
                        "file {file} block {block} holds version {found}; acknowledged {}, flushed {}, last written {newest:?}",
                        b.acked, b.flushed
                    ));
                }
                reverted += u64::from(found < acked);
            }
            let loss_reports = h.lost.get(&file).copied().unwrap_or(0);
            let right = match (keeps_acked, reverted) {
                (true, _) => loss_reports == 0,
                // Lost blocks may have been overwritten before this check.
                (false, 0) => loss_reports <= 1,
                (false, _) => loss_reports == 1,
            };
            if !right {
                violations.push(format!(
                    "file {file} ({ino:?}): {reverted} blocks reverted, {loss_reports} flushes reported a loss"
                ));
            }
            (reverted_in_all, told_in_all) = (reverted_in_all + reverted, told_in_all + loss_reports);
            self.inodes.push(ino);
        }
        if violations.is_empty() {
            return Ok((reverted_in_all, told_in_all));
        }
        let n = violations.len();
        violations.truncate(12);
        bail!("{n} violations in the files of round {}: {}", self.round, violations.join("; "))
    }
}

impl Fixture {
    /// Returns the chunks of all files with their current views.
    fn chunks(&self) -> Result<Vec<(ChunkId, View)>> {
        let mut link = LibraryClient::open(
            &testkit::dev_cluster::read_cluster_address(&self.machines.repo())?,
            RECOVERY_DEADLINE,
        )?;
        let mut all = Vec::new();
        for ino in &self.inodes {
            let op = ClientOp::Meta { op: MetaOp::Info { ino: *ino }, want: LeaseKind::None };
            match link.run(op, RECOVERY_DEADLINE)? {
                Ok(ClientAnswer::Meta(MetaOutcome::Info { chunks, .. })) if !chunks.is_empty() => {
                    all.extend(chunks.into_iter().map(|(_, chunk, view)| (chunk, view)));
                }
                Ok(other) => bail!("unexpected reply to the chunk query for {ino:?}: {other:?}"),
                Err(e) => bail!("failed to query the chunks of {ino:?}: {e}"),
            }
        }
        link.close()?;
        Ok(all)
    }
}

/// Incrementally reads the writer's growing log.
struct LogFollower {
    history: History,
    at: usize,
}
impl LogFollower {
    fn read(&mut self, m: &WriterArgs) -> Result<()> {
        let news = writer::read_log_from(&m.log(), self.at)?;
        self.at += self.history.read(&news)?;
        Ok(())
    }
    fn wait_until(
        &mut self,
        m: &WriterArgs,
        p: &mut Process,
        what: &str,
        timeout: Duration,
        done: impl Fn(&History) -> bool,
    ) -> Result<()> {
        let started = Instant::now();
        loop {
            self.read(m)?;
            if done(&self.history) {
                return Ok(());
            }
            if let Some(status) = p.try_wait()? {
                bail!("the writer exited with {status}: {}", p.output()?.lines().last().unwrap_or_default());
            }
            if started.elapsed() > timeout {
                bail!(
                    "timed out after {} s waiting for {what}; {} writes acknowledged",
                    timeout.as_secs(),
                    self.history.acks
                );
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}
