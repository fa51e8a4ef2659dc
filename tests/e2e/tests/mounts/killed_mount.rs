//! Kills a mount with metadata write-back while `tar` extracts files, and damages a mount's shared memory while it writes.

use crate::fixture::{Fixture, TIMEOUT};
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use testkit::process::wait_until;
use testkit::procfs;
use testkit::rng::Rng;
use testkit::tools::run_in;

const NAME: &str = "killed";
const FILES: u64 = 600;
const MTIME: i64 = 1_000_000_000;

/// One metadata server, one chunk server, and a mount on `other` with the default options.
struct Cluster(Fixture);

impl Cluster {
    fn start(name: &str) -> Option<Cluster> {
        let mut fixture = Fixture::new(name);
        if !fixture.small_disk("cs", 1024) {
            return None;
        }
        fixture.create_cluster(NAME, "mds", 0);
        fixture.make_cs(NAME, "cs", 0, 1).assert_success();
        fixture.start("cs", &["csd", "-r", "cs"], "is listening on");
        fixture.wait_servers(NAME, 0, 1);
        ["point", "other"].into_iter().for_each(|point| fs::create_dir(fixture.path(point)).unwrap());
        let address = fixture.address(0).to_string();
        fixture.start("other", &["-c", NAME, "-b", &address, "mount", "-f", "other"], "mounted");
        Some(Cluster(fixture))
    }
    fn run(&self, args: &[&str]) -> String {
        self.0.run_on_cluster(NAME, 0, args).assert_success().text
    }
    /// Mounts on `point` in the background, and returns the guard and the server.
    fn mount(&self) -> (Pid, Pid) {
        let (point, log) = (self.0.path("point").display().to_string(), self.0.path("point.log").display().to_string());
        self.run(&["mount", "-l", &log, &point]);
        let is_mount =
            |pid: &Pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(&log));
        let pair = |guard| Some((guard, *procfs::children(guard).first()?));
        procfs::all().into_iter().filter(is_mount).find_map(pair).expect("the mount runs two processes")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for point in ["point", "other"] {
            let _ = umount2(&self.0.path(point), MntFlags::MNT_DETACH | MntFlags::MNT_FORCE);
        }
    }
}

/// Creates an archive of empty, inline and larger files, and returns it with its source.
fn make_archive(cluster: &Cluster, rng: &Rng) -> (PathBuf, PathBuf) {
    let source = cluster.0.path("source");
    for n in 0..FILES {
        let directory = source.join(format!("d{}", n / 12));
        let size = rng.below([1, 2000, 2000, 9000, 9000, 100_000][n as usize % 6]);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(format!("f{n}")), rng.next().to_le_bytes().repeat(size as usize / 8)).unwrap();
    }
    run_in(&source, "tar", ["-cf", "../files.tar", &format!("--mtime=@{MTIME}"), "."]).unwrap();
    (cluster.0.path("files.tar"), source)
}

