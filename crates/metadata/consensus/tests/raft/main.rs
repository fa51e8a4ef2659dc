//! Tests of a Raft group in simulated time.

mod cluster;
mod hostile;
mod slow_link;
