//! Drives the dashboard in Chromium against real clusters, and checks each action with the commands. The ignored tests are the
//! soak test `dashboard`.

mod access;
mod appearance;
mod backups;
mod browser;
mod cluster;
mod daily_use;
mod downloads;
mod files;
#[allow(dead_code, reason = "other tests use the rest of the fixture")]
#[path = "../fixture/mod.rs"]
mod fixture;
mod hosts;
mod many_volumes;
mod page;
mod previews;
mod services;
mod uploads;
mod volumes;

use std::process::Command;
use testkit::prerequisite::{has, has_root};

fn can_run() -> bool {
    has_root()
        && has("chromium-headless-shell", Command::new("chromium-headless-shell").arg("--version").output().is_ok())
}
