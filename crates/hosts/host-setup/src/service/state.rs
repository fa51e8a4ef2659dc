//! Examines the registered servers. A disk that is missing, fails or hangs affects only the state of its own server.

use super::holder::Holder;
use daemon::registry::Entry;
use host::lock::LOCK_NAME;
use session::timed_read::TimedRead;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// Why a server's files cannot be used.
pub enum Fault {
    /// This file of the repository does not exist.
    Missing(PathBuf),
    /// This user cannot tell whether the server is running.
    Denied,
    Disk(PathBuf, io::Error),
}

/// A registered server, as it was when it was examined.
pub struct Server {
    pub entry: Entry,
    pub(super) process: Option<Holder>,
    pub fault: Option<Fault>,
}

impl Fault {
    fn of(path: &Path, error: io::Error) -> Fault {
        match error.kind() {
            ErrorKind::NotFound => Fault::Missing(path.into()),
            ErrorKind::PermissionDenied if !rustix::process::geteuid().is_root() => Fault::Denied,
            _ => Fault::Disk(path.into(), error),
        }
    }
}

impl Server {
    /// Examines all servers at once, so that several disks that hang take no longer than one.
    pub fn examine(entries: impl IntoIterator<Item = Entry>) -> Vec<Server> {
        let start = |entry: Entry| {
            let lock = TimedRead::start(&entry.repository.join(LOCK_NAME));
            let paths = [entry.repository.join(entry.kind.config_file())].into_iter().chain(entry.journals.clone());
            let others: Vec<_> = paths.map(|path| (TimedRead::start(&path), path)).collect();
            (entry, lock, others)
        };
        let started: Vec<_> = entries.into_iter().map(start).collect();
        started.into_iter().map(|(entry, lock, others)| Server::from_reads(entry, lock, others)).collect()
    }

    fn from_reads(entry: Entry, lock: TimedRead, others: Vec<(TimedRead, PathBuf)>) -> Server {
        let directory = &entry.repository;
        let (process, lock_fault) = match lock.finish() {
            Ok(text) => {
                match String::from_utf8_lossy(&text).trim().parse().map(|pid| Holder::confirm(pid, directory)) {
                    Ok(Ok(process)) => (process, None),
                    Ok(Err(_)) => (None, Some(Fault::Denied)),
                    // On a full disk, the server cannot write its process id.
                    Err(_) => (Holder::search(directory), None),
                }
            }
            Err(e) => (Holder::search(directory), (e.kind() != ErrorKind::NotFound).then(|| Fault::of(directory, e))),
        };
        let fault_of = |(read, path): (TimedRead, PathBuf)| match read.finish().err()? {
            // A server that starts explains a missing journal itself.
            e if entry.journals.contains(&path) && !matches!(e.kind(), ErrorKind::TimedOut | ErrorKind::Other) => None,
            e => Some(Fault::of(&path, e)),
        };
        let faults: Vec<Fault> = others.into_iter().filter_map(fault_of).collect();
        Server { process, fault: lock_fault.or(faults.into_iter().next()), entry }
    }

    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(|process| process.pid)
    }

    pub fn is_healthy(&self) -> bool {
        self.process.is_some() && self.fault.is_none()
    }

    pub fn is_denied(&self) -> bool {
        matches!(self.fault, Some(Fault::Denied))
    }

    pub fn state(&self) -> &'static str {
        match (&self.fault, &self.process) {
            (Some(Fault::Missing(_)), _) => "missing",
            (Some(Fault::Denied), _) => "unknown",
            (Some(Fault::Disk(..)), _) => "failed",
            (None, Some(_)) => "running",
            (None, None) => "stopped",
        }
    }

    /// Describes the fault and its remedy.
    pub fn problem(&self) -> Option<String> {
        let (daemon, directory) = (self.entry.kind.daemon(), self.entry.repository.display());
        let unregister = format!("unregister the server with `pstorage service {daemon} unregister {directory}`");
        Some(match self.fault.as_ref()? {
            Fault::Missing(_) if crate::disk::unlock::is_locked(&self.entry.repository) => {
                "its encrypted disk is locked; `pstorage disk unlock` opens it, or shows why it cannot".into()
            }
            Fault::Missing(path) => format!("`{}` is missing; mount its disk, or {unregister}", path.display()),
            Fault::Denied => "it belongs to another user; run this command as root".into(),
            Fault::Disk(path, e) => {
                format!("`{}` cannot be read ({e}); check its disk and `dmesg`, or {unregister}", path.display())
            }
        })
    }
}
