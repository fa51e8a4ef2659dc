//! Scripted scenarios for the production cluster, based on the counterexamples that motivate the replication rules.

mod blocked;
mod broken_paths;
mod cases;
mod compare;
mod content;
mod corruption;
mod digests;
mod direct;
mod disasters;
mod drains;
mod fenced_hosts;
mod fences;
pub(super) mod fixture;
mod flushes;
mod join_handover;
mod joins;
mod large_files;
mod layouts;
mod locks;
mod lost_writes;
mod maintenance;
mod missing_host;
mod names;
mod pages;
mod power;
mod quotas;
mod reclaim;
mod relay;
mod repairs;
mod restored;
mod share;
pub mod sites;
mod sizes;
mod takeover;
mod unresponsive;
mod volumes;
mod witnesses;

use self::fixture::{expect_value, setup};
use crate::actor::AppResult;
use crate::catalog::Script;
use crate::disks::Tear;
use crate::world::{MS, S, Verdict};
pub(super) use disasters::format_with_backup;
use std::cell::Cell;
use std::rc::Rc;

/// Returns the name, description and script of every scenario.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    let mut all = takeover::all();
    all.extend(power::all());
    all.extend(missing_host::all());
    all.extend(sites::all());
    all.extend(joins::all());
    all.extend(join_handover::all());
    all.extend(blocked::all());
    all.extend(content::all());
    all.extend(names::all());
    all.extend(quotas::all());
    all.extend(locks::all());
    all.extend(pages::all());
    all.extend(repairs::all());
    all.extend(fences::all());
    all.extend(fenced_hosts::all());
    all.extend(witnesses::all());
    all.extend(broken_paths::all());
    all.extend(flushes::all());
    all.extend(cases::all());
    all.extend(corruption::all());
    all.extend(drains::all());
    all.extend(digests::all());
    all.extend(direct::all());
    all.extend(restored::all());
    all.extend(lost_writes::all());
    all.extend(disasters::all());
    all.extend(maintenance::all());
    all.extend(unresponsive::all());
    all.extend(layouts::all());
    all.extend(share::all());
    all.extend(compare::all());
    all.extend(relay::all());
    all.extend(reclaim::all());
    all.extend(sizes::all());
    all.extend(large_files::all());
    all.extend(volumes::all());
    all.extend(super::space::scenarios::all());
    all.extend(super::coordination::scenarios::all());
    all.extend(super::coordination::multipath::scenarios::all());
    all.extend([
        ("write-read", "one client writes and the other reads, so the lease moves between them", write_read as Script),
        (
            "read-then-write",
            "a reader starts writing: alone, beside another reader, and with its grant lost in transit",
            read_then_write as Script,
        ),
        (
            "member-replaced-during-reads",
            "a lease holder can reach only one member while another client takes the chunk over",
            member_replaced_during_reads as Script,
        ),
        (
            "late-write-after-takeover",
            "a delayed write arrives after another client has taken the file over",
            late_write_after_takeover as Script,
        ),
        (
            "total-power-loss-after-flush",
            "all hosts lose power, and flushed writes survive",
            total_power_loss_after_flush as Script,
        ),
        (
            "one-member-loses-power",
            "one member loses power with unflushed writes, and nothing is lost",
            one_member_loses_power as Script,
        ),
        (
            "reads-avoid-slow-server",
            "one server never replies to reads, so later reads go to the others first",
            reads_avoid_slow_server as Script,
        ),
        ("leader-change", "the leader is killed while a client writes", leader_change as Script),
    ]);
    all
}

fn write_read(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    for round in 0..6 {
        let (writer, reader) = (c.clients[round % 2], c.clients[(round + 1) % 2]);
        let value = c.driver.write(writer, 0, 0)?;
        let seen = c.driver.read(reader, 0, 0)?;
        expect_value("read after a lease handover", seen, value)?;
    }
    c.driver.finish()
}

