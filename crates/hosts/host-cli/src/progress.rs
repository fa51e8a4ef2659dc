//! Shows the progress of a background job on standard error.

use anyhow::Result;
use manage::jobs::JobReport;
use overview::jobs::line;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// Interval between progress lines when standard error is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Shows the progress that `wait` reports.
pub fn show_progress<T>(wait: impl FnOnce(&mut dyn FnMut(&JobReport)) -> manage::Result<T>) -> Result<T> {
    let (is_terminal, mut last_printed) = (std::io::stderr().is_terminal(), None::<Instant>);
    let result = wait(&mut |job| {
        if is_terminal {
            eprint!("\r{}\x1b[K", line(job));
        } else if last_printed.is_none_or(|time| time.elapsed() >= LOG_INTERVAL) {
            eprintln!("{}", line(job));
            last_printed = Some(Instant::now());
        }
    })?;
    if is_terminal {
        eprint!("\r\x1b[K");
    }
    Ok(result)
}
