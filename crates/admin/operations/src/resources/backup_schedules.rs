//! The cluster's backup schedules. The hosts' schedulers run them, and not this server.

use super::backups::Backup;
use super::{background, backup_targets};
use crate::caller::Needs;
use crate::input::{Body, Path, Query, Retry};
use crate::output::{Accepted, Created, Json, Remote};
use crate::paging::{Page, Paging};
use crate::values::{
    Age, BackupPattern, BackupScheduleName, BackupTargetName, Int, Interval, Rate, RetentionPolicy, Time,
};
use crate::{Call, Destruction, Error, destructive};
use manage::Observer;
use manage::backups::{Attempt, Schedule, ScheduleChange, ScheduleOptions};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Deserialize, JsonSchema)]
pub struct InBackupSchedule {
    schedule: BackupScheduleName,
}

#[derive(Serialize, JsonSchema)]
pub struct BackupSchedule {
    name: String,
    target: String,
    /// In seconds.
    interval: u64,
    /// The seconds after midnight UTC at which a run is due.
    time_of_day: u64,
    /// Null if it deletes no backup.
    retention: Option<String>,
    /// No backup expires before it is so many seconds old.
    keep_within: u64,
    patterns: Vec<String>,
    exclude: Vec<String>,
    together: bool,
    metadata: bool,
    rate: Option<u64>,
    /// The percentage of the target's data that it downloads each week.
    read_back: u8,
    /// The backups that were the newest at its last check have been read back completely at this time or later.
    proved: Option<Time>,
    /// The number of volumes and directories whose newest backup had not been read back completely at its last check.
    unproved: Option<u32>,
    paused: bool,
    /// A restore of the metadata has paused it.
    held: bool,
    running: bool,
    /// One of `waiting`, `running`, `ok`, `paused`, `held`, `failing` and `overdue`. More may be added.
    state: &'static str,
    /// Everything that it selects has a backup from this time or later.
    last_complete: Option<Time>,
    /// When the next run is due.
    next_run: Option<Time>,
    /// The run in progress, or else the last one.
    last_run: Option<BackupRun>,
    /// The first few failures of the last run that has ended.
    failures: Vec<BackupFailure>,
    /// The warnings that `pstorage status` shows about it.
    problems: Vec<BackupProblem>,
}

#[derive(Serialize, JsonSchema)]
struct BackupRun {
    host: String,
    started: Time,
    /// Null while it runs, and after a crash.
    ended: Option<Time>,
    /// What it is doing, such as `backing up vm1`.
    activity: Option<String>,
    /// The bytes that the activity has processed.
    done: Option<u64>,
    total: Option<u64>,
    /// The number of volumes and directories that it has selected.
    volumes: u32,
    /// The number of backups that it has created.
    created: u32,
    /// The number of backups that it has deleted.
    expired: u32,
    read: u64,
    uploaded: u64,
    /// The number of requests to the target.
    requests: u64,
}

#[derive(Serialize, JsonSchema)]
struct BackupFailure {
    /// A volume, or the path of a directory. Null if it concerns the whole run.
    volume: Option<String>,
    cause: String,
}

#[derive(Serialize, JsonSchema)]
struct BackupProblem {
    /// Such as `backup-overdue`.
    code: &'static str,
    message: String,
}

