//! The snapshots of volumes.

use super::identity::SameSnapshot;
use super::settings::same_variants;
use super::volumes::{InVolume, volume_of};
use crate::input::{Body, Path, Query, Retry};
use crate::output::{Created, Json};
use crate::paging::{Limit, Page, Paging, limit_or_default};
use crate::values::{Amount, FullSnapshotName, Int, SnapshotName, Time, VolumeName};
use crate::{Call, Caller, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::snapshots::SnapshotInfo;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const GROUP_MAX: usize = 64;

#[derive(Deserialize, JsonSchema)]
pub struct InSnapshot {
    pub volume: VolumeName,
    pub snapshot: SnapshotName,
}

impl InSnapshot {
    pub fn full_name(&self) -> String {
        format!("{}@{}", self.volume.0, self.snapshot.0)
    }
}

/// Whether the chunk servers or a csnap store keep the old blocks. A volume's first snapshot is native if that is possible.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    Native,
    Csnap,
}

same_variants!(Engine, manage::snapshots::Engine: Native, Csnap);

#[derive(Serialize, JsonSchema)]
pub struct Snapshot {
    volume: String,
    name: String,
    uuid: String,
    /// A later snapshot of the volume has a higher one.
    sequence: u32,
    size: u64,
    created: Time,
    priority: i8,
    /// The interval in seconds of the schedule that has taken it.
    schedule: Option<u64>,
    /// The bytes that were overwritten while it was the newest, if that is known.
    used: Option<u64>,
    /// The bytes that deleting it would free, if that is known.
    frees: Option<u64>,
    in_use: bool,
    /// It has lost data, or was taken of data that has, so parts of it may be zeros or outdated.
    damaged: bool,
    /// The volumes in the token's scope that read from it.
    clones: Vec<String>,
}

impl Snapshot {
    pub fn new(caller: &Caller, volume: &str, mut info: SnapshotInfo) -> Snapshot {
        info.clones.retain(|clone| caller.sees(clone));
        Snapshot::with_all_clones(volume, info)
    }

    pub fn with_all_clones(volume: &str, info: SnapshotInfo) -> Snapshot {
        let SnapshotInfo { snapshot, used, frees, is_open, is_damaged, clones, .. } = info;
        Snapshot {
            volume: volume.into(),
            name: snapshot.name,
            uuid: format!("{:032x}", snapshot.uuid),
            sequence: snapshot.id,
            size: snapshot.size,
            created: Time(snapshot.created),
            priority: snapshot.priority,
            schedule: snapshot.schedule,
            used,
            frees,
            in_use: is_open,
            damaged: is_damaged,
            clones,
        }
    }
}

fn find(call: &Call, full_name: &str) -> Result<SnapshotInfo, Error> {
    let (volume, name) = full_name.split_once('@').unwrap_or_default();
    let found = call.cluster.snapshots().list(volume)?.listing.snapshots.into_iter().find(|s| s.snapshot.name == name);
    found.ok_or_else(|| Error::not_found(format!("volume `{volume}` has no snapshot `{name}`")))
}

pub fn list(
    call: Call,
    (Path(at), Query(paging)): (Path<InVolume>, Query<Paging>),
) -> Result<Json<Page<Snapshot>>, Error> {
    let all = call.cluster.snapshots().list(&at.volume)?.listing.snapshots.into_iter();
    Ok(Json(paging.page(all.map(|info| Snapshot::new(&call.caller, &at.volume, info)), |snapshot| &snapshot.name)))
}

