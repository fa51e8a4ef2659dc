//! `-u`: switches a server started by root to another user.

use crate::notify;
use anyhow::{Context, Result, ensure};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;

/// Environment variable that marks the re-executed process.
const SWITCHED_ENV: &str = "PSTORAGE_SERVER_USER";

/// Whether this process has already switched from root. If so, it has inherited the log file that root opened.
pub fn has_switched() -> bool {
    std::env::var_os(SWITCHED_ENV).is_some()
}

/// Returns if the process already runs as `user`. Otherwise re-executes the program as that user, which guarantees that
/// none of root's threads or groups remain.
pub fn switch_to(user: &str, repository: &Path) -> Result<()> {
    let list = input::config::decode(&std::fs::read("/etc/passwd").context("failed to read `/etc/passwd`")?);
    let ids = list.lines().find_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
        [name, _, uid, gid, ..] if name == user || uid == user => uid.parse().ok().zip(gid.parse().ok()),
        _ => None,
    });
    let (uid, gid): (u32, u32) = ids
        .with_context(|| format!("user `{user}` not found in /etc/passwd; create it with `adduser --system {user}`"))?;
    if rustix::process::geteuid().as_raw() == uid {
        return Ok(());
    }
    let dir = repository.display();
    // A missing repository is reported later, when it is read.
    let owner = std::fs::metadata(repository).map_or(uid, |m| m.uid());
    ensure!(owner == uid, "`{dir}` is not owned by `{user}`; stop its server and run `chown -R {user}: {dir}`");
    let mut again = notify::same_command()?;
    again.uid(uid).gid(gid).env(SWITCHED_ENV, user).env_remove("HOME").env_remove("XDG_CONFIG_HOME");
    Err(again.exec()).with_context(|| format!("failed to switch to user `{user}` (only root can use -u)"))
}
