//! `-u`: a server that root starts goes on as another user.

use crate::notify;
use anyhow::{Context, Result, ensure};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;

/// Set for the program that takes this one's place.
const CHANGED: &str = "PSTORAGE_SERVER_USER";

/// This process was root's, and has the log that root opened for it.
pub fn changed() -> bool {
    std::env::var_os(CHANGED).is_some()
}

/// Returns if the process belongs to `user`. Otherwise the program begins again as that one, in the same process: so no thread
/// and no group of root is left.
pub fn change(user: &str, repository: &Path) -> Result<()> {
    let list = std::fs::read_to_string("/etc/passwd").context("read `/etc/passwd`")?;
    let ids = list.lines().find_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
        [name, _, uid, gid, ..] if name == user || uid == user => uid.parse().ok().zip(gid.parse().ok()),
        _ => None,
    });
    let (uid, gid): (u32, u32) =
        ids.with_context(|| format!("no user `{user}` in /etc/passwd: make one with `adduser --system {user}`"))?;
    if rustix::process::geteuid().as_raw() == uid {
        return Ok(());
    }
    let dir = repository.display();
    // One that is missing is told of where it is read.
    let owner = std::fs::metadata(repository).map_or(uid, |m| m.uid());
    ensure!(owner == uid, "`{dir}` does not belong to `{user}`: `chown -R {user}: {dir}` while its server is stopped");
    let mut again = notify::same_command()?;
    again.uid(uid).gid(gid).env(CHANGED, user).env_remove("HOME").env_remove("XDG_CONFIG_HOME");
    Err(again.exec()).with_context(|| format!("go on as `{user}`; only root may use -u"))
}
