//! Tests of the chunk store through its public interface.

mod bench;
mod corruption;
mod crash;
mod fragments;
mod golden;
mod guest_disks;
mod journal_file;
mod lost_writes;
mod merging;
mod operations;
mod reservation;
mod resizing;
mod scrub;
mod versions;
