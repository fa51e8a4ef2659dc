//! Runs a program with bounds on its time and on the output that is kept.

use agentd::children::kill_with_parent;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionbio};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The end of each stream that is kept.
const KEPT_BYTES: usize = 64 << 10;
/// Longer timeouts are cut to this, so that deadlines cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);
/// A killed process that waits for a device may not exit for a long time.
const KILL_WAIT: Duration = Duration::from_secs(1);

/// The most streams that the processes left behind by one call, and by its repetitions, may keep open.
const LINGERING_MAX: usize = 16;

/// For each kind of call, a token of which each open stream of a finished call holds a clone.
static LINGERING: Mutex<BTreeMap<String, Arc<()>>> = Mutex::new(BTreeMap::new());

/// Names a call so that its repetitions have the same name.
fn describe_call(command: &Command) -> String {
    let resource = command.get_envs().find(|(name, _)| *name == "OCF_RESOURCE_INSTANCE").and_then(|(_, value)| value);
    // A script that is part of this program is an argument.
    let words = command.get_args().filter(|word| !word.as_encoded_bytes().contains(&b'\n')).chain(resource);
    [command.get_program()].into_iter().chain(words).map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// Returns the call's token, and the number of its open streams.
fn lingering(command: &Command) -> (Arc<()>, usize) {
    let mut all = LINGERING.lock().unwrap_or_else(PoisonError::into_inner);
    all.retain(|_, token| Arc::strong_count(token) > 1);
    let token = all.entry(describe_call(command)).or_default();
    let count = Arc::strong_count(token) - 1;
    (token.clone(), count)
}

/// Whether a process from an earlier run of this command is left, such as one that waits for a device.
pub fn is_lingering(command: &Command) -> bool {
    lingering(command).1 > 0
}

#[derive(Debug)]
pub struct Output {
    /// `None` if the program was killed at its timeout.
    pub status: Option<ExitStatus>,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    pub fn code(&self) -> Option<i32> {
        self.status?.code()
    }

    pub fn last_error(&self) -> Option<&str> {
        // Fence agents and `mount` end with this advice, after the cause.
        let is_advice = |line: &str| line.ends_with("use '-h' for usage") || line.starts_with("dmesg(1) may have");
        self.stderr.lines().map(str::trim).rfind(|line| !line.is_empty() && !is_advice(line))
    }

    /// Describes a failure.
    pub fn describe(&self) -> String {
        match (self.status, self.last_error()) {
            (None, _) => "timed out".into(),
            (Some(_), Some(line)) => line.into(),
            (Some(status), None) => describe_exit(status),
        }
    }
}

pub fn describe_exit(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exited with code {code}"),
        None => format!("was killed by signal {}", status.signal().unwrap_or(0)),
    }
}

pub fn deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(TIMEOUT_MAX)
}

pub fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Waits until a descriptor is readable, which for that of a process means that it has exited.
pub fn wait_readable(fd: impl AsFd, limit: Duration) -> bool {
    let until = deadline(limit);
    loop {
        match poll(&mut [PollFd::new(&fd, PollFlags::IN)], Timespec::try_from(time_until(until)).ok().as_ref()) {
            Err(Errno::INTR) => {}
            result => return result.is_ok_and(|ready| ready > 0),
        }
    }
}

struct Stream {
    /// `None` once it has ended.
    pipe: Option<File>,
    tail: Vec<u8>,
}

impl Stream {
    fn new(pipe: Option<impl Into<OwnedFd>>) -> io::Result<Stream> {
        let pipe = pipe.map(|pipe| File::from(pipe.into()));
        pipe.iter().try_for_each(|pipe| ioctl_fionbio(pipe, true))?;
        Ok(Stream { pipe, tail: Vec::new() })
    }

    /// Reads as much as a pipe holds by default, so that a flood cannot keep the caller from its timeout.
    fn read(&mut self) {
        let Some(pipe) = &self.pipe else { return };
        match pipe.take(KEPT_BYTES as u64 + 1).read_to_end(&mut self.tail) {
            Ok(count) if count > KEPT_BYTES => {}
            Err(e) if e.kind() == ErrorKind::WouldBlock => {}
            _ => self.pipe = None,
        }
        self.tail.drain(..self.tail.len().saturating_sub(KEPT_BYTES));
    }

