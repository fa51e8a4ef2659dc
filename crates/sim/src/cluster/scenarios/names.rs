//! Scenarios about files that are unlinked while open, namespace operations during leader changes, and cached lookups.

use super::cast::{Cast, cast, cast_as, same};
use crate::actor::{AppAnswer, AppOp, NameAnswer, NameOp, SlotId};
use crate::cluster::{Metadata, Shape};
use crate::kept::Script;
use crate::world::{MS, S, Verdict};
use std::cell::Cell;
use std::rc::Rc;
use wire::{Msg, ToMds};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "removed-while-open",
            "a file is unlinked while another client writes it, and then that client dies",
            removed_while_open as Script,
        ),
        (
            "removed-before-attach",
            "a file is unlinked under a new leader to which its writer has not attached yet",
            removed_before_attach as Script,
        ),
        (
            "removed-at-a-leader-change",
            "the leader dies between committing an unlink and replying to it",
            removed_at_a_leader_change as Script,
        ),
        (
            "removed-after-a-hand-over",
            "a file is unlinked while no client holds a lease, but a client whose lease was recalled still \
             has it open",
            removed_after_a_hand_over as Script,
        ),
        (
            "lookup-on-deposed-leader",
            "a paused leader that does not know it was deposed receives a lookup for a newly created name",
            asked_before_it_knows as Script,
        ),
        (
            "vote-after-restart",
            "a server confirms its leader, restarts immediately, and receives a vote request from another server",
            confirmed_and_forgotten as Script,
        ),
        (
            "cached-lookup-invalidated",
            "a client caches a lookup, another client unlinks the name, and the first repeats the lookup",
            found_and_removed_elsewhere as Script,
        ),
        (
            "cached-lookup-during-partition",
            "a client with a cached lookup is partitioned from the metadata cluster while another client \
             unlinks the name",
            found_then_cut_off as Script,
        ),
        (
            "lookup-reply-after-invalidation",
            "the reply to a lookup arrives after its invalidation",
            found_too_late as Script,
        ),
    ]
}

const LOSE: NameOp = NameOp::Lose { file: 0 };

/// Waits for a namespace operation and checks that it succeeded. `what` describes it in the error.
fn done(c: &mut Cast, what: &str, index: usize) -> Result<(), String> {
    match c.stage.wait(index)? {
        AppAnswer::Name(NameAnswer::Done(_)) => Ok(()),
        other => Err(format!("{what}: {other:?}")),
    }
}
/// Runs a namespace operation and checks that it succeeded.
fn name(c: &mut Cast, what: &str, client: SlotId, op: NameOp) -> Result<(), String> {
    let index = c.stage.begin(client, AppOp::Name(op))?;
    done(c, what, index)
}
fn lose(c: &mut Cast, client: SlotId) -> Result<(), String> {
    name(c, "unlink", client, LOSE)
}

/// Returns the leader's counts of regular files and chunks.
fn counts(c: &mut Cast) -> Result<(u64, u64), String> {
    let leader = c.leader()?;
    let m = c.stage.world.node::<Metadata>(leader).ok_or("the leader is not running")?;
    let counts = m.0.state().counts();
    Ok((counts.files, counts.chunks))
}

/// Checks that the writer can keep using the unlinked file, and that the file is deleted after the writer dies.
fn open_until_dead(c: &mut Cast, writer: SlotId) -> Result<(), String> {
    let value = c.stage.write(writer, 0, 1)?;
    c.stage.flush(writer, 0)?;
    let seen = c.stage.read(writer, 0, 1)?;
    same("read of an unlinked file", seen, value)?;
    if counts(c)? != (1, 1) {
        return Err(format!("expected one file and one chunk while the file is open, got {:?}", counts(c)?));
    }
    c.kill(&[writer]);
    c.stage.run_for(50 * S);
    match counts(c)? {
        (0, 0) => Ok(()),
        left => Err(format!("files and chunks leaked by a dead client: {left:?}")),
    }
}

fn removed_while_open(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.stage.write(writer, 0, 0)?;
    lose(&mut c, other)?;
    open_until_dead(&mut c, writer)?;
    c.stage.finish()
}

