//! `advise-configuration`: divides fast devices between journals and a read cache, and prints the commands for that.

use super::journal::{self, LEAST_MIB};
use crate::cluster::At;
use anyhow::{Context, Result, bail};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Largest journal advised, MiB: a stop, and a start after a crash, write what it holds to the slow disk.
const JOURNAL_MIB: u64 = 1024;
/// Largest cache advised, MiB: its index takes about a gigabyte of memory.
const CACHE_MIB: u64 = 256 << 10;
/// One part in so many stays free: for wear levelling, and for a new journal beside the one that it replaces.
const SPARE: u64 = 5;
/// Name of the cache's file.
const CACHE: &str = "read-cache";

/// Say how to divide SSDs between journals and a read cache, as commands to run. Changes nothing.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl advise-configuration --cs /disk1/cs /disk2/cs --ssd /ssd -m /mnt/mycl
  pstorage -c mycl advise-configuration --cs /disk*/cs --ssd /ssd1 /ssd2     journals only

A fifth of the free space stays free. Journals get up to 1 GiB each, and at most half of the rest where there is a cache; the cache
gets what is left. The output is a shell script.")]
pub struct Advise {
    /// Repositories of chunk servers, made already or not.
    #[arg(long, value_name = "DIR", num_args = 1.., required_unless_present = "mount")]
    cs: Vec<PathBuf>,
    /// A folder on each fast device.
    #[arg(long, value_name = "DIR", num_args = 1.., required = true)]
    ssd: Vec<PathBuf>,
    /// Where this host mounts the cluster: that mount gets a read cache.
    #[arg(short, long, value_name = "DIR")]
    mount: Option<PathBuf>,
    /// Plan write journals; implied by --cs.
    #[arg(short, long, requires = "cs")]
    write_journals: bool,
}

/// What one device is used for, MiB.
#[derive(PartialEq, Debug)]
struct Split {
    /// Each journal.
    journal: u64,
    cache: u64,
}

/// Divides `free` MiB; None = they are too few.
fn split(free: u64, journals: u64, cache: bool) -> Option<Split> {
    let usable = free - free / SPARE;
    let share = if cache { usable / 2 } else { usable };
    let journal = share.checked_div(journals).map_or(0, |each| each.clamp(LEAST_MIB, JOURNAL_MIB));
    let rest = usable.checked_sub(journal * journals).filter(|rest| *rest > 0 || !cache)?;
    Some(Split { journal, cache: if cache { rest.min(CACHE_MIB) } else { 0 } })
}

/// A path as one word of a shell.
fn word(path: &Path) -> Result<String> {
    let path = std::path::absolute(path)?;
    let text = path.to_str().with_context(|| format!("`{}` is not UTF-8: choose another name", path.display()))?;
    Ok(shlex::try_quote(text)?.into_owned())
}

/// The file system on which a folder lies, or would once it is made.
fn file_system(path: &Path) -> Option<u64> {
    std::path::absolute(path).ok()?.ancestors().find_map(|p| p.metadata().ok()).map(|m| m.dev())
}

/// Runs the command.
pub fn advise(at: &At, a: &Advise) -> Result<()> {
    let name = at.name()?;
    let mut devices: Vec<(u64, PathBuf)> = vec![];
    for path in &a.ssd {
        let path = journal::device(path)?;
        if let Some((_, twin)) = devices.iter().find(|d| file_system(&d.1) == file_system(&path)) {
            bail!("`{}` and `{}` lie on one file system: name one of them", twin.display(), path.display());
        }
        let s = rustix::fs::statvfs(&path).with_context(|| format!("free space of `{}`", path.display()))?;
        devices.push((s.f_bavail.saturating_mul(s.f_frsize) >> 20, path));
    }
    devices.sort();
    let mut lines = vec![];
    for (i, (free, device)) in devices.iter().enumerate() {
        // In turns, so that the loss of one device takes as few servers along as can be. The roomiest comes last and has the cache.
        let servers: Vec<&PathBuf> = a.cs.iter().skip(i).step_by(devices.len()).collect();
        let point = a.mount.as_ref().filter(|_| i + 1 == devices.len());
        let Some(Split { journal, cache }) = split(*free, servers.len() as u64, point.is_some()) else {
            bail!(
                "`{}` has {free} MiB free, too little for {} journals of at least {LEAST_MIB} MiB and a reserve: free space \
                 there, or name a further --ssd",
                device.display(),
                servers.len()
            );
        };
        lines.push(format!(
            "# {device:?}: {free} MiB free; journals {} x {journal} MiB, cache {cache} MiB",
            servers.len()
        ));
        let ssd = word(device)?;
        for dir in servers {
            if file_system(dir) == file_system(device) {
                lines.push(format!("# Warning: {dir:?} lies on that file system too, and gains nothing."));
            }
            let cs = word(dir)?;
            if dir.join("cs.json").exists() {
                lines.push(format!("pstorage service csd stop {cs}"));
                lines.push(format!("pstorage configure-cs -r {cs} -a {ssd} -s {journal}"));
            } else {
                lines.push(format!("pstorage -c {name} make-cs -r {cs} -j {ssd} -s {journal}"));
            }
            lines.push(format!("pstorage service csd start {cs}"));
        }
        if let Some(point) = point {
            let file = word(&device.join(format!("{CACHE}-{name}")))?;
            lines.push(format!("pstorage -c {name} mount -C {file} -R {cache} {}", word(point)?));
        }
    }
    lines.iter().for_each(|line| println!("{line}"));
    Ok(())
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
