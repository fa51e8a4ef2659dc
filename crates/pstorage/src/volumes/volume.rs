//! `volume`: creates, changes and deletes volumes.

mod export;
mod image;
mod import;
mod pipeline;
mod receive;
mod recover;
mod rollback;
mod send;
pub mod settings;
mod show;
pub mod snapshot;

use anyhow::{Result, ensure};
use connect::cluster::ClusterSpec;
use connect::link::Link;
use connect::snapshots::{manage, rewrite};
use connect::volumes::{self, VolumeFile};
use iscsi_cluster::store::refuse_if_lun;
use serde_json::{Value, json};
use settings::Settings;
use std::time::Duration;
use terminal::units;
use wire::details::Space;
use wire::names::{MetaOp, MetaOutcome};
use wire::volume::VolumeEvent;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const SECTOR: u64 = 512;
/// With less free space than this, the cluster counts as full for a new volume that is larger.
const LOW_SPACE: u64 = 64 << 20;

/// Manage volumes: thin-provisioned, replicated disks for virtual machines and hosts.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume create vm1 --size 10G
  pstorage -c mycl volume import debian debian-12-genericcloud-amd64.qcow2
  pstorage -c mycl volume snapshot vm1@monday
  pstorage -c mycl volume list

Guests and hosts reach a volume through a gateway: `pstorage nbd`, `vhost-user`, `iscsi serve` or `map`. A volume is the file
/.volumes/NAME in the cluster, and inherits the attributes of that directory.")]
pub struct Volume {
    #[command(subcommand)]
    command: Command,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Create an empty volume.
    #[command(after_help = "Examples:
  pstorage -c mycl volume create vm1 --size 10G
  pstorage -c mycl volume create db --size 1.5T --replicas 3:2 --tier 1 --iops 5000

A volume takes space only for the blocks that are written, so it may be larger than the cluster. K, M, G, T and P are powers of
1024. The size is rounded up to a multiple of 512 bytes. On a full cluster the volume is created with a warning.")]
    Create {
        name: String,
        /// The size, such as 10G.
        #[arg(short, long, value_parser = parse_size)]
        size: u64,
        #[command(flatten)]
        settings: Settings,
    },
    /// List the volumes with their sizes, used space and users.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:
  pstorage -c mycl volume list
  pstorage -c mycl volume list --json | jq '.volumes[].name'

USED is the data in one replica. It is marked with <= while some of a volume's chunk servers cannot be asked."
    )]
    List,
    /// Show one volume in detail.
    #[command(after_help = "Example:\n  pstorage -c mycl volume info vm1")]
    Info {
        name: String,
    },
    /// Change the size of a volume.
    #[command(after_help = "Examples:
  pstorage -c mycl volume resize vm1 --size 20G
  pstorage -c mycl volume resize vm1 --size +5G
  pstorage -c mycl volume resize vm1 --size 8G --shrink

A volume can grow while it is attached. Its gateways see the new size within a second. It can shrink only while it is not
attached.")]
    Resize {
        name: String,
        /// The new size, or with + the amount to add.
        #[arg(short, long, value_parser = parse_new_size)]
        size: NewSize,
        /// Allow a smaller size, which destroys everything beyond it.
        #[arg(long)]
        shrink: bool,
    },
    /// Change the limits or the storage attributes of a volume.
    #[command(after_help = "Examples:
  pstorage -c mycl volume set vm1 --iops 2000 --bandwidth 200M
  pstorage -c mycl volume set vm1 --iops 0                         remove the limit
  pstorage -c mycl volume set vm1 --replicas 4:2

