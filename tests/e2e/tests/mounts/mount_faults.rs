//! Tests the guarantees of a mount through the real kernel: no silent data loss, signals, locks, permissions and
//! submounts.

use crate::fixture::{Fixture, TIMEOUT, UNPRIVILEGED_UID};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, FcntlArg, fallocate, fcntl};
use nix::libc;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::signal::Signal;
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Barrier;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::{Duration, Instant};
use testkit::process::{Process, wait_until};

const NAME: &str = "mounts";

/// One metadata server, one chunk server, and mounts that are detached when the test ends.
struct Cluster {
    fixture: Fixture,
    points: Vec<PathBuf>,
}

impl Cluster {
    /// Starts a cluster whose chunk server has a disk of `disk` MiB. Returns `None` if the test is not permitted to
    /// mount.
    fn new(name: &str, disk: u32) -> Option<Cluster> {
        let mut fixture = Fixture::new(name);
        fixture.small_disk("cs", disk).then(|| Cluster::start(fixture))
    }
    /// Starts the servers; the chunk server's disk is mounted at `cs`.
    fn start(mut fixture: Fixture) -> Cluster {
        fixture.create_cluster(NAME, "mds", 0);
        fixture.make_cs(NAME, "cs", 0, 1).assert_success();
        fixture.start("cs", &["csd", "-r", "cs"], "is listening on");
        fixture.wait_servers(NAME, 0, 1);
        Cluster { fixture, points: vec![] }
    }
    fn mount(&mut self, name: &str, options: &str) -> PathBuf {
        let (point, address) = (self.fixture.path(name), self.fixture.address(0).to_string());
        fs::create_dir(&point).unwrap();
        self.points.push(point.clone());
        self.fixture.start(name, &["-c", NAME, "-b", &address, "mount", "-f", "-o", options, name], "mounted");
        point
    }
    fn signal(&mut self, process: &str, signal: Signal) {
        self.fixture.process(process).signal(signal).unwrap();
    }
    /// Starts a shell script with `path` as its `$0`.
    fn shell(&self, name: &str, script: &str, path: &Path) -> Process {
        let mut command = Command::new("bash");
        command.args(["-c", script]).arg(path);
        Process::start(name, command, &self.fixture.path(&format!("{name}.log"))).unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for point in &self.points {
            // Some tests have unmounted it already.
            let _ = umount2(point, MntFlags::MNT_DETACH | MntFlags::MNT_FORCE);
        }
    }
}

fn write_and_close(path: &Path, content: &[u8]) -> std::io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(content)?;
    Ok(nix::unistd::close(file)?)
}
fn unprivileged_shell(script: &str, path: &Path) -> Command {
    let mut command = Command::new("bash");
    command.args(["-c", script]).arg(path).uid(UNPRIVILEGED_UID).gid(UNPRIVILEGED_UID);
    command
}

#[test]
fn a_full_cluster_fails_write_or_close_of_every_file_it_does_not_store() {
    let Some(mut c) = Cluster::new("full", 200) else { return };
    let (a, b) = (c.mount("a", "rw"), c.mount("b", "rw"));
    let content = vec![7; 3 << 20];
    let (mut stored, mut refused) = (vec![], 0);
    for name in (0..80).map(|n| n.to_string()) {
        match write_and_close(&a.join(&name), &content) {
            Ok(()) => stored.push(name),
            Err(e) => {
                assert_eq!(e.raw_os_error(), Some(libc::ENOSPC));
                refused += 1;
            }
        }
        if refused == 2 {
            break;
        }
    }
    assert!(!stored.is_empty() && refused > 0);
    for name in stored {
        assert!(fs::read(b.join(&name)).unwrap() == content, "file {name} was written successfully but lost");
    }
}

/// Creates a directory on a mount with `metadata=writeback`, and leaves the servers time to reserve its space. A slow run makes
/// a test weaker, but cannot fail it.
fn leased_directory(path: PathBuf) -> PathBuf {
    fs::create_dir(&path).unwrap();
    std::thread::sleep(Duration::from_millis(500));
    write_and_close(&path.join("first"), &[1; 5000]).unwrap();
    File::open(&path).unwrap().sync_all().unwrap();
    path
}

