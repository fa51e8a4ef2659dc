//! Mounting and unmounting: with mount(2) for root, and through `fusermount3` for other users.

use crate::device::{Device, WeakDevice};
pub use crate::mount_error::{MountCause, MountError};
use crate::options::Options;
use crate::unprivileged;
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, move_mount, open_tree};
use std::ffi::CString;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

/// The maximum number of stacked dead mounts to detach before giving up.
const MAX_DEAD_MOUNTS: usize = 16;

/// A mount owned by this process. It is unmounted when dropped.
#[derive(Debug)]
pub struct Mount {
    point: PathBuf,
    /// The device number, which distinguishes this mount from others on the same mount point while it exists.
    number: String,
    connection: WeakDevice,
    by_fusermount: bool,
    /// Other mounts on the same point are below it. Those that are dead are detached after it.
    hides_dead_mounts: bool,
    done: bool,
}

/// The result of unmounting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unmounted {
    /// The mount was not in use and has been removed.
    Clean,
    /// The mount is in use. It was detached from the directory tree and keeps serving its users until they finish.
    Detached,
    /// Another process had already unmounted it.
    Already,
}

/// Mounts a file system on the directory `point`. The kernel's INIT request is then pending on the device. If a killed
/// process left a dead mount there, it is replaced and a message is passed to `log`.
pub fn mount(point: &Path, options: &Options, log: &mut dyn FnMut(&str)) -> Result<(Mount, Device), MountError> {
    mount_by(point, options, log, mount_as_root)
}

/// Like [`mount`], but always uses `fusermount3`, even if this process could mount directly.
pub fn mount_as_user(
    point: &Path,
    options: &Options,
    log: &mut dyn FnMut(&str),
) -> Result<(Mount, Device), MountError> {
    mount_by(point, options, log, |_, _| Ok(None))
}

fn mount_by(
    point: &Path,
    options: &Options,
    log: &mut dyn FnMut(&str),
    mount_directly: fn(&Path, &Options) -> Result<Option<OwnedFd>, MountError>,
) -> Result<(Mount, Device), MountError> {
    let point = &resolve(point)?;
    // Programs that keep trying a dead mount would write to the directory below it if it were detached first.
    let has_dead_mount = std::fs::symlink_metadata(point).is_err_and(|e| is_dead(&e));
    let over_dead_mount = if has_dead_mount { mount_directly(point, options)? } else { None };
    let mut hides_dead_mounts = false;
    let (fd, by_fusermount) = if let Some(fd) = over_dead_mount {
        match remove_hidden_mount(point)? {
            true => log(&describe_detachment(point)),
            false => log(&format!("covered a dead mount on `{}`, which is detached with this one", point.display())),
        }
        hides_dead_mounts = mounts_at(point)?.len() > 1;
        (fd, false)
    } else {
        prepare_mount_point(point, log)?;
        if let Some(m) = find_mount(point)?
            && m.kind == format!("fuse.{}", options.subtype)
        {
            return Err(MountError::new(point, MountCause::Busy(m.source.to_string_lossy().into())));
        }
        match mount_directly(point, options)? {
            Some(fd) => (fd, false),
            None => (unprivileged::mount(point, options)?, true),
        }
    };
    let device = Device::new(fd);
    let mut mount = Mount {
        point: point.clone(),
        number: String::new(),
        connection: device.downgrade(),
        by_fusermount,
        hides_dead_mounts,
        done: false,
    };
    match find_mount(point)? {
        Some(m) => mount.number = m.number,
        None => {
            // Another process has already unmounted it. The device will report that.
            mount.done = true;
        }
    }
    Ok((mount, device))
}

/// Returns the flags of the FUSE mount on `point`.
pub fn current_flags(point: &Path) -> Result<MountFlags, MountError> {
    let point = &resolve(point)?;
    let found = find_mount(point)?.filter(|mount| mount.kind.starts_with("fuse."));
    let mount =
        found.ok_or_else(|| MountError::system(point, "remount", "no cluster is mounted there; mount it first"))?;
    let mut options = Options { flags: MountFlags::empty(), is_sloppy: true, ..Options::default() };
    options.parse(&mount.options).map_err(|e| MountError::system(point, "read the options of", e))?;
    Ok(options.flags)
}

/// Replaces the flags of the mount on `point`. The kernel enforces them, so the process that serves it is not involved.
pub fn remount(point: &Path, flags: MountFlags) -> Result<(), MountError> {
    rustix::mount::mount_remount(point, flags, "").map_err(|e| match e {
        Errno::BUSY => MountError::system(point, "remount", "files are open for writing; close them first"),
        Errno::PERM => MountError::system(point, "remount", "permission denied; run as root"),
        e => MountError::system(point, "remount", e),
    })
}

