//! Parts of the story `shared-access` that only a real kernel can fail, in short.

use std::process::Command;

#[test]
fn appends_stay_whole_and_those_who_wait_for_a_lock_keep_nobody_out() {
    let mut story = Command::new(env!("CARGO_BIN_EXE_e2e"));
    story.args(["shared-access", "--only", "borders", "--only", "waiters", "--rounds", "150"]);
    if std::env::var_os("PSTORAGE_BIN").is_some() {
        // The program is built already.
        story.env_remove("CARGO");
    }
    let out = story.output().expect("the story starts");
    assert!(out.status.success(), "{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
}
