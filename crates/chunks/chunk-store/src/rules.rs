//! Switches for the store's write-ordering rules. All are enabled in production; crash testing must detect each one
//! being disabled.

marks::switches! {
    /// The write-ordering rules to enforce. Production uses [`StoreRules::ALL`].
    StoreRules {
        /// Leaves and the bitmap are durable before a superblock refers to them.
        map_before_super,
        /// Data merged by a checkpoint is durable before the leaves that refer to it are committed.
        data_before_leaves,
        /// A superblock covers only records that are durable.
        covered_is_durable,
        /// The bitmap is written to the inactive slot.
        bitmap_aside,
        /// A leaf that the current superblock refers to is not overwritten until a newer superblock is durable.
        live_leaf_kept,
        /// Space that committed leaves refer to is not reused until a newer superblock is durable.
        named_space_kept,
        /// Journal space is released only after the superblock that makes its records obsolete is durable.
        journal_kept_for_super,
        /// A durable request is acknowledged only after the flush.
        ack_after_flush,
        /// A durable write of a batch replaces the flush only if all earlier records are durable or written in the same way.
        durable_batch_follows_durable,
        /// It does not replace the flush of redirected units.
        durable_batch_has_no_redirects,
        /// Any other request is acknowledged only after its record is in the shared ring or the journal.
        ack_after_ring,
        /// The unclean marks for a loss of memory are durable before the superblock records the new boot verifier and
        /// ring.
        marks_before_memory,
        /// The copies of old blocks are durable before a merge overwrites their sources.
        copies_before_merge,
        /// A superblock records that before the merge, so that a replay does not repeat them.
        copied_is_recorded,
        /// A superblock covers only records whose copies are durable.
        copies_before_super,
        /// A redirected unit is not the source of a copy or a handover until its record is durable.
        sources_are_durable,
        /// A merged block is not such a source until its checkpoint has committed.
        sources_are_committed,
        /// A checkpoint is in both superblock slots before its space is reused.
        super_in_both_slots,
        /// Startup compares the leaves with their checksum in the superblock.
        leaves_match_super,
    }
}
