//! Manages servers through systemd. A generator creates one unit for each repository registered on this host.

use super::mount_order;
use anyhow::{Context, Result, bail, ensure};
use daemon::registry::{self, Entry, Kind};
use session::cluster::{BOOTSTRAP_LIST, check_name, config_dir_override, config_dirs};
use session::observer::Observer;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Directories in which packages and administrators install units.
const UNITS: [&str; 4] =
    ["/etc/systemd/system", "/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];
/// With `Requires`, one disk that stays locked would keep the servers of the others down.
const UNLOCK_DROP_IN: &str = "[Unit]\nWants=pstorage-unlock.service\nAfter=pstorage-unlock.service\n";
/// The units that have a mount namespace of their own.
const SANDBOXED: [&str; 7] = ["agent", "csd@", "iscsi@", "mdsd@", "nbd@", "vhost-user@", "web@"];
/// The files in a cluster's directory that an administrator maintains.
const READ_ONLY: [&str; 2] = [BOOTSTRAP_LIST, "web-tokens.json"];

fn template(kind: Kind) -> Option<PathBuf> {
    find_unit(&format!("{}@.service", kind.service()))
}

fn find_unit(name: &str) -> Option<PathBuf> {
    UNITS.iter().map(|d| Path::new(d).join(name)).find(|p| p.exists())
}

pub fn is_installed(unit: &str) -> bool {
    find_unit(unit).is_some()
}

pub fn has_mount_unit(point: &Path) -> bool {
    is_installed(&format!("{}.mount", escape(point)))
}

pub fn is_running() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

pub fn run(arguments: &[&str]) -> Result<()> {
    let status = Command::new("systemctl").args(arguments).status().context("failed to run `systemctl`")?;
    ensure!(status.success(), "`systemctl {}` failed ({status}); see `journalctl -e`", arguments.join(" "));
    Ok(())
}

/// Returns `None` if the unit is not running.
pub fn main_pid(unit: &str) -> Option<u32> {
    let output = Command::new("systemctl").args(["show", "--property=MainPID", "--value", unit]).output().ok()?;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok().filter(|pid| *pid != 0)
}

/// Whether systemd manages this kind of server.
pub fn is_managed(kind: Kind) -> bool {
    config_dir_override().is_none() && is_running() && template(kind).is_some()
}

/// Returns the unit name for a repository.
fn unit(e: &Entry) -> String {
    format!("{}@{}.service", e.kind.service(), escape(&e.repository))
}

/// Escapes a path for use in a unit name, like `systemd-escape --path`.
fn escape(path: &Path) -> String {
    let parts: Vec<&[u8]> = path.as_os_str().as_bytes().split(|b| *b == b'/').filter(|p| !p.is_empty()).collect();
    if parts.is_empty() {
        return "-".into();
    }
    let joined = parts.join(&b'/');
    let mut out = String::new();
    for (i, b) in joined.iter().enumerate() {
        match b {
            b'/' => out.push('-'),
            b'.' if i == 0 => out.push_str("\\x2e"),
            b if b.is_ascii_alphanumeric() || b":_.".contains(b) => out.push(char::from(*b)),
            b => out.push_str(&format!("\\x{b:02x}")),
        }
    }
    out
}

/// Runs `systemctl VERB` on these servers. With `whole`, it also includes the umbrella service for their kind.
pub fn systemctl(verb: &str, kind: Kind, chosen: &[&Entry], whole: bool) -> Result<()> {
    let mut units: Vec<String> = chosen.iter().map(|e| unit(e)).collect();
    if whole {
        units.push(format!("{}.service", kind.service()));
    }
    let status = Command::new("systemctl").arg(verb).args(&units).status().context("failed to run `systemctl`")?;
    if !status.success() {
        bail!("systemctl {verb} failed ({status}); see `journalctl -e -u '{}@*'`", kind.service());
    }
    Ok(())
}

/// Lets a server start that has reached its unit's limit of attempts.
pub fn forget_failures(server: &Entry) {
    if is_managed(server.kind) {
        _ = Command::new("systemctl").args(["reset-failed", &unit(server)]).output();
    }
}

/// Makes systemd rerun the generator after the registry has changed.
pub fn daemon_reload(observer: &dyn Observer) {
    if !is_managed(Kind::Mds) && !is_managed(Kind::Cs) {
        return;
    }
    let done = Command::new("systemctl").arg("daemon-reload").status();
    if !done.is_ok_and(|s| s.success()) {
        observer.note("failed to reload systemd; run `systemctl daemon-reload`");
    }
}

/// Writes units into the generator directory `normal`. systemd calls this at boot and on every daemon-reload.
pub fn generate(normal: &Path, observer: &dyn Observer) -> Result<()> {
    let disks = daemon::disk_registry::read().unwrap_or_default();
    for e in registry::read()? {
        let Some(template) = template(e.kind) else { continue };
        let wants = normal.join(format!("{}.service.wants", e.kind.service()));
        std::fs::create_dir_all(&wants).with_context(|| format!("failed to create `{}`", wants.display()))?;
        if !e.journals.is_empty() {
            let dir = normal.join(format!("{}.d", unit(&e)));
            std::fs::create_dir_all(&dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
            let text: String = e.journals.iter().map(|home| journal_drop_in(home)).collect();
            std::fs::write(dir.join("50-journal.conf"), text)
                .context("failed to write the journal drop-in for a chunk server")?;
        }
        if disks.iter().any(|disk| disk.luks.is_some() && disk.repository == e.repository) {
            let dir = normal.join(format!("{}.d", unit(&e)));
            std::fs::create_dir_all(&dir)
                .and_then(|()| std::fs::write(dir.join("50-unlock.conf"), UNLOCK_DROP_IN))
                .with_context(|| format!("failed to write a drop-in in `{}`", dir.display()))?;
        }
        let link = wants.join(unit(&e));
        if !link.exists() {
            symlink(template, &link).with_context(|| format!("failed to create `{}`", link.display()))?;
        }
    }
    protect_cluster_configuration(normal)?;
    let fstab = input::config::decode(&std::fs::read(mount_order::FSTAB).unwrap_or_default());
    for (point, order) in mount_order::drop_ins(&fstab, observer) {
        let dir = normal.join(format!("{}.mount.d", escape(Path::new(&point))));
        std::fs::create_dir_all(&dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
        std::fs::write(dir.join("50-pstorage.conf"), order)
            .context("failed to write the ordering drop-in for a mount")?;
    }
    Ok(())
}

/// Services renew the host's key in a cluster's directory, which also has files that they must only read. Units have no
/// wildcards with which to name those.
fn protect_cluster_configuration(normal: &Path) -> Result<()> {
    let entries = config_dirs().into_iter().take(1).flat_map(|dir| std::fs::read_dir(dir.join("clusters"))).flatten();
    let clusters = entries.flatten().filter(|entry| entry.file_name().to_str().is_some_and(|n| check_name(n).is_ok()));
    let files = clusters.flat_map(|entry| READ_ONLY.map(|file| entry.path().join(file)));
    let lines: String = files.map(|file| format!("ReadOnlyPaths=\"-{}\"\n", quote(&file))).collect();
    for unit in SANDBOXED.iter().filter(|_| !lines.is_empty()) {
        let dir = normal.join(format!("pstorage-{unit}.service.d"));
        std::fs::create_dir_all(&dir)
            .and_then(|()| std::fs::write(dir.join("50-configuration.conf"), format!("[Service]\n{lines}")))
            .with_context(|| format!("failed to write a drop-in in `{}`", dir.display()))?;
    }
    Ok(())
}

/// Escapes a path for a quoted value in a unit.
pub fn quote(path: &Path) -> String {
    path.to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%")
}

/// Returns a drop-in that makes a unit wait for its journal device and allows it to write there. A missing directory is
/// tolerated, so that the server can report the remedy. The start timeout is disabled, because replaying a large
/// journal onto a slow disk would restart from the beginning after every timeout.
fn journal_drop_in(home: &Path) -> String {
    let path = quote(home);
    format!("[Unit]\nRequiresMountsFor=\"{path}\"\n[Service]\nReadWritePaths=\"-{path}\"\nTimeoutStartSec=infinity\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_escaped_as_systemd_does() {
        for (path, name) in [
            ("/var/lib/pstorage/mds", "var-lib-pstorage-mds"),
            ("/disk-1//cs/", "disk\\x2d1-cs"),
            ("/.x/a b", "\\x2ex-a\\x20b"),
            ("/ü:_.", "\\xc3\\xbc:_."),
            ("/", "-"),
        ] {
            assert_eq!(escape(Path::new(path)), name, "{path}");
        }
    }
}
