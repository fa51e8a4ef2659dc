//! Ctrl-C and its like end a benchmark in order: what was started is taken down, what was written removed. A second one ends it at
//! once; its systems go with it, its folder stays.

use anyhow::{Context, Error, Result, anyhow, bail};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

static ASKED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// From now on they are noted.
pub fn watch() -> Result<()> {
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        flag::register_conditional_shutdown(signal, 128 + signal, ASKED.clone()).context("watch for signals")?;
        flag::register(signal, ASKED.clone()).context("watch for signals")?;
    }
    Ok(())
}

/// An error once the benchmark is to end.
pub fn check() -> Result<()> {
    if ASKED.load(Ordering::Relaxed) {
        bail!("ended by a signal; nothing was written");
    }
    Ok(())
}

/// That error in the place of another one, which is most likely its consequence: programs of the terminal's group are
/// interrupted too.
pub fn or_this(error: Error) -> Error {
    check().err().unwrap_or(anyhow!(error))
}
