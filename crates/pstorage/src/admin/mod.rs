//! Commands that change or repair a running cluster.

pub mod config;
pub mod jobs;
pub mod maintenance;
pub mod metadata;
pub mod power;
pub mod release;
pub mod revoke;
pub mod scrub;
pub mod trash;
pub mod upgrade;
