//! `csnap`: snapshot stores and their servers, which `volume snapshot` otherwise creates and runs by itself.

mod membership;
mod opening;
pub mod schedule;
mod server;
mod shared;
pub mod show;
mod stores;
mod warden;

pub use stores::check_in_cluster;

use crate::volumes::volume::{Outcome, with_link};
use agentd::Services;
use anyhow::{Context, Result, bail};
use block::Access;
use connect::cluster::ClusterSpec;
use connect::leader::require_server_key;
use connect::link::Link;
use connect::snapshots::admin::StoreAdmin;
use connect::snapshots::disk::{BlockingDisk, STORE_DEVICE, shared_device};
use connect::snapshots::manage::{self, Found, Member, UNLIMITED};
use connect::snapshots::{registry, rewrite};
use connect::volumes::{self, VolumeFile};
use csnap::protocol::Admin;
use csnap_store::{FullPolicy, Identity, StoreId};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use terminal::units;
use wire::volume::SnapshotEvent;

/// Manage snapshot stores and their servers, also on shared disks.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl csnap status
  pstorage -c mycl csnap resize vm1 --size 50G --when-full drop
  pstorage -c mycl csnap mksnapstore --origin /dev/sdb --store /dev/sdc

For volumes, `pstorage volume snapshot` creates the store and the agents run its servers. A STORE is named by its id, by the volume
whose snapshots it has, or by the path of its shared disk. A path contains a slash.")]
pub struct Csnap {
    #[command(subcommand)]
    command: Command,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    Mksnapstore(stores::Make),
    Rmsnapstore(stores::Remove),
    Agent(shared::Agent),
    Server(server::ServerArgs),
    Nbd(shared::Nbd),
    /// Take a snapshot.
    #[command(after_help = "Examples:
  pstorage -c mycl csnap create vm1 monday
  pstorage -c mycl csnap create /dev/sdc monday --origin /dev/sdb")]
    Create {
        store: String,
        name: String,
        /// This host's path of an origin that is a shared disk.
        #[arg(long, value_name = "PATH")]
        origin: Option<PathBuf>,
    },
    /// Delete a snapshot.
    #[command(after_help = "Example:\n  pstorage -c mycl csnap delete /dev/sdc monday")]
    Delete {
        store: String,
        name: String,
    },
    /// List the snapshots in a store.
    #[command(after_help = "Example:\n  pstorage -c mycl csnap list /dev/sdc")]
    List {
        store: String,
    },
    /// Show all stores, or one in detail.
    #[command(after_help = "Examples:
  pstorage -c mycl csnap status
  pstorage -c mycl csnap status vm1

The exit code is 3 if writes to an origin wait or fail, a store is damaged, or a scheduled snapshot has failed.")]
    Status {
        store: Option<String>,
    },
    /// Set the priority of a snapshot. A full store drops the lowest first.
    #[command(after_help = "Example:\n  pstorage -c mycl csnap priority vm1 monday 10")]
    Priority {
        store: String,
        name: String,
        /// From -128 to 127. A new snapshot has 0.
        #[arg(allow_negative_numbers = true)]
        priority: i8,
    },
    /// Set the size up to which a store grows, and what happens then.
    #[command(after_help = "Examples:
  pstorage -c mycl csnap resize vm1 --size 50G --when-full drop
  pstorage -c mycl csnap resize /dev/sdc --size unlimited       use a disk that has been enlarged

A store grows while it is in use. The limit may be lowered as far as the store's content allows.")]
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Resize {
        store: String,
        /// The limit, such as 50G, or `unlimited`.
        #[arg(short, long, value_parser = parse_limit, group = "change")]
        size: Option<u64>,
        #[arg(long, value_name = "POLICY", ignore_case = true, group = "change")]
        when_full: Option<Policy>,
    },
    Check(stores::Check),
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Policy {
    /// Fail the writes to the origin that need space.
    Fail,
    /// Drop the snapshot of the lowest priority that is not in use.
    Drop,
}

impl From<Policy> for FullPolicy {
    fn from(policy: Policy) -> FullPolicy {
        match policy {
            Policy::Fail => FullPolicy::FailWrites,
            Policy::Drop => FullPolicy::DropSnapshot,
        }
    }
}

fn parse_limit(text: &str) -> Result<u64, String> {
    if text.eq_ignore_ascii_case("unlimited") { Ok(UNLIMITED) } else { input::size::bytes(text) }
}

/// Returns the servers that every agent runs. A host with a client-only key cannot accept their connections.
pub fn services(link: &mut Link, _node: &str) -> Result<Services> {
    if connect::keys::find(link.at.name()?)?.is_some_and(|key| key.facts.role == trust::Role::Client) {
        return Ok(Services::new());
    }
    let server = |store: StoreId| {
        (format!("the snapshot server of {store}"), ["csnap", "server", &store.to_string()].map(Into::into).to_vec())
    };
    Ok(registry::managed_stores(link)?.into_iter().map(server).collect())
}

fn as_path(text: &str) -> Option<&Path> {
    text.contains('/').then(|| Path::new(text))
}

/// Reads the superblock of a shared disk.
fn identify(path: &Path) -> Result<Identity> {
    let mut files = shared_device(STORE_DEVICE, path, Access::ReadOnly)?;
    let identity = csnap_store::identify(&mut BlockingDisk::open(&mut files, Access::ReadOnly)?);
    identity.with_context(|| format!("cannot use `{}`", path.display()))
}

/// Returns the store that the user has named.
fn resolve(link: &mut Link, text: &str) -> Result<StoreId> {
    if let Some(path) = as_path(text) {
        return Ok(identify(path)?.superblock.id);
    }
    match (volumes::find(link, text)?, StoreId::parse(text)) {
        (Some(file), _) => {
            let store = manage::store_of(link, &file)?.map(|admin| admin.store);
            store.with_context(|| {
                format!("volume `{text}` has no snapshot store; `pstorage volume snapshot` creates one")
            })
        }
        (None, Some(store)) => Ok(store),
        (None, None) => {
            bail!("`{text}` is neither a volume nor the id of a store; write a path with a slash, as in ./{text}")
        }
    }
}

/// A store with its origin, which is locked against other commands if it is a volume.
struct Opened {
    admin: StoreAdmin,
    origin: Option<VolumeFile>,
}

impl Opened {
    fn new(link: &mut Link, text: &str) -> Result<Opened> {
        let store = resolve(link, text)?;
        let mut admin = StoreAdmin::open(&link.at, store)?;
        let Some(device) = admin.status(Some(link))?.origin else { return Ok(Opened { admin, origin: None }) };
        let name = registry::volume_name(&mut admin.leader, volume::inode_of(link.cluster, device))?;
        let file = volumes::get_for_change(link, &name.context("the store's volume no longer exists")?)?;
        anyhow::ensure!(
            registry::marks(link, file.ino)?.origin == Some(store.0),
            "volume `{}` no longer uses the store",
            file.name
        );
        Ok(Opened { admin, origin: Some(file) })
    }

