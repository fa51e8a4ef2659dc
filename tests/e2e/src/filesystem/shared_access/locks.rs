//! Processes on all hosts acquire, test and release POSIX, open file description and flock(2) locks in a known order,
//! and the results are compared with a per-byte model. Processes also close files and get killed.

use super::{Fixture, HOSTS, ROUNDS};
use anyhow::{Context, Result, bail, ensure};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{File, OpenOptions, TryLockError};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::hosts::WorkerProcess;
use testkit::range_locks;
use testkit::rng::Rng;

/// Number of operations at the default number of rounds.
const OPERATIONS: u64 = 100_000;
/// Number of processes on each host.
const PROCESSES_PER_HOST: usize = 2;
/// Size of the locked range in bytes. Locks to the end of the file extend beyond it.
const BYTES: u64 = 24;
/// Deadline for acquiring an available lock.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for a blocked request to be queued, or for the locks of a closed file to be released.
const SETTLE_TIME: Duration = Duration::from_millis(150);
/// Prefix of the line that reports the result of a blocking request.
const WAITED: &str = "waited ";

/// The lock type: a POSIX record lock, an open file description lock or flock(2).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum LockType {
    Posix,
    Ofd,
    Flock,
}
const LOCK_TYPES: [(LockType, &str); 3] = [(LockType::Posix, "p"), (LockType::Ofd, "o"), (LockType::Flock, "f")];

type Owner = (usize, LockType);

/// The holders of each byte, keyed by (is flock, byte, owner). The value is true for an exclusive lock.
#[derive(Default)]
struct Model {
    bytes: BTreeMap<(bool, u64, Owner), bool>,
}
impl Model {
    fn conflicting_owners(&self, o: Owner, exclusive: bool, range: (u64, u64)) -> BTreeSet<Owner> {
        let whole = o.1 == LockType::Flock;
        let all = self.bytes.range((whole, range.0, (0, LockType::Posix))..(whole, range.1, (0, LockType::Posix)));
        all.filter(|((_, _, h), a)| *h != o && (exclusive || **a)).map(|((_, _, h), _)| *h).collect()
    }
    fn set(&mut self, o: Owner, exclusive: bool, range: (u64, u64)) {
        self.bytes.extend((range.0..range.1).map(|b| ((o.1 == LockType::Flock, b, o), exclusive)));
    }
    fn clear(&mut self, o: Owner, range: (u64, u64)) {
        self.bytes.retain(|(_, b, h), _| *h != o || *b < range.0 || *b >= range.1);
    }
}

/// Many processes on one CPU block on a lock that is then released on the same CPU. The blocked requests must not hold
/// up any other request.
pub(super) fn test_waiters(fixture: &mut Fixture, _: &Arguments) -> Result<String> {
    const WAITERS: u32 = 100;
    let script = format!(
        "exec 9>$0; flock 9; for i in $(seq {WAITERS}); do flock $0 echo 9>&- & stat -f $0 >/dev/null; done; flock -u 9; wait"
    );
    let file = fixture.mount_point.join("waiters").display().to_string();
    let output = fixture.hosts.host(1).run_ok(&["taskset", "1", "sh", "-c", &script, &file], super::TIMEOUT)?;
    anyhow::ensure!(
        output.stdout.len() == WAITERS as usize,
        "{} of {WAITERS} got the lock: {}",
        output.stdout.len(),
        output.stderr
    );
    Ok(format!("{WAITERS} processes blocked on one CPU, and each got the lock"))
}

