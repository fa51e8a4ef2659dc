//! Measures the cluster through the client library and, in the same run, the raw disk through the I/O layer
//! that the servers use.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use client::{ClientAnswer, ClientOp};
use host::buffer::AlignedBuf;
use host::disk::{Directory, DiskDone, DiskOp, FileId, Tag};
use host::real::{Options, RealDisk};
use session::cluster::ClusterSpec;
use session::link::Link;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::InodeId;
use types::rng::Rng;
use wire::LeaseKind;
use wire::names::{MetaOp, MetaOutcome, NewInode};

#[derive(Clone, Debug)]
pub struct BenchOptions {
    /// The duration of each case, on each target.
    pub duration: Duration,
    /// Run only the cases whose name contains this text.
    pub case: Option<String>,
    /// The size of the test file in MiB.
    pub size: u64,
    /// The directory for the raw disk test.
    pub raw: PathBuf,
}

/// Receives the results of a benchmark as they arise.
pub trait Observer {
    /// The test files are ready.
    fn started(&mut self);
    /// Asked before each case.
    fn should_stop(&self) -> bool;
    fn measured(&mut self, case: &Case, cluster: &Measurement, raw: &Measurement);
}

#[derive(Clone, Copy, PartialEq)]
enum Workload {
    RandRead,
    RandWrite,
    WriteFlush,
    SeqWrite,
    SeqRead,
}
pub struct Case {
    pub name: &'static str,
    workload: Workload,
    /// The size of one operation.
    pub bytes: u32,
    depth: usize,
}
/// Random writes run last: the servers keep writing them back for several seconds, which would slow down any later
/// case.
const CASES: [Case; 7] = [
    Case { name: "1M sequential write, QD8", workload: Workload::SeqWrite, bytes: 1 << 20, depth: 8 },
    Case { name: "1M sequential read, QD8", workload: Workload::SeqRead, bytes: 1 << 20, depth: 8 },
    Case { name: "4K random read, QD1", workload: Workload::RandRead, bytes: 4096, depth: 1 },
    Case { name: "4K random read, QD32", workload: Workload::RandRead, bytes: 4096, depth: 32 },
    Case { name: "4K random write, QD1", workload: Workload::RandWrite, bytes: 4096, depth: 1 },
    Case { name: "4K random write, QD32", workload: Workload::RandWrite, bytes: 4096, depth: 32 },
    Case { name: "4K write + flush, QD1", workload: Workload::WriteFlush, bytes: 4096, depth: 1 },
];

#[derive(Default)]
pub struct Measurement {
    pub ops: u64,
    secs: f64,
    micros: Vec<u32>,
    cpu: f64,
}
impl Measurement {
    pub fn ops_per_second(&self) -> f64 {
        self.ops as f64 / self.secs
    }
    pub fn cpu_micros_per_op(&self) -> f64 {
        self.cpu * 1e6 / self.ops.max(1) as f64
    }
    /// Returns the latency in microseconds at `p`, from 0 to 1.
    pub fn percentile(&self, p: f64) -> u32 {
        let i = ((self.micros.len().max(1) - 1) as f64 * p) as usize;
        self.micros.get(i).copied().unwrap_or(0)
    }
}

/// Returns data that cannot be compressed.
fn random_data(rng: &mut Rng, n: usize) -> Bytes {
    let mut b = AlignedBuf::zeroed(n);
    for w in b.as_chunks_mut::<8>().0 {
        w.copy_from_slice(&rng.next().to_le_bytes());
    }
    b.freeze()
}

/// The system under test. It accepts numbered operations and reports which of them have completed.
trait Target {
    fn submit(&mut self, id: u64, what: Workload, offset: u64, data: &Bytes) -> Result<()>;
    fn poll_completed(&mut self) -> Result<Vec<u64>>;
}

