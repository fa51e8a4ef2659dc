//! Tests the rows of native snapshots and clones.

use crate::world::{World, unlink};
use meta_state::{Command, RestoreRequest, SalvageStep, State};
use types::{InodeId, LeaseEpoch, MdsId, Term};
use wire::admin::FileProblem;
use wire::file_snapshots::{
    Change, Changed, DAMAGE_LEVEL, DEPTH_MAX, Damage, NewSnapshot, Query, Refusal, Reply, SNAPSHOT_LEVEL, SnapshotId,
};
use wire::names::{MetaOp, MetaOutcome, SetAttr};
use wire::volume::backups::BACKUP_LEVEL;

const SIZE: u64 = 3 << 20;

fn world() -> World {
    let mut w = World::new();
    w.apply(Command::FeatureLevel { level: SNAPSHOT_LEVEL });
    w
}

pub fn file(w: &mut World, name: &str) -> InodeId {
    let ino = w.file(name, None);
    w.op(MetaOp::Setattr { ino, set: SetAttr { size: Some(SIZE), ..SetAttr::default() } }).unwrap();
    ino
}

fn change(w: &mut World, change: Change) -> Result<Changed, Refusal> {
    match w.op(MetaOp::ChangeSnapshots(Box::new(change))) {
        Ok(MetaOutcome::SnapshotsChanged(result)) => *result,
        other => panic!("{other:?}"),
    }
}

pub fn new(ino: InodeId, name: &str) -> NewSnapshot {
    let uuid = name.bytes().fold(1, |uuid, byte| uuid << 8 | u128::from(byte));
    NewSnapshot { ino, name: name.into(), uuid, created: None, schedule: None }
}

fn take(w: &mut World, ino: InodeId, name: &str) -> SnapshotId {
    SnapshotId { ino, id: change(w, Change::Take(vec![new(ino, name)])).unwrap().taken[0].id }
}

fn clone(w: &mut World, base: SnapshotId, name: &str) -> Result<InodeId, Refusal> {
    let ino = file(w, name);
    change(w, Change::SetBase { ino, base }).map(|_| ino)
}

fn finish_trim(w: &mut World, ino: InodeId) {
    let round = w.state.file_snapshots().get(ino).unwrap().trim_round;
    w.apply(Command::ChangeSnapshots { change: Change::FinishTrim { ino, round }, time: 1 });
}

#[test]
fn a_group_is_taken_whole_or_not_at_all() {
    let mut w = world();
    let (a, b) = (file(&mut w, "a"), file(&mut w, "b"));
    take(&mut w, b, "x");
    assert_eq!(change(&mut w, Change::Take(vec![new(a, "x"), new(b, "x")])), Err(Refusal::Exists));
    assert_eq!(change(&mut w, Change::Take(vec![new(a, "y"), new(a, "z")])), Err(Refusal::Invalid));
    assert_eq!(w.state.snapshots_of(a).count(), 0);
    let taken = change(&mut w, Change::Take(vec![new(a, "y"), new(b, "y")])).unwrap().taken;
    assert_eq!(Vec::from_iter(taken.iter().map(|s| (s.id, s.size))), [(1, SIZE), (2, SIZE)]);
}

#[test]
fn writes_name_a_deleted_snapshot_until_the_replicas_know() {
    let mut w = world();
    let ino = file(&mut w, "a");
    let (_, newest) = (take(&mut w, ino, "x"), take(&mut w, ino, "y"));
    change(&mut w, Change::Delete(newest)).unwrap();
    let progress =
        |w: &World| w.state.file_snapshots().get(ino).map(|file| (file.terms.newest, file.needs_trim)).unwrap();
    for expected in [(2, true), (1, true), (1, false)] {
        assert_eq!(progress(&w), expected);
        finish_trim(&mut w, ino);
    }
    assert_eq!(take(&mut w, ino, "y").id, 3);
}

#[test]
fn removed_templates_go_with_their_last_clone() {
    let mut w = world();
    let mut chain = vec![file(&mut w, "0")];
    let servers = w.cs[..3].to_vec();
    w.apply(Command::AllocChunks { ino: chain[0], chunks: vec![(0, servers)] });
    for depth in 1..=DEPTH_MAX {
        let base = take(&mut w, chain[depth - 1], "base");
        chain.push(clone(&mut w, base, &depth.to_string()).unwrap());
        w.op(unlink(&(depth - 1).to_string())).unwrap();
    }
    let last = take(&mut w, chain[DEPTH_MAX], "base");
    assert_eq!(clone(&mut w, last, "deep"), Err(Refusal::TooDeep));
    // The snapshot of the flattened clone still needs them all.
    change(&mut w, Change::RemoveBase { ino: last.ino }).unwrap();
    assert!(chain.iter().all(|ino| w.state.inode(*ino).is_some()) && w.state.chunk_at(chain[0], 0).is_some());
    change(&mut w, Change::Delete(last)).unwrap();
    assert!(
        chain[..DEPTH_MAX].iter().all(|ino| w.state.inode(*ino).is_none()) && w.state.chunk_at(chain[0], 0).is_none()
    );
}