/// A worker process on one of the hosts.
struct LockWorker {
    worker: WorkerProcess,
    /// Results of blocking requests that arrived before they were expected.
    waited: VecDeque<String>,
}
impl LockWorker {
    fn start(fixture: &mut Fixture, host: usize, file: &str) -> Result<LockWorker> {
        let mut command = fixture.hosts.host(host).command(std::env::current_exe()?)?;
        command.args(["shared-locks", file]);
        Ok(LockWorker { worker: WorkerProcess::start(command)?, waited: VecDeque::new() })
    }
    fn send(&mut self, line: &str) -> Result<()> {
        self.worker.send(line)
    }
    fn receive(&self) -> Result<String> {
        self.worker.receive(REPLY_TIMEOUT)
    }
    /// Returns the result of the last non-blocking command.
    fn reply(&mut self) -> Result<String> {
        loop {
            let line = self.receive()?;
            match line.strip_prefix(WAITED) {
                Some(w) => self.waited.push_back(w.into()),
                None => return Ok(line),
            }
        }
    }
    /// Returns the result of the next blocking request.
    fn blocking_reply(&mut self) -> Result<String> {
        match self.waited.pop_front() {
            Some(w) => Ok(w),
            None => {
                let line = self.receive()?;
                line.strip_prefix(WAITED).map(str::to_string).with_context(|| format!("unexpected reply `{line}`"))
            }
        }
    }
}
/// Runs random lock operations and checks each result against the model.
pub(super) fn run(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    let file = fixture.mount_point.join("locks").display().to_string();
    fixture.shells[0].run_ok(&format!(": > {file}"), super::TIMEOUT)?;
    let host = |n: usize| n % HOSTS + 1;
    let mut workers: Vec<LockWorker> =
        (0..HOSTS * PROCESSES_PER_HOST).map(|n| LockWorker::start(fixture, host(n), &file)).collect::<Result<_>>()?;
    let (mut m, rng) = (Model::default(), Rng::seeded(a.seed));
    let count = a.rounds.unwrap_or(ROUNDS) * OPERATIONS / ROUNDS;
    let (mut waits, mut busy, mut deadlocks, mut slowest) = (0u64, 0u64, 0u64, Duration::ZERO);
    // The blocked request, if any. Only one blocks at a time, so that queueing order does not matter.
    let mut waiting: Option<(Owner, bool, (u64, u64))> = None;
    for number in 0..count {
        // Occasionally make a blocking owner release everything, or the same request would stay blocked for most of the
        // run.
        let waited_for =
            waiting.filter(|_| rng.one_in(4)).map(|(w, exclusive, wanted)| m.conflicting_owners(w, exclusive, wanted));
        let gives_up = waited_for.and_then(|all| all.first().copied());
        let n = gives_up.map_or(rng.below(workers.len() as u64) as usize, |o| o.0);
        let (lock_type, name) = LOCK_TYPES[gives_up.map_or(rng.below(3) as usize, |o| o.1 as usize)];
        let o = (n, lock_type);
        let all = lock_type == LockType::Flock || gives_up.is_some();
        let start = if all { 0 } else { rng.below(BYTES) };
        let end = match rng.below(4) {
            _ if all => BYTES + 1,
            0 => BYTES + 1,
            _ => start + 1 + rng.below(BYTES - start),
        };
        let range = (start, end);
        let length = if end > BYTES { 0 } else { end - start };
        let before = Instant::now();
        let context = || format!("operation {number}: process {n} on host{}, {name} {range:?}", host(n));
        // The reply that the model predicts. "waits" means that the request must block.
        let expected = match rng.below(100) {
            x if x < 35 || gives_up.is_some() => {
                workers[n].send(&format!("{name} u {start} {length} 0"))?;
                m.clear(o, range);
                "ok"
            }
            // Closing any descriptor of a file releases all of the process's POSIX locks on it.
            35 if waiting.is_none_or(|w| w.0.0 != n) => {
                workers[n].send(&format!("{name} c 0 0 0"))?;
                m.clear((n, LockType::Posix), (0, BYTES + 1));
                m.clear(o, (0, BYTES + 1));
                std::thread::sleep(SETTLE_TIME);
                "ok"
            }
            36 if rng.one_in(20) && waiting.is_none_or(|w| w.0.0 != n) => {
                workers[n] = LockWorker::start(fixture, host(n), &file)?;
                LOCK_TYPES.iter().for_each(|(w, _)| m.clear((n, *w), (0, BYTES + 1)));
                workers[n].send("p t 0 1 0")?;
                std::thread::sleep(SETTLE_TIME);
                "ok"
            }
            x => {
                let exclusive = x % 2 == 0;
                let others = m.conflicting_owners(o, exclusive, range);
                let wait = x >= 95 && lock_type == LockType::Posix && waiting.is_none();
                workers[n].send(&format!(
                    "{name} {} {start} {length} {}",
                    if exclusive { 'w' } else { 'r' },
                    u8::from(wait)
                ))?;
                if !others.is_empty() && lock_type == LockType::Flock {
                    m.clear(o, range);
                }
                match (others.is_empty(), wait) {
                    (true, _) => {
                        m.set(o, exclusive, range);
                        if wait { "waited" } else { "ok" }
                    }
                    (false, false) => {
                        busy += 1;
                        "busy"
                    }
                    (false, true) => {
                        waiting = Some((o, exclusive, range));
                        waits += 1;
                        std::thread::sleep(SETTLE_TIME);
                        "waits"
                    }
                }
            }
        };
        let begins = expected == "waits";
        if !begins {
            let output = match expected {
                "waited" => workers[n].blocking_reply().map(|w| format!("waited{}", if w == "ok" { "" } else { &w })),
                _ => workers[n].reply(),
            };
            let output = output.with_context(context)?;
            ensure!(output == expected, "{}: got {output}, expected {expected}", context());
            slowest = slowest.max(before.elapsed());
        }
        match waiting {
            Some((w, exclusive, wanted)) if m.conflicting_owners(w, exclusive, wanted).is_empty() => {
                m.set(w, exclusive, wanted);
                waiting = None;
                let what = || format!("{}: process {} should now be granted its blocked request", context(), w.0);
                let output = workers[w.0].blocking_reply().with_context(what)?;
                ensure!(output == "ok", "{}, but got {output}", what());
            }
            Some(w) if begins => deadlocks += test_deadlock(&mut workers, &m, w).with_context(context)?,
            _ => {}
        }
    }
    Ok(format!(
        "{count} operations by {} processes, {busy} rejected, {waits} blocked, {deadlocks} deadlocks detected; \
         slowest {} ms",
        workers.len(),
        slowest.as_millis()
    ))
}

