//! Scripted cases, at least one for each rule. The model of the random runs checks them.

use super::bursts::discard_burst;
use super::calls::Request;
use super::operator::meta;

use super::{OPERATOR, Run, cells, checker, replicas};
use crate::actor::{AppOp, Role, SlotId};
use crate::catalog::Script;
use crate::cluster::scenarios::format_with_backup;
use crate::cluster::{ClusterConfig, Switches};
use crate::system::System;
use crate::world::{Envelope, MS, S, Verdict};
use meta_state::State;
use wire::admin::AdminMsg;
use wire::admin::ledger::LedgerMsg;
use wire::file_snapshots::Change;
use wire::names::MetaOp;
use wire::versions::VersionMsg;
use wire::{FromMds, MdsToCs, Msg, ToMds};

/// Indexes of clients.
pub(super) const SHARERS: [usize; 2] = [0, 1];
pub(super) const READER: usize = OPERATOR;
pub(super) const GATEWAY: usize = 2;
pub(super) const MOUNT: usize = 3;
/// The file that every scenario starts with, and its first clone.
pub(super) const FILE: u32 = 0;
const CLONE: u32 = 1;

/// Returns the name, description and script of every scenario.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    let own = vec![
        ("buffered-write", "a snapshot holds a write that was only in a mount's buffer", buffered_write as Script),
        ("revoked-buffer", "that mount loses its lease during the recall, and asks for another", revoked_buffer),
        ("power-loss", "all servers lose power just after a snapshot of unflushed writes", power_loss),
        ("partial-record", "a new leader does not know that only one member has a record", |m| revoked_record(m, 1)),
        ("late-record", "the record of a revoked lease arrives after a new leader's snapshot", |m| {
            revoked_record(m, 0)
        }),
        ("read-after-trim", "a client that knows a snapshot's chunks reads it after its deletion", read_after_trim),
        ("trim-on-full-disks", "the replicas have no space to record a deletion", trim_on_full_disks),
        ("new-chunk-at-limit", "a file whose snapshots have reached their limit gets a new chunk", new_chunk_at_limit),
        ("write-before-trim", "a block is overwritten before the replicas know of a deletion", write_before_trim),
        ("restore-after-deletion", "restored metadata lists a snapshot that has been trimmed", |m| {
            restore_after_deletion(m, false)
        }),
        ("restore-without-ledger", "no chunk server's ledger has that deletion", |m| restore_after_deletion(m, true)),
        ("lost-bitmap", "a clone's writer dies when only the data of its write has arrived", |m| lost_bitmap(m, false)),
        ("read-before-bitmap", "that writer first reads the block", |m| lost_bitmap(m, true)),
        ("stale-inherited-read", "a clone's reader is cut off from the leader, and another client writes", stale_read),
        ("truncate-and-extend", "a file with a snapshot loses a chunk's data, and grows again", truncate_and_extend),
        ("truncate-twice", "a file is truncated before and after its first snapshot, and grows again", truncate_twice),
        ("discard-burst", "a write and a flush follow long discards after a snapshot", |m| discard_burst(m, false)),
        ("discard-burst-on-clone", "the discards are for a clone", |m| discard_burst(m, true)),
        ("discard-burst-without-window", "their client does not limit its requests", |_| {
            discard_burst(Some("requests_are_bounded"), false)
        }),
    ];
    [own, super::returning::all(), super::slow_members::all(), super::tree::scenarios::all()].concat()
}

