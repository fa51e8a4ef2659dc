//! Tests of chunk servers with a scripted leader and scripted clients.

mod bursts;
mod harness;
mod holder;
mod permits;
mod rejoin;
mod scrub;
mod sequencer;
mod takeover;
mod upgrades;
mod versions;
