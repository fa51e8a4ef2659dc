//! `volume`: creates, changes and deletes volumes.

mod deletion;
mod limits;
mod owners;
mod recover;
pub(super) mod settings;
mod show;
mod size;
pub mod snapshot;
mod transfer;

use super::map;
use crate::observer::{Terminal, cluster};
use crate::older::current_help;
use anyhow::Result;
use manage::Cluster;
use manage::volumes::{KeyName, NewSize, VolumeFile, parse_new_size, parse_size};
use operations::destructive;
use overview::changes::{describe_created, describe_resized};
use serde_json::{Value, json};
use session::cluster::ClusterSpec;
use settings::{NewSettings, Settings};
use size::TypedSize;

/// Manage volumes: thin-provisioned, replicated disks for virtual machines and hosts.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume create vm1 --size 10G
  pstorage -c mycl volume import debian debian-12-genericcloud-amd64.qcow2
  pstorage -c mycl volume snapshot vm1@monday
  pstorage -c mycl volume list

Guests and hosts reach a volume through a gateway: `pstorage nbd`, `vhost-user`, `iscsi serve` or `volume map`. A volume is the
file /.volumes/NAME in the cluster, and inherits the attributes of that directory.")]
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
  pstorage -c mycl volume create vm1 --size 10G --access exclusive
  pstorage -c mycl volume create db --size 1.5T --replicas 3:2 --tier 1 --iops 5000
  pstorage -c mycl volume create secrets --size 10G --encrypt

A volume takes space only for the blocks that are written, so it may be larger than the cluster. K, M, G, T and P are powers of
1024. The size is rounded up to a multiple of 512 bytes. On a full cluster the volume is created with a warning.

Each host that attaches an encrypted volume needs its encryption key, which is the systemd credential pstorage.encryption-key.KEY,
the file /etc/pstorage/encryption-keys/KEY, or the output of `/etc/pstorage/encryption-key-command KEY`. It must have at least 32
bytes, as from `openssl rand -hex 32`. Keep a copy: without it, the data is lost.")]
    Create {
        name: String,
        /// The size, such as 10G.
        #[arg(short, long, value_parser = TypedSize::parser(parse_size))]
        size: TypedSize<u64>,
        #[command(flatten)]
        settings: NewSettings,
    },
    /// List the volumes with their sizes, used space, owners, users, health and load.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:
  pstorage -c mycl volume list
  pstorage -c mycl volume list 'web-*'
  pstorage -c mycl volume list --sort latency
  pstorage -c mycl volume list --json | jq '.volumes[].name'

USED is the data in one replica, and in erasure-coded chunks. It is marked with <= while some of a volume's chunk servers cannot be
asked, or while recent writes hide parts of such chunks.

HEALTH is healthy, degraded, read-only, unavailable, damaged, incomplete or unknown; `volume info` gives the reason. The load is that
of a recent interval of 5 s, or ? if a gateway does not report it. LATENCY is the mean, and P99 the 99th percentile. WAITS is `limit`
if requests wait for the volume's limits, and otherwise `stalled` if one has been waiting for a second or more."
    )]
    List {
        /// List only the volumes whose names match. `*` stands for any text.
        pattern: Option<String>,
        /// Sort by this column. The worst health or the highest figure comes first.
        #[arg(long, value_name = "COLUMN", default_value = "name", ignore_case = true)]
        sort: show::Order,
    },
    /// List the deleted volumes and files that remain for their clones.
    #[command(after_help = "Examples:
  pstorage -c mycl volume retained
  pstorage -c mycl volume retained --json | jq '.retained[].clones'

A deleted volume or file is retained until no clone reads from its snapshots. Delete or flatten the clones, and delete their earlier
snapshots, to free it. Whatever those snapshots do not contain is freed in the background, and USED is marked with <= until then. USED
is the data in one replica, and in erasure-coded chunks.

