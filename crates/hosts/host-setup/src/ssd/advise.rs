//! Divides SSDs between journals and a read cache, and lists the commands that set this up.

use anyhow::{Context, Result, bail};
use daemon::journal::{self, MIN_MIB};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use types::plural;

/// Largest recommended journal, in MiB. A shutdown, or a start after a crash, has to write its contents to the slow
/// disk.
const JOURNAL_MIB: u64 = 1024;
/// Largest recommended cache, in MiB. Its index takes about a gigabyte of memory.
const CACHE_MIB: u64 = 256 << 10;
/// One part in this many stays free, for wear levelling and for creating a new journal before the old one is removed.
const SPARE: u64 = 5;
/// File name prefix of the read cache.
const CACHE: &str = "read-cache";

/// What to divide the SSDs between.
#[derive(Clone, Debug)]
pub struct AdviceOptions {
    /// Chunk server repositories, existing or planned.
    pub cs: Vec<PathBuf>,
    /// One directory on each SSD.
    pub ssd: Vec<PathBuf>,
    /// The mount point that gets a read cache.
    pub mount: Option<PathBuf>,
}

/// One line of a shell script.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Advice {
    Note(String),
    Command(String),
}

/// The allocation of one device, in MiB.
#[derive(PartialEq, Debug)]
struct Split {
    /// Size of each journal.
    journal: u64,
    cache: u64,
}

/// Divides `free` MiB between the journals and the cache. Returns `None` if there is not enough space.
fn split(free: u64, journals: u64, cache: bool) -> Option<Split> {
    let usable = free - free / SPARE;
    let share = if cache { usable / 2 } else { usable };
    let journal = share.checked_div(journals).map_or(0, |each| each.clamp(MIN_MIB, JOURNAL_MIB));
    let rest = usable.checked_sub(journal * journals).filter(|rest| *rest > 0 || !cache)?;
    Some(Split { journal, cache: if cache { rest.min(CACHE_MIB) } else { 0 } })
}

/// Quotes a path for the shell.
fn shell_quote(path: &Path) -> Result<String> {
    let path = std::path::absolute(path)?;
    let text =
        path.to_str().with_context(|| format!("`{}` is not valid UTF-8; choose another path", path.display()))?;
    Ok(shlex::try_quote(text)?.into_owned())
}

/// Returns the device of the file system that holds `path`, or would hold it once created.
fn file_system(path: &Path) -> Option<u64> {
    std::path::absolute(path).ok()?.ancestors().find_map(|p| p.metadata().ok()).map(|m| m.dev())
}

/// Plans journals and a cache for the cluster `name`. Changes nothing.
pub fn advise(name: &str, a: &AdviceOptions) -> Result<Vec<Advice>> {
    let mut devices: Vec<(u64, PathBuf)> = vec![];
    for path in &a.ssd {
        let path = journal::device(path)?;
        if let Some((_, twin)) = devices.iter().find(|d| file_system(&d.1) == file_system(&path)) {
            bail!(
                "`{}` and `{}` are on the same file system; specify only one of them",
                twin.display(),
                path.display()
            );
        }
        let s = rustix::fs::statvfs(&path)
            .with_context(|| format!("failed to get the free space of `{}`", path.display()))?;
        devices.push((s.f_bavail.saturating_mul(s.f_frsize) >> 20, path));
    }
    devices.sort();
    let mut lines = vec![];
    for (i, (free, device)) in devices.iter().enumerate() {
        // Assign servers round-robin, so that losing one device affects as few as possible. The device with the most
        // free space comes last and gets the cache.
        let servers: Vec<&PathBuf> = a.cs.iter().skip(i).step_by(devices.len()).collect();
        let point = a.mount.as_ref().filter(|_| i + 1 == devices.len());
        let Some(Split { journal, cache }) = split(*free, servers.len() as u64, point.is_some()) else {
            bail!(
                "`{}` has {free} MiB free, too little for {} of at least {MIN_MIB} MiB plus a \
                 reserve; free up space or add another --ssd",
                device.display(),
                plural::count(servers.len(), "journal")
            );
        };
        lines.push(Advice::Note(format!(
            "{device:?}: {free} MiB free; journals {} x {journal} MiB, cache {cache} MiB",
            servers.len()
        )));
        let ssd = shell_quote(device)?;
        for dir in servers {
            if file_system(dir) == file_system(device) {
                lines.push(Advice::Note(format!(
                    "Warning: {dir:?} is on the same file system, so moving its journal gains nothing."
                )));
            }
            let cs = shell_quote(dir)?;
            if dir.join("cs.json").exists() {
                lines.push(Advice::Command(format!("pstorage service csd stop {cs}")));
                lines.push(Advice::Command(format!("pstorage configure-cs -r {cs} -a {ssd} -s {journal}")));
            } else {
                lines.push(Advice::Command(format!("pstorage -c {name} make-cs -r {cs} -j {ssd} -s {journal}")));
            }
            lines.push(Advice::Command(format!("pstorage service csd start {cs}")));
        }
        if let Some(point) = point {
            let file = shell_quote(&device.join(format!("{CACHE}-{name}")))?;
            lines.push(Advice::Command(format!(
                "pstorage -c {name} mount -C {file} -R {cache} {}",
                shell_quote(point)?
            )));
        }
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_divided_and_never_overbooked() {
        assert_eq!(split(100_000, 4, true), Some(Split { journal: 1024, cache: 75_904 }));
        assert_eq!(split(1000, 4, true), Some(Split { journal: 100, cache: 400 }));
        assert_eq!(split(1000, 4, false), Some(Split { journal: 200, cache: 0 }));
        assert_eq!(split(1000, 0, true), Some(Split { journal: 0, cache: 800 }));
        assert_eq!(split(400, 4, true), Some(Split { journal: 72, cache: 32 }));
        assert_eq!(split(300, 4, false), None);
        assert_eq!(split(0, 0, true), None);
    }
}