/// Makes a blocking owner request a byte that the blocked process holds, which must fail with EDEADLK. Returns 1 if
/// such a cycle could be formed and 0 otherwise.
fn test_deadlock(
    workers: &mut [LockWorker],
    m: &Model,
    (w, exclusive, range): (Owner, bool, (u64, u64)),
) -> Result<u64> {
    let mine = m.bytes.keys().find(|(whole, _, h)| !whole && *h == w).map(|k| k.1);
    let other = m.conflicting_owners(w, exclusive, range).into_iter().find(|o| o.1 == LockType::Posix);
    let (Some(byte), Some(o)) = (mine, other) else { return Ok(0) };
    workers[o.0].send(&format!("p w {byte} 1 1"))?;
    let output = workers[o.0].blocking_reply()?;
    ensure!(output == "deadlock", "process {} should have got EDEADLK, but got {output}", o.0);
    Ok(1)
}

/// Entry point of `shared-locks FILE`. Executes commands of the form `TYPE ACTION START LENGTH TIMEOUT` and prints their
/// results.
pub fn run_worker(path: &Path) -> Result<ExitCode> {
    // Close a descriptor only on an explicit reopen, because any close releases the process's POSIX locks.
    let open = || OpenOptions::new().read(true).write(true).open(path).map(Arc::new);
    let mut files = [open()?, open()?, open()?];
    for line in std::io::stdin().lines() {
        let line = line?;
        let words: Vec<&str> = line.split(' ').collect();
        let [lock_type, what, start, length, wait] = words[..] else { bail!("invalid command `{line}`") };
        let at = LOCK_TYPES.iter().position(|w| w.1 == lock_type).context("unknown lock type")?;
        let range = (start.parse()?, length.parse()?);
        if what == "c" {
            files[at] = open()?;
            println!("ok");
            continue;
        }
        let f = files[at].clone();
        let (lock_type, what) = (LOCK_TYPES[at].0, what.to_string());
        if wait == "1" {
            std::thread::spawn(move || println!("{WAITED}{}", format_result(set(&f, lock_type, &what, range, true))));
        } else {
            println!("{}", format_result(set(&f, lock_type, &what, range, false)));
        }
    }
    Ok(ExitCode::SUCCESS)
}
fn format_result(r: Result<(), Errno>) -> String {
    match r {
        Ok(()) => "ok".into(),
        Err(Errno::EAGAIN | Errno::EACCES) => "busy".into(),
        Err(Errno::EDEADLK) => "deadlock".into(),
        Err(e) => e.to_string(),
    }
}
fn set(f: &File, lock_type: LockType, what: &str, range: (i64, i64), wait: bool) -> Result<(), Errno> {
    if lock_type == LockType::Flock {
        let errno = |e: std::io::Error| Errno::from_raw(e.raw_os_error().unwrap_or(libc::EIO));
        let tried = match what {
            "u" => return f.unlock().map_err(errno),
            "r" => f.try_lock_shared(),
            _ => f.try_lock(),
        };
        return tried.map_err(|e| match e {
            TryLockError::WouldBlock => Errno::EAGAIN,
            TryLockError::Error(e) => errno(e),
        });
    }
    let kind = match what {
        "u" => libc::F_UNLCK,
        "r" => libc::F_RDLCK,
        _ => libc::F_WRLCK,
    };
    let mut l = range_locks::range(kind, range.0, range.1);
    let done = match (lock_type, what, wait) {
        (_, "t", _) => fcntl(f, FcntlArg::F_GETLK(&mut l)),
        (LockType::Posix, _, true) => fcntl(f, FcntlArg::F_SETLKW(&l)),
        (LockType::Posix, _, false) => fcntl(f, FcntlArg::F_SETLK(&l)),
        _ => fcntl(f, FcntlArg::F_OFD_SETLK(&l)),
    };
    done.map(drop)
}
