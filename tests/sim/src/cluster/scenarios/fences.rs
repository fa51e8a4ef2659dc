//! Scenarios about what a former lease holder can still read and write during a takeover.

use super::super::servers::ChunkActor;
use super::fixture::{Fixture, expect_value, setup};
use crate::actor::{AppOp, AppResult, ByteOp, SlotId};
use crate::catalog::Script;
use crate::disks::Tear;
use crate::world::{MS, S, Verdict};
use std::cell::Cell;
use wire::names::MetaOp;
use wire::{FromMds, MdsToCs, Msg, ToMds};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "case-01-reader-outlives-its-session",
            "a lease holder can reach only one of two members; its session expires and the chunk continues \
             without that member",
            reader_outlives_its_session as Script,
        ),
        (
            "fenced-before-session-expiry",
            "a new leader fences a partitioned holder's session before it expires, and one of two members \
             misses the fence",
            fenced_before_session_expiry as Script,
        ),
        (
            "case-05-merge-of-an-older-fence",
            "a stale merge request reaches a member that has since accepted a newer fence and newer writes",
            merge_of_an_older_fence as Script,
        ),
        (
            "case-07-read-leases-of-another-file",
            "a lease holder that missed a fence obtains fresh chunk read leases through another file",
            |m| read_during_fence(m, Variant::OtherFile),
        ),
        ("fence-before-read-leases-expire", "a fence reaches a server that has just granted a chunk read lease", |m| {
            read_during_fence(m, Variant::ReadLeased)
        }),
        (
            "fence-against-an-ended-session",
            "a new leader knows no holder of a file, but a server has missed the end of its holder's session",
            |m| read_during_fence(m, Variant::SessionEnded),
        ),
        (
            "fence-after-a-restart",
            "a fence reaches a server that granted a chunk read lease before it restarted",
            |m| read_during_fence(m, Variant::Restarted),
        ),
        (
            "case-11-join-behind-a-reader",
            "a new member joins while a partitioned client keeps reading under the old view",
            join_behind_a_reader as Script,
        ),
        (
            "join-commit-unseen-by-holder",
            "a lease holder requests the commit of a join and is partitioned before it learns the result",
            join_commit_unseen_by_holder as Script,
        ),
        (
            "case-12-late-grant",
            "a grant arrives after its lease has been returned and granted to another client",
            late_grant as Script,
        ),
        (
            "grant-comes-twice",
            "a grant is delivered again after the lease was returned and the file closed",
            grant_twice as Script,
        ),
        (
            "case-14-writer-wakes-after-its-session",
            "a writer is paused until its session is fenced; its chunk is idle, so no epoch was raised",
            writer_wakes as Script,
        ),
        (
            "case-15-one-dead-client",
            "the leader changes while one client is dead, and another client does not wait for that session \
             to expire",
            one_dead_client as Script,
        ),
        (
            "lost-grant",
            "a write is suspended, another client writes, the next grant is lost, and the following grant \
             continues the lost one",
            lost_grant as Script,
        ),
        (
            "part-of-a-block-under-an-old-lease",
            "a client with a lease from an earlier term writes a partial block after other chunks were fenced",
            part_of_a_block as Script,
        ),
    ]
}

const READ: AppOp = AppOp::Read { file: 0, block: 0, count: 1 };

/// Reduces the view to two members by killing the third and holding the resync of its replacement. Returns the two
/// members, the replacement and the holding rule.
fn two_left(c: &mut Fixture) -> Result<(SlotId, SlotId, SlotId, u32), String> {
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let [a, b, dead] = c.three_members()?;
    let outside = c.non_member(&[a, b, dead])?;
    let held = c.driver.rule(move |m| match m.msg {
        Msg::ReplicaData(_) if m.to == outside => Verdict::Hold,
        _ => Verdict::Pass,
    });
    c.kill(&[dead]);
    c.settled_write(writer, 0)?;
    Ok((a, b, outside, held))
}

/// When one chunk read lease suffices, only session expiry stops the old holder from reading forever. The chunk must
/// not accept new writes before that.
fn reader_outlives_its_session(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    alone_with_a_member(&mut c)?;
    c.driver.begin_write(c.clients[1], 0, 0)?;
    for _ in 0..50 {
        c.driver.begin(c.clients[0], READ)?;
        c.driver.run_for(S);
    }
    c.driver.finish()
}

