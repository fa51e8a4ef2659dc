//! Scripted scenarios for the production cluster, based on the counterexamples that motivate the replication rules.

mod cases;
mod cast;
mod compare;
mod content;
mod digests;
mod drains;
mod fences;
mod flushes;
mod joins;
mod layouts;
mod locks;
mod names;
mod pages;
mod power;
mod reclaim;
mod relay;
mod repairs;
mod restored;
mod rot;
mod share;
mod sizes;
mod takeover;
mod upkeep;
mod witnesses;

use self::cast::{cast, same};
use crate::actor::AppAnswer;
use crate::disks::Tear;
use crate::kept::Script;
use crate::world::{MS, S, Verdict};
use std::cell::Cell;
use std::rc::Rc;

/// Returns the name, description and script of every scenario.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    let mut all = takeover::all();
    all.extend(power::all());
    all.extend(joins::all());
    all.extend(content::all());
    all.extend(names::all());
    all.extend(locks::all());
    all.extend(pages::all());
    all.extend(repairs::all());
    all.extend(fences::all());
    all.extend(flushes::all());
    all.extend(cases::all());
    all.extend(rot::all());
    all.extend(drains::all());
    all.extend(digests::all());
    all.extend(restored::all());
    all.extend(upkeep::all());
    all.extend(witnesses::all());
    all.extend(layouts::all());
    all.extend(share::all());
    all.extend(compare::all());
    all.extend(relay::all());
    all.extend(reclaim::all());
    all.extend(sizes::all());
    all.extend([
        ("write-read", "one client writes and the other reads, so the lease moves between them", write_read as Script),
        (
            "read-then-write",
            "a reader starts writing: alone, beside another reader, and with its grant lost in transit",
            read_then_written as Script,
        ),
        (
            "member-replaced-during-reads",
            "a lease holder can reach only one member while another client takes the chunk over",
            replaced_behind_a_reader as Script,
        ),
        (
            "late-write-after-takeover",
            "a delayed write arrives after another client has taken the file over",
            late_write_after_takeover as Script,
        ),
        (
            "total-power-loss-after-flush",
            "all hosts lose power, and flushed writes survive",
            power_of_all_flushed as Script,
        ),
        (
            "one-member-loses-power",
            "one member loses power with unflushed writes, and nothing is lost",
            power_of_one as Script,
        ),
        (
            "reads-avoid-slow-server",
            "one server never replies to reads, so later reads go to the others first",
            reads_leave_the_late as Script,
        ),
        ("leader-change", "the leader is killed while a client writes", leader_change as Script),
    ]);
    all
}

fn write_read(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    for round in 0..6 {
        let (writer, reader) = (c.clients[round % 2], c.clients[(round + 1) % 2]);
        let value = c.stage.write(writer, 0, 0)?;
        let seen = c.stage.read(reader, 0, 0)?;
        same("read after a lease handover", seen, value)?;
    }
    c.stage.finish()
}

fn read_then_written(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let returns =
        c.stage.rule_count(move |m| m.from == a && matches!(m.msg, wire::Msg::ToMds(wire::ToMds::Return { .. })));
    let old = c.stage.write(b, 0, 0)?;
    same("initial read", c.stage.read(a, 0, 0)?, old)?;
    // Both clients have read. One now writes, and then reads and writes alone.
    let before = returns.get();
    let value = c.stage.write(a, 0, 0)?;
    if returns.get() != before {
        return Err("a reader returned its lease in order to write".into());
    }
    same("read by the other client", c.stage.read(b, 0, 0)?, value)?;
    same("read by the writer", c.stage.read(a, 0, 0)?, value)?;
    // Drop the write grant. The leader then recalls that lease because the other client requests one.
    let lost = c.stage.rule(move |m| match m.msg {
        wire::Msg::FromMds(wire::FromMds::Grant(_) | wire::FromMds::MetaOk { grant: Some(_), .. }) if m.to == a => {
            Verdict::Drop
        }
        _ => Verdict::Pass,
    });
    let (index, mine) = c.stage.begin_write(a, 0, 1)?;
    c.stage.run_for(50 * MS);
    let value = c.stage.write(b, 0, 0)?;
    c.stage.world.remove_rule(lost);
    same("read of the other client's write", c.stage.read(a, 0, 0)?, value)?;
    if c.stage.wait(index)? != AppAnswer::Done {
        return Err(format!("a write whose grant was lost did not succeed: {:?}", c.stage.answer(index)));
    }
    same("read of the write whose grant was lost", c.stage.read(b, 0, 1)?, mine)?;
    c.stage.finish()
}

