//! Conditions that an operator should know of, but that do not stop an operation.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// Receives warnings as they arise.
pub type OnWarning<'a> = &'a dyn Fn(Warning);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Warning {
    /// This host's clock is far from a metadata server's. The text gives both times.
    ClockDifference(String),
    /// A password change is waiting for other hosts.
    WaitingForNewKeys,
    /// systemd does not know of a change to the registry yet.
    SystemdNotReloaded,
    /// This mount point lacks `_netdev` in fstab.
    MountBeforeNetwork(String),
    /// This mount point is in use, and is retried for so long.
    MountBusy(PathBuf, Duration),
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Warning::ClockDifference(text) => write!(f, "warning: {text}"),
            Warning::WaitingForNewKeys => f.write_str(
                "the password was changed; waiting up to a minute for the remaining hosts to receive new keys",
            ),
            Warning::SystemdNotReloaded => f.write_str("failed to reload systemd; run `systemctl daemon-reload`"),
            Warning::MountBeforeNetwork(point) => {
                write!(
                    f,
                    "/etc/fstab: `{point}` needs the option _netdev, or it will be mounted before the network is up"
                )
            }
            Warning::MountBusy(point, limit) => {
                write!(f, "`{}` is busy; waiting up to {} s for it to be released", point.display(), limit.as_secs())
            }
        }
    }
}
