//! Our commands. The shipped code decides what a schedule backs up, what expires, and when maintenance is due.

use crate::checker;
use crate::world::{Record, VOLUMES, World};
use backup_repository::{Backup, BackupRequest, Depth, Id, Image, Repository, Result, Unmonitored};
use backup_schedule::{Candidate, Definition, groups};
use backup_scheduler::store::Selected;
use backup_volumes::{Policy, Scope, Series, expired};
use fastrand::Rng;
use jiff::Timestamp;
use types::{ClusterId, InodeId};

const CLUSTER: ClusterId = ClusterId(1);
const SCHEDULE: &str = "hourly";

#[derive(Clone, Copy, Debug)]
pub enum Command {
    BackUp,
    RunSchedule,
    Restore,
    Prune,
    Verify(Depth),
}

impl Command {
    pub fn choose(rng: &mut Rng) -> Self {
        match rng.u8(..12) {
            0..3 => Self::BackUp,
            3..7 => Self::RunSchedule,
            7 => Self::Restore,
            8..10 => Self::Prune,
            _ => Self::Verify(rng.choice([Depth::Structure, Depth::Share(30), Depth::Data, Depth::Data]).unwrap()),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::BackUp => "create",
            Self::RunSchedule => "schedule",
            Self::Restore => "restore",
            Self::Prune => "prune",
            Self::Verify(_) => "verify",
        }
    }
}

pub fn run(world: &World, repository: &Repository, command: Command) -> Result<()> {
    let mut all = repository.list(&Unmonitored)?.backups;
    repository.mark_unrestorable(&mut all)?;
    match command {
        Command::BackUp => back_up(world, repository, &VOLUMES, &all, None).map(drop),
        Command::RunSchedule => run_schedule(world, repository, all),
        Command::Restore => {
            let chosen = world.random(|rng| rng.choice(&all));
            let record = chosen.and_then(|backup| world.state().records.get(&backup.time).cloned());
            chosen.zip(record).map_or(Ok(()), |(backup, record)| checker::restore(repository, backup.id, &record))
        }
        Command::Prune => {
            let policy = Policy { keep: "2,2h".parse().unwrap(), minimum_age: 0 };
            delete(world, repository, &all, expired(&policy, Scope::All, &all, seconds(world.now())))?;
            repository.prune(world.random(|rng| rng.u8(..30)), &Unmonitored).map(drop)
        }
        Command::Verify(depth) => verify(world, repository, depth),
    }
}

fn seconds(time: Timestamp) -> u64 {
    time.as_second().cast_unsigned()
}

fn inode(name: &str) -> InodeId {
    InodeId(VOLUMES.iter().position(|other| *other == name).unwrap() as u64 + 10)
}

pub fn back_up(
    world: &World,
    repository: &Repository,
    names: &[&str],
    earlier: &[Backup],
    schedule: Option<&str>,
) -> Result<Backup> {
    let mut state = world.state();
    let time = Timestamp::new(world.now().as_second(), state.records.len() as i32).unwrap();
    let disks = Vec::from_iter(state.volumes.clone().into_iter().filter(|(name, _)| names.contains(name)));
    let may_be_damaged = state.has_hidden_damage;
    state
        .records
        .insert(time, Record { images: disks.clone(), has_succeeded: false, may_be_gone: false, may_be_damaged });
    // A volume has the snapshot of its last backup, which is not the newest one after a jump of the clock.
    let candidates = Vec::from_iter(earlier.iter().filter(|backup| backup.image(names[0]).is_some()));
    let parent = if state.rng.u8(..4) == 0 { state.rng.choice(&candidates) } else { candidates.last() };
    drop(state);

    let mut tags = vec![format!("pstorage-cluster-id/{:032x}", CLUSTER.0)];
    tags.extend(names.iter().map(|name| format!("pstorage-volume/{name}/{}", inode(name).0)));
    tags.extend(schedule.map(|name| format!("pstorage-schedule/{name}")));
    let request = BackupRequest {
        images: &Vec::from_iter(disks.iter().map(|(name, source)| Image { name, source, settings: b"settings" })),
        parent: parent.map(|parent| parent.id),
        tags: &Vec::from_iter(tags.iter().map(String::as_str)),
        time: Some(time),
        before_commit: None,
    };
    world.log(format!("backup {time} of {names:?} from {:?}", parent.map(|parent| parent.time)));
    let backup = repository.back_up(&request, &Unmonitored)?.backup;
    let mut state = world.state();
    state.records.get_mut(&time).unwrap().has_succeeded = true;
    state.count("backup", "succeeded");
    Ok(backup)
}

fn run_schedule(world: &World, repository: &Repository, mut all: Vec<Backup>) -> Result<()> {
    let now = seconds(world.now());
    let definition = Definition {
        interval: 3600,
        retention: "1,3h".parse().ok(),
        minimum_age: world.seed % 3 * 3600,
        read_back: 40,
        requested: if world.random(Rng::bool) { now } else { 0 },
        ..Definition::default()
    };
    let series = Series::of(&all, CLUSTER, SCHEDULE);
    let candidate = |name: &str| Candidate {
        name: name.into(),
        newest: series.newest(name, Some(inode(name)), now),
        has_failed: false,
    };
    for group in groups(VOLUMES.map(candidate).into(), definition.cutoff(now), world.seed % 4 < 2) {
        let names = Vec::from_iter(group.iter().map(String::as_str));
        all.push(back_up(world, repository, &names, &all, Some(SCHEDULE))?);
    }
    let volumes = VOLUMES.map(|name| (name.into(), inode(name))).into();
    let selected = Selected { cluster: CLUSTER, volumes, directories: Vec::new() };
    let old = selected.expired(SCHEDULE, &definition, &all, seconds(world.now()));
    world.state().maintenance.on_deleted(Ok(old.len() as u32));
    delete(world, repository, &all, old)?;

    if world.state().maintenance.is_prune_due(false, now) {
        repository.prune(25, &Unmonitored)?;
        world.state().maintenance.on_pruned(Ok(()), now);
    }
    let mut maintenance = world.state().maintenance.clone();
    if maintenance.is_verify_due(0, now) || maintenance.is_read_back_due(definition.read_back, now) {
        let share = maintenance.start_verifying(definition.read_back, now);
        verify(world, repository, share.map_or(Depth::Structure, Depth::Share))?;
        world.state().maintenance = maintenance;
    }
    Ok(())
}

fn delete(world: &World, repository: &Repository, all: &[Backup], old: Vec<&Backup>) -> Result<()> {
    for name in VOLUMES {
        let is_good =
            |backup: &&Backup| backup.image(name).is_some() && !backup.is_rewritten && !backup.is_unrestorable;
        assert!(
            !all.iter().any(|backup| is_good(&backup))
                || all.iter().filter(is_good).any(|backup| !old.contains(&backup))
        );
    }
    for backup in &old {
        let mut state = world.state();
        state.records.entry(backup.time).and_modify(|record| record.may_be_gone = true);
        state.count("backup", "expired");
    }
    repository.forget(&Vec::<Id>::from_iter(old.iter().map(|backup| backup.id)), &Unmonitored)
}

fn verify(world: &World, repository: &Repository, depth: Depth) -> Result<()> {
    let harms = world.state().harms;
    let report = repository.verify(depth, &Unmonitored)?;
    let mut state = world.state();
    if depth == Depth::Data && (report.is_healthy() || report.is_damage_recorded) && state.harms == harms {
        state.has_hidden_damage = false;
    }
    Ok(())
}
