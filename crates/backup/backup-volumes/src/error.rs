//! Carries the kinds of errors between the repository and the rest of the program.

use backup_repository::Error;
use backup_target::ErrorKind as TargetKind;
use session::error::ErrorKind;
use std::io;
use std::path::Path;

/// This process may not read or write a target that is a directory.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct DirectoryDenied(String);

/// The server has failed a request in every attempt, without a clear reason. Some do that to uploads when their disks are full.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TargetUnavailable(String);

/// The server has denied an upload. Some do that when the bucket has reached its quota.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UploadDenied(String);

/// Whether a lack of space in the target would explain the failure of an upload.
pub fn may_be_full(error: &anyhow::Error) -> bool {
    ErrorKind::of(error) == ErrorKind::NoSpace || error.is::<UploadDenied>()
}

/// The libraries below do not know the commands.
fn advice(error: &Error) -> &'static str {
    match (error, error.target_kind()) {
        (Error::NotInitialised, _) => ". `pstorage backup target add` does that, also for an existing target",
        (Error::NoSuchPath(_), _) => "; choose an earlier backup from `pstorage backup list` with --backup",
        (Error::Damaged { .. }, _) => "; run `pstorage backup verify --read-data`",
        (_, Some(TargetKind::WrongCredential | TargetKind::ExpiredCredential)) => {
            ", and give the new ones to `pstorage backup target add`"
        }
        _ => "",
    }
}

pub(crate) fn classify(error: impl Into<Error>) -> anyhow::Error {
    let error = error.into();
    let kind = match &error {
        Error::Target(error) => match error.kind {
            TargetKind::AccessDenied if Path::new(&error.subject).is_absolute() => {
                return DirectoryDenied(error.to_string()).into();
            }
            _ if error.may_be_quota() => return UploadDenied(error.to_string()).into(),
            TargetKind::Unavailable(_) => return TargetUnavailable(error.to_string()).into(),
            TargetKind::Full => ErrorKind::NoSpace,
            TargetKind::InvalidSetting(_) => ErrorKind::InvalidInput,
            _ => ErrorKind::Other,
        },
        Error::Source { error, .. } | Error::Sink(error) | Error::File { error, .. } | Error::TreeSink(error) => {
            match error.kind() {
                io::ErrorKind::StorageFull => ErrorKind::NoSpace,
                io::ErrorKind::AlreadyExists => ErrorKind::Exists,
                io::ErrorKind::Interrupted => ErrorKind::Cancelled,
                _ => ErrorKind::Other,
            }
        }
        Error::NoSuchBackup(_) | Error::NoSuchImage(_) | Error::NoSuchPath(_) => ErrorKind::NotFound,
        Error::Locked { .. } | Error::LockContention | Error::LockLost => ErrorKind::Busy,
        Error::UnsupportedVersion(_) | Error::UnsupportedLayout(_) => ErrorKind::Unsupported,
        Error::WrongPassword | Error::InvalidArgument(_) => ErrorKind::InvalidInput,
        Error::Cancelled => ErrorKind::Cancelled,
        _ => ErrorKind::Other,
    };
    kind.error(format!("{error}{}", advice(&error)))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_refused;

    #[test]
    fn a_failure_of_the_repository_gets_its_kind_and_its_remedy() {
        let target = |kind: TargetKind| Error::Target(kind.at("bucket/object"));
        for (error, kind, text) in [
            (target(TargetKind::Full), ErrorKind::NoSpace, "the target is full"),
            (target(TargetKind::ExpiredCredential), ErrorKind::Other, "`pstorage backup target add`"),
            (Error::NotInitialised, ErrorKind::Other, "`pstorage backup target add`"),
            (Error::WrongPassword, ErrorKind::InvalidInput, "wrong password"),
            (Error::NoSuchPath("/d/f".into()), ErrorKind::NotFound, "with --backup"),
            (Error::LockLost, ErrorKind::Busy, "try again"),
            (Error::UnsupportedLayout(9), ErrorKind::Unsupported, "newer release"),
        ] {
            assert_refused::<()>(Err(classify(error)), kind, text);
        }
        assert!(classify(TargetKind::AccessDenied.at("/mnt/nas")).is::<DirectoryDenied>());
        assert!(!classify(target(TargetKind::AccessDenied)).is::<DirectoryDenied>());
        assert!(may_be_full(&classify(target(TargetKind::Full))));
        for is_to_upload in [false, true] {
            let reply = Some(Box::new(backup_target::ServerReply { is_to_upload, ..Default::default() }));
            let denied = backup_target::Error { reply, ..TargetKind::AccessDenied.at("bucket/object") };
            assert_eq!(may_be_full(&classify(denied).context("outer")), is_to_upload);
        }
        assert!(classify(target(TargetKind::Unavailable("500".into()))).is::<TargetUnavailable>());
    }

    #[test]
    fn a_cancellation_and_a_lack_of_space_keep_their_kinds_through_the_repository() {
        for kind in [ErrorKind::NoSpace, ErrorKind::Cancelled, ErrorKind::Other] {
            let error = || to_io(kind.error("why").context("outer"));
            for passed in
                [Error::Sink(error()), Error::TreeSink(error()), Error::Source { image: "v".into(), error: error() }]
            {
                assert_refused::<()>(Err(classify(passed)), kind, "outer: why");
            }
        }
    }
}
