//! Fits the caches and queues of a host's processes into its memory.
//!
//! Only the [`Budget`] is stored. Each process derives the same [`Plan`] from it, the host's memory and the number of its disks.
//! See `docs/internals/decisions/0144-memory-budget.md`.

mod budget;
mod cgroup;
mod plan;
mod watch;

pub use budget::Budget;
pub use plan::{Limits, Machine, Plan, Role, Sizing};
pub(crate) use watch::Watch;

use crate::registry::{self, Kind};
use anyhow::Result;
use serde_json::Value;
use session::cluster::config_dirs;

fn physical_memory() -> u64 {
    let host = rustix::system::sysinfo();
    host.totalram.saturating_mul(host.mem_unit.into())
}

/// Returns the memory of which the metadata may use half by default. Earlier releases did not read cgroup v1, and a lower limit
/// could stop an existing cluster from creating files.
pub(crate) fn available_to_metadata_server() -> u64 {
    let limits = cgroup::limits().into_iter().filter(|limit| !limit.is_v1);
    limits.map(|limit| limit.bytes).fold(physical_memory(), u64::min)
}

/// A host that was set up without `init` or `join` has no `host.json`, and may run anything.
fn role() -> Role {
    let read = |dir: std::path::PathBuf| serde_json::from_slice(&std::fs::read(dir.join("host.json")).ok()?).ok();
    let config: Value = config_dirs().into_iter().find_map(read).unwrap_or_default();
    Role::new(config["role"] != "client", config["container"].is_object(), session::location::is_witness())
}

/// Examines this host.
pub fn machine() -> Result<Machine> {
    let limits = cgroup::limits().into_iter().filter(|limit| !limit.is_of_one_service);
    let (physical, disks) = (physical_memory(), registry::read()?.iter().filter(|e| e.kind == Kind::Cs).count());
    let memory = limits.map(|limit| limit.bytes).fold(physical, u64::min);
    Ok(Machine { memory, is_limited: memory < physical, disks: disks as u64, role: role() })
}

/// Returns the plan that this host's processes follow.
pub fn plan() -> Result<Plan> {
    Ok(Plan::new(Budget::read()?.unwrap_or(Budget::Off), machine()?))
}

/// Returns `None` if the host has no budget, without examining it.
fn plan_if_enabled() -> Result<Option<Plan>> {
    Budget::read()?.filter(|budget| *budget != Budget::Off).map(|budget| Ok(Plan::new(budget, machine()?))).transpose()
}

/// Returns the limits for a process that is starting. An invalid file is reported and skipped, so that a typo stops no service.
pub fn limits() -> Limits {
    let plan = plan_if_enabled().inspect_err(|e| tracing::warn!("ignoring this host's memory budget: {e:#}"));
    plan.ok().flatten().map(|plan| plan.limits).unwrap_or_default()
}
