//! `backup schedule` and `backup scheduler`: the backups that the cluster makes by itself.

use super::policy::{parse_minimum_age, parse_retention, parse_share};
use super::{Output, TargetChoice, list_json};
use crate::observer::Terminal;
use anyhow::{Context, Result};
use manage::backups::{Retention, ScheduleChange, ScheduleOptions, is_path};
use manage::snapshots::{interval_text, parse_interval};
use manage::volumes::parse_bandwidth;
use manage::{Cluster, ClusterSpec};
use net::SignalFlag;
use operations::{destructive, printed};
use overview::backups::{details, problems, table};
use serde_json::json;
use session::observer::Unattended;
use std::time::Duration;
use terminal::{escape, units};

/// The scheduler must not take the CPU from guests and servers.
const SCHEDULER_PRIORITY: i32 = 10;
const VOLUMES_SHOWN: usize = 20;

/// Back up volumes and directories regularly, and delete the old backups.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl backup schedule set hourly 'vm-*' --every 1h --keep 24h,14d,12mo
  pstorage -c mycl backup schedule list

A schedule belongs to the cluster. Any host with an agent and a server key runs it, and another continues if that host fails.")]
pub struct ScheduleArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    #[command(visible_alias = "add")]
    Set(Box<Set>),
    /// List the schedules, with their state.
    #[command(visible_alias = "ls", after_help = "Example:\n  pstorage -c mycl backup schedule list")]
    List,
    /// Show a schedule's options, its volumes and its last run.
    #[command(after_help = "Example:\n  pstorage -c mycl backup schedule show hourly")]
    Show { name: String },
    /// Run a schedule now, and wait for the result.
    #[command(
        after_help = "Example:\n  pstorage -c mycl backup schedule run hourly\n\nThe run continues if the command is interrupted."
    )]
    Run {
        name: String,
        /// Return as soon as the run has been requested.
        #[arg(long)]
        no_wait: bool,
    },
    /// Stop a schedule until it is resumed.
    #[command(after_help = "Example:\n  pstorage -c mycl backup schedule pause hourly")]
    Pause { name: String },
    /// Continue a schedule that is paused, or that is held after a restore of the metadata.
    #[command(after_help = "Example:\n  pstorage -c mycl backup schedule resume hourly")]
    Resume { name: String },
    /// Remove a schedule. Its backups stay, and no longer expire.
    #[command(visible_alias = "rm", after_help = "Example:\n  pstorage -c mycl backup schedule remove hourly")]
    Remove {
        name: String,
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
    },
}

/// Add a schedule, or replace all its options.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl backup schedule set hourly 'vm-*' --every 1h --keep 24h,14d,12mo
  pstorage -c mycl backup schedule set nightly '*' --exclude 'tmp-*' --every 1d --at 02:30 --metadata --rate 50M
  pstorage -c mycl backup schedule set db db-data db-log --together --every 15m --keep 8,7d
  pstorage -c mycl backup schedule set files /projects '/staff/*' --every 1d --keep 30d
  pstorage -c mycl backup schedule set hourly 'vm-*' --every 1h --keep 7d --keep-within 2d --dry-run

The first run starts at once, and the others at multiples of the interval in UTC, or for weeks on Sundays.
Volumes that match a pattern later are included then.
A volume can also name a schedule: `pstorage volume set VOLUME --backup-schedule NAME`.

The policy 24h,14d,12mo keeps a volume's last backup of each of 24 hours, 14 days and 12 months. A count without a unit keeps that many of
the newest. A schedule deletes only its own backups of what it selects, and without --keep it needs no right to delete.

