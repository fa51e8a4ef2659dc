//! Carries the kinds of errors between the repository and the rest of the program.

use backup_repository::Error;
use backup_target::ErrorKind as TargetKind;
use session::error::ErrorKind;
use std::io;

pub(crate) fn classify(error: impl Into<Error>) -> anyhow::Error {
    let error = error.into();
    let kind = match &error {
        Error::Target(error) => match error.kind {
            TargetKind::Full => ErrorKind::NoSpace,
            TargetKind::InvalidSetting(_) => ErrorKind::InvalidInput,
            _ => ErrorKind::Other,
        },
        Error::Source { error, .. } | Error::Sink(error) => match error.kind() {
            io::ErrorKind::StorageFull => ErrorKind::NoSpace,
            io::ErrorKind::AlreadyExists => ErrorKind::Exists,
            io::ErrorKind::Interrupted => ErrorKind::Cancelled,
            _ => ErrorKind::Other,
        },
        Error::NoSuchBackup(_) | Error::NoSuchImage(_) => ErrorKind::NotFound,
        Error::Locked { .. } | Error::LockContention | Error::LockLost => ErrorKind::Busy,
        Error::UnsupportedVersion(_) | Error::UnsupportedLayout(_) => ErrorKind::Unsupported,
        Error::WrongPassword | Error::InvalidArgument(_) => ErrorKind::InvalidInput,
        Error::Cancelled => ErrorKind::Cancelled,
        _ => ErrorKind::Other,
    };
    kind.error(error.to_string())
}

/// Converts the failure of a volume so that [`classify`] finds its kind again.
pub(crate) fn to_io(error: anyhow::Error) -> io::Error {
    let kind = match ErrorKind::of(&error) {
        ErrorKind::NoSpace => io::ErrorKind::StorageFull,
        ErrorKind::Cancelled => io::ErrorKind::Interrupted,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, format!("{error:#}"))
}
