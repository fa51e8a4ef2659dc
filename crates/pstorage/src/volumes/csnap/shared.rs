//! The processes that a store on a shared disk needs: the one that runs its servers, and the gateway of its origin.

use crate::volumes::volume::Outcome;
use agentd::{Services, Supervisor};
use anyhow::{Context, Result, ensure};
use block::{Access, Backend};
use connect::ClusterStorage;
use connect::cluster::ClusterSpec;
use connect::leader::Leader;
use connect::link::Link;
use connect::snapshots::admin::StoreAdmin;
use connect::snapshots::disk::shared_device;
use connect::snapshots::presence::{self, Presence};
use connect::snapshots::registry;
use daemon::{logging, notify};
use gateway::{Gateway, Listener, Server};
use nbd::{Config, NbdServer};
use net::SignalFlag;
use serde_json::json;
use std::fs::File;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const TICK: Duration = Duration::from_millis(100);
/// The agent allows ten seconds.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);
const ORIGIN_EXPORT: &str = "origin";

/// Run this node's servers for stores on shared disks, and restart them when they end.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl csnap agent /dev/sdc /dev/sde

Run it on at least two hosts that share the disks, beside `pstorage agent`. It runs in the foreground until it receives SIGTERM or
SIGINT. Stores in the cluster do not need it.")]
pub struct Agent {
    /// This host's paths of the stores.
    #[arg(required = true, value_name = "STORE")]
    stores: Vec<PathBuf>,
    /// Stop when the parent process exits.
    #[arg(long)]
    exit_with_parent: bool,
}

/// Serve a shared disk and its snapshots over NBD.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl csnap nbd --origin /dev/sdb --store /dev/sdc --socket /run/sdb.sock &
  qemu-img convert 'nbd+unix:///origin@monday?socket=/run/sdb.sock' monday.img

The exports are `origin` and `origin@NAME`. The gateway needs this host's agent. Write the origin only through such gateways:
any other write changes its snapshots.")]
pub struct Nbd {
    /// This host's path of the origin.
    #[arg(long, value_name = "PATH")]
    origin: PathBuf,
    /// This host's path of the store, or its id.
    #[arg(long)]
    store: String,
    /// Listen on this Unix socket.
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    /// Refuse all writes.
    #[arg(long)]
    read_only: bool,
    /// Stop when the parent process exits.
    #[arg(long)]
    exit_with_parent: bool,
}

/// Opens a file or block device that has at least `size_min` bytes, and returns its size.
pub fn open_origin(path: &Path, size_min: u64) -> Result<(File, u64)> {
    let context = || format!("cannot open `{}`", path.display());
    let kind = path.metadata().with_context(context)?.file_type();
    ensure!(kind.is_file() || kind.is_block_device(), "`{}` is not a regular file or a block device", path.display());
    let file = File::open(path).with_context(context)?;
    let size = rustix::fs::seek(&file, rustix::fs::SeekFrom::End(0))?;
    ensure!(size >= size_min, "`{}` has {size} bytes, but the origin must have at least {size_min}", path.display());
    ensure!(super::identify(path).is_err(), "`{}` is a snapshot store, and cannot be an origin", path.display());
    Ok((file, size))
}

pub fn agent(at: &ClusterSpec, a: &Agent) -> Result<()> {
    let mut services = Services::new();
    for path in &a.stores {
        let (store, path) = (super::identify(path)?.superblock.id, std::path::absolute(path)?);
        let arguments = vec!["csnap".into(), "server".into(), path.clone().into(), "--exit-with-parent".into()];
        let is_new = services.insert(format!("the snapshot server of {store}"), arguments).is_none();
        ensure!(is_new, "`{}` has the same id as another of the stores; one of them is a copy", path.display());
    }
    let at = ClusterSpec { name: Some(at.name()?.into()), ..at.clone() };
    daemon::stop_with_parent(a.exit_with_parent)?;
    let stop = SignalFlag::install().context("failed to install signal handlers")?;
    logging::log_as_server("csnap agent".into());
    let mut supervisor = Supervisor::new(move || crate::nodes::agent::base_command(&at));
    supervisor.set_wanted(services);
    notify::ready("running the snapshot servers");
    while !supervisor.is_idle() {
        if stop.is_set() {
            supervisor.set_wanted(Services::new());
        }
        supervisor.tick();
        std::thread::sleep(TICK);
    }
    Ok(())
}

pub fn nbd(at: &ClusterSpec, a: &Nbd, as_json: bool) -> Result<()> {
    daemon::stop_with_parent(a.exit_with_parent)?;
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("nbd {}", a.socket.display()))?;
    let store = super::resolve(&mut link, &a.store)?;
    let file = registry::store_file(&mut link, store)?.ino;
    let status = StoreAdmin::open(at, store)?.status(Some(&mut link))?;
    ensure!(status.origin.is_none(), "the store's origin is a volume; serve it with `pstorage nbd`");
    open_origin(&a.origin, status.catalog.live().next_back().map_or(status.catalog.origin_size, |newest| newest.size))?;
    let files =
        shared_device(ORIGIN_EXPORT, &a.origin, if a.read_only { Access::ReadOnly } else { Access::ReadWrite })?;
    let server =
        NbdServer::new(Config { read_only: a.read_only, ..Config::default() }, vec![Listener::unix(&a.socket)?])?;
    presence::forget_local(&mut link, file)?;
    let mut presence = Presence::establish(&link, &mut Leader::open(at)?)?;
    presence.process.record(&mut link, file)?;
    let stop = SignalFlag::install().context("failed to install signal handlers")?;
    logging::log_as_server("gateway".into());
    let mut gateway = Gateway::new(server, ClusterStorage::with_files(link, files, Some(store))?)?;
    let text = format!("Serving `{}` and its snapshots over NBD on {}", a.origin.display(), a.socket.display());
    notify::ready(&text);
    Outcome { text, json: json!({ "socket": a.socket.display().to_string(), "store": store.to_string() }) }
        .print(as_json);
    let (mut end, mut checked) = (Ok(()), std::time::Instant::now());
    while !stop.is_set() && !gateway.server.is_finished() && end.is_ok() {
        gateway.turn(TICK)?;
        if checked.elapsed() >= TICK {
            (end, checked) = (presence.check(), std::time::Instant::now());
        }
    }
    notify::stopping();
    ensure!(gateway.shut_down(SHUTDOWN_TIMEOUT)? && gateway.storage.is_idle(), "stopped without flushing the origin");
    let mut link = gateway.storage.into_link();
    presence.withdraw(&mut link, file)?;
    link.close().and(end)
}
