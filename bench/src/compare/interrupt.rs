//! Handles SIGINT, SIGTERM and SIGHUP. The first signal stops the benchmark cleanly and removes its data. A second one
//! exits immediately, which kills the systems but leaves the work directory.

use anyhow::{Context, Error, Result, anyhow, bail};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

static INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Installs the signal handlers.
pub fn install_handlers() -> Result<()> {
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        flag::register_conditional_shutdown(signal, 128 + signal, INTERRUPTED.clone())
            .context("failed to install a signal handler")?;
        flag::register(signal, INTERRUPTED.clone()).context("failed to install a signal handler")?;
    }
    Ok(())
}

/// Fails if a signal has been received.
pub fn check() -> Result<()> {
    if INTERRUPTED.load(Ordering::Relaxed) {
        bail!("interrupted by a signal; no results were written");
    }
    Ok(())
}

/// Replaces `error` with the interruption error if a signal has been received. The signal probably caused `error`,
/// because it also reaches child processes in the terminal's process group.
pub fn prefer_interruption(error: Error) -> Error {
    check().err().unwrap_or(anyhow!(error))
}
