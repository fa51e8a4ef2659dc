//! What a metadata server or a chunk server needs in order to run as the service user.

use super::ownership::{Handover, give_files, open_directory};
use super::{check_access, check_ports, give_cluster_directory, probe, service_user_for_root, switch_if_prepared};
use crate::options::HostOptions;
use crate::registry::{self, Entry, Kind};
use crate::repo::{self, CsRepo, MdsRepo};
use crate::{Daemon, backups, journal, space, syslog, trust_setup};
use anyhow::{Result, ensure};
use host::shm::SHM_DIR;
use session::service_user::Account;
use std::path::{Path, PathBuf};

/// The files of a repository outside its subdirectories. A repository may be a mount point with other content.
const FILES: [&str; 9] = [
    "mds.json",
    "cs.json",
    host::lock::LOCK_NAME,
    session::known_paths::FILE,
    session::leader::TOKEN_FILE,
    crate::ledger_file::FILE,
    space::BALLAST,
    syslog::POSITION_FILE,
    trust_setup::FILE,
];
/// With less free space than this, a server may depend on the blocks that its file system reserves for root.
const MIN_FREE_BYTES: u64 = 64 << 20;

/// Switches a registered server to the service user. Returns if it stays with the current user.
pub fn switch_server(kind: Kind, a: &Daemon) -> Result<()> {
    let Some(user) = service_user_for_root().filter(|_| !a.exit_with_parent) else { return Ok(()) };
    let (dir, options) = (a.repository.canonicalize().unwrap_or_default(), HostOptions::read_silently(kind, a));
    // The registry is root's, so unlike the repository it can be trusted to name the cluster whose key is handed over.
    let entry = registry::read().unwrap_or_default().into_iter().find(|e| e.kind == kind && e.repository == dir);
    // A server refuses another user's ring, and reports that itself.
    let stay = || _ = give_ring(kind, &dir, user, Account::ROOT);
    match entry.filter(|_| a.user.is_none() && !options.runs_as_root) {
        Some(entry) => switch_if_prepared(user, prepare(user, &entry, &a.repository, &options), stay),
        None => {
            stay();
            Ok(())
        }
    }
}

/// `argument` is the repository as the command line names it.
fn prepare(user: Account, entry: &Entry, argument: &Path, options: &HostOptions) -> Result<()> {
    let dir = entry.repository.as_path();
    let metrics = options.metrics.as_ref().map(|ports| ports.first().port());
    check_ports(metrics.into_iter().chain([*options.ports.ports().start()]))?;
    let parents = [dir, argument].into_iter().chain(entry.journals.iter().map(PathBuf::as_path));
    check_access(user, &Vec::from_iter(parents.filter_map(Path::parent)), &[])?;

    let handover = Handover::begin(user, dir)?;
    handover.check(own_port(entry).and_then(check_ports))?;
    if handover.is_first() {
        check_free_space(dir)?;
    }
    give_cluster_directory(&handover, &entry.cluster, &[])?;
    for home in journal::external_dirs(dir) {
        // The links to them are in the store, which the user can write to.
        let is_own =
            home.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&format!("cs-{}-", entry.id)));
        match is_own {
            true => handover.give_directory(&home, |_| true)?,
            false => {
                handover.check(Err(anyhow::anyhow!("`{}` is not this server's journal directory", home.display())))?
            }
        }
    }
    handover.give_directory(&repo::store_dir(dir), |_| true)?;
    if entry.kind == Kind::Mds {
        handover.give_directory(&dir.join(backups::DIRECTORY), |_| true)?;
    }
    handover.give_directory(dir, |name| FILES.contains(&name))?;
    let needed = [vec![argument.join(entry.kind.config_file())], journal::external_dirs(dir)].concat();
    handover.check(probe(user, "-w", needed.iter().map(PathBuf::as_path)))?;
    handover.check(give_ring(entry.kind, dir, Account::ROOT, user))
}

fn own_port(entry: &Entry) -> Result<Option<u16>> {
    let (dir, file, command) = (&entry.repository, entry.kind.config_file(), entry.kind.make_command());
    let address = match entry.kind {
        Kind::Cs => Some(repo::read::<CsRepo>(dir, file, command)?.addr),
        Kind::Mds => {
            let desc: MdsRepo = repo::read(dir, file, command)?;
            desc.peers.into_iter().find_map(|(id, address)| (id == desc.id).then_some(address))
        }
    };
    address.map(|text| Ok(repo::address(&dir.join(file), &text)?.port())).transpose()
}

fn check_free_space(dir: &Path) -> Result<()> {
    let space = rustix::fs::statvfs(dir)?;
    ensure!(
        space.f_bavail * space.f_frsize >= MIN_FREE_BYTES || space.f_bfree == space.f_bavail,
        "the free space of `{}` is reserved for root",
        dir.display()
    );
    Ok(())
}

/// The ring outlives its chunk server, and may hold the only copy of acknowledged writes.
fn give_ring(kind: Kind, repository: &Path, from: Account, to: Account) -> Result<()> {
    let Some(rings) = open_directory(SHM_DIR.as_ref())?.filter(|_| kind == Kind::Cs) else { return Ok(()) };
    let desc: CsRepo = repo::read(repository, kind.config_file(), kind.make_command())?;
    let prefix = format!("{}-{}-", desc.cluster_id, desc.id);
    give_files(&rings, from, to, false, |name| name.starts_with(&prefix))
}