/// Returns the topmost mount on `point`.
fn find_mount(point: &Path) -> Result<Option<host::mountinfo::Mount>, MountError> {
    Ok(mounts_at(point)?.pop())
}

fn mounts_at(point: &Path) -> Result<Vec<host::mountinfo::Mount>, MountError> {
    host::mountinfo::at(point).map_err(|e| MountError::system(point, "read /proc/self/mountinfo for", e))
}

/// Returns the absolute path without symbolic links, as it appears in the mount table.
fn resolve(point: &Path) -> Result<PathBuf, MountError> {
    match std::fs::canonicalize(point) {
        Ok(path) => Ok(path),
        Err(e) if is_dead(&e) => {
            let parent = point.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
            match (std::fs::canonicalize(parent), point.file_name()) {
                (Ok(parent), Some(name)) => Ok(parent.join(name)),
                _ => Err(MountError::system(point, "resolve mount point", e)),
            }
        }
        Err(e) => Err(mount_point_error(point, &e)),
    }
}

/// Detaches any dead mounts on `point` and checks that it is a directory.
fn prepare_mount_point(point: &Path, log: &mut dyn FnMut(&str)) -> Result<(), MountError> {
    for _ in 0..MAX_DEAD_MOUNTS {
        match std::fs::symlink_metadata(point) {
            Ok(m) if m.is_dir() => return Ok(()),
            Ok(_) => return Err(MountError::new(point, MountCause::NotDirectory)),
            Err(e) if is_dead(&e) => {
                detach(point)?;
                log(&describe_detachment(point));
            }
            Err(e) => return Err(mount_point_error(point, &e)),
        }
    }
    let error = format!("more than {MAX_DEAD_MOUNTS} dead mounts are stacked there; remove them with `umount -l`");
    Err(MountError::system(point, "mount on", error))
}

fn describe_detachment(point: &Path) -> String {
    format!("detached a dead mount from `{}` (the process that served it has exited)", point.display())
}

/// Detaches the second mount from the top of `point`, and keeps the directory covered meanwhile. Returns false if the kernel
/// cannot do that, as before Linux 6.5.
fn remove_hidden_mount(point: &Path) -> Result<bool, MountError> {
    let Ok(top) = open_tree(CWD, point, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC) else {
        return Ok(false);
    };
    let attach = |flags| move_mount(&top, "", CWD, point, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | flags);
    detach(point)?;
    if attach(MoveMountFlags::MOVE_MOUNT_BENEATH).is_ok() {
        return detach(point).map(|()| true);
    }
    attach(MoveMountFlags::empty()).map(|()| false).map_err(|e| MountError::system(point, "mount on", e))
}

fn is_dead(e: &std::io::Error) -> bool {
    matches!(Errno::from_io_error(e), Some(Errno::NOTCONN | Errno::CONNABORTED))
}

fn mount_point_error(point: &Path, e: &std::io::Error) -> MountError {
    match Errno::from_io_error(e) {
        Some(Errno::NOENT) => MountError::new(point, MountCause::Missing),
        Some(Errno::NOTDIR) => MountError::new(point, MountCause::NotDirectory),
        _ => MountError::system(point, "access mount point", e),
    }
}

/// Lazily unmounts whatever is mounted on `point`.
fn detach(point: &Path) -> Result<(), MountError> {
    match rustix::mount::unmount(point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        Ok(()) => Ok(()),
        Err(Errno::PERM) => unprivileged::unmount(point, true),
        Err(e) => Err(MountError::system(point, "detach a dead mount from", e)),
    }
}

/// Mounts with mount(2). Returns `None` if this process lacks the privilege.
fn mount_as_root(point: &Path, options: &Options) -> Result<Option<OwnedFd>, MountError> {
    let (uid, gid) = (rustix::process::geteuid(), rustix::process::getegid());
    if !uid.is_root() {
        return Ok(None);
    }
    let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let fd = match rustix::fs::open("/dev/fuse", flags, Mode::empty()) {
        Ok(fd) => fd,
        Err(Errno::NOENT | Errno::NODEV | Errno::NXIO) => return Err(MountError::new(point, MountCause::NoDevice)),
        Err(e) => return Err(MountError::system(point, "open /dev/fuse to mount on", e)),
    };
    let data = options.kernel_data(fd.as_raw_fd(), uid.as_raw(), gid.as_raw());
    let data = CString::new(data).map_err(|e| MountError::system(point, "mount on", e))?;
    let kind = format!("fuse.{}", options.subtype);
    match rustix::mount::mount(options.fsname.as_str(), point, kind.as_str(), options.flags, data.as_c_str()) {
        Ok(()) => Ok(Some(fd)),
        Err(Errno::PERM | Errno::ACCESS) => Ok(None),
        Err(Errno::NODEV) => Err(MountError::new(point, MountCause::NoDevice)),
        Err(e) => Err(MountError::system(point, "mount on", e)),
    }
}

