//! Scripted cases, at least one for each rule. The model of the random runs checks them.

mod bases;
mod disasters;

use super::super::caller::Caller;
use super::super::calls::Request;
use super::super::cells::{self, WINDOWS};
use super::super::operator::meta;
use super::super::scenarios::{FILE, GATEWAY, MOUNT, READER, SHARERS};
use super::super::{OPERATOR, Run};
use crate::actor::{AppOp, Role, SlotId};
use crate::catalog::Script;
use crate::cluster::{ClusterConfig, MetaActor, Switches};
use crate::system::System;
use crate::world::{MS, S};
use disasters::{Later, given_up, nearly_full, restored};
use meta_state::StripeRecord;
use types::{ChunkId, Encoding, LayoutChange, Scheme};
use wire::names::MetaOp;
use wire::stripes::{BuildProgress, StripeMsg, Task};
use wire::versions::VersionMsg;
use wire::{FromMds, Msg, ToMds};

const SCHEME: Scheme = Scheme { data: 2, parity: 2 };

/// Returns the name, description and script of every scenario.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        ("write-during-build", "a chunk is written after its shards were built", write_during_build as Script),
        ("join-during-build", "a chunk gets a new replica after its shards were built", join_during_build),
        ("unaware-writer", "a writer that cannot hear the leader has a first record in flight", unaware_writer),
        ("frozen-writer", "a writer's chunk is converted while it is frozen with a write in flight", frozen_writer),
        ("unanswered-sharer", "a shared writer's reply or request is lost before a conversion", unanswered_sharer),
        ("late-parity", "the parity shards are delayed, and the server of a data shard dies", late_parity),
        ("encoded-then-power-loss", "all servers lose power just after an encoding", power_loss),
        ("corrupt-survivor", "one shard is missing, and another is corrupt at the same position", corrupt_survivor),
        ("snapshot-reader", "a snapshot is read while its file is encoded, written and decoded", snapshot_reader),
        ("stale-stripe-read", "a stripe's reader does not hear that its lease is revoked", stale_read),
        ("leader-change", "the leader dies at different stages of a build", leader_change),
        ("old-content-freed", "the snapshots whose old content a stripe holds are deleted", old_content_freed),
        ("restore-encoded", "the metadata is restored from before an encoding", |m| restored(m, Later::Encoded)),
        ("restore-encoded-again", "from before a second encoding", |m| restored(m, Later::EncodedAgain)),
        ("restore-decoded", "from before a decoding", |m| restored(m, Later::Decoded)),
        ("restore-round-trip", "from before an encoding and a decoding", |m| restored(m, Later::RoundTrip)),
        ("restore-moved", "from before most shards have moved", |m| restored(m, Later::Moved)),
        ("given-up", "too many servers are given up, return, and are given up for good", given_up),
        ("nearly-full", "a cluster that is 97% full is encoded", nearly_full),
        (
            "old-client-of-clone",
            "a template gets an encoding while a client without that feature reads it",
            bases::old_client,
        ),
        (
            "single-replica-base",
            "a clone gets three replicas after its template with one was deleted",
            bases::single_replica,
        ),
        (
            "interrupted-prune",
            "a member dies before it discards the blocks of a deleted template",
            bases::interrupted_prune,
        ),
        ("restore-pruned", "the metadata is restored from before a template was deleted", |m| {
            bases::restore_after_prune(m, false)
        }),
        ("restore-pruned-stripe", "that template is encoded", |m| bases::restore_after_prune(m, true)),
    ]
}

/// Pairs each rule with a scenario that fails without it.
pub const MUTANT_SCENARIOS: [(&str, &str); 10] = [
    ("conversions_compare_positions", "write-during-build"),
    ("conversions_wait_for_holders", "unaware-writer"),
    ("conversions_await_builds", "late-parity"),
    ("builds_are_durable", "encoded-then-power-loss"),
    ("decoding_verifies_checksums", "corrupt-survivor"),
    ("stripes_keep_versions", "snapshot-reader"),
    ("overlays_are_merged", "snapshot-reader"),
    ("confirmations_waited_for", "stale-stripe-read"),
    ("pruned_content_refused", "restore-pruned"),
    ("pruned_content_refused", "restore-pruned-stripe"),
];

fn ensure(holds: bool, otherwise: &str) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| otherwise.into())
}