fn replaced_behind_a_reader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    c.stage.write(c.clients[0], 0, 0)?;
    // The old lease holder can reach only one chunk server.
    for other in c.mds.iter().chain(&c.cs[1..]).copied().collect::<Vec<_>>() {
        c.stage.cut(c.clients[0], other);
    }
    // That chunk server cannot reach any other server.
    for other in c.mds.iter().chain(&c.cs[1..]).copied().collect::<Vec<_>>() {
        c.stage.cut(c.cs[0], other);
    }
    c.stage.write(c.clients[1], 0, 0)?;
    let read = crate::actor::AppOp::Read { file: 0, block: 0, count: 1 };
    for _ in 0..40 {
        c.stage.begin(c.clients[0], read.clone())?;
        c.stage.run_for(S);
    }
    c.stage.finish()
}

fn late_write_after_takeover(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    c.stage.write(c.clients[0], 0, 0)?;
    let writer = c.clients[0];
    let rule = c.stage.rule(move |m| match m.msg {
        wire::Msg::Write(_) if m.from == writer => Verdict::Hold,
        _ => Verdict::Pass,
    });
    c.stage.begin_write(writer, 0, 0)?;
    c.stage.run_for(20 * MS);
    for mds in c.mds.clone() {
        c.stage.cut(writer, mds);
    }
    c.stage.write(c.clients[1], 0, 0)?;
    c.stage.world.remove_rule(rule);
    if c.stage.world.release(true, |_, _, _| true) == 0 {
        return Err("scenario precondition failed: no write was held".into());
    }
    c.stage.run_for(S);
    c.stage.read(c.clients[1], 0, 0)?;
    c.stage.finish()
}

fn power_of_all_flushed(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let value = c.stage.write(c.clients[0], 0, 0)?;
    c.stage.flush(c.clients[0], 0)?;
    c.power_of_all();
    let seen = c.stage.read(c.clients[1], 0, 0)?;
    same("read after the power loss", seen, value)?;
    c.stage.finish()
}

fn power_of_one(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let value = c.stage.write(c.clients[0], 0, 0)?;
    for host in c.stage.world.server_hosts() {
        c.stage.power_off(&[host], Tear::None);
        c.stage.run_for(500 * MS);
        c.stage.world.power_on(host);
        // Wait long enough for the replica to be declared clean or replaced.
        c.stage.run_for(20 * S);
        let seen = c.stage.read(c.clients[1], 0, 0)?;
        same("read after one host lost power", seen, value)?;
    }
    c.stage.finish()
}

fn reads_leave_the_late(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let reader = c.clients[0];
    let value = c.stage.write(reader, 0, 0)?;
    let late = Rc::new(Cell::new(None));
    let first = late.clone();
    let answers = c.stage.rule(move |m| {
        if !matches!(m.msg, wire::Msg::Read(_)) || m.to != reader {
            return Verdict::Pass;
        }
        if first.get().is_none() {
            first.set(Some(m.from));
        }
        if first.get() == Some(m.from) { Verdict::Drop } else { Verdict::Pass }
    });
    let asked = c.stage.rule_count(move |m| {
        let read = matches!(m.msg, wire::Msg::Data(wire::DataCtl::Read { .. }));
        read && m.from == reader && late.get() == Some(m.to)
    });
    for _ in 0..10 {
        same("read from the other replicas", c.stage.read(reader, 0, 0)?, value)?;
    }
    if asked.get() > 1 {
        return Err(format!("a server that never replies to reads received {} more read requests", asked.get()));
    }
    c.stage.world.remove_rule(answers);
    c.stage.finish()
}

fn leader_change(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    for mds in c.mds.clone() {
        let (index, _) = c.stage.begin_write(c.clients[0], 0, 0)?;
        c.stage.world.kill(mds);
        if c.stage.wait(index)? != AppAnswer::Done {
            return Err(format!("a write failed during a leader change: {:?}", c.stage.answer(index)));
        }
        c.stage.world.start_later(mds, S);
        c.stage.run_for(3 * S);
        c.stage.read(c.clients[1], 0, 0)?;
    }
    c.stage.finish()
}