impl Mount {
    /// Returns the mount point as an absolute path without symbolic links.
    pub fn point(&self) -> &Path {
        &self.point
    }
    /// Sets how far the kernel reads ahead. INIT can only lower its default of 128 KiB, so call this afterwards. It needs root.
    pub fn set_read_ahead(&self, kib: u32) -> std::io::Result<()> {
        std::fs::write(format!("/sys/class/bdi/{}/read_ahead_kb", self.number), kib.to_string())
    }
    /// Returns true if the file system is still mounted at its mount point. This never accesses a live file system, so
    /// it cannot hang. The queue detects separately when the last user is gone, and returns
    /// [`crate::queue::QueueError::Unmounted`].
    pub fn is_mounted(&self) -> bool {
        let listed = !self.done && matches!(find_mount(&self.point), Ok(Some(m)) if m.number == self.number);
        // Device numbers are reused, so if our connection is dead, a live mount there belongs to another process.
        listed && (self.connection.is_alive() || std::fs::symlink_metadata(&self.point).is_err_and(|e| is_dead(&e)))
    }
    /// Unmounts the file system. This may wait for in-flight requests, so it must not be called from the thread that
    /// serves them.
    pub fn unmount(&mut self) -> Result<Unmounted, MountError> {
        if !self.is_mounted() {
            self.done = true;
            return Ok(Unmounted::Already);
        }
        let how = if self.by_fusermount { self.unmount_by_fusermount() } else { self.unmount_as_root() };
        if how.is_ok() || !self.is_mounted() {
            self.done = true;
            return Ok(how.unwrap_or(Unmounted::Already));
        }
        how
    }
    fn unmount_as_root(&self) -> Result<Unmounted, MountError> {
        let fail = |e| MountError::system(&self.point, "unmount", e);
        match rustix::mount::unmount(&self.point, UnmountFlags::NOFOLLOW) {
            Ok(()) => Ok(Unmounted::Clean),
            Err(Errno::BUSY) => {
                let lazily = UnmountFlags::NOFOLLOW | UnmountFlags::DETACH;
                rustix::mount::unmount(&self.point, lazily).map(|()| Unmounted::Detached).map_err(fail)
            }
            Err(e) => Err(fail(e)),
        }
    }
    fn unmount_by_fusermount(&self) -> Result<Unmounted, MountError> {
        match unprivileged::unmount(&self.point, false) {
            Ok(()) => Ok(Unmounted::Clean),
            Err(_) => unprivileged::unmount(&self.point, true).map(|()| Unmounted::Detached),
        }
    }
    /// Aborts the connection to the kernel. All pending requests fail, and the mount stays dead until it is unmounted.
    /// For a process that must exit although a request hangs.
    pub fn abort(&self) -> Result<(), MountError> {
        let minor = self.number.rsplit(':').next().unwrap_or_default();
        let path = format!("/sys/fs/fuse/connections/{minor}/abort");
        match std::fs::write(&path, "1") {
            Ok(()) => Ok(()),
            Err(_) if !self.by_fusermount => self.force(),
            Err(e) => Err(MountError::system(&self.point, "abort the FUSE connection of", format!("{path}: {e}"))),
        }
    }
    /// Aborts the connection and leaves the dead mount in place, so that programs get errors and do not write to the
    /// directory below it.
    pub fn abandon(mut self) {
        // A forced unmount of a busy mount only aborts it.
        let _busy = rustix::fs::open(&self.point, rustix::fs::OFlags::PATH, rustix::fs::Mode::empty());
        let _ = self.abort();
        (self.done, self.hides_dead_mounts) = (true, false);
    }
    /// Gives up the mount after the kernel has closed the connection. If it is still in place, another process has aborted it. It
    /// then stays: `umount -f` aborts before it unmounts, and fails if the mount disappears in between.
    pub fn release(mut self) {
        self.hides_dead_mounts &= !self.is_mounted();
        self.done = true;
    }
    fn force(&self) -> Result<(), MountError> {
        if !self.is_mounted() {
            let error = "it is no longer mounted; close its device instead";
            return Err(MountError::system(&self.point, "abort the FUSE connection of", error));
        }
        match rustix::mount::unmount(&self.point, UnmountFlags::FORCE | UnmountFlags::NOFOLLOW) {
            // The connection is aborted even if the unmount fails with EBUSY.
            Ok(()) | Err(Errno::BUSY) => Ok(()),
            Err(e) => Err(MountError::system(&self.point, "abort the FUSE connection of", e)),
        }
    }
}
impl Drop for Mount {
    fn drop(&mut self) {
        // Errors cannot be reported here. A remaining mount is dead once its descriptor is closed, and the next mount
        // on the same point detaches it.
        if self.unmount().is_ok() && self.hides_dead_mounts {
            let _ = prepare_mount_point(&self.point, &mut |_| ());
        }
    }
}
