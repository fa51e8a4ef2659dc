//! Starts a new one-member cluster from a surviving server or from a backup.

use crate::backup_schedules;
use anyhow::{Context, Result, anyhow, bail, ensure};
use consensus::Identity;
use daemon::former_members;
use daemon::repo::{self, MdsRepo, REPO_VERSION};
use host::lock::DirectoryLock;
use host::real::{Options, RealDisk};
use host_setup::mds::log_segment_bytes;
use manage::metadata_file;
use meta_state::{RestoreRequest, State};
use rustix::fs::{CWD, RenameFlags};
use session::cluster::{ClusterSpec, MDS_PORT, client_address, parse_address};
use session::known;
use session::observer::Observer;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use terminal::units;
use types::{MdsId, Term};

/// The number of Raft terms that are skipped, so that the new leader outranks those of the lost history. It raises its
/// term further if a chunk server has seen a higher one.
const SKIPPED_TERMS: u64 = 10_000;

/// The only member of a cluster with a new history. It has not been started yet.
#[derive(Clone, Debug)]
pub struct Restored {
    pub cluster: String,
    pub id: MdsId,
    pub address: SocketAddr,
    /// The time of the last change in the metadata, in nanoseconds since the Unix epoch.
    pub as_of: i64,
    /// Where [`recover`] keeps the previous store.
    pub kept: Option<PathBuf>,
}

/// Old metadata and the server that it comes from.
struct Source {
    state: State,
    origin: Identity,
    /// The term of its last command.
    term: u64,
    /// The highest term that the server has seen.
    highest_term: u64,
}

impl Source {
    /// Returns the peer addresses of all members.
    fn addresses(&self) -> Vec<SocketAddr> {
        self.state.members().filter_map(|(_, member)| member.addr.parse().ok()).collect()
    }
}

/// Turns the stopped server in `dir` into a one-member cluster, once `observer` has confirmed. `address` is its new
/// `ADDR[:PORT]`, if that changes.
pub fn recover(at: &ClusterSpec, dir: &Path, address: Option<&str>, observer: &dyn Observer) -> Result<Restored> {
    let old: MdsRepo = repo::read(dir, "mds.json", "mds create")?;
    let _lock = DirectoryLock::acquire(dir).context("stop this metadata server first")?;
    let origin = Identity { cluster: repo::cluster_id(&dir.join("mds.json"), &old.cluster_id)?, owner: MdsId(old.id) };
    let source = replay(dir, origin).with_context(|| format!("failed to read the metadata in `{}`", dir.display()))?;
    let own = old.peers.iter().find(|(id, _)| *id == old.id).map(|(_, address)| address.as_str());
    // With a new address, the server is on other networks.
    let extra_addresses = if address.is_none() { old.extra_addresses.clone() } else { Vec::new() };
    let desc = MdsRepo { announce: old.announce, extra_addresses, ..prepare(at, &source, address.or(own), observer)? };

    // The old store is replaced in one step, and kept.
    let (store, new, as_of) = (repo::store_dir(dir), dir.join("store.new"), source.state.position().time);
    let former = source.addresses();
    let replace = || -> Result<()> {
        if new.exists() {
            fs::remove_dir_all(&new)?; // Left by an interrupted run.
        }
        repo::create_private_dir(&new)?;
        format(&new, source, &desc, observer)?;
        repo::give_to_owner_of(&store, &new)?;
        Ok(rustix::fs::renameat_with(CWD, &new, CWD, &store, RenameFlags::EXCHANGE)?)
    };
    replace()
        .inspect_err(|_| drop(fs::remove_dir_all(&new)))
        .context("failed to write the new store; nothing was changed")?;
    let kept = crate::set_aside(&new, "store.before-recovery")?;
    repo::write(dir, "mds.json", &desc)?;
    finish(dir, desc, &former, as_of, Some(kept))
}

/// Like [`recover`], but creates the repository `dir` from the backup `file`.
pub fn restore(
    at: &ClusterSpec,
    file: &Path,
    dir: &Path,
    address: Option<&str>,
    observer: &dyn Observer,
) -> Result<Restored> {
    let metadata_file::Contents { origin, info, state } = metadata_file::read(file, observer)?;
    if let Some(cluster) = state.cluster() {
        host_setup::disk::prepare_repository(&cluster.name, dir, observer)?;
    }
    let source = Source { state, origin, term: info.term, highest_term: info.term };
    let (desc, as_of) = (prepare(at, &source, address, observer)?, source.state.position().time);
    ensure!(
        !repo::store_dir(dir).exists() || ["mds.json", "cs.json"].iter().any(|file| dir.join(file).exists()),
        "`{}` has a store but no configuration; if an interrupted restore has left it, delete the directory and try again",
        dir.display()
    );
    repo::create_repository_dir(dir)?;
    let store = repo::store_dir(dir);
    let former = source.addresses();
    let create = || format(&store, source, &desc, observer).and_then(|()| repo::write(dir, "mds.json", &desc));
    create()
        .inspect_err(|_| drop(fs::remove_dir_all(&store)))
        .with_context(|| format!("failed to create `{}`", dir.display()))?;
    finish(dir, desc, &former, as_of, None)
}