#[test]
fn a_schedule_keeps_its_newest_snapshots_and_those_in_use() {
    let mut w = world();
    let ino = file(&mut w, "a");
    change(&mut w, Change::SetSchedule { ino, interval: 60, keep: Some(2) }).unwrap();
    take(&mut w, ino, "manual");
    for n in 0..5 {
        let scheduled = NewSnapshot { schedule: Some(60), created: Some(n * 60), ..new(ino, &format!("s{n}")) };
        let id = change(&mut w, Change::Take(vec![scheduled])).unwrap().taken[0].id;
        if n == 1 {
            clone(&mut w, SnapshotId { ino, id }, "clone").unwrap();
        }
    }
    assert_eq!(Vec::from_iter(w.state.snapshots_of(ino).map(|s| s.name)), ["manual", "s1", "s3", "s4"]);
    assert_eq!(w.state.file_snapshots().get(ino).unwrap().settings.schedules[0].last, Some(240));
}

#[test]
fn a_schedule_keeps_by_age_until_it_is_set_to_a_number() {
    const HOUR: u64 = 3600;
    let mut w = world();
    w.apply(Command::FeatureLevel { level: BACKUP_LEVEL });
    let (ino, retention) = (file(&mut w, "a"), "2h,3d".parse().unwrap());
    let take_hourly = |w: &mut World, hours: std::ops::Range<u64>| {
        for hour in hours {
            let scheduled =
                NewSnapshot { schedule: Some(HOUR), created: Some(hour * HOUR), ..new(ino, &hour.to_string()) };
            change(w, Change::Take(vec![scheduled])).unwrap();
        }
        Vec::from_iter(w.state.snapshots_of(ino).map(|snapshot| snapshot.name))
    };
    let policies = |w: &World| w.state.query(&MetaOp::Snapshots(Box::new(Query::Retention { ino })));
    change(&mut w, Change::SetScheduleByAge { ino, interval: HOUR, retention }).unwrap();
    assert_eq!(policies(&w), Ok(MetaOutcome::Snapshots(Box::new(Reply::Retention(vec![(HOUR, retention)])))));
    assert_eq!(take_hourly(&mut w, 0..100), ["71", "95", "98", "99"]);
    change(&mut w, Change::SetSchedule { ino, interval: HOUR, keep: Some(2) }).unwrap();
    assert_eq!(take_hourly(&mut w, 100..101), ["99", "100"]);
    assert_eq!(policies(&w), Ok(MetaOutcome::Snapshots(Box::new(Reply::Retention(Vec::new())))));
    let retention = "2000d".parse().unwrap();
    assert_eq!(change(&mut w, Change::SetScheduleByAge { ino, interval: HOUR, retention }), Err(Refusal::Invalid));
}

#[test]
fn a_truncation_keeps_the_chunks_of_snapshots_and_limits_what_a_clone_inherits() {
    let mut w = world();
    let ino = file(&mut w, "a");
    let servers = w.cs[..3].to_vec();
    w.apply(Command::AllocChunks { ino, chunks: vec![(2, servers)] });
    let base = take(&mut w, ino, "x");
    let copy = clone(&mut w, base, "b").unwrap();
    let mut truncate = |ino, size| {
        w.op(MetaOp::Truncate { ino, size, epoch: LeaseEpoch(1), end: SIZE, zeroed: true }).unwrap();
        (w.state.chunk_at(ino, 2).is_some(), w.state.file_snapshots().terms(ino).base.map(|base| base.size))
    };
    assert_eq!(truncate(ino, 0), (true, None));
    assert_eq!([truncate(copy, 100).1, truncate(copy, SIZE).1, truncate(copy, 0).1], [Some(100), Some(100), None]);
}

#[test]
fn ids_are_not_reused_after_a_restore() {
    let mut w = world();
    let (with, without) = (file(&mut w, "a"), file(&mut w, "b"));
    take(&mut w, with, "x");
    let (backup, mut highest) = (w.state.snapshot(), [1000; 2]);
    for day in 1..3 {
        w.state = State::load(&backup).unwrap();
        let time = (1_800_000_000 + day * 86_400) * 1_000_000_000;
        w.state.begin_restore(&RestoreRequest { mds: MdsId(1), addr: "a", term: Term(1), time });
        w.session = w.open(100);
        for (ino, highest) in [with, without].into_iter().zip(&mut highest) {
            let id = take(&mut w, ino, "y").id;
            assert!(id > *highest, "{id} after {highest}");
            *highest = id + 1000;
        }
    }
}

