//! Mirrors of volumes in another cluster.

use super::background;
use super::mirror_peers::texts;
use crate::caller::Needs;
use crate::input::{Body, Path, Query, Retry};
use crate::output::{Accepted, Created, Json};
use crate::paging::{Page, Paging};
use crate::values::{Int, Interval, MirrorName, PeerName, Rate, Time, VolumeName};
use crate::{Call, Destruction, Error, destructive};
use manage::mirrors::{Change, Mirrors, Outcome, Settings, Status};
use manage::{ErrorKind, Observer};
use overview::mirrors::{problem, progress, role, state};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, JsonSchema)]
pub struct InMirror {
    mirror: MirrorName,
}

#[derive(Serialize, JsonSchema)]
pub struct Mirror {
    name: String,
    /// What this cluster is: `primary` or `copy`.
    role: &'static str,
    peer: String,
    volumes: Vec<String>,
    /// The added volumes that are being sent for the first time. They are not yet part of the copy.
    joining: Vec<String>,
    /// In seconds.
    interval: u64,
    rate: Option<u64>,
    paused: bool,
    running: bool,
    /// One of `ok`, `initial`, `waiting`, `switching`, `paused`, `failing`, `overdue` and `conflict`. More may be added.
    state: &'static str,
    /// The instant of the newest complete copy.
    last_complete: Option<Time>,
    /// The age of that copy, in seconds.
    lag: Option<u64>,
    progress: Option<MirrorProgress>,
    /// The transfer in progress, or else the last one. Only the primary has it.
    last_transfer: Option<MirrorTransfer>,
    /// The warning that `pstorage status` shows about it.
    problem: Option<MirrorProblem>,
    /// Only in the response to its creation, such as that the peer lacks space.
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<String>>,
}

#[derive(Serialize, JsonSchema)]
struct MirrorProgress {
    /// The volume that is being sent.
    volume: String,
    /// The offset that the transfer has reached.
    done: u64,
    total: u64,
}

#[derive(Serialize, JsonSchema)]
struct MirrorProblem {
    /// Such as `mirror-overdue`.
    code: &'static str,
    message: String,
}

#[derive(Serialize, JsonSchema)]
struct MirrorTransfer {
    /// The host that sends it.
    host: String,
    started: Time,
    /// Null while it runs, and after a crash.
    ended: Option<Time>,
    /// In bytes, after compression.
    sent: u64,
}

