//! The mount table, and the processes that keep a mount busy.

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

const TABLE: &str = "/proc/self/mountinfo";

#[derive(Debug, PartialEq, Eq)]
pub struct Mount {
    /// The major and minor number of the file system, as `MAJOR:MINOR`.
    pub number: String,
    pub point: PathBuf,
    pub source: PathBuf,
    /// The file system itself is read-only, as it becomes after an error.
    pub is_read_only: bool,
}

/// Reverses the octal escapes of blanks and backslashes.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut bytes = parts.next().unwrap_or_default().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        bytes.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8));
        bytes.extend(rest);
    }
    OsString::from_vec(bytes).into()
}

fn parse(line: &[u8]) -> Option<Mount> {
    let mut fields = line.split(|byte| *byte == b' ');
    let number = String::from_utf8_lossy(fields.nth(2)?).into_owned();
    let point = unescape(fields.nth(1)?);
    let mut rest = fields.skip_while(|field| *field != b"-").skip(2);
    let source = unescape(rest.next()?);
    let is_read_only = rest.next()?.split(|byte| *byte == b',').any(|option| matches!(option, b"ro" | b"emergency_ro"));
    Some(Mount { number, point, source, is_read_only })
}

/// Returns the mounts of a cluster and of its directories.
pub fn of_cluster(cluster: &str) -> Vec<Mount> {
    let source = PathBuf::from(format!("pstorage://{cluster}"));
    within(Path::new("/")).into_iter().flatten().filter(|mount| mount.source.starts_with(&source)).collect()
}

/// Returns a mount point of the cluster on which every access fails, as after a fence. Blocks while a mount cannot reach the
/// cluster, and so does not know yet whether it was fenced.
pub fn find_dead(cluster: &str) -> Option<PathBuf> {
    // No cache knows this name.
    let name = format!(".pstorage-probe-{}", host::clock::now().0);
    let is_dead = |mount: &Mount| {
        let error = fs::symlink_metadata(mount.point.join(&name)).err().map(|e| e.kind());
        matches!(error, Some(io::ErrorKind::NotConnected | io::ErrorKind::ConnectionAborted))
    };
    of_cluster(cluster).into_iter().find(is_dead).map(|mount| mount.point)
}

/// Returns the mounts on a directory, the uppermost last.
pub fn at(point: &Path) -> io::Result<Vec<Mount>> {
    Ok(within(point)?.into_iter().filter(|mount| mount.point == point).collect())
}

/// Returns the mounts on a directory and below it.
pub fn within(point: &Path) -> io::Result<Vec<Mount>> {
    Ok(fs::read(TABLE)?
        .split(|byte| *byte == b'\n')
        .filter_map(parse)
        .filter(|mount| mount.point.starts_with(point))
        .collect())
}

/// Calls `on_change` whenever the table has changed, for ever.
pub fn watch(on_change: impl Fn()) -> io::Result<()> {
    let table = File::open(TABLE)?;
    loop {
        rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&table, PollFlags::PRI)], None))?;
        on_change();
    }
}

/// Signals the processes that have a file or a directory open below `point`. Reading links does not touch the file system.
pub fn signal_users(point: &Path, signal: Signal) {
    let own_mounts = fs::read_link("/proc/self/ns/mnt").ok();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?)) else {
            continue;
        };
        let dir = process.path();
        // In another mount namespace the same path may be another file system.
        if pid.is_init()
            || pid == getpid()
            || Some(pid) == getppid()
            || fs::read_link(dir.join("ns/mnt")).ok() != own_mounts
        {
            continue;
        }
        let open = ["fd", "map_files"]
            .into_iter()
            .flat_map(|list| fs::read_dir(dir.join(list)).into_iter().flatten().flatten());
        let mut links =
            ["cwd", "root", "exe"].map(|name| dir.join(name)).into_iter().chain(open.map(|entry| entry.path()));
        if links.any(|link| fs::read_link(link).is_ok_and(|target| target.starts_with(point))) {
            let _ = kill_process(pid, signal);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_with_escapes_and_optional_fields_is_parsed() {
        let mount =
            parse(br"36 35 7:0 / /srv/a\040b rw,noatime shared:1 master:2 - ext4 /dev/loop0 ro,errors=remount-ro");
        assert_eq!(
            mount,
            Some(Mount {
                number: "7:0".into(),
                point: "/srv/a b".into(),
                source: "/dev/loop0".into(),
                is_read_only: true
            })
        );
        assert!(!parse(b"1 2 7:0 / /a rw - ext4 /dev/loop0 rw,errors=remount-ro").unwrap().is_read_only);
    }
}