/// Pairs each rule with a scenario that fails without it.
pub const MUTANT_SCENARIOS: [(&str, &str); 21] = [
    ("snapshots_wait_for_holders", "buffered-write"),
    ("snapshots_compare_positions", "partial-record"),
    ("snapshot_maps_omit_unverified", "returning-record"),
    ("snapshot_maps_omit_unverified", "returning-record-new-leader"),
    ("snapshot_maps_omit_unverified", "tree-returning-record"),
    ("settled_replicas_promise", "late-record"),
    ("snapshots_flushed", "power-loss"),
    ("trims_recorded", "read-after-trim"),
    ("trims_recorded", "restore-without-ledger"),
    ("deletions_recorded_first", "write-before-trim"),
    ("clone_writes_await_bitmaps", "lost-bitmap"),
    ("clone_reads_await_bitmaps", "read-before-bitmap"),
    ("inherited_reads_validated", "stale-inherited-read"),
    ("truncations_discard_first", "truncate-and-extend"),
    ("trees_wait_for_writers", "tree-buffered-write"),
    ("trees_pause_writers", "tree-write-during-flush"),
    ("trees_wait_for_sizes", "tree-dead-writer"),
    ("snapshots_flushed", "tree-power-loss"),
    ("content_preserved_before_writes", "tree-buffered-write"),
    ("trims_keep_directory_ids", "tree-shared-content"),
    ("snapshot_reads_confirmed", "tree-read-after-deletion"),
];

/// The steps of scenarios. Each fails unless it succeeds, and concerns one block.
impl Run {
    /// Starts with a file whose first block has been written.
    pub(super) fn with_file(mutant: Option<&str>) -> Result<Run, String> {
        Run::with_file_in(ClusterConfig::default(), mutant)
    }

    pub(super) fn with_file_in(config: ClusterConfig, mutant: Option<&str>) -> Result<Run, String> {
        let switches = Switches::without(mutant).ok_or("unknown mutant")?;
        let mut run = Run::new(1, ClusterConfig { switches, ..config }, crate::scenario::trace_printer());
        run.create(run.clients[OPERATOR], cells::END, None)?.ok_or("failed to create the file")?;
        run.write(GATEWAY, FILE, 0)?;
        Ok(run)
    }

    fn with_clone(mutant: Option<&str>) -> Result<Run, String> {
        let mut run = Run::with_file(mutant)?;
        let base = run.snapshot()?;
        run.create(run.clients[OPERATOR], cells::END, Some(base))?.ok_or("failed to create the clone")?;
        Ok(run)
    }

    pub(super) fn perform(&mut self, client: usize, op: AppOp) -> Result<(), String> {
        match self.call(self.clients[client], Request::File(op.clone()))? {
            Some(Ok(_)) => Ok(()),
            reply => Err(format!("{op:?} ended with {reply:?}")),
        }
    }

    pub(super) fn write(&mut self, client: usize, file: u32, block: u32) -> Result<(), String> {
        let values = self.model.new_values(2);
        self.perform(client, AppOp::Write { file, block, values, buffered: false })
    }

    pub(super) fn begin_write(&mut self, client: usize, file: u32) -> Result<(), String> {
        let write = AppOp::Write { file, block: 0, values: self.model.new_values(2), buffered: false };
        self.submit(self.clients[client], Request::File(write));
        self.run_for(20 * MS)
    }

    pub(super) fn read(&mut self, client: usize, file: u32, block: u32) -> Result<(), String> {
        self.perform(client, AppOp::Read { file, block, count: 2 })
    }

    pub(super) fn snapshot(&mut self) -> Result<usize, String> {
        let is_taken = self.take(self.clients[OPERATOR], &[FILE])?;
        is_taken.then(|| self.model.snapshots.len() - 1).ok_or("failed to take a snapshot".into())
    }

    /// The read may fail if the snapshot has been deleted.
    pub(super) fn look_at(&mut self, snapshot: usize) -> Result<(), String> {
        let reply = self.call(self.clients[READER], Request::SnapshotData(snapshot, 0..2))?;
        reply.map(drop).ok_or("the read of a snapshot did not end".into())
    }

    pub(super) fn hold(&mut self, is_held: impl Fn(&Envelope) -> bool + 'static) -> u32 {
        self.world.add_rule(Box::new(move |message| if is_held(message) { Verdict::Hold } else { Verdict::Pass }))
    }