/// Pairs of a rule and a scenario that must fail when that rule is disabled. Every protocol rule appears at least once.
pub const FINDS: &[(&str, &str)] = &[
    ("unclean_are_compared", "digest-resync-after-power-loss"),
    ("restored_are_unclean", "restored-after-missed-write"),
    ("digests_are_strong", "same-checksum-other-bytes"),
    ("holes_are_copied", "discard-while-offline"),
    ("slow_joins_go_on", "join-over-a-slow-link"),
    ("deletes_name_terms", "delete-of-an-old-leader"),
    ("accused_are_probed", "member-unresponsive-to-all"),
    ("hiccups_are_waited_for", "brief-disk-stall"),
    ("drops_have_a_budget", "member-unreachable-for-one-client"),
    ("maintenance_is_waited_for", "offline-for-maintenance"),
    ("quorum_is_kept", "last-majority-stays"),
    ("own_ends_known", "size-includes-own-writes"),
    ("layouts_wait_for_readers", "fewer-replicas-during-reads"),
    ("ack_by_all", "acknowledged-then-one-left"),
    ("epochs", "buffered-and-revoked"),
    ("epochs", "late-write-of-a-live-session"),
    ("merge_tails", "tail-on-one-member"),
    ("merge_tails", "two-tails-one-number"),
    ("reads_wait_for_writes", "own-write-read-early"),
    ("copy_ids", "case-08-replacement-never-committed"),
    ("unclean", "case-04-first-records-lost"),
    ("unclean", "total-power-loss-then-leader-dies"),
    ("unclean", "case-03-power-loss-after-join"),
    ("stable_equals_last", "silent-member-ahead"),
    ("join_barrier", "case-02-joiner-behind-at-commit"),
    ("no_gaps", "gap-in-one-member"),
    ("copy_only_missing", "copied-data-after-newer-write"),
    ("copy_only_missing", "case-19-half-a-block-in-a-join"),
    ("restart_waits", "fence-after-a-restart"),
    ("fence_waits", "fence-before-read-leases-expire"),
    ("promises", "member-replaced-during-reads"),
    ("joiner_counts", "join-commit-unseen-by-holder"),
    ("promises_name_fences", "case-07-read-leases-of-another-file"),
    ("reads_end_with_session", "case-01-reader-outlives-its-session"),
    ("holders_leave_first", "case-01-reader-outlives-its-session"),
    ("somebody_stays", "all-unreachable-one-clean"),
    ("silent_leave_tails", "silent-member-with-the-same-number"),
    ("silent_outranked", "silent-member-returns"),
    ("silent_outranked", "silent-end-returns"),
    ("silent_outranked", "silent-member-returns-after-power-loss"),
    ("merged_stay_tail", "no-lease-between-two-attempts"),
    ("merge_in_one_record", "case-13-merge-in-parts"),
    ("merges_of_this_fence", "case-05-merge-of-an-older-fence"),
    ("no_older_copy", "older-join-begins-again"),
    ("silent_not_replaced", "acknowledged-then-one-left"),
    ("fresh_is_empty", "discard-lost-by-two"),
    ("tails_are_missed", "case-18-resync-over-diverged-tail"),
    ("missed_since_member", "return-after-temporary-replacement"),
    ("all_heard_before_crown", "case-17-clean-but-silent"),
    ("written_epoch_decides", "case-09-one-number-two-records"),
    ("all_stand_alike", "case-09-one-number-two-records"),
    ("absent_is_lost", "new-chunk-lost-everywhere"),
    ("sessions_blocked", "case-14-writer-wakes-after-its-session"),
    ("newest_records_listed", "case-06-append-flushed-not-renewed"),
    ("deaf_to_older_grants", "case-12-late-grant"),
    ("old_terms_ignored", "case-12-reply-from-former-leader"),
    ("sessions_told_before_grants", "leader-dies-after-fence"),
    ("silent_sessions_fenced", "case-15-one-dead-client"),
    ("lease_floors", "silent-member-ahead"),
    ("readers_leave_before_join", "case-11-join-behind-a-reader"),
    ("joins_end_before_grants", "join-ends-between-two-writers"),
    ("others_vouch_first", "old-replica-removed-last"),
    ("fences_heard_before_growth", "fenced-before-session-expiry"),
    ("doubts_end", "flush-and-a-dead-member"),
    ("losses_name_takeovers", "two-losses-that-end-alike"),
    ("queued_writes_wait", "write-queued-during-inline-write"),
    ("zero_before_growth", "truncate-then-extend"),
    ("one_id_per_request", "removed-at-a-leader-change"),
    ("reads_confirmed", "lookup-on-deposed-leader"),
    ("restarted_do_not_vote", "vote-after-restart"),
    ("orphans", "removed-while-open"),
    ("absent_reckoned", "removed-before-attach"),
    ("openers_reckoned", "removed-after-a-hand-over"),
    ("dead_leave", "removed-while-open"),
    ("changes_forgotten_first", "cached-lookup-invalidated"),
    ("kept_lapses", "cached-lookup-during-partition"),
    ("forgotten_stays_forgotten", "lookup-reply-after-invalidation"),
    ("pages_lapse", "cached-page-during-partition"),
    ("pages_waited_for", "revoked-and-partitioned"),
    ("pages_dropped_first", "slow-page-invalidation"),
    ("latecomers_wait", "continuous-writer-yields"),
    ("latecomers_wait", "stat-during-continuous-writes"),
    ("granted_then_recalled", "stat-during-continuous-writes"),
    ("reads_are_compared", "corrupt-block-read"),
    ("mends_match", "repair-after-overwrite"),
    ("locks_conflict", "locks-side-by-side"),
    ("owners_apart", "locks-side-by-side"),
    ("rest_is_kept", "locks-side-by-side"),
    ("waiters_served", "locks-side-by-side"),
    ("circles_refused", "lock-deadlock"),
    ("changes_let_go", "concurrent-lock-upgrade"),
    ("locks_end_with_session", "lock-holder-dies"),
    ("left_lose_locks", "lock-holder-dies"),
    ("waits_end_with_session", "lock-waiter-dies"),
    ("lock_retries_known", "duplicate-lock-request"),
    ("lock_waits_asked", "lock-grant-lost"),
    ("given_up_at_the_group", "lock-wait-cancelled"),
    ("locks_committed", "lock-on-partitioned-leader"),
    ("lost_locks_told", "lock-lost-unnoticed"),
    ("lost_locks_stop_work", "write-of-a-lost-lock"),
    ("lost_locks_stop_work", "lock-requested-while-partitioned"),
    ("shares_end_before_sharers", "shared-writer-dies"),
    ("shares_named", "shared-writer-dies-then-reshared"),
    ("retries_known", "shared-write-reply-lost"),
    ("retries_known", "shared-appends"),
    ("ops_follow_records", "shared-on-one-member"),
    ("merges_are_bounded", "tails-of-killed-writers"),
    ("merges_are_bounded", "tails-beyond-one-merge"),
    ("failed_merges_roll_back", "merge-onto-a-full-disk"),
    ("requests_are_bounded", "many-partial-writes"),
    ("requests_are_bounded", "deep-queues"),
    ("backlogs_are_reported", "behind-a-backlog"),
    ("revoked_writers_reclaim", "stall-between-two-writers"),
    ("revoked_leases_are_declared", "revoked-then-new-leader"),
    ("floor_before_other_grants", "revoked-and-overtaken"),
    ("chains_named", "lost-grant"),
    ("compared_first", "compare-write-race"),
    ("compared_first", "compare-write-one-client"),
    ("retries_known", "compare-write-reply-lost"),
];

#[cfg(test)]
mod tests {
    use super::super::Switches;
    use super::{FINDS, all};

    /// A scenario that passes with its rule disabled may no longer exercise the case it describes.
    #[test]
    fn each_rule_has_a_scenario_that_fails_without_it() {
        let all = all();
        for (mutant, name) in FINDS {
            let script = all.iter().find(|s| s.0 == *name).unwrap_or_else(|| panic!("unknown scenario {name}")).2;
            assert!(script(Some(mutant)).is_err(), "{name} passes without the rule {mutant}");
        }
        for rule in Switches::names() {
            assert!(FINDS.iter().any(|f| f.0 == rule), "no scenario is listed for the rule {rule}");
        }
    }

    #[test]
    fn each_of_the_nineteen_cases_has_a_scenario() {
        for case in 1..=19 {
            let name = format!("case-{case:02}-");
            assert!(all().iter().any(|s| s.0.starts_with(&name)), "no scenario name starts with {name}");
        }
        let names: std::collections::BTreeSet<&str> = all().iter().map(|s| s.0).collect();
        assert_eq!(names.len(), all().len(), "duplicate scenario name");
    }
}