If a change deletes backups, or ends those of a volume, the command warns, and asks on a terminal.")]
struct Set {
    name: String,
    /// Volume names, in which * stands for any text, or directories, with * only in the last name.
    #[arg(value_name = "PATTERN")]
    volumes: Vec<String>,
    /// The interval, such as 15m, 1h, 1d or 1w.
    #[arg(long, value_name = "INTERVAL", value_parser = parse_interval)]
    every: u64,
    /// The time of day in UTC at which a backup is due.
    #[arg(long, value_name = "HH:MM", value_parser = parse_time_of_day)]
    at: Option<Duration>,
    /// The backups to keep, in the units h, d, w, mo and y. The default is all.
    #[arg(long, value_name = "POLICY", value_parser = parse_retention)]
    keep: Option<Retention>,
    /// Also keep every backup that is younger than this. A schedule keeps its value until you give another, such as 0. A new one
    /// gets 1d, unless --keep has a count of recent backups.
    #[arg(long, value_name = "AGE", requires = "keep", value_parser = parse_minimum_age)]
    keep_within: Option<Duration>,
    /// Leave out the volumes, directories or files that match this pattern, such as '/staff/*/.cache' or '/**/*.iso'.
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Back up all volumes or all directories at one instant, in one backup.
    #[arg(long)]
    together: bool,
    /// Also back up the cluster's metadata.
    #[arg(long)]
    metadata: bool,
    /// Most bytes per second to read, such as 50M.
    #[arg(long, value_name = "BYTES", value_parser = parse_bandwidth)]
    rate: Option<u64>,
    /// Each week, download and check the target's new data and this share of all, such as 10%.
    #[arg(long, value_name = "PERCENT", value_parser = parse_share)]
    read_back: Option<u8>,
    #[command(flatten)]
    target: TargetChoice,
    /// Only show what the schedule would select, and which backups it would delete.
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

fn parse_time_of_day(text: &str) -> Result<Duration, &'static str> {
    match text.trim().split_once(':').map(|(hour, minute)| (hour.parse::<u64>(), minute.parse::<u64>())) {
        Some((Ok(hour @ ..24), Ok(minute @ ..60))) => Ok(Duration::from_secs(hour * 3600 + minute * 60)),
        _ => Err("expected a time in UTC from 00:00 to 23:59"),
    }
}

pub(super) fn schedule(at: &ClusterSpec, a: &ScheduleArgs, output: Output) -> Result<()> {
    let assumes_yes = matches!(&a.command, Command::Set(set) if set.yes);
    let cluster = Terminal::default().assuming_yes(assumes_yes).manage(at);
    let backups = cluster.backups();
    match &a.command {
        Command::Set(a) => set(&cluster, a, output)?,
        Command::List => {
            let listing = backups.schedules()?;
            output.table(
                printed::backups::schedules(&listing),
                &table(&listing),
                "The cluster has no backup schedules.",
            );
            let all = listing.schedules.iter().flat_map(|schedule| problems(schedule, listing.now));
            all.filter(|_| !output.is_json).for_each(|(code, text)| println!("[{code}] {text}"));
        }
        Command::Show { name } => show(&cluster, name, output)?,
        Command::Run { name, no_wait: true } => {
            backups.request_run(name)?;
            output.line(json!({ "name": name }), &format!("Requested a run of schedule `{name}`."));
        }
        Command::Run { name, no_wait: false } => {
            let time = backups.request_run(name)?;
            let schedule = backups.wait_for_schedule(name, time)?;
            let last = schedule.runs.last.clone().unwrap_or_default();
            let [read, uploaded] = [last.totals.read, last.totals.uploaded].map(units::bytes);
            let text = format!("Schedule `{name}` has run on {}: read {read}, uploaded {uploaded}.", last.host);
            output.line(printed::backups::schedule(&schedule, last.ended.unwrap_or(time)), &text);
        }
        Command::Pause { name } | Command::Resume { name } => {
            let is_paused = matches!(a.command, Command::Pause { .. });
            backups.pause_schedule(name, is_paused)?;
            let text = format!("{} schedule `{name}`.", if is_paused { "Paused" } else { "Resumed" });
            output.line(json!({ "name": name, "paused": is_paused }), &text);
        }
        Command::Remove { name, yes } => {
            let remove = |cluster: &Cluster| Ok(cluster.backups().remove_schedule(name)?);
            destructive::backups::schedule_removal(name).run(&cluster, *yes, remove)?;
            output.line(json!({ "name": name }), &format!("Removed schedule `{name}`. Its backups remain."));
        }
    }
    Ok(())
}

fn name_volumes(all: &[String]) -> String {
    match all.len().saturating_sub(VOLUMES_SHOWN) {
        _ if all.is_empty() => "none".into(),
        0 => all.join(" "),
        more => format!("{} and {more} more", all[..VOLUMES_SHOWN].join(" ")),
    }
}

