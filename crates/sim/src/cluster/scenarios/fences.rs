//! Scenarios about what a former lease holder can still read and write during a takeover.

use super::super::servers::Chunks;
use super::cast::{Cast, cast, same};
use crate::actor::{AppAnswer, AppOp, ByteOp, SlotId};
use crate::disks::Tear;
use crate::kept::Script;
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
            fenced_before_it_runs_out as Script,
        ),
        (
            "case-05-merge-of-an-older-fence",
            "a stale merge request reaches a member that has since accepted a newer fence and newer writes",
            merge_of_an_older_fence as Script,
        ),
        (
            "case-07-read-leases-of-another-file",
            "a lease holder that missed a fence obtains fresh chunk read leases through another file",
            |m| behind_a_fence(m, Variant::OtherFile),
        ),
        ("fence-before-read-leases-expire", "a fence reaches a server that has just granted a chunk read lease", |m| {
            behind_a_fence(m, Variant::Promised)
        }),
        (
            "fence-after-a-restart",
            "a fence reaches a server that granted a chunk read lease before it restarted",
            |m| behind_a_fence(m, Variant::Restarted),
        ),
        (
            "case-11-join-behind-a-reader",
            "a new member joins while a partitioned client keeps reading under the old view",
            join_behind_a_reader as Script,
        ),
        (
            "join-commit-unseen-by-holder",
            "a lease holder requests the commit of a join and is partitioned before it learns the result",
            join_behind_its_holder as Script,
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
            grant_never_came as Script,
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
fn two_left(c: &mut Cast) -> Result<(SlotId, SlotId, SlotId, u32), String> {
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let [a, b, dead] = c.three()?;
    let outside = c.outsider(&[a, b, dead])?;
    let held = c.stage.rule(move |m| match m.msg {
        Msg::Copy(_) if m.to == outside => Verdict::Hold,
        _ => Verdict::Pass,
    });
    c.kill(&[dead]);
    c.settled_write(writer, 0)?;
    Ok((a, b, outside, held))
}

/// When one chunk read lease suffices, only session expiry stops the old holder from reading forever. The chunk must
/// not accept new writes before that.
fn reader_outlives_its_session(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    alone_with_a_member(&mut c)?;
    c.stage.begin_write(c.clients[1], 0, 0)?;
    for _ in 0..50 {
        c.stage.begin(c.clients[0], READ)?;
        c.stage.run_for(S);
    }
    c.stage.finish()
}

/// A session that is fenced early can keep reading from a member that missed the fence. That member must therefore not
/// be replaced yet, regardless of which client holds the file's lease.
fn fenced_before_it_runs_out(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    alone_with_a_member(&mut c)?;
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.stage.begin_write(c.clients[1], 0, 0)?;
    for _ in 0..50 {
        c.stage.begin(c.clients[0], READ)?;
        c.stage.run_for(S);
    }
    c.start(&[leader]);
    c.stage.finish()
}

/// Isolates the lease holder together with the first of two members, which keeps serving its reads.
fn alone_with_a_member(c: &mut Cast) -> Result<(), String> {
    let (old, new) = (c.clients[0], c.clients[1]);
    let (a, _, _, held) = two_left(c)?;
    let others: Vec<SlotId> = c.stage.world.all_slots().into_iter().filter(|s| *s != a && *s != old).collect();
    c.cut_off(a, &others);
    let rest: Vec<SlotId> = others.iter().copied().filter(|s| *s != new).collect();
    c.cut_off(old, &rest);
    c.stage.world.remove_rule(held);
    c.stage.world.release(false, |_, _, _| true);
    Ok(())
}

/// The merge belongs to an abandoned fence. It must not roll back a member that has accepted newer writes since.
fn merge_of_an_older_fence(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    let [has, b, d] = c.three()?;
    c.lose_writes(writer, &[b, d]);
    c.stage.begin_write(writer, 0, 0)?;
    c.stage.run_for(5 * MS);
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
    let index = c.stage.begin(other, AppOp::Write { file: 0, block: 0, values: vec![900_001], buffered: false })?;
    c.until_held("the merge", 10 * S)?;
    // The member with the record receives neither the newer fence nor newer writes.
    let mds = c.mds.clone();
    c.cut_off(has, &mds);
    c.cut_off(has, &[other]);
    c.stage.wait(index)?;
    c.stage.world.remove_rule(held);
    if c.stage.world.release(true, |_, to, m| to == b && matches!(m, Msg::MdsToCs(MdsToCs::Converge { .. }))) == 0 {
        return Err("scenario precondition failed: no merge request was held".into());
    }
    c.stage.run_for(200 * MS);
    for away in [d, b] {
        c.cut_off(other, &[away]);
        let seen = c.stage.read(other, 0, 0)?;
        same("read after the stale merge request", seen, 900_001)?;
        c.mend_off(other, &[away]);
    }
    c.stage.finish()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Variant {
    /// The old holder has chunk read leases granted before the fence.
    Promised,
    /// Like `ReadLeased`, but a server that granted one has restarted since.
    Restarted,
    /// The old holder obtains new chunk read leases after the fence, through another file.
    OtherFile,
}

/// The old holder reads from a member that the fence cannot reach, and also counts a chunk read lease from a fenced
/// member. A record that only one member has forces the takeover to drop the unreachable member.
fn behind_a_fence(mutant: Option<&str>, variant: Variant) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (old, new) = (c.clients[0], c.clients[1]);
    c.settled_write(old, 0)?;
    c.stage.write(old, 1, 0)?;
    let [a, b, d] = c.three()?;
    let mds = c.mds.clone();
    c.cut_off(a, &mds);
    c.stage.run_for(3 * S);
    c.lose_writes(old, &[a, d]);
    c.stage.begin_write(old, 0, 1)?;
    c.stage.run_for(5 * MS);
    c.cut_off(old, &mds);
    if variant != Variant::OtherFile {
        c.cut_off(old, &[d]);
    }
    let held = c.hold(move |_, to, m| to == b && matches!(m, Msg::MdsToCs(MdsToCs::FenceChunk { .. })));
    let (write, _) = c.stage.begin_write(new, 0, 0)?;
    c.until_held("a fence", 20 * S)?;
    // By now all other members have replied.
    c.stage.run_for(S);
    c.stage.begin(old, READ)?;
    c.stage.run_for(10 * MS);
    if variant == Variant::Restarted {
        c.kill(&[b]);
        c.start(&[b]);
        c.stage
            .run_until("the server to restart", 300 * MS, |s| s.world.node::<Chunks>(b).is_some_and(|x| x.0.ready()))?;
    }
    c.stage.world.remove_rule(held);
    c.deliver_last(b)?;
    if variant == Variant::OtherFile {
        // All earlier chunk read leases have expired. New ones are granted for the other file.
        c.stage.wait(write)?;
        for _ in 0..10 {
            c.stage.begin(old, AppOp::Read { file: 1, block: 0, count: 1 })?;
            c.stage.run_for(20 * MS);
            c.stage.begin(old, READ)?;
            c.stage.run_for(20 * MS);
        }
    }
    for _ in 0..80 {
        c.stage.begin(old, READ)?;
        c.stage.run_for(10 * MS);
    }
    c.stage.finish()
}

impl Cast {
    /// Delivers the latest message held for `to`, and drops the others.
    fn deliver_last(&mut self, to: SlotId) -> Result<(), String> {
        let mut left = 0;
        self.stage.world.release(false, |_, x, _| {
            left += u32::from(x == to);
            false
        });
        if left == 0 {
            return Err("scenario precondition failed: no message was held".into());
        }
        let mut seen = 0;
        self.stage.world.release(false, |_, x, _| {
            seen += u32::from(x == to);
            x == to && seen < left
        });
        self.stage.world.release(true, |_, x, _| x == to);
        Ok(())
    }
}

/// A reader derives its quorum from the view it knows. If the view grew without its knowledge, a fence could succeed
/// without stopping it.
fn join_behind_a_reader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let (a, b, outside, held) = two_left(&mut c)?;
    c.stage.read(reader, 0, 0)?;
    // From here on the reader is partitioned from the metadata cluster and can reach only the first member.
    let mds = c.mds.clone();
    c.cut_off(reader, &mds);
    c.cut_off(reader, &[b, outside]);
    // Keep the new view version from the first member, which would otherwise reject the older one.
    let deaf = c.stage.rule(move |m| match m.msg {
        Msg::Data(_) if m.to == a && m.from != reader => Verdict::Drop,
        _ => Verdict::Pass,
    });
    c.stage.run_for(S);
    c.stage.world.remove_rule(held);
    c.stage.world.release(true, |_, _, _| true);
    for _ in 0..60 {
        c.stage.begin(reader, READ)?;
        c.stage.run_for(100 * MS);
    }
    c.cut_off(a, &mds);
    c.cut_off(a, &[writer, b, outside]);
    c.stage.begin_write(writer, 0, 0)?;
    for _ in 0..200 {
        c.stage.begin(reader, READ)?;
        c.stage.run_for(100 * MS);
    }
    c.stage.world.remove_rule(deaf);
    c.stage.finish()
}

