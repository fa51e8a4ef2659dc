//! Notices what other programs have done to a backup.
//!
//! `restic repair snapshots` and `restic rewrite` cut blobs and entries out of a backup's trees, and keep its tags. The result
//! has valid hashes throughout. The tags therefore state what was backed up, and every use of a tree is checked against them.

pub mod check;
pub mod lineage;
pub mod seal;
#[cfg(test)]
mod tests;
