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
use testkit::content::{must_be_equal, random_file};
use testkit::dev_cluster::Dev;
use testkit::process::Process;
use testkit::procfs;
use testkit::product::Product;
use testkit::rng::Chance;
use testkit::work_dir::Stage;

const SIZE_MIB: u64 = 512;
const KILLS: u64 = 3;
const COPY_MAX: Duration = Duration::from_secs(300);
/// Maximum total bytes transferred over all attempts, relative to the file size.
const PERCENT: u64 = 115;
/// Number of files in the tree, and their maximum size in bytes.
const FILES: u64 = 600;
const EACH: u64 = 300_000;

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = Stage::set(a)?;
    let product = Product::copied(work_dir.dir())?;
    let mut dev = Dev::new(&product, &work_dir.dir().join("dev"), "flush");
    dev.start()?;
    let (file, size) = (work_dir.dir().join("file"), a.size.unwrap_or(SIZE_MIB));
    random_file(&file, size, a.seed)?;
    let mut fixture =
        Story { dev, dir: work_dir.dir().into(), chance: Chance::seeded(a.seed), longest: Duration::ZERO };
    let kills = a.rounds.unwrap_or(KILLS);
    let put = fixture.large("put", &file, size << 20, kills)?;
    let get = fixture.large("get", &file, size << 20, kills)?;
    fixture.dev.must(&["fs", "rm", "/file"], COPY_MAX)?;
    fixture.changed(&file)?;
    let (there, download) = fixture.tree()?;
    fixture.inside()?;
    fixture.nothing_left()?;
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
    let limit = (size << 20) * PERCENT / 100;
    if put > limit || get > limit {
        bail!("{line}: more than {PERCENT} % of the size was transferred");
    }
    work_dir.clear()?;
    Ok(line)
}

struct Story {
    dev: Dev,
    dir: PathBuf,
    chance: Chance,
    /// The longest time that a command took from its start until it transferred data.
    longest: Duration,
}

/// How a transfer is interrupted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    Kill,
    CtrlC,
    Restart,
}

