//! `advise-configuration`: divides SSDs between journals and a read cache, and prints the commands that set this up.

use anyhow::{Context, Result, bail};
use connect::cluster::ClusterSpec;
use daemon::journal::{self, MIN_MIB};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Largest recommended journal, in MiB. A shutdown, or a start after a crash, has to write its contents to the slow
/// disk.
const JOURNAL_MIB: u64 = 1024;
/// Largest recommended cache, in MiB. Its index takes about a gigabyte of memory.
const CACHE_MIB: u64 = 256 << 10;
/// One part in this many stays free, for wear levelling and for creating a new journal before the old one is removed.
const SPARE: u64 = 5;
/// File name prefix of the read cache.
const CACHE: &str = "read-cache";

/// Print commands that divide SSDs between journals and a read cache. Changes nothing.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl advise-configuration --cs /disk1/cs /disk2/cs --ssd /ssd -m /mnt/mycl
  pstorage -c mycl advise-configuration --cs /disk*/cs --ssd /ssd1 /ssd2     journals only

One fifth of the free space is left unused. Each journal gets up to 1 GiB. With a read cache, the journals take at most half of
the usable space and the cache gets the rest. The output is a shell script.")]
pub struct Advise {
    /// Chunk server repositories, existing or planned.
    #[arg(long, value_name = "DIR", num_args = 1.., required_unless_present = "mount")]
    cs: Vec<PathBuf>,
    /// One directory on each SSD.
    #[arg(long, value_name = "DIR", num_args = 1.., required = true)]
    ssd: Vec<PathBuf>,
    /// Mount point of the cluster on this host. That mount gets a read cache.
    #[arg(short, long, value_name = "DIR")]
    mount: Option<PathBuf>,
    /// Plan write journals; implied by --cs.
    #[arg(short, long, requires = "cs")]
    write_journals: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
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

pub fn advise(at: &ClusterSpec, a: &Advise) -> Result<()> {
    let name = at.name()?;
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
                "`{}` has {free} MiB free, too little for {} journals of at least {MIN_MIB} MiB plus a \
                 reserve; free up space or add another --ssd",
                device.display(),
                servers.len()
            );
        };
        lines.push(format!(
            "# {device:?}: {free} MiB free; journals {} x {journal} MiB, cache {cache} MiB",
            servers.len()
        ));
        let ssd = shell_quote(device)?;
        for dir in servers {
            if file_system(dir) == file_system(device) {
                lines.push(format!(
                    "# Warning: {dir:?} is on the same file system, so moving its journal gains nothing."
                ));
            }
            let cs = shell_quote(dir)?;
            if dir.join("cs.json").exists() {
                lines.push(format!("pstorage service csd stop {cs}"));
                lines.push(format!("pstorage configure-cs -r {cs} -a {ssd} -s {journal}"));
            } else {
                lines.push(format!("pstorage -c {name} make-cs -r {cs} -j {ssd} -s {journal}"));
            }
            lines.push(format!("pstorage service csd start {cs}"));
        }
        if let Some(point) = point {
            let file = shell_quote(&device.join(format!("{CACHE}-{name}")))?;
            lines.push(format!("pstorage -c {name} mount -C {file} -R {cache} {}", shell_quote(point)?));
        }
    }
    if a.json {
        let (notes, commands): (Vec<&str>, Vec<&str>) =
            lines.iter().map(String::as_str).partition(|line| line.starts_with("# "));
        let notes: Vec<&str> = notes.iter().map(|note| &note[2..]).collect();
        println!("{}", serde_json::json!({ "commands": commands, "notes": notes }));
    } else {
        lines.iter().for_each(|line| println!("{line}"));
    }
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
