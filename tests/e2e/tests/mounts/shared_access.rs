//! Runs a short version of the parts of the `shared-access` end-to-end test that depend on a real kernel.

use std::process::Command;

#[test]
fn writes_are_read_back_and_appends_are_atomic_and_lock_waiters_do_not_block_others() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_e2e"));
    command.args(["shared-access", "--only", "own-writes,borders,waiters", "--rounds", "150"]);
    if std::env::var_os("PSTORAGE_BIN").is_some() {
        // The binary is already built, so skip the rebuild.
        command.env_remove("CARGO");
    }
    let out = command.output().expect("failed to start the e2e binary");
    assert!(out.status.success(), "{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
}
