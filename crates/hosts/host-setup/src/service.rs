//! Registers, starts, stops and checks the servers of this host, through systemd where it runs and directly elsewhere.

mod boot;
mod direct;
mod exit;
mod holder;
pub mod host;
mod mount_order;
pub mod mounts;
pub(crate) mod process;
mod state;
pub(crate) mod supervisor;
mod systemd;

pub use state::{Fault, Server};
pub use systemd::generate;
pub(crate) use systemd::{forget_failures, has_mount_unit};

use anyhow::{Context, Result, bail};
use daemon::journal;
use daemon::registry::{self, Entry, Kind};
use daemon::repo::{self, CsRepo, MdsRepo};
use session::observer::Observer;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verb {
    Start,
    Stop,
    Restart,
    Reload,
}

/// What has happened to a server. The numbers are process ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Started(u32),
    AlreadyRunning(u32),
    Stopped,
    NotRunning,
    Reloading,
}

/// Registered servers of one kind.
pub struct Selection {
    /// Empty only if this host has no server of the kind.
    pub servers: Vec<Server>,
    kind: Kind,
    is_all: bool,
}

/// Examines all servers of a kind, or those of the cluster `which`, or the one in the repository `which` if it contains a `/`.
pub fn select(kind: Kind, which: Option<&str>) -> Result<Selection> {
    let all: Vec<Entry> = registry::read()?.into_iter().filter(|e| e.kind == kind).collect();
    let chosen = if all.is_empty() { Vec::new() } else { choose(kind, &all, which)? };
    Ok(Selection { servers: Server::examine(chosen.into_iter().cloned()), kind, is_all: which.is_none() })
}

impl Selection {
    /// Applies `verb` to every server. Without systemd, `program` is the `pstorage` executable to start, and `report` gets
    /// each server's result; a failure of one does not stop the others.
    pub fn control(mut self, verb: Verb, program: &Path, mut report: impl FnMut(&Entry, Result<Change>)) -> Result<()> {
        check_ownership(&self.servers)?;
        if systemd::is_managed(self.kind) {
            let entries: Vec<&Entry> = self.servers.iter().map(|server| &server.entry).collect();
            let (verb, whole) = match verb {
                Verb::Start => ("start", self.is_all),
                Verb::Stop => ("stop", self.is_all),
                Verb::Restart => ("restart", self.is_all),
                Verb::Reload => ("reload", false),
            };
            return systemd::systemctl(verb, self.kind, &entries, whole);
        }
        if matches!(verb, Verb::Start | Verb::Restart) {
            let is_selected = |dir: &Path| self.servers.iter().any(|server| server.entry.repository == dir);
            for (repository, result) in crate::disk::unlock::unlock(is_selected)? {
                let Some(index) = self.servers.iter().position(|server| server.entry.repository == repository) else {
                    continue;
                };
                let Server { entry, .. } = self.servers.remove(index);
                match result {
                    Ok(()) => self.servers.extend(Server::examine([entry])),
                    Err(e) => report(&entry, Err(e)),
                }
            }
        }
        // A server whose disk hangs may take long to stop.
        self.servers.sort_by_key(|server| server.fault.is_some());
        for server in &self.servers {
            let result = match verb {
                Verb::Start => direct::start(server, program),
                Verb::Stop => direct::stop(server),
                Verb::Restart => direct::stop(server).and_then(|stopped| {
                    report(&server.entry, Ok(stopped));
                    direct::launch(server, program)
                }),
                Verb::Reload => direct::reload(server),
            };
            report(&server.entry, result);
        }
        Ok(())
    }
}

fn choose<'a>(kind: Kind, all: &'a [Entry], which: Option<&str>) -> Result<Vec<&'a Entry>> {
    let Some(which) = which else { return Ok(all.iter().collect()) };
    let chosen: Vec<&Entry> = if which.contains('/') {
        let dir = registry_path(Path::new(which), all)?;
        all.iter().filter(|e| e.repository == dir).collect()
    } else {
        all.iter().filter(|e| e.cluster == which).collect()
    };
    if chosen.is_empty() {
        let known: Vec<String> = all.iter().map(|e| format!("{} in `{}`", e.cluster, e.repository.display())).collect();
        bail!(
            "no {kind} for `{which}` is configured on this host; configured are: {}. To register an existing \
             repository, run `pstorage service {} add DIR`",
            known.join(", "),
            kind.daemon()
        );
    }
    Ok(chosen)
}

