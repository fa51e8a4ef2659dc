//! Interrupts uploads and downloads with SIGKILL, Ctrl-C and a cluster restart. They must resume without transferring
//! completed data again.

use anyhow::{Context, Result, bail};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde_json::Value;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};
use testkit::arguments::Arguments;
use testkit::content::{ensure_equal, random_file};
use testkit::dev_cluster::DevCluster;
use testkit::process::Process;
use testkit::procfs;
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::work_dir::WorkDir;

const SIZE_MIB: u64 = 512;
const KILLS: u64 = 3;
const COPY_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum total bytes transferred over all attempts, relative to the file size.
const MAX_TRANSFER_PERCENT: u64 = 115;
/// Number of files in the tree, and their maximum size in bytes.
const FILES: u64 = 600;
const MAX_FILE_SIZE: u64 = 300_000;

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut dev = DevCluster::new(&product, &work_dir.dir().join("dev"), "flush");
    dev.start()?;
    let (file, size) = (work_dir.dir().join("file"), a.size.unwrap_or(SIZE_MIB));
    random_file(&file, size, a.seed)?;
    let mut fixture = Fixture { dev, dir: work_dir.dir().into(), rng: Rng::seeded(a.seed), longest: Duration::ZERO };
    let kills = a.rounds.unwrap_or(KILLS);
    let put = fixture.test_large_file("put", &file, size << 20, kills)?;
    let get = fixture.test_large_file("get", &file, size << 20, kills)?;
    fixture.dev.run_ok(&["fs", "rm", "/file"], COPY_TIMEOUT)?;
    fixture.test_modified_source(&file)?;
    let (there, download) = fixture.test_tree()?;
    fixture.test_in_cluster_commands()?;
    fixture.check_no_leftovers()?;
    fixture.dev.stop()?;
    let line = format!(
        "{size} MiB uploaded and downloaded, each interrupted by {kills} kills, Ctrl-C and a cluster \
         restart: {:.3} and {:.3} times the size transferred, data verified, no partial file under the \
         target name; resumed within {:.1} s; of a tree of {FILES} files, the resumed upload skipped {there} \
         and the resumed download {download}; a modified file restarted from the beginning; cp, mv, du and scrub \
         worked on the tree",
        put as f64 / (size << 20) as f64,
        get as f64 / (size << 20) as f64,
        fixture.longest.as_secs_f64(),
    );
    let limit = (size << 20) * MAX_TRANSFER_PERCENT / 100;
    if put > limit || get > limit {
        bail!("{line}: more than {MAX_TRANSFER_PERCENT} % of the size was transferred");
    }
    work_dir.remove()?;
    Ok(line)
}

struct Fixture {
    dev: DevCluster,
    dir: PathBuf,
    rng: Rng,
    /// The longest time that a command took from its start until it transferred data.
    longest: Duration,
}

/// How a transfer is interrupted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Interruption {
    Kill,
    CtrlC,
    Restart,
}