fn set(cluster: &Cluster, a: &Set, output: Output) -> Result<()> {
    let options = ScheduleOptions {
        target: a.target.target.clone(),
        interval: Duration::from_secs(a.every),
        time_of_day: a.at.unwrap_or_default(),
        retention: a.keep,
        minimum_age: a.keep_within,
        volumes: a.volumes.clone(),
        exclude: a.exclude.clone(),
        is_together: a.together,
        has_metadata: a.metadata,
        rate: a.rate,
        read_back: a.read_back.unwrap_or(0),
    };
    let name = &a.name;
    let change = match a.dry_run {
        true => cluster.backups().preview_schedule(name, &options)?,
        false => {
            let set = |cluster: &Cluster| Ok(cluster.backups().set_schedule(name, &options)?);
            destructive::backups::schedule_change(name, &options).run(cluster, a.yes, set)?
        }
    };
    let ScheduleChange { volumes, directories, minimum_age, deselected, expiring, .. } = change;
    let has_paths = a.volumes.iter().any(|pattern| is_path(pattern));
    if has_paths && directories.is_empty() {
        eprintln!(
            "pstorage: warning: the schedule selects no directory yet; give its path in the cluster, as `pstorage fs ls` shows it"
        );
    } else if volumes.is_empty() && directories.is_empty() && !(a.metadata && a.volumes.is_empty()) {
        eprintln!(
            "pstorage: warning: the schedule selects no volume yet; quote a pattern such as 'vm-*', so that the shell keeps it"
        );
    }
    let keep_within = (minimum_age > 0).then(|| interval_text(minimum_age));
    let mut keeps = a.keep.map_or("all backups".into(), |policy| policy.to_string());
    keeps.extend(keep_within.iter().map(|age| format!(" and all backups younger than {age}")));
    let (run, keep) = if a.dry_run { ("would run", "keep") } else { ("runs", "keeps") };
    let mut text = format!(
        "Schedule `{name}` {run} every {}, and {keep} {keeps}. Volumes: {}.",
        interval_text(a.every),
        name_volumes(&volumes)
    );
    if !directories.is_empty() {
        text += &format!(" Directories: {}.", escape::text(&name_volumes(&directories)));
    }
    let json = json!({
        "name": name, "volumes": volumes, "directories": directories, "keep_within": keep_within, "deselected": deselected,
        "expiring": list_json(&expiring),
    });
    output.line(json, &text);
    if a.dry_run && !output.is_json {
        if !deselected.is_empty() {
            println!("It would no longer back up: {}.", escape::text(&name_volumes(&deselected)));
        }
        if expiring.is_empty() {
            println!("The change would delete no backup.");
        } else {
            println!("The change would delete these backups:");
            super::table(&expiring).print();
        }
    }
    Ok(())
}

fn show(cluster: &Cluster, name: &str, output: Output) -> Result<()> {
    let listing = cluster.backups().schedules()?;
    let schedule = listing.get(name)?;
    let volumes = cluster.backups().scheduled_volumes(schedule)?;
    let mut json = printed::backups::schedule(schedule, listing.now);
    json["volumes"] = json!(volumes);
    let directories = cluster.backups().scheduled_directories(schedule)?;
    json["directories"] = json!(directories);
    let paths =
        (!directories.is_empty()).then(|| ("directories", escape::text(&name_volumes(&directories)).to_string()));
    let fields = details(schedule, listing.now).into_iter().chain([("volumes", name_volumes(&volumes))]).chain(paths);
    let lines = fields.map(|(label, value)| format!("{:<15}{value}", format!("{label}:")));
    let warnings = problems(schedule, listing.now).into_iter().map(|(code, text)| format!("[{code}] {text}"));
    output.lines(json, lines.chain(warnings));
    Ok(())
}

/// Run the cluster's backup schedules on this host.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl backup scheduler

It needs a server key. With systemd, it is the unit pstorage-backups, which starts with the agent. Otherwise the agent runs it once the
cluster has a schedule or, if the user _pstorage exists, a target.

It also reads and writes targets in directories for this host's dashboard, which may not do that itself.")]
pub struct Scheduler {
    /// Stop when the parent process exits.
    #[arg(long)]
    exit_with_parent: bool,
}

/// Prepares a process that copies data in the background, and returns its stop signal.
pub fn start_in_background(role: &str, exits_with_parent: bool) -> Result<SignalFlag> {
    host::allocator::use_one_heap();
    lifecycle::stop_with_parent(exits_with_parent)?;
    lifecycle::logging::log_as_server(role.into());
    host::open_files::raise_limit();
    // An agent's child inherits its protection from the OOM killer. The process works without either change.
    _ = std::fs::write("/proc/self/oom_score_adj", "0");
    _ = rustix::process::setpriority_process(None, SCHEDULER_PRIORITY);
    let stop = SignalFlag::install().context("failed to install signal handlers")?;
    host::allocator::spawn_trim_thread().context("failed to start a thread")?;
    Ok(stop)
}

pub(super) fn scheduler(at: &ClusterSpec, a: &Scheduler) -> Result<()> {
    let stop = start_in_background("backups", a.exit_with_parent)?;
    if session::location::is_witness() {
        tracing::info!("this host is a witness, and runs no backups");
        return Ok(());
    }
    let at = ClusterSpec { name: Some(at.name()?.into()), ..at.clone() };
    let cluster = Cluster::new(at.clone());
    let save_metadata = move |file: &std::path::Path| meta_recovery::backup(&at, file, None, &Unattended).map(drop);
    Ok(cluster.backups().run_scheduler(save_metadata, || stop.is_set())?)
}
