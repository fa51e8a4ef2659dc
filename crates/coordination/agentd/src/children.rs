//! Finds and ends all processes that descend from this one, including those that have detached themselves.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, getpid, kill_process, pidfd_open, set_child_subreaper,
    set_parent_process_death_signal, wait,
};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};
use std::time::Duration;

/// Makes the kernel kill the command's first process if this thread exits.
pub fn kill_with_parent(command: &mut Command) -> &mut Command {
    // SAFETY: the closure makes one system call; it neither allocates nor locks.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) }
}

/// A child process with everything that it starts. Dropping it kills them all, unless they were released.
///
/// A process can have only one, and must not start other children afterwards.
pub struct Descendants {
    child: Pid,
    /// Readable once the child has exited.
    exit: OwnedFd,
    status: Option<ExitStatus>,
    is_released: bool,
    /// Processes that this one has inherited, such as those of a shell's process substitution.
    unrelated: Vec<Pid>,
}

impl Descendants {
    pub fn spawn(command: &mut Command) -> io::Result<Descendants> {
        // Orphans become children of this process instead of init, so that they can be found.
        set_child_subreaper(Some(getpid()))?;
        let has_children = !matches!(wait(WaitOptions::NOHANG), Err(Errno::CHILD));
        let unrelated = if has_children { running_descendants(&[]) } else { vec![] };
        let mut child = command.spawn()?;
        let pid = Pid::from_child(&child);
        let exit = pidfd_open(pid, PidfdFlags::empty()).inspect_err(|_| _ = child.kill())?;
        Ok(Descendants { child: pid, exit, status: None, is_released: false, unrelated })
    }

    /// Waits until the child exits, `other` is readable, a signal arrives or `limit` has passed.
    pub fn wait(&self, other: Option<BorrowedFd<'_>>, limit: Duration) -> io::Result<()> {
        let own = self.status.is_none().then(|| PollFd::new(&self.exit, PollFlags::IN));
        let mut fds: Vec<PollFd<'_>> =
            own.into_iter().chain(other.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))).collect();
        match poll(&mut fds, Timespec::try_from(limit).ok().as_ref()) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }

    /// Reaps the processes that have exited, and returns the child's status if it is among them.
    pub fn status(&mut self) -> Option<ExitStatus> {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            self.unrelated.retain(|other| *other != pid);
            if pid == self.child {
                self.status = Some(ExitStatus::from_raw(status.as_raw()));
            }
        }
        self.status
    }

    pub fn child(&self) -> Pid {
        self.child
    }

    pub fn is_empty(&self) -> bool {
        running_descendants(&self.unrelated).is_empty()
    }

    /// Sends SIGTERM to all but the child itself. Returns false if there are none.
    pub fn terminate_below_child(&self) -> bool {
        let pids: Vec<Pid> =
            running_descendants(&self.unrelated).into_iter().filter(|pid| *pid != self.child).collect();
        for pid in pids.iter().copied() {
            _ = kill_process(pid, Signal::TERM);
            // A stopped process would not act on it.
            _ = kill_process(pid, Signal::CONT);
        }
        !pids.is_empty()
    }

    /// Sends SIGKILL to all, and waits until they are gone.
    pub fn kill(&mut self) {
        while let pids @ [_, ..] = &running_descendants(&self.unrelated)[..] {
            pids.iter().for_each(|pid| _ = kill_process(*pid, Signal::KILL));
            std::thread::sleep(Duration::from_millis(2));
        }
        self.status();
    }

    /// Lets the processes that are left continue.
    pub fn release(mut self) {
        self.is_released = true;
    }
}

impl Drop for Descendants {
    fn drop(&mut self) {
        if !self.is_released {
            self.kill();
        }
    }
}

/// Returns the descendants of this process that have not exited, parents first, without the trees below
/// `excluded`.
pub fn running_descendants(excluded: &[Pid]) -> Vec<Pid> {
    let mut children: BTreeMap<i32, Vec<(i32, bool)>> = BTreeMap::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        if excluded.iter().any(|other| other.as_raw_pid() == pid) {
            continue;
        }
        let stat = std::fs::read(entry.path().join("stat")).unwrap_or_default();
        // The process name precedes the last parenthesis, and may contain anything.
        let stat = String::from_utf8_lossy(&stat);
        let fields: Vec<&str> = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
        if let (Some(state), Some(Ok(parent)), Some(threads)) =
            (fields.first(), fields.get(1).map(|p| p.parse()), fields.get(17))
        {
            // A process whose main thread has exited is shown as a zombie while its other threads run.
            children.entry(parent).or_default().push((pid, !matches!(*state, "Z" | "X") || *threads != "1"));
        }
    }
    let (mut found, mut next) = (children.remove(&getpid().as_raw_pid()).unwrap_or_default(), 0);
    while let Some(&(pid, _)) = found.get(next) {
        found.extend(children.remove(&pid).unwrap_or_default());
        next += 1;
    }
    found.into_iter().filter(|(_, is_running)| *is_running).filter_map(|(pid, _)| Pid::from_raw(pid)).collect()
}

/// Returns another process of this host that has the environment variable `name` with a value that `is_wanted`. Processes
/// that this one may not inspect are skipped.
pub fn find_by_variable(name: &str, is_wanted: impl Fn(&str) -> bool) -> Option<u32> {
    let prefix = format!("{name}=");
    std::fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let pid = process.file_name().to_str()?.parse().ok().filter(|pid| *pid != std::process::id())?;
        let environment = std::fs::read(process.path().join("environ")).ok()?;
        let value = environment.split(|byte| *byte == 0).find_map(|entry| entry.strip_prefix(prefix.as_bytes()))?;
        is_wanted(str::from_utf8(value).ok()?).then_some(pid)
    })
}
