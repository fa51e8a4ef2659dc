//! Signal handling for a process that supervises a command, and so must not exit or stop before it.

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGUSR1, SIGUSR2};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The signals with which a terminal ends a job.
pub const INTERRUPTING: &[i32] = &[SIGINT, SIGQUIT];
pub const INTERRUPT: &[i32] = &[SIGINT];
/// The other signals that are sent to a service, and would end it.
pub const TERMINATING: &[i32] = &[SIGHUP, SIGTERM, SIGUSR1, SIGUSR2];
/// The signals with which a terminal stops a job.
pub const STOPPING: &[i32] = &[SIGTSTP, SIGTTIN];

/// Records signals in place of their default action.
pub struct Caught(Arc<AtomicBool>);

impl Caught {
    /// A signal that is ignored stays so, as under nohup(1), and the command inherits that.
    pub fn install(signals: &[i32]) -> io::Result<Caught> {
        let status = std::fs::read("/proc/self/status")?;
        let status = String::from_utf8_lossy(&status);
        let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
        let flag = Arc::new(AtomicBool::new(false));
        for signal in signals.iter().filter(|signal| mask.unwrap_or(0) >> (**signal - 1) & 1 == 0) {
            signal_hook::flag::register(*signal, flag.clone())?;
        }
        Ok(Caught(flag))
    }

    /// Whether a signal has arrived since the last call.
    pub fn take(&self) -> bool {
        self.0.swap(false, Ordering::AcqRel)
    }
}

/// Whether this process is in the foreground of a terminal, whose signals then reach its children too.
pub fn is_in_foreground() -> bool {
    let group = std::fs::File::open("/dev/tty").ok().and_then(|tty| rustix::termios::tcgetpgrp(tty).ok());
    group == Some(rustix::process::getpgrp())
}

/// Ends this process as SIGINT would, which tells a shell to abandon its script or loop.
pub fn exit_as_interrupted() {
    let _ = signal_hook::low_level::emulate_default_handler(SIGINT);
}
