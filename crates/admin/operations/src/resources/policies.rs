//! The schedules of a volume's snapshots, and the limit on their space.

use super::snapshots::{Engine, Snapshot};
use super::volumes::InVolume;
use crate::input::{Body, Path};
use crate::output::Json;
use crate::values::{Amount, Int, Interval, RetentionPolicy, VolumeName};
use crate::{Call, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::backups::Retention;
use manage::stores::{FullPolicy, UNLIMITED};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Whether writes fail or snapshots are dropped, once these have reached their limit.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum WhenFull {
    Fail,
    Drop,
}

#[derive(Serialize, JsonSchema)]
pub struct SnapshotPolicy {
    /// Null until something has decided it.
    engine: Option<Engine>,
    schedules: Vec<Schedule>,
    /// The space that the snapshots take in one replica, if that is known.
    used: Option<u64>,
    /// 0 means no limit.
    size_limit: u64,
    when_full: WhenFull,
    /// The deleted snapshots that remain for their clones.
    retained: Vec<Snapshot>,
    /// The offset at which an interrupted stream continues.
    resume: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct Schedule {
    /// In seconds.
    interval: u64,
    /// The most snapshots that stay.
    keep: u32,
    /// Which snapshots stay, such as `24h,14d`. A count without a unit keeps that many of the newest.
    retention: String,
}

type Reply = Result<Json<SnapshotPolicy>, Error>;

fn read(call: &Call, volume: &str) -> Reply {
    let all = call.cluster.snapshots().list(volume)?;
    let (engine, listing) = (all.engine.map(Engine::from), all.listing);
    let store = match matches!(engine, Some(Engine::Csnap)).then(|| call.cluster.stores().overview(Some(volume))) {
        // A clone has no store of its own.
        Some(Err(e)) if e.kind() == ErrorKind::NotFound => None,
        overview => overview.transpose()?.and_then(|overview| overview.details),
    };
    let (used, size_limit, when_full) = match (listing.native_space, store) {
        (Some(space), _) => (space.used, space.size_limit, space.when_full),
        (_, Some((_, status))) => (Some(status.used), status.catalog.size_limit, status.catalog.when_full),
        _ => (listing.snapshots.is_empty().then_some(0), UNLIMITED, FullPolicy::default()),
    };
    let schedules = listing.schedules.iter().map(|schedule| Schedule {
        interval: schedule.interval,
        keep: schedule.keep,
        retention: listing.retention_of(schedule).to_string(),
    });
    Ok(Json(SnapshotPolicy {
        engine,
        schedules: schedules.collect(),
        used,
        size_limit: if size_limit == UNLIMITED { 0 } else { size_limit },
        when_full: if when_full == FullPolicy::FailWrites { WhenFull::Fail } else { WhenFull::Drop },
        retained: listing.retained.into_iter().map(|info| Snapshot::new(&call.caller, volume, info)).collect(),
        resume: all.resume,
    }))
}

pub fn get(call: Call, Path(at): Path<InVolume>) -> Reply {
    read(&call, &at.volume)
}

/// What is absent stays as it is.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SnapshotPolicyChange {
    /// The most space that the snapshots may take in one replica, or 0 for no limit.
    size_limit: Option<Amount>,
    when_full: Option<WhenFull>,
}

pub fn change(call: Call, (Path(at), Body(to)): (Path<InVolume>, Body<SnapshotPolicyChange>)) -> Reply {
    // A name that is no volume's could be taken for the id of a store.
    call.cluster.volumes().attachment(&at.volume)?;
    let limit = to.size_limit.map(Int::get).map(|limit| if limit == 0 { UNLIMITED } else { limit });
    let policy = to.when_full.map(|policy| match policy {
        WhenFull::Fail => FullPolicy::FailWrites,
        WhenFull::Drop => FullPolicy::DropSnapshot,
    });
    call.cluster.stores().configure(&at.volume, limit, policy).map_err(|e| match e.kind() {
        // The limit is below what the snapshots use, so the request is at fault and not the cluster.
        ErrorKind::NoSpace => Error::of(ErrorKind::InvalidInput, format!("{e:#}")),
        _ => e.into(),
    })?;
    read(&call, &at.volume)
}

#[derive(Deserialize, JsonSchema)]
pub struct InSchedule {
    volume: VolumeName,
    /// In seconds.
    interval: Interval,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSchedule {
    /// How many of its snapshots stay. Give either this or `retention`.
    keep: Option<Int<1, 254>>,
    /// Keeps the last snapshot of each of so many hours, days, weeks, months and years. It needs native snapshots.
    retention: Option<RetentionPolicy>,
    engine: Option<Engine>,
}

impl NewSchedule {
    fn retention(&self) -> Result<Retention, Error> {
        retention_of(self.keep, self.retention.as_ref())
    }
}

pub(super) fn retention_of(keep: Option<Int<1, 254>>, policy: Option<&RetentionPolicy>) -> Result<Retention, Error> {
    match (keep, policy) {
        (Some(count), None) => Ok(Retention::newest(count.get())),
        (None, Some(policy)) => policy.get(),
        _ => Err(Error::of(ErrorKind::InvalidInput, "a schedule needs either `keep` or `retention`")),
    }
}

pub fn schedule_change((Path(at), Body(new)): &(Path<InSchedule>, Body<NewSchedule>)) -> Option<Destruction> {
    Some(destructive::snapshots::schedule_change(&at.volume, at.interval.get(), new.retention().ok()?))
}

pub fn set_schedule(call: Call, (Path(at), Body(new)): (Path<InSchedule>, Body<NewSchedule>)) -> Reply {
    let snapshots = call.cluster.snapshots().with_engine(new.engine.map(Into::into));
    snapshots.set_schedule(&at.volume, Duration::from_secs(at.interval.get()), new.retention()?)?;
    read(&call, &at.volume)
}

pub fn delete_schedule(call: Call, Path(at): Path<InSchedule>) -> Result<(), Error> {
    Ok(call.cluster.snapshots().remove_schedule(&at.volume, Duration::from_secs(at.interval.get()))?)
}