    /// The name of the origin in events.
    fn label(&self) -> String {
        self.origin.as_ref().map_or_else(|| self.admin.store.to_string(), |file| file.name.clone())
    }

    fn find(mut self, link: &mut Link, name: &str) -> Result<Found> {
        let status = self.admin.status(Some(link))?;
        let snapshot = status.catalog.live().find(|snapshot| snapshot.name == name).cloned();
        let snapshot =
            snapshot.with_context(|| format!("the store has no snapshot `{name}`; see `pstorage csnap list`"))?;
        Ok(Found { admin: self.admin, status, snapshot })
    }
}

pub fn csnap(at: &ClusterSpec, a: &Csnap) -> Result<ExitCode> {
    // These would write to a shared disk or join a group before the cluster refuses them.
    if matches!(a.command, Command::Mksnapstore(_) | Command::Rmsnapstore(_) | Command::Agent(_) | Command::Server(_)) {
        require_server_key(at.name()?)?;
    }
    let outcome = match &a.command {
        Command::Mksnapstore(make) => stores::make(at, make)?,
        Command::Rmsnapstore(remove) => with_link(at, |link| stores::remove(link, remove))?,
        Command::Check(check) => return stores::check(at, check, a.json),
        Command::Agent(agent) => return shared::agent(at, agent).map(|()| ExitCode::SUCCESS),
        Command::Server(server) => return server::serve(at, server).map(|()| ExitCode::SUCCESS),
        Command::Nbd(nbd) => return shared::nbd(at, nbd, a.json).map(|()| ExitCode::SUCCESS),
        Command::Status { store } => return show::status(at, store.as_deref(), a.json),
        Command::List { store } => {
            let store = with_link(at, |link| resolve(link, store))?;
            return show::snapshots(Some(StoreAdmin::open(at, store)?), json!({}), a.json).map(|()| ExitCode::SUCCESS);
        }
        Command::Create { store, name, origin } => with_link(at, |link| create(link, store, name, origin.as_deref()))?,
        Command::Delete { store, name } => with_link(at, |link| {
            let opened = Opened::new(link, store)?;
            let (label, mut found) = (opened.label(), opened.find(link, name)?);
            manage::delete(link, &mut found, true).with_context(|| format!("cannot delete snapshot `{name}`"))?;
            manage::report(link, &label, SnapshotEvent::Deleted(name.clone()));
            Ok(Outcome { text: format!("Deleted snapshot `{name}`."), json: json!({ "name": name }) })
        })?,
        Command::Priority { store, name, priority } => with_link(at, |link| {
            let mut found = Opened::new(link, store)?.find(link, name)?;
            found.admin.call(Some(link), Admin::SetPriority(found.snapshot.uuid, *priority))?;
            let text = format!("Snapshot `{name}` has priority {priority}.");
            Ok(Outcome { text, json: json!({ "name": name, "priority": priority }) })
        })?,
        Command::Resize { store, size, when_full } => with_link(at, |link| {
            let mut admin = Opened::new(link, store)?.admin;
            admin.call(Some(link), Admin::Configure { size_limit: *size, when_full: when_full.map(Into::into) })?;
            let status = admin.status(Some(link))?;
            let text = format!("The store uses {}. {}.", units::bytes(status.used), show::growth(&status.catalog));
            Ok(Outcome { text, json: show::store_json(admin.store, &status) })
        })?,
    };
    outcome.print(a.json);
    Ok(ExitCode::SUCCESS)
}

fn create(link: &mut Link, store: &str, name: &str, origin: Option<&Path>) -> Result<Outcome> {
    manage::check_name(name)?;
    let mut opened = Opened::new(link, store)?;
    let label = opened.label();
    let member = match (&opened.origin, origin) {
        (Some(file), None) => {
            rewrite::check_complete(link, file)?;
            Member::of_volume(&mut opened.admin, file, manage::new_snapshot(name, file.size)?)
        }
        (Some(file), Some(_)) => bail!("the store's origin is volume `{}`; leave out --origin", file.name),
        (None, None) => bail!("the store's origin is a shared disk; give this host's path of it with --origin"),
        (None, Some(path)) => {
            let (device, size) = shared::open_origin(path, opened.admin.status(Some(link))?.catalog.origin_size)?;
            let flush = Box::new(move |_: &mut Link| device.sync_data().context("cannot flush the origin"));
            Member { admin: &mut opened.admin, snapshot: manage::new_snapshot(name, size)?, flush }
        }
    };
    let mut members = [member];
    manage::take(link, &mut members).with_context(|| format!("cannot take snapshot `{name}`"))?;
    manage::report(link, &label, SnapshotEvent::Taken(name.into()));
    Ok(Outcome { text: format!("Took snapshot `{name}`."), json: show::snapshot_json(&members[0].snapshot) })
}