Changes apply to an attached volume within a second. Each gateway enforces the limits by itself. Replicas are added and moved in
the background; see `pstorage jobs`.")]
    Set {
        name: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// Rename a volume, unless it is attached.
    #[command(after_help = "Example:\n  pstorage -c mycl volume rename vm1 web1")]
    Rename {
        name: String,
        new_name: String,
    },
    /// Delete a volume or a snapshot, unless it is in use.
    #[command(
        visible_alias = "rm",
        after_help = "Examples:\n  pstorage -c mycl volume delete vm1@monday\n  pstorage -c mycl volume delete vm1"
    )]
    Delete {
        name: String,
    },
    Import(import::Import),
    Export(export::Export),
    Snapshot(snapshot::Take),
    /// List the snapshots of a volume, with their clones and schedules.
    #[command(after_help = "Example:
  pstorage -c mycl volume snapshots vm1

USED is the old content that was overwritten while a snapshot was the newest. Older snapshots may need it too.")]
    Snapshots {
        name: String,
    },
    Schedule(snapshot::SetSchedule),
    Clone(snapshot::MakeClone),
    /// Copy into a clone what it still reads from its snapshot.
    #[command(after_help = "Example:
  pstorage -c mycl volume flatten vm2

The clone may be in use. An interrupted command can be run again.")]
    Flatten {
        name: String,
        /// Do not show a progress bar.
        #[arg(short, long)]
        quiet: bool,
    },
    Rollback(rollback::Rollback),
    Send(send::Send),
    Receive(receive::Receive),
    Recover(recover::Recover),
}

#[derive(Clone, Copy)]
pub enum NewSize {
    Absolute(u64),
    Increase(u64),
}

impl NewSize {
    pub fn starting_from(self, old: u64) -> u64 {
        match self {
            NewSize::Absolute(size) => size,
            NewSize::Increase(increase) => old.saturating_add(increase).min(1 << 62).next_multiple_of(SECTOR),
        }
    }
}

/// Parses the size of a volume, rounded up to whole sectors.
pub fn parse_size(text: &str) -> Result<u64, String> {
    match input::size::bytes(text)? {
        size @ 1..=volumes::SIZE_MAX => Ok(size.next_multiple_of(SECTOR)),
        _ => Err("a volume must have between 1 byte and 1 PiB".into()),
    }
}

pub fn parse_new_size(text: &str) -> Result<NewSize, String> {
    match text.strip_prefix('+') {
        Some(increase) => input::size::bytes(increase).map(NewSize::Increase),
        None => parse_size(text).map(NewSize::Absolute),
    }
}

/// The result of a command, for people and for programs.
pub struct Outcome {
    pub text: String,
    pub json: Value,
}

impl Outcome {
    fn of(file: &VolumeFile, text: String) -> Outcome {
        Outcome { text, json: json!({ "name": file.name, "size": file.size }) }
    }

    pub fn print(&self, as_json: bool) {
        if as_json { println!("{}", self.json) } else { println!("{}", self.text) }
    }
}

/// Runs `work` in a session of its own, whose end releases the locks that it has taken.
pub fn with_link<T>(at: &ClusterSpec, work: impl FnOnce(&mut Link) -> Result<T>) -> Result<T> {
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let result = work(&mut link)?;
    link.close().map(|()| result)
}

