//! Scenarios about files that are unlinked while open, namespace operations during leader changes, and cached lookups.

use super::fixture::{Fixture, expect_value, setup, setup_with};
use crate::actor::{AppOp, AppResult, NameOp, NameResult, SlotId};
use crate::catalog::Script;
use crate::cluster::{ClusterConfig, MetaActor};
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
            lookup_on_deposed_leader as Script,
        ),
        (
            "vote-after-restart",
            "a server confirms its leader, restarts immediately, and receives a vote request from another server",
            vote_after_restart as Script,
        ),
        (
            "cached-lookup-invalidated",
            "a client caches a lookup, another client unlinks the name, and the first repeats the lookup",
            cached_lookup_invalidated as Script,
        ),
        (
            "cached-lookup-during-partition",
            "a client with a cached lookup is partitioned from the metadata cluster while another client \
             unlinks the name",
            cached_lookup_during_partition as Script,
        ),
        (
            "lookup-reply-after-invalidation",
            "the reply to a lookup arrives after its invalidation",
            lookup_reply_after_invalidation as Script,
        ),
    ]
}

const UNLINK: NameOp = NameOp::UnlinkFile { file: 0 };

/// Waits for a namespace operation and checks that it succeeded. `what` describes it in the error.
fn expect_done(c: &mut Fixture, what: &str, index: usize) -> Result<(), String> {
    match c.driver.wait(index)? {
        AppResult::Name(NameResult::Done(_)) => Ok(()),
        other => Err(format!("{what}: {other:?}")),
    }
}
/// Runs a namespace operation and checks that it succeeded.
fn run_name_op(c: &mut Fixture, what: &str, client: SlotId, op: NameOp) -> Result<(), String> {
    let index = c.driver.begin(client, AppOp::Name(op))?;
    expect_done(c, what, index)
}
fn unlink(c: &mut Fixture, client: SlotId) -> Result<(), String> {
    run_name_op(c, "unlink", client, UNLINK)
}

/// Returns the leader's counts of regular files and chunks.
fn counts(c: &mut Fixture) -> Result<(u64, u64), String> {
    let leader = c.leader()?;
    let m = c.driver.world.node::<MetaActor>(leader).ok_or("the leader is not running")?;
    let counts = m.0.state().counts();
    Ok((counts.files, counts.chunks))
}

/// Checks that the writer can keep using the unlinked file, and that the file is deleted after the writer dies.
fn open_until_dead(c: &mut Fixture, writer: SlotId) -> Result<(), String> {
    let value = c.driver.write(writer, 0, 1)?;
    c.driver.flush(writer, 0)?;
    let seen = c.driver.read(writer, 0, 1)?;
    expect_value("read of an unlinked file", seen, value)?;
    if counts(c)? != (1, 1) {
        return Err(format!("expected one file and one chunk while the file is open, got {:?}", counts(c)?));
    }
    c.kill(&[writer]);
    c.driver.run_for(50 * S);
    match counts(c)? {
        (0, 0) => Ok(()),
        left => Err(format!("files and chunks leaked by a dead client: {left:?}")),
    }
}

fn removed_while_open(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.driver.write(writer, 0, 0)?;
    unlink(&mut c, other)?;
    open_until_dead(&mut c, writer)?;
    c.driver.finish()
}

fn removed_before_attach(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.driver.write(writer, 0, 0)?;
    let rule = c.hold(move |from, _, m| from == writer && matches!(m, Msg::ToMds(ToMds::Attach { .. })));
    let leader = c.leader()?;
    c.kill(&[leader]);
    unlink(&mut c, other)?;
    c.driver.world.remove_rule(rule);
    c.start(&[leader]);
    open_until_dead(&mut c, writer)?;
    c.driver.finish()
}