/// Kills the server once `tar` has begun `count` entries. Returns the entries that it had finished without an error.
fn extract_until_killed(archive: &Path, into: &Path, server: Pid, count: usize) -> Vec<String> {
    let mut shell = Command::new("sh");
    shell.args(["-c", "exec stdbuf -oL tar -xvf \"$0\" 2>&1"]).arg(archive).current_dir(into);
    let mut tar = shell.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(tar.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut begun = Vec::from_iter(lines.by_ref().take(count));
    kill(server, Signal::SIGKILL).unwrap();
    begun.extend(lines);
    tar.wait().unwrap();
    // An error follows the name of its entry.
    begun.truncate(begun.iter().position(|line| !line.starts_with("./")).map_or(begun.len(), |error| error - 1));
    assert!(begun.len() + 1 >= count, "tar failed before the kill: {:?}", begun.last());
    begun
}

fn assert_kills_lose_nothing(name: &str, kills: u32) {
    let Some(cluster) = Cluster::start(name) else { return };
    let rng = Rng::seeded(1);
    let (archive, source) = make_archive(&cluster, &rng);
    cluster.run(&["set-config", "client.mount.metadata=writeback"]);
    for round in (0..kills).map(|round| round.to_string()) {
        let ((guard, server), into) = (cluster.mount(), cluster.0.path("point").join(&round));
        fs::create_dir(&into).unwrap();
        let finished = extract_until_killed(&archive, &into, server, 2 + rng.below(FILES - 50) as usize);
        // The guard may still be at work, and this mount must wait for it.
        let copy = cluster.0.path("other").join(&round);
        for entry in finished.iter().filter(|entry| !entry.ends_with('/')) {
            let content = fs::read(copy.join(entry)).unwrap_or_else(|e| panic!("round {round}, {entry}: {e}"));
            assert!(content == fs::read(source.join(entry)).unwrap(), "round {round}: {entry} differs");
            assert_eq!(fs::metadata(copy.join(entry)).unwrap().mtime(), MTIME, "round {round}: {entry}");
        }
        wait_until("the guard to exit", TIMEOUT, || !procfs::is_running(guard)).unwrap();
        umount2(&cluster.0.path("point"), MntFlags::MNT_DETACH).unwrap();
        fs::remove_dir_all(copy).unwrap();
    }
    let log = fs::read_to_string(cluster.0.path("point.log")).unwrap();
    assert_eq!(log.matches("replayed its").count(), kills as usize, "{log}");
    assert!(log.matches("replayed its 0 unsent changes").count() < kills as usize, "no kill met an unsent change");
    assert!(!cluster.run(&["get-event"]).contains("writeback-lost"));
}

#[test]
fn a_killed_mount_loses_no_closed_file() {
    assert_kills_lose_nothing("killed-mount", 3);
}

#[test]
#[ignore = "takes minutes; run it with `cargo xtask soak killed-mount`"]
fn a_mount_that_is_killed_100_times_loses_no_closed_file() {
    assert_kills_lose_nothing("killed-mount-100", 100);
}

#[test]
#[ignore = "waits for 35 s; run it with `cargo xtask soak killed-mount`"]
fn the_guard_waits_for_a_metadata_server() {
    let Some(mut cluster) = Cluster::start("guard-waits") else { return };
    cluster.run(&["set-config", "client.mount.metadata=writeback"]);
    let ((guard, server), log) = (cluster.mount(), cluster.0.path("point.log"));
    let directory = cluster.0.path("point/new");
    fs::create_dir(&directory).unwrap();
    // A write completes without the server once the mount has the directory's lease, and the kernel its caches.
    let name = (0..30).map(|attempt| attempt.to_string()).find(|name| {
        fs::write(directory.join(format!("before-{name}")), "").unwrap();
        cluster.0.process("mds").signal(Signal::SIGSTOP).unwrap();
        let path = directory.join(name);
        let writer = std::thread::spawn(move || fs::write(path, "content").unwrap());
        let is_local = wait_until("the write", Duration::from_secs(1), || writer.is_finished()).is_ok();
        if !is_local {
            cluster.0.process("mds").signal(Signal::SIGCONT).unwrap();
        }
        writer.join().unwrap();
        is_local
    });
    let name = name.expect("every write has waited for the metadata server");
    kill(server, Signal::SIGKILL).unwrap();
    let is_waiting = || fs::read_to_string(&log).is_ok_and(|log| log.contains("waiting to replay"));
    wait_until("the guard's first timeout", 2 * TIMEOUT, is_waiting).unwrap();
    std::thread::sleep(Duration::from_secs(5));
    cluster.0.process("mds").signal(Signal::SIGCONT).unwrap();
    wait_until("the guard to exit", TIMEOUT, || !procfs::is_running(guard)).unwrap();
    assert_eq!(fs::read_to_string(cluster.0.path("other/new").join(name)).unwrap(), "content");
}

#[test]
fn a_mount_reports_the_loss_of_its_guard() {
    let Some(cluster) = Cluster::start("lost-guard") else { return };
    cluster.run(&["set-config", "client.mount.metadata=writeback"]);
    let (guard, _) = cluster.mount();
    assert_eq!(fs::read_to_string(format!("/proc/{guard}/comm")).unwrap(), "pstorage-guard\n");
    kill(guard, Signal::SIGKILL).unwrap();
    let log = || fs::read_to_string(cluster.0.path("point.log")).unwrap();
    wait_until("the warning", TIMEOUT, || log().contains("guard has exited")).unwrap();
}

/// Opens the rings that a process has mapped.
fn rings_of(pid: Pid) -> Vec<File> {
    let maps = fs::read_dir(format!("/proc/{pid}/map_files")).unwrap().flatten().map(|entry| entry.path());
    let rings =
        maps.filter(|map| fs::read_link(map).is_ok_and(|file| file.to_string_lossy().contains("pstorage-rings")));
    rings.filter_map(|map| File::options().write(true).open(map).ok()).collect()
}

#[test]
fn damaged_rings_neither_stop_a_server_nor_corrupt_a_file() {
    let Some(mut cluster) = Cluster::start("damaged-rings") else { return };
    let ((_, server), rng) = (cluster.mount(), Rng::seeded(2));
    let blocks = Vec::from_iter((0..48).map(|_| rng.next().to_le_bytes().repeat(32 << 10)));
    let mut file = File::create(cluster.0.path("point/file")).unwrap();
    let mut damaged = 0;
    for (n, block) in blocks.iter().enumerate() {
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| file.write_all(block).and_then(|()| file.sync_data()));
            for ring in rings_of(server).iter().filter(|_| n % 8 == 1) {
                let half = ring.metadata().unwrap().len() / 2;
                for _ in 0..200 {
                    let at = rng.below(2) * half
                        + if rng.below(200) == 0 { rng.below(2) * 128 } else { rng.below(half - 8) };
                    ring.write_all_at(&rng.next().to_le_bytes(), at).unwrap();
                }
                damaged += 1;
            }
            writer.join().unwrap().unwrap();
        });
    }
    assert!(damaged > 0, "the mount uses no shared memory");
    assert!(fs::read(cluster.0.path("other/file")).unwrap() == blocks.concat());
    cluster.0.stop("cs");
}
