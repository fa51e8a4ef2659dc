//! Tests of the Raft log through its public interface.

mod corruption;
mod crash;
mod golden;
