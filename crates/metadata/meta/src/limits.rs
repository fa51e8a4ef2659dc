//! Timeouts and limits of the metadata server, and the relations between them.

use types::Nanos;
use wire::meta::CONTACT_TIMEOUT;

/// The Raft tick interval.
pub const TICK: Nanos = Nanos::from_millis(50);
/// Duration of the leader lease after a majority has confirmed the leader. It is well below the 10 ticks for which
/// followers refuse to vote, because a follower that was paused processes several ticks at once.
pub const LEADER_LEASE: Nanos = Nanos::from_millis(200);
/// How long a server refuses to vote after it starts, because it may have confirmed a leader lease before the restart.
pub const STARTUP_VOTE_DELAY: Nanos = Nanos::from_millis(250);
/// The session timeout on the leader, counted from the session's last message: 1.12 × 30 s.
pub const SESSION_TIMEOUT: Nanos = Nanos::from_millis(33_600);
/// A leader that has not run for this long steps down. All its peers would seem to have timed out, whereas a new term gives them
/// time to return.
pub const LEADER_STALL_MAX: Nanos = Nanos::from_secs(15);
/// How long the holder of a recalled lease may be silent.
pub const RECALL_TIMEOUT: Nanos = Nanos::from_millis(3_000);
/// How long a holder that reports its remaining write-back may go without progress. A server that it is waiting for may
/// first have to be declared dead.
pub const RECALL_STALL_TIMEOUT: Nanos = Nanos::from_millis(10_000);
/// A recall that no client is waiting for is sent only below this number of unanswered recalls. After a power loss, a
/// server can have replicas of more leased files than the leader could take back in time.
pub const BACKGROUND_RECALLS_MAX: usize = 1024;
/// Total time limit of a recall, regardless of progress.
pub const RECALL_TOTAL_TIMEOUT: Nanos = Nanos::from_secs(30);
/// The recall timeout for a holder whose connection is broken.
pub const RECALL_RESET_TIMEOUT: Nanos = Nanos::from_millis(300);
/// How long a disconnected session may take to reconnect before it is ended, if its locks block other sessions.
pub const LOCK_RECONNECT_TIMEOUT: Nanos = Nanos::from_millis(500);
/// The recall timeout for a holder that does not cache, and so can lose only its in-flight operations.
pub const RECALL_UNCACHED_TIMEOUT: Nanos = Nanos::from_millis(500);
/// The least time for which the gateway of a large volume may be silent or disconnected. It then loses its whole session.
pub const GATEWAY_TIMEOUT: Nanos = Nanos::from_millis(1_000);
/// How long a holder may take to acknowledge a revocation before all chunks of the file are fenced.
pub const REVOKE_TIMEOUT: Nanos = Nanos::from_millis(500);
/// The revocation timeout for a holder that does not cache.
pub const REVOKE_UNCACHED_TIMEOUT: Nanos = Nanos::from_millis(300);
/// How long an unresponsive holder's kernel may serve cached pages after a revocation: 1.12 × [`CONTACT_TIMEOUT`].
pub const STALE_PAGES_TIMEOUT: Nanos = Nanos::from_millis(2_800);
/// How long a new leader waits for sessions to attach before it fences the rest, if any request is waiting (L6). By
/// then, the pages cached under the previous leader have expired.
pub const ATTACH_TIMEOUT: Nanos = STALE_PAGES_TIMEOUT;
/// A chunk server whose connection broke is declared dead unless it reconnects within this time. Writes to its chunks
/// stall for that long.
pub const DEAD_AFTER_RESET: Nanos = Nanos::from_millis(50);
/// A chunk server that sends nothing for this long is declared dead.
pub const SERVER_TIMEOUT: Nanos = Nanos::from_millis(2_000);
/// A member whose server appears healthy is dropped only after complaints for this long.
pub const COMPLAINT_DURATION: Nanos = Nanos::from_millis(2_000);
/// A complaint expires unless it is repeated within this time.
pub const COMPLAINT_TTL: Nanos = Nanos::from_millis(1_000);
/// How long a server may take to reply to the leader's probe after a complaint.
pub const PROBE_TIMEOUT: Nanos = Nanos::from_millis(300);
/// The interval at which other chunk servers ping a server while there are complaints about it.
pub const PEER_CHECK_INTERVAL: Nanos = Nanos::from_millis(200);
/// How long those pings may go unanswered. It has passed when a complaint has lasted [`COMPLAINT_DURATION`].
pub const PEER_CHECK_TIMEOUT: Nanos = Nanos::from_millis(1_800);
/// How long a disk request may stall before writes continue without that disk.
pub const DISK_STALL_TIMEOUT: Nanos = Nanos::from_secs(6);
/// Maximum number of replicas dropped from a server per [`DROP_BUDGET_WINDOW`] if few others confirm it. The limit is
/// 1 % of the server's replicas if that is more.
pub const DROP_BUDGET: u64 = 16;
/// The period to which [`DROP_BUDGET`] applies.
pub const DROP_BUDGET_WINDOW: Nanos = Nanos::from_secs(10);
/// Minimum average request latency of a slow disk, in microseconds.
pub const SLOW_US: u64 = 50_000;
/// Minimum ratio of a slow disk's latency to the median of the other disks that are in use.
pub const SLOW_FACTOR: u64 = 8;
/// How long a disk must exceed both thresholds to count as slow. This excludes brief stalls.
pub const SLOW_DURATION: Nanos = Nanos::from_secs(5);
/// How long a disk remains marked as slow. Once it is avoided, its latency no longer shows the problem.
pub const SLOW_TTL: Nanos = Nanos::from_secs(300);
/// Interval for resending unacknowledged messages.
pub const RETRY_INTERVAL: Nanos = Nanos::from_millis(300);
/// A metadata server that sends nothing for this long is considered unreachable.
pub const MDS_TIMEOUT: Nanos = Nanos::from_millis(1_000);
/// A voter that is unreachable for this long is replaced by a learner, if one is available.
pub const MDS_SWAP_TIMEOUT: Nanos = Nanos::from_secs(60);
/// How long a stopping leader waits for another server to take over.
pub const LEADER_TRANSFER_TIMEOUT: Nanos = Nanos::from_millis(1_500);
/// After a larger change of the wall clock, earlier timestamps no longer tell how much time has passed.
pub const CLOCK_STEP_MIN: Nanos = Nanos::from_secs(60);

