//! `volume snapshot`, `snapshots`, `schedule`, `clone` and `flatten`, and the deletion of a snapshot.

use super::pipeline::Pipeline;
use super::settings::Settings;
use super::{CONNECT_TIMEOUT, Outcome, with_link};
use crate::files::fs::progress;
use crate::volumes::csnap::schedule::{interval_text, parse_interval};
use crate::volumes::csnap::show;
use anyhow::{Context, Result, bail, ensure};
use block::Access;
use connect::cluster::ClusterSpec;
use connect::link::Link;
use connect::snapshots::admin::{StoreAdmin, unexpected};
use connect::snapshots::manage::{self, Found, Member};
use connect::snapshots::rewrite::{self, Rewrite};
use connect::snapshots::{registry, restore};
use connect::volumes::{self, VolumeFile};
use connect::{ClusterStorage, Volume};
use csnap::protocol::{Admin, Reply};
use csnap_store::{CloneState, Schedule, StoreId};
use net::SignalFlag;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use terminal::units;
use wire::volume::SnapshotEvent;

/// All volumes of a command are paused together, and a pause is limited.
const GROUP_MAX: usize = 64;

/// Take snapshots of one or more volumes, all at the same instant.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume snapshot vm1@before-upgrade
  pstorage -c mycl volume snapshot db-data@monday db-log@monday

The volumes may be in use. A snapshot holds what a power failure at that instant would have left, and every acknowledged write.
Gateways and `export` take VOLUME@NAME as a read-only volume.
Snapshots need a running agent, and agents on two hosts to survive a failure.")]
pub struct Take {
    #[arg(required = true, value_name = "VOLUME@NAME")]
    names: Vec<String>,
}

/// Take snapshots of a volume regularly, and delete the old ones.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume schedule vm1 --every 1h --keep 24
  pstorage -c mycl volume schedule vm1 --every 1d --keep 7
  pstorage -c mycl volume schedule vm1 --every 1h --remove

A volume has one schedule for each interval. The first snapshot is taken at once, and the others at multiples of the interval in
UTC. One that is open or has clones is kept until that has ended.")]
pub struct SetSchedule {
    volume: String,
    /// The interval, such as 15m, 1h, 1d or 1w.
    #[arg(long, value_name = "INTERVAL", value_parser = parse_interval)]
    every: u64,
    /// The number of snapshots to keep.
    #[arg(long, value_name = "N", required_unless_present = "remove", value_parser = clap::value_parser!(u32).range(1..255))]
    keep: Option<u32>,
    /// End the schedule. Its snapshots stay.
    #[arg(long, conflicts_with = "keep")]
    remove: bool,
}

/// Create a writable volume from a snapshot, without copying it.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl volume clone debian@installed vm2

The clone reads from the snapshot whatever it has not written itself, so the snapshot cannot be deleted until its clones are deleted
or flattened.")]
pub struct MakeClone {
    #[arg(value_name = "VOLUME@NAME")]
    snapshot: String,
    new_name: String,
    #[command(flatten)]
    settings: Settings,
}

pub fn take(link: &mut Link, a: &Take) -> Result<Outcome> {
    // The order of the names is also that of the locks, so that two commands cannot wait for each other.
    let names = a.names.iter().map(|text| manage::parse_name(text)).collect::<Result<BTreeMap<_, _>>>()?;
    ensure!(names.len() == a.names.len(), "a volume is named twice; take one snapshot of each");
    ensure!(names.len() <= GROUP_MAX, "at most {GROUP_MAX} volumes can be named at once");
    let files = names.keys().map(|volume| volumes::get_for_change(link, volume)).collect::<Result<Vec<_>>>()?;
    files.iter().try_for_each(|file| rewrite::check_complete(link, file))?;
    let mut admins = files.iter().map(|file| manage::ensure_store(link, file)).collect::<Result<Vec<_>>>()?;
    let mut members = Vec::new();
    for ((admin, file), name) in admins.iter_mut().zip(&files).zip(names.values()) {
        members.push(Member::of_volume(admin, file, manage::new_snapshot(name, file.size)?));
    }
    let list = a.names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
    manage::take(link, &mut members).with_context(|| format!("cannot take snapshot {list}"))?;
    let describe = |(member, file): (&Member<'_>, &VolumeFile)| {
        manage::report(link, &file.name, SnapshotEvent::Taken(member.snapshot.name.clone()));
        let mut json = show::snapshot_json(&member.snapshot);
        json["volume"] = json!(file.name);
        json
    };
    let json = json!({ "snapshots": members.iter().zip(&files).map(describe).collect::<Value>() });
    Ok(Outcome { text: format!("Took snapshot {list}."), json })
}

pub fn list(at: &ClusterSpec, name: &str, as_json: bool) -> Result<()> {
    let (marks, admin) = with_link(at, |link| {
        let file = volumes::get(link, name)?;
        Ok((registry::marks(link, file.ino)?, manage::store_of(link, &file)?))
    })?;
    let rewrite = marks.incomplete.as_deref().map(Rewrite::parse);
    let resume = if let Some(Rewrite::Receive(progress)) = &rewrite { Some(progress.offset) } else { None };
    let json = json!({ "volume": name, "is_clone": marks.clone.is_some(), "incomplete": marks.incomplete.is_some(), "resume": resume });
    show::snapshots(admin, json, as_json)?;
    marks.incomplete.iter().filter(|_| !as_json).for_each(|mark| {
        println!("The volume cannot be attached. Unless a command is still at work, {}.", rewrite::explain(name, mark))
    });
    Ok(())
}

