//! Waits until a process has exited. It gives up its lock and its command line earlier, while its other files are still open.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use std::os::fd::OwnedFd;

/// A process on a disk that hangs may never exit.
const TIMEOUT: Timespec = Timespec { tv_sec: 10, tv_nsec: 0 };

pub struct Exit(Option<OwnedFd>);

impl Exit {
    /// The process must still be running, because its id may be reused afterwards.
    pub fn of(pid: u32) -> Exit {
        Exit(Pid::from_raw(pid.cast_signed()).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok()))
    }

    pub fn wait(self) {
        if let Some(process) = &self.0 {
            _ = rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&TIMEOUT)));
        }
    }
}