fn read_then_write(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let returns =
        c.driver.rule_count(move |m| m.from == a && matches!(m.msg, wire::Msg::ToMds(wire::ToMds::Return { .. })));
    let old = c.driver.write(b, 0, 0)?;
    expect_value("initial read", c.driver.read(a, 0, 0)?, old)?;
    // Both clients have read. One now writes, and then reads and writes alone.
    let before = returns.get();
    let value = c.driver.write(a, 0, 0)?;
    if returns.get() != before {
        return Err("a reader returned its lease in order to write".into());
    }
    expect_value("read by the other client", c.driver.read(b, 0, 0)?, value)?;
    expect_value("read by the writer", c.driver.read(a, 0, 0)?, value)?;
    // Drop the write grant. The leader then recalls that lease because the other client requests one.
    let lost = c.driver.rule(move |m| match m.msg {
        wire::Msg::FromMds(wire::FromMds::Grant(_) | wire::FromMds::MetaOk { grant: Some(_), .. }) if m.to == a => {
            Verdict::Drop
        }
        _ => Verdict::Pass,
    });
    let (index, mine) = c.driver.begin_write(a, 0, 1)?;
    c.driver.run_for(50 * MS);
    let value = c.driver.write(b, 0, 0)?;
    c.driver.world.remove_rule(lost);
    expect_value("read of the other client's write", c.driver.read(a, 0, 0)?, value)?;
    if c.driver.wait(index)? != AppResult::Done {
        return Err(format!("a write whose grant was lost did not succeed: {:?}", c.driver.result(index)));
    }
    expect_value("read of the write whose grant was lost", c.driver.read(b, 0, 1)?, mine)?;
    c.driver.finish()
}

fn member_replaced_during_reads(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    c.driver.write(c.clients[0], 0, 0)?;
    // The old lease holder can reach only one member, and that member cannot reach any other server.
    let [member, ..] = c.three_members()?;
    let others = Vec::from_iter(c.mds.iter().chain(&c.cs).copied().filter(|slot| *slot != member));
    c.partition(c.clients[0], &others);
    c.partition(member, &others);
    c.driver.write(c.clients[1], 0, 0)?;
    let read = crate::actor::AppOp::Read { file: 0, block: 0, count: 1 };
    for _ in 0..40 {
        c.driver.begin(c.clients[0], read.clone())?;
        c.driver.run_for(S);
    }
    c.driver.finish()
}

fn late_write_after_takeover(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    c.driver.write(c.clients[0], 0, 0)?;
    let writer = c.clients[0];
    let rule = c.driver.rule(move |m| match m.msg {
        wire::Msg::Write(_) if m.from == writer => Verdict::Hold,
        _ => Verdict::Pass,
    });
    c.driver.begin_write(writer, 0, 0)?;
    c.driver.run_for(20 * MS);
    for mds in c.mds.clone() {
        c.driver.cut(writer, mds);
    }
    c.driver.write(c.clients[1], 0, 0)?;
    c.driver.world.remove_rule(rule);
    if c.driver.world.release(true, |_, _, _| true) == 0 {
        return Err("scenario precondition failed: no write was held".into());
    }
    c.driver.run_for(S);
    c.driver.read(c.clients[1], 0, 0)?;
    c.driver.finish()
}

fn total_power_loss_after_flush(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let value = c.driver.write(c.clients[0], 0, 0)?;
    c.driver.flush(c.clients[0], 0)?;
    c.power_cycle_all();
    let seen = c.driver.read(c.clients[1], 0, 0)?;
    expect_value("read after the power loss", seen, value)?;
    c.driver.finish()
}

fn one_member_loses_power(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let value = c.driver.write(c.clients[0], 0, 0)?;
    for host in c.driver.world.server_hosts() {
        c.driver.power_off(&[host], Tear::None);
        c.driver.run_for(500 * MS);
        c.driver.world.power_on(host);
        // Wait long enough for the replica to be declared clean or replaced.
        c.driver.run_for(20 * S);
        let seen = c.driver.read(c.clients[1], 0, 0)?;
        expect_value("read after one host lost power", seen, value)?;
    }
    c.driver.finish()
}

fn reads_avoid_slow_server(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let reader = c.clients[0];
    let value = c.driver.write(reader, 0, 0)?;
    let late = Rc::new(Cell::new(None));
    let first = late.clone();
    let answers = c.driver.rule(move |m| {
        if !matches!(m.msg, wire::Msg::Read(_)) || m.to != reader {
            return Verdict::Pass;
        }
        if first.get().is_none() {
            first.set(Some(m.from));
        }
        if first.get() == Some(m.from) { Verdict::Drop } else { Verdict::Pass }
    });
    let asked = c.driver.rule_count(move |m| {
        let read = matches!(m.msg, wire::Msg::Data(wire::DataCtl::Read { .. }));
        read && m.from == reader && late.get() == Some(m.to)
    });
    for _ in 0..10 {
        expect_value("read from the other replicas", c.driver.read(reader, 0, 0)?, value)?;
    }
    if asked.get() > 1 {
        return Err(format!("a server that never replies to reads received {} more read requests", asked.get()));
    }
    c.driver.world.remove_rule(answers);
    c.driver.finish()
}

