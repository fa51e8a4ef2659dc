//! `metadata recover` and `metadata restore`: start a new one-member cluster from a surviving server or from a backup.

use super::backup_file;
use crate::setup::service;
use anyhow::{Context, Result, anyhow, bail, ensure};
use connect::cluster::{ClusterSpec, MDS_PORT, client_address, parse_address};
use connect::probe::{self, ProbeIdentity};
use connect::{keys, known};
use consensus::Identity;
use daemon::registry::Kind;
use daemon::repo::{self, MdsRepo, REPO_VERSION};
use host::lock::DirectoryLock;
use host::real::{Options, RealDisk};
use host_setup::mds::LOG_SEGMENT;
use meta_state::{RestoreRequest, State};
use rustix::fs::{CWD, RenameFlags};
use serde_json::json;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use terminal::units;
use types::{MdsId, Term};

/// The number of Raft terms that are skipped, so that the new leader outranks those of the lost history. It raises its
/// term further if a chunk server has seen a higher one.
const SKIPPED_TERMS: u64 = 10_000;

/// Turn one surviving metadata server into a new one-member cluster, after the quorum is lost for good.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  pstorage metadata recover -r /var/lib/pstorage/mds\n
Changes that only the lost servers had are lost. All sessions end, and former members that come back are \
refused. Use this also on a server whose directory was restored from a plain copy. All chunk servers must run this release.")]
pub struct Recover {
    /// The repository of the surviving server, which must be stopped.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    repository: PathBuf,
    #[command(flatten)]
    options: CommonOptions,
}

/// Create a new one-member cluster from a backup, after all metadata servers are lost.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  pstorage metadata restore /backup/mycl.metadata -r /var/lib/pstorage/mds\n
Files that have not changed since the backup are intact. Chunks that the backup does not know stay on the \
chunk servers. `metadata report` lists the files that may be stale or incomplete. All chunk servers must run this release.")]
pub struct Restore {
    /// A file from `metadata backup`, or from the `backups` directory of a metadata server.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The new repository. It must be empty or not exist.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    repository: PathBuf,
    #[command(flatten)]
    options: CommonOptions,
}