/// A session that is fenced early can keep reading from a member that missed the fence. That member must therefore not
/// be replaced yet, regardless of which client holds the file's lease.
fn fenced_before_session_expiry(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    alone_with_a_member(&mut c)?;
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.driver.begin_write(c.clients[1], 0, 0)?;
    for _ in 0..50 {
        c.driver.begin(c.clients[0], READ)?;
        c.driver.run_for(S);
    }
    c.start(&[leader]);
    c.driver.finish()
}

/// Isolates the lease holder together with the first of two members, which keeps serving its reads.
fn alone_with_a_member(c: &mut Fixture) -> Result<(), String> {
    let (old, new) = (c.clients[0], c.clients[1]);
    let (a, _, _, held) = two_left(c)?;
    let others: Vec<SlotId> = c.driver.world.all_slots().into_iter().filter(|s| *s != a && *s != old).collect();
    c.partition(a, &others);
    let rest: Vec<SlotId> = others.iter().copied().filter(|s| *s != new).collect();
    c.partition(old, &rest);
    c.driver.world.remove_rule(held);
    c.driver.world.release(false, |_, _, _| true);
    Ok(())
}

/// The merge belongs to an abandoned fence. It must not roll back a member that has accepted newer writes since.
fn merge_of_an_older_fence(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    let [has, b, d] = c.three_members()?;
    c.lose_writes(writer, &[b, d]);
    c.driver.begin_write(writer, 0, 0)?;
    c.driver.run_for(5 * MS);
    c.kill(&[writer]);
    // Hold all merge requests of the first fence.
    let first = Cell::new(None);
    let held = c.hold(move |_, _, m| match m {
        Msg::MdsToCs(MdsToCs::Converge { epoch, .. }) => {
            first.set(first.get().or(Some(*epoch)));
            first.get() == Some(*epoch)
        }
        _ => false,
    });
    let index = c.driver.begin(other, AppOp::Write { file: 0, block: 0, values: vec![900_001], buffered: false })?;
    c.until_held("the merge", 10 * S)?;
    // The member with the record receives neither the newer fence nor newer writes.
    let mds = c.mds.clone();
    c.partition(has, &mds);
    c.partition(has, &[other]);
    c.driver.wait(index)?;
    c.driver.world.remove_rule(held);
    if c.driver.world.release(true, |_, to, m| to == b && matches!(m, Msg::MdsToCs(MdsToCs::Converge { .. }))) == 0 {
        return Err("scenario precondition failed: no merge request was held".into());
    }
    c.driver.run_for(200 * MS);
    for away in [d, b] {
        c.partition(other, &[away]);
        let seen = c.driver.read(other, 0, 0)?;
        expect_value("read after the stale merge request", seen, 900_001)?;
        c.heal_partition(other, &[away]);
    }
    c.driver.finish()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Variant {
    /// The old holder has chunk read leases granted before the fence.
    ReadLeased,
    /// Like `ReadLeased`, but a server that granted one has restarted since.
    Restarted,
    /// Like `ReadLeased`, but a new leader has ended the old holder's session, which that server has not learned.
    SessionEnded,
    /// The old holder obtains new chunk read leases after the fence, through another file.
    OtherFile,
}

/// The old holder reads from a member that the fence cannot reach, and also counts a chunk read lease from a fenced
/// member. A record that only one member has forces the takeover to drop the unreachable member.
fn read_during_fence(mutant: Option<&str>, variant: Variant) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (old, new) = (c.clients[0], c.clients[1]);
    c.settled_write(old, 0)?;
    c.driver.write(old, 1, 0)?;
    let [a, b, d] = c.three_members()?;
    let mds = c.mds.clone();
    c.partition(a, &mds);
    c.driver.run_for(3 * S);
    c.lose_writes(old, &[a, d]);
    c.driver.begin_write(old, 0, 1)?;
    c.driver.run_for(5 * MS);
    c.partition(old, &mds);
    if variant != Variant::OtherFile {
        c.partition(old, &[d]);
    }
    if variant == Variant::SessionEnded {
        c.driver.rule(move |m| match m.msg {
            Msg::MdsToCs(MdsToCs::WitnessSession { .. }) if m.to == b => Verdict::Drop,
            _ => Verdict::Pass,
        });
        let leader = c.leader()?;
        c.kill(&[leader]);
        c.start(&[leader]);
    }
    let held = c.hold(move |_, to, m| to == b && matches!(m, Msg::MdsToCs(MdsToCs::FenceChunk { .. })));
    let (write, _) = c.driver.begin_write(new, 0, 0)?;
    c.until_held("a fence", 20 * S)?;
    // By now all other members have replied.
    c.driver.run_for(S);
    c.driver.begin(old, READ)?;
    c.driver.run_for(10 * MS);
    if variant == Variant::Restarted {
        c.kill(&[b]);
        c.start(&[b]);
        c.driver.run_until("the server to restart", 300 * MS, |s| {
            s.world.node::<ChunkActor>(b).is_some_and(|x| x.0.is_ready())
        })?;
    }
    c.driver.world.remove_rule(held);
    c.deliver_last(b)?;
    if variant == Variant::OtherFile {
        // All earlier chunk read leases have expired. New ones are granted for the other file.
        c.driver.wait(write)?;
        for _ in 0..10 {
            c.driver.begin(old, AppOp::Read { file: 1, block: 0, count: 1 })?;
            c.driver.run_for(20 * MS);
            c.driver.begin(old, READ)?;
            c.driver.run_for(20 * MS);
        }
    }
    for _ in 0..80 {
        c.driver.begin(old, READ)?;
        c.driver.run_for(10 * MS);
    }
    c.driver.finish()
}

