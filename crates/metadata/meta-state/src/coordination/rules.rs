//! Switches for the safety rules of nodes, groups and locks. All are on in production; the simulator disables one at a
//! time and must detect a failure.

marks::switches! {
    /// The rules that the state and the leader enforce.
    CoordinationRules {
    /// A repeated batch is not applied again.
    batches_apply_once,
    /// A lock is granted only if its mode is compatible with all granted ones.
    modes_conflict,
    /// A value block becomes invalid when its writer dies.
    dead_writers_invalidate,
    /// Waiting requests are granted when the locks in their way are released.
    queues_are_served,
    /// A request that would close a cycle of waits is refused.
    lock_cycles_refused,
    /// A change starts only after all members have stopped.
    start_waits_for_stops,
    /// A change starts only after the nodes of failed members are fenced.
    start_waits_for_fences,
    /// A change finishes only after all members have started.
    finish_waits_for_starts,
    /// A fenced node gets no storage session.
    fenced_nodes_get_no_sessions,
    /// A process that ran on a node when it was fenced never gets a session again.
    fenced_processes_stay_out,
    /// A lease is granted only by a leader that a majority has confirmed since the heartbeat arrived.
    node_leases_are_confirmed,
    /// A node's locks and memberships are taken over only after its lease has expired.
    fences_wait_for_leases,
    /// A fence is complete only once every chunk that the node may write has a member that rejects it.
    fences_wait_for_storage,
    /// The chunks that a fence cannot reach do not delay the successors of a node or a client.
    successors_skip_unreached_chunks,
    /// Failures are detected with the longest timing that a running lease may have.
    timing_shrinks_late,
    }
}