pub fn get(call: Call, Path(at): Path<InSnapshot>) -> Result<Json<Snapshot>, Error> {
    Ok(Json(Snapshot::new(&call.caller, &at.volume, find(&call, &at.full_name())?)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSnapshot {
    name: SnapshotName,
    engine: Option<Engine>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSnapshotGroup {
    /// One `VOLUME@NAME` for each volume.
    #[schemars(length(min = 1, max = GROUP_MAX), extend("uniqueItems" = true))]
    snapshots: Vec<FullSnapshotName>,
    engine: Option<Engine>,
}

#[derive(Serialize, JsonSchema)]
pub struct SnapshotGroup {
    /// Sorted by volume.
    items: Vec<Snapshot>,
}

fn take_all(
    call: &Call,
    names: &[&str],
    engine: Option<Engine>,
    Retry(retry): Retry,
) -> Result<Created<Vec<Snapshot>>, Error> {
    let uuid = |random| retry.as_ref().map_or(random, |fingerprint| fingerprint.uuid(random));
    let refusal = match call.cluster.snapshots().with_engine(engine.map(Into::into)).take_with_uuids(names, uuid) {
        Ok(_) => None,
        // The first attempt may have taken the last snapshot that the volume can have.
        Err(e)
            if retry.is_some()
                && matches!(e.kind(), ErrorKind::Exists | ErrorKind::InvalidInput | ErrorKind::NoSpace) =>
        {
            Some(Error::from(e))
        }
        Err(e) => return Err(e.into()),
    };
    let read = |name: &&str| match (find(call, name), refusal.as_ref().zip(retry.as_ref())) {
        (Ok(info), Some((refusal, own))) if !own.has_made(info.snapshot.uuid) => Err(refusal.clone()),
        (Err(e), Some((refusal, _))) if e.is(ErrorKind::NotFound) => Err(refusal.clone()),
        (found, _) => Ok(Snapshot::new(&call.caller, volume_of(name), found?)),
    };
    Ok(Created { value: names.iter().map(read).collect::<Result<_, _>>()?, is_new: refusal.is_none() })
}

pub fn take(
    call: Call,
    (Path(at), Body(new), retry): (Path<InVolume>, Body<NewSnapshot>, Retry),
) -> Result<Created<Snapshot>, Error> {
    let name = InSnapshot { volume: at.volume, snapshot: new.name }.full_name();
    take_all(&call, &[&name], new.engine, retry)
        .map(|Created { mut value, is_new }| Created { value: value.remove(0), is_new })
}

pub fn take_group(
    call: Call,
    (Body(new), retry): (Body<NewSnapshotGroup>, Retry),
) -> Result<Created<SnapshotGroup>, Error> {
    let mut names = Vec::from_iter(new.snapshots.iter().map(|name| &**name));
    if !(1..=GROUP_MAX).contains(&names.len()) {
        return Err(Error::malformed(format!("`snapshots` must have 1 to {GROUP_MAX} names")));
    }
    names.iter().try_for_each(|name| call.caller.require_volume(volume_of(name)))?;
    names.sort_by_key(|name| volume_of(name));
    let Created { value: items, is_new } = take_all(&call, &names, new.engine, retry)?;
    Ok(Created { value: SnapshotGroup { items }, is_new })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SnapshotChange {
    /// With `when_full` set to `drop`, the snapshot of the lowest priority goes first.
    priority: Int<-128, 127>,
}

pub fn change(
    call: Call,
    (Path(at), Body(to)): (Path<InSnapshot>, Body<SnapshotChange>),
) -> Result<Json<Snapshot>, Error> {
    // A name that is no volume's could be taken for the id of a store.
    find(&call, &at.full_name())?;
    call.cluster.stores().set_priority(&at.volume, &at.snapshot, to.priority.get())?;
    get(call, Path(at))
}

pub fn deletion((Path(at), _): &(Path<InSnapshot>, Query<SameSnapshot>)) -> Destruction {
    destructive::snapshots::deletion(&at.full_name())
}

pub fn delete(call: Call, (Path(at), Query(same)): (Path<InSnapshot>, Query<SameSnapshot>)) -> Result<(), Error> {
    let call = call.expecting(same);
    let name = at.full_name();
    let Err(refusal) = call.cluster.snapshots().delete(&name) else { return Ok(()) };
    if refusal.names_clone() && find(&call, &name)?.clones.iter().any(|clone| !call.caller.sees(clone)) {
        let message = format!("cannot delete snapshot `{name}`: it has a clone outside the token's scope");
        return Err(Error::of(ErrorKind::InUse, message));
    }
    Err(refusal.into())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Comparison {
    /// Another snapshot of the volume. By default the volume itself, which must be detached.
    to: Option<SnapshotName>,
    /// The `next` of the previous page.
    after: Option<Amount>,
    /// The most items in the page. The default is 1000.
    limit: Option<Limit>,
}

#[derive(Serialize, JsonSchema)]
struct Extent {
    offset: u64,
    length: u64,
}

#[derive(Serialize, JsonSchema)]
pub struct ExtentPage {
    /// Of the newer of the two.
    size: u64,
    /// Sorted by offset.
    items: Vec<Extent>,
    /// The `after` for the next page, or null if this is the last.
    next: Option<u64>,
}

pub fn changes(
    call: Call,
    (Path(at), Query(query)): (Path<InSnapshot>, Query<Comparison>),
) -> Result<Json<ExtentPage>, Error> {
    let (after, limit, mut items) = (query.after.map_or(0, Int::get), limit_or_default(query.limit), Vec::new());
    let other = query.to.map_or(at.volume.0.clone(), |name| format!("@{}", name.0));
    let size = call.cluster.snapshots().diff(&at.full_name(), &other, |bytes| {
        let offset = bytes.start.max(after);
        if offset < bytes.end && items.len() <= limit {
            items.push(Extent { offset, length: bytes.end - offset });
        }
    })?;
    let next = items.get(limit).map(|first| first.offset);
    items.truncate(limit);
    Ok(Json(ExtentPage { size, items, next }))
}
