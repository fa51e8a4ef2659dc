//! Switches for the log's write-ordering rules. All are enabled in production; crash testing must detect each one being
//! disabled.

marks::switches! {
    /// The write-ordering rules to enforce. Production uses [`LogRules::ALL`].
    LogRules {
        /// An append is reported only after its batch has been flushed.
        report_after_flush,
        /// The term and vote are persisted in their own records.
        votes_stored,
        /// A snapshot file is durable before a record refers to it.
        snapshot_before_base,
        /// A batch is replayed only if its records match their checksum.
        torn_batch_left_out,
        /// A new segment repeats the base, term and vote.
        segments_repeat_state,
        /// Files that a base makes obsolete are removed only after the base is durable.
        base_before_removal,
        /// The superblock refers only to durable batches.
        durable_seq_is_durable,
        /// Torn data is zeroed before new batches are written.
        torn_is_wiped,
    }
}
