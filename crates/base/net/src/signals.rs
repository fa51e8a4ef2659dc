//! Signal handling. SIGTERM or SIGINT stops the event loop gracefully, and a second one exits immediately. SIGHUP
//! requests a configuration reload.

use crate::stop::Stop;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Makes SIGTERM and SIGINT set `stop`. A second signal exits the process with status 1, so that a hung shutdown does
/// not require SIGKILL.
pub fn stop_on_signals(stop: &Stop) -> io::Result<()> {
    for signal in [SIGTERM, SIGINT] {
        signal_hook::flag::register_conditional_shutdown(signal, 1, stop.flag.clone())?;
        let stop = stop.clone();
        // SAFETY: the handler stores an atomic and makes one system call; it neither allocates nor locks.
        unsafe { signal_hook::low_level::register(signal, move || stop.stop()) }?;
    }
    Ok(())
}

/// A flag that SIGTERM and SIGINT set, for a process that drives its loop itself.
#[derive(Clone, Debug)]
pub struct SignalFlag(Arc<AtomicBool>);

impl SignalFlag {
    /// Installs handlers for both signals. A second signal exits the process with status 1.
    pub fn install() -> io::Result<SignalFlag> {
        let flag = Arc::new(AtomicBool::new(false));
        for signal in [SIGTERM, SIGINT] {
            signal_hook::flag::register_conditional_shutdown(signal, 1, flag.clone())?;
            signal_hook::flag::register(signal, flag.clone())?;
        }
        Ok(SignalFlag(flag))
    }
    /// Whether a signal has been received.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// A flag that SIGHUP sets.
#[derive(Clone, Debug)]
pub struct HangupFlag(Arc<AtomicBool>);

impl HangupFlag {
    /// Installs the handler, after which SIGHUP no longer terminates the process.
    pub fn install() -> io::Result<HangupFlag> {
        let flag = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(SIGHUP, flag.clone())?;
        Ok(HangupFlag(flag))
    }
    /// Whether a signal has been received since the last call.
    pub fn take(&self) -> bool {
        self.0.swap(false, Ordering::AcqRel)
    }
}

/// A flag that SIGTERM sets, and SIGINT does not.
#[derive(Clone, Debug)]
pub struct TerminationFlag(Arc<AtomicBool>);

impl TerminationFlag {
    /// Installs the handler. The process also needs a [`SignalFlag`], or it would ignore the signal.
    pub fn install() -> io::Result<TerminationFlag> {
        let flag = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(SIGTERM, flag.clone())?;
        Ok(TerminationFlag(flag))
    }
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}