/// Once a lease holder has requested the commit of a join, the joining replica may be a member without the holder
/// knowing.
fn join_behind_its_holder(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (old, new) = (c.clients[0], c.clients[1]);
    let (a, b, outside, held) = two_left(&mut c)?;
    let drop_updates = c.stage.rule(move |m| match m.msg {
        Msg::FromMds(FromMds::Record { .. }) if m.to == old => Verdict::Drop,
        _ => Verdict::Pass,
    });
    c.stage.world.remove_rule(held);
    c.stage.world.release(true, |_, _, _| true);
    c.until_three("the join to complete", 10 * S)?;
    let mds = c.mds.clone();
    c.cut_off(old, &mds);
    c.cut_off(old, &[b, outside]);
    c.stage.world.remove_rule(drop_updates);
    c.cut_off(a, &mds);
    c.cut_off(a, &[new, b, outside]);
    c.stage.begin_write(new, 0, 0)?;
    for _ in 0..200 {
        c.stage.begin(old, READ)?;
        c.stage.run_for(100 * MS);
    }
    c.stage.finish()
}

/// The grant's lease was returned before the grant arrived. A client that accepted it would write without the current
/// holders' knowledge.
fn late_grant(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (late, other) = (c.clients[0], c.clients[1]);
    c.settled_write(other, 0)?;
    let granted = |m: &Msg| matches!(m, Msg::FromMds(FromMds::Grant(_) | FromMds::MetaOk { grant: Some(_), .. }));
    let held = c.hold(move |_, to, m| to == late && granted(m));
    let (write, _) = c.stage.begin_write(late, 0, 20)?;
    c.until_held("the grant", 10 * S)?;
    // Let only lease returns, renewals and reads that need no lease through.
    let mute = c.stage.rule(move |m| match m.msg {
        Msg::ToMds(ToMds::Return { .. } | ToMds::Renew { .. } | ToMds::Meta { op: MetaOp::ReadBody { .. }, .. }) => {
            Verdict::Pass
        }
        Msg::ToMds(_) if m.from == late => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let index = c.stage.begin(other, READ)?;
    c.stage.wait(index)?;
    c.stage.world.remove_rule(held);
    let mut first = true;
    c.stage.world.release(true, |_, to, _| to == late && std::mem::replace(&mut first, false));
    c.stage.world.release(false, |_, _, _| true);
    c.stage.run_for(300 * MS);
    c.stage.read(other, 0, 20)?;
    c.stage.world.remove_rule(mute);
    c.stage.wait(write)?;
    c.stage.finish()
}

/// Under the duplicate grant the client would reuse record numbers, and servers would treat its writes as records they
/// already have.
fn grant_twice(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (twice, other) = (c.clients[0], c.clients[1]);
    c.settled_write(other, 0)?;
    let granted = |m: &Msg| matches!(m, Msg::FromMds(FromMds::Grant(_) | FromMds::MetaOk { grant: Some(_), .. }));
    let mut first = true;
    let rule = c.stage.rule(move |m| {
        let once = m.to == twice && granted(m.msg) && std::mem::replace(&mut first, false);
        if once { Verdict::Double(S) } else { Verdict::Pass }
    });
    c.stage.write(twice, 0, 0)?;
    for op in [AppOp::Flush { file: 0 }, AppOp::Close { file: 0 }] {
        let done = c.stage.begin(twice, op)?;
        c.stage.wait(done)?;
    }
    c.stage.read(other, 0, 0)?;
    c.stage.run_for(2 * S);
    c.stage.world.remove_rule(rule);
    c.stage.write(twice, 0, 0)?;
    c.stage.read(twice, 0, 0)?;
    c.stage.read(other, 0, 0)?;
    c.stage.finish()
}

/// Only the list of fenced sessions rejects this write. Later readers were given a file size that excludes it.
fn writer_wakes(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    c.settled_write(writer, 0)?;
    c.stage.run_for(S);
    // The writer gets no notice of the fence when it resumes.
    let mds = c.mds.clone();
    c.cut_off(writer, &mds);
    c.stage.world.freeze(writer, 45 * S);
    c.stage.run_for(44 * S);
    c.stage.read(reader, 0, 0)?;
    let (write, _) = c.stage.begin_write(writer, 0, 20)?;
    c.stage.run_for(3 * S);
    c.stage.read(reader, 0, 20)?;
    c.mend_off(writer, &mds);
    c.stage.wait(write)?;
    c.stage.finish()
}

/// A new leader waits for a dead client only for the attach period if another client needs a lease.
fn one_dead_client(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (dies, other) = (c.clients[0], c.clients[1]);
    c.settled_write(dies, 0)?;
    let leader = c.leader()?;
    c.kill(&[dies, leader]);
    c.start(&[leader]);
    let (write, _) = c.stage.begin_write(other, 1, 0)?;
    c.stage.run_until("a write to a file that the dead client never held", 8 * S, |s| s.answer(write).is_some())?;
    c.stage.finish()
}

/// Servers then report newer fences with their chunk read leases, which the leader cannot reconcile for a holder from
/// an earlier term. The read for a partial write only feeds the record, so it must not need chunk read leases.
fn part_of_a_block(mutant: Option<&str>) -> Result<(), String> {
    const FILE: u32 = 5;
    let mut c = cast(mutant)?;
    let (holder, other) = (c.clients[0], c.clients[1]);
    let write = |c: &mut Cast, at, length, buffered| {
        let data = vec![7; length];
        c.stage.bytes(holder, FILE, ByteOp::Write { at: Some(at), data, buffered })
    };
    write(&mut c, 0, 3 * 4096, false)?;
    for file in 0..4 {
        c.stage.write(other, file, 0)?;
    }
    c.stage.run_for(300 * MS);
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.start(&[leader]);
    c.stage.run_for(4 * S);
    let file = |c: &mut Cast, file| {
        let survey = &mut c.stage.system.survey;
        survey.refresh(&mut c.stage.world, FILE + 1);
        let chunk = survey.chunks().iter().find(|x| x.file == Some(file))?.clone();
        Some(chunk.members.iter().filter_map(|m| survey.slot(*m)).collect::<Vec<_>>())
    };
    let members = file(&mut c, FILE).ok_or("the file has no chunk")?;
    let outside = c.outsider(&members)?;
    let host = c.stage.world.slot(outside).host;
    c.stage.power_off(&[host], Tear::None);
    c.stage.world.power_on(host);
    c.stage.run_for(4 * S);
    let unsettled =
        c.stage.rule_count(move |m| m.to == holder && matches!(m.msg, Msg::FromMds(FromMds::Recall { .. })));
    write(&mut c, 100, 50, true)?;
    let flush = c.stage.begin(holder, AppOp::Flush { file: FILE })?;
    c.stage.run_until("the flush of a partial block under the old lease", 2 * S, |s| s.answer(flush).is_some())?;
    if !matches!(c.stage.answer(flush), Some(AppAnswer::Done)) || unsettled.get() > 0 {
        return Err(format!("{:?}", c.stage.answer(flush)));
    }
    c.stage.finish()
}

/// Writes in flight at a revocation may continue only under a lease that no other client's lease has preceded.
fn grant_never_came(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (holder, other) = (c.clients[0], c.clients[1]);
    c.settled_write(holder, 0)?;
    let write = c.hold(move |from, _, m| from == holder && matches!(m, Msg::Write(_)));
    let recall = c.hold(|_, _, m| matches!(m, Msg::FromMds(FromMds::Recall { .. })));
    let (index, value) = c.stage.begin_write(holder, 0, 0)?;
    let is_grant = |m: &Msg| matches!(m, Msg::FromMds(FromMds::Grant(_) | FromMds::MetaOk { grant: Some(_), .. }));
    let granted = c.stage.rule_count(move |m| m.to == holder && is_grant(m.msg));
    let grant = c.hold(move |_, to, m| to == holder && is_grant(m));
    c.stage.write(other, 0, 0)?;
    let newer = c.stage.write(other, 0, 0)?;
    c.stage.world.remove_rule(recall);
    granted.set(0);
    c.stage.run_for(S);
    c.stage.run_for(S);
    if granted.get() == 0 {
        return Err("scenario precondition failed: the holder received no new grant".into());
    }
    [write, grant].into_iter().for_each(|r| c.stage.world.remove_rule(r));
    c.stage.world.release(false, |_, _, _| true);
    let leader = c.leader()?;
    c.stage.world.reset(holder, leader);
    let seen = match c.stage.wait(index)? {
        AppAnswer::Done => value,
        AppAnswer::Failed(_) => newer,
        other => return Err(format!("unexpected result of the suspended write: {other:?}")),
    };
    same("final read", c.stage.read(other, 0, 0)?, seen)?;
    c.stage.finish()
}