    /// A daemon that the program has left behind would die of SIGPIPE if the pipe were closed.
    fn finish(mut self, token: Option<Arc<()>>) -> String {
        self.read();
        if let Some((mut pipe, token)) = self.pipe.filter(|pipe| ioctl_fionbio(pipe, false).is_ok()).zip(token) {
            let discard = move || {
                let mut buffer = vec![0; KEPT_BYTES];
                while pipe.read(&mut buffer).map_or_else(|e| e.kind() == ErrorKind::Interrupted, |count| count > 0) {
                    std::thread::sleep(Duration::from_millis(1));
                }
                drop(token);
            };
            let _ = std::thread::Builder::new().name("discard".into()).spawn(discard);
        }
        String::from_utf8_lossy(&self.tail).into_owned()
    }
}

/// Returns when the program itself has exited, whatever it has forked. At the timeout its process group is killed. It is
/// also killed if this process dies.
pub fn run(command: &mut Command, input: &str, timeout: Duration) -> io::Result<Output> {
    let until = deadline(timeout);
    command.stdin(if input.is_empty() { Stdio::null() } else { Stdio::piped() });
    let mut child = kill_with_parent(command.stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0)).spawn()?;
    let pid = Pid::from_child(&child);
    let mut streams = [Stream::new(child.stdout.take())?, Stream::new(child.stderr.take())?];
    if let Some(mut stdin) = child.stdin.take() {
        ioctl_fionbio(&stdin, true)?;
        // The program need not read its input.
        let _ = stdin.write_all(input.as_bytes());
    }
    let exit = pidfd_open(pid, PidfdFlags::empty())?;
    let mut status = None;
    while status.is_none() && Instant::now() < until {
        let pipes = streams.iter().flat_map(|stream| &stream.pipe).map(AsFd::as_fd);
        let mut fds: Vec<_> =
            pipes.chain([exit.as_fd()]).map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
        let _ = poll(&mut fds, Timespec::try_from(time_until(until)).ok().as_ref());
        streams.iter_mut().for_each(Stream::read);
        status = child.try_wait()?;
    }
    if status.is_none() {
        let _ = kill_process_group(pid, Signal::KILL);
        wait_readable(&exit, KILL_WAIT);
        let _ = std::thread::Builder::new().name("reap".into()).spawn(move || child.wait());
    }
    streams.iter_mut().for_each(Stream::read);
    let (token, count) = lingering(command);
    let is_excessive = count >= LINGERING_MAX && streams.iter().any(|stream| stream.pipe.is_some());
    if is_excessive {
        tracing::warn!("`{}` keeps leaving processes behind; killing the latest", describe_call(command));
        let _ = kill_process_group(pid, Signal::KILL);
    }
    let [stdout, stderr] = streams.map(|stream| stream.finish((!is_excessive).then(|| token.clone())));
    Ok(Output { status, stdout, stderr })
}

/// Runs a program that has to succeed, and returns its output.
pub fn check(command: &mut Command, until: Instant) -> Result<String, String> {
    let name = command.get_program().display().to_string();
    match run(command, "", time_until(until)) {
        Ok(output) if output.code() == Some(0) => Ok(output.stdout),
        Ok(output) if output.status.is_some() && output.last_error().is_some() => Err(output.describe()),
        Ok(output) => Err(format!("`{name}` {}", output.describe())),
        Err(e) => Err(format!("cannot run `{name}`: {e}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str, timeout_ms: u64) -> Output {
        run(Command::new("sh").args(["-c", script]), "input\n", Duration::from_millis(timeout_ms)).unwrap()
    }

    #[test]
    fn floods_forks_and_hangs_are_bounded() {
        let flood = sh("head -c 3000000 /dev/zero; cat; echo why >&2; exit 42", 120_000);
        assert_eq!((flood.code(), flood.stdout.len(), flood.last_error()), (Some(42), KEPT_BYTES, Some("why")));
        assert!(flood.stdout.ends_with("input\n"));
        assert_eq!(sh("yes", 100).status, None);

        let forked = sh("sleep 600 & echo $!", 120_000);
        let daemon = Pid::from_raw(forked.stdout.trim().parse().unwrap()).unwrap();
        assert_eq!((forked.code(), rustix::process::kill_process(daemon, Signal::KILL)), (Some(0), Ok(())));
    }

    #[test]
    fn a_call_that_always_leaves_a_process_behind_is_bounded() {
        let fork = || Pid::from_raw(sh("sleep 601 & echo $!", 120_000).stdout.trim().parse().unwrap()).unwrap();
        let tolerated: Vec<Pid> = (0..LINGERING_MAX / 2).map(|_| fork()).collect();
        // It may already have been reaped.
        let latest = pidfd_open(fork(), PidfdFlags::empty());
        assert!(latest.ok().is_none_or(|latest| wait_readable(latest, Duration::from_secs(120))));
        tolerated.iter().for_each(|pid| rustix::process::kill_process(*pid, Signal::KILL).unwrap());
    }
}
