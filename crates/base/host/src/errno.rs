//! Converts system errors into [`DiskError`]s that a store can act on.

use crate::disk::{DiskError, DiskErrorKind};
use rustix::io::Errno;
use std::path::Path;

/// Returns the error for operation `what` on `path` having failed with `e`.
pub(crate) fn os_error(what: &str, path: &Path, e: Errno) -> DiskError {
    let (kind, hint) = classify(e);
    DiskError { kind, detail: format!("failed to {what} `{}`: {e}{hint}", path.display()) }
}

/// Like [`os_error`], for a failure that this crate detected itself.
pub(crate) fn custom_error(kind: DiskErrorKind, what: &str, path: &Path, why: &str) -> DiskError {
    DiskError { kind, detail: format!("failed to {what} `{}`: {why}", path.display()) }
}

fn classify(e: Errno) -> (DiskErrorKind, &'static str) {
    match e {
        Errno::NOSPC | Errno::DQUOT => {
            (DiskErrorKind::Full, "; free space on that file system or use another directory")
        }
        Errno::NOENT => (DiskErrorKind::Missing, ""),
        Errno::ACCESS | Errno::PERM => (DiskErrorKind::Denied, "; check the owner and mode of the directory"),
        Errno::ROFS => (DiskErrorKind::Denied, "; remount the file system read-write"),
        Errno::EXIST => (DiskErrorKind::Denied, ""),
        Errno::MFILE | Errno::NFILE => {
            (DiskErrorKind::Full, "; raise the limit of open files (`ulimit -Hn`, or LimitNOFILE for a service)")
        }
        _ => (DiskErrorKind::Io, ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_path_cause_and_kind() {
        let e = os_error("create", Path::new("/d/f"), Errno::NOSPC);
        assert_eq!(e.kind, DiskErrorKind::Full);
        assert!(e.detail.starts_with("failed to create `/d/f`: No space left on device"), "{e}");
        assert_eq!(os_error("x", Path::new("f"), Errno::ROFS).kind, DiskErrorKind::Denied);
        assert_eq!(os_error("x", Path::new("f"), Errno::ACCESS).kind, DiskErrorKind::Denied);
        assert_eq!(os_error("x", Path::new("f"), Errno::NOENT).kind, DiskErrorKind::Missing);
        assert_eq!(os_error("x", Path::new("f"), Errno::IO).kind, DiskErrorKind::Io);
    }
}