/// Writes up to `count` files until the cluster is full, and returns the paths of the accepted ones within the mount.
fn write_until_full(directory: &Path, count: usize, content: &[u8]) -> Vec<PathBuf> {
    let is_accepted = |name: &String| match write_and_close(&directory.join(name), content) {
        Err(e) if e.raw_os_error() == Some(libc::ENOSPC) => false,
        result => result.map(|()| true).unwrap(),
    };
    let accepted = (0..count).map(|n| n.to_string()).take_while(is_accepted);
    accepted.map(|name| Path::new(directory.file_name().unwrap()).join(name)).collect()
}

#[test]
fn closed_files_are_stored_although_another_program_fills_the_disk() {
    let Some(mut c) = Cluster::new("ballast", 400) else { return };
    let (reader, content) = (c.mount("reader", "rw"), vec![7; 512 << 10]);
    let directories = ["a", "b"].map(|name| leased_directory(c.mount(name, "metadata=writeback").join(name)));
    // The stopped server can neither store the content nor report that its disk is full.
    c.signal("cs", Signal::SIGSTOP);
    let accepted = std::thread::scope(|s| {
        let writers = directories.each_ref().map(|directory| s.spawn(|| write_until_full(directory, 24, &content)));
        // Writers that have no reserved space wait for the server.
        let _ = wait_until("the writers", Duration::from_secs(3), || writers.iter().all(|w| w.is_finished()));
        std::io::copy(&mut std::io::repeat(0), &mut File::create(c.fixture.path("cs/ballast")).unwrap()).unwrap_err();
        c.signal("cs", Signal::SIGCONT);
        writers.map(|writer| writer.join().unwrap()).concat()
    });
    for path in accepted {
        assert!(fs::read(reader.join(&path)).unwrap() == content, "{path:?} was closed but lost");
    }
}

#[test]
fn mounts_that_fill_the_cluster_together_lose_no_closed_file() {
    let Some(mut c) = Cluster::new("together", 320) else { return };
    let (reader, content) = (c.mount("reader", "rw"), vec![7; 700_000]);
    let directories = [("a", "metadata=writeback"), ("b", "metadata=writeback"), ("c", "rw")]
        .map(|(name, options)| leased_directory(c.mount(name, options).join(name)));
    let accepted = std::thread::scope(|s| {
        let writers = directories.each_ref().map(|directory| s.spawn(|| write_until_full(directory, 1000, &content)));
        writers.map(|writer| writer.join().unwrap()).concat()
    });
    assert!((1..1000).contains(&accepted.len()));
    for path in accepted {
        assert!(fs::read(reader.join(&path)).unwrap() == content, "{path:?} was closed but lost");
    }
}

#[test]
fn removing_a_file_during_its_write_out_fails_no_fsync() {
    let Some(mut c) = Cluster::new("removed", 400) else { return };
    let directory = leased_directory(c.mount("a", "metadata=writeback").join("d"));
    let path = directory.join("file");
    c.signal("cs", Signal::SIGSTOP);
    std::thread::scope(|s| {
        s.spawn(|| {
            write_and_close(&path, &[7; 100_000]).unwrap();
            // The write-out begins after the next commit, and the one after that deletes the file.
            std::thread::sleep(Duration::from_millis(300));
            fs::remove_file(&path).unwrap();
        });
        std::thread::sleep(Duration::from_secs(1));
        c.signal("cs", Signal::SIGCONT);
    });
    File::open(&directory).unwrap().sync_all().unwrap();
}

