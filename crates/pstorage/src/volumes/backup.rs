//! `backup`: backs up volumes and directories to S3 or a local directory, and restores them.

mod by_volume;
mod maintenance;
mod policy;
mod restore;
mod schedule;
mod target;

use crate::observer::Terminal;
use anyhow::Result;
use manage::backups::{
    Backup, Created, Filter, Labels, Target, Targets, is_damaged, is_incomplete, names_in, schedule_of, short_id,
};
use manage::volumes::parse_bandwidth;
use operations::printed::backups::backup as backup_json;
use serde_json::{Value, json};
use session::cluster::ClusterSpec;
use std::sync::Arc;
use terminal::table::{Cell, Table};
use terminal::{escape, units};

pub(super) use policy::parse_retention;
pub(super) use schedule::start_in_background;

/// Back up volumes and directories, and restore them.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage backup target add offsite s3:https://s3.example.org/backups
  pstorage -c mycl backup create vm1
  pstorage -c mycl backup create /staff
  pstorage -c mycl backup schedule set hourly 'vm*' --every 1h --keep 24h,14d,12mo
  pstorage backup list
  pstorage -c mycl backup restore vm1 --as vm1-restored

Backups are incremental, compressed and encrypted. They have restic's format, so restic can also check and restore them. Only `create`,
schedules and a restore of a volume or directory need a cluster.")]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Command,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Args)]
struct TargetChoice {
    /// The backup target. Defaults to the only one.
    #[arg(short, long, value_name = "NAME")]
    target: Option<String>,
}

impl TargetChoice {
    fn open(&self, at: &ClusterSpec, observer: Arc<Terminal>) -> Result<Target> {
        Targets::new(at, observer).open(self.target.as_deref())
    }
}

#[derive(clap::Args)]
struct FilterChoice {
    /// Only the backups of this cluster: its name, at least 8 digits of its id, or `self`.
    #[arg(long, value_name = "CLUSTER")]
    from_cluster: Option<String>,
    /// Only the backups of the volume or directory with this id, which `backup list` shows if several have had one name.
    #[arg(long, value_name = "ID")]
    volume_id: Option<String>,
}

impl FilterChoice {
    fn filter(&self, at: &ClusterSpec, target: &Target) -> Filter {
        crate::observer::cluster(at).backups().filter(target, self.from_cluster.as_deref(), self.volume_id.as_deref())
    }
}

#[derive(clap::Subcommand)]
enum Command {
    Target(target::TargetArgs),
    Create(Create),
    Schedule(schedule::ScheduleArgs),
    /// List the backups, oldest first.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:
  pstorage backup list
  pstorage backup list vm1 --json | jq -r '.backups[-1].time'
  pstorage backup list --from-cluster self
  pstorage backup list --by-volume
  pstorage backup delete $(pstorage backup list --volume-id 9c1e07b2 --ids)"
    )]
    List {
        /// List only the backups that contain this volume, or this path in the cluster.
        volume: Option<String>,
        #[command(flatten)]
        target: TargetChoice,
        #[command(flatten)]
        filter: FilterChoice,
        /// Print only the ids of the backups, one on each line.
        #[arg(long)]
        ids: bool,
        /// Print a line for each volume and directory, with its newest backup and the newest that was proved readable.
        #[arg(long, conflicts_with = "ids")]
        by_volume: bool,
    },
    Restore(Box<restore::Restore>),
    Serve(restore::Serve),
    Verify(maintenance::Verify),
    #[command(visible_alias = "rm")]
    Delete(maintenance::Delete),
    Prune(maintenance::Prune),
    Unlock(maintenance::Unlock),
    Scheduler(schedule::Scheduler),
}

/// Back up volumes or directories at one instant, also while they are in use.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl backup create vm1
  pstorage -c mycl backup create db-data db-log --target offsite --rate 50M
  pstorage -c mycl backup create /staff /projects/web
  pstorage -c mycl backup create /staff --exclude '/staff/*/.cache' --exclude '/**/*.iso'
  pstorage -c mycl backup create --metadata

The backup has what the disks would hold after a power cut. Each volume keeps one snapshot named pstorage-backup.*, so that its next
backup reads only the changes. You may delete that snapshot.

A directory is read from a snapshot that exists only during the backup. Its next backup reads only the new and changed files. A file that
cannot be read or stored is reported and skipped. The backup is then marked as incomplete, and the command exits with 1.")]
struct Create {
    /// Volumes, or else directories in the cluster, which start with `/`.
    #[arg(required_unless_present = "metadata", value_name = "VOLUME")]
    volumes: Vec<String>,
    /// Back up the cluster's metadata instead of volumes.
    #[arg(long, conflicts_with = "volumes")]
    metadata: bool,
    /// Leave out the files and subdirectories with this path. * matches within one name, and ** any number of names.
    #[arg(long, value_name = "PATTERN", conflicts_with = "metadata")]
    exclude: Vec<String>,
    #[command(flatten)]
    target: TargetChoice,
    /// Most bytes per second to read, such as 50M.
    #[arg(long, value_name = "BYTES", value_parser = parse_bandwidth)]
    rate: Option<u64>,
    /// Do not show progress.
    #[arg(short, long)]
    quiet: bool,
}