pub fn describe(status: &Status) -> Mirror {
    let attempt = &status.attempt;
    let last_transfer = (status.mirror.is_primary() && attempt.started > 0).then(|| MirrorTransfer {
        host: attempt.host.clone(),
        started: Time(attempt.started),
        ended: attempt.ended.map(Time),
        sent: attempt.sent,
    });
    let mirror = status.mirror.clone();
    Mirror {
        name: status.name.clone(),
        role: role(status),
        volumes: mirror.names_of(&mirror.volumes),
        joining: mirror.names_of(&mirror.joining),
        peer: mirror.peer,
        interval: mirror.settings.interval,
        rate: mirror.settings.rate,
        paused: mirror.is_paused,
        running: status.is_running,
        state: state(status),
        last_complete: mirror.complete.map(|point| Time(point.time)),
        lag: status.lag(),
        progress: progress(status).map(|now| MirrorProgress {
            volume: now.volume.clone(),
            done: now.done,
            total: now.total,
        }),
        last_transfer,
        problem: problem(status).map(|(code, message)| MirrorProblem { code: code.name(), message }),
        warnings: None,
    }
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<Mirror>>, Error> {
    Ok(Json(paging.page(call.cluster.mirrors().list()?.mirrors.iter().map(describe), |mirror| &mirror.name)))
}

pub fn get(call: Call, Path(at): Path<InMirror>) -> Result<Json<Mirror>, Error> {
    Ok(Json(describe(call.cluster.mirrors().list()?.get(&at.mirror)?)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMirror {
    name: MirrorName,
    peer: PeerName,
    /// 1 to 64 volumes.
    volumes: Vec<VolumeName>,
    /// In seconds.
    interval: Interval,
    /// The most bytes per second to send.
    rate: Option<Rate>,
}

pub fn add(call: Call, Body(new): Body<NewMirror>) -> Result<Created<Mirror>, Error> {
    let (mut volumes, settings) =
        (texts(new.volumes), Settings { interval: new.interval.get(), rate: new.rate.map(Int::get) });
    volumes.sort();
    let is_same = |Status { mirror, .. }: &&Status| {
        (&mirror.names_of(&mirror.volumes), &mirror.peer, mirror.settings) == (&volumes, &new.peer.0, settings)
    };
    if let Some(existing) = call.cluster.mirrors().list()?.get(&new.name).ok().filter(is_same) {
        return Ok(Created { value: describe(existing), is_new: false });
    }
    let added = call.cluster.mirrors().add(&new.name, &volumes, Some(&new.peer), settings)?;
    let warnings = Some(call.monitor.status().warnings).filter(|all| !all.is_empty());
    Ok(Created { value: Mirror { warnings, ..describe(&added.status) }, is_new: true })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MirrorChange {
    /// In seconds.
    interval: Option<Interval>,
    /// The most bytes per second to send, or 0 for no limit.
    rate: Option<Int<0, { 1 << 50 }>>,
    paused: Option<bool>,
    /// All volumes that it is to have. The copy of a removed one becomes an ordinary volume of the peer.
    volumes: Option<Vec<VolumeName>>,
}

pub fn change(call: Call, (Path(at), Body(new)): (Path<InMirror>, Body<MirrorChange>)) -> Result<Json<Mirror>, Error> {
    let change = Change { interval: new.interval.map(Int::get), rate: new.rate.map(Int::get), is_paused: new.paused };
    if let Some(wanted) = new.volumes.map(texts) {
        let mirror = call.cluster.mirrors().list()?.get(&at.mirror)?.mirror.clone();
        let present = mirror.all_members().map(|member| mirror.name_of(member).to_owned());
        let removed = Vec::from_iter(present.filter(|name| !wanted.contains(name)));
        call.cluster.mirrors().change_volumes(&at.mirror, &wanted, &removed, change)?;
    }
    Ok(Json(describe(&call.cluster.mirrors().set(&at.mirror, change)?.status)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MirrorRemoval {
    /// Does not return a copy to its last complete recovery point. Its volumes may then be incomplete.
    #[serde(default)]
    as_is: bool,
}

pub fn removal((Path(at), _): &(Path<InMirror>, Query<MirrorRemoval>)) -> Destruction {
    destructive::mirrors::removal(std::slice::from_ref(&at.mirror.0))
}

pub fn delete(call: Call, (Path(at), Query(how)): (Path<InMirror>, Query<MirrorRemoval>)) -> Result<(), Error> {
    Ok(call.cluster.mirrors().remove(&at.mirror, how.as_is).map(drop)?)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MirrorTest {
    /// The clones are named `VOLUME-SUFFIX`.
    suffix: VolumeName,
}

#[derive(Serialize, JsonSchema)]
pub struct MirrorClones {
    /// The instant whose content they have.
    time: Time,
    volumes: Vec<String>,
}

pub fn test(
    call: Call,
    (Path(at), Body(how)): (Path<InMirror>, Body<MirrorTest>),
) -> Result<Json<MirrorClones>, Error> {
    let (point, volumes) = call.cluster.mirrors().test(&at.mirror, &how.suffix)?;
    Ok(Json(MirrorClones { time: Time(point.time), volumes }))
}

fn start(
    call: Call,
    (Path(at), retry): (Path<InMirror>, Retry),
    work: fn(Mirrors, &str) -> manage::Result<Outcome>,
) -> Result<Accepted, Error> {
    let monitor = call.monitor.clone();
    background::start(call, (Needs::NoScope, None), retry, move |cluster| {
        cluster.mirrors().list()?.get(&at.mirror)?;
        monitor.enable_cancellation()?;
        let Outcome { status, preserved, .. } = work(cluster.mirrors(), &at.mirror)?;
        let volumes = status.mirror.names_of(&status.mirror.volumes);
        Ok(volumes.iter().filter_map(|volume| Some(format!("{volume}@{}", preserved.as_ref()?))).collect())
    })
}

pub fn sync(call: Call, input: (Path<InMirror>, Retry)) -> Result<Accepted, Error> {
    start(call, input, |mirrors, name| mirrors.sync(name))
}

pub fn switch(call: Call, input: (Path<InMirror>, Retry)) -> Result<Accepted, Error> {
    start(call, input, |mirrors, name| mirrors.switch(name))
}

pub fn fail_back(call: Call, input: (Path<InMirror>, Retry)) -> Result<Accepted, Error> {
    start(call, input, |mirrors, name| mirrors.fail_back(name))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Promotion {
    /// It must be true, which accepts that the newest writes are missing.
    force: bool,
    /// Keeps the present content after a restore of the metadata, or if there is no usable recovery point.
    #[serde(default)]
    as_is: bool,
}

pub fn promote(
    call: Call,
    (at, Body(how), retry): (Path<InMirror>, Body<Promotion>, Retry),
) -> Result<Accepted, Error> {
    if !how.force {
        return Err(Error::of(
            ErrorKind::InvalidInput,
            "a promotion lacks the newest writes; set `force`, or switch in the primary cluster",
        ));
    }
    match how.as_is {
        true => start(call, (at, retry), |mirrors, name| mirrors.force_promotion(name, true)),
        false => start(call, (at, retry), |mirrors, name| mirrors.force_promotion(name, false)),
    }
}