impl Story {
    fn args<'a>(&self, what: &'a str, file: &'a str, download: &'a str) -> Vec<&'a str> {
        match what {
            "put" => vec!["fs", "put", "--json", "--resume", file, "/file"],
            _ => vec!["fs", "get", "--json", "--resume", "/file", download],
        }
    }
    /// Uploads or downloads the file with interruptions. Returns the total bytes transferred over all attempts.
    fn large(&mut self, what: &str, file: &Path, size: u64, kills: u64) -> Result<u64> {
        let download = self.dir.join("back");
        let (local, target) = (file.to_string_lossy().into_owned(), download.to_string_lossy().into_owned());
        let mut ends = vec![End::Kill; kills as usize];
        ends.insert(ends.len() / 2, End::CtrlC);
        ends.push(End::Restart);
        let (mut moved, runs) = (0, ends.len() as u64 + 1);
        for (i, end) in ends.into_iter().enumerate() {
            // Interrupt within this attempt's share of the file, so that every attempt has work left.
            let until = size / runs / 2 + self.chance.below(size / runs);
            let args = self.args(what, &local, &target);
            let bytes = self.broken_off(what, &args, until, end).with_context(|| format!("{what} {i} ({end:?})"))?;
            println!("{what} {i}: {end:?} after {} MiB", bytes >> 20);
            moved += bytes;
            let exists = match what {
                "put" => self.dev.must(&["fs", "ls", "/"], COPY_MAX)?.out.lines().any(|l| l == "file"),
                _ => download.exists(),
            };
            if exists {
                bail!("{what} {i} was interrupted, but the target name already exists");
            }
        }
        let output = self.dev.must(&self.args(what, &local, &target), COPY_MAX)?;
        let done: Value = serde_json::from_str(output.out.trim())
            .with_context(|| format!("invalid JSON from {what}: {}", output.out))?;
        moved += done["bytes"].as_u64().context("the output has no byte count")?;
        println!("{what} completed: {done}");
        if done["kept_bytes"].as_u64() == Some(0) {
            bail!("{what} restarted from the beginning instead of resuming: {done}");
        }
        if what == "get" {
            must_be_equal(file, &download)?;
            std::fs::remove_file(&download)?;
        }
        Ok(moved)
    }
    /// Starts a transfer and interrupts it after `until` bytes. Returns the bytes transferred.
    fn broken_off(&mut self, what: &str, args: &[&str], until: u64, end: End) -> Result<u64> {
        let started = Instant::now();
        let mut p = self.dev.begin(what, args)?;
        let mut first = None;
        let before = 4 << 20; // Far more than the process reads for its binary and configuration.
        let moved = loop {
            let moved = moved(&p, what)?;
            if moved > before && first.is_none() {
                first = Some(started.elapsed());
            }
            if moved >= until {
                break moved;
            }
            if let Some(status) = p.ended()? {
                bail!(
                    "exited before the interruption with {status}: {}",
                    p.output()?.lines().last().unwrap_or_default()
                );
            }
            if started.elapsed() > COPY_MAX {
                bail!("timed out after transferring {moved} bytes");
            }
            std::thread::sleep(Duration::from_millis(1));
        };
        self.longest = self.longest.max(first.unwrap_or_default());
        Ok(match end {
            End::Kill => {
                p.signal(Signal::SIGSTOP)?;
                let moved = settled(&p, what)?;
                p.kill9()?;
                moved
            }
            End::CtrlC => {
                p.signal(Signal::SIGSTOP)?;
                let moved = settled(&p, what)?;
                p.signal(Signal::SIGINT)?;
                p.signal(Signal::SIGCONT)?;
                let status = p.wait(COPY_MAX)?;
                if status.success() || !p.output()?.contains("--resume") {
                    bail!("Ctrl-C: expected a failure and a hint to use --resume; exit status: {status}");
                }
                moved
            }
            End::Restart => {
                self.dev.stop()?;
                let moved = moved_now(&p, what, moved)?;
                p.kill9()?;
                self.dev.start()?;
                moved
            }
        })
    }

    /// Checks that a transfer restarts from the beginning if its source changes before it is resumed.
    fn changed(&mut self, file: &Path) -> Result<()> {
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
            self.broken_off(what, &args, size / 3, End::Kill)?;
            change(100)?;
            if what == "get" {
                self.dev.must(&["fs", "put", "-q", &local, "/file"], COPY_MAX)?;
            }
            let output = self.dev.must(&self.args(what, &local, &target), COPY_MAX)?;
            let done: Value = serde_json::from_str(output.out.trim())?;
            if !output.err.contains("changed") || done["kept_bytes"].as_u64() != Some(0) {
                bail!("{what} of a modified file did not restart with a warning: {done}, {}", output.err);
            }
        }
        must_be_equal(file, &download)?;
        std::fs::remove_file(&download)?;
        Ok(())
    }

    /// Uploads and downloads a tree, killing each transfer once. Returns how many files each resumed transfer skipped.
    fn tree(&mut self) -> Result<(u64, u64)> {
        let (tree, download) = (self.dir.join("tree"), self.dir.join("tree-back"));
        let mut bytes = vec![0; EACH as usize];
        for i in 0..FILES {
            let dir = tree.join(format!("d{}", i % 7)).join("sub");
            std::fs::create_dir_all(&dir)?;
            for w in bytes.chunks_mut(8) {
                w.copy_from_slice(&self.chance.next().to_le_bytes()[..w.len()]);
            }
            std::fs::write(dir.join(format!("f{i}")), &bytes[..(EACH / (1 + i % 3)) as usize])?;
        }
        std::fs::hard_link(tree.join("d1/sub/f1"), tree.join("d2/again"))?;
        let (local, target) = (tree.to_string_lossy().into_owned(), download.to_string_lossy().into_owned());
        let ways = [
            vec!["fs", "put", "--json", "-r", "--resume", &local, "/tree"],
            vec!["fs", "get", "--json", "-r", "--resume", "/tree", &target],
        ];
        let mut skipped = vec![];
        for args in ways {
            self.broken_off(args[1], &args, FILES * EACH / 3, End::Kill)?;
            let done: Value = serde_json::from_str(self.dev.must(&args, COPY_MAX)?.out.trim())?;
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
        self.dev.must(&["fs", "rm", "/file"], COPY_MAX)?;
        Ok((skipped[0], skipped[1]))
    }
    /// Tests `cp`, `mv`, `du` and `scrub` on files within the cluster.
    fn inside(&self) -> Result<()> {
        let must = |args: &[&str]| self.dev.must(args, COPY_MAX);
        let json = |args: &[&str]| -> Result<Value> { Ok(serde_json::from_str(must(args)?.out.trim())?) };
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
        let bytes: u64 = (0..FILES).map(|i| EACH / (1 + i % 3)).sum();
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
    fn nothing_left(&self) -> Result<()> {
        let output = self.dev.must(&["fs", "leftovers", "--json"], COPY_MAX)?.out;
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
fn moved(p: &Process, what: &str) -> Result<u64> {
    procfs::moved(Pid::from_raw(p.pid().cast_signed()), if what == "put" { "rchar" } else { "wchar" })
}
/// Like `transferred`, but waits until the counter of a stopped process no longer changes.
fn settled(p: &Process, what: &str) -> Result<u64> {
    let mut last = moved(p, what)?;
    loop {
        std::thread::sleep(Duration::from_millis(10));
        let now = moved(p, what)?;
        if now == last {
            return Ok(now);
        }
        last = now;
    }
}
/// Like `transferred`, but falls back to `before` if the process has already exited.
fn moved_now(p: &Process, what: &str, before: u64) -> Result<u64> {
    Ok(moved(p, what).unwrap_or(before).max(before))
}