fn stripe_message(message: &Msg) -> Option<&StripeMsg> {
    if let Msg::Stripe(message) = message { Some(message) } else { None }
}

/// The steps of scenarios. No operation may fail, and chunks are converted only on request.
impl Run {
    fn with_servers(mutant: Option<&str>, servers: u32) -> Result<Run, String> {
        let switches = Switches::without(mutant).ok_or("unknown mutant")?;
        let config = ClusterConfig { switches, servers, ..ClusterConfig::default() };
        let mut run = Run::new(1, config, crate::scenario::trace_printer());
        run.create(run.clients[OPERATOR], cells::END, None)?.ok_or("failed to create the file")?;
        run.configure(wire::settings::ENCODING_PAUSED.name, "1")?;
        Ok(run)
    }

    /// Starts with a file that has one replicated chunk, with data for both data shards.
    fn with_chunk(mutant: Option<&str>) -> Result<Run, String> {
        let mut run = Run::with_servers(mutant, 5)?;
        [0, 2, 4, 64, 254, 256, 510].into_iter().try_for_each(|cell| run.write(GATEWAY, FILE, cell))?;
        run.want(Some(SCHEME))?;
        Ok(run)
    }

    fn with_stripe(mutant: Option<&str>) -> Result<Run, String> {
        let mut run = Run::with_chunk(mutant)?;
        run.convert()?;
        Ok(run)
    }

    fn administer(&mut self, op: MetaOp) -> Result<(), String> {
        match self.call(self.clients[OPERATOR], meta(op.clone()))? {
            Some(Ok(_)) => Ok(()),
            reply => Err(format!("{op:?} ended with {reply:?}")),
        }
    }

    fn configure(&mut self, name: &str, value: &str) -> Result<(), String> {
        self.administer(MetaOp::Configure { changes: vec![(name.into(), value.into())], version: None })
    }

    fn want(&mut self, scheme: Option<Scheme>) -> Result<(), String> {
        let encoding = scheme.map(|scheme| Encoding { scheme, after: 0 });
        self.administer(MetaOp::SetEncoding { ino: self.ino(FILE), encoding })
    }

    /// Repeats a query until `select` accepts a reply.
    fn ask<T>(&mut self, query: Msg, select: impl Fn(&Msg) -> Option<T>) -> Result<T, String> {
        for _ in 0..1000 {
            self.query(query.clone());
            self.run_for(50 * MS)?;
            let operator = self.world.node::<Caller>(self.clients[OPERATOR]).ok_or("the operator is down")?;
            if let Some(found) = operator.answers.iter().find_map(&select) {
                return Ok(found);
            }
        }
        Err(format!("stall: {query:?} was not served"))
    }

    /// Returns why the file was not converted.
    fn try_convert(&mut self) -> Result<Option<String>, String> {
        let query = StripeMsg::QueryFiles { files: vec![self.ino(FILE)], request: Some(self.world.now()) };
        self.ask(query.into(), |reply| match stripe_message(reply)? {
            StripeMsg::Files(files) => files.first().filter(|file| !file.is_pending).map(|file| file.problem.clone()),
            _ => None,
        })
    }

    fn convert(&mut self) -> Result<(), String> {
        self.try_convert()?.map_or(Ok(()), |problem| Err(format!("failed to convert the file: {problem}")))
    }

    fn stripe(&mut self) -> Result<(ChunkId, StripeRecord), String> {
        let ino = self.ino(FILE);
        self.state()?.file_stripes(ino, 0).next().ok_or_else(|| "the file has no stripe".into())
    }

    /// Returns the slot of each shard's server.
    fn shard_slots(&mut self) -> Result<Vec<SlotId>, String> {
        self.cluster.observe(&mut self.world);
        let shards = self.stripe()?.1.shards;
        shards.into_iter().map(|shard| self.cluster.survey.slot(shard).ok_or("a shard has no server".into())).collect()
    }

    /// Waits until a message is held, and leaves it so.
    fn await_held(&mut self, is_wanted: impl Fn(&Msg) -> bool) -> Result<(), String> {
        let is_held = |run: &mut Run| {
            let mut is_found = false;
            run.world.release(true, |_, _, message| {
                is_found |= is_wanted(message);
                false
            });
            is_found
        };
        ensure(self.run_until(30 * S, is_held)?, "the expected message was not sent")
    }