pub fn backup(at: &ClusterSpec, a: &BackupArgs) -> Result<()> {
    let output = Output { is_json: a.json };
    match &a.command {
        Command::Target(a) => target::run(at, a, output),
        Command::Create(a) => create(at, a, output),
        Command::Schedule(a) => schedule::schedule(at, a, output),
        Command::Scheduler(a) => schedule::scheduler(at, a),
        Command::List { volume, target, filter, ids, by_volume } => {
            let target = target.open(at, Arc::default())?;
            let all = target.list_with_proofs()?;
            let shown = filter.filter(at, &target).apply(&all, volume.as_deref())?;
            if all.is_empty() && !target.list_untagged()?.is_empty() {
                eprintln!(
                    "pstorage: warning: restic has removed the tags of the backups; `restic snapshots` shows their ids"
                );
            }
            let json = json!({ "backups": list_json(&shown) });
            match ids {
                true => output.lines(json, shown.iter().map(|backup| backup.id.to_string())),
                false if *by_volume => by_volume::print(&shown, &Labels::of(&all), output),
                false => output.table(json, &labelled_table(&shown, &Labels::of(&all)), "There are no backups."),
            }
            Ok(())
        }
        Command::Restore(a) => restore::restore(at, a, output),
        Command::Serve(a) => restore::serve(at, a, output),
        Command::Verify(a) => maintenance::verify(at, a, output),
        Command::Delete(a) => maintenance::delete(at, a, output),
        Command::Prune(a) => maintenance::prune(at, a, output),
        Command::Unlock(a) => maintenance::unlock(at, a, output),
    }
}

fn create(at: &ClusterSpec, a: &Create, output: Output) -> Result<()> {
    at.name()?;
    let observer = Arc::new(Terminal::default().quiet(a.quiet));
    let (mut target, names) =
        (a.target.open(at, observer.clone())?, Vec::from_iter(a.volumes.iter().map(String::as_str)));
    target.set_rate(a.rate);
    let cluster = manage::Cluster::new(at.clone()).with_observer(observer.clone());
    target.set_exclusions(manage::backups::exclusions(&a.exclude, &names)?);
    let created = match a.metadata {
        true => cluster
            .backups()
            .create_metadata(&target, &|file| meta_recovery::backup(at, file, None, &*observer).map(drop))?,
        false => cluster.backups().create(&target, &names)?,
    };
    let Created { backup, bytes_read, bytes_uploaded, requests, skipped } = &created;
    let [read, uploaded] = [*bytes_read, *bytes_uploaded].map(units::bytes);
    let first = Value::from_iter(skipped.first.iter().map(|(path, cause)| json!({ "path": path, "cause": cause })));
    let noun = if skipped.count > 0 { "incomplete backup" } else { "backup" };
    output.line(
        json!({
            "backup": backup_json(backup), "read": bytes_read, "uploaded": bytes_uploaded, "requests": requests,
            "skipped": first, "skipped_count": skipped.count,
        }),
        &format!("Created {noun} {} in `{}`: read {read}, uploaded {uploaded}.", short_id(backup.id), target.name()),
    );
    created.check_complete()
}

#[derive(Clone, Copy)]
pub(super) struct Output {
    pub is_json: bool,
}

impl Output {
    pub fn line(self, json: Value, text: &str) {
        if self.is_json { println!("{json}") } else { println!("{text}") }
    }

    pub fn lines(self, json: Value, lines: impl IntoIterator<Item = String>) {
        if self.is_json { println!("{json}") } else { lines.into_iter().for_each(|line| println!("{line}")) }
    }

    pub fn table(self, json: Value, table: &Table, if_empty: &str) {
        if self.is_json || table.rows.is_empty() { self.line(json, if_empty) } else { table.print() }
    }
}

fn time_of(backup: &Backup) -> String {
    units::time(backup.time.as_second().saturating_mul(1_000_000_000))
}

fn proof_of(backup: &Backup) -> String {
    backup.proved.map_or("-".into(), |time| units::time(time.as_second().saturating_mul(1_000_000_000)))
}

fn table(all: &[Backup]) -> Table {
    labelled_table(all, &Labels::of(all))
}

fn labelled_table<'a>(all: &'a [Backup], labels: &Labels<'a>) -> Table {
    let row = |backup: &'a Backup| {
        let sizes = backup.images.iter().map(|image| image.size).chain(backup.directories.iter().map(|own| own.size));
        let size = sizes.fold(0, u64::saturating_add);
        let names = names_in(backup);
        let mark = |name| match (is_damaged(backup, name), is_incomplete(backup, name)) {
            _ if backup.is_unrestorable => " (cannot be restored)",
            (false, false) => "",
            (true, false) => " (damaged)",
            (false, true) => " (incomplete)",
            (true, true) => " (damaged, incomplete)",
        };
        vec![
            Cell::text(short_id(backup.id)),
            Cell::text(time_of(backup)),
            Cell::text(labels.cluster(backup)),
            Cell::text(schedule_of(backup).unwrap_or("-")),
            Cell::number(units::bytes(size), size as f64),
            Cell::text(
                Vec::from_iter(
                    names.map(|name| format!("{}{}", escape::text(&labels.source(backup, name)), mark(name))),
                )
                .join(" "),
            ),
        ]
    };
    Table {
        columns: &["BACKUP", "TIME", "CLUSTER", "SCHEDULE", "SIZE", "VOLUMES"],
        rows: all.iter().map(row).collect(),
    }
}

fn list_json(all: &[Backup]) -> Value {
    all.iter().map(backup_json).collect()
}
