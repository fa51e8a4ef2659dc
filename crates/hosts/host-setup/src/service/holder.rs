//! Finds the process that has locked a repository. It uses `/proc`, so that it also works if the disk has failed, and it does
//! not try to take the lock, because that could make a starting server fail.

use host::lock::LOCK_NAME;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub struct Holder {
    pub pid: u32,
    lock: Lock,
}

/// Where the kernel shows that the process has the lock.
enum Lock {
    /// The entry of the lock file in `/proc/PID/fd`.
    Descriptor(PathBuf),
    /// The lock file's inode in `/proc/locks`.
    Inode(u64),
}

impl Holder {
    /// Checks the process that a readable lock file names. Its id may have been reused.
    pub fn confirm(pid: u32, repository: &Path) -> io::Result<Option<Holder>> {
        let lock = repository.join(LOCK_NAME);
        match Holder::find_in(pid, |descriptor, target| target == lock || is_same_file(descriptor, &lock)) {
            // Without CAP_SYS_PTRACE, as in a container, even root cannot see the descriptors of other users.
            Ok(None) | Err(_) if rustix::process::geteuid().is_root() => {
                let holder = fs::metadata(&lock).ok().map(|file| Holder { pid, lock: Lock::Inode(file.ino()) });
                Ok(holder.filter(Holder::is_running))
            }
            Err(e) if e.kind() != io::ErrorKind::PermissionDenied => Ok(None),
            found => found,
        }
    }

    /// Searches all processes, without touching the repository.
    pub fn search(repository: &Path) -> Option<Holder> {
        let lock = repository.join(LOCK_NAME);
        let pids = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.filter(|pid| shares_our_paths(*pid)).find_map(|pid| {
            // After a lazy unmount, the kernel shows only the path within the file system.
            let is_unmounted = |target: &Path| target.strip_prefix("/").is_ok_and(|rest| lock.ends_with(rest));
            let is_lock = |_: &Path, target: &Path| target == lock || (is_unmounted(target) && names(pid, repository));
            Holder::find_in(pid, is_lock).ok()?
        })
    }

    fn find_in(pid: u32, is_wanted: impl Fn(&Path, &Path) -> bool) -> io::Result<Option<Holder>> {
        let has_lock = |entry: &fs::DirEntry| {
            let info = || fs::read_to_string(Path::new(&format!("/proc/{pid}/fdinfo")).join(entry.file_name()));
            lock_file_of(&entry.path()).is_some_and(|target| is_wanted(&entry.path(), &target))
                && info().is_ok_and(|info| info.contains("FLOCK"))
        };
        let found = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten().find(has_lock);
        Ok(found.map(|entry| Holder { pid, lock: Lock::Descriptor(entry.path()) }))
    }

    pub fn is_running(&self) -> bool {
        match &self.lock {
            Lock::Descriptor(descriptor) => lock_file_of(descriptor).is_some(),
            Lock::Inode(inode) => fs::read_to_string("/proc/locks").unwrap_or_default().lines().any(|line| {
                matches!(line.split_whitespace().collect::<Vec<_>>()[..],
                    [_, "FLOCK", _, _, pid, file, ..] if pid.parse() == Ok(self.pid) && file.ends_with(&format!(":{inode}")))
            }),
        }
    }
}

/// Returns the path behind a file descriptor, if it has the name of a lock file.
fn lock_file_of(descriptor: &Path) -> Option<PathBuf> {
    let target = fs::read_link(descriptor).ok()?;
    let name = target.file_name()?.to_str()?;
    (name.trim_end_matches(" (deleted)") == LOCK_NAME).then(|| target.with_file_name(LOCK_NAME))
}

fn is_same_file(a: &Path, b: &Path) -> bool {
    let id = |path| fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    id(a).is_some_and(|a| Some(a) == id(b))
}

/// A container may have another server under the same path.
fn shares_our_paths(pid: u32) -> bool {
    let link = |process: &str, name| fs::read_link(format!("/proc/{process}/{name}")).ok();
    ["ns/pid", "root"].into_iter().all(|name| link(&pid.to_string(), name) == link("self", name))
}

/// Whether the repository is among the arguments of a process.
fn names(pid: u32, repository: &Path) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0).any(|argument| argument == repository.as_os_str().as_bytes())
}