fn run_case(t: &mut dyn Target, c: &Case, size: u64, limit: Duration, cpu: &dyn Fn() -> f64) -> Result<Measurement> {
    let mut rng = Rng::new(c.depth as u64);
    let data: Vec<Bytes> = (0..8).map(|_| random_data(&mut rng, c.bytes as usize)).collect();
    let blocks = size / u64::from(c.bytes);
    let mut f = Measurement::default();
    let mut in_flight: BTreeMap<u64, Instant> = BTreeMap::new();
    let (started, cpu_before) = (Instant::now(), cpu());
    let mut next = 0u64;
    loop {
        let time_left = started.elapsed() < limit;
        while time_left && in_flight.len() < c.depth {
            let block = if matches!(c.workload, Workload::SeqRead | Workload::SeqWrite) {
                next % blocks
            } else {
                rng.below(blocks)
            };
            in_flight.insert(next, Instant::now());
            t.submit(next, c.workload, block * u64::from(c.bytes), &data[(next % 8) as usize])?;
            next += 1;
        }
        if in_flight.is_empty() {
            break;
        }
        for id in t.poll_completed()? {
            if let Some(at) = in_flight.remove(&id) {
                f.ops += 1;
                f.micros.push(at.elapsed().as_micros().min(u128::from(u32::MAX)) as u32);
            }
        }
    }
    f.secs = started.elapsed().as_secs_f64();
    f.cpu = cpu() - cpu_before;
    f.micros.sort_unstable();
    Ok(f)
}

struct Cluster<'a> {
    link: &'a mut Link,
    ino: InodeId,
    ids: BTreeMap<u64, (u64, bool)>,
}
impl Target for Cluster<'_> {
    fn submit(&mut self, id: u64, what: Workload, offset: u64, data: &Bytes) -> Result<()> {
        let ino = self.ino;
        let op = match what {
            Workload::RandRead | Workload::SeqRead => ClientOp::Read { ino, offset, length: data.len() as u32 },
            _ => ClientOp::Write { ino, offset, data: data.clone(), buffered: false },
        };
        let t = self.link.submit(op);
        self.ids.insert(t, (id, what == Workload::WriteFlush));
        Ok(())
    }
    fn poll_completed(&mut self) -> Result<Vec<u64>> {
        self.link.poll(Duration::from_millis(100))?;
        let mut out = vec![];
        for (t, a) in self.link.take_completed() {
            a?;
            match self.ids.remove(&t) {
                Some((id, true)) => {
                    let t = self.link.submit(ClientOp::Flush { ino: Some(self.ino) });
                    self.ids.insert(t, (id, false));
                }
                Some((id, false)) => out.push(id),
                None => {}
            }
        }
        Ok(out)
    }
}

struct Raw {
    disk: RealDisk,
    file: FileId,
    flush: BTreeMap<u64, bool>,
    reaped: Vec<(Tag, DiskDone)>,
}
impl Target for Raw {
    fn submit(&mut self, id: u64, what: Workload, offset: u64, data: &Bytes) -> Result<()> {
        let file = self.file;
        let op = match what {
            Workload::RandRead | Workload::SeqRead => DiskOp::Read { file, offset, len: data.len() as u32 },
            _ => DiskOp::Write { file, offset, data: vec![data.clone()] },
        };
        self.flush.insert(id, what == Workload::WriteFlush);
        self.disk.submit(Tag(id), op);
        Ok(())
    }
    fn poll_completed(&mut self) -> Result<Vec<u64>> {
        self.disk.commit()?;
        self.disk.wait(&mut self.reaped, Duration::from_millis(100))?;
        let mut out = vec![];
        for (tag, d) in self.reaped.drain(..) {
            if let DiskDone::Failed(e) = d {
                bail!("raw disk I/O failed: {e}");
            }
            if self.flush.insert(tag.0, false) == Some(true) {
                self.disk.submit(tag, DiskOp::Flush { file: self.file });
            } else {
                self.flush.remove(&tag.0);
                out.push(tag.0);
            }
        }
        Ok(out)
    }
}

