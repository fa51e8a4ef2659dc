//! Tests with loop devices, which every test machine offers. The `guest` crate runs the same scripts with ublk and NBD.

#[path = "../../../../../tests/testkit/src/build_directory.rs"]
mod build_directory;
mod faults;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../../../../tests/testkit/src/prerequisite.rs"]
mod prerequisite;

use std::path::PathBuf;
use std::process::Command;

/// A directory that is removed on drop.
struct WorkDir(PathBuf);

impl WorkDir {
    /// Returns `None` if this machine cannot create loop devices.
    fn new(name: &str) -> Option<WorkDir> {
        if !(prerequisite::can_mount() && prerequisite::has_device("/dev/loop-control")) {
            return None;
        }
        let path = std::env::temp_dir().join(format!("blockdev-{name}-{}", std::process::id()));
        std::fs::create_dir(&path).unwrap();
        Some(WorkDir(path))
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Runs a script in its own mount namespace, so that its mounts end with it and other namespaces do not copy them.
fn run_script(name: &str, script: &str) {
    let Some(dir) = WorkDir::new(name) else { return };
    let program = build_directory::profile_directory().unwrap().join("examples/map_file");
    assert!(program.exists(), "cargo builds the examples with the tests");
    let output = Command::new("unshare")
        .args(["--mount", "sh", "-c", &format!("{}\n{script}", include_str!("prelude.sh"))])
        .envs([("MAP", program.as_os_str()), ("DIR", dir.0.as_os_str()), ("DRIVER", "loop".as_ref())])
        .env("LC_ALL", "C")
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stderr, output.stdout].concat()));
}

#[test]
fn a_device_carries_ext4() {
    run_script("ext4", include_str!("file_system.sh"));
}

#[test]
fn a_device_serves_raw_requests_until_it_is_unmapped_by_force() {
    run_script("raw", include_str!("raw.sh"));
}

#[test]
fn a_loop_device_ends_with_its_daemon_and_its_users() {
    run_script("crash", include_str!("loop_crash.sh"));
}

#[test]
fn only_root_manages_devices() {
    run_script("user", include_str!("not_root.sh"));
}
