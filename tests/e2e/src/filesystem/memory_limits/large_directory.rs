//! Creates, lists, stats and removes a directory of 100,000 entries, and checks how much memory the processes retain
//! afterwards. `ls -l` is compared with a passthrough file system that serves the local disk through the same FUSE
//! queue.

use anyhow::{Context, Result, bail};
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::stat::lstat;
use nix::unistd::Pid;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::dev_cluster::DevCluster;
use testkit::extra_mount::ExtraMount;
use testkit::figure::{self, Target};
use testkit::file_ops::drop_dentry_cache;
use testkit::mounts::mount_process;
use testkit::procfs;
use testkit::product::{Product, servers_below};
use testkit::tools;
use testkit::work_dir::WorkDir;

const ENTRIES: usize = 100_000;
const CREATE_THREADS: usize = 8;
/// The target for listing the directory and calling stat on every entry.
const SCAN_TARGET: Duration = Duration::from_secs(2);
/// The target for the duration of `ls -l` relative to the passthrough file system.
const LS_TARGET: Target = Target::AtMost(1.3);
/// File descriptors reserved for the passthrough file system beyond one per entry.
const RESERVED_FDS: usize = 1000;
const REPETITIONS: usize = 3;
/// Maximum growth of a process's resident memory, in KiB, from before the directory is created to after it is removed.
/// A server returns freed rows to its allocator, but not to the operating system.
const GROWTH_MAX: u64 = 400 << 10;

pub(super) fn run(_: &Arguments, work_dir: &WorkDir) -> Result<String> {
    let (mount_point, local) = (work_dir.dir().join("wide"), work_dir.dir().join("local"));
    std::fs::create_dir(&mount_point)?;
    std::fs::create_dir(&local)?;
    let plain = tools::example("fuse", "passthrough")?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev-wide"), "flush").mounted_on(&mount_point);
    dev.start()?;
    let watched = monitored_processes(&dev, &mount_point)?;
    let before = resident(&watched)?;

    let ours = mount_point.join("many");
    let made = populate(&ours, ENTRIES)?;
    let full = resident(&watched)?;
    let mut c = Command::new(plain);
    c.arg(&local).arg(work_dir.dir().join("plain"));
    let plain = ExtraMount::spawn(c, &work_dir.dir().join("plain"), &work_dir.dir().join("plain.log"))?;
    let compared = comparison_entries()?;
    let (mine, theirs) = (mount_point.join("some"), plain.point().join("some"));
    populate(&mine, compared)?;
    populate(&local.join("some"), compared)?;
    let (mut stat_time, mut statx_time, mut ls) = (Duration::MAX, Duration::MAX, [Duration::MAX; 2]);
    for _ in 0..REPETITIONS {
        stat_time = stat_time.min(scan(&ours, |path| lstat(path).map(drop).map_err(Into::into))?);
        statx_time = statx_time.min(scan(&ours, |path| path.symlink_metadata().map(drop))?);
        for (i, dir) in [&mine, &theirs].into_iter().enumerate() {
            ls[i] = ls[i].min(long_listing(dir)?);
        }
    }
    let removed = remove(&ours)?;
    remove(&mine)?;
    remove(&theirs)?;
    plain.unmount()?;
    let after = resident(&watched)?;
    dev.check()?;
    dev.stop()?;

    let grown: Vec<String> = watched
        .iter()
        .enumerate()
        .map(|(i, (name, _))| format!("{name} {}/{}/{}", before[i] >> 10, full[i] >> 10, after[i] >> 10))
        .collect();
    let s = |d: Duration| d.as_secs_f64();
    let line = format!(
        "{ENTRIES} entries created in {:.1} s, listed with stat in {:.2} s, with statx and birth times in \
         {:.2} s, removed in {:.1} s; `ls -l` of {compared} entries took {:.3} s, {:.3} s on passthrough; \
         MiB before/full/removed: {}",
        s(made),
        s(stat_time),
        s(statx_time),
        s(removed),
        s(ls[0]),
        s(ls[1]),
        grown.join(", ")
    );
    figure::report_time("listing a large directory with stat", stat_time, SCAN_TARGET);
    figure::report("time of `ls -l` against passthrough", ls[0].div_duration_f64(ls[1]), "×", LS_TARGET);
    if let Some(i) = (0..watched.len()).find(|i| after[*i] > before[*i] + GROWTH_MAX) {
        bail!("{line}: {} retains {} MiB more than before", watched[i].0, (after[i] - before[i]) >> 10);
    }
    Ok(line)
}

