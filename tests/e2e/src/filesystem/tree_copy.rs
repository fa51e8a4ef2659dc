//! Uploads and downloads directory trees, verifies that they are unchanged and checks their space usage. One tree comes
//! from the running system, and the other contains edge cases that such a tree lacks.

use anyhow::{Context, Result, bail};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};
use testkit::arguments::Arguments;
use testkit::dev_cluster::DevCluster;
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::work_dir::WorkDir;

const TREE: &str = "/usr/share";
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);
/// Files up to this size are stored inline in the metadata.
const MAX_INLINE_SIZE: u64 = 2048;
const REPLICAS: u64 = 3;
const SERVERS: u64 = 3;
/// Maximum allocated space relative to the replicated data size.
const MAX_ALLOCATED_PERCENT: u64 = 115;
const SEGMENT: u64 = 32 << 20;
/// Size of the journal, including its file header.
const JOURNAL: u64 = (72 << 20) + (1 << 20);

/// Runs the test and returns its result line. `--only` takes another tree to copy.
pub fn run(a: &Arguments) -> Result<String> {
    let tree = match a.only.as_slice() {
        [] => TREE,
        [tree] => tree,
        _ => bail!("--only takes one directory"),
    };
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev"), "flush");
    dev.start()?;
    let download = work_dir.dir().join("back");
    let put = dev.run_ok(&["fs", "put", "-q", "-r", tree, "/share"], COPY_TIMEOUT)?.elapsed;
    let get = dev.run_ok(&["fs", "get", "-q", "-r", "/share", &download.to_string_lossy()], COPY_TIMEOUT)?.elapsed;
    let one = compare(Path::new(tree), &download)?;
    let (odd, odd_back) = (work_dir.dir().join("odd"), work_dir.dir().join("odd-back"));
    create_edge_case_tree(&odd)?;
    dev.run_ok(&["fs", "put", "-q", "-r", &odd.to_string_lossy(), "/odd"], COPY_TIMEOUT)?;
    dev.run_ok(&["fs", "get", "-q", "-r", "/odd", &odd_back.to_string_lossy()], COPY_TIMEOUT)?;
    let odd = compare(&odd, &odd_back)?;
    if odd.groups.is_empty() {
        bail!("the edge case tree has no hard links; the local file system does not support them");
    }

    let status = dev.status()?;
    let servers = status["report"]["cs"].as_array().context("`status` reports no chunk servers")?;
    let allocated: u64 = servers.iter().filter_map(|c| c["allocated"].as_u64()).sum();
    let large = one.large + odd.large;
    let limit = large * REPLICAS * MAX_ALLOCATED_PERCENT / 100;
    dev.stop()?;
    let mut taken: BTreeMap<&str, u64> = BTreeMap::new();
    for i in 1..=SERVERS {
        for e in std::fs::read_dir(dev.dir().join(format!("cs{i}/store")))
            .context("failed to list a chunk server's store")?
        {
            let e = e?;
            let name = e.file_name().to_string_lossy().into_owned();
            let kind = ["journal", "map", "seg", "data"].into_iter().find(|k| name.starts_with(k)).unwrap_or("other");
            *taken.entry(kind).or_default() += e.metadata()?.blocks() * 512;
        }
    }
    let maps = taken.get("map").copied().unwrap_or(0) + taken.get("other").copied().unwrap_or(0);
    let on_disk: u64 = taken.values().sum();
    let disk_most = limit + SERVERS * (JOURNAL + 2 * SEGMENT) + maps;
    let mib = |b: u64| b >> 20;
    let line = format!(
        "{} files, {} hard-linked, {} symlinks, no difference; put {:.1} s, get {:.1} s; {} MiB in files \
         above 2 KiB use {} MiB for {REPLICAS} replicas ({:.3}), {} MiB on disk (maps {} MiB)",
        one.files + odd.files,
        one.groups.iter().chain(&odd.groups).map(|fx| fx.len()).sum::<usize>(),
        one.links + odd.links,
        put.as_secs_f64(),
        get.as_secs_f64(),
        mib(large),
        mib(allocated),
        allocated as f64 / (large * REPLICAS) as f64,
        mib(on_disk),
        mib(maps)
    );
    if allocated > limit || on_disk > disk_most {
        bail!("{line}: more than {} MiB allocated or {} MiB on disk; by kind: {taken:?}", mib(limit), mib(disk_most));
    }
    work_dir.remove()?;
    Ok(line)
}

