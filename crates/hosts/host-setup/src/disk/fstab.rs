//! Mounts formatted disks, now and at every boot.

use super::block_device::BlockDevice;
use super::mount_table::MountTable;
use super::tool;
use anyhow::{Context, Result, ensure};
use session::cluster::config_dir_override;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const OPTIONS: &str = "noatime,nodev,nosuid,noexec,errors=remount-ro";
/// A dead disk must not keep the host from booting.
const BOOT_OPTIONS: &str = "nofail,x-systemd.device-timeout=30s";
/// Mounting may replay the file system's journal.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(300);
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates the directory that holds all mount points, and returns the one for a file system.
pub fn mount_point(uuid: &str) -> Result<PathBuf> {
    let parent = config_dir_override().unwrap_or_else(|| "/var/lib/pstorage".into()).join("disks");
    create_public_dir(&parent).with_context(|| format!("failed to create `{}`", parent.display()))?;
    Ok(parent.canonicalize()?.join(uuid))
}

/// Servers that run as their own user must be able to pass through it, whatever the umask.
fn create_public_dir(dir: &Path) -> io::Result<()> {
    if !dir.exists() {
        dir.parent().filter(|parent| !parent.as_os_str().is_empty()).map_or(Ok(()), create_public_dir)?;
        fs::create_dir(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    }
    Ok(())
}

pub fn mount(device: &BlockDevice, uuid: &str, point: &Path) -> Result<()> {
    mount_now(device, point).and_then(|()| update(uuid, Some(point)))
}

pub fn mount_now(device: &BlockDevice, point: &Path) -> Result<()> {
    if MountTable::read()?.at(point).is_none() {
        create_public_dir(point).with_context(|| format!("failed to create `{}`", point.display()))?;
        tool::run(
            tool::command("mount").args(["-t", "ext4", "-o", OPTIONS]).args([&device.path, point]),
            MOUNT_TIMEOUT,
        )?;
    }
    ensure!(
        MountTable::read()?.at(point).is_some_and(|mount| mount.number == device.number),
        "another device is mounted on `{}`; if {} is the same disk under a new name, unmount that directory first",
        point.display(),
        device.path.display()
    );
    Ok(())
}

/// Works with a disk that fails or hangs.
pub fn unmount(uuid: &str, point: &Path) -> Result<()> {
    update(uuid, None)?;
    for flags in [&[][..], &["--lazy"]] {
        if MountTable::read()?.at(point).is_some() {
            let mut command = tool::command("umount");
            let result = tool::run(command.arg("--no-canonicalize").args(flags).arg(point), UNMOUNT_TIMEOUT);
            if !flags.is_empty() {
                result?;
            }
        }
    }
    _ = fs::remove_dir(point);
    Ok(())
}

fn update(uuid: &str, point: Option<&Path>) -> Result<()> {
    let path = config_dir_override().unwrap_or_else(|| "/etc".into()).join("fstab");
    let path = path.canonicalize().unwrap_or(path);
    let old = match fs::read(&path) {
        Err(e) if e.kind() == ErrorKind::NotFound => Vec::new(),
        result => result.with_context(|| format!("failed to read `{}`", path.display()))?,
    };
    let new = edit(&old, uuid, point);
    if new == old {
        Ok(())
    } else {
        write(&path, &new).with_context(|| format!("failed to write `{}`", path.display()))
    }
}

/// Adds the line for a file system, or deletes it if there is no `point`. An existing line keeps its options.
fn edit(table: &[u8], uuid: &str, point: Option<&Path>) -> Vec<u8> {
    let source = format!("UUID={uuid}");
    let is_ours =
        |line: &&[u8]| line.trim_ascii_start().split(u8::is_ascii_whitespace).next() == Some(source.as_bytes());
    let lines = table.split_inclusive(|byte| *byte == b'\n');
    let Some(point) = point else { return lines.filter(|line| !is_ours(line)).flatten().copied().collect() };
    let mut table = table.to_vec();
    if !lines.into_iter().any(|line| is_ours(&line)) {
        table.extend(table.last().is_some_and(|byte| *byte != b'\n').then_some(b'\n'));
        let escape = |byte: &u8| if b" \t\n\\".contains(byte) { format!("\\{byte:03o}").into() } else { vec![*byte] };
        table.extend(format!("{source} ").bytes().chain(point.as_os_str().as_bytes().iter().flat_map(escape)));
        table.extend(format!(" ext4 {OPTIONS},{BOOT_OPTIONS} 0 2\n").bytes());
    }
    table
}

/// Replaces the file atomically, because a host with half an fstab does not boot.
fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let save =
        |path: &Path| File::create(path).and_then(|mut file| file.write_all(content).and_then(|()| file.sync_all()));
    // In a container, the file may be a mount point, in a directory that is read-only or belongs to others too.
    if !host::mountinfo::at(path)?.is_empty() {
        return save(path);
    }
    let temporary = path.with_added_extension("pstorage-new");
    save(&temporary)?;
    fs::set_permissions(&temporary, fs::metadata(path).map_or(Permissions::from_mode(0o644), |old| old.permissions()))?;
    fs::rename(&temporary, path)?;
    path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_line_of_the_file_system_changes() {
        let others = b"# UUID=1 caf\xe9\nUUID=12 / ext4 defaults 0 1";
        let added = edit(others, "1", Some(Path::new("/my disks/1")));
        let line = format!("\nUUID=1 /my\\040disks/1 ext4 {OPTIONS},{BOOT_OPTIONS} 0 2\n");
        assert_eq!(added, [others, line.as_bytes()].concat());
        assert_eq!(edit(&added, "1", Some(Path::new("/other"))), added);
        assert_eq!(edit(&added, "1", None), [others, &b"\n"[..]].concat());
    }
}
