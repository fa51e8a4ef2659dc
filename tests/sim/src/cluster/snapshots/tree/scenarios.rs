//! Scripted cases for the snapshots of directories.

use crate::actor::{AppOp, Role};
use crate::catalog::Script;
use crate::cluster::ClusterConfig;
use crate::cluster::snapshots::scenarios::{FILE, GATEWAY, MOUNT, READER};
use crate::cluster::snapshots::{Run, cells, meta, newest_state, replicas};
use crate::system::System;
use crate::world::{MS, S};
use wire::names::MetaOp;
use wire::versions::VersionMsg;
use wire::{MdsToCs, Msg};

/// Returns the name, description and script of every scenario.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "tree-buffered-write",
            "a directory's snapshot holds a write that was only in a buffer",
            buffered_write as Script,
        ),
        ("tree-write-during-flush", "a client asks for a write lease while the servers flush", |m| {
            slow_flush(m, 100 * MS)
        }),
        ("tree-slow-flush", "that flush takes longer than the first pause", |m| slow_flush(m, 1500 * MS)),
        ("tree-dead-writer", "a writer has extended a file, and has died without reporting the size", dead_writer),
        (
            "tree-read-during-fence",
            "a fence stays open, and the check of a file's chunks takes several turns",
            open_fence,
        ),
        ("tree-slow-takeover", "the takeover of one file takes 25 s, while another is being written", slow_takeover),
        ("tree-power-loss", "all servers lose power just after a directory's snapshot", power_loss),
        (
            "tree-shared-content",
            "two snapshots show the same content of a file while a third is trimmed",
            shared_content,
        ),
        ("tree-read-after-deletion", "a file is first overwritten after its snapshot's deletion", read_after_deletion),
        ("tree-removed-file", "a file is deleted, and its space returns with the snapshot", removed_file),
        ("tree-restore", "restored metadata does not know that a file of a snapshot was overwritten", restore),
    ]
}

impl Run {
    fn with_tree(mutant: Option<&str>) -> Result<Run, String> {
        let mut run = Run::with_file(mutant)?;
        run.create_tree().map(|()| run)
    }

    pub(in crate::cluster::snapshots) fn tree_snapshot(&mut self) -> Result<usize, String> {
        let is_taken = self.take_tree_snapshot(self.operator())?;
        is_taken.then(|| self.model.snapshots.len() - 1).ok_or("failed to take a snapshot".into())
    }
}

fn buffered_write(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_tree(mutant)?;
    let values = run.model.new_values(2);
    run.perform(MOUNT, AppOp::Write { file: FILE, block: 0, values, buffered: true })?;
    let snapshot = run.tree_snapshot()?;
    run.look_at(snapshot)?;
    run.perform(MOUNT, AppOp::Flush { file: FILE })?;
    run.write(GATEWAY, FILE, 0)?;
    run.look_at(snapshot)?;
    run.check()
}

fn slow_flush(mutant: Option<&str>, time: u64) -> Result<(), String> {
    let mut run = Run::with_tree(mutant)?;
    let is_flush =
        |message: &Msg| matches!(message, Msg::Version(message) if matches!(**message, VersionMsg::Settle { .. }));
    let flushes = run.hold(move |m| is_flush(m.msg));
    let take = meta(MetaOp::ChangeSnapshots(Box::new(run.begin_tree_snapshot())));
    let take = run.submit(run.operator(), take).ok_or("the operator is down")?;
    run.run_until(S, |run| run.world.held() > 0)?.then_some(()).ok_or("the servers were not asked to flush")?;
    run.begin_write(GATEWAY, FILE)?;
    run.run_for(time)?;
    run.world.remove_rule(flushes);
    run.world.release(true, |_, _, message| is_flush(message));
    run.wait(take)?;
    run.find_snapshots();
    run.complete_open_calls()?;
    let snapshot = run.model.live_snapshots().pop().ok_or("no snapshot was taken")?;
    run.look_at(snapshot)?;
    run.write(GATEWAY, FILE, 0)?;
    run.look_at(snapshot)?;
    run.check()
}

fn dead_writer(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_tree(mutant)?;
    run.perform(GATEWAY, AppOp::Truncate { file: FILE, blocks: 2 })?;
    let (writer, metadata) = (run.clients[MOUNT], run.world.slots_of(Role::Mds));
    run.write(MOUNT, FILE, 0)?;
    run.hold(move |m| m.from == writer && metadata.contains(&m.to));
    run.write(MOUNT, FILE, 4)?;
    run.world.kill(writer);
    run.world.slots_of(Role::Cs).into_iter().for_each(|slot| run.world.slow_disk(slot, 20, 20 * S));
    let snapshot = run.tree_snapshot()?;
    run.read_snapshot(run.operator(), snapshot)?;
    run.check()
}

