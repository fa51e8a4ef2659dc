//! Failure domains and space: well-filled hosts with several disks of unequal size leave for long, return, join and get new
//! disks, while a guest writes.
//!
//! The checkers use nothing of the product's placement code. They compare each committed view with the simulator's own record
//! of the hosts, racks and sites, and with the bytes on the disks.

mod check;
pub(super) mod fixture;
pub(super) mod guest;
pub mod scenarios;
pub(super) mod seeds;
pub(super) mod shape;
pub(super) mod topology;
mod views;

pub(super) use check::hosts::HostChecker;
pub use seeds::run;

/// The rules that this system exercises.
pub const RULES: [&str; 6] = [
    "repairs_add_domains",
    "drops_keep_domains",
    "moves_keep_domains",
    "writes_need_min_domains",
    "guest_reserve_is_kept",
    "least_protected_go_first",
];