/// The maximum number of concurrent takeovers in any cluster.
pub const TAKEOVERS_MAX: usize = 512;

/// Returns the maximum number of concurrent takeovers in a cluster with this many servers.
pub fn takeovers_max(servers: usize) -> usize {
    (4 * servers).clamp(64, TAKEOVERS_MAX)
}

/// A takeover that cannot finish with the running servers keeps its place only while no more than this many run.
pub const STALLED_TAKEOVERS_MAX: usize = 8;
/// No further takeover starts while this many are waiting to restart.
pub const DELAYED_TAKEOVERS_MAX: usize = 1024;
/// Maximum number of chunks for which the result of a takeover with an unresponsive member is retained.
pub const SEALS_MAX: usize = 100_000;
/// Maximum number of chunks included in a grant. The client fetches the rest with `Map`.
pub const GRANT_CHUNKS: usize = 64;
/// Maximum number of chunks in one `Map` reply.
pub const MAP_CHUNKS: u32 = 256;
/// Interval for repeating the request that members verify their replicas.
pub const VERIFY_RETRY_INTERVAL: Nanos = Nanos::from_millis(2_000);
/// Number of degraded or surplus chunks scanned per sweep.
pub const DEGRADED_SCAN_BATCH: usize = 128;
/// Number of chunks scanned per sweep for each leaving server.
pub const LEAVING_SCAN_BATCH: usize = 64;
/// Number of chunks per step of a full scan in a small cluster.
pub const FULL_SCAN_BATCH_MIN: usize = 256;

/// Returns the number of chunks per step of a full scan, which runs when servers have changed or usage is unbalanced.
/// Up to two million chunks, a scan takes at most a minute.
pub fn full_scan_batch(chunks: u64) -> usize {
    ((chunks / 1024) as usize).clamp(FULL_SCAN_BATCH_MIN, 2048)
}

/// Returns the number of files with suspects at which background marking pauses.
pub fn suspect_files_max(turn_budget: usize) -> usize {
    turn_budget.div_ceil(4)
}

/// Returns the number of chunks up to which a file is checked at once after a power loss, and not in batches.
pub fn unbatched_chunks_max(turn_budget: usize) -> usize {
    turn_budget.div_ceil(256)
}

/// Returns the number of chunks that the batches of all files may have together. A file pauses for about as long as their
/// takeovers need.
pub fn batch_chunks(turn_budget: usize, servers: usize) -> usize {
    (16 * takeovers_max(servers)).min(turn_budget)
}

/// A join is cancelled if its server makes no progress for this long.
pub const JOIN_TIMEOUT: Nanos = Nanos::from_secs(60);
/// If a holder's join makes no progress for this long, the leader recalls the lease to drive the join itself.
pub const JOIN_IDLE_TIMEOUT: Nanos = Nanos::from_secs(10);
/// Maximum number of rows and chunks removed by one `Reap` command.
pub const REAP_STEPS: u32 = 512;
/// The default size of the log below which no snapshot is taken, in bytes.
pub const LOG_BYTES_MIN: u64 = 4 << 20;
/// The default time after its fence at which a settled session is retired.
pub const SESSION_RETENTION: Nanos = Nanos::from_secs(600);
/// Up to this many chunks, reading a file's chunk records costs less than asking the index of replicas.
pub const FEW_CHUNKS: usize = 64;
/// The most entries of a list that one decision examines. Beyond that, it assumes the worst.
pub const EXAMINED_MAX: usize = 16_384;

/// Returns the number of chunks whose takeovers take longer than a session fence.
pub fn many_chunks(turn_budget: usize) -> usize {
    turn_budget.div_ceil(16)
}

/// Maximum number of orphan notifications sent to a session at once.
pub const ORPHAN_NOTICES_MAX: usize = 1024;

const _: () =
    assert!(SESSION_TIMEOUT.0 > 30_000_000_000 + 30_000_000_000 / 10, "must allow for 5 % drift on both clocks");
const _: () = assert!(
    STALE_PAGES_TIMEOUT.0 > CONTACT_TIMEOUT.0 + CONTACT_TIMEOUT.0 / 10,
    "must allow for 5 % drift on both clocks"
);
const _: () = assert!(REVOKE_TIMEOUT.0 < RECALL_TIMEOUT.0 && DEAD_AFTER_RESET.0 < SERVER_TIMEOUT.0);
const _: () = assert!(
    STARTUP_VOTE_DELAY.0 > LEADER_LEASE.0 + LEADER_LEASE.0 / 10 && 2 * LEADER_LEASE.0 < 10 * TICK.0,
    "must allow for 5 % drift on both clocks"
);