    /// Keeps further facts from the chunk servers, so that only the replicas can protect a restore.
    pub(super) fn lose_ledger_entries(&mut self) {
        let is_entry = |message: &Msg| match message {
            Msg::Admin(message) => matches!(**message, AdminMsg::Ledger(LedgerMsg::Store { .. })),
            _ => false,
        };
        self.world.add_rule(Box::new(move |m| if is_entry(m.msg) { Verdict::Drop } else { Verdict::Pass }));
    }

    /// Restarts the clients, and the first metadata server alone from a backup.
    pub(super) fn restore(&mut self, backup: &State) -> Result<(), String> {
        let (metadata, clients) = (self.world.slots_of(Role::Mds), self.clients.clone());
        metadata.iter().chain(&clients).for_each(|slot| self.world.kill(*slot));
        self.world.slot_mut(metadata[0]).disk.memory = format_with_backup(backup, self.world.now())?;
        self.world.start_later(metadata[0], MS);
        clients.iter().for_each(|slot| self.world.start_later(*slot, 15 * S));
        self.run_for(16 * S)
    }

    pub(super) fn check(&mut self) -> Result<(), String> {
        checker::check(&self.model).map_err(|failure| failure.reason)
    }
}

fn buffered_write(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    let values = run.model.new_values(2);
    run.perform(MOUNT, AppOp::Write { file: FILE, block: 0, values, buffered: true })?;
    let snapshot = run.snapshot()?;
    run.look_at(snapshot)?;
    run.perform(MOUNT, AppOp::Flush { file: FILE })?;
    run.check()
}

fn revoked_buffer(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    let (values, mount) = (run.model.new_values(2), run.clients[MOUNT]);
    run.perform(MOUNT, AppOp::Write { file: FILE, block: 0, values, buffered: true })?;
    let recalls = run.hold(move |m| m.to == mount && matches!(m.msg, Msg::FromMds(FromMds::Recall { .. })));
    let take = meta(MetaOp::ChangeSnapshots(Box::new(run.begin_take(&[FILE]))));
    let take = run.submit(run.clients[OPERATOR], take).ok_or("the operator is down")?;
    let revocations = run.hold(|m| matches!(m.msg, Msg::FromMds(FromMds::Revoke { .. })));
    let is_revoked =
        |run: &mut Run| run.world.release(true, |_, _, msg| matches!(msg, Msg::FromMds(FromMds::Revoke { .. }))) > 0;
    run.run_until(20 * S, is_revoked)?.then_some(()).ok_or("the lease was not revoked")?;
    [recalls, revocations].into_iter().for_each(|rule| run.world.remove_rule(rule));
    run.wait(take)?;
    run.find_snapshots();
    run.look_at(run.model.live_snapshots().pop().ok_or("no snapshot was taken")?)?;
    run.perform(MOUNT, AppOp::Flush { file: FILE })?;
    run.check()
}

fn power_loss(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    // A client makes its first writes durable, because it expects a flush.
    run.world.slots_of(Role::Cs).into_iter().for_each(|slot| run.world.slow_disk(slot, 20, S));
    (0..20).try_for_each(|_| run.write(MOUNT, FILE, 0))?;
    let snapshot = run.snapshot()?;
    run.cut_power();
    run.look_at(snapshot)?;
    run.read(READER, FILE, 0)?;
    run.check()
}

