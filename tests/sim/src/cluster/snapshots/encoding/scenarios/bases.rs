//! Scripted cases with the base of a clone, replicated or encoded: its pruning, its replicas, and old clients of the clone.

use super::{SCHEME, ensure};
use crate::actor::Role;
use crate::cluster::snapshots::caller::Caller;
use crate::cluster::snapshots::calls::Request;
use crate::cluster::snapshots::scenarios::{FILE, GATEWAY, MOUNT, READER};
use crate::cluster::snapshots::{OPERATOR, Run, cells, meta};
use crate::cluster::{ChunkActor, MetaActor};
use crate::system::System;
use crate::world::S;
use client::{ClientError, ClientOp, SnapshotOp};
use host::node::Node;
use types::{BLOCK, LayoutChange, NodeId};
use wire::Msg;
use wire::bases::PruneStep;
use wire::file_snapshots::SnapshotId;
use wire::hello::{Features, Release};
use wire::locks::{Lock, LockFamily, LockKind, LockOwner};
use wire::names::{MetaError, MetaOp};
use wire::versions::VersionMsg;
use wire::volume::BASE_READER_BYTE;

const CLONE: u32 = 1;
/// The cells that the snapshot has data in, and those that are written after it.
const KEPT: [u32; 3] = [0, 2, 254];
const LATER: [u32; 4] = [0, 4, 64, 256];

impl Run {
    /// Starts with a file that has been written since its snapshot, and a clone of that snapshot.
    fn with_template(mutant: Option<&str>) -> Result<Run, String> {
        let mut run = Run::with_servers(mutant, 5)?;
        KEPT.into_iter().try_for_each(|cell| run.write(GATEWAY, FILE, cell))?;
        let base = run.snapshot()?;
        run.create(run.clients[OPERATOR], cells::END, Some(base))?.ok_or("failed to create the clone")?;
        LATER.into_iter().try_for_each(|cell| run.write(GATEWAY, FILE, cell))?;
        Ok(run)
    }

    fn read_clone(&mut self) -> Result<(), String> {
        KEPT.into_iter().chain(LATER).try_for_each(|cell| self.read(READER, CLONE, cell))?;
        self.check()
    }

    /// Waits until each replica of the template, or its stripe, has only the blocks of the snapshot.
    fn await_pruned(&mut self) -> Result<(), String> {
        let (ino, expected) = (self.ino(FILE), KEPT.len() as u64);
        self.eventually(|run| {
            run.cluster.observe(&mut run.world);
            let state = run.state()?;
            let mut sizes =
                Vec::from_iter(state.file_stripes(ino, 0).map(|(_, record)| record.built.content_blocks.into()));
            for (_, chunk, record) in Vec::from_iter(state.all_chunks(ino)) {
                for member in record.view.members {
                    let slot = run.cluster.survey.slot(member).ok_or("a member has no server")?;
                    let store = run.world.node::<ChunkActor>(slot).ok_or("a member is down")?.0.store();
                    sizes.push((store.allocated_bytes(chunk) + store.old_content_bytes(chunk)) / u64::from(BLOCK));
                }
            }
            let is_pruned = !sizes.is_empty() && sizes.iter().all(|blocks| *blocks == expected);
            ensure(is_pruned, &format!("the template keeps {sizes:?} blocks instead of {expected}"))
        })
    }

    /// Makes the metadata servers take a client for one of feature level 12, which has clones but no erasure coding.
    fn downgrade(&mut self, client: usize) -> Result<NodeId, String> {
        let id = self.world.node::<Caller>(self.clients[client]).ok_or("the client is down")?.id();
        self.advertise(id, Features::SUPPORTED.with_version(Release::CURRENT, 12));
        Ok(id)
    }

    fn advertise(&mut self, client: NodeId, features: Features) {
        for slot in self.world.slots_of(Role::Mds) {
            self.world.node::<MetaActor>(slot).into_iter().for_each(|server| server.assume_features(client, features));
        }
    }

    /// Returns the operation with which a client takes a shared lock on one byte of the template.
    fn lock_template(&mut self, client: NodeId, start: u64) -> Result<MetaOp, String> {
        let NodeId::Client(client) = client else { return Err("not a client".into()) };
        let session = self.state()?.session_of(client).ok_or("the client has no session")?;
        let lock = Lock { owner: LockOwner { session, key: 1 }, kind: LockKind::Read, start, end: start + 1, pid: 1 };
        Ok(MetaOp::Lock { ino: self.ino(FILE), family: LockFamily::Bytes, lock, wait: None })
    }

    fn expect_refusal(&mut self, client: usize, request: Request) -> Result<(), String> {
        match self.call(self.clients[client], request.clone())? {
            Some(Err(ClientError::Meta(MetaError::NotPermitted))) => Ok(()),
            reply => Err(format!("{request:?} ended with {reply:?}")),
        }
    }

    fn expect_no_conversion(&mut self) -> Result<(), String> {
        let problem = self.try_convert()?.unwrap_or_default();
        ensure(problem.contains("older release"), &format!("the conversion ignored an old client: `{problem}`"))
    }
}