/// Returns the CPU seconds used by this process and by all other local processes that run the same executable.
fn total_cpu_seconds() -> f64 {
    let me = std::env::current_exe().ok();
    let mut ns = host::clock::process_cpu().0;
    for e in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let pid = e.file_name().to_string_lossy().parse::<u32>().ok();
        let Some(pid) = pid.filter(|p| *p != std::process::id()) else { continue };
        let dir = PathBuf::from(format!("/proc/{pid}"));
        if std::fs::read_link(dir.join("exe")).ok() != me {
            continue;
        }
        for t in std::fs::read_dir(dir.join("task")).into_iter().flatten().flatten() {
            let text = std::fs::read_to_string(t.path().join("schedstat")).unwrap_or_default();
            ns += text.split(' ').next().and_then(|n| n.parse::<u64>().ok()).unwrap_or(0);
        }
    }
    ns as f64 / 1e9
}

/// Runs the cases, and removes the test files.
pub fn run(at: &ClusterSpec, a: &BenchOptions, observer: &mut dyn Observer) -> Result<()> {
    let size = a.size << 20;
    if size < 16 << 20 {
        bail!("invalid --size {}: the minimum is 16 MiB", a.size);
    }
    if let Some(text) = a.case.as_ref().filter(|t| CASES.iter().all(|c| !c.name.contains(t.as_str()))) {
        bail!("invalid --case {text}: no case name contains it; the cases are: {}", CASES.map(|c| c.name).join("; "));
    }
    let mut link = Link::open(at, Duration::from_secs(20))?;
    let name = format!(".pstorage-bench-{:08x}", host::random::nonzero_u64()? as u32).into_bytes();
    let parent = InodeId(1);
    let new = NewInode { mode: 0o600, uid: 0, gid: 0, mtime: None, exact: true };
    let op = MetaOp::Create { parent, name: name.clone(), new, body: None, layout: None, exclusive: true };
    let ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }) =
        link.run(ClientOp::Meta { op, want: LeaseKind::Write })??
    else {
        bail!("failed to create the benchmark file: unexpected reply from the cluster")
    };
    let result = measure(&mut link, attr.ino, size, a, observer);
    link.run(ClientOp::Close { ino: attr.ino })??;
    link.meta(MetaOp::Unlink { parent, name, keep: false })??;
    link.close()?;
    result
}

fn measure(link: &mut Link, ino: InodeId, size: u64, a: &BenchOptions, observer: &mut dyn Observer) -> Result<()> {
    let fill = Case { name: "fill", workload: Workload::SeqWrite, bytes: 1 << 20, depth: 8 };
    let mut c = Cluster { link, ino, ids: BTreeMap::new() };
    // Fill the whole file first, so that no case reads or overwrites a hole.
    let mut at = 0;
    let mut rng = Rng::new(42);
    while at < size || !c.ids.is_empty() {
        while at < size && c.ids.len() < fill.depth {
            let data = random_data(&mut rng, fill.bytes as usize);
            c.submit(at, fill.workload, at, &data)?;
            at += u64::from(fill.bytes);
        }
        c.poll_completed()?;
    }
    c.link.run(ClientOp::Flush { ino: Some(ino) })??;
    let mut raw = raw_disk(&a.raw, size)?;
    observer.started();
    for case in CASES.iter().filter(|c| a.case.as_ref().is_none_or(|text| c.name.contains(text))) {
        if observer.should_stop() {
            break;
        }
        let x = run_case(&mut c, case, size, a.duration, &total_cpu_seconds)?;
        let own = || host::clock::process_cpu().0 as f64 / 1e9;
        let y = run_case(&mut raw, case, size, a.duration, &own)?;
        observer.measured(case, &x, &y);
    }
    drop(raw);
    std::fs::remove_dir_all(raw_dir(&a.raw)).context("failed to remove the raw disk test file")?;
    Ok(())
}

fn raw_dir(dir: &Path) -> PathBuf {
    dir.join(format!("pstorage-bench-{}", std::process::id()))
}
fn raw_disk(dir: &Path, size: u64) -> Result<Raw> {
    let test_dir = raw_dir(dir);
    std::fs::create_dir(&test_dir).with_context(|| format!("failed to create `{}`", test_dir.display()))?;
    let disk = RealDisk::open(&test_dir, Options::default())?;
    let file = disk.directory().create("raw", size)?;
    Ok(Raw { disk, file, flush: BTreeMap::new(), reaped: vec![] })
}