/// A write proxy's record reaches so many members. Its lease is revoked, but the leader dies before it has fenced the chunk,
/// and a proxy does not declare a revoked lease to the next one.
fn revoked_record(mutant: Option<&str>, reached: usize) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    SHARERS.repeat(20).into_iter().try_for_each(|client| run.write(client, FILE, 0))?;
    run.cluster.observe(&mut run.world);
    let (proxies, survey) = (run.world.slots_of(Role::WriteProxy), &run.cluster.survey);
    let members = survey.chunks().iter().flat_map(|chunk| &chunk.members).filter_map(|member| survey.slot(*member));
    let (reached, servers): (Vec<SlotId>, _) = (members.take(reached).collect(), run.world.slots_of(Role::Cs));
    let writers = [&proxies[..], &SHARERS.map(|client| run.clients[client])].concat();
    let records = run.hold(move |m| {
        let may_pass = reached.contains(&m.to) && matches!(m.msg, Msg::Write(_));
        proxies.contains(&m.from) && servers.contains(&m.to) && !may_pass
    });
    let requests = run.hold(move |m| match m.msg {
        Msg::ToMds(ToMds::Attach { .. } | ToMds::Renew { .. } | ToMds::RevokeAck { .. }) => false,
        other => writers.contains(&m.from) && matches!(other, Msg::ToMds(_)),
    });
    run.begin_write(SHARERS[0], FILE)?;
    let fences = run.hold(|m| matches!(m.msg, Msg::MdsToCs(MdsToCs::FenceChunk { .. })));
    let take = meta(MetaOp::ChangeSnapshots(Box::new(run.begin_take(&[FILE]))));
    let take = run.submit(run.clients[OPERATOR], take).ok_or("the operator is down")?;
    let is_fencing = |run: &mut Run| run.world.release(false, |_, _, msg| matches!(msg, Msg::MdsToCs(_))) > 0;
    run.run_until(20 * S, is_fencing)?.then_some(()).ok_or("the lease was not revoked")?;
    run.run_for(50 * MS)?;
    for slot in run.world.slots_of(Role::Mds) {
        run.world.kill(slot);
        run.world.start_later(slot, MS);
    }
    // An idle client might attach too late. The end of its session would fence the chunk before the snapshot has examined it.
    for client in run.clients.clone() {
        run.submit(client, meta(MetaOp::Statfs));
    }
    run.world.remove_rule(fences);
    run.wait(take)?;
    run.find_snapshots();
    let snapshot = run.model.live_snapshots().pop().ok_or("no snapshot was taken")?;
    run.look_at(snapshot)?;
    replicas::compare(&mut run.world, &run.cluster.survey)?;
    run.world.release(true, |_, _, msg| matches!(msg, Msg::Write(_)));
    run.run_for(100 * MS)?;
    run.look_at(snapshot)?;
    [records, requests].into_iter().for_each(|rule| run.world.remove_rule(rule));
    run.read(READER, FILE, 0)?;
    run.look_at(snapshot)?;
    run.check()
}

fn read_after_trim(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    let snapshot = run.snapshot()?;
    run.write(GATEWAY, FILE, 0)?;
    run.look_at(snapshot)?;
    run.delete(run.clients[OPERATOR], snapshot)?;
    run.settle()?;
    replicas::check_trimmed(&mut run.world, &run.cluster.survey)?;
    run.look_at(snapshot)?;
    run.check()
}

fn trim_on_full_disks(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    let deleted = run.snapshot()?;
    run.write(GATEWAY, FILE, 0)?;
    let kept = run.snapshot()?;
    run.look_at(deleted)?;
    run.world.slots_of(Role::Cs).into_iter().for_each(|slot| run.world.slot_mut(slot).disk.full_until = u64::MAX);
    run.delete(run.clients[OPERATOR], deleted)?;
    run.run_for(3 * S)?;
    [deleted, kept].into_iter().try_for_each(|snapshot| run.look_at(snapshot))?;
    run.world.clear_faults();
    run.settle()?;
    [deleted, kept].into_iter().try_for_each(|snapshot| run.look_at(snapshot))?;
    run.check()
}

fn new_chunk_at_limit(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    run.write(GATEWAY, FILE, 16)?;
    run.snapshot()?;
    run.change(
        run.clients[OPERATOR],
        Change::Configure { ino: run.ino(FILE), size_limit: Some(Some(1)), when_full: None },
    )?;
    run.write(GATEWAY, FILE, 0)?;
    run.run_for(20 * S)?;
    if run.write(GATEWAY, FILE, 16).is_ok() {
        return Err("a shared block was overwritten beyond the limit".into());
    }
    run.write(GATEWAY, FILE, 1024)?;
    run.check()
}