/// Returns the names and process ids of the mount and the metadata servers.
fn monitored_processes(dev: &DevCluster, mount_point: &Path) -> Result<Vec<(String, Pid)>> {
    let mut all = vec![("mount".to_string(), mount_process(mount_point)?)];
    for (repo, pid) in servers_below(dev.dir()) {
        let name = repo.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if name.starts_with("mds") {
            all.push((name, pid));
        }
    }
    all.sort();
    Ok(all)
}
/// Returns the resident memory of each process in KiB.
fn resident(all: &[(String, Pid)]) -> Result<Vec<u64>> {
    all.iter().map(|(name, pid)| procfs::memory(*pid, "VmRSS").with_context(|| format!("{name} has exited"))).collect()
}

/// Returns the size of the directory used for the comparison. The passthrough file system keeps one descriptor open per
/// entry, so the open file limit caps it.
fn comparison_entries() -> Result<usize> {
    let (_, limit) = getrlimit(Resource::RLIMIT_NOFILE).context("failed to get the open file limit")?;
    Ok(usize::try_from(limit).unwrap_or(ENTRIES).saturating_sub(RESERVED_FDS).min(ENTRIES))
}

/// Creates a directory with `entries` files and returns the time taken.
fn populate(dir: &Path, entries: usize) -> Result<Duration> {
    let started = Instant::now();
    std::fs::create_dir(dir)?;
    let name = |i: usize| -> PathBuf { dir.join(format!("an entry with a name of usual length {i:06}")) };
    std::thread::scope(|s| {
        let share = |t| (t..entries).step_by(CREATE_THREADS).try_for_each(|i| File::create_new(name(i)).map(drop));
        let makers: Vec<_> = (0..CREATE_THREADS).map(|t| s.spawn(move || share(t))).collect();
        makers.into_iter().try_for_each(|m| m.join().expect("a file creation thread panicked"))
    })
    .with_context(|| format!("failed to fill `{}`", dir.display()))?;
    Ok(started.elapsed())
}

/// Lists the directory and calls `stat` on every entry, starting with cold kernel caches.
fn scan(dir: &Path, stat: impl Fn(&Path) -> std::io::Result<()>) -> Result<Duration> {
    drop_dentry_cache()?;
    let started = Instant::now();
    let mut seen = 0;
    for e in std::fs::read_dir(dir).with_context(|| format!("failed to list `{}`", dir.display()))? {
        let path = e?.path();
        stat(&path).with_context(|| format!("failed to stat `{}`", path.display()))?;
        seen += 1;
    }
    if seen != ENTRIES {
        bail!("found {seen} entries in `{}`, expected {ENTRIES}", dir.display());
    }
    Ok(started.elapsed())
}

fn long_listing(dir: &Path) -> Result<Duration> {
    drop_dentry_cache()?;
    let started = Instant::now();
    let status = Command::new("ls").arg("-l").arg(dir).stdout(Stdio::null()).status().context("ls")?;
    if !status.success() {
        bail!("ls -l {}: {status}", dir.display());
    }
    Ok(started.elapsed())
}

fn remove(dir: &Path) -> Result<Duration> {
    let started = Instant::now();
    let status = Command::new("rm").arg("-r").arg(dir).status().context("rm")?;
    if !status.success() || dir.exists() {
        bail!("rm -r {}: {status}", dir.display());
    }
    Ok(started.elapsed())
}