    fn await_success(&mut self, ticket: u64) -> Result<(), String> {
        let reply = self.wait(ticket)?;
        ensure(matches!(reply, Some(Ok(_))), &format!("the operation ended with {reply:?}"))
    }

    fn release(&mut self, rule: u32) {
        self.world.remove_rule(rule);
        self.world.release(true, |_, _, _| true);
    }

    fn read_everything(&mut self) -> Result<(), String> {
        for window in WINDOWS {
            self.perform(READER, AppOp::Read { file: FILE, block: window.start, count: window.len() as u32 })?;
        }
        for snapshot in self.model.live_snapshots() {
            ensure(self.read_snapshot(self.clients[READER], snapshot)?, "failed to read a snapshot")?;
        }
        self.check()
    }

    /// Also checks that the shards are complete, and that nothing else is left.
    fn finish(&mut self) -> Result<(), String> {
        self.read_everything()?;
        self.eventually(|run| {
            run.cluster.observe(&mut run.world);
            run.cluster.survey.check_stripes(&mut run.world)
        })?;
        self.await_no_garbage()
    }
}

fn is_built(message: &Msg) -> bool {
    matches!(stripe_message(message), Some(StripeMsg::Building { progress: BuildProgress::Done(_), .. }))
}

fn is_parity_order(message: &Msg) -> bool {
    matches!(stripe_message(message), Some(StripeMsg::Build(order)) if matches!(order.task, Task::Rebuild { .. }))
}

fn write_during_build(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_chunk(mutant)?;
    let orders = run.hold(|m| is_parity_order(m.msg));
    run.request_conversion(&[FILE], 1);
    run.await_held(is_parity_order)?;
    run.write(GATEWAY, FILE, 0)?;
    run.release(orders);
    run.convert()?;
    run.finish()
}

/// The conversion fails, and must not fence the join.
fn join_during_build(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_chunk(mutant)?;
    let (ino, servers) = (run.ino(FILE), run.world.slots_of(Role::Cs));
    let view = |run: &mut Run| {
        let state = run.state().ok()?;
        Some(state.chunk(state.chunk_at(ino, 0)?)?.view)
    };
    let replies = run.hold(|m| is_built(m.msg));
    run.request_conversion(&[FILE], 1);
    run.await_held(is_built)?;
    let fetches =
        run.hold(move |m| servers.contains(&m.from) && servers.contains(&m.to) && stripe_message(m.msg).is_none());
    let change = LayoutChange { replicas: Some((4, 2)), ..LayoutChange::default() };
    run.administer(MetaOp::SetLayout { ino, change })?;
    let is_joining = run.run_until(10 * S, |run| view(run).is_some_and(|view| view.joiner.is_some()))?;
    ensure(is_joining, "scenario precondition failed: no replica is joining")?;
    let is_promise =
        |message: &Msg| matches!(message, Msg::Version(inner) if matches!(**inner, VersionMsg::Settle { .. }));
    let promises = run.hold(move |m| is_promise(m.msg));
    run.release(replies);
    run.run_for(S)?;
    ensure(run.world.release(true, |_, _, message| is_promise(message)) == 0, "the join was fenced")?;
    [promises, fetches].into_iter().for_each(|rule| run.release(rule));
    run.convert()?;
    run.finish()
}

/// Deleted replicas have forgotten their fences, and the first record creates them again.
fn unaware_writer(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_stripe(mutant)?;
    let (writer, metadata) = (run.clients[GATEWAY], run.world.slots_of(Role::Mds));
    let records = run.hold(move |m| m.from == writer && matches!(m.msg, Msg::Write(_) | Msg::Forwarded(_)));
    run.begin_write(GATEWAY, FILE)?;
    run.await_held(|message| matches!(message, Msg::Write(_)))?;
    let ticket = run.last_ticket;
    let partition =
        run.hold(move |m| m.from == writer && metadata.contains(&m.to) || m.to == writer && metadata.contains(&m.from));
    run.try_convert()?;
    run.run_for(S)?;
    run.world.remove_rule(records);
    run.world.release(true, |_, _, message| matches!(message, Msg::Write(_)));
    run.run_for(200 * MS)?;
    run.release(partition);
    run.wait(ticket)?;
    run.finish()
}