/// Checks that two trees have identical content and metadata, and returns a summary of the first.
pub(crate) fn compare(a: &Path, b: &Path) -> Result<Tree> {
    let diff = Command::new("diff").args(["-r", "--no-dereference"]).args([a, b]).output().context("diff")?;
    if !diff.status.success() {
        let output = String::from_utf8_lossy(&diff.stdout);
        bail!("the copy of {} differs: {}", a.display(), output.lines().take(8).collect::<Vec<_>>().join("; "));
    }
    let (one, other) = (Tree::read(a)?, Tree::read(b)?);
    one.must_equal(&other)?;
    Ok(one)
}

/// Creates a tree with hard links within and across directories, dangling symlinks, special mode bits, non-UTF-8 names,
/// holes and extreme timestamps.
fn create_edge_case_tree(top: &Path) -> Result<()> {
    let (sub, locked) = (top.join("sub"), top.join("locked"));
    for dir in [top, &sub, &locked] {
        std::fs::create_dir(dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
    }
    let rng = Rng::seeded(5);
    for size in [0, 1, MAX_INLINE_SIZE - 1, MAX_INLINE_SIZE, MAX_INLINE_SIZE + 1, 4096, 65_537, 3 << 20] {
        let bytes: Vec<u8> = (0..size).map(|_| rng.next() as u8).collect();
        let file = top.join(format!("file-{size}"));
        std::fs::write(&file, bytes)?;
        std::fs::hard_link(&file, top.join(format!("again-{size}")))?;
        std::fs::hard_link(&file, sub.join(format!("there-{size}")))?;
    }
    let hole = File::create(top.join("hole"))?;
    hole.write_all_at(b"end", 9 << 20)?;
    hole.set_modified(UNIX_EPOCH + Duration::new(1, 1))?;
    std::fs::write(top.join(OsStr::from_bytes(b"no \xff text\n")), "x")?;
    std::fs::write(top.join("n".repeat(255)), "x")?;
    symlink("nowhere/at/all", top.join("dangling"))?;
    symlink("sub", top.join("dir-link"))?;
    for (name, mode) in [("file-1", 0o4711), ("file-4096", 0o000), ("locked", 0o1555)] {
        std::fs::set_permissions(top.join(name), Permissions::from_mode(mode))?;
    }
    Ok(())
}

/// The metadata of a tree, which `diff` does not compare.
#[derive(Default)]
pub(crate) struct Tree {
    /// Mode, owner, group, device, mtime and symlink target, keyed by relative path.
    entries: BTreeMap<PathBuf, (u32, u32, u32, u64, i64, i64, Option<PathBuf>)>,
    /// Sets of paths that are hard links to the same file.
    groups: BTreeSet<BTreeSet<PathBuf>>,
    pub files: u64,
    links: u64,
    /// Total size of the files larger than [`MAX_INLINE_SIZE`], counting hard-linked files once.
    pub large: u64,
}

impl Tree {
    fn read(top: &Path) -> Result<Tree> {
        let mut t = Tree::default();
        let mut names: BTreeMap<(u64, u64), BTreeSet<PathBuf>> = BTreeMap::new();
        let mut todo = vec![PathBuf::new()];
        while let Some(at) = todo.pop() {
            let path = top.join(&at);
            let m = path.symlink_metadata().with_context(|| format!("failed to stat `{}`", path.display()))?;
            let mut link = None;
            if m.is_dir() {
                for e in std::fs::read_dir(&path).with_context(|| format!("failed to list `{}`", path.display()))? {
                    todo.push(at.join(e?.file_name()));
                }
            } else if m.is_symlink() {
                t.links += 1;
                link = Some(path.read_link()?);
            } else {
                t.files += 1;
                let group = names.entry((m.dev(), m.ino())).or_default();
                if group.is_empty() && m.len() > MAX_INLINE_SIZE {
                    t.large += m.len();
                }
                group.insert(at.clone());
            }
            t.entries.insert(at, (m.mode(), m.uid(), m.gid(), m.rdev(), m.mtime(), m.mtime_nsec(), link));
        }
        t.groups = names.into_values().filter(|fx| fx.len() > 1).collect();
        Ok(t)
    }
    fn must_equal(&self, other: &Tree) -> Result<()> {
        for (path, e) in &self.entries {
            let got = other.entries.get(path);
            if got != Some(e) {
                bail!("`{}` is {got:?} in the copy, expected {e:?}", path.display());
            }
        }
        if let Some(path) = other.entries.keys().find(|p| !self.entries.contains_key(*p)) {
            bail!("`{}` exists only in the copy", path.display());
        }
        if self.groups != other.groups {
            let lost = self.groups.symmetric_difference(&other.groups).next();
            bail!("hard links differ, for example: {lost:?}");
        }
        Ok(())
    }
}
