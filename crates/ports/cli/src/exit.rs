//! Exit codes: part of what scripts rely on.

use std::process::ExitCode;

/// The cluster answers but is not healthy.
pub const UNHEALTHY: u8 = 3;
/// One of the servers or mounts that were asked for does not run: what service(8) expects.
pub const NOT_RUNNING: u8 = 3;
/// A disk has lost what it had reported as flushed.
pub const DISK_LOSES: u8 = 3;
/// Nothing of the kind is set up on this host: what service(8) expects.
pub const NOT_SET_UP: u8 = 6;
/// What mount(8) expects of a helper that was used wrongly.
const HELPER_USAGE: u8 = 1;
/// And of one that could not mount.
const HELPER_FAILED: u8 = 32;

/// Each with its meaning, as the manual prints it.
pub const CODES: [(u8, &str); 6] = [
    (0, "Done."),
    (
        1,
        "Failed. Standard error says what, why, and what to do next. Also: a mount helper called by mount(8) was used wrongly.",
    ),
    (2, "Wrong usage: the arguments are not understood, and nothing was done."),
    (
        UNHEALTHY,
        "The cluster answers but is not healthy (status, scrub); a disk has lost what was flushed (hwflush-check); or a server or mount that was asked for does not run (service).",
    ),
    (NOT_SET_UP, "No server of that kind is set up on this host (service)."),
    (HELPER_FAILED, "A mount helper called by mount(8) could not mount."),
];

/// The code of a command that failed.
pub fn failed(helper: bool) -> ExitCode {
    if helper { ExitCode::from(HELPER_FAILED) } else { ExitCode::FAILURE }
}
/// Says why arguments are not understood, or what was asked about them.
pub fn usage(e: &clap::Error, helper: bool) -> ExitCode {
    let printed = e.print();
    if !e.use_stderr() {
        crate::output::record(printed);
    }
    match e.exit_code() {
        0 => ExitCode::SUCCESS,
        _ if helper => ExitCode::from(HELPER_USAGE),
        code => ExitCode::from(u8::try_from(code).unwrap_or(2)),
    }
}
