//! The scheduler's side. Each connection has a thread, whose root directory is the target.

use super::SOCKET_DIRECTORY;
use super::messages::{self, Action, Failure, Open, PART_BYTES_MAX, Reply, Request};
use crate::Targets;
use crate::error::classify;
use crate::location::Location;
use anyhow::{Context, Result, bail};
use backup_repository::{Id, Options, Repository};
use backup_target::{Directory, Error, ErrorKind, Object, Target};
use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use session::cluster::ClusterSpec;
use session::observer::Unattended;
use session::service_user::Account;
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown, chroot};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// As many as a dashboard has queries, actions and operations.
const TARGET_CONNECTIONS_MAX: usize = 16;
const CONNECTIONS_MAX: usize = 32 * TARGET_CONNECTIONS_MAX;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The parts of a repository that backing up and pruning change.
const WRITABLE: [&str; 4] = ["data", "index", "locks", "snapshots"];

/// Serves the cluster's directory targets to the service user until the process ends. Does nothing unless this process is root,
/// and the host has that user.
pub fn serve_directories(at: &ClusterSpec) -> Result<()> {
    let user = Account::service().filter(|_| nix::unistd::geteuid().is_root());
    let Some((user, path)) = user.zip(super::socket_path(at.name()?)) else { return Ok(()) };
    let listen = || {
        fs::create_dir_all(SOCKET_DIRECTORY)?;
        fs::set_permissions(SOCKET_DIRECTORY, Permissions::from_mode(0o755))?;
        if UnixStream::connect(&path).is_err() {
            _ = fs::remove_file(&path);
        }
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        chown(&path, Some(user.uid), None).map(|()| listener)
    };
    let (listener, at) = (listen().with_context(|| format!("cannot listen on `{}`", path.display()))?, at.clone());
    Builder::new()
        .name("proxy".into())
        .spawn(move || accept(&listener, &at, user))
        .context("failed to start a thread")?;
    Ok(())
}

/// Counts the connections of each target. A file server that hangs keeps its threads, and must not use up those of other targets.
#[derive(Default)]
struct Slots(Mutex<BTreeMap<String, Arc<()>>>);

impl Slots {
    /// Dropping the result frees the slot.
    fn acquire(&self, target: &str) -> Result<Arc<()>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, slot| Arc::strong_count(slot) > 1);
        let slot = all.entry(target.into()).or_default();
        if Arc::strong_count(slot) > TARGET_CONNECTIONS_MAX {
            bail!("{TARGET_CONNECTIONS_MAX} earlier requests are still waiting for the directory; check its mount");
        }
        Ok(slot.clone())
    }
}

fn accept(listener: &UnixListener, at: &ClusterSpec, user: Account) {
    let mut threads: Vec<JoinHandle<_>> = Vec::new();
    let slots = Arc::new(Slots::default());
    for stream in listener.incoming() {
        let Ok(stream) = stream.inspect_err(|_| std::thread::sleep(ACCEPT_RETRY_DELAY)) else { continue };
        threads.retain(|thread| !thread.is_finished());
        if threads.len() < CONNECTIONS_MAX
            && getsockopt(&stream, PeerCredentials).is_ok_and(|peer| peer.uid() == user.uid)
        {
            let (at, slots) = (at.clone(), slots.clone());
            threads.extend(Builder::new().name("proxy".into()).spawn(move || serve(stream, &at, &slots)));
        }
    }
}

fn serve(mut stream: UnixStream, at: &ClusterSpec, slots: &Slots) -> io::Result<()> {
    let (Open { target }, _) = messages::receive(&mut stream)?;
    let (_slot, directory) = match slots.acquire(&target).and_then(|slot| Ok((slot, enter(at, &target)?))) {
        Ok(entered) => entered,
        Err(e) => return messages::send(&mut stream, &Reply::Err(Failure::Other(format!("{e:#}"))), &[]),
    };
    messages::send(&mut stream, &Reply::Ok(()), messages::LISTS_TIMES)?;
    loop {
        let (request, data) = messages::receive(&mut stream)?;
        match run(&directory, &request, &data) {
            Ok(data) => messages::send(&mut stream, &Reply::Ok(()), &data)?,
            Err(e) => messages::send(&mut stream, &Reply::Err(e.kind.into()), &[])?,
        }
    }
}

