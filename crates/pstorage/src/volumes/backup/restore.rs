//! `backup restore` and `backup serve`: the commands that read the volumes and paths of backups.

mod definitions;
mod several;

use super::{FilterChoice, Output, TargetChoice, backup_json, time_of};
use crate::observer::Terminal;
use crate::volumes::volume::settings::Settings;
use anyhow::{Result, bail, ensure};
use manage::backups::{
    Backup, Losses, OnDamage, RestoreOptions, RestoredChild, Target, VolumeBackup, is_path, short_id,
};
use manage::volumes::parse_bandwidth;
use manage::{Cluster, ClusterSpec, Observer};
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use terminal::{escape, units};
use types::plural;

#[derive(clap::Args)]
struct Selection {
    /// The backup's id from `backup list`, or `latest` for the newest backup of any cluster. Defaults to the newest backup of the
    /// volume or directory, if only one cluster has any.
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    #[command(flatten)]
    target: TargetChoice,
    #[command(flatten)]
    filter: FilterChoice,
}

impl Selection {
    fn open(&self, at: &ClusterSpec, observer: &Arc<Terminal>, rate: Option<u64>) -> Result<Target> {
        let mut target = self.target.open(at, observer.clone())?;
        target.set_rate(rate);
        target.set_filter(self.filter.filter(at, &target));
        Ok(target)
    }
}

fn describe(found: &VolumeBackup) -> String {
    format!("`{}` from backup {} of {}", found.name, short_id(found.backup.id), time_of(&found.backup))
}

/// Restore volumes and directories into any cluster, or a volume to an image file.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl backup restore vm1
  pstorage -c mycl backup restore vm1 --backup 4f1c09ab --as vm1-monday --replicas 2:1
  pstorage -c mycl backup restore vm1 --from-cluster east
  pstorage -c mycl backup restore db-data --group
  pstorage -c mycl backup restore 'vm-*' --suffix restored
  pstorage -c mycl backup restore --all --definitions --dry-run
  pstorage -c mycl backup restore /staff --as /staff-restored
  pstorage -c mycl backup restore /staff/ann/report.txt --backup 4f1c09ab
  pstorage backup restore vm1 --to-file vm1.img
  pstorage backup restore --metadata --to-file mycl.metadata

Nothing is overwritten, and the volume or file appears only once it is complete. The volume gets the settings that it had, unless you
give others. An encrypted volume stays encrypted. Its image file is plain text, so --to-file needs the encryption key.

With several names, a pattern, --group or --all, the command first shows its plan. Volumes that were backed up together come from one
instant, and what exists is left alone.

A path can name a directory that was backed up, or anything below one. The parent of its destination must exist. If only
directories below the path have backups, each is restored from its newest one.

If a restore is killed or loses its target, repeat the command. It continues with what is missing. Ctrl-C removes what it has written.

A restore stops at the space that is reserved for guests. On a terminal, it waits there until you make room. Otherwise, and with
--yes, it fails and removes what it has written.")]
pub struct Restore {
    /// The name that the volume had when it was backed up, or a path that starts with `/`. In a name, `*` stands for any text.
    #[arg(value_name = "VOLUME", required_unless_present_any = ["metadata", "all", "definitions"])]
    names: Vec<String>,
    #[command(flatten)]
    several: several::Several,
    /// Also restore the schedules, quotas, iSCSI targets, shares and HA resources, from the newest backup of the metadata or from
    /// this file. Services and backup schedules stay stopped.
    #[arg(long, value_name = "FILE", require_equals = true, conflicts_with_all = ["metadata", "suffix"])]
    definitions: Option<Option<PathBuf>>,
    /// Fetch the cluster's metadata instead of a volume, for `pstorage metadata restore`.
    #[arg(long, conflicts_with = "names", requires = "to_file")]
    metadata: bool,
    #[command(flatten)]
    selection: Selection,
    /// Give the new volume another name, or the directory or file another path.
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Create a raw, sparse image instead of a volume. This needs no cluster.
    #[arg(long, value_name = "FILE", conflicts_with = "new_name")]
    to_file: Option<PathBuf>,
    /// Most bytes per second to write, such as 50M.
    #[arg(long, value_name = "BYTES", value_parser = parse_bandwidth)]
    rate: Option<u64>,
    /// Continue past damage in the backup, and leave zeros there. The result is marked as damaged, and the exit status is 1.
    #[arg(long, conflicts_with = "metadata")]
    salvage: bool,
    /// How long to repeat a download while the target is unavailable. The default is 1h.
    #[arg(long, value_name = "DURATION", value_parser = input::duration::with_unit)]
    retry_for: Option<Duration>,
    /// Restore nothing, and delete what an interrupted restore to this volume has written.
    #[arg(long, conflicts_with_all = ["metadata", "to_file", "salvage"])]
    discard: bool,
    /// Do not show progress.
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    settings: Settings,
}