impl Fixture {
    /// Delivers the latest message held for `to`, and drops the others.
    fn deliver_last(&mut self, to: SlotId) -> Result<(), String> {
        let mut left = 0;
        self.driver.world.release(false, |_, x, _| {
            left += u32::from(x == to);
            false
        });
        if left == 0 {
            return Err("scenario precondition failed: no message was held".into());
        }
        let mut seen = 0;
        self.driver.world.release(false, |_, x, _| {
            seen += u32::from(x == to);
            x == to && seen < left
        });
        self.driver.world.release(true, |_, x, _| x == to);
        Ok(())
    }
}

/// A reader derives its quorum from the view it knows. If the view grew without its knowledge, a fence could succeed
/// without stopping it.
fn join_behind_a_reader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let (a, b, outside, held) = two_left(&mut c)?;
    c.driver.read(reader, 0, 0)?;
    // From here on the reader is partitioned from the metadata cluster and can reach only the first member.
    let mds = c.mds.clone();
    c.partition(reader, &mds);
    c.partition(reader, &[b, outside]);
    // Keep the new view version from the first member, which would otherwise reject the older one.
    let deaf = c.driver.rule(move |m| match m.msg {
        Msg::Data(_) if m.to == a && m.from != reader => Verdict::Drop,
        _ => Verdict::Pass,
    });
    c.driver.run_for(S);
    c.driver.world.remove_rule(held);
    c.driver.world.release(true, |_, _, _| true);
    for _ in 0..60 {
        c.driver.begin(reader, READ)?;
        c.driver.run_for(100 * MS);
    }
    c.partition(a, &mds);
    c.partition(a, &[writer, b, outside]);
    c.driver.begin_write(writer, 0, 0)?;
    for _ in 0..200 {
        c.driver.begin(reader, READ)?;
        c.driver.run_for(100 * MS);
    }
    c.driver.world.remove_rule(deaf);
    c.driver.finish()
}