/// Returns a path in the form stored in the registry. A missing directory cannot be canonicalized, so it is only made
/// absolute.
fn registry_path(dir: &Path, all: &[Entry]) -> Result<PathBuf> {
    let absolute = std::path::absolute(dir)?;
    // Canonicalizing would block on a disk that hangs.
    let is_registered = all.iter().any(|e| e.repository == absolute);
    Ok(if is_registered { absolute } else { dir.canonicalize().unwrap_or(absolute) })
}

/// Checks that the user is root or owns the repositories of all these servers.
fn check_ownership(servers: &[Server]) -> Result<()> {
    use std::os::unix::fs::MetadataExt;
    let me = rustix::process::geteuid();
    let has_other_owner = |dir: &Path| std::fs::metadata(dir).is_ok_and(|m| m.uid() != me.as_raw());
    let is_foreign = |s: &&Server| s.is_denied() || (s.fault.is_none() && has_other_owner(&s.entry.repository));
    if !me.is_root()
        && let Some(server) = servers.iter().find(is_foreign)
    {
        bail!("{} belongs to another user; run this command as root, for example with sudo", server.entry);
    }
    Ok(())
}

/// Returns the cluster name and the server id of an existing repository.
pub fn identify(kind: Kind, dir: &Path) -> Result<(String, u32)> {
    match kind {
        Kind::Mds => repo::read::<MdsRepo>(dir, "mds.json", kind.make_command()).map(|d| (d.cluster, d.id)),
        Kind::Cs => repo::read::<CsRepo>(dir, "cs.json", kind.make_command()).map(|d| (d.cluster, d.id)),
    }
}

/// Stops starting the server of a repository, and returns the path under which it was registered. Its data is kept.
pub fn unregister(dir: &Path, observer: &dyn Observer) -> Result<PathBuf> {
    let all = registry::read()?;
    let dir = registry_path(dir, &all)?;
    if let Some(pid) = Server::examine(all.into_iter().filter(|e| e.repository == dir)).iter().find_map(Server::pid) {
        bail!("process {pid} is using `{}`; stop it first", dir.display());
    }
    if !registry::remove(&dir)? {
        bail!(
            "`{}` is not registered on this host; `pstorage service csd status` lists the registered servers",
            dir.display()
        );
    }
    systemd::daemon_reload(observer);
    Ok(dir)
}

/// Registers a server on this host and returns the command that starts it.
pub fn register(kind: Kind, cluster: &str, id: u32, dir: &Path, observer: &dyn Observer) -> Result<String> {
    let repository = dir.canonicalize().with_context(|| format!("`{}`", dir.display()))?;
    let direct = format!("pstorage {} -r {}", kind.daemon(), repository.display());
    registry::add(Entry { kind, cluster: cluster.into(), id, repository, journals: journal::external_dirs(dir) })?;
    systemd::daemon_reload(observer);
    Ok(match rustix::process::geteuid().is_root() {
        true if direct::init_script(kind).exists() => format!("service {} start", kind.service()),
        true if systemd::is_managed(kind) => format!("pstorage service {} start", kind.daemon()),
        _ => direct,
    })
}

/// Updates the registry with the current journal directories of the repository `dir`, if it is registered.
pub(crate) fn update_journal_dirs(dir: &Path, observer: &dyn Observer) -> Result<()> {
    let journals = journal::external_dirs(dir);
    if let Some(e) = registry::read()?.into_iter().find(|e| e.repository == dir && e.journals != journals) {
        registry::add(Entry { journals, ..e })?;
        systemd::daemon_reload(observer);
    }
    Ok(())
}