#[derive(clap::Args)]
struct CommonOptions {
    /// The server's listen address, if it differs from the one that it had.
    #[arg(short = 'a', long = "address", value_name = "ADDR[:PORT]")]
    address: Option<String>,
    /// Do not ask for confirmation on a terminal.
    #[arg(short, long)]
    yes: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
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

pub fn recover(at: &ClusterSpec, a: &Recover) -> Result<()> {
    let dir = a.repository.as_path();
    let old: MdsRepo = repo::read(dir, "mds.json", "make-mds")?;
    let _lock = DirectoryLock::acquire(dir).context("stop this metadata server first")?;
    let origin = Identity { cluster: repo::cluster_id(&dir.join("mds.json"), &old.cluster_id)?, owner: MdsId(old.id) };
    let source = replay(dir, origin).with_context(|| format!("failed to read the metadata in `{}`", dir.display()))?;
    let own = old.peers.iter().find(|(id, _)| *id == old.id).map(|(_, address)| address.as_str());
    // With a new address, the server is on other networks.
    let extra_addresses = if a.options.address.is_none() { old.extra_addresses.clone() } else { Vec::new() };
    let desc = MdsRepo { announce: old.announce, extra_addresses, ..prepare(at, &source, own, &a.options)? };

    // The old store is replaced in one step, and kept.
    let (store, new, as_of) = (repo::store_dir(dir), dir.join("store.new"), source.state.position().time);
    let replace = || -> Result<()> {
        if new.exists() {
            fs::remove_dir_all(&new)?; // Left by an interrupted run.
        }
        repo::create_private_dir(&new)?;
        format(&new, source, &desc)?;
        repo::give_to_owner_of(&store, &new)?;
        Ok(rustix::fs::renameat_with(CWD, &new, CWD, &store, RenameFlags::EXCHANGE)?)
    };
    replace()
        .inspect_err(|_| drop(fs::remove_dir_all(&new)))
        .context("failed to write the new store; nothing was changed")?;
    let kept = super::set_aside(&new, "store.before-recovery")?;
    repo::write(dir, "mds.json", &desc)?;
    if !a.options.json {
        println!("The previous store is kept in {}.", kept.display());
    }
    finish(dir, &desc, as_of, a.options.json)
}

pub fn restore(at: &ClusterSpec, a: &Restore) -> Result<()> {
    let dir = a.repository.as_path();
    let backup_file::Contents { origin, info, state } = backup_file::read(&a.file)?;
    let source = Source { state, origin, term: info.term, highest_term: info.term };
    let (desc, as_of) = (prepare(at, &source, None, &a.options)?, source.state.position().time);
    ensure!(
        !repo::store_dir(dir).exists() || ["mds.json", "cs.json"].iter().any(|file| dir.join(file).exists()),
        "`{}` has a store but no configuration; if an interrupted restore has left it, delete the directory and try again",
        dir.display()
    );
    repo::create_repository_dir(dir)?;
    let store = repo::store_dir(dir);
    let create = || format(&store, source, &desc).and_then(|()| repo::write(dir, "mds.json", &desc));
    create()
        .inspect_err(|_| drop(fs::remove_dir_all(&store)))
        .with_context(|| format!("failed to create `{}`", dir.display()))?;
    finish(dir, &desc, as_of, a.options.json)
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
fn prepare(at: &ClusterSpec, source: &Source, configured: Option<&str>, options: &CommonOptions) -> Result<MdsRepo> {
    let (state, id) = (&source.state, source.origin.owner);
    let cluster = state.cluster().context("this server never received the metadata; use another server or a backup")?;
    let name = cluster.name;
    ensure!(
        at.name.as_ref().is_none_or(|given| *given == name),
        "the metadata belongs to cluster `{name}`; correct -c"
    );
    let stored = state.member(id).map(|member| member.addr);
    let address = options.address.as_deref().or(configured).or(stored.as_deref());
    let address = parse_address(address.context("the server's address is unknown; give it with -a")?, MDS_PORT)?;
    ensure!((1..u16::MAX).contains(&address.port()), "invalid address `{address}`: the port must be from 1 to 65534");
    std::net::TcpListener::bind((address.ip(), 0))
        .map_err(|e| anyhow!("this host cannot listen on {}: {e}; give its address with -a", address.ip()))?;
    refuse_if_running(&name, source)?;
    eprintln!(
        "WARNING: this starts a new history of cluster `{name}` from its metadata as of {}. Later changes to files and \
         directories are lost, and all other metadata servers are removed. Continue only if they are lost for good.",
        units::time(state.position().time)
    );
    terminal::confirm::confirm("Continue?", options.yes)?;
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

/// Fails if a former member still reports a leader, because two histories would then run side by side.
fn refuse_if_running(name: &str, source: &Source) -> Result<()> {
    let addresses: Vec<SocketAddr> =
        source.state.members().filter_map(|(_, member)| member.addr.parse().ok()).collect();
    let identity = ProbeIdentity::with_key(keys::client_id(name)?);
    let answers = probe::probe_all(name, &addresses, identity).into_iter().filter_map(|(_, answer)| answer.ok());
    let running: Vec<String> = answers
        .filter(|info| info.cluster == source.origin.cluster && (info.leader.is_some() || info.needs_auth))
        .map(|info| info.probed_address.to_string())
        .collect();
    if !running.is_empty() {
        bail!(
            "cluster `{name}` still has working metadata servers at {}. To replace a damaged server, run `pstorage \
             metadata rebuild -r DIR`. To go back to older metadata, stop them first",
            running.join(", ")
        );
    }
    Ok(())
}

/// Writes the log of the new history into the empty directory `store`.
fn format(store: &Path, source: Source, desc: &MdsRepo) -> Result<()> {
    let Source { mut state, origin, term, highest_term } = source;
    let time = connect::link::wall_base().saturating_add_unsigned(host::clock::now().0);
    let term = Term(term);
    state.begin_restore(&RestoreRequest { mds: origin.owner, addr: &desc.peers[0].1, term, time });
    let config = consensus::Config {
        cluster: origin.cluster,
        me: origin.owner,
        voters: vec![origin.owner],
        segment_bytes: LOG_SEGMENT,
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

fn finish(dir: &Path, desc: &MdsRepo, as_of: i64, json: bool) -> Result<()> {
    let (name, (id, address)) = (&desc.cluster, &desc.peers[0]);
    known::replace(name, repo::cluster_id(dir, &desc.cluster_id)?, &[(MdsId(*id), client_address(address.parse()?))]);
    if json {
        let is_registered = host_setup::service::register(Kind::Mds, name, *id, dir, &crate::setup::warn).is_ok();
        println!(
            "{}",
            json!({ "cluster": name, "mds": id, "address": address, "as_of": as_of, "registered": is_registered })
        );
        return Ok(());
    }
    println!("Metadata server {id} at {address} is now the only member of cluster `{name}`.");
    println!("Start all chunk servers before it. Files are unavailable until each has listed its replicas.");
    service::register_new_server(Kind::Mds, name, *id, dir);
    println!(
        "Then check `pstorage -c {name} status` and `pstorage -c {name} metadata report`, and add metadata servers."
    );
    Ok(())
}
