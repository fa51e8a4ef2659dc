//! Carries out the requests for this host's disks, with the checks of the commands and without `--wipe`.

use super::{additions, with_session};
use crate::disk::mount_table::MountTable;
use crate::disk::{Replacement, local_servers, release};
use anyhow::{Result, bail, ensure};
use manage::Cluster;
use session::cluster::ClusterSpec;
use session::disks::requests::{Action, Candidate, Reply, Request};
use session::leader::{Leader, require_server_key, unexpected};
use session::observer::Unattended;
use session::{disks, keys};
use std::path::{Path, PathBuf};
use types::CsId;
use wire::coordination::query::{Answer, Query};
use wire::health::DISK_REQUESTS_DIRECTORY;
use wire::status::CsState;

/// The feature level from which every metadata server keeps client-only keys from writing requests.
const PROTECTED_LEVEL: u16 = wire::access::ACCESS_LEVEL;

pub struct Server {
    at: ClusterSpec,
    program: PathBuf,
    leader: Option<Leader>,
    /// The version of the directory whose requests have been served.
    version: Option<u64>,
    /// The requests to release a server that is still being drained.
    releases: Vec<Request>,
}

impl Server {
    pub fn new(at: ClusterSpec, program: PathBuf) -> Server {
        Server { at, program, leader: None, version: None, releases: Vec::new() }
    }

    fn leader(&mut self) -> Result<&mut Leader> {
        let leader = self.leader.take().map_or_else(|| Leader::open(&self.at), Ok)?;
        Ok(self.leader.insert(leader))
    }

    pub fn poll(&mut self) -> Result<()> {
        if local_servers(self.at.name()?)?.is_empty() && require_server_key(self.at.name()?).is_err() {
            return Ok(());
        }
        let answer = self.leader()?.query(&Query::DirectoryVersion { name: DISK_REQUESTS_DIRECTORY.into() })?;
        let Answer::Version(version) = answer else { return Err(unexpected(&answer)) };
        if version != self.version {
            // In this order, the list has every server that a request of this version can name.
            let servers = local_servers(self.at.name()?)?;
            let is_local = |cs: CsId| servers.iter().any(|server| server.id == cs.0);
            let all = with_session(&self.at, |link| Request::list(link, is_local))?;
            let (releases, others): (_, Vec<_>) =
                all.into_iter().partition(|request| request.action == Action::Release);
            others.iter().try_for_each(|request| self.serve(request))?;
            additions::serve_all(&self.at, &self.program, is_local)?;
            (self.version, self.releases) = (version, releases);
        }
        self.release_removed_servers()
    }

    fn serve(&mut self, request: &Request) -> Result<()> {
        if !with_session(&self.at, |link| request.accept(link))? {
            return Ok(());
        }
        let reply = self.run(request.cs, &request.action).unwrap_or_else(|e| Reply::Failed(format!("{e:#}")));
        tracing::info!("request for chunk server {}: {:?}: {reply:?}", request.cs, request.action);
        with_session(&self.at, |link| request.set_reply(link, &reply))
    }

    fn run(&mut self, old: CsId, action: &Action) -> Result<Reply> {
        let (Action::Check { path } | Action::Replace { path, .. }) = action else { bail!("unexpected request") };
        let instead = format!("run `pstorage disk replace {old} PATH` on this host");
        let path = Path::new(path);
        check_remote_use(&self.at, path, &instead)?;
        let replacement = Replacement::check(&self.at, old, path, false, None)?;
        let disk = replacement.disk.to_string();
        let Action::Replace { disk: confirmed, .. } = action else {
            let needs_formatting = replacement.disk.needs_formatting();
            return Ok(Reply::Checked(Candidate { host: session::host_name(), disk, needs_formatting }));
        };
        ensure!(disk == *confirmed, "the disk is {disk}, which is not the one that was confirmed; nothing was changed");
        let added = replacement.add_disk(&self.program, &Unattended)?;
        Cluster::new(self.at.clone()).disks().start_removal(&[old])?;
        Ok(Reply::Added(added.id))
    }

    fn release_removed_servers(&mut self) -> Result<()> {
        if self.releases.is_empty() {
            return Ok(());
        }
        let report = self.leader()?.monitor().poll()?.report;
        for request in self.releases.iter().filter(|_| report.current) {
            match report.cs.iter().find(|server| server.id == request.cs) {
                Some(server) if server.state == CsState::Releasing => continue,
                // The removal was cancelled.
                Some(_) => {}
                None => {
                    if let Some(repository) = release(self.at.name()?, request.cs, &self.program, &Unattended)? {
                        tracing::info!("unregistered chunk server {} in `{}`", request.cs, repository.display());
                    }
                }
            }
            with_session(&self.at, |link| disks::forget_removed(link).and_then(|()| request.delete(link)))?;
        }
        Ok(())
    }
}

/// Fails unless another host may ask to make `path` a disk. `instead` is the remedy.
pub(super) fn check_remote_use(at: &ClusterSpec, path: &Path, instead: &str) -> Result<()> {
    ensure!(
        keys::find(at.name()?)?.is_some(),
        "the cluster has no password, so requests to format a disk cannot be authenticated; {instead}"
    );
    let level = Leader::open(at)?.monitor().poll()?.metadata.map_or(0, |status| u16::from(status.level));
    ensure!(level >= PROTECTED_LEVEL, "this needs feature level {PROTECTED_LEVEL}; finalize the upgrade, or {instead}");
    ensure!(path.is_absolute(), "`{}` is not an absolute path, such as /dev/sdb", path.display());
    // This also keeps a request from listing or creating files elsewhere.
    let is_device = path.canonicalize().is_ok_and(|path| path.starts_with("/dev") && !path.is_dir());
    ensure!(
        is_device || MountTable::read()?.at(path).is_some_and(|mount| Path::new(&mount.source).starts_with("/dev")),
        "`{}` is neither a block device nor the mount point of one; for another directory, {instead}",
        path.display()
    );
    Ok(())
}
