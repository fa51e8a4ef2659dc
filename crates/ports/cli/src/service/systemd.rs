//! Servers under systemd: one unit for each repository, made by a generator from what is set up on this host.

use super::mounts::KIND;
use crate::cluster::own_folder;
use crate::register::{self, Entry, Kind};
use anyhow::{Context, Result, bail};
use fuse::mountinfo::unescape;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// Where packages and people put units.
const UNITS: [&str; 3] = ["/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];
const FSTAB: &str = "/etc/fstab";

fn template(kind: Kind) -> Option<PathBuf> {
    let name = format!("{}@.service", kind.service());
    UNITS.iter().map(|d| Path::new(d).join(&name)).find(|p| p.exists())
}

/// Does systemd run the servers of that kind?
pub fn runs(kind: Kind) -> bool {
    own_folder().is_none() && Path::new("/run/systemd/system").is_dir() && template(kind).is_some()
}

/// The unit of a repository.
fn unit(e: &Entry) -> String {
    format!("{}@{}.service", e.kind.service(), escape(&e.repository))
}

/// A path as part of a unit's name, as `systemd-escape --path` writes it.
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

/// Lets systemd do something to these, and to the service of all of them if they are all.
pub fn act(verb: &str, kind: Kind, chosen: &[&Entry], whole: bool) -> Result<ExitCode> {
    let mut units: Vec<String> = chosen.iter().map(|e| unit(e)).collect();
    if whole {
        units.push(format!("{}.service", kind.service()));
    }
    let status = Command::new("systemctl").arg(verb).args(&units).status().context("systemctl")?;
    if !status.success() {
        bail!("systemctl {verb}: {status}; `journalctl -e -u '{}@*'` says why", kind.service());
    }
    Ok(ExitCode::SUCCESS)
}

/// What is set up has changed.
pub fn look_again() {
    if !runs(Kind::Mds) && !runs(Kind::Cs) {
        return;
    }
    let done = Command::new("systemctl").arg("daemon-reload").status();
    if !done.is_ok_and(|s| s.success()) {
        eprintln!("pstorage: systemd does not know of the change yet: run `systemctl daemon-reload`");
    }
}

/// systemd asks at every start, and whenever it looks at its units again, which there are: into the folder `normal`.
pub fn generate(normal: &Path) -> Result<()> {
    for e in register::read()? {
        let Some(template) = template(e.kind) else { continue };
        let wants = normal.join(format!("{}.service.wants", e.kind.service()));
        std::fs::create_dir_all(&wants).with_context(|| format!("make `{}`", wants.display()))?;
        if !e.journals.is_empty() {
            let folder = normal.join(format!("{}.d", unit(&e)));
            std::fs::create_dir_all(&folder).with_context(|| format!("make `{}`", folder.display()))?;
            let text: String = e.journals.iter().map(|home| with_journal(home)).collect();
            std::fs::write(folder.join("50-journal.conf"), text).context("journal of a chunk server")?;
        }
        let link = wants.join(unit(&e));
        if !link.exists() {
            symlink(template, &link).with_context(|| format!("make `{}`", link.display()))?;
        }
    }
    let fstab = std::fs::read_to_string(FSTAB).unwrap_or_default();
    for point in mounts(&fstab) {
        let folder = normal.join(format!("{}.mount.d", escape(Path::new(&point))));
        std::fs::create_dir_all(&folder).with_context(|| format!("make `{}`", folder.display()))?;
        let order = "[Unit]\nAfter=pstorage-mdsd.service pstorage-csd.service\n";
        std::fs::write(folder.join("50-pstorage.conf"), order).context("order of a mount")?;
    }
    Ok(())
}

/// Lets a unit wait for the device of a journal and write there. Where the folder is missing the server says what to do; and a
/// start that empties a large journal onto a slow disk would begin anew each time it is cut short.
fn with_journal(home: &Path) -> String {
    let path = home.to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%");
    format!("[Unit]\nRequiresMountsFor=\"{path}\"\n[Service]\nReadWritePaths=\"-{path}\"\nTimeoutStartSec=infinity\n")
}

/// Where fstab mounts clusters, once there is a network: those have to wait for the servers of this host, and to end before them.
fn mounts(fstab: &str) -> Vec<String> {
    let mut out = vec![];
    for line in fstab.lines().filter(|l| !l.trim_start().starts_with('#')) {
        let fields: Vec<&str> = line.split_whitespace().collect();
        if let [_, point, KIND, options, ..] = fields[..] {
            match options.split(',').any(|o| o == "_netdev") {
                true => out.push(String::from_utf8_lossy(&unescape(point.as_bytes())).into_owned()),
                // Ordered before everything that needs a network, it could never wait for servers.
                false => eprintln!(
                    "pstorage: {FSTAB}: `{point}` needs the option _netdev: it is mounted before there is a network"
                ),
            }
        }
    }
    out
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

    #[test]
    fn mounts_of_fstab_that_wait_for_the_network() {
        let fstab = "# pstorage://a /no fuse.pstorage _netdev 0 0\nUUID=1 / ext4 defaults 0 1\n\
                     pstorage://a /mnt/a\\040b fuse.pstorage rw,nofail,_netdev 0 0\npstorage://b /b fuse.pstorage rw\n";
        assert_eq!(mounts(fstab), ["/mnt/a b"]);
    }
}
