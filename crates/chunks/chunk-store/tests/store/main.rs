//! Tests of the chunk store through its public interface.

mod bench;
mod corruption;
mod crash;
mod fragments;
mod golden;
mod journal_file;
mod merging;
mod operations;
mod reservation;
mod scrub;
mod versions;