pub(super) fn restore(at: &ClusterSpec, a: &Restore, output: Output) -> Result<()> {
    let observer = Arc::new(Terminal::default().quiet(a.quiet).assuming_yes(a.settings.yes));
    let settings = a.settings.parse()?;
    let (volume, id) = (a.names.first().map_or("", String::as_str), a.selection.backup.as_deref());
    ensure!(
        !a.is_for_several() || a.new_name.is_none() && a.to_file.is_none() && !a.discard,
        "--as, --to-file and --discard take one name and no plan; to give several volumes other names, use --suffix"
    );
    if a.discard {
        let volume = a.new_name.as_deref().unwrap_or(volume);
        ensure!(
            !is_path(volume),
            "--discard is for volumes; remove the directory `.pstorage-restore-*` next to `{volume}`"
        );
        Cluster::new(at.clone()).backups().discard_restore(volume)?;
        output.line(json!({ "volume": volume }), &format!("Discarded the interrupted restore of volume `{volume}`."));
        return Ok(());
    }
    let open = || {
        let mut target = a.selection.open(at, &observer, a.rate)?;
        target.set_restore_options(RestoreOptions {
            patience: a.retry_for.unwrap_or(RestoreOptions::default().patience),
            on_damage: if a.salvage { OnDamage::Continue } else { OnDamage::Fail },
            is_one_of_several: a.is_for_several(),
        });
        anyhow::Ok(target)
    };
    if let Some(path) = &a.to_file {
        ensure!(settings.is_empty(), "an image file has no storage settings; leave them out with --to-file");
        if a.metadata {
            let backup = open()?.restore_metadata(id, path)?;
            let (id, time) = (short_id(backup.id), time_of(&backup));
            let text = format!("Wrote the metadata from backup {id} of {time} to `{}`.", path.display());
            output.line(json!({ "backup": backup_json(&backup), "file": path.to_string_lossy() }), &text);
            return Ok(());
        }
        let found = open()?.open_volume(volume, id)?;
        let losses = found.restore_to_file(path, &*observer)?;
        let json = json!({ "backup": backup_json(&found.backup), "file": path.to_string_lossy(), "size": found.size(), "lost": losses_json(&losses) });
        output.line(json, &format!("Restored {} to `{}`.", describe(&found), path.display()));
        return losses.check_none(&format!("`{}`", path.display()));
    }
    at.name()?;
    if a.is_for_several() {
        let cluster = Cluster::new(at.clone()).with_observer(observer.clone());
        // A backup without metadata is reported before hours of restoring.
        let saved =
            a.definitions.as_ref().map(|file| definitions::open(file.as_deref(), open, &*observer)).transpose()?;
        let (mut json, mut result) = match a.several.all || !a.names.is_empty() {
            true => several::restore(a, (&cluster, &*observer), &mut open()?, &settings, output)?,
            false => (json!({}), Ok(())),
        };
        // A quota could keep the rest of the data out.
        if let Some(saved) = saved.filter(|_| result.is_ok()) {
            let restored = cluster.restore_definitions(&saved, a.several.dry_run)?;
            json["definitions"] = definitions::to_json(&restored);
            if !output.is_json {
                definitions::print(&restored, &*observer);
            }
            result = manage::definitions::check_complete(&restored).map_err(Into::into);
        } else if a.definitions.is_some() {
            observer.note(
                "the definitions follow once the data is complete; to restore only them, give --definitions alone",
            );
        }
        output.lines(json, []);
        return result;
    }
    if is_path(volume) {
        ensure!(settings.is_empty(), "a directory or file gets the storage settings of its parent; leave them out");
        let (target, path) = (open()?, a.new_name.as_deref().unwrap_or(volume));
        let children = target.select_below(volume, id)?;
        if !children.is_empty() {
            let cluster = Cluster::new(at.clone()).with_observer(observer);
            return restore_children(&cluster, &target, volume, &children, path, output);
        }
        let found = target.open_path(volume, id)?;
        let restored = Cluster::new(at.clone()).with_observer(observer.clone()).backups().restore_path(&found, path)?;
        if a.new_name.is_none() && found.is_directory() {
            observer.note("a backup has no quotas or snapshot schedules; if the directory had any, set them again");
        }
        let (id, time, files, size) =
            (short_id(found.backup.id), time_of(&found.backup), restored.files, restored.size);
        let amount = format!("{}, {}", plural::count(files, "entry"), units::bytes(size));
        let text = format!("Restored `{}` from backup {id} of {time} as `{path}`: {amount}.", found.path);
        let json = json!({ "backup": backup_json(&found.backup), "path": path, "size": size, "files": files, "damaged_files": restored.damaged });
        output.line(json, &escape::text(&text));
        return restored.describe_damage(path).map_or(Ok(()), |damage| bail!(damage));
    }
    let (found, name) = (open()?.open_volume(volume, id)?, a.new_name.as_deref().unwrap_or(volume));
    let (_, losses) = Cluster::new(at.clone()).with_observer(observer).backups().restore(&found, name, &settings)?;
    let json = json!({ "backup": backup_json(&found.backup), "volume": name, "size": found.size(), "lost": losses_json(&losses) });
    output.line(json, &format!("Restored {} as volume `{name}`.", describe(&found)));
    losses.check_none(&format!("volume `{name}`"))
}