/// The template is not encoded under such a client, and the client is refused at once when the template has stripes.
pub(super) fn old_client(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_template(mutant)?;
    run.want(Some(SCHEME))?;
    run.read(MOUNT, CLONE, 0)?;
    let old = run.downgrade(MOUNT)?;
    run.expect_no_conversion()?;
    run.perform(MOUNT, crate::actor::AppOp::Close { file: CLONE })?;
    // The gateway of a csnap clone has no lease on the template until it first reads from it.
    let lock = run.lock_template(old, BASE_READER_BYTE)?;
    run.call(run.clients[MOUNT], meta(lock.clone()))?.and_then(Result::ok).ok_or("failed to lock the template")?;
    run.run_for(10 * S)?;
    run.expect_no_conversion()?;
    run.advertise(old, Features::SUPPORTED);
    run.convert()?;

    run.downgrade(MOUNT)?;
    run.expect_refusal(MOUNT, meta(lock))?;
    let open_snapshot = run.lock_template(old, run.model.snapshots[0].id.reader_byte())?;
    run.expect_refusal(MOUNT, meta(open_snapshot))?;
    run.expect_refusal(MOUNT, Request::Other(ClientOp::Read { ino: run.ino(CLONE), offset: 0, length: BLOCK }))?;
    run.read_clone()
}

/// The member that has missed the discard returns. A scrub must find no difference, and the clone its data on every member.
pub(super) fn interrupted_prune(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_template(mutant)?;
    let is_discard = |message: &Msg| matches!(message, Msg::Version(m) if matches!(**m, VersionMsg::Prune { step: PruneStep::Discard(_), .. }));
    let ino = run.ino(FILE);
    let member = run.state()?.all_chunks(ino).next().ok_or("the template has no chunk")?.2.view.members[0];
    run.cluster.observe(&mut run.world);
    let slot = run.cluster.survey.slot(member).ok_or("the member has no server")?;
    let discards = run.hold(move |m| m.to == slot && is_discard(m.msg));
    run.remove(run.clients[OPERATOR], FILE)?;
    run.await_held(is_discard)?;
    run.run_for(S)?;
    run.world.kill(slot);
    run.release(discards);
    run.read_clone()?;
    run.world.start_later(slot, 20 * S);
    run.run_for(21 * S)?;
    run.await_pruned()?;
    run.settle()?;
    crate::cluster::snapshots::replicas::compare(&mut run.world, &run.cluster.survey)?;
    run.read_clone()
}

/// The template returns without its current content, which must not read as zeros or as the snapshot. The clone is intact.
pub(super) fn restore_after_prune(mutant: Option<&str>, is_encoded: bool) -> Result<(), String> {
    let mut run = Run::with_template(mutant)?;
    if is_encoded {
        run.want(Some(SCHEME))?;
        run.convert()?;
        run.configure(wire::settings::ENCODING_PAUSED.name, "0")?;
    }
    let (backup, ino) = (run.state()?.clone(), run.ino(FILE));
    run.lose_ledger_entries();
    run.remove(run.clients[OPERATOR], FILE)?;
    run.await_pruned()?;
    run.read_clone()?;
    run.await_no_garbage()?;
    run.restore(&backup)?;
    let (offset, length) = (cells::bytes(LATER[1]), BLOCK);
    let without_lease = ClientOp::Snapshot(SnapshotOp::Read { snapshot: SnapshotId::current(ino), offset, length });
    for read in [without_lease, ClientOp::Read { ino, offset, length }] {
        let reply = run.call(run.clients[READER], Request::Other(read.clone()))?;
        ensure(matches!(reply, Some(Err(_))), &format!("{read:?} of pruned content did not fail"))?;
    }
    run.read_clone()
}

/// The clone survives the loss of the server that had the only replica of its deleted template.
pub(super) fn single_replica(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_template(mutant)?;
    let (template, clone) = (run.ino(FILE), run.ino(CLONE));
    let set = |ino, replicas| MetaOp::SetLayout {
        ino,
        change: LayoutChange { replicas: Some(replicas), ..Default::default() },
    };
    let await_replicas = |run: &mut Run, count: usize| {
        run.eventually(|run| {
            let has_count = run.state()?.all_chunks(template).all(|(.., record)| record.view.members.len() == count);
            ensure(has_count, &format!("the template does not get {count} replicas"))
        })
    };
    [template, clone].into_iter().try_for_each(|ino| run.administer(set(ino, (1, 1))))?;
    await_replicas(&mut run, 1)?;
    run.remove(run.clients[OPERATOR], FILE)?;
    run.await_pruned()?;
    let only = run.state()?.all_chunks(template).next().ok_or("the template has no chunk")?.2.view.members[0];
    run.administer(set(clone, (3, 2)))?;
    await_replicas(&mut run, 3)?;
    run.await_pruned()?;
    run.settle()?;
    let slot = run.cluster.survey.slot(only).ok_or("the member has no server")?;
    run.world.kill(slot);
    run.read_clone()
}
