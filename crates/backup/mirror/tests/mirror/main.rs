//! Tests the decisions of mirroring without a cluster.

mod decisions;
mod scenarios;
mod seeded;
mod site;
mod world;