/// The writer learns that its lease is revoked, but gets the next one only after the conversion.
fn frozen_writer(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_chunk(mutant)?;
    let writer = run.clients[GATEWAY];
    for scheme in [Some(SCHEME), Some(SCHEME), None] {
        run.write(GATEWAY, FILE, 2)?;
        run.want(scheme)?;
        let servers = run.world.slots_of(Role::Cs);
        let replies = run.hold(move |m| m.to == writer && servers.contains(&m.from));
        run.begin_write(GATEWAY, FILE)?;
        let (ticket, ino) = (run.last_ticket, run.ino(FILE));
        run.world.freeze(writer, 8 * S);
        let requests = run.hold(move |m| m.from == writer && matches!(m.msg, Msg::ToMds(ToMds::Meta { .. })));
        let before = run.state()?.place(ino, 0);
        run.insist("convert the chunk", |run| {
            run.try_convert().and_then(|_| Ok(run.state()?.place(ino, 0) != before))
        })?;
        run.world.release(false, |_, to, _| to == writer);
        [replies, requests].into_iter().for_each(|rule| run.release(rule));
        run.await_success(ticket)?;
        run.read_everything()?;
    }
    run.finish()
}

/// A stripe cannot say whether it contains a shared writer's operation.
fn unanswered_sharer(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_chunk(mutant)?;
    let writer = run.clients[SHARERS[0]];
    for is_applied in [true, false] {
        SHARERS.repeat(20).into_iter().try_for_each(|client| run.write(client, FILE, 2))?;
        // The writers keep sharing the file through its second chunk.
        for _ in 0..if is_applied { 0 } else { 160 } {
            SHARERS.into_iter().try_for_each(|client| run.write(client, FILE, 1022))?;
            run.run_for(450 * MS)?;
        }
        let lost =
            run.hold(move |m| matches!(m.msg, Msg::Share(_)) && writer == if is_applied { m.to } else { m.from });
        run.begin_write(SHARERS[0], FILE)?;
        run.await_held(|message| matches!(message, Msg::Share(_)))?;
        let ticket = run.last_ticket;
        run.world.freeze(writer, 8 * S);
        run.try_convert()?;
        ensure(is_applied || run.stripe().is_ok(), "the quiet chunk was not encoded")?;
        run.world.remove_rule(lost);
        run.world.release(false, |_, _, _| true);
        run.await_success(ticket)?;
    }
    run.finish()
}

fn late_parity(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_chunk(mutant)?;
    let orders = run.hold(|m| is_parity_order(m.msg));
    run.request_conversion(&[FILE], 1);
    run.run_for(2 * S)?;
    run.world.release(false, |_, _, _| true);
    run.world.remove_rule(orders);
    run.convert()?;
    let first = run.shard_slots()?[0];
    run.world.kill(first);
    run.finish()
}

fn power_loss(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_chunk(mutant)?;
    run.perform(GATEWAY, AppOp::Flush { file: FILE })?;
    run.convert()?;
    // Without a chunk, the commit needs no server to flush.
    run.want(Some(Scheme { data: 3, parity: 2 }))?;
    run.world.slots_of(Role::Cs).into_iter().for_each(|slot| run.world.slow_disk(slot, 50, 2 * S));
    let old = run.stripe()?.0;
    run.request_conversion(&[FILE], 1);
    while run.stripe()?.0 == old {
        ensure(run.world.now() < 60 * S, "the stripe was not replaced")?;
        run.run_for(MS)?;
    }
    run.cut_power();
    run.finish()
}

fn corrupt_survivor(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_stripe(mutant)?;
    let (stripe, slots) = (run.stripe()?.0, run.shard_slots()?);
    // A shutdown moves the blocks to the data area.
    run.world.stop(slots[1]);
    ensure(run.run_until(10 * S, |run| !run.world.is_up(slots[1]))?, "the server did not stop")?;
    let disk = run.world.slot(slots[1]).disk.memory.clone();
    let found = chunk_store::survey(&mut disk.clone()).map_err(|e| e.to_string())?.blocks;
    let block = found.iter().find(|b| b.chunk == stripe && b.block == stripe::MANIFEST_BLOCKS_MAX);
    block.map(|block| disk.flip_bits(&block.file, block.offset, 1)).ok_or("the shard lacks its first block")?;
    run.world.start(slots[1]);
    run.run_for(S)?;
    // Each server prefers its own shard and the data shards.
    run.world.kill(slots[0]);
    run.finish()
}