/// Makes the target the root directory of this thread, so that no symbolic link leads out of it. The repository is checked only
/// afterwards, when the path can no longer be exchanged.
fn enter(at: &ClusterSpec, name: &str) -> Result<Arc<Directory>> {
    let record = Targets::new(at, Arc::new(Unattended)).shared_record(name)?;
    let Location::Directory(path) = Location::parse(&record.location)? else { bail!("the target is not a directory") };
    let options = Options::new(&session::host_name());
    unshare(CloneFlags::CLONE_FS).context("the backup scheduler cannot confine itself to the directory")?;
    match chroot(path).and_then(|()| std::env::set_current_dir("/")) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => bail!(ErrorKind::MissingDirectory),
        result => result.context("the backup scheduler cannot enter the directory")?,
    }
    let directory = Arc::new(Directory::new("/"));
    Repository::open(directory.clone(), &record.password(), options).map_err(classify)?;
    Ok(directory)
}

/// The directory may hold other files beside the repository. Its keys and its configuration are only read.
fn is_allowed(Request { name, action }: &Request) -> bool {
    let top = name.split('/').next().unwrap_or_default();
    let is_object = name.rsplit(['/', '-']).next().is_some_and(|id| id.parse::<Id>().is_ok());
    let is_readable = WRITABLE.contains(&top) || top == "keys";
    match action {
        Action::Create | Action::Delete => is_object && WRITABLE.contains(&top),
        Action::Read { .. } => is_object && is_readable || name == "config",
        Action::ReadRange { length, .. } => is_object && is_readable && *length <= PART_BYTES_MAX,
        Action::List | Action::ListWithTimes => is_readable,
        Action::RemovePartialUploads => true,
    }
}

fn run(directory: &Directory, request: &Request, data: &[u8]) -> Result<Vec<u8>, Error> {
    let (name, no_data) = (&request.name, |()| Vec::new());
    match request.action {
        _ if !is_allowed(request) => Err(ErrorKind::AccessDenied.at(name)),
        Action::Create => directory.create(name, data).map(no_data),
        Action::Read { limit } => directory.read(name, limit.min(PART_BYTES_MAX)),
        Action::ReadRange { offset, length } => directory.read_range(name, offset, length),
        Action::List => {
            let all = Vec::from_iter(directory.list(name)?.into_iter().map(|object| (object.name, object.size)));
            serde_json::to_vec(&all).map_err(|e| ErrorKind::Io(e.into()).at(name))
        }
        Action::ListWithTimes => {
            let entry = |object: Object| (object.name, object.size, object.modified.map(|time| time.as_millisecond()));
            let all = Vec::from_iter(directory.list(name)?.into_iter().map(entry));
            serde_json::to_vec(&all).map_err(|e| ErrorKind::Io(e.into()).at(name))
        }
        Action::Delete => directory.delete(name).map(no_data),
        Action::RemovePartialUploads => directory.remove_partial_uploads().map(no_data),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_that_hangs_uses_only_its_own_slots() {
        let slots = Slots::default();
        let mut held = Vec::from_iter((0..100).filter_map(|_| slots.acquire("hung").ok()));
        assert_eq!(held.len(), TARGET_CONNECTIONS_MAX);
        assert!(slots.acquire("healthy").is_ok());
        held.pop();
        assert!(slots.acquire("hung").is_ok());
    }

    #[test]
    fn only_the_objects_of_the_repository_can_be_written() {
        let root = tempfile::tempdir().unwrap();
        let can_create = |name: &str| {
            let request = Request { name: name.replace("ID", &"ab".repeat(32)), action: Action::Create };
            run(&Directory::new(root.path()), &request, b"x").is_ok()
        };
        assert!(["data/ab/ID", "locks/damage-ID", "snapshots/ID"].into_iter().all(can_create));
        assert!(!["config", "keys/ID", "ID", "data/notes", "data/../ID", "other/ID"].into_iter().any(can_create));
    }

    #[test]
    fn only_the_parts_of_the_repository_can_be_read_listed_or_deleted() {
        let read = || Action::Read { limit: 1 };
        let range = |length| Action::ReadRange { offset: 0, length };
        for (name, action, expected) in [
            ("config", read(), true),
            ("keys/ID", read(), true),
            ("data/notes", read(), false),
            ("other/ID", read(), false),
            ("data/ab/ID", range(PART_BYTES_MAX), true),
            ("data/ab/ID", range(PART_BYTES_MAX + 1), false),
            ("other/ID", range(1), false),
            ("snapshots", Action::List, true),
            ("", Action::List, false),
            ("locks/ID", Action::Delete, true),
            ("keys/ID", Action::Delete, false),
            ("config", Action::Delete, false),
        ] {
            assert_eq!(is_allowed(&Request { name: name.replace("ID", &"ab".repeat(32)), action }), expected, "{name}");
        }
    }
}