fn leader_change(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    for mds in c.mds.clone() {
        let (index, _) = c.driver.begin_write(c.clients[0], 0, 0)?;
        c.driver.world.kill(mds);
        if c.driver.wait(index)? != AppResult::Done {
            return Err(format!("a write failed during a leader change: {:?}", c.driver.result(index)));
        }
        c.driver.world.start_later(mds, S);
        c.driver.run_for(3 * S);
        c.driver.read(c.clients[1], 0, 0)?;
    }
    c.driver.finish()
}

/// Pairs of a rule and a scenario that must fail when that rule is disabled. Every protocol rule appears at least once.
pub const MUTANT_SCENARIOS: &[(&str, &str)] = &[
    ("writes_need_two_sites", "site-fails-after-the-other-sites-replicas"),
    ("lost_sites_are_awaited", "site-stays-down"),
    ("witnesses_hand_over", "witness-wins-an-election"),
    ("preferred_site_leads", "preferred-site-continues"),
    ("repairs_add_domains", "one-of-three-hosts-leaves"),
    ("drops_keep_domains", "only-disk-of-second-host-fills"),
    ("moves_keep_domains", "move-beside-a-full-disk"),
    ("writes_need_min_domains", "one-of-two-hosts-leaves"),
    ("guest_reserve_is_kept", "repair-does-not-fit"),
    ("least_protected_go_first", "second-replicas-start-later"),
    ("joins_outlive_leases", "repair-beside-a-reader"),
    ("joins_outlive_leases", "drain-of-an-unused-chunk"),
    ("joins_continue_without_gaps", "joiner-misses-a-lease"),
    ("stalled_chunks_block_only_themselves", "reads-beside-a-blocked-write"),
    ("stalled_chunks_block_only_themselves", "lower-min-ends-a-blocked-write"),
    ("stalled_chunks_block_only_themselves", "file-with-an-offline-chunk"),
    ("stalled_chunks_block_only_themselves", "in-doubt-write-on-an-offline-chunk"),
    ("unclean_are_compared", "digest-resync-after-power-loss"),
    ("restored_are_unclean", "restored-after-missed-write"),
    ("digests_are_strong", "same-checksum-other-bytes"),
    ("holes_are_copied", "discard-while-offline"),
    ("slow_joins_continue", "join-over-a-slow-link"),
    ("deletes_name_terms", "delete-of-an-old-leader"),
    ("suspects_are_probed", "member-unresponsive-to-all"),
    ("short_stalls_are_tolerated", "brief-disk-stall"),
    ("complaints_need_second_opinions", "path-broken"),
    ("complaints_need_second_opinions", "clients-cut-off"),
    ("complaints_need_second_opinions", "clients-hear-nothing"),
    ("complaints_need_second_opinions", "host-cut-off"),
    ("complaints_need_second_opinions", "path-breaks-between-replies"),
    ("complaints_need_second_opinions", "path-flaps"),
    ("stragglers_are_dropped", "host-cut-off"),
    ("broken_paths_are_avoided", "path-drops-requests"),
    ("broken_paths_are_avoided", "path-to-joiner"),
    ("drops_have_a_budget", "server-with-one-accuser"),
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
    ("replica_ids", "case-08-replacement-never-committed"),
    ("unclean", "case-04-first-records-lost"),
    ("unclean", "total-power-loss-then-leader-dies"),
    ("unclean", "case-03-power-loss-after-join"),
    ("stable_equals_last", "silent-member-ahead"),
    ("join_barrier", "case-02-joiner-behind-at-commit"),
    ("no_gaps", "gap-in-one-member"),
    ("resync_only_missing", "copied-data-after-newer-write"),
    ("resync_only_missing", "case-19-half-a-block-in-a-join"),
    ("restart_waits", "fence-after-a-restart"),
    ("takeovers_wait_for_unknown_readers", "fence-against-an-ended-session"),
    ("large_files_checked_in_batches", "large-file-in-batches"),
    ("large_files_checked_in_batches", "large-file-snapshot-with-a-dead-server"),
    ("written_files_checked_at_once", "large-file-size-after-a-power-cut"),
    ("full_checks_are_rare", "large-file-beside-a-stale-replica"),
    ("checks_spare_joins", "slow-resyncs-after-a-power-loss"),
    ("fence_waits", "fence-before-read-leases-expire"),
    ("promises", "member-replaced-during-reads"),
    ("joiner_counts", "join-commit-unseen-by-holder"),
    ("read_leases_name_fences", "case-07-read-leases-of-another-file"),
    ("reads_end_with_session", "case-01-reader-outlives-its-session"),
    ("holders_leave_first", "case-01-reader-outlives-its-session"),
    ("one_member_stays", "all-unreachable-one-clean"),
    ("silent_leave_tails", "silent-member-with-the-same-number"),
    ("silent_outranked", "silent-member-returns"),
    ("silent_outranked", "silent-end-returns"),
    ("silent_outranked", "silent-member-returns-after-power-loss"),
    ("merged_stay_tail", "no-lease-between-two-attempts"),
    ("merge_in_one_record", "case-13-merge-in-parts"),
    ("merges_of_this_fence", "case-05-merge-of-an-older-fence"),
    ("no_older_replica", "older-join-begins-again"),
    ("silent_not_replaced", "acknowledged-then-one-left"),
    ("fresh_is_empty", "discard-lost-by-two"),
    ("tails_are_missed", "case-18-resync-over-diverged-tail"),
    ("missed_since_member", "return-after-temporary-replacement"),
    ("all_reply_before_reset", "case-17-clean-but-silent"),
    ("intents_precede_writes", "power-loss-after-first-write"),
    ("stalled_takeovers_yield", "stalled-chunks-spare-intact-ones"),
    ("writers_have_restarted", "power-loss-spares-member-and-writer"),
    ("only_power_loss_is_trusted", "restored-members-wait-for-the-third"),
    ("joiners_are_durable", "flush-while-join-is-committed"),
    ("only_equal_replicas_are_kept", "total-power-loss-keeps-equal-replicas"),
    ("written_epoch_decides", "case-09-one-number-two-records"),
    ("same_position_required", "case-09-one-number-two-records"),
    ("absent_is_lost", "new-chunk-lost-everywhere"),
    ("sessions_blocked", "case-14-writer-wakes-after-its-session"),
    ("newest_records_listed", "case-06-append-flushed-not-renewed"),
    ("older_grants_ignored", "case-12-late-grant"),
    ("old_terms_ignored", "case-12-reply-from-former-leader"),
    ("sessions_notified_before_grants", "leader-dies-after-fence"),
    ("silent_sessions_fenced", "case-15-one-dead-client"),
    ("min_lease_epochs", "silent-member-ahead"),
    ("readers_leave_before_join", "case-11-join-behind-a-reader"),
    ("joins_end_before_grants", "join-ends-between-two-writers"),
    ("others_verify_first", "old-replica-removed-last"),
    ("fences_seen_before_growth", "fenced-before-session-expiry"),
    ("old_metadata_is_held", "metadata-from-an-old-copy"),
    ("suspicions_end", "flush-and-a-dead-member"),
    ("losses_name_takeovers", "two-losses-that-end-alike"),
    ("queued_writes_wait", "write-queued-during-inline-write"),
    ("zero_before_growth", "truncate-then-extend"),
    ("one_id_per_request", "removed-at-a-leader-change"),
    ("reads_confirmed", "lookup-on-deposed-leader"),
    ("restarted_do_not_vote", "vote-after-restart"),
    ("orphans", "removed-while-open"),
    ("absent_sessions_counted", "removed-before-attach"),
    ("openers_counted", "removed-after-a-hand-over"),
    ("dead_leave", "removed-while-open"),
    ("attrs_invalidated_first", "cached-lookup-invalidated"),
    ("attr_cache_expires", "cached-lookup-during-partition"),
    ("invalidated_stays_invalid", "lookup-reply-after-invalidation"),
    ("page_cache_expires", "cached-page-during-partition"),
    ("pages_waited_for", "revoked-and-partitioned"),
    ("pages_dropped_first", "slow-page-invalidation"),
    ("latecomers_wait", "continuous-writer-yields"),
    ("latecomers_wait", "stat-during-continuous-writes"),
    ("granted_then_recalled", "three-take-turns"),
    ("reads_are_compared", "corrupt-block-read"),
    ("repairs_are_verified", "repair-after-overwrite"),
    ("locks_conflict", "locks-side-by-side"),
    ("owners_apart", "locks-side-by-side"),
    ("rest_is_kept", "locks-side-by-side"),
    ("waiters_served", "locks-side-by-side"),
    ("deadlocks_refused", "lock-deadlock"),
    ("conversions_release", "concurrent-lock-upgrade"),
    ("locks_end_with_session", "lock-holder-dies"),
    ("left_lose_locks", "lock-holder-dies"),
    ("waits_end_with_session", "lock-waiter-dies"),
    ("lock_retries_known", "duplicate-lock-request"),
    ("lock_waits_polled", "lock-grant-lost"),
    ("lock_waits_cancelled_at_leader", "lock-wait-cancelled"),
    ("locks_committed", "lock-on-partitioned-leader"),
    ("lost_locks_reported", "lock-lost-unnoticed"),
    ("lost_locks_stop_work", "write-of-a-lost-lock"),
    ("lost_locks_stop_work", "lock-requested-while-partitioned"),
    ("shares_end_before_writers", "shared-writer-dies"),
    ("shares_named", "shared-writer-dies-then-reshared"),
    ("retries_known", "shared-write-reply-lost"),
    ("retries_known", "shared-appends"),
    ("ops_follow_records", "shared-on-one-member"),
    ("merges_are_bounded", "tails-of-killed-writers"),
    ("merges_are_bounded", "tails-beyond-one-merge"),
    ("failed_merges_roll_back", "merge-onto-a-full-disk"),
    ("ended_tails_roll_back", "fenced-late-record"),
    ("ended_tails_roll_back", "fenced-first-of-epoch"),
    ("ended_tails_roll_back", "fenced-first-of-chunk"),
    ("ended_tails_roll_back", "fenced-relayed"),
    ("ended_tails_roll_back", "fenced-then-new-leader"),
    ("ended_tails_roll_back", "fenced-shared-writer"),
    ("merges_carry_sizes", "fenced-late-append"),
    ("witnesses_are_awaited", "fenced-only-replica-left"),
    ("witnesses_are_awaited", "fenced-witnesses-down"),
    ("all_fences_have_witnesses", "witness-of-expired-session"),
    ("witnesses_are_awaited", "witness-comes-late"),
    ("earlier_fences_are_awaited", "witness-of-open-fence"),
    ("witnesses_survive_power_loss", "witness-loses-power"),
    ("witnesses_survive_power_loss", "witnesses-lose-power"),
    ("witnesses_survive_power_loss", "witnesses-all-unclean"),
    ("witnesses_survive_power_loss", "witness-of-a-new-chunk"),
    ("witnesses_were_clean", "witness-lost-a-write"),
    ("merges_are_confirmed", "deposed-leader-merges"),
    ("late_records_are_reported", "witness-removed"),
    ("blocked_writers_refused", "fenced-shared-writer"),
    ("retired_stay_blocked", "fenced-and-retired"),
    ("requests_are_bounded", "many-partial-writes"),
    ("requests_are_bounded", "deep-queues"),
    ("backlogs_are_reported", "behind-a-backlog"),
    ("revoked_writers_reclaim", "stall-between-two-writers"),
    ("revoked_leases_are_declared", "revoked-then-new-leader"),
    ("min_epoch_before_other_grants", "revoked-and-overtaken"),
    ("chains_named", "lost-grant"),
    ("compared_first", "compare-write-race"),
    ("compared_first", "compare-write-one-client"),
    ("retries_known", "compare-write-reply-lost"),
    ("batches_apply_once", "programs-contend"),
    ("deliveries_are_ordered", "programs-contend"),
    ("modes_conflict", "programs-contend"),
    ("dead_writers_invalidate", "programs-contend"),
    ("start_waits_for_stops", "programs-contend"),
    ("finish_waits_for_starts", "programs-contend"),
    ("evictions_wait_for_leases", "programs-contend"),
    ("queues_are_served", "programs-deadlock"),
    ("lock_cycles_refused", "programs-deadlock"),
    ("start_waits_for_fences", "node-fenced-unaware"),
    ("fences_wait_for_leases", "node-fenced-unaware"),
    ("leases_start_when_sent", "node-lease-arrives-late"),
    ("node_leases_are_confirmed", "node-with-deposed-leader"),
    ("timing_shrinks_late", "node-budget-shrinks"),
    ("fences_wait_for_storage", "node-fence-needs-storage"),
    ("fences_wait_for_storage", "node-writes-unreached-chunk"),
    ("successors_skip_unreached_chunks", "node-writes-unreached-chunk"),
    ("successors_skip_unreached_chunks", "node-writes-unknown-chunk"),
    ("unreached_chunks_are_held", "node-writes-unreached-chunk"),
    ("unreached_chunks_are_held", "node-writes-unknown-chunk"),
    ("witnesses_are_added", "node-gets-late-witness"),
    ("first_witnesses_decide", "node-late-witness-has-late-record"),
    ("ended_tails_roll_back", "node-fenced-with-its-server"),
    ("fenced_nodes_get_no_sessions", "node-fenced-and-restarted"),
    ("fenced_processes_stay_out", "node-client-outlives-fence"),
    ("gateways_drain", "preempt-with-queued-write"),
    ("gateways_are_fenced", "preempt-frozen-gateway"),
    ("gateways_need_leases", "preempt-isolated-node"),
    ("direct_reads_check_generations", "direct-read-of-reused-block"),
    ("promises", "direct-read-after-takeover"),
];