/// Applies all entries of a log, including those that the server does not know to be committed: they may have been.
fn replay(dir: &Path, origin: Identity) -> Result<Source> {
    let disk = RealDisk::open(&repo::store_dir(dir), Options::default())?;
    let contents = consensus::read_contents(&mut disk.directory(), origin)?;
    let mut state = meta::load_state(&mut disk.directory(), contents.snapshot.as_ref())?;
    for entry in &contents.entries {
        meta::apply_entry(&mut state, entry.index, &entry.data)
            .with_context(|| format!("log entry {}", entry.index))?;
    }
    let term = contents.entries.last().map(|e| e.term).or(contents.snapshot.map(|s| s.term)).unwrap_or(0);
    Ok(Source { state, origin, term, highest_term: contents.term })
}

/// Checks that the step is appropriate, warns, and returns the description of the new server.
fn prepare(at: &ClusterSpec, source: &Source, address: Option<&str>, observer: &dyn Observer) -> Result<MdsRepo> {
    let (state, id) = (&source.state, source.origin.owner);
    let cluster = state.cluster().context("this server never received the metadata; use another server or a backup")?;
    let name = cluster.name;
    ensure!(
        at.name.as_ref().is_none_or(|given| *given == name),
        "the metadata belongs to cluster `{name}`; correct -c"
    );
    let stored = state.member(id).map(|member| member.addr);
    let address = address.or(stored.as_deref());
    let address = parse_address(address.context("the server's address is unknown; give it with -a")?, MDS_PORT)?;
    ensure!((1..u16::MAX).contains(&address.port()), "invalid address `{address}`: the port must be from 1 to 65534");
    std::net::TcpListener::bind((address.ip(), 0))
        .map_err(|e| anyhow!("this host cannot listen on {}: {e}; give its address with -a", address.ip()))?;
    refuse_if_running(&name, source)?;
    observer.status(&format!(
        "WARNING: this starts a new history of cluster `{name}` from its metadata as of {}. Later changes to files and \
         directories are lost, and all other metadata servers are removed. Continue only if they are lost for good.",
        units::time(state.position().time)
    ));
    observer.confirm("Continue?")?;
    Ok(MdsRepo {
        version: REPO_VERSION,
        cluster: name,
        cluster_id: format!("{:032x}", cluster.id.0),
        id: id.0,
        peers: vec![(id.0, address.to_string())],
        born: vec![id.0],
        secured: state.trust_version() > 0,
        layout: types::Layout::default(),
        created: cluster.created,
        announce: true,
        extra_addresses: Vec::new(),
    })
}

/// Fails if a former member may still have a leader, because two histories would then run side by side.
fn refuse_if_running(name: &str, source: &Source) -> Result<()> {
    let running = former_members::find_running(name, source.origin.cluster, &source.addresses())?;
    let addresses = former_members::list(&running);
    if let Some(why) = running.iter().find_map(|server| server.failure.as_ref()) {
        bail!(
            "cluster `{name}` still has running metadata servers at {addresses}, which may have a quorum, but this host cannot \
             ask them ({why}). Check this host's clock and key; nothing needs to be recovered. To go back to older metadata, \
             stop them first"
        );
    }
    ensure!(
        running.is_empty(),
        "cluster `{name}` still has working metadata servers at {addresses}. To replace a damaged server, run `pstorage \
         metadata rebuild -r DIR`. To go back to older metadata, stop them first"
    );
    Ok(())
}

/// Writes the log of the new history into the empty directory `store`.
fn format(store: &Path, source: Source, desc: &MdsRepo, observer: &dyn Observer) -> Result<()> {
    let Source { state, origin, term, highest_term } = source;
    let time = session::link::wall_base().saturating_add_unsigned(host::clock::now().0);
    let term = Term(term);
    let mut state = backup_schedules::hold(state, observer);
    state.begin_restore(&RestoreRequest { mds: origin.owner, addr: &desc.peers[0].1, term, time });
    let config = consensus::Config {
        cluster: origin.cluster,
        me: origin.owner,
        voters: vec![origin.owner],
        segment_bytes: log_segment_bytes(),
    };
    let (disk, index) = (RealDisk::open(store, Options::default())?, state.position().index);
    Ok(consensus::format_with_state(
        &mut disk.directory(),
        &config,
        index,
        highest_term + SKIPPED_TERMS,
        state.snapshot().into(),
    )?)
}

fn finish(dir: &Path, desc: MdsRepo, former: &[SocketAddr], as_of: i64, kept: Option<PathBuf>) -> Result<Restored> {
    let (id, address) = (MdsId(desc.id), desc.peers[0].1.parse()?);
    former_members::record(dir, former)?;
    known::replace(&desc.cluster, repo::cluster_id(dir, &desc.cluster_id)?, &[(id, client_address(address))]);
    Ok(Restored { cluster: desc.cluster, id, address, as_of, kept })
}
