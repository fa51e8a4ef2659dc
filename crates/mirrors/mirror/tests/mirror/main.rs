//! Tests the decisions of mirroring without a cluster.

mod decisions;
mod scenarios;
mod seeded;
#[path = "../../../../../tests/testkit/src/seeds.rs"]
mod selected_seeds;
mod site;
mod world;