pub fn volume(at: &ClusterSpec, a: &Volume) -> Result<()> {
    let outcome = match &a.command {
        Command::List => return show::list(at, a.json),
        Command::Info { name } => return show::info(at, name, a.json),
        Command::Export(export) => return export::export(at, export, a.json),
        Command::Snapshots { name } => return snapshot::list(at, name, a.json),
        Command::Send(send) => return send::send(at, send),
        Command::Receive(receive) => return receive::receive(at, receive, a.json),
        Command::Recover(recover) => return recover::recover(at, recover, a.json),
        Command::Rollback(rollback) => rollback::rollback(at, rollback)?,
        Command::Flatten { name, quiet } => snapshot::flatten(at, name, *quiet)?,
        Command::Snapshot(take) => with_link(at, |link| snapshot::take(link, take))?,
        Command::Schedule(schedule) => with_link(at, |link| snapshot::schedule(link, schedule))?,
        Command::Clone(clone) => with_link(at, |link| snapshot::clone(link, clone))?,
        Command::Delete { name } if csnap::split_name(name).is_some() => with_link(at, |link| {
            refuse_if_lun(link, name, "delete")?;
            snapshot::delete(link, name)
        })?,
        Command::Import(import) => import::import(at, import)?,
        Command::Create { name, size, settings } => with_link(at, |link| {
            let file = create(link, name, *size, settings)?;
            Ok(Outcome::of(&file, format!("Created volume `{name}` of {}.", units::bytes(file.size))))
        })?,
        Command::Resize { name, size, shrink } => with_link(at, |link| {
            let mut file = volumes::get_for_change(link, name)?;
            let text = resize(link, &mut file, *size, *shrink)?;
            Ok(Outcome::of(&file, text))
        })?,
        Command::Set { name, settings } => with_link(at, |link| {
            ensure!(*settings != Settings::default(), "nothing to change; see `pstorage volume set --help`");
            let file = volumes::get_for_change(link, name)?;
            settings.apply(link, &file)?;
            Ok(Outcome::of(&file, format!("Changed volume `{name}`.")))
        })?,
        Command::Rename { name, new_name } => with_link(at, |link| {
            let file = volumes::get_for_change(link, name)?;
            refuse_if_lun(link, name, "rename")?;
            volumes::rename(link, &file, new_name)?;
            let text = format!("Renamed volume `{name}` to `{new_name}`.");
            Ok(Outcome::of(&VolumeFile { name: new_name.clone(), ..file }, text))
        })?,
        Command::Delete { name } => with_link(at, |link| {
            let file = volumes::get_for_change(link, name)?;
            refuse_if_lun(link, name, "delete")?;
            volumes::delete(link, &file)?;
            Ok(Outcome::of(&file, format!("Deleted volume `{name}`.")))
        })?,
    };
    outcome.print(a.json);
    Ok(())
}

pub fn create(link: &mut Link, name: &str, size: u64, settings: &Settings) -> Result<VolumeFile> {
    let file = volumes::prepare(link, name, size)?;
    settings.apply(link, &file)?;
    volumes::publish(link, &file)?;
    warn_if_full(link, &file);
    Ok(file)
}

/// A new volume takes no space, so a full cluster accepts it. The volume exists by now, so a failed query is not an error.
fn warn_if_full(link: &mut Link, file: &VolumeFile) {
    let free = match link.meta(MetaOp::Space { ino: file.ino }) {
        Ok(Ok(MetaOutcome::Space(Space { free, .. }) | MetaOutcome::Statfs { free, .. })) => free,
        _ => return,
    };
    if free < file.size.min(LOW_SPACE) {
        eprintln!(
            "pstorage: warning: the cluster has only {} free for volume `{}`, so writes to it will fail or wait; delete \
             data, or start or add chunk servers. `pstorage status` shows the cause",
            units::bytes(free),
            file.name
        );
    }
}

/// Resizes a volume from [`volumes::get_for_change`], and describes the change.
pub fn resize(link: &mut Link, file: &mut VolumeFile, size: NewSize, may_shrink: bool) -> Result<String> {
    let size = size.starting_from(file.size);
    let (name, old, new) = (file.name.clone(), units::bytes(file.size), units::bytes(size));
    if size == file.size {
        return Ok(format!("Volume `{name}` already has {old}."));
    }
    if size < file.size {
        manage::check_plain(link, file, "shrink")?;
        rewrite::check_complete(link, file)?;
        volumes::lock_detached(link, file, "shrink")?;
        ensure!(
            may_shrink,
            "volume `{name}` has {old}, which is more than {new}; to add space, write the size with +. To destroy the rest, \
             shrink its partitions and file systems first, then add --shrink"
        );
        volumes::fence_gateways(link, file)?;
    }
    let text = format!("Resized volume `{name}` from {old} ({} bytes) to {new}.", file.size);
    volumes::set_size(link, file, size)?;
    link.report(VolumeEvent::Resized { volume: name, size });
    Ok(text)
}