/// Returns a snapshot, and its volume with the change lock.
pub fn get_for_change(link: &mut Link, text: &str) -> Result<(VolumeFile, Found)> {
    let (volume, name) = manage::parse_name(text)?;
    let file = volumes::get_for_change(link, volume)?;
    manage::find(link, &file, name).map(|found| (file, found))
}

pub fn delete(link: &mut Link, text: &str) -> Result<Outcome> {
    let (file, mut found) = get_for_change(link, text)?;
    manage::delete(link, &mut found, true).with_context(|| format!("cannot delete snapshot `{text}`"))?;
    manage::report(link, &file.name, SnapshotEvent::Deleted(found.snapshot.name));
    manage::tidy_store(link, &file, &mut found.admin)?;
    Ok(Outcome {
        text: format!("Deleted snapshot `{text}`."),
        json: json!({ "name": text, "size": found.snapshot.size }),
    })
}

pub fn schedule(link: &mut Link, a: &SetSchedule) -> Result<Outcome> {
    let (file, every) = (volumes::get_for_change(link, &a.volume)?, interval_text(a.every));
    let missing =
        || format!("volume `{}` has no schedule with that interval; see `pstorage volume snapshots`", a.volume);
    let mut admin = if a.remove {
        manage::store_of(link, &file)?.with_context(missing)?
    } else {
        manage::ensure_store(link, &file)?
    };
    let exists = admin.status(Some(link))?.catalog.schedules.iter().any(|schedule| schedule.interval == a.every);
    ensure!(exists || !a.remove, missing());
    admin.call(Some(link), Admin::SetSchedule(Schedule { interval: a.every, keep: a.keep.unwrap_or(0) }))?;
    manage::tidy_store(link, &file, &mut admin)?;
    let text = match a.keep {
        Some(keep) => format!("Volume `{}` gets a snapshot every {every}, and keeps {keep}.", a.volume),
        None => format!("Volume `{}` no longer gets a snapshot every {every}.", a.volume),
    };
    Ok(Outcome { text, json: json!({ "volume": a.volume, "every": every, "keep": a.keep }) })
}

pub fn clone(link: &mut Link, a: &MakeClone) -> Result<Outcome> {
    let (origin, Found { mut admin, snapshot, .. }) = get_for_change(link, &a.snapshot)?;
    let file = volumes::prepare(link, &a.new_name, snapshot.size)?;
    a.settings.apply(link, &file)?;
    let device = volume::device_id(link.cluster, file.ino);
    let id = match admin.call(Some(link), Admin::AddClone { base: snapshot.uuid, device })? {
        Reply::Clone(id) => id,
        other => return Err(unexpected(&other)),
    };
    restore::record_base(link, file.ino, snapshot.uuid)?;
    registry::change_marks(link, file.ino, |marks| marks.clone = Some((admin.store.0, id)))?;
    volumes::publish(link, &file)?;
    super::warn_if_full(link, &file);
    manage::report(link, &origin.name, SnapshotEvent::Cloned { name: snapshot.name, clone: file.name.clone() });
    Ok(Outcome::of(
        &file,
        format!("Created volume `{}` of {} from `{}`.", file.name, units::bytes(file.size), a.snapshot),
    ))
}

pub fn flatten(at: &ClusterSpec, name: &str, quiet: bool) -> Result<Outcome> {
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("flatten {name}"))?;
    let file = volumes::get(&mut link, name)?;
    let Some((store, id)) = registry::marks(&mut link, file.ino)?.clone else {
        bail!("volume `{name}` is not a clone")
    };
    let (device, mut storage) = (connect::replacement::identity(&mut link, file.ino)?, ClusterStorage::new(link));
    storage.copy_on_read();
    let (volume, stop) = (Volume::open_in(storage, name, Access::ReadWrite)?, SignalFlag::install()?);
    ensure!(volume.info().id == device, "volume `{name}` was replaced in the meantime");
    let bar = progress::bar(quiet, file.size, "flattening");
    Pipeline::new(&volume, &stop)
        .read_allocated(0..file.size, |offset, _| {
            bar.set_position(offset);
            Ok(())
        })
        .with_context(|| format!("cannot flatten volume `{name}`, which is intact and still a clone"))?;
    bar.finish_and_clear();
    let mut link = volume.close()?;
    // The base's holes need no copy, because the clone's file reads as zeros there.
    let mut admin = StoreAdmin::open(at, StoreId(store))?;
    admin.call(Some(&mut link), Admin::EndClone(id, CloneState::Flattened))?;
    ensure!(volumes::get_for_change(&mut link, name)?.ino == file.ino, "volume `{name}` was replaced in the meantime");
    registry::change_marks(&mut link, file.ino, |marks| marks.clone = None)?;
    admin.call(Some(&mut link), Admin::EndClone(id, CloneState::Deleted))?;
    manage::report(&mut link, name, SnapshotEvent::Flattened);
    link.close().map(|()| Outcome::of(&file, format!("Volume `{name}` no longer depends on a snapshot.")))
}
