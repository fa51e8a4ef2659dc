//! Why mapping, listing or unmapping fails.

use crate::{Driver, Mapping};
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A failure. Its message names the cause and the next step.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("managing local block devices needs root privileges; run the command with sudo")]
    NotRoot,
    /// Each driver that was tried, with its reason.
    #[error(
        "cannot create a block device ({}); install the kernel modules or, in a container, map the volume on the host",
        reasons(.0)
    )]
    NoDriver(Vec<(Driver, String)>),
    #[error("cannot open volume {}: {cause}", quoted(.volume))]
    Open { volume: String, cause: block::Error },
    #[error("volume {} is smaller than one sector of 512 bytes; grow it first", quoted(.0))]
    TooSmall(String),
    /// The volume is mapped with another driver or access mode than the requested one.
    #[error("volume {} is already mapped {}; use the same options, or unmap it first", quoted(&.0.volume), manner(.0))]
    OtherOptions(Box<Mapping>),
    /// The volume was renamed while it was mapped.
    #[error("the volume is already mapped {} under its former name {}; use that device", manner(.0), quoted(&.0.volume))]
    OtherName(Box<Mapping>),
    /// The device waits for a volume that had the same name.
    #[error(
        "{} belongs to an earlier volume named {}; map that volume under its new name, or unmap the device with --force",
        .device.display(), quoted(.volume)
    )]
    OtherVolume { volume: String, device: PathBuf },
    #[error(
        "{} has lost its daemon, and a loop device cannot be reattached; unmount and close it, then map the volume again",
        .0.display()
    )]
    Unrecoverable(PathBuf),
    /// Holds the name or path that was looked for.
    #[error("{} is not mapped on this host; `pstorage volume mapped` lists the mapped volumes", quoted(.0))]
    NotMapped(String),
    #[error("{} is {usage}; stop using it first, or use --force, which fails its further I/O", .device.display())]
    Busy { device: PathBuf, usage: String },
    #[error(
        "the daemon (process {pid}) has not finished within {} s, and goes on trying; check that the cluster is \
         available, or {}",
        .limit.as_secs(), if *.forced { "kill the process and unmap again" } else { "use --force" }
    )]
    Timeout { pid: u32, limit: Duration, forced: bool },
    /// The daemon's own message.
    #[error("the daemon reports: {0}")]
    Daemon(String),
    #[error("the kernel has disconnected {}; map the volume again to resume it or to get a new device", .0.display())]
    Disconnected(PathBuf),
    #[error("cannot flush volume {}, so its latest writes may be lost: {cause}", quoted(.volume))]
    Flush { volume: String, cause: block::Error },
    /// A system call failed. `action` follows "cannot".
    #[error("cannot {action}: {cause}")]
    System { action: String, cause: io::Error },
}

fn reasons(drivers: &[(Driver, String)]) -> String {
    drivers.iter().map(|(driver, reason)| format!("{driver}: {reason}")).collect::<Vec<_>>().join("; ")
}

fn manner(mapping: &Mapping) -> String {
    let access = if mapping.read_only { "read-only" } else { "read-write" };
    match (&mapping.device, mapping.driver) {
        (Some(device), Some(driver)) => format!("{access} as {} (driver {driver})", device.display()),
        _ => access.to_owned(),
    }
}

/// Quotes text that a user chose, with its control characters escaped.
pub(crate) fn quoted(text: &str) -> String {
    format!("`{}`", text.escape_debug())
}

pub(crate) fn quoted_path(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

/// Names the action whose system call failed.
pub(crate) trait During<T> {
    fn during(self, action: impl Display) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> During<T> for Result<T, E> {
    fn during(self, action: impl Display) -> Result<T, Error> {
        self.map_err(|e| Error::System { action: action.to_string(), cause: e.into() })
    }
}
