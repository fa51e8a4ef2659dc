//! Switches a server that root has started to another user: the one that `-u` names, or the packages' service user.
//!
//! A server takes over its files each time it starts. That migrates an older installation one restart at a time, and covers
//! whatever root has created in between. If the service user could not run the server, it stays root and logs why.

mod ownership;
mod server;

pub(crate) use server::switch_server;

use anyhow::{Context, Result, ensure};
use lifecycle::notify;
use ownership::Handover;
use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};
use session::cluster::{BOOTSTRAP_LIST, config_dir_override};
use session::service_user::{self, Account};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Environment variable that marks the re-executed process.
const SWITCHED_ENV: &str = "PSTORAGE_SERVER_USER";
const CONFIG_DIR: &str = "/etc/pstorage";
/// The files in [`CONFIG_DIR`] that servers read.
const HOST_FILES: [&str; 8] =
    ["pstorage.conf", "mds.config", "cs.config", "location", "host_id", "memory", "services.json", "transfer.key"];
/// The files in a cluster's directory that servers rewrite.
const CLUSTER_FILES: [&str; 3] = [session::keys::FILE, session::known::FILE, session::known_paths::FILE];
/// Holds the state directories of the dashboards that run as services.
const DASHBOARD_STATE: &str = "/var/lib/pstorage-web";
/// The files in a cluster's directory that the dashboard writes.
pub const DASHBOARD_FILES: [&str; 6] = [
    "web-token-list.json",
    "web-tokens.json",
    "web-users.json",
    "web-exposure.json",
    "web-exposure-report.json",
    "web-certificate.pem",
];
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// Whether this process has already switched from root. If so, it has inherited the log file that root opened.
pub(crate) fn has_switched() -> bool {
    std::env::var_os(SWITCHED_ENV).is_some()
}

/// Handles `-u`. Returns if the process already runs as `user`.
pub(crate) fn switch_to(user: &str, repository: &Path) -> Result<()> {
    let account = Account::find(user)
        .context("failed to read `/etc/passwd`")?
        .with_context(|| format!("user `{user}` not found in /etc/passwd; create it with `adduser --system {user}`"))?;
    if geteuid().as_raw() == account.uid {
        return Ok(());
    }
    let dir = repository.display();
    // A missing repository is reported later, when it is read.
    let owner = fs::metadata(repository).map_or(account.uid, |m| m.uid());
    ensure!(owner == account.uid, "`{dir}` is not owned by `{user}`; stop its server and run `chown -R {user}: {dir}`");
    execute_as(user, account).with_context(|| format!("failed to switch to user `{user}` (only root can use -u)"))
}

/// Switches a dashboard that runs as a service to the service user. It will read `tls_files` again at each reload.
pub fn switch_dashboard(cluster: &str, state_dir: Option<&Path>, port: u16, tls_files: &[&Path]) -> Result<()> {
    let state = Path::new(DASHBOARD_STATE).join(cluster);
    let Some(user) = service_user_for_root().filter(|_| state_dir == Some(&state)) else { return Ok(()) };
    let prepare = || {
        check_ports([port])?;
        lifecycle::create_dirs(&state)?;
        check_access(user, &[Path::new(DASHBOARD_STATE)], tls_files)?;
        let handover = Handover::begin(user, &state)?;
        handover.give_directory(&state, |_| true)?;
        give_cluster_directory(&handover, cluster, &DASHBOARD_FILES)
    };
    switch_if_prepared(user, prepare(), || {})
}

/// Returns the service user, if it exists and this process is root with the host's own configuration and key.
fn service_user_for_root() -> Option<Account> {
    let is_default = config_dir_override().is_none() && std::env::var_os("PSTORAGE_KEY").is_none();
    (geteuid().is_root() && is_default).then(Account::service)?.filter(|user| user.uid != 0)
}

fn switch_if_prepared(user: Account, preparation: Result<()>, stay: impl FnOnce()) -> Result<()> {
    let name = service_user::NAME;
    if let Err(e) = preparation {
        eprintln!("pstorage: warning: running as root instead of `{name}`: {e:#}");
        stay();
        return Ok(());
    }
    // Unlike root, other users are held to this limit, and io_uring counts against it.
    if setrlimit(Resource::Memlock, Rlimit { current: None, maximum: None }).is_err() {
        let maximum = getrlimit(Resource::Memlock).maximum;
        _ = setrlimit(Resource::Memlock, Rlimit { current: maximum, maximum });
    }
    execute_as(name, user).with_context(|| format!("failed to switch to user `{name}`"))
}

/// Executes the program again, which guarantees that none of root's threads, groups or capabilities remain.
fn execute_as(name: &str, account: Account) -> Result<()> {
    let mut again = notify::same_command()?;
    again.uid(account.uid).gid(account.gid).env(SWITCHED_ENV, name).env_remove("HOME").env_remove("XDG_CONFIG_HOME");
    Err(again.exec().into())
}

/// Port 0 stands for any free one.
fn check_ports(ports: impl IntoIterator<Item = u16>) -> Result<()> {
    let privileged = ports.into_iter().find(|port| (1..FIRST_UNPRIVILEGED_PORT).contains(port));
    privileged.map_or(Ok(()), |port| anyhow::bail!("only root can listen on port {port}"))
}

/// Checks that the user can run this program, enter `directories`, and read the host's configuration and `files`.
fn check_access(user: Account, directories: &[&Path], files: &[&Path]) -> Result<()> {
    let (config, program) = (Path::new(CONFIG_DIR), std::env::current_exe()?);
    let (clusters, host_files) = (config.join("clusters"), HOST_FILES.map(|name| config.join(name)));
    let executable = [&*program, config, &clusters].into_iter().chain(directories.iter().copied());
    let readable = host_files.iter().map(PathBuf::as_path).chain(files.iter().copied());
    probe(user, "-x", executable).and_then(|()| probe(user, "-r", readable))
}

/// Applies a `test` operator, as the user, to those paths that exist. A real process also finds out about access control
/// lists, and about a sandbox that forbids the switch.
fn probe<'a>(user: Account, operator: &str, paths: impl Iterator<Item = &'a Path>) -> Result<()> {
    let script = r#"for path; do test "$0" "$path" || { printf %s "$path"; exit 1; }; done"#;
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", script, operator]).args(paths.filter(|path| path.exists())).uid(user.uid).gid(user.gid);
    let output = shell.env_clear().output().context("failed to start a process as that user")?;
    ensure!(output.status.success(), "that user cannot access `{}`", String::from_utf8_lossy(&output.stdout));
    Ok(())
}

/// Servers replace the key and the cached addresses by renaming, so they need the directory as well.
fn give_cluster_directory(handover: &Handover, cluster: &str, more_files: &[&str]) -> Result<()> {
    session::cluster::check_name(cluster)?;
    let dir = Path::new(CONFIG_DIR).join("clusters").join(cluster);
    lifecycle::create_dirs(&dir)?;
    let names = [&CLUSTER_FILES, more_files].concat();
    handover.give_directory(&dir, |name| names.contains(&name))?;
    let files: Vec<PathBuf> = names.iter().chain([&BOOTSTRAP_LIST]).map(|name| dir.join(name)).collect();
    handover.check(probe(handover.user, "-r", files.iter().map(PathBuf::as_path)))
}
