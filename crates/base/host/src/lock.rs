//! Ensures that only one process uses a directory, with a lock that the kernel releases when the process exits.

use rustix::fs::{FlockOperation, Mode, OFlags, flock, ftruncate, openat};
use rustix::io::{Errno, pread, pwrite};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

/// The name of the lock file within the directory.
pub const LOCK_NAME: &str = "lock";

/// Exclusive use of a directory, until this is dropped or the process exits.
#[derive(Debug)]
pub struct DirectoryLock {
    _fd: OwnedFd,
}

/// Why a directory could not be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the lock.
    #[error("directory `{}` is in use by {}, or choose another directory", directory.display(), describe_holder(directory, *pid))]
    Held {
        directory: PathBuf,
        /// The holder's process id, or `None` if it has not written it yet.
        pid: Option<u32>,
    },
    /// The lock file could not be opened or locked.
    #[error("failed to lock `{}`: {cause}; the directory must exist, be writable and be on a file system that supports flock", path.display())]
    Failed {
        /// The lock file.
        path: PathBuf,
        cause: io::Error,
    },
}

/// Names the process that holds the lock, and how to stop or find it.
fn describe_holder(directory: &Path, pid: Option<u32>) -> String {
    match pid {
        Some(pid) => format!("process {pid}; stop that process first"),
        None => format!("a process that is starting; find it with `fuser {}/{LOCK_NAME}`", directory.display()),
    }
}

impl DirectoryLock {
    /// Locks `directory` without blocking, and writes the process id to the lock file.
    pub fn acquire(directory: &Path) -> Result<DirectoryLock, LockError> {
        let path = directory.join(LOCK_NAME);
        let failed = |e: Errno| LockError::Failed { path: path.clone(), cause: e.into() };
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let fd = openat(rustix::fs::CWD, &path, flags, Mode::RUSR | Mode::WUSR).map_err(failed)?;
        match flock(&fd, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => {
                return Err(LockError::Held { directory: directory.into(), pid: holder_pid(&fd) });
            }
            Err(e) => return Err(failed(e)),
        }
        match ftruncate(&fd, 0).and_then(|()| pwrite(&fd, format!("{}\n", std::process::id()).as_bytes(), 0)) {
            // The process id is only used in an error message, so a full disk must not prevent a start.
            Ok(_) | Err(Errno::NOSPC | Errno::DQUOT) => {}
            Err(e) => return Err(failed(e)),
        }
        Ok(DirectoryLock { _fd: fd })
    }
}

fn holder_pid(fd: &OwnedFd) -> Option<u32> {
    let mut text = [0; 16];
    let n = pread(fd, &mut text, 0).ok()?;
    std::str::from_utf8(&text[..n]).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_locker_learns_the_holder_pid() {
        let dir = std::env::temp_dir().join(format!("pstorage-lock-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let first = DirectoryLock::acquire(&dir).unwrap();
        let e = DirectoryLock::acquire(&dir).unwrap_err();
        assert!(matches!(&e, LockError::Held { pid, .. } if *pid == Some(std::process::id())));
        assert!(e.to_string().contains(&format!("in use by process {}", std::process::id())), "{e}");
        drop(first);
        drop(DirectoryLock::acquire(&dir).unwrap());
        std::fs::remove_dir_all(&dir).unwrap();
        let e = DirectoryLock::acquire(&dir).unwrap_err().to_string();
        assert!(e.contains("No such file") && e.contains("must exist"), "{e}");
    }

    #[test]
    fn lock_is_released_when_its_holder_dies() {
        let dir = std::env::temp_dir().join(format!("pstorage-lock-dead-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let lock = dir.join(LOCK_NAME);
        let mut child = std::process::Command::new("flock")
            .arg("-x")
            .arg(&lock)
            .args(["sleep", "60"])
            .process_group(0)
            .spawn()
            .expect("failed to run `flock`; install util-linux");
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(5);
        while DirectoryLock::acquire(&dir).is_ok() {
            assert!(std::time::Instant::now() < deadline, "the child never took the lock");
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        let group = rustix::process::Pid::from_raw(child.id() as i32).unwrap();
        rustix::process::kill_process_group(group, rustix::process::Signal::KILL).unwrap();
        child.wait().unwrap();
        while DirectoryLock::acquire(&dir).is_err() {
            assert!(std::time::Instant::now() < deadline, "the lock outlived its holder");
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        std::fs::remove_dir_all(&dir).unwrap();
    }
    use std::os::unix::process::CommandExt;
}
