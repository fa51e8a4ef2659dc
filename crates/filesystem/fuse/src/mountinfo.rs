//! Reads the mount table from `/proc/self/mountinfo`. This accesses no mounted file system, so it cannot hang.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// An entry of the mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mounted {
    /// The major and minor device number.
    pub(crate) dev: (u32, u32),
    /// The file system type, such as `fuse.pstorage`.
    pub(crate) kind: String,
    /// The mount source.
    pub(crate) source: String,
}

/// An entry of the mount table, with its paths and options.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mount {
    /// The file system's device number, as `MAJOR:MINOR`. For btrfs and ZFS it is not that of a block device.
    pub number: String,
    /// What is mounted, as a path within its file system.
    pub root: PathBuf,
    /// The mount point.
    pub point: PathBuf,
    /// The file system type.
    pub kind: String,
    /// The mount source.
    pub source: OsString,
    /// Whether this mount is read-only.
    pub is_read_only: bool,
    /// Whether the file system is read-only under all its mounts, as it is after an error.
    pub is_all_read_only: bool,
}

impl Mount {
    /// Parses one line of the table.
    pub fn parse(line: &[u8]) -> Option<Mount> {
        let fields = Vec::from_iter(line.split(|byte| *byte == b' '));
        let separator = fields.iter().position(|field| *field == b"-")?;
        let path = |n: usize| Some(PathBuf::from(OsString::from_vec(unescape(fields.get(n)?))));
        let text = |n: usize| Some(path(n)?.to_string_lossy().into_owned());
        let is_read_only = |n: usize| Some(text(n)?.split(',').any(|option| matches!(option, "ro" | "emergency_ro")));
        Some(Mount {
            number: text(2)?,
            root: path(3)?,
            point: path(4)?,
            kind: text(separator + 1)?,
            source: path(separator + 2)?.into(),
            is_read_only: is_read_only(5)?,
            is_all_read_only: is_read_only(separator + 3)?,
        })
    }
}

/// Returns all mounts, oldest first.
pub fn table() -> io::Result<Vec<Mount>> {
    Ok(std::fs::read("/proc/self/mountinfo")?.split(|b| *b == b'\n').filter_map(Mount::parse).collect())
}

/// Returns the mount source of the file system with device number `dev`, as reported by stat(2).
pub fn source_of(dev: u64) -> io::Result<Option<String>> {
    let dev = (rustix::fs::major(dev), rustix::fs::minor(dev));
    let table = std::fs::read("/proc/self/mountinfo")?;
    let mounts = table.split(|b| *b == b'\n').filter_map(parse_line);
    Ok(mounts.map(|(_, m)| m).find(|m| m.dev == dev).map(|m| m.source))
}

/// Returns the mount points of all file systems of this type, oldest first.
pub fn points(kind: &str) -> io::Result<Vec<PathBuf>> {
    Ok(points_in(&std::fs::read("/proc/self/mountinfo")?, kind))
}
fn points_in(table: &[u8], kind: &str) -> Vec<PathBuf> {
    let mounts = table.split(|b| *b == b'\n').filter_map(parse_line).filter(|(_, m)| m.kind == kind);
    mounts.map(|(target, _)| OsString::from_vec(target).into()).collect()
}

/// Returns the type of the topmost mount on `point`, and its options with those of its file system.
pub(crate) fn options_at(point: &Path) -> io::Result<Option<(String, String)>> {
    let table = std::fs::read("/proc/self/mountinfo")?;
    Ok(table.split(|b| *b == b'\n').rev().find_map(|line| {
        let mounted = parse(line, point)?;
        let mut fields = line.split(|b| *b == b' ').map(String::from_utf8_lossy);
        let (own, shared) = (fields.nth(5)?, fields.next_back()?);
        Some((mounted.kind, format!("{shared},{own}")))
    }))
}

/// Returns the topmost mount on `point`, if any.
pub(crate) fn at(point: &Path) -> io::Result<Option<Mounted>> {
    Ok(find(&std::fs::read("/proc/self/mountinfo")?, point))
}

/// Returns how many mounts are stacked on `point`.
pub(crate) fn count_at(point: &Path) -> io::Result<usize> {
    Ok(table()?.iter().filter(|mount| mount.point == point).count())
}

fn find(table: &[u8], point: &Path) -> Option<Mounted> {
    // A later mount on the same point hides an earlier one.
    table.split(|b| *b == b'\n').rev().find_map(|line| parse(line, point))
}

fn parse(line: &[u8], point: &Path) -> Option<Mounted> {
    parse_line(line).filter(|(target, _)| Path::new(OsStr::from_bytes(target)) == point).map(|(_, m)| m)
}

/// Parses a line into its mount point and entry.
fn parse_line(line: &[u8]) -> Option<(Vec<u8>, Mounted)> {
    let mut fields = line.split(|b| *b == b' ');
    let (major, minor) = std::str::from_utf8(fields.nth(2)?).ok()?.split_once(':')?;
    let dev = (major.parse().ok()?, minor.parse().ok()?);
    let target = unescape(fields.nth(1)?);
    let mut last = fields.skip_while(|f| *f != b"-").skip(1);
    let mut text = || last.next().map(|f| OsString::from_vec(unescape(f)).to_string_lossy().into_owned());
    Some((target, Mounted { dev, kind: text()?, source: text()? }))
}

/// Decodes the three-digit octal escapes that mountinfo and fstab use for space, tab, newline and backslash.
pub fn unescape(field: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((first, tail)) = rest.split_first() {
        rest = tail;
        let digits = tail.first_chunk::<3>().filter(|d| d.iter().all(|d| (b'0'..=b'7').contains(d)));
        match digits {
            Some([a, b, c]) if *first == b'\\' && *a < b'4' => {
                out.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                rest = &tail[3..];
            }
            _ => out.push(*first),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[u8] = b"21 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda rw
30 21 0:40 / /mnt/a\\040b rw,nosuid shared:5 master:2 - fuse.pstorage one rw,user_id=0
31 30 0:41 / /mnt/a\\040b rw - fuse.pstorage t\\134wo rw
garbage
";

    #[test]
    fn the_topmost_mount_is_found() {
        let m = find(TABLE, Path::new("/mnt/a b")).unwrap();
        assert_eq!(m, Mounted { dev: (0, 41), kind: "fuse.pstorage".into(), source: "t\\wo".into() });
        assert_eq!(find(TABLE, Path::new("/")).unwrap().kind, "ext4");
        assert_eq!(find(TABLE, Path::new("/mnt")), None);
        assert_eq!(unescape(b"a\\1\\777\\040"), b"a\\1\\777 ");
        assert!(at(Path::new("/")).unwrap().is_some() || !Path::new("/proc/self/mountinfo").exists());
    }
    #[test]
    fn mount_points_are_unescaped() {
        let text = "22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n\
                    90 22 0:45 / /mnt/a\\040b\\134 rw,nosuid,nodev - fuse.pstorage pstorage://a rw,user_id=0\n\
                    91 22 0:46 / /x rw - fuse.other a rw\n";
        assert_eq!(points_in(text.as_bytes(), "fuse.pstorage"), [Path::new("/mnt/a b\\")]);
    }
}
