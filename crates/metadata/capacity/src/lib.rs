//! Calculates how much data a cluster can store, from the leader's [`SpaceReport`](wire::space::SpaceReport).
//!
//! The sum of the disks divided by the number of replicas is right only for equal hosts. A failure domain holds one replica of a
//! chunk, so hosts of 100, 100 and 10 GiB store 10 GiB with three replicas. `topology` finds the domains, `plan` decides how many
//! replicas they get, and `supply` calculates how much data fits into a given space under such a plan. [`Capacity`] and [`Estimate`]
//! apply that one calculation to different spaces: the disks' sizes, their free space, or what they hold.

mod estimate;
mod figures;
mod outage;
mod plan;
mod supply;
#[cfg(test)]
mod tests;
mod topology;

pub use estimate::{Estimate, replicated_data};
pub use figures::{Capacity, NEARLY_FULL_PERCENT};
pub use outage::{HostRebuild, Rebuild, host_rebuilds, needs_strict_domains};