#[test]
fn an_open_that_a_removal_overtakes_returns_a_usable_file() {
    let Some(mut c) = Cluster::new("overtaken", 400) else { return };
    let path = leased_directory(c.mount("a", "metadata=writeback").join("d")).join("first");
    c.signal("mds", Signal::SIGSTOP);
    let mut file = std::thread::scope(|s| {
        // The truncation waits for the leader, and the removal does not.
        let opener = s.spawn(|| File::create(&path));
        std::thread::sleep(Duration::from_millis(200));
        s.spawn(|| fs::remove_file(&path).unwrap());
        std::thread::sleep(Duration::from_millis(200));
        c.signal("mds", Signal::SIGCONT);
        opener.join().unwrap().unwrap()
    });
    file.write_all(&[7; 100_000]).unwrap();
    file.sync_all().unwrap();
}

#[test]
fn fsync_of_a_directory_covers_the_content_of_new_files() {
    let Some(mut c) = Cluster::new("dirsync", 400) else { return };
    let (a, b) = (c.mount("a", "metadata=writeback"), c.mount("b", "rw"));
    let (content, names) = (vec![7; 100_000], (0..6).map(|n| format!("sub/{n}")));
    fs::create_dir(a.join("sub")).unwrap();
    names.clone().for_each(|name| write_and_close(&a.join(name), &content).unwrap());
    File::open(&a).unwrap().sync_all().unwrap();
    c.signal("a", Signal::SIGKILL);
    for name in names {
        assert!(fs::read(b.join(&name)).unwrap() == content, "{name} has the wrong content");
    }
}

#[test]
fn overwrites_do_not_fill_a_btrfs_disk() {
    let mut fixture = Fixture::new("btrfs");
    if !fixture.btrfs_disk("cs", 512) {
        return;
    }
    let mut c = Cluster::start(fixture);
    let (path, disk) = (c.mount("a", "rw").join("image"), c.fixture.path("cs"));
    let free = || {
        nix::unistd::syncfs(File::open(&disk).unwrap()).unwrap();
        nix::sys::statvfs::statvfs(&disk).map(|s| s.blocks_available() * s.fragment_size()).unwrap()
    };
    let file = File::create(&path).unwrap();
    let overwrite = |round: u8| {
        // btrfs keeps a whole extent while one of its blocks is in use, so each round leaves other blocks untouched.
        for block in (0..256).filter(|b| b % 16 != u64::from(round) % 16) {
            file.write_all_at(&[round; 64 << 10], block << 16).unwrap();
        }
        file.sync_all().unwrap();
    };
    (0..2).for_each(overwrite);
    let before = free();
    (2..18).for_each(overwrite);
    let taken = before.saturating_sub(free());
    assert!(taken <= 32 << 20, "overwriting a 16 MiB file used {} MiB of additional space", taken >> 20);
    for entry in fs::read_dir(disk.join("store")).unwrap() {
        let path = entry.unwrap().path();
        assert_eq!(host::cow::overwrite_of(&path).unwrap(), host::cow::Overwrite::InPlaceUnlessShared, "{path:?}");
    }
}

#[test]
fn punching_a_huge_sparse_range_needs_little_memory() {
    let Some(mut c) = Cluster::new("punch", 400) else { return };
    let file = File::options().create_new(true).read(true).write(true).open(c.mount("a", "rw").join("image")).unwrap();
    let size = 2 << 40;
    let places = [0, (4 << 30) - 2, 1 << 40, size - 4];
    places.iter().for_each(|at| file.write_all_at(b"data", *at).unwrap());
    file.sync_all().unwrap();
    let status = format!("/proc/{}/status", c.fixture.process("a").pid());
    let peak_kib = || -> u64 {
        let status = fs::read_to_string(&status).unwrap();
        status.lines().find_map(|l| l.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok()).unwrap()
    };
    let before = peak_kib();
    let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    fallocate(&file, punch, 1, size.cast_signed() - 2).unwrap();
    assert!(peak_kib() - before < 32 << 10, "the mount grew from {before} to {} KiB", peak_kib());
    for (at, expected) in places.into_iter().zip([b"d\0\0\0", &[0; 4], &[0; 4], b"\0\0\0a"]) {
        let mut found = [1; 4];
        file.read_exact_at(&mut found, at).unwrap();
        assert_eq!(&found, expected, "at {at}");
    }
}