fn salvage(w: &mut World, ino: InodeId) {
    w.apply(Command::Salvage { step: SalvageStep::Report { ino, problem: FileProblem::Salvaged }, time: 1 });
}

fn damage(w: &World, ino: InodeId) -> (Damage, bool) {
    match w.state.query(&MetaOp::Snapshots(Box::new(Query::Damage { ino }))) {
        Ok(MetaOutcome::Snapshots(reply)) => match *reply {
            Reply::Damage { own, has_damaged_base } => (own, has_damaged_base),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

fn marks(w: &World, ino: InodeId) -> Vec<bool> {
    w.state.snapshots_of(ino).map(|snapshot| snapshot.is_damaged).collect()
}

#[test]
fn snapshots_and_flattened_clones_inherit_damage_from_its_feature_level_on() {
    let mut w = world();
    let ino = file(&mut w, "a");
    salvage(&mut w, ino);
    take(&mut w, ino, "old");
    w.apply(Command::FeatureLevel { level: DAMAGE_LEVEL });
    let base = take(&mut w, ino, "new");
    assert_eq!(marks(&w, ino), [false, true]);

    let child = clone(&mut w, base, "child").unwrap();
    assert_eq!(damage(&w, child), (Damage::default(), true));
    take(&mut w, child, "linked");
    change(&mut w, Change::RemoveBase { ino: child }).unwrap();
    take(&mut w, child, "flattened");
    assert_eq!(marks(&w, child), [true, true]);
    assert_eq!(Vec::from_iter(w.state.reported_files(InodeId::NONE).map(|(ino, _)| ino)), [ino, child]);
    assert_eq!(State::load(&w.state.snapshot()).unwrap().hash(), w.state.hash());
}

#[test]
fn damage_is_cleared_only_by_a_command_that_knows_the_latest_loss() {
    let mut w = world();
    w.apply(Command::FeatureLevel { level: DAMAGE_LEVEL });
    let ino = file(&mut w, "a");
    let cleared =
        |w: &World| Change::SetDamage { ino, damage: Box::new(Damage { is_damaged: false, ..damage(w, ino).0 }) };
    salvage(&mut w, ino);
    let outdated = cleared(&w);
    salvage(&mut w, ino);
    assert!(matches!(change(&mut w, outdated), Err(Refusal::Busy(_))));
    let current = cleared(&w);
    change(&mut w, current).unwrap();
    take(&mut w, ino, "x");
    assert_eq!((marks(&w, ino), w.state.reported_file_count()), (vec![false], 0));

    salvage(&mut w, ino);
    w.op(MetaOp::Truncate { ino, size: 0, epoch: LeaseEpoch(1), end: SIZE, zeroed: true }).unwrap();
    assert!(!damage(&w, ino).0.is_damaged, "an empty file has no damaged content");
}

#[test]
fn the_formats_of_damage_and_quarantines_are_stable() {
    use wire::admin::corrections::{Correction, Quarantine};
    let mut w = world();
    w.apply(Command::FeatureLevel { level: DAMAGE_LEVEL });
    let ino = file(&mut w, "a");
    let ids = ["x", "y"].map(|name| vec![take(&mut w, ino, name).id]);
    salvage(&mut w, ino);
    let [damaged, deleted] = ids;
    let quarantine = Quarantine { has_current: true, is_deleted: false, damaged, deleted };
    let members = crate::stripes::members(&w.cs[..3], 64);
    let view = types::View { ver: types::ViewVer(2), members, joiner: None };
    let corrections = [
        Correction::Revoke { name: "host".into(), version: 3 },
        Correction::AdoptChunk { ino, index: 1, chunk: types::ChunkId(9), view },
        Correction::Release { ino },
        Correction::Quarantine { ino, quarantine: quarantine.clone() },
    ];
    let commands = corrections.map(|correction| Command::Salvage { step: SalvageStep::Correct(correction), time: 5 });
    let encoded = commands.each_ref().map(Command::encode).concat();
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/commands-corrections.bin");
    if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, &encoded).unwrap();
    }
    assert!(std::fs::read(&path).unwrap() == encoded, "the encoding of a command changed");
    let [.., last] = commands;
    w.apply(last);
    assert_eq!(crate::golden::load_golden("snapshot-quarantine.bin", &w).quarantine(ino), quarantine);
}