fn open_fence(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file_in(ClusterConfig { turn_budget: Some(1), ..ClusterConfig::default() }, mutant)?;
    run.create_tree()?;
    run.write(GATEWAY, FILE, 1022)?;
    let snapshot = run.tree_snapshot()?;
    [run.clients[GATEWAY], run.world.slots_of(Role::Cs)[0]].into_iter().for_each(|slot| run.world.kill(slot));
    run.run_for(45 * S)?;
    run.read_snapshot(run.operator(), snapshot)?.then_some(()).ok_or("failed to read the snapshot")?;
    run.check()
}

fn slow_takeover(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    let other = run.create(run.operator(), cells::END, None)?.ok_or("failed to create the file")?;
    run.create_tree()?;
    run.write(GATEWAY, other, 0)?;
    run.write(MOUNT, FILE, 0)?;
    let is_fence = |message: &Msg| matches!(message, Msg::MdsToCs(MdsToCs::FenceChunk { .. }));
    let fences = run.hold(move |m| is_fence(m.msg));
    run.world.kill(run.clients[MOUNT]);
    let take = meta(MetaOp::ChangeSnapshots(Box::new(run.begin_tree_snapshot())));
    let take = run.submit(run.operator(), take).ok_or("the operator is down")?;
    for _ in 0..50 {
        let started = run.world.now();
        run.write(GATEWAY, other, 0)?;
        (run.world.now() - started < 200 * MS).then_some(()).ok_or("a write has waited for another file's takeover")?;
        run.run_for(500 * MS)?;
    }
    run.find_snapshots();
    run.model.snapshots.is_empty().then_some(()).ok_or("the snapshot has not waited for the takeover")?;
    run.world.remove_rule(fences);
    run.world.release(true, |_, _, message| is_fence(message));
    run.wait(take)?;
    run.find_snapshots();
    let snapshot = run.model.live_snapshots().pop().ok_or("no snapshot was taken")?;
    run.look_at(snapshot)?;
    run.check()
}

fn power_loss(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_tree(mutant)?;
    run.world.slots_of(Role::Cs).into_iter().for_each(|slot| run.world.slow_disk(slot, 20, S));
    (0..20).try_for_each(|_| run.write(MOUNT, FILE, 0))?;
    let snapshot = run.tree_snapshot()?;
    run.cut_power();
    run.look_at(snapshot)?;
    run.read(READER, FILE, 0)?;
    run.check()
}

fn shared_content(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_tree(mutant)?;
    let kept = [run.tree_snapshot()?, run.tree_snapshot()?];
    run.write(GATEWAY, FILE, 0)?;
    let deleted = run.tree_snapshot()?;
    run.write(GATEWAY, FILE, 0)?;
    run.delete(run.operator(), deleted)?;
    run.run_for(3 * S)?;
    run.settle()?;
    kept.into_iter().try_for_each(|snapshot| run.look_at(snapshot))?;
    run.check()
}

fn read_after_deletion(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_tree(mutant)?;
    let snapshot = run.tree_snapshot()?;
    run.look_at(snapshot)?;
    run.delete(run.operator(), snapshot)?;
    run.delete_tree_snapshots()?;
    run.write(GATEWAY, FILE, 0)?;
    run.look_at(snapshot)?;
    run.check()
}

fn removed_file(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_tree(mutant)?;
    let snapshot = run.tree_snapshot()?;
    run.perform(GATEWAY, AppOp::Close { file: FILE })?;
    run.remove(run.operator(), FILE)?;
    run.run_for(5 * S)?;
    run.look_at(snapshot)?;
    run.clean_up()?;
    run.check()
}

fn restore(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_tree(mutant)?;
    let earlier = run.tree_snapshot()?;
    let backup = newest_state(&mut run.world).ok_or("no metadata server is running")?.clone();
    run.write(GATEWAY, FILE, 0)?;
    run.perform(GATEWAY, AppOp::Flush { file: FILE })?;
    run.restore(&backup)?;
    let later = run.tree_snapshot()?;
    run.write(GATEWAY, FILE, 0)?;
    [earlier, later].into_iter().try_for_each(|snapshot| run.look_at(snapshot))?;
    run.delete(run.operator(), later)?;
    run.run_for(3 * S)?;
    run.look_at(earlier)?;
    run.delete(run.operator(), earlier)?;
    run.delete_tree_snapshots()?;
    run.run_for(5 * S)?;
    run.cluster.observe(&mut run.world);
    replicas::check_trimmed(&mut run.world, &run.cluster.survey)?;
    run.check()
}