Retained data has at least the replicas and the failure domain of its clones. `volume set` and `attr set` give it an attribute as soon
as all its clones have that attribute.")]
    Retained,
    /// Show one volume in detail.
    #[command(visible_alias = "show", after_help = "Example:\n  pstorage -c mycl volume info vm1")]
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
        #[arg(short, long, value_parser = TypedSize::parser(parse_new_size))]
        size: TypedSize<NewSize>,
        /// Allow a smaller size, which destroys everything beyond it.
        #[arg(long)]
        shrink: bool,
        /// Do not ask before shrinking, or if the size lacks a unit. Without a terminal, the command only warns.
        #[arg(short, long)]
        yes: bool,
    },
    /// Change the access mode, the limits or the storage attributes of a volume.
    #[command(after_help = "Examples:
  pstorage -c mycl volume set vm1 --iops 2000 --bandwidth 200M
  pstorage -c mycl volume set vm1 --iops 0                         remove the limit
  pstorage -c mycl volume set vm1 --replicas 4:2
  pstorage -c mycl volume set vm1 --encoding 4+2                   see `pstorage encode --help`

Changes apply to an attached volume within a second. Each gateway enforces the limits by itself. Replicas are added and moved in
the background; see `pstorage jobs`. The access mode can change only while the volume is not in use.")]
    Set {
        name: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// Protect an encrypted volume with another encryption key, without rewriting its data.
    #[command(after_help = "Example:
  pstorage -c mycl volume rekey vm1 --encryption-key 2027

This host needs both keys. The volume may be attached. Its snapshots follow it, but each clone is rekeyed by itself. Keep the old key
for as long as you keep older streams or backups of the metadata. To replace the key that encrypts the data, export the volume, and
import the image with --encrypt.")]
    Rekey {
        name: String,
        /// The name of the new key.
        #[arg(long, value_name = "KEY")]
        encryption_key: KeyName,
    },
    /// Rename a volume, unless it is attached.
    #[command(after_help = "Example:\n  pstorage -c mycl volume rename vm1 web1")]
    Rename {
        name: String,
        new_name: String,
    },
    #[command(visible_alias = "rm")]
    Delete(deletion::Delete),
    /// List the deleted volumes that can be restored.
    #[command(after_help = "Examples:
  pstorage -c mycl volume deleted
  pstorage -c mycl volume deleted --json | jq '.deleted[].name'

The cluster purges a deleted volume when it expires. It purges the oldest ones earlier if one of their chunk servers has less than 10 %
of its space left for new replicas. USED is the data in one replica, without the old content of snapshots.")]
    Deleted,
    Undelete(deletion::Undelete),
    Purge(deletion::Purge),
    Attach(owners::Attach),
    Detach(owners::Detach),
    Migrate(owners::Migrate),
    #[command(after_help = current_help::<map::Map>("map"))]
    Map(map::Map),
    #[command(after_help = current_help::<map::Unmap>("unmap"))]
    Unmap(map::Unmap),
    #[command(after_help = current_help::<map::Showmapped>("showmapped"))]
    Mapped(map::Showmapped),
    Import(transfer::Import),
    Export(transfer::Export),
    Snapshot(snapshot::Take),
    /// List the snapshots of a volume, with their clones and schedules.
    #[command(after_help = "Example:
  pstorage -c mycl volume snapshots vm1

USED is the old content that was overwritten while a snapshot was the newest. Older snapshots may need it too. FREES is what
deleting only that snapshot would free. Both count one replica, and are unknown while a chunk has no server that answers. A csnap
store knows FREES only for its oldest snapshot.")]
    Snapshots {
        name: String,
    },
    Schedule(snapshot::SetSchedule),
    SnapshotLimit(limits::SnapshotLimit),
    SnapshotPriority(limits::SnapshotPriority),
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
        /// Do not ask if the space is lacking.
        #[arg(short, long)]
        yes: bool,
    },
    Rollback(snapshot::Rollback),
    ClearDamage(snapshot::ClearDamage),
    Diff(snapshot::Diff),
    Send(transfer::Send),
    Receive(transfer::Receive),
    Convert(snapshot::Convert),
    Recover(recover::Recover),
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
        if as_json { println!("{}", self.json) } else { self.text.lines().for_each(|line| println!("{line}")) }
    }
}

