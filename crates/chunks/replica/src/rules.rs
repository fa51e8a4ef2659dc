//! Switches for the protocol rules, all of which are on in production. The simulator turns off one at a time and must
//! then find a violation, which shows that the rule is both necessary and tested.

marks::switches! {
    /// The enabled protocol rules. Production uses [`Rules::ALL`].
    Rules {
    /// A write is acknowledged only when all members of the view have it. With the rule off, `min` members suffice.
    ack_by_all,
    /// Requests of an epoch below the promised one are refused.
    epochs,
    /// A takeover merges the tails of all replicas that replied.
    merge_tails,
    /// A read waits for overlapping writes in flight (R1), and a read reply that overlaps one is discarded (R2).
    reads_wait_for_writes,
    /// Requests and replies are valid only for the replica id that they carry.
    replica_ids,
    /// Unclean replicas serve no requests and cannot win a takeover (L4).
    unclean,
    /// A request of a higher epoch is served only if its `stable` equals the replica's `last` (L1).
    stable_equals_last,
    /// The commit of a join is requested only once the joining replica has all records up to the barrier. Writes above
    /// the barrier are not acknowledged without that replica.
    join_barrier,
    /// A replica applies records in sequence without gaps.
    no_gaps,
    /// Resync data is applied only to blocks that the joining replica does not have yet.
    resync_only_missing,
    /// A restarted server replies to no fence for the duration of a read lease.
    restart_waits,
    /// A fence waits until chunk read leases have expired.
    fence_waits,
    /// A read needs read leases from n − min + 1 members (L5).
    promises,
    /// A joining replica counts towards that n as soon as the commit of its join is requested.
    joiner_counts,
    /// A read lease is invalid if it carries a fence that the session has not yet settled.
    read_leases_name_fences,
    /// A client returns no data once its session has expired by its own clock (R3).
    reads_end_with_session,
    /// A view with too few clean members is repaired only after all lease holders have stopped.
    holders_leave_first,
    /// An unresponsive member is dropped only while another member is alive, never while all may have lost power.
    one_member_stays,
    /// If any replica has a tail, unresponsive members are dropped from the view before the merge.
    silent_leave_tails,
    /// If no replica has a tail, unresponsive members stay in the view and rank below those that replied.
    silent_outranked,
    /// Merged ranges stay in the tail until the next holder's `stable` passes them.
    merged_stay_tail,
    /// A replica applies a merge atomically, as one journal record.
    merge_in_one_record,
    /// A merge leaves out records that all members have, and a replica that differs by more than one merge is re-replicated.
    merges_are_bounded,
    /// When a replica cannot take unacknowledged records, the next attempt rolls the other replicas back to it.
    failed_merges_roll_back,
    /// A member that alone fails a repeated merge is dropped.
    stragglers_are_dropped,
    /// Unconfirmed records of a session that has ended count only if every replica that replied has them.
    ended_tails_roll_back,
    /// A takeover keeps unconfirmed records of a fenced session only once a witness of that fence has replied.
    witnesses_are_awaited,
    /// Every fence gets witnesses, not only one that an operator or a node fence waits for.
    all_fences_have_witnesses,
    /// A takeover also waits for a member that is no witness, but stored the fence well before those that replied.
    earlier_fences_are_awaited,
    /// A chunk that has no witness gets those servers as witnesses that acknowledge the fence later.
    witnesses_are_added,
    /// A later witness does not count for a chunk that has an earlier one.
    first_witnesses_decide,
    /// No lease is granted on a chunk until a member has the fence of every session that may write it.
    unreached_chunks_are_held,
    /// A replica that was clean when its server blocked a session can undo late records even after a power loss.
    witnesses_survive_power_loss,
    /// A replica that had lost writes before its server blocked a session undoes none of that session's records.
    witnesses_were_clean,
    /// A leader merges differing replicas only if it was still the leader after they had replied.
    merges_are_confirmed,
    /// An event names the file if a takeover has to keep records that may be late.
    late_records_are_reported,
    /// A replica that takes the winner's data in a merge also takes its file size.
    merges_carry_sizes,
    /// A replica refuses a write proxy's record for a shared writer whose session is blocked.
    blocked_writers_refused,
    /// A chunk server refuses retired sessions, although it has no entries for them.
    retired_stay_blocked,
    /// A writer whose lease was revoked gets the file back before any other session.
    revoked_writers_reclaim,
    /// A writer with unfinished writes declares its revoked lease to a new leader.
    revoked_leases_are_declared,
    /// Before another session gets the file, a lease floor is committed that invalidates such a declaration.
    min_epoch_before_other_grants,
    /// A client limits its outstanding reads and writes.
    requests_are_bounded,
    /// An overloaded chunk server reports its backlog, and clients wait instead of reporting it as unresponsive.
    backlogs_are_reported,
    /// A merge is accepted only under the newest fence that the replica has replied to.
    merges_of_this_fence,
    /// A server never returns to an older replica id.
    no_older_replica,
    /// A replacement never overwrites a member that did not reply.
    silent_not_replaced,
    /// A re-created replica exposes no data from the replica that it replaced.
    fresh_is_empty,
    /// If all members that replied are unclean, the takeover waits for the unresponsive ones.
    all_reply_before_reset,
    /// A write is acknowledged from memory only after an intent that covers it is durable.
    intents_precede_writes,
    /// The intents of a store that was restored or damaged prove nothing.
    only_power_loss_is_trusted,
    /// A replica that has finished its resync makes each record durable until it learns that it is a member.
    joiners_are_durable,
    /// A chunk gives up unflushed writes by itself only if the hosts of their writers have restarted.
    writers_have_restarted,
    /// Takeovers that cannot finish with the running servers give their place to others.
    stalled_takeovers_yield,
    /// If all members are unclean, only those that end where the promoted one does keep their content without a comparison.
    only_equal_replicas_are_kept,
    /// The winner has the highest (written epoch, `last`), and two members are equal only if both values match.
    written_epoch_decides,
    /// If the metadata cluster does not know a chunk's last record, all members are queried and must agree.
    same_position_required,
    /// An absent initial replica counts as lost if it may have existed before its server lost power.
    absent_is_lost,
    /// Blocked sessions and sessions below the low-water mark are refused permanently.
    sessions_blocked,
    /// The reply to a session fence lists the session's newest records, so that its file sizes can be recovered.
    newest_records_listed,
    /// A client accepts a grant only if it is newer than every grant, recall and revocation it has seen for the file
    /// (L8).
    older_grants_ignored,
    /// Messages from the leader of an earlier term are ignored.
    old_terms_ignored,
    /// A new leader grants leases only after every session has declared its leases or has been fenced (L6).
    sessions_notified_before_grants,
    /// A session that does not declare its leases in time is fenced if another session is waiting.
    silent_sessions_fenced,
    /// Attributes change only after other clients have invalidated their cached values or those have expired.
    attrs_invalidated_first,
    /// A client that wrote a file ignores file sizes from sources that have not yet seen those writes.
    own_ends_known,
    /// Cached attributes expire.
    attr_cache_expires,
    /// A reply that predates an invalidation must not be cached.
    invalidated_stays_invalid,
    /// A front end's cached file content is valid only while the client is in contact with a leader.
    page_cache_expires,
    /// Another session may write only after an unresponsive holder's cached content has expired.
    pages_waited_for,
    /// A holder confirms the loss of its lease only after its front end has dropped its cached content.
    pages_dropped_first,
    /// Requests that arrive while a lease is being returned wait for the next lease. Otherwise an application that
    /// never pauses would hold the file forever.
    latecomers_wait,
    /// A recall is sent after its grant. A client that saw the recall first would discard the grant and lose its turn.
    granted_then_recalled,
    /// The end of an unresponsive holder's lease is committed before another session gets a lease.
    min_lease_epochs,
    /// Readers return their leases before a join driven by the metadata leader is committed.
    readers_leave_before_join,
    /// No lease is granted while the completion of a join is proposed but not yet applied.
    joins_end_before_grants,
    /// A surplus member is removed only after all other members have just confirmed their replicas.
    others_verify_first,
    /// A view grows, or a member is replaced, only after `min` members have acknowledged the fence of every session
    /// that may still be reading.
    fences_seen_before_growth,
    /// A takeover waits for chunk read leases while an absent or fenced session may be reading, even if the file has no
    /// known holder.
    takeovers_wait_for_unknown_readers,
    /// After a power loss, a large file's chunks are taken over in batches, between which its holders get it back.
    large_files_checked_in_batches,
    /// The unclean replicas of a file that an ended session may have written are all taken over before the next grant.
    written_files_checked_at_once,
    /// A server whose unclean replicas have left their views does not have all its chunks taken over again and again.
    full_checks_are_rare,
    /// Those checks leave out the chunks that are being copied from a clean replica, because a takeover restarts the copy.
    checks_spare_joins,
    /// A file's required replica count changes only while the file has no lease holder and no fenced session can still
    /// read it.
    layouts_wait_for_readers,
    /// A replica that took part in a takeover, or was replaced by a join, is no longer suspect.
    suspicions_end,
    /// Files are unavailable while a chunk server has ids that the metadata has not issued.
    old_metadata_is_held,
    /// A data loss records the takeover that found it, so two losses that end at the same record stay distinct.
    losses_name_takeovers,
    /// A write dequeued under an earlier lease is subject to the same waits as one dequeued now.
    queued_writes_wait,
    /// A truncated range is durably zeroed before anything is written beyond the end of the file.
    zero_before_growth,
    /// A request to the metadata cluster is retried with its original id.
    one_id_per_request,
    /// A leader answers queries only after a majority has confirmed its leadership, or while its leader lease is valid.
    reads_confirmed,
    /// A restarted metadata server does not vote for the duration of a leader lease that it may have confirmed before.
    restarted_do_not_vote,
    /// A file that loses its last name is retained for sessions that may have it open.
    orphans,
    /// A new leader assumes that sessions it has not heard from may have any file open.
    absent_sessions_counted,
    /// A session that returned a lease only because it was recalled may still have the file open.
    openers_counted,
    /// Orphans retained for sessions that have ended are removed.
    dead_leave,
    /// A join starts from an earlier replica only if a member has tracked everything that replica may lack.
    missed_since_member,
    /// The tail that a replica had when it left the view is resynced like the writes that it missed.
    tails_are_missed,
    /// After a power loss every page of a replica is compared, because it may lack more than the writes that it missed.
    unclean_are_compared,
    /// A store restored from an older image marks all its replicas unclean before it registers.
    restored_are_unclean,
    /// A page of a resync base is reused only if its strong digest matches the source's. Equal checksums are not
    /// enough.
    digests_are_strong,
    /// Where the source has a hole, the data of the resync base is discarded.
    holes_are_copied,
    /// A slow join is not cancelled while its server makes progress.
    slow_joins_continue,
    /// A server ignores delete commands from a leader older than the newest one it knows.
    deletes_name_terms,
    /// The leader probes a member that a holder reports as unresponsive, and drops it early if the probe fails too.
    suspects_are_probed,
    /// A member whose disk stalls for a few seconds is not dropped.
    short_stalls_are_tolerated,
    /// A member whose server appears healthy is dropped on a client's report only if a second source confirms it.
    complaints_need_second_opinions,
    /// A client reaches a chunk server through another one while the direct path is broken.
    broken_paths_are_avoided,
    /// If one host alone confirms a holder's reports, only a limited number of a server's replicas is dropped at a time.
    drops_have_a_budget,
    /// The cluster waits for a server in maintenance instead of re-replicating its chunks.
    maintenance_is_waited_for,
    /// A metadata server is removed only if the running ones form a quorum without it.
    quorum_is_kept,
    /// Data is returned only if it matches the checksum that it was stored with (R4).
    reads_are_compared,
    /// A corrupt block is repaired only with content that matches its stored checksum (M1).
    repairs_are_verified,
    /// A lock is reported as held only after its grant is committed.
    locks_committed,
    /// A disconnected session whose lock blocks others is fenced instead of waited for (P8).
    left_lose_locks,
    /// A client that waits for a lock polls for it, because the grant notification may be lost (P4).
    lock_waits_polled,
    /// A cancelled lock wait is also cancelled in the metadata cluster (P6).
    lock_waits_cancelled_at_leader,
    /// A front end is notified when its locks are lost with their session (P10).
    lost_locks_reported,
    /// No operation that a session sent to a write proxy is executed after the session's locks are released.
    shares_end_before_writers,
    /// The new holder of a shared chunk checks whether an operation was already applied before executing it.
    retries_known,
    /// A replica's table of operations follows its records, and has no entries for discarded records.
    ops_follow_records,
    /// A lease continues from the leases that its holder actually had, not from a grant that never arrived.
    chains_named,
    /// A compare-and-write compares under the lock of its range, before anything is written.
    compared_first,
    /// Operations are valid only under the share epoch that the shared writer was given.
    shares_named,
    /// Requests that are waiting for a lock or a locked file when the session ends do not resume in the next session
    /// (P10).
    lost_locks_stop_work,
    /// A query about a leased directory, or about an inode in it, waits until the lease has ended.
    queries_recall_directories,
    /// A directory is handed to its holder only after other sessions have dropped their cached attributes.
    directory_grants_invalidate,
    /// What a holder's kernel has cached is still invalidated after the lease is released.
    released_stay_cached,
    /// A holder stops using its leases when no batch has been confirmed for their term.
    directory_leases_expire,
    /// The leader revokes leases only after that term.
    revocations_wait_for_expiry,
    /// A leader that has stalled steps down instead of ending the sessions that it has not heard from.
    stalled_leaders_step_down,
    /// A directory is released only after its changes have been committed.
    releases_follow_changes,
    /// A directory is released only after the content of its new files is stored or under a file lease.
    releases_follow_content,
    /// An ordinary change waits until the earlier local changes have been committed.
    ordinary_changes_wait,
    /// A flush waits until the earlier local changes have been committed.
    flushes_commit_changes,
    /// The next flush fails after local changes were lost.
    lost_changes_reported,
    /// Only the sessions of an exclusive volume's writers get its write lease.
    owners_alone_write,
    /// A request for that lease is checked again before it is granted.
    waiters_follow_owners,
    /// A forced attach waits until the former writer's session has returned its lease.
    displaced_leases_awaited,
    /// If it does not, that session is fenced.
    displaced_sessions_blocked,
    /// A forced attach then waits until each of the volume's chunks has a member that rejects the session.
    displaced_fences_reach_chunks,
    /// A gateway sends a claim only while it has no write in flight.
    claims_wait_for_writes,
    /// A snapshot is committed only while its files have no lease holders.
    snapshots_wait_for_holders,
    /// Before a snapshot, the members of a chunk whose last record is unknown must report the same position.
    snapshots_compare_positions,
    /// The map of a snapshot omits the members that may have a record which the snapshot lacks.
    snapshot_maps_omit_unverified,
    /// Those members promise an epoch above all earlier leases.
    settled_replicas_promise,
    /// The chunk servers flush before a snapshot is committed.
    snapshots_flushed,
    /// A directory's snapshot is committed only while no file in its tree has a writer.
    trees_wait_for_writers,
    /// No write lease in that tree is granted from the last check of this until the commit.
    trees_pause_writers,
    /// That snapshot also waits until the sizes are known which revoked and fenced writers have left.
    trees_wait_for_sizes,
    /// A file in a directory's snapshot gets a native snapshot before its next write lease.
    content_preserved_before_writes,
    /// A trim keeps a file's old content readable under the id of every directory's snapshot that shows it.
    trims_keep_directory_ids,
    /// Data from a directory's snapshot is returned only if the leader has confirmed the snapshot after the read.
    snapshot_reads_confirmed,
    /// A replica records which snapshots a trim has found deleted, and refuses to serve them.
    trims_recorded,
    /// A pruned replica or shard refuses to serve the current content of its file.
    pruned_content_refused,
    /// Writes name a deleted snapshot until all replicas have recorded its deletion.
    deletions_recorded_first,
    /// A write to a clone is acknowledged only after the record that marks its blocks as written.
    clone_writes_await_bitmaps,
    /// A read of a clone waits for the records that mark its blocks.
    clone_reads_await_bitmaps,
    /// Data from a clone's base is returned only while the lease on the clone is known to be valid.
    inherited_reads_validated,
    /// A truncation of a file with snapshots first discards the data beyond the new size.
    truncations_discard_first,
    /// A conversion between replicas and shards is committed only if all members end where the source did before it was read.
    conversions_compare_positions,
    /// It is committed only while the file has no lease holders.
    conversions_wait_for_holders,
    /// It is committed only when all its shards or replicas have been built, including the parity shards.
    conversions_await_builds,
    /// A shard or decoded replica is flushed and read back before it is reported as built.
    builds_are_durable,
    /// A block that fails its checksum is not used for decoding.
    decoding_verifies_checksums,
    /// A stripe holds the old content that snapshots need.
    stripes_keep_versions,
    /// A write over a stripe marks its blocks, and a new stripe takes the unmarked ones from the old.
    overlays_are_merged,
    /// No other client gets to write a file while the leader's confirmation of a lease on it may be in use.
    confirmations_waited_for,
    /// A client that has read a server's file itself checks afterwards that the generations in the read map are unchanged.
    direct_reads_check_generations,
    /// A chunk keeps members in two sites, until a site is declared down.
    writes_need_two_sites,
    /// The replicas of a lost site are not rebuilt in the other sites.
    lost_sites_are_awaited,
    /// A witness that wins an election serves nothing, and transfers the leadership.
    witnesses_hand_over,
    /// The leadership moves to the preferred site, unless that site is behind.
    preferred_site_leads,
    /// A failure domain gets a further replica of a chunk only if all others have one, or if the chunk needs it for `min`.
    repairs_add_domains,
    /// A full or slow member is not dropped if that would leave the chunk in fewer than `min` failure domains.
    drops_keep_domains,
    /// The replica that is dropped after a move is not the only one in its failure domain while two others share one.
    moves_keep_domains,
    /// With `mds.alloc.strict_domains`, a chunk is created in `min` failure domains, and stays in that many.
    writes_need_min_domains,
    /// Repairs and moves do not use a server's reserve for guests.
    guest_reserve_is_kept,
    /// A chunk gets a further replica only if the server keeps enough space for the chunks that have fewer.
    least_protected_go_first,
    /// A join continues when its file's lease passes to another client.
    joins_outlive_leases,
    /// It does so only if the joining replica has every record of the leases before.
    joins_continue_without_gaps,
    /// A chunk that cannot be taken over costs no holder its lease, and holds up no grant.
    stalled_chunks_block_only_themselves,
    }
}

#[cfg(test)]
mod tests {
    use super::Rules;
    use std::collections::BTreeSet;

    #[test]
    fn each_name_switches_something_else_off() {
        let all: BTreeSet<String> = Rules::NAMES.iter().map(|n| format!("{:?}", Rules::without(n).unwrap())).collect();
        assert_eq!(all.len(), Rules::NAMES.len());
        assert!(!all.contains(&format!("{:?}", Rules::ALL)));
        assert_eq!(Rules::without("no such rule"), None);
    }
}