#[derive(Serialize, JsonSchema)]
pub struct BackupScheduleDetails {
    #[serde(flatten)]
    schedule: BackupSchedule,
    /// The volumes that match its patterns or name it.
    volumes: Vec<String>,
    /// The paths of the directories that it selects.
    directories: Vec<String>,
    /// The warnings about the change that this request has made.
    warnings: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
pub struct BackupSchedulePreview {
    /// The volumes that it would select.
    volumes: Vec<String>,
    directories: Vec<String>,
    /// In seconds.
    keep_within: u64,
    /// The volumes and directories that it would no longer back up. `.metadata` stands for the cluster's metadata.
    deselected: Vec<String>,
    /// The backups that would expire only because of the change.
    expiring: Vec<Backup>,
    warnings: Vec<String>,
}

impl BackupRun {
    fn new(Attempt { host, started, ended, progress, totals }: Attempt, is_running: bool) -> BackupRun {
        let progress = progress.filter(|_| is_running);
        BackupRun {
            host,
            started: Time(started),
            ended: ended.map(Time),
            done: progress.as_ref().map(|progress| progress.done),
            total: progress.as_ref().map(|progress| progress.total),
            activity: progress.map(|progress| progress.activity),
            volumes: totals.volumes,
            created: totals.created,
            expired: totals.expired,
            read: totals.read,
            uploaded: totals.uploaded,
            requests: totals.requests,
        }
    }
}

impl BackupSchedule {
    pub(crate) fn new(schedule: &Schedule, now: u64) -> BackupSchedule {
        let Schedule { name, definition, runs, is_running } = schedule.clone();
        let (failures, problems) = (runs.failed.into_iter(), overview::backups::problems(schedule, now).into_iter());
        let read_back = overview::backups::read_back(schedule);
        BackupSchedule {
            name,
            target: definition.target,
            interval: definition.interval,
            // The offset of a weekly schedule also has its day.
            time_of_day: definition.offset % 86_400,
            retention: definition.retention.map(|policy| policy.to_string()),
            keep_within: definition.minimum_age,
            patterns: definition.volumes,
            exclude: definition.exclude,
            together: definition.is_together,
            metadata: definition.has_metadata,
            rate: definition.rate,
            read_back: definition.read_back,
            proved: read_back.and_then(|state| state.proved).map(Time),
            unproved: read_back.map(|state| state.unproved),
            paused: definition.is_paused,
            held: schedule.is_held(),
            running: is_running,
            state: overview::backups::state(schedule, now),
            last_complete: runs.complete.map(Time),
            next_run: schedule.due_time(now).map(|due| Time(due.max(now))),
            last_run: runs.last.map(|last| BackupRun::new(last, is_running)),
            failures: failures.map(|failure| BackupFailure { volume: failure.volume, cause: failure.cause }).collect(),
            problems: problems.map(|(code, message)| BackupProblem { code: code.name(), message }).collect(),
        }
    }
}

type Reply = Result<Json<BackupScheduleDetails>, Error>;

fn details(call: &Call, name: &str) -> Result<BackupScheduleDetails, Error> {
    let listing = call.cluster.backups().schedules()?;
    let found = listing.get(name)?;
    let volumes = call.cluster.backups().scheduled_volumes(found)?;
    let directories = call.cluster.backups().scheduled_directories(found)?;
    let warnings = call.monitor.status().warnings;
    Ok(BackupScheduleDetails { schedule: BackupSchedule::new(found, listing.now), volumes, directories, warnings })
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<BackupSchedule>>, Error> {
    let listing = call.cluster.backups().schedules()?;
    let all = listing.schedules.iter().map(|schedule| BackupSchedule::new(schedule, listing.now));
    Ok(Json(paging.page(all, |schedule| &schedule.name)))
}

pub fn get(call: Call, Path(at): Path<InBackupSchedule>) -> Reply {
    details(&call, &at.schedule).map(Json)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewBackupSchedule {
    target: BackupTargetName,
    /// In seconds.
    interval: Interval,
    /// The seconds after midnight UTC at which a run is due. It needs an interval of whole days, or one that divides a day.
    time_of_day: Option<Int<0, 86_399>>,
    /// Keeps a volume's last backup of each of so many hours, days, weeks, months and years. By default, all backups stay.
    retention: Option<RetentionPolicy>,
    /// Also keeps every backup that is younger than so many seconds. By default, a schedule keeps its value. A new one gets a day,
    /// unless `retention` has a count of recent backups.
    keep_within: Option<Age>,
    /// Volume names in which `*` stands for any text. A volume can also name the schedule in its `backup_schedule`. A pattern that
    /// starts with `/` selects directories, and may have a `*` in its last name.
    patterns: Option<Vec<BackupPattern>>,
    /// The patterns of volumes that `patterns` does not select after all.
    exclude: Option<Vec<BackupPattern>>,
    /// Backs up all volumes at one instant, in one backup.
    #[serde(default)]
    together: bool,
    /// Also backs up the cluster's metadata.
    #[serde(default)]
    metadata: bool,
    /// The most bytes per second that a run reads.
    rate: Option<Rate>,
    /// Each week, it downloads and checks the target's new data, and this percentage of all. By default, it downloads none.
    read_back: Option<Int<0, 100>>,
}

fn unchecked_options(new: &NewBackupSchedule) -> Result<ScheduleOptions, Error> {
    let texts = |all: &Option<Vec<BackupPattern>>| all.iter().flatten().map(|pattern| pattern.0.clone()).collect();
    Ok(ScheduleOptions {
        interval: Duration::from_secs(new.interval.get()),
        time_of_day: Duration::from_secs(new.time_of_day.map_or(0, Int::get)),
        retention: new.retention.as_ref().map(RetentionPolicy::get).transpose()?,
        minimum_age: new.keep_within.map(|age| Duration::from_secs(age.get())),
        volumes: texts(&new.patterns),
        exclude: texts(&new.exclude),
        is_together: new.together,
        has_metadata: new.metadata,
        rate: new.rate.map(Int::get),
        read_back: new.read_back.map_or(0, |percent| percent.get()),
        target: Some(new.target.0.clone()),
    })
}

fn options(call: &Call, new: NewBackupSchedule) -> Result<ScheduleOptions, Error> {
    let options = unchecked_options(&new)?;
    // A target of this host alone would otherwise be copied into the cluster.
    backup_targets::find(&call.cluster, &new.target)?;
    Ok(options)
}

pub fn preview(
    call: Call,
    (Path(at), Body(new)): (Path<InBackupSchedule>, Body<NewBackupSchedule>),
) -> Result<Remote<BackupSchedulePreview>, Error> {
    let target = new.target.0.clone();
    let options = options(&call, new)?;
    let preview = || Ok(call.cluster.backups().preview_schedule(&at.schedule, &options)?);
    let change = backup_targets::within_timeout(&call, &target, preview)?;
    let warnings = [change.warnings(&at.schedule), call.monitor.status().warnings].concat();
    let ScheduleChange { volumes, directories, minimum_age: keep_within, deselected, expiring, .. } = change;
    let expiring = expiring.iter().map(Backup::from).collect();
    Ok(Remote(BackupSchedulePreview { volumes, directories, keep_within, deselected, expiring, warnings }))
}

pub fn change((Path(at), Body(new)): &(Path<InBackupSchedule>, Body<NewBackupSchedule>)) -> Option<Destruction> {
    Some(destructive::backups::schedule_change(&at.schedule, &unchecked_options(new).ok()?))
}

pub fn set(
    call: Call,
    (Path(at), Body(new)): (Path<InBackupSchedule>, Body<NewBackupSchedule>),
) -> Result<Created<BackupScheduleDetails>, Error> {
    let options = options(&call, new)?;
    let is_new = call.cluster.backups().schedules()?.find(&at.schedule).is_none();
    call.cluster.backups().set_schedule(&at.schedule, &options)?;
    Ok(Created { value: details(&call, &at.schedule)?, is_new })
}

pub fn removal(Path(at): &Path<InBackupSchedule>) -> Destruction {
    destructive::backups::schedule_removal(&at.schedule)
}

pub fn delete(call: Call, Path(at): Path<InBackupSchedule>) -> Result<(), Error> {
    Ok(call.cluster.backups().remove_schedule(&at.schedule)?)
}

pub fn pause(call: Call, at: Path<InBackupSchedule>) -> Reply {
    call.cluster.backups().pause_schedule(&at.0.schedule, true)?;
    get(call, at)
}

pub fn resume(call: Call, at: Path<InBackupSchedule>) -> Reply {
    call.cluster.backups().pause_schedule(&at.0.schedule, false)?;
    get(call, at)
}

pub fn run(call: Call, (Path(at), retry): (Path<InBackupSchedule>, Retry)) -> Result<Accepted, Error> {
    let monitor = call.monitor.clone();
    background::start(call, (Needs::NoScope, None), retry, move |cluster| {
        let time = cluster.backups().request_run(&at.schedule)?;
        monitor.enable_cancellation()?;
        cluster.backups().wait_for_schedule(&at.schedule, time)?;
        Ok(Vec::new())
    })
}