#[test]
fn a_new_file_waits_for_a_restarting_server() {
    let Some(mut c) = Cluster::new("restart", 400) else { return };
    let path = c.mount("a", "rw").join("file");
    c.fixture.stop("cs");
    let is_down = || c.fixture.run_on_cluster(NAME, 0, &["status", "--json"]).text.contains(r#""alive":false"#);
    wait_until("the leader to notice", TIMEOUT, is_down).unwrap();
    let mut writer = c.shell("writer", r#"head -c 1M /dev/zero >"$0""#, &path);
    wait_until("the file to be created", TIMEOUT, || path.exists()).unwrap();
    // Leaves time for the allocation to be refused. A slow run makes the test weaker, but cannot fail it.
    std::thread::sleep(Duration::from_secs(2));
    c.fixture.start("cs", &["csd", "-r", "cs"], "is listening on");
    assert!(writer.wait(TIMEOUT).unwrap().success(), "{:?}", writer.output());
    assert!(fs::read(&path).unwrap() == vec![0; 1 << 20]);
}

#[test]
fn root_without_cap_fsetid_removes_set_user_id() {
    let Some(mut c) = Cluster::new("fsetid", 400) else { return };
    let path = c.mount("a", "suid").join("file");
    fs::write(&path, "content").unwrap();
    for (prefix, mode) in [("", 0o6777), ("setpriv --bounding-set=-fsetid --inh-caps=-fsetid", 0o777)] {
        fs::set_permissions(&path, Permissions::from_mode(0o6777)).unwrap();
        let mut punch = c.shell("punch", &format!(r#"{prefix} fallocate -p -l 2 "$0""#), &path);
        assert!(punch.wait(TIMEOUT).unwrap().success(), "{:?}", punch.output());
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o7777, mode, "{prefix}");
    }
}

#[test]
fn closed_files_survive_the_mount_process() {
    let Some(mut c) = Cluster::new("closed", 400) else { return };
    let (a, b) = (c.mount("a", "rw"), c.mount("b", "rw"));
    let sizes = [10, 100_000];
    for size in sizes {
        write_and_close(&a.join(size.to_string()), &vec![7; size]).unwrap();
    }
    c.signal("a", Signal::SIGKILL);
    for size in sizes {
        assert!(
            fs::read(b.join(size.to_string())).unwrap() == vec![7; size],
            "the file of {size} bytes has the wrong content"
        );
    }
}

#[test]
fn close_reports_writes_lost_with_the_lease() {
    let Some(mut c) = Cluster::new("lease", 400) else { return };
    let (a, b) = (c.mount("a", "rw"), c.mount("b", "rw"));
    // Write from a separate process. Otherwise a child spawned by another test would inherit the descriptor and flush
    // it on exec.
    let mut dd = Command::new("dd");
    dd.arg("bs=64k").arg(format!("of={}", a.join("f").display()));
    let mut dd = dd.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    // With the chunk server stopped the data cannot leave the mount, however slowly this test runs.
    c.signal("cs", Signal::SIGSTOP);
    dd.stdin.as_mut().unwrap().write_all(&[7; 4096]).unwrap();
    wait_until("the write", TIMEOUT, || fs::metadata(a.join("f")).is_ok_and(|m| m.len() == 4096)).unwrap();
    c.signal("a", Signal::SIGSTOP);
    c.signal("cs", Signal::SIGCONT);
    write_and_close(&b.join("f"), b"other").unwrap();
    c.signal("a", Signal::SIGCONT);
    drop(dd.stdin.take());
    assert!(!dd.wait().unwrap().success());
}

#[test]
fn signal_does_not_repeat_a_write_and_sigkill_interrupts_it() {
    let Some(mut c) = Cluster::new("signal", 400) else { return };
    let a = c.mount("a", "rw");
    fs::write(a.join("log"), "").unwrap();
    fs::write(a.join("other"), "").unwrap();
    // dd handles SIGUSR1 and repeats a write that fails with EINTR.
    let dd = |name: &str| {
        let mut dd = Command::new("dd");
        dd.args(["bs=5", "conv=notrunc", "oflag=append,dsync"]).arg(format!("of={}", a.join(name).display()));
        let mut dd = dd.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        dd.stdin.as_mut().unwrap().write_all(b"first").unwrap();
        wait_until("the first append", TIMEOUT, || fs::read(a.join(name)).unwrap() == b"first").unwrap();
        dd
    };
    let (mut handled, mut killed) = (dd("log"), dd("other"));
    c.signal("cs", Signal::SIGSTOP);
    c.signal("mds", Signal::SIGSTOP);
    for dd in [&mut handled, &mut killed] {
        dd.stdin.take().unwrap().write_all(b"again").unwrap();
        let system_call = || fs::read_to_string(format!("/proc/{}/syscall", dd.id())).unwrap();
        wait_until("dd to block in write", TIMEOUT, || system_call().starts_with(&format!("{} ", libc::SYS_write)))
            .unwrap();
    }
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(handled.id().cast_signed()), Signal::SIGUSR1).unwrap();
    killed.kill().unwrap();
    let ended = wait_until("the killed process to exit", TIMEOUT, || killed.try_wait().unwrap().is_some());
    // The stall must outlast the delivery of the interrupt.
    std::thread::sleep(Duration::from_millis(500));
    c.signal("mds", Signal::SIGCONT);
    c.signal("cs", Signal::SIGCONT);
    ended.unwrap();
    assert!(handled.wait().unwrap().success());
    assert_eq!(fs::read_to_string(a.join("log")).unwrap(), "firstagain");
}

#[test]
fn a_lock_outlives_the_release_of_an_older_descriptor() {
    let Some(mut c) = Cluster::new("lock", 400) else { return };
    let (a, b) = (c.mount("a", "rw"), c.mount("b", "rw"));
    let whole = libc::flock { l_type: libc::F_WRLCK as _, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
    let lock = |mount: &Path| {
        let file = File::options().create(true).append(true).open(mount.join("f")).unwrap();
        fcntl(&file, FcntlArg::F_SETLK(&whole)).map(|_| file)
    };
    let mut child = Command::new("cat").stdin(Stdio::piped()).stdout(lock(&a).unwrap()).spawn().unwrap();
    let _held = lock(&a).unwrap();
    drop(child.stdin.take());
    child.wait().unwrap();
    // RELEASE is asynchronous; these commits queue behind any unlock it causes.
    (0..5).for_each(|n| fs::create_dir(a.join(n.to_string())).unwrap());
    assert_eq!(lock(&b).err(), Some(Errno::EAGAIN));
}

#[test]
fn the_loser_of_a_create_race_cannot_write_the_winners_file() {
    let Some(mut c) = Cluster::new("race", 400) else { return };
    let (a, b) = (c.mount("a", "rw"), c.mount("b", "rw"));
    fs::set_permissions(&a, Permissions::from_mode(0o777)).unwrap();
    let script = r#"while read -r n; do echo x >"$0/$n"; echo; done 2>/dev/null"#;
    let mut loser = unprivileged_shell(script, &b).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    for n in 0..100 {
        writeln!(loser.stdin.as_mut().unwrap(), "{n}").unwrap();
        let won = File::options().write(true).create_new(true).mode(0o600).open(a.join(n.to_string())).is_ok();
        std::io::Read::read_exact(loser.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        assert!(!won || fs::metadata(b.join(n.to_string())).unwrap().len() == 0, "round {n}");
    }
    drop(loser.stdin.take());
    loser.wait().unwrap();
}

#[test]
fn a_rename_does_not_replace_a_file_that_root_has_just_created_in_a_sticky_directory() {
    let Some(mut c) = Cluster::new("sticky", 200) else { return };
    let (a, b) = (c.mount("a", "rw"), c.mount("b", "rw"));
    fs::create_dir(a.join("tmp")).unwrap();
    fs::set_permissions(a.join("tmp"), Permissions::from_mode(0o1777)).unwrap();
    let mut created = vec![];
    for round in 0..60 {
        let (source, target) = (b.join(format!("tmp/s{round}")), format!("tmp/t{round}"));
        let barrier = Barrier::new(2);
        std::thread::scope(|s| {
            s.spawn(|| {
                // The file system user id belongs to the thread.
                nix::unistd::setfsuid(UNPRIVILEGED_UID.into());
                let written = fs::write(&source, "");
                barrier.wait();
                written.unwrap();
                if let Err(e) = fs::rename(&source, b.join(&target)) {
                    assert_eq!(e.raw_os_error(), Some(libc::EPERM));
                }
            });
            barrier.wait();
            created.extend(File::create_new(a.join(&target)).map(|_| a.join(&target)));
        });
    }
    for path in created {
        assert_eq!(fs::metadata(&path).unwrap().uid(), 0, "{} was replaced", path.display());
    }
}

/// Another mount may remove the name first.
fn create_and_remove(path: &Path) {
    let _ = File::options().append(true).create(true).open(path).and_then(|_| fs::remove_file(path));
}

#[test]
#[ignore = "asserts a timing"]
fn contention_for_one_name_rarely_ends_in_a_timeout() {
    let Some(mut c) = Cluster::new("name-timeouts", 200) else { return };
    let points = [c.mount("a", "rw"), c.mount("b", "rw")];
    let end = Instant::now() + Duration::from_secs(6);
    let count_stalls = |path: PathBuf| {
        let mut stalls = 0;
        while Instant::now() < end {
            let begun = Instant::now();
            create_and_remove(&path);
            stalls += u32::from(begun.elapsed() > Duration::from_millis(900));
        }
        stalls
    };
    let stalls = std::thread::scope(|s| {
        points.map(|p| s.spawn(move || count_stalls(p.join("lock")))).map(|t| t.join().unwrap())
    });
    assert!(stalls.iter().all(|n| *n <= 2), "rounds that took a second: {stalls:?}");
}

#[test]
fn two_mounts_that_create_and_remove_one_name_do_not_keep_waiting_for_each_other() {
    let Some(mut c) = Cluster::new("same-name", 200) else { return };
    let points = [c.mount("a", "rw"), c.mount("b", "rw")];
    // If each round ended only with the timeout of a second, they would not finish.
    const ROUNDS: u32 = 500;
    let (rounds, is_over) = ([(); 2].map(|()| AtomicU32::new(0)), AtomicBool::new(false));
    let repeat = |path: PathBuf, rounds: &AtomicU32| {
        while !is_over.load(Relaxed) {
            create_and_remove(&path);
            rounds.fetch_add(1, Relaxed);
        }
    };
    let finished = std::thread::scope(|s| {
        for (point, rounds) in points.iter().zip(&rounds) {
            s.spawn(move || repeat(point.join("lock"), rounds));
        }
        let finished = wait_until("the rounds", 3 * TIMEOUT, || rounds.iter().all(|own| own.load(Relaxed) >= ROUNDS));
        is_over.store(true, Relaxed);
        finished
    });
    assert!(finished.is_ok(), "the mounts have finished {rounds:?} rounds");
}

#[test]
fn a_file_that_another_mount_keeps_replacing_can_always_be_opened_and_read() {
    let Some(mut c) = Cluster::new("replace", 200) else { return };
    let (a, b) = (c.mount("a", "rw"), c.mount("b", "rw"));
    let replace = || {
        fs::write(a.join("new"), [7; 9000]).unwrap();
        fs::rename(a.join("new"), a.join("file")).unwrap();
    };
    replace();
    std::thread::scope(|s| {
        let writer = s.spawn(|| (0..150).for_each(|_| replace()));
        while !writer.is_finished() {
            assert_eq!(fs::read(b.join("file")).unwrap(), [7; 9000]);
        }
    });
}

#[test]
fn a_lock_file_that_its_holders_remove_can_always_be_opened_and_locked() {
    let Some(mut c) = Cluster::new("lock-file", 200) else { return };
    let points = [c.mount("a", "rw"), c.mount("b", "rw")];
    let take_turns = |path: PathBuf| {
        for _ in 0..100 {
            let file = File::options().write(true).create(true).truncate(false).open(&path).unwrap();
            file.lock().unwrap();
            if file.metadata().unwrap().nlink() > 0 {
                fs::remove_file(&path).unwrap();
            }
        }
    };
    std::thread::scope(|s| {
        for point in points.iter().chain(&points) {
            s.spawn(move || take_turns(point.join("lock")));
        }
    });
}

#[test]
fn a_write_removes_set_user_id_and_capabilities_at_once() {
    let Some(mut c) = Cluster::new("suid", 400) else { return };
    testkit::tools::require_program("setcap", "libcap2-bin").unwrap();
    for cache in ["auto", "none"] {
        let path = c.mount(cache, &format!("suid,cache={cache}")).join(cache);
        for write in [r#"echo x 1<>"$0""#, r#"echo x >>"$0""#] {
            fs::write(&path, "content").unwrap();
            let set = r#"setcap cap_net_raw=ep "$0""#;
            assert!(c.shell("set", set, &path).wait(TIMEOUT).unwrap().success());
            fs::set_permissions(&path, Permissions::from_mode(0o6777)).unwrap();
            let mode = unprivileged_shell(&format!(r#"{write}; stat -c %a "$0""#), &path).output().unwrap().stdout;
            assert_eq!(String::from_utf8_lossy(&mode), "777\n", "cache={cache}: {write}");
            let capabilities = Command::new("getcap").arg(&path).output().unwrap().stdout;
            assert_eq!(String::from_utf8_lossy(&capabilities), "", "cache={cache}: {write}");
        }
    }
}

#[test]
fn submounts_stay_and_names_are_current_when_another_client_changes_them() {
    let Some(mut c) = Cluster::new("submount", 400) else { return };
    let (a, b) = (c.mount("a", "rw"), c.mount("b", "rw"));
    let inner = a.join("dir/inner");
    fs::create_dir_all(&inner).unwrap();
    fs::write(a.join("dir/old"), "").unwrap();
    mount(Some("tmpfs"), &inner, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
    let device = fs::metadata(&inner).unwrap().dev();
    assert!(a.join("dir/old").exists());
    fs::rename(b.join("dir/old"), b.join("dir/new")).unwrap();
    assert!(File::open(a.join("dir/old")).is_err() && a.join("dir/new").exists());
    fs::set_permissions(b.join("dir/inner"), Permissions::from_mode(0o700)).unwrap();
    assert_eq!(fs::metadata(&inner).unwrap().dev(), device);
}

#[test]
fn an_idle_mount_unmounts_without_servers() {
    let Some(mut c) = Cluster::new("umount", 400) else { return };
    let a = c.mount("a", "cache=strict");
    c.fixture.stop("cs");
    c.fixture.stop("mds");
    assert!(c.shell("umount", r#"umount "$0""#, &a).wait(TIMEOUT).unwrap().success());
    assert!(c.fixture.process("a").wait(TIMEOUT).unwrap().success());
}

#[test]
fn an_aborted_mount_stays_in_place_until_it_is_unmounted() {
    let Some(mut c) = Cluster::new("aborted", 400) else { return };
    let a = c.mount("a", "cache=strict");
    let in_use = File::open(&a).unwrap();
    assert_eq!(umount2(&a, MntFlags::MNT_FORCE), Err(Errno::EBUSY));
    assert!(c.fixture.process("a").wait(TIMEOUT).unwrap().success());
    assert_eq!(fs::write(a.join("file"), "").unwrap_err().kind(), std::io::ErrorKind::NotConnected);
    drop(in_use);
    umount2(&a, MntFlags::MNT_FORCE).unwrap();
}