fn removed_at_a_leader_change(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.driver.write(writer, 0, 0)?;
    // The unlink commits but its reply is lost. The retry must be recognized instead of being executed again.
    let rule = c.driver.rule(move |m| match m.msg {
        Msg::FromMds(wire::FromMds::MetaOk { .. }) if m.to == other => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let index = c.driver.begin(other, AppOp::Name(UNLINK))?;
    c.driver.run_for(S);
    let leader = c.leader()?;
    c.kill(&[leader]);
    c.driver.world.remove_rule(rule);
    expect_done(&mut c, "retried unlink", index)?;
    c.start(&[leader]);
    open_until_dead(&mut c, writer)?;
    c.driver.finish()
}

fn removed_after_a_hand_over(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    c.driver.write(writer, 0, 0)?;
    // The other client recalls the writer's lease and then returns its own.
    c.driver.read(other, 0, 0)?;
    let index = c.driver.begin(other, AppOp::Close { file: 0 })?;
    c.driver.wait(index)?;
    unlink(&mut c, other)?;
    open_until_dead(&mut c, writer)?;
    c.driver.finish()
}

fn lookup_on_deposed_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (maker, asker) = (c.clients[0], c.clients[1]);
    let missing = c.driver.begin(asker, AppOp::Name(NameOp::Lookup { dir: 0, name: 7 }))?;
    c.driver.wait(missing)?;
    let old = c.leader()?;
    let others: Vec<SlotId> = c.mds.iter().copied().filter(|m| *m != old).collect();
    c.partition(asker, &others);
    c.partition(old, &others);
    c.driver.world.freeze(old, 5 * S);
    c.driver.run_for(100 * MS);
    run_name_op(&mut c, "create", maker, NameOp::Create { dir: 0, name: 7 })?;
    // This lookup is queued at the old leader until it resumes.
    let find = c.driver.begin(asker, AppOp::Name(NameOp::Lookup { dir: 0, name: 7 }))?;
    c.driver.run_for(8 * S);
    c.heal_partition(asker, &others);
    c.heal_partition(old, &others);
    c.driver.wait(find)?;
    c.driver.finish()
}

fn vote_after_restart(mutant: Option<&str>) -> Result<(), String> {
    // Disable attribute caching. Otherwise a new leader delays changes until cached attributes have expired, which
    // hides the bug.
    let mut c = setup_with(ClusterConfig { caches_attrs: false, ..ClusterConfig::default() }, mutant)?;
    let (maker, asker) = (c.clients[0], c.clients[1]);
    const FIND: NameOp = NameOp::Lookup { dir: 0, name: 7 };
    let missing = c.driver.begin(asker, AppOp::Name(FIND))?;
    c.driver.wait(missing)?;
    c.driver.run_for(200 * MS);
    let old = c.leader()?;
    let others: Vec<SlotId> = c.mds.iter().copied().filter(|m| *m != old).collect();
    let (rival, voter) = (others[0], others[1]);
    let ballots = move |from, to, m: &Msg| {
        (from, to) == (rival, voter) && matches!(m, Msg::Raft(r) if consensus::is_vote_request(r))
    };
    let rule = c.hold(ballots);
    c.partition(old, &[rival]);
    c.until_held("a vote request from the partitioned server", 5 * S)?;
    c.partition(asker, &others);
    c.partition(maker, &[old]);
    // Hold the other client's attempt to attach to the candidate.
    let waiting = Rc::new(Cell::new(false));
    let held = waiting.clone();
    let asks = c.hold(move |from, to, m| {
        let asks = (from, to) == (maker, rival) && matches!(m, Msg::ToMds(ToMds::Attach { .. }));
        held.set(held.get() || asks);
        asks
    });
    let elsewhere = c.driver.begin(maker, AppOp::Name(NameOp::Lookup { dir: 1, name: 0 }))?;
    c.driver.run_until("the client to try attaching to the candidate", 10 * S, |_| waiting.get())?;
    let confirmed = c.driver.begin(asker, AppOp::Name(FIND))?;
    c.driver.wait(confirmed)?;
    c.kill(&[voter]);
    c.partition(old, &[voter]);
    c.start(&[voter]);
    c.driver.run_for(10 * MS);
    c.driver.world.remove_rule(rule);
    c.deliver("the earlier vote request", rival, voter)?;
    c.driver.run_for(10 * MS);
    c.driver.world.remove_rule(asks);
    c.deliver("the attach request", maker, rival)?;
    let made = c.driver.begin(maker, AppOp::Name(NameOp::Create { dir: 0, name: 7 }))?;
    c.driver.run_for(50 * MS);
    // The create can only have completed under a new leader. In that case a lookup sent to the old leader must find it
    // too.
    if c.driver.result(made).is_some() {
        let find = c.driver.begin(asker, AppOp::Name(FIND))?;
        c.driver.wait(find)?;
    }
    c.heal_partition(asker, &others);
    c.heal_partition(maker, &[old]);
    c.heal_partition(old, &others);
    c.driver.wait(elsewhere)?;
    expect_done(&mut c, "create", made)?;
    c.driver.finish()
}

const SHARED: u32 = 1000;
const FIND: NameOp = NameOp::Lookup { dir: SHARED, name: 0 };

/// Creates a name in a shared directory and has the first client cache its lookup.
fn create_and_cache(c: &mut Fixture) -> Result<(SlotId, SlotId), String> {
    let (caching_client, other) = (c.clients[0], c.clients[1]);
    run_name_op(c, "create", other, NameOp::Create { dir: SHARED, name: 0 })?;
    run_name_op(c, "lookup", caching_client, FIND)?;
    Ok((caching_client, other))
}
/// Checks that a lookup finds nothing.
fn expect_missing(c: &mut Fixture, index: usize) -> Result<(), String> {
    match c.driver.wait(index)? {
        AppResult::Name(NameResult::Missing) => Ok(()),
        other => Err(format!("lookup of a name that another client removed returned {other:?}")),
    }
}

fn cached_lookup_invalidated(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (caching_client, other) = create_and_cache(&mut c)?;
    let asked = c.driver.rule_count(|m| matches!(m.msg, Msg::ToMds(ToMds::Meta { .. })));
    run_name_op(&mut c, "repeated lookup", caching_client, FIND)?;
    if asked.get() > 0 {
        return Err("a cacheable lookup was sent to the leader again".into());
    }
    run_name_op(&mut c, "unlink", other, NameOp::Remove { dir: SHARED, name: 0 })?;
    let index = c.driver.begin(caching_client, AppOp::Name(FIND))?;
    expect_missing(&mut c, index)?;
    c.driver.finish()
}

fn cached_lookup_during_partition(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (caching_client, other) = create_and_cache(&mut c)?;
    let mds = c.mds.clone();
    c.partition(caching_client, &mds);
    let before = c.driver.world.now();
    run_name_op(&mut c, "unlink", other, NameOp::Remove { dir: SHARED, name: 0 })?;
    if c.driver.world.now() - before > 1_500 * MS {
        return Err("an unreachable client delayed a change for longer than its cache timeout".into());
    }
    let index = c.driver.begin(caching_client, AppOp::Name(FIND))?;
    c.driver.run_for(100 * MS);
    c.heal_partition(caching_client, &mds);
    expect_missing(&mut c, index)?;
    c.driver.finish()
}

fn lookup_reply_after_invalidation(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (caching_client, other) = (c.clients[0], c.clients[1]);
    run_name_op(&mut c, "create", other, NameOp::Create { dir: SHARED, name: 0 })?;
    // Resolve the directory before any message is held.
    run_name_op(&mut c, "second create", caching_client, NameOp::Create { dir: SHARED, name: 1 })?;
    let rule = c.hold(move |_, to, m| to == caching_client && matches!(m, Msg::FromMds(wire::FromMds::MetaOk { .. })));
    let first = c.driver.begin(caching_client, AppOp::Name(FIND))?;
    c.until_held("the lookup reply", S)?;
    c.driver.world.remove_rule(rule);
    run_name_op(&mut c, "unlink", other, NameOp::Remove { dir: SHARED, name: 0 })?;
    let leader = c.leader()?;
    c.deliver("the lookup reply", leader, caching_client)?;
    expect_done(&mut c, "lookup that preceded the unlink", first)?;
    let index = c.driver.begin(caching_client, AppOp::Name(FIND))?;
    expect_missing(&mut c, index)?;
    c.driver.finish()
}