fn write_before_trim(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    let snapshot = run.snapshot()?;
    run.look_at(snapshot)?;
    let trims = run.hold(|m| matches!(m.msg, Msg::Version(message) if matches!(**message, VersionMsg::Trim { .. })));
    run.delete(run.clients[OPERATOR], snapshot)?;
    run.run_for(2 * S)?;
    run.write(GATEWAY, FILE, 0)?;
    run.look_at(snapshot)?;
    run.world.remove_rule(trims);
    run.settle()?;
    replicas::check_trimmed(&mut run.world, &run.cluster.survey)?;
    run.check()
}

fn restore_after_deletion(mutant: Option<&str>, loses_ledger: bool) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    if loses_ledger {
        run.lose_ledger_entries();
    }
    let deleted = run.snapshot()?;
    run.write(GATEWAY, FILE, 0)?;
    let kept = run.snapshot()?;
    run.look_at(deleted)?;
    let backup = super::newest_state(&mut run.world).ok_or("no metadata server is running")?.clone();
    run.write(GATEWAY, FILE, 0)?;
    // The restore forgets this one, but the replicas have versions with its id.
    run.snapshot()?;
    run.model.snapshots.pop();
    run.write(GATEWAY, FILE, 0)?;
    run.delete(run.clients[OPERATOR], deleted)?;
    run.settle()?;
    run.restore(&backup)?;
    let later = run.snapshot()?;
    run.write(GATEWAY, FILE, 0)?;
    [deleted, kept, later].into_iter().try_for_each(|snapshot| run.look_at(snapshot))?;
    run.check()
}

fn lost_bitmap(mutant: Option<&str>, writer_reads: bool) -> Result<(), String> {
    let mut run = Run::with_clone(mutant)?;
    run.write(GATEWAY, CLONE, 4)?;
    let writer = run.clients[GATEWAY];
    run.hold(move |m| match m.msg {
        Msg::Write(write) => m.from == writer && write.header.offset > 0,
        other => m.from == writer && matches!(other, Msg::Forwarded(_)),
    });
    run.begin_write(GATEWAY, CLONE)?;
    if writer_reads {
        run.submit(writer, Request::File(AppOp::Read { file: CLONE, block: 0, count: 2 }));
        run.run_for(20 * MS)?;
    }
    run.world.kill(writer);
    run.read(READER, CLONE, 0)?;
    run.check()
}

fn stale_read(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_clone(mutant)?;
    run.read(GATEWAY, CLONE, 0)?;
    let (reader, metadata) = (run.clients[GATEWAY], run.world.slots_of(Role::Mds));
    let partition = run.hold(move |m| m.to == reader && metadata.contains(&m.from));
    run.write(MOUNT, CLONE, 0)?;
    let read = run.submit(reader, Request::File(AppOp::Read { file: CLONE, block: 0, count: 2 })).ok_or("no reader")?;
    run.run_for(200 * MS)?;
    run.world.remove_rule(partition);
    run.wait(read)?;
    run.check()
}

fn truncate_twice(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    run.write(GATEWAY, FILE, 1022)?;
    run.perform(GATEWAY, AppOp::Truncate { file: FILE, blocks: 1022 })?;
    run.snapshot()?;
    for blocks in [0, cells::END] {
        run.perform(GATEWAY, AppOp::Truncate { file: FILE, blocks })?;
    }
    run.read(READER, FILE, 1022)?;
    run.check()
}

fn truncate_and_extend(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    run.write(GATEWAY, FILE, 1022)?;
    let snapshot = run.snapshot()?;
    for blocks in [3, cells::END] {
        run.perform(GATEWAY, AppOp::Truncate { file: FILE, blocks })?;
    }
    run.read(READER, FILE, 1022)?;
    run.read_snapshot(run.clients[READER], snapshot)?;
    run.check()
}
