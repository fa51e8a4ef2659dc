//! The error of every operation.

use iscsi::config::Error as TargetError;
use session::error::{ErrorKind, HasSnapshots};
use std::fmt;

pub type Result<T> = std::result::Result<T, Error>;

/// A failed operation. `{:#}` formats it with all its causes, which usually end with a remedy.
pub struct Error(anyhow::Error);

impl Error {
    pub fn kind(&self) -> ErrorKind {
        use snapshot_stream::Error::{Io, Version};
        match (self.0.downcast_ref(), self.0.downcast_ref()) {
            (Some(refusal), _) => kind_of_target_error(refusal),
            (_, Some(Io(_)) | None) => ErrorKind::of(&self.0),
            (_, Some(Version(_))) => ErrorKind::Unsupported,
            (_, Some(_)) => ErrorKind::InvalidInput,
        }
    }

    /// Whether a snapshot could not be deleted because of a clone, which the message names.
    pub fn names_clone(&self) -> bool {
        matches!(self.0.downcast_ref(), Some(csnap::protocol::Refusal::HasClones))
    }

    /// Whether a change was refused because the volume has snapshots.
    pub fn is_due_to_snapshots(&self) -> bool {
        self.0.is::<HasSnapshots>()
    }

    /// Whether this process may not use the directory that is a backup target.
    pub fn is_directory_target_denied(&self) -> bool {
        self.0.is::<backup_volumes::DirectoryDenied>()
    }

    /// Whether this host's key is the cause. A fenced node is denied its sessions with a valid key.
    pub fn is_key_refused(&self) -> bool {
        let is_fenced = self.0.chain().any(|cause| cause.is::<wire::coordination::SessionDenial>());
        self.kind() == ErrorKind::PermissionDenied && !is_fenced
    }
}

fn kind_of_target_error(error: &TargetError) -> ErrorKind {
    use TargetError::*;
    match error {
        NoSuchLun(_) | NoSuchPortal(_) | NoSuchAccount(_) | NoTargetAccount | NoSuchInitiator(_) => ErrorKind::NotFound,
        LunExists { .. } | PortalExists { .. } | AccountExists(_) | InitiatorExists(_) => ErrorKind::Exists,
        VolumeInUse { .. } | IdInClusterMode(_) => ErrorKind::InUse,
        SecretsWithheld(_) => ErrorKind::PermissionDenied,
        UnknownVersion(_) => ErrorKind::Unsupported,
        InvalidPorts => ErrorKind::Other,
        _ => ErrorKind::InvalidInput,
    }
}

impl From<anyhow::Error> for Error {
    fn from(error: anyhow::Error) -> Error {
        Error(error)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self:#}", self.kind())
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source()
    }
}
