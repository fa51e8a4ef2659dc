//! The snapshots of directories, and their schedules.

use super::background;
use super::directories::InDirectory;
use crate::input::{Body, Path, Query, Retry};
use crate::output::{Accepted, Created, Json};
use crate::values::{Int, Interval, RetentionPolicy, SnapshotName, Time};
use crate::{Call, Destruction, Error, Needs, destructive};
use manage::ErrorKind;
use manage::files::{self, FileSnapshots, Snapshot};
use manage::snapshots::Retention;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, JsonSchema)]
pub struct InDirectorySnapshot {
    snapshot: SnapshotName,
}

impl InDirectorySnapshot {
    fn of<'a>(&'a self, directory: &'a InDirectory) -> files::SnapshotName<'a> {
        files::SnapshotName { path: &directory.path, name: &self.snapshot }
    }
}

#[derive(Serialize, JsonSchema)]
pub struct DirectorySnapshot {
    name: String,
    uuid: String,
    /// The size of all files at that time.
    size: u64,
    created: Time,
    /// The interval in seconds of the schedule that has taken it.
    schedule: Option<u64>,
    /// It has been deleted, and remains only for its clones.
    deleted: bool,
    /// It has lost data, or was taken of data that has.
    damaged: bool,
}

impl From<&Snapshot> for DirectorySnapshot {
    fn from(snapshot: &Snapshot) -> DirectorySnapshot {
        DirectorySnapshot {
            name: snapshot.name.clone(),
            uuid: format!("{:032x}", snapshot.uuid),
            size: snapshot.size,
            created: Time(snapshot.created),
            schedule: snapshot.schedule,
            deleted: snapshot.is_deleted,
            damaged: snapshot.is_damaged,
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub struct DirectorySchedule {
    /// In seconds.
    interval: u64,
    /// The most snapshots that stay.
    keep: u32,
    /// Which snapshots stay, such as `24h,14d`. A count without a unit keeps that many of the newest.
    retention: String,
}

impl DirectorySchedule {
    pub fn new(interval: u64, retention: Retention) -> DirectorySchedule {
        DirectorySchedule { interval, keep: retention.kept_max(), retention: retention.to_string() }
    }
}

#[derive(Serialize, JsonSchema)]
pub struct DirectorySnapshots {
    /// Oldest first. There are at most 4096.
    snapshots: Vec<DirectorySnapshot>,
    schedules: Vec<DirectorySchedule>,
}

impl From<&FileSnapshots> for DirectorySnapshots {
    fn from(all: &FileSnapshots) -> DirectorySnapshots {
        let schedule = |&(interval, retention): &(u64, Retention)| DirectorySchedule::new(interval, retention);
        DirectorySnapshots {
            snapshots: all.snapshots.iter().map(|info| DirectorySnapshot::from(&info.snapshot)).collect(),
            schedules: all.schedules.iter().map(schedule).collect(),
        }
    }
}

/// The functions for snapshots also accept files, and some of the cluster's own directories.
fn checked<'a>(call: &'a Call, directory: &InDirectory) -> Result<files::Files<'a>, Error> {
    call.cluster.files().find_directory(&directory.path)?;
    Ok(call.cluster.files())
}

pub fn list(call: Call, Query(directory): Query<InDirectory>) -> Result<Json<DirectorySnapshots>, Error> {
    let all = checked(&call, &directory)?.snapshots(&directory.path)?;
    Ok(Json(DirectorySnapshots::from(&all)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewDirectorySnapshot {
    name: SnapshotName,
}

pub fn take(
    call: Call,
    (Query(directory), Body(new)): (Query<InDirectory>, Body<NewDirectorySnapshot>),
) -> Result<Created<DirectorySnapshot>, Error> {
    let name = files::SnapshotName { path: &directory.path, name: &new.name };
    let taken = checked(&call, &directory)?.take_snapshots(&[name])?;
    let snapshot = taken.first().ok_or_else(|| Error::of(ErrorKind::Other, "the leader has reported no snapshot"))?;
    Ok(Created { value: snapshot.into(), is_new: true })
}

pub fn deletion((Path(at), Query(directory)): &(Path<InDirectorySnapshot>, Query<InDirectory>)) -> Destruction {
    destructive::directories::snapshot_deletion(at.of(directory))
}

pub fn delete(
    call: Call,
    (Path(at), Query(directory)): (Path<InDirectorySnapshot>, Query<InDirectory>),
) -> Result<(), Error> {
    checked(&call, &directory)?.delete_snapshot(at.of(&directory))?;
    Ok(())
}

pub fn rollback_destruction(
    (Path(at), Query(directory), _): &(Path<InDirectorySnapshot>, Query<InDirectory>, Retry),
) -> Destruction {
    destructive::directories::rollback(at.of(directory))
}

pub fn roll_back(
    call: Call,
    (Path(at), Query(directory), retry): (Path<InDirectorySnapshot>, Query<InDirectory>, Retry),
) -> Result<Accepted, Error> {
    checked(&call, &directory)?;
    background::start(call, (Needs::NoScope, None), retry, move |cluster| {
        let summary = cluster.files().roll_back(at.of(&directory))?;
        let restored = summary.files + summary.directories;
        Ok(vec![format!("entries removed or replaced: {}", summary.removed), format!("restored: {restored}")])
    })
}

#[derive(Deserialize, JsonSchema)]
pub struct InDirectorySchedule {
    /// In seconds.
    interval: Interval,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewDirectorySchedule {
    /// How many of its snapshots stay. Give either this or `retention`.
    keep: Option<Int<1, 254>>,
    /// Keeps the last snapshot of each of so many hours, days, weeks, months and years.
    retention: Option<RetentionPolicy>,
}

impl NewDirectorySchedule {
    fn retention(&self) -> Result<Retention, Error> {
        super::policies::retention_of(self.keep, self.retention.as_ref())
    }
}

type ScheduleInput = (Path<InDirectorySchedule>, Query<InDirectory>, Body<NewDirectorySchedule>);

pub fn schedule_change((Path(at), Query(directory), Body(new)): &ScheduleInput) -> Option<Destruction> {
    Some(destructive::directories::schedule_change(&directory.path, at.interval.get(), new.retention().ok()?))
}

pub fn set_schedule(
    call: Call,
    (Path(at), Query(directory), Body(new)): ScheduleInput,
) -> Result<Json<DirectorySchedule>, Error> {
    let retention = new.retention()?;
    checked(&call, &directory)?.set_schedule(&directory.path, at.interval.get(), Some(retention))?;
    Ok(Json(DirectorySchedule::new(at.interval.get(), retention)))
}

pub fn delete_schedule(
    call: Call,
    (Path(at), Query(directory)): (Path<InDirectorySchedule>, Query<InDirectory>),
) -> Result<(), Error> {
    Ok(checked(&call, &directory)?.set_schedule(&directory.path, at.interval.get(), None)?)
}