fn losses_json(losses: &Losses) -> serde_json::Value {
    losses.0.iter().map(|range| json!({ "offset": range.start, "length": range.end - range.start })).collect()
}

fn restore_children(
    cluster: &Cluster,
    target: &Target,
    parent: &str,
    children: &[(String, Backup)],
    destination: &str,
    output: Output,
) -> Result<()> {
    let (mut all, mut size, mut files) = (Vec::new(), 0, 0);
    let mut damage = None;
    let mut report = |RestoredChild { path, backup, destination, restored }: RestoredChild| {
        damage = damage.take().or(restored.describe_damage(destination));
        size += restored.size;
        files += restored.files;
        all.push(json!({ "backup": backup_json(backup), "path": destination, "size": restored.size, "files": restored.files }));
        if !output.is_json {
            let (id, time) = (short_id(backup.id), time_of(backup));
            println!("{}", escape::text(&format!("Restored `{path}` from backup {id} of {time} as `{destination}`.")));
        }
    };
    let result = cluster.backups().restore_children(target, parent, children, destination, &mut report);
    output.lines(json!({ "path": destination, "size": size, "files": files, "directories": all }), []);
    result?;
    damage.map_or(Ok(()), |damage| bail!(damage))
}

/// Export a backed-up volume read-only over NBD, to fetch a file or to boot from it.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage backup serve vm1 --socket /run/vm1-backup.sock

Clients connect to nbd+unix:///?socket=SOCKET. Only the data that they read is downloaded. The command needs no cluster, and runs until
Ctrl-C. Meanwhile, the target cannot be pruned.")]
pub struct Serve {
    /// The name that the volume had when it was backed up.
    volume: String,
    #[command(flatten)]
    selection: Selection,
    /// The Unix socket to listen on.
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
}

pub(super) fn serve(at: &ClusterSpec, a: &Serve, output: Output) -> Result<()> {
    let observer = Arc::new(Terminal::default());
    let found = a.selection.open(at, &observer, None)?.open_volume(&a.volume, a.selection.backup.as_deref())?;
    let json =
        json!({ "backup": backup_json(&found.backup), "socket": a.socket.to_string_lossy(), "size": found.size() });
    let text = format!("Serving {} over NBD on {}", describe(&found), a.socket.display());
    found.serve(&a.socket, || output.line(json, &text), &*observer)
}
