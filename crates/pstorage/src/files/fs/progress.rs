//! A progress bar with rate and remaining time. It is hidden unless standard error is a terminal.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::io::IsTerminal;
use terminal::units;
use transfer::Summary;
use types::plural;

/// Creates a bar for a total of `bytes`. Pass 0 if the total is not known yet.
pub fn bar(quiet: bool, bytes: u64, what: &'static str) -> ProgressBar {
    if quiet || !std::io::stderr().is_terminal() {
        return ProgressBar::with_draw_target(Some(bytes), ProgressDrawTarget::hidden());
    }
    let b = ProgressBar::new(bytes);
    let style = ProgressStyle::with_template(
        "{msg} {wide_bar} {binary_bytes}/{binary_total_bytes} {binary_bytes_per_sec} {eta} left",
    );
    b.set_style(style.expect("the progress bar template is valid"));
    b.set_message(what);
    b
}

/// Describes the files, size, time and rate of a transfer.
pub fn totals(s: &Summary) -> String {
    let secs = s.elapsed.as_secs_f64();
    let rate = units::bytes((s.bytes as f64 / secs.max(0.001)) as u64);
    format!("{}, {} in {secs:.1} s ({rate}/s)", plural::count(s.files, "file"), units::bytes(s.bytes))
}