fn removed_before_attach(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.stage.write(writer, 0, 0)?;
    let rule = c.hold(move |from, _, m| from == writer && matches!(m, Msg::ToMds(ToMds::Attach { .. })));
    let leader = c.leader()?;
    c.kill(&[leader]);
    lose(&mut c, other)?;
    c.stage.world.remove_rule(rule);
    c.start(&[leader]);
    open_until_dead(&mut c, writer)?;
    c.stage.finish()
}

fn removed_at_a_leader_change(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.stage.write(writer, 0, 0)?;
    // The unlink commits but its reply is lost. The retry must be recognized instead of being executed again.
    let rule = c.stage.rule(move |m| match m.msg {
        Msg::FromMds(wire::FromMds::MetaOk { .. }) if m.to == other => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let index = c.stage.begin(other, AppOp::Name(LOSE))?;
    c.stage.run_for(S);
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.stage.world.remove_rule(rule);
    done(&mut c, "retried unlink", index)?;
    c.start(&[leader]);
    open_until_dead(&mut c, writer)?;
    c.stage.finish()
}

fn removed_after_a_hand_over(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.stage.write(writer, 0, 0)?;
    // The other client recalls the writer's lease and then returns its own.
    c.stage.read(other, 0, 0)?;
    let index = c.stage.begin(other, AppOp::Close { file: 0 })?;
    c.stage.wait(index)?;
    lose(&mut c, other)?;
    open_until_dead(&mut c, writer)?;
    c.stage.finish()
}

fn asked_before_it_knows(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (maker, asker) = (c.clients[0], c.clients[1]);
    let missing = c.stage.begin(asker, AppOp::Name(NameOp::Find { dir: 0, name: 7 }))?;
    c.stage.wait(missing)?;
    let old = c.leader()?;
    let others: Vec<SlotId> = c.mds.iter().copied().filter(|m| *m != old).collect();
    c.cut_off(asker, &others);
    c.cut_off(old, &others);
    c.stage.world.freeze(old, 5 * S);
    c.stage.run_for(100 * MS);
    name(&mut c, "create", maker, NameOp::Create { dir: 0, name: 7 })?;
    // This lookup is queued at the old leader until it resumes.
    let find = c.stage.begin(asker, AppOp::Name(NameOp::Find { dir: 0, name: 7 }))?;
    c.stage.run_for(8 * S);
    c.mend_off(asker, &others);
    c.mend_off(old, &others);
    c.stage.wait(find)?;
    c.stage.finish()
}

fn confirmed_and_forgotten(mutant: Option<&str>) -> Result<(), String> {
    // Disable attribute caching. Otherwise a new leader delays changes until cached attributes have expired, which
    // hides the bug.
    let mut c = cast_as(Shape { keeps: false, ..Shape::default() }, mutant)?;
    let (maker, asker) = (c.clients[0], c.clients[1]);
    const FIND: NameOp = NameOp::Find { dir: 0, name: 7 };
    let missing = c.stage.begin(asker, AppOp::Name(FIND))?;
    c.stage.wait(missing)?;
    c.stage.run_for(200 * MS);
    let old = c.leader()?;
    let others: Vec<SlotId> = c.mds.iter().copied().filter(|m| *m != old).collect();
    let (rival, voter) = (others[0], others[1]);
    let ballots = move |from, to, m: &Msg| {
        (from, to) == (rival, voter) && matches!(m, Msg::Raft(r) if consensus::asks_for_vote(r))
    };
    let rule = c.hold(ballots);
    c.cut_off(old, &[rival]);
    c.until_held("a vote request from the partitioned server", 5 * S)?;
    c.cut_off(asker, &others);
    c.cut_off(maker, &[old]);
    // Hold the other client's attempt to attach to the candidate.
    let waiting = Rc::new(Cell::new(false));
    let held = waiting.clone();
    let asks = c.hold(move |from, to, m| {
        let asks = (from, to) == (maker, rival) && matches!(m, Msg::ToMds(ToMds::Attach { .. }));
        held.set(held.get() || asks);
        asks
    });
    let elsewhere = c.stage.begin(maker, AppOp::Name(NameOp::Find { dir: 1, name: 0 }))?;
    c.stage.run_until("the client to try attaching to the candidate", 10 * S, |_| waiting.get())?;
    let confirmed = c.stage.begin(asker, AppOp::Name(FIND))?;
    c.stage.wait(confirmed)?;
    c.kill(&[voter]);
    c.cut_off(old, &[voter]);
    c.start(&[voter]);
    c.stage.run_for(10 * MS);
    c.stage.world.remove_rule(rule);
    c.deliver("the earlier vote request", rival, voter)?;
    c.stage.run_for(10 * MS);
    c.stage.world.remove_rule(asks);
    c.deliver("the attach request", maker, rival)?;
    let made = c.stage.begin(maker, AppOp::Name(NameOp::Create { dir: 0, name: 7 }))?;
    c.stage.run_for(50 * MS);
    // The create can only have completed under a new leader. In that case a lookup sent to the old leader must find it
    // too.
    if c.stage.answer(made).is_some() {
        let find = c.stage.begin(asker, AppOp::Name(FIND))?;
        c.stage.wait(find)?;
    }
    c.mend_off(asker, &others);
    c.mend_off(maker, &[old]);
    c.mend_off(old, &others);
    c.stage.wait(elsewhere)?;
    done(&mut c, "create", made)?;
    c.stage.finish()
}

const SHARED: u32 = 1000;
const FIND: NameOp = NameOp::Find { dir: SHARED, name: 0 };

/// Creates a name in a shared directory and has the first client cache its lookup.
fn found(c: &mut Cast) -> Result<(SlotId, SlotId), String> {
    let (caching_client, other) = (c.clients[0], c.clients[1]);
    name(c, "create", other, NameOp::Create { dir: SHARED, name: 0 })?;
    name(c, "lookup", caching_client, FIND)?;
    Ok((caching_client, other))
}
/// Checks that a lookup finds nothing.
fn missing(c: &mut Cast, index: usize) -> Result<(), String> {
    match c.stage.wait(index)? {
        AppAnswer::Name(NameAnswer::Missing) => Ok(()),
        other => Err(format!("lookup of a name that another client removed returned {other:?}")),
    }
}

fn found_and_removed_elsewhere(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (caching_client, other) = found(&mut c)?;
    let asked = c.stage.rule_count(|m| matches!(m.msg, Msg::ToMds(ToMds::Meta { .. })));
    name(&mut c, "repeated lookup", caching_client, FIND)?;
    if asked.get() > 0 {
        return Err("a cacheable lookup was sent to the leader again".into());
    }
    name(&mut c, "unlink", other, NameOp::Remove { dir: SHARED, name: 0 })?;
    let index = c.stage.begin(caching_client, AppOp::Name(FIND))?;
    missing(&mut c, index)?;
    c.stage.finish()
}

fn found_then_cut_off(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (caching_client, other) = found(&mut c)?;
    let mds = c.mds.clone();
    c.cut_off(caching_client, &mds);
    let before = c.stage.world.now();
    name(&mut c, "unlink", other, NameOp::Remove { dir: SHARED, name: 0 })?;
    if c.stage.world.now() - before > 1_500 * MS {
        return Err("an unreachable client delayed a change for longer than its cache timeout".into());
    }
    let index = c.stage.begin(caching_client, AppOp::Name(FIND))?;
    c.stage.run_for(100 * MS);
    c.mend_off(caching_client, &mds);
    missing(&mut c, index)?;
    c.stage.finish()
}

fn found_too_late(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (caching_client, other) = (c.clients[0], c.clients[1]);
    name(&mut c, "create", other, NameOp::Create { dir: SHARED, name: 0 })?;
    // Resolve the directory before any message is held.
    name(&mut c, "second create", caching_client, NameOp::Create { dir: SHARED, name: 1 })?;
    let rule = c.hold(move |_, to, m| to == caching_client && matches!(m, Msg::FromMds(wire::FromMds::MetaOk { .. })));
    let first = c.stage.begin(caching_client, AppOp::Name(FIND))?;
    c.until_held("the lookup reply", S)?;
    c.stage.world.remove_rule(rule);
    name(&mut c, "unlink", other, NameOp::Remove { dir: SHARED, name: 0 })?;
    let leader = c.leader()?;
    c.deliver("the lookup reply", leader, caching_client)?;
    done(&mut c, "lookup that preceded the unlink", first)?;
    let index = c.stage.begin(caching_client, AppOp::Name(FIND))?;
    missing(&mut c, index)?;
    c.stage.finish()
}