impl Fixture {
    fn args<'a>(&self, what: &'a str, file: &'a str, download: &'a str) -> Vec<&'a str> {
        match what {
            "put" => vec!["fs", "put", "--json", "--resume", file, "/file"],
            _ => vec!["fs", "get", "--json", "--resume", "/file", download],
        }
    }
    /// Uploads or downloads the file with interruptions. Returns the total bytes transferred over all attempts.
    fn test_large_file(&mut self, what: &str, file: &Path, size: u64, kills: u64) -> Result<u64> {
        let download = self.dir.join("back");
        let (local, target) = (file.to_string_lossy().into_owned(), download.to_string_lossy().into_owned());
        let mut ends = vec![Interruption::Kill; kills as usize];
        ends.insert(ends.len() / 2, Interruption::CtrlC);
        ends.push(Interruption::Restart);
        let (mut moved, runs) = (0, ends.len() as u64 + 1);
        for (i, end) in ends.into_iter().enumerate() {
            // Interrupt within this attempt's share of the file, so that every attempt has work left.
            let until = size / runs / 2 + self.rng.below(size / runs);
            let args = self.args(what, &local, &target);
            let bytes =
                self.run_interrupted(what, &args, until, end).with_context(|| format!("{what} {i} ({end:?})"))?;
            println!("{what} {i}: {end:?} after {} MiB", bytes >> 20);
            moved += bytes;
            let exists = match what {
                "put" => self.dev.run_ok(&["fs", "ls", "/"], COPY_TIMEOUT)?.stdout.lines().any(|l| l == "file"),
                _ => download.exists(),
            };
            if exists {
                bail!("{what} {i} was interrupted, but the target name already exists");
            }
        }
        let output = self.dev.run_ok(&self.args(what, &local, &target), COPY_TIMEOUT)?;
        let done: Value = serde_json::from_str(output.stdout.trim())
            .with_context(|| format!("invalid JSON from {what}: {}", output.stdout))?;
        moved += done["bytes"].as_u64().context("the output has no byte count")?;
        println!("{what} completed: {done}");
        if done["kept_bytes"].as_u64() == Some(0) {
            bail!("{what} restarted from the beginning instead of resuming: {done}");
        }
        if what == "get" {
            ensure_equal(file, &download)?;
            std::fs::remove_file(&download)?;
        }
        Ok(moved)
    }
    /// Starts a transfer and interrupts it after `until` bytes. Returns the bytes transferred.
    fn run_interrupted(&mut self, what: &str, args: &[&str], until: u64, end: Interruption) -> Result<u64> {
        let started = Instant::now();
        let mut p = self.dev.spawn(what, args)?;
        let mut first = None;
        let before = 4 << 20; // Far more than the process reads for its binary and configuration.
        let moved = loop {
            let moved = transferred(&p, what)?;
            if moved > before && first.is_none() {
                first = Some(started.elapsed());
            }
            if moved >= until {
                break moved;
            }
            if let Some(status) = p.try_wait()? {
                bail!(
                    "exited before the interruption with {status}: {}",
                    p.output()?.lines().last().unwrap_or_default()
                );
            }
            if started.elapsed() > COPY_TIMEOUT {
                bail!("timed out after transferring {moved} bytes");
            }
            std::thread::sleep(Duration::from_millis(1));
        };
        self.longest = self.longest.max(first.unwrap_or_default());
        Ok(match end {
            Interruption::Kill => {
                p.signal(Signal::SIGSTOP)?;
                let moved = transferred_when_stable(&p, what)?;
                p.kill9()?;
                moved
            }
            Interruption::CtrlC => {
                p.signal(Signal::SIGSTOP)?;
                let moved = transferred_when_stable(&p, what)?;
                p.signal(Signal::SIGINT)?;
                p.signal(Signal::SIGCONT)?;
                let status = p.wait(COPY_TIMEOUT)?;
                if status.success() || !p.output()?.contains("--resume") {
                    bail!("Ctrl-C: expected a failure and a hint to use --resume; exit status: {status}");
                }
                moved
            }
            Interruption::Restart => {
                self.dev.stop()?;
                let moved = transferred_or(&p, what, moved)?;
                p.kill9()?;
                self.dev.start()?;
                moved
            }
        })
    }

    /// Checks that a transfer restarts from the beginning if its source changes before it is resumed.
    fn test_modified_source(&mut self, file: &Path) -> Result<()> {
        let (local, download) = (file.to_string_lossy().into_owned(), self.dir.join("back"));
        let target = download.to_string_lossy().into_owned();
        let size = std::fs::metadata(file)?.len();
        let change = |at: u64| -> Result<()> {
            let f = std::fs::File::options().write(true).open(file)?;
            f.write_all_at(b"something else", at)?;
            Ok(f.set_modified(SystemTime::now())?)
        };
        for what in ["put", "get"] {
            let args = self.args(what, &local, &target);
            self.run_interrupted(what, &args, size / 3, Interruption::Kill)?;
            change(100)?;
            if what == "get" {
                self.dev.run_ok(&["fs", "put", "-q", &local, "/file"], COPY_TIMEOUT)?;
            }
            let output = self.dev.run_ok(&self.args(what, &local, &target), COPY_TIMEOUT)?;
            let done: Value = serde_json::from_str(output.stdout.trim())?;
            if !output.stderr.contains("changed") || done["kept_bytes"].as_u64() != Some(0) {
                bail!("{what} of a modified file did not restart with a warning: {done}, {}", output.stderr);
            }
        }
        ensure_equal(file, &download)?;
        std::fs::remove_file(&download)?;
        Ok(())
    }

    /// Uploads and downloads a tree, killing each transfer once. Returns how many files each resumed transfer skipped.
    fn test_tree(&mut self) -> Result<(u64, u64)> {
        let (tree, download) = (self.dir.join("tree"), self.dir.join("tree-back"));
        let mut bytes = vec![0; MAX_FILE_SIZE as usize];
        for i in 0..FILES {
            let dir = tree.join(format!("d{}", i % 7)).join("sub");
            std::fs::create_dir_all(&dir)?;
            for w in bytes.chunks_mut(8) {
                w.copy_from_slice(&self.rng.next().to_le_bytes()[..w.len()]);
            }
            std::fs::write(dir.join(format!("f{i}")), &bytes[..(MAX_FILE_SIZE / (1 + i % 3)) as usize])?;
        }
        std::fs::hard_link(tree.join("d1/sub/f1"), tree.join("d2/again"))?;
        let (local, target) = (tree.to_string_lossy().into_owned(), download.to_string_lossy().into_owned());
        let ways = [
            vec!["fs", "put", "--json", "-r", "--resume", &local, "/tree"],
            vec!["fs", "get", "--json", "-r", "--resume", "/tree", &target],
        ];
        let mut skipped = vec![];
        for args in ways {
            self.run_interrupted(args[1], &args, FILES * MAX_FILE_SIZE / 3, Interruption::Kill)?;
            let done: Value = serde_json::from_str(self.dev.run_ok(&args, COPY_TIMEOUT)?.stdout.trim())?;
            println!("tree: {done}");
            skipped.push(done["kept_files"].as_u64().context("the output has no count of skipped files")?);
        }
        let diff = Command::new("diff").args(["-r"]).args([&tree, &download]).output().context("diff")?;
        if !diff.status.success() {
            bail!("the downloaded tree differs: {}", String::from_utf8_lossy(&diff.stdout));
        }
        if skipped.contains(&0) {
            bail!("a resumed tree transfer skipped no files: {skipped:?}");
        }
        self.dev.run_ok(&["fs", "rm", "/file"], COPY_TIMEOUT)?;
        Ok((skipped[0], skipped[1]))
    }
    /// Tests `cp`, `mv`, `du` and `scrub` on files within the cluster.
    fn test_in_cluster_commands(&self) -> Result<()> {
        let must = |args: &[&str]| self.dev.run_ok(args, COPY_TIMEOUT);
        let json = |args: &[&str]| -> Result<Value> { Ok(serde_json::from_str(must(args)?.stdout.trim())?) };
        let tree = self.dir.join("tree");
        must(&["fs", "cp", "-q", "-r", "/tree", "/copy"])?;
        must(&["fs", "mkdir", "/dir"])?;
        must(&["fs", "mv", "/copy", "/dir"])?;
        must(&["fs", "mv", "/dir/copy/d2/again", "/dir/copy/d3/moved"])?;
        for (args, why) in [
            (vec!["fs", "mv", "/dir", "/dir/copy"], "into itself"),
            (vec!["fs", "mv", "/dir/copy/d1", "/dir/copy/d3/moved"], "cannot overwrite non-directory"),
            (vec!["fs", "mv", "-n", "/dir/copy/d3/moved", "/dir/copy/d2/sub/f2"], "already exists"),
            (vec!["fs", "cp", "-r", "/dir", "/dir/copy/d1"], "into itself"),
            (vec!["fs", "cp", "/dir", "/x"], "use -r"),
            (vec!["fs", "cp", "/tree/d0/sub/f0", "/tree/d0/sub/f0"], "same file"),
        ] {
            match must(&args) {
                Ok(_) => bail!("`{}` should have failed", args.join(" ")),
                Err(e) if !e.to_string().contains(why) => bail!("`{}`: {e}", args.join(" ")),
                Err(_) => {}
            }
        }
        let sums = json(&["fs", "du", "-s", "-a", "--json", "/tree", "/dir/copy"])?;
        let stats = |i: usize| (sums[i]["bytes"].as_u64(), sums[i]["files"].as_u64(), sums[i]["allocated"].as_u64());
        let bytes: u64 = (0..FILES).map(|i| MAX_FILE_SIZE / (1 + i % 3)).sum();
        if stats(0) != stats(1) || (stats(0).0, stats(0).1) != (Some(bytes), Some(FILES)) {
            bail!("`du` should report {bytes} bytes for both the tree and its copy: {sums}");
        }
        let report = json(&["scrub", "--json", "/dir"])?;
        let (replicas, found) = (report["all"]["copies"].as_u64(), report["all"]["found"].as_u64());
        if report["complete"] != true || replicas != Some(3 * FILES) || found != Some(0) {
            bail!("unexpected scrub result for a healthy directory: {report}");
        }
        let moved = self.dir.join("moved");
        must(&["fs", "get", "-q", "-r", "/dir/copy", &moved.to_string_lossy()])?;
        std::fs::rename(moved.join("d3/moved"), moved.join("d2/again"))?;
        let diff = Command::new("diff").arg("-r").args([&tree, &moved]).output().context("diff")?;
        if !diff.status.success() {
            bail!("the copy differs: {}", String::from_utf8_lossy(&diff.stdout));
        }
        must(&["fs", "rm", "-r", "/dir", "/tree"]).map(drop)
    }
    /// Checks that completed transfers left no temporary files, either in the cluster or locally.
    fn check_no_leftovers(&self) -> Result<()> {
        let output = self.dev.run_ok(&["fs", "leftovers", "--json"], COPY_TIMEOUT)?.stdout;
        if output.trim() != "[]" {
            bail!("temporary files left in the cluster: {output}");
        }
        for e in std::fs::read_dir(&self.dir)? {
            let name = e?.file_name();
            if name.to_string_lossy().starts_with(".pstorage-get-") {
                bail!("temporary file left locally: {}", name.display());
            }
        }
        Ok(())
    }
}

/// Returns the bytes that a process has read from files (put) or written to files (get). Sockets are not counted.
fn transferred(p: &Process, what: &str) -> Result<u64> {
    procfs::io_counter(Pid::from_raw(p.pid().cast_signed()), if what == "put" { "rchar" } else { "wchar" })
}
/// Like `transferred`, but waits until the counter of a stopped process no longer changes.
fn transferred_when_stable(p: &Process, what: &str) -> Result<u64> {
    let mut last = transferred(p, what)?;
    loop {
        std::thread::sleep(Duration::from_millis(10));
        let now = transferred(p, what)?;
        if now == last {
            return Ok(now);
        }
        last = now;
    }
}
/// Like `transferred`, but falls back to `before` if the process has already exited.
fn transferred_or(p: &Process, what: &str, before: u64) -> Result<u64> {
    Ok(transferred(p, what).unwrap_or(before).max(before))
}