fn snapshot_reader(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_chunk(mutant)?;
    for scheme in [Some(SCHEME), Some(Scheme { data: 3, parity: 1 }), None, Some(SCHEME)] {
        run.snapshot()?;
        [0, 256].into_iter().try_for_each(|cell| run.write(MOUNT, FILE, cell))?;
        run.perform(GATEWAY, AppOp::Zero { file: FILE, block: 64, count: 2, discard: true })?;
        run.read_everything()?;
        run.want(scheme)?;
        let (ino, limit) = (run.ino(FILE), run.world.now() + 2 * S);
        let before = run.state()?.place(ino, 0);
        run.request_conversion(&[FILE], limit);
        while run.world.now() < limit {
            run.model.live_snapshots().into_iter().try_for_each(|snapshot| run.look_at(snapshot))?;
            run.run_for(30 * MS)?;
        }
        ensure(run.state()?.place(ino, 0) != before, "the chunk was not converted")?;
    }
    run.finish()
}

/// With one of the leads, the leader confirms the lease just before it revokes it.
fn stale_read(mutant: Option<&str>) -> Result<(), String> {
    [0, 100 * MS, 200 * MS].into_iter().try_for_each(|lead| stale_read_after(mutant, lead))
}

fn stale_read_after(mutant: Option<&str>, lead: u64) -> Result<(), String> {
    let mut run = Run::with_stripe(mutant)?;
    run.read(GATEWAY, FILE, 0)?;
    run.run_for(lead)?;
    let reader = run.clients[GATEWAY];
    let recalls = run.hold(move |m| {
        m.to == reader
            && matches!(m.msg, Msg::FromMds(FromMds::Recall { .. } | FromMds::Revoke { .. } | FromMds::Mapped { .. }))
    });
    run.begin_write(MOUNT, FILE)?;
    let (write, limit) = (run.last_ticket, run.world.now() + 30 * S);
    let read = || Request::File(AppOp::Read { file: FILE, block: 0, count: 2 });
    while run.pending.contains_key(&write) && run.world.now() < limit {
        run.submit(reader, read());
        run.run_until(40 * MS, |run| !run.pending.contains_key(&write))?;
    }
    run.submit(reader, read());
    run.run_for(200 * MS)?;
    run.release(recalls);
    run.finish()
}

fn leader_change(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_chunk(mutant)?;
    let is_survey: fn(&Msg) -> bool =
        |message| matches!(message, Msg::Version(query) if matches!(**query, wire::versions::VersionMsg::Query { .. }));
    let is_copying: fn(&Msg) -> bool = |message| matches!(stripe_message(message), Some(StripeMsg::ReadShard { .. }));
    for stage in [is_survey, is_copying, is_built] {
        let rule = run.hold(move |m| stage(m.msg));
        run.request_conversion(&[FILE], 1);
        run.await_held(stage)?;
        let mut metadata = run.world.slots_of(Role::Mds).into_iter();
        let leader = metadata.find(|slot| run.world.node::<MetaActor>(*slot).is_some_and(|mds| mds.0.is_leader()));
        let leader = leader.ok_or("there is no leader")?;
        run.world.kill(leader);
        run.world.start_later(leader, 2 * S);
        run.run_for(2 * S)?;
        run.release(rule);
        run.run_for(6 * S)?;
        ensure(run.stripe().is_err(), "the build has outlived its leader")?;
        run.await_no_garbage()?;
    }
    run.convert()?;
    run.finish()
}

fn old_content_freed(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_chunk(mutant)?;
    for _ in 0..2 {
        run.snapshot()?;
        [0, 256].into_iter().try_for_each(|cell| run.write(GATEWAY, FILE, cell))?;
    }
    run.configure(wire::settings::ENCODING_PAUSED.name, "0")?;
    for (deleted, blocks) in [(None, 11), (Some(0), 9), (Some(1), 7)] {
        deleted.map_or(Ok(true), |snapshot| run.delete(run.clients[OPERATOR], snapshot))?;
        run.eventually(|run| ensure(run.stripe()?.1.built.content_blocks == blocks, "the old content remains"))?;
        run.finish()?;
    }
    Ok(())
}