/// Once a lease holder has requested the commit of a join, the joining replica may be a member without the holder
/// knowing.
fn join_commit_unseen_by_holder(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (old, new) = (c.clients[0], c.clients[1]);
    let (a, b, outside, held) = two_left(&mut c)?;
    let drop_updates = c.driver.rule(move |m| match m.msg {
        Msg::FromMds(FromMds::ViewUpdate { .. }) if m.to == old => Verdict::Drop,
        _ => Verdict::Pass,
    });
    c.driver.world.remove_rule(held);
    c.driver.world.release(true, |_, _, _| true);
    c.until_three_members("the join to complete", 10 * S)?;
    let mds = c.mds.clone();
    c.partition(old, &mds);
    c.partition(old, &[b, outside]);
    c.driver.world.remove_rule(drop_updates);
    c.partition(a, &mds);
    c.partition(a, &[new, b, outside]);
    c.driver.begin_write(new, 0, 0)?;
    for _ in 0..200 {
        c.driver.begin(old, READ)?;
        c.driver.run_for(100 * MS);
    }
    c.driver.finish()
}

/// The grant's lease was returned before the grant arrived. A client that accepted it would write without the current
/// holders' knowledge.
fn late_grant(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (late, other) = (c.clients[0], c.clients[1]);
    c.settled_write(other, 0)?;
    let granted = |m: &Msg| matches!(m, Msg::FromMds(FromMds::Grant(_) | FromMds::MetaOk { grant: Some(_), .. }));
    let held = c.hold(move |_, to, m| to == late && granted(m));
    let (write, _) = c.driver.begin_write(late, 0, 20)?;
    c.until_held("the grant", 10 * S)?;
    // Let only lease returns, renewals and reads that need no lease through.
    let mute = c.driver.rule(move |m| match m.msg {
        Msg::ToMds(ToMds::Return { .. } | ToMds::Renew { .. } | ToMds::Meta { op: MetaOp::ReadBody { .. }, .. }) => {
            Verdict::Pass
        }
        Msg::ToMds(_) if m.from == late => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let index = c.driver.begin(other, READ)?;
    c.driver.wait(index)?;
    c.driver.world.remove_rule(held);
    let mut first = true;
    c.driver.world.release(true, |_, to, _| to == late && std::mem::replace(&mut first, false));
    c.driver.world.release(false, |_, _, _| true);
    c.driver.run_for(300 * MS);
    c.driver.read(other, 0, 20)?;
    c.driver.world.remove_rule(mute);
    c.driver.wait(write)?;
    c.driver.finish()
}

/// Under the duplicate grant the client would reuse record numbers, and servers would treat its writes as records they
/// already have.
fn grant_twice(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (twice, other) = (c.clients[0], c.clients[1]);
    c.settled_write(other, 0)?;
    let granted = |m: &Msg| matches!(m, Msg::FromMds(FromMds::Grant(_) | FromMds::MetaOk { grant: Some(_), .. }));
    let mut first = true;
    let rule = c.driver.rule(move |m| {
        let once = m.to == twice && granted(m.msg) && std::mem::replace(&mut first, false);
        if once { Verdict::Double(S) } else { Verdict::Pass }
    });
    c.driver.write(twice, 0, 0)?;
    for op in [AppOp::Flush { file: 0 }, AppOp::Close { file: 0 }] {
        let done = c.driver.begin(twice, op)?;
        c.driver.wait(done)?;
    }
    c.driver.read(other, 0, 0)?;
    c.driver.run_for(2 * S);
    c.driver.world.remove_rule(rule);
    c.driver.write(twice, 0, 0)?;
    c.driver.read(twice, 0, 0)?;
    c.driver.read(other, 0, 0)?;
    c.driver.finish()
}

/// Only the list of fenced sessions rejects this write. Later readers were given a file size that excludes it.
fn writer_wakes(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.driver.run_for(S);
    // The writer gets no notice of the fence when it resumes.
    let mds = c.mds.clone();
    c.partition(writer, &mds);
    c.driver.world.freeze(writer, 45 * S);
    c.driver.run_for(44 * S);
    c.driver.read(reader, 0, 0)?;
    let (write, _) = c.driver.begin_write(writer, 0, 20)?;
    c.driver.run_for(3 * S);
    c.driver.read(reader, 0, 20)?;
    c.heal_partition(writer, &mds);
    c.driver.wait(write)?;
    c.driver.finish()
}

/// A new leader waits for a dead client only for the attach period if another client needs a lease.
fn one_dead_client(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (dies, other) = (c.clients[0], c.clients[1]);
    c.settled_write(dies, 0)?;
    let leader = c.leader()?;
    c.kill(&[dies, leader]);
    c.start(&[leader]);
    let (write, _) = c.driver.begin_write(other, 1, 0)?;
    c.driver.run_until("a write to a file that the dead client never held", 8 * S, |s| s.result(write).is_some())?;
    c.driver.finish()
}

/// Servers then report newer fences with their chunk read leases, which the leader cannot reconcile for a holder from
/// an earlier term. The read for a partial write only feeds the record, so it must not need chunk read leases.
fn part_of_a_block(mutant: Option<&str>) -> Result<(), String> {
    const FILE: u32 = 5;
    let mut c = setup(mutant)?;
    let (holder, other) = (c.clients[0], c.clients[1]);
    let write = |c: &mut Fixture, at, length, buffered| {
        let data = vec![7; length];
        c.driver.bytes(holder, FILE, ByteOp::Write { at: Some(at), data, buffered })
    };
    write(&mut c, 0, 3 * 4096, false)?;
    for file in 0..4 {
        c.driver.write(other, file, 0)?;
    }
    c.driver.run_for(300 * MS);
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.start(&[leader]);
    c.driver.run_for(4 * S);
    let file = |c: &mut Fixture, file| {
        let survey = &mut c.driver.system.survey;
        survey.refresh(&mut c.driver.world, FILE + 1);
        let chunk = survey.chunks().iter().find(|x| x.file == Some(file))?.clone();
        Some(chunk.members.iter().filter_map(|m| survey.slot(*m)).collect::<Vec<_>>())
    };
    let members = file(&mut c, FILE).ok_or("the file has no chunk")?;
    let outside = c.non_member(&members)?;
    let host = c.driver.world.slot(outside).host;
    c.driver.power_off(&[host], Tear::None);
    c.driver.world.power_on(host);
    c.driver.run_for(4 * S);
    let unsettled =
        c.driver.rule_count(move |m| m.to == holder && matches!(m.msg, Msg::FromMds(FromMds::Recall { .. })));
    write(&mut c, 100, 50, true)?;
    let flush = c.driver.begin(holder, AppOp::Flush { file: FILE })?;
    c.driver.run_until("the flush of a partial block under the old lease", 2 * S, |s| s.result(flush).is_some())?;
    if !matches!(c.driver.result(flush), Some(AppResult::Done)) || unsettled.get() > 0 {
        return Err(format!("{:?}", c.driver.result(flush)));
    }
    c.driver.finish()
}

/// Writes in flight at a revocation may continue only under a lease that no other client's lease has preceded.
fn lost_grant(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (holder, other) = (c.clients[0], c.clients[1]);
    c.settled_write(holder, 0)?;
    let write = c.hold(move |from, _, m| from == holder && matches!(m, Msg::Write(_)));
    let recall = c.hold(|_, _, m| matches!(m, Msg::FromMds(FromMds::Recall { .. })));
    let (index, value) = c.driver.begin_write(holder, 0, 0)?;
    let is_grant = |m: &Msg| matches!(m, Msg::FromMds(FromMds::Grant(_) | FromMds::MetaOk { grant: Some(_), .. }));
    let granted = c.driver.rule_count(move |m| m.to == holder && is_grant(m.msg));
    let grant = c.hold(move |_, to, m| to == holder && is_grant(m));
    c.driver.write(other, 0, 0)?;
    let newer = c.driver.write(other, 0, 0)?;
    c.driver.world.remove_rule(recall);
    granted.set(0);
    c.driver.run_for(S);
    c.driver.run_for(S);
    if granted.get() == 0 {
        return Err("scenario precondition failed: the holder received no new grant".into());
    }
    [write, grant].into_iter().for_each(|r| c.driver.world.remove_rule(r));
    c.driver.world.release(false, |_, _, _| true);
    let leader = c.leader()?;
    c.driver.world.reset(holder, leader);
    let seen = match c.driver.wait(index)? {
        AppResult::Done => value,
        AppResult::Failed(_) => newer,
        other => return Err(format!("unexpected result of the suspended write: {other:?}")),
    };
    expect_value("final read", c.driver.read(other, 0, 0)?, seen)?;
    c.driver.finish()
}
