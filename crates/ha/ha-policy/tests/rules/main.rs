//! The planner's rules, each on a small cluster.

mod clones;
mod constraints;
mod failures;
mod fencing;
mod fixture;
mod limits;
mod native;
mod upkeep;