pub fn volume(at: &ClusterSpec, a: &Volume) -> Result<()> {
    let cluster = cluster(at);
    let volumes = cluster.volumes();
    let outcome = match &a.command {
        Command::List { pattern, sort } => return show::list(&volumes, pattern.as_deref(), *sort, a.json),
        Command::Retained => return Ok(volumes.retained().map(|all| show::retained(&all, a.json))?),
        Command::Info { name } => return show::info(at, name, a.json),
        Command::Attach(attach) => owners::attach(at, attach)?,
        Command::Detach(detach) => owners::detach(&volumes, detach)?,
        Command::Migrate(migrate) => owners::migrate(at, migrate)?,
        Command::Map(device) => return map::map(at, device),
        Command::Unmap(device) => return map::unmap(at, device),
        Command::Mapped(options) => return map::showmapped(options),
        Command::SnapshotLimit(limit) => limits::set_limit(&cluster, limit)?,
        Command::SnapshotPriority(priority) => limits::set_priority(&cluster, priority)?,
        Command::Import(import) => transfer::import(at, import)?,
        Command::Export(export) => return transfer::export(at, export, a.json),
        Command::Send(send) => return transfer::send(at, send),
        Command::Receive(receive) => return transfer::receive(at, receive, a.json),
        Command::Recover(recover) => return recover::recover(at, recover, a.json),
        Command::Snapshot(take) => snapshot::take(&cluster, take)?,
        Command::Snapshots { name } => return snapshot::list(&cluster, name, a.json),
        Command::Schedule(schedule) => snapshot::schedule(&cluster, schedule)?,
        Command::Clone(clone) => snapshot::clone(at, clone)?,
        Command::Rollback(rollback) => snapshot::rollback(at, rollback)?,
        Command::ClearDamage(clear) => snapshot::clear_damage(&cluster, clear)?,
        Command::Diff(diff) => return snapshot::diff(&cluster, diff, a.json),
        Command::Convert(convert) => snapshot::convert(at, convert)?,
        Command::Flatten { name, quiet, yes } => {
            let file = Terminal::default().quiet(*quiet).assuming_yes(*yes).manage(at).snapshots().flatten(name)?;
            Outcome::of(&file, format!("Volume `{name}` no longer depends on a snapshot."))
        }
        Command::Create { name, size, settings } => {
            let size = size.confirm(&Terminal::default().assuming_yes(settings.settings.yes))?;
            let file = volumes.create(name, size, &settings.parse()?)?;
            Outcome::of(&file, describe_created(&file))
        }
        Command::Resize { name, size, shrink, yes } => {
            let terminal = Terminal::default().assuming_yes(*yes);
            let size = size.confirm(&terminal)?;
            let cluster = terminal.manage(at);
            let resize = |cluster: &Cluster| Ok(cluster.volumes().resize(name, size, *shrink)?);
            let resized = match shrink {
                true => destructive::volumes::shrinking(name, size).run(&cluster, *yes, resize)?,
                false => resize(&cluster)?,
            };
            Outcome::of(&resized.volume, describe_resized(&resized))
        }
        Command::Set { name, settings } => {
            let cluster = Terminal::default().assuming_yes(settings.yes).manage(at);
            Outcome::of(&cluster.volumes().set(name, &settings.parse()?)?, format!("Changed volume `{name}`."))
        }
        Command::Rekey { name, encryption_key: new } => {
            let old = volumes.rekey(name, *new)?;
            let text = match old == *new {
                true => format!("Volume `{name}` has encryption key `{new}` already. A new key needs a new name."),
                false => format!(
                    "Volume `{name}` now needs encryption key `{new}`. Keep `{old}` for its clones and older backups."
                ),
            };
            let json = json!({ "name": name, "encryption_key": new.as_str(), "old_encryption_key": old.as_str() });
            Outcome { text, json }
        }
        Command::Rename { name, new_name } => {
            Outcome::of(&volumes.rename(name, new_name)?, format!("Renamed volume `{name}` to `{new_name}`."))
        }
        Command::Delete(delete) => return deletion::delete(&cluster, delete, a.json),
        Command::Deleted => return deletion::list(&volumes, a.json),
        Command::Undelete(undelete) => deletion::undelete(&volumes, undelete)?,
        Command::Purge(purge) => deletion::purge(&cluster, purge)?,
    };
    outcome.print(a.json);
    Ok(())
}
