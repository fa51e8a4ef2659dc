//! Decides what happens to a test whose machine lacks something. This file uses only the standard library, so that the
//! tests of product crates, which may not depend on the test kit, can include it by its path.

use std::os::unix::fs::MetadataExt;

/// Returns `is_available`. If that is false, the caller leaves out its test, which under `CI=true` is a failure.
#[track_caller]
pub fn has(what: &str, is_available: bool) -> bool {
    if !is_available {
        let is_ci = std::env::var_os("CI").is_some_and(|value| value == "true" || value == "1");
        assert!(!is_ci, "this test needs {what}, and with CI=true no test may be skipped");
        eprintln!("skipped: this test needs {what}");
    }
    is_available
}

#[track_caller]
pub fn has_root() -> bool {
    has("root", std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0))
}

/// Whether the test can open a device, such as `/dev/fuse`.
#[track_caller]
pub fn has_device(path: &str) -> bool {
    has(&format!("access to {path}"), std::fs::File::open(path).is_ok())
}

/// Whether the test can mount a cluster.
#[track_caller]
pub fn can_mount() -> bool {
    has_root() && has_device("/dev/fuse")
}
