//! Gives a host its memory budget, and warns of a host that is too small.

use crate::bootstrap::HostOptions;
use crate::disk::Disk;
use crate::host_config::{HostConfig, config_dir, set_default_umask};
use crate::site::Location;
use anyhow::Result;
pub use daemon::memory::{Budget, Plan, Role, Sizing, plan};
use daemon::memory::{Machine, machine};
use daemon::registry;
use manage::Cluster;
use session::cluster::ClusterSpec;
use session::observer::Observer;
use terminal::units;

/// The budget that `init` or `join` has chosen for a host.
pub(crate) struct Choice {
    /// `None` if the host keeps what it has.
    budget: Option<Budget>,
    /// The limit for the metadata that results from a budget which the user has not asked for.
    default_metadata_limit: Option<u64>,
}

impl Choice {
    /// Drops a default budget that would soon stop this cluster from creating files. Its other hosts may have no budget, and so a
    /// higher limit for the metadata. `used` returns the size of the metadata.
    pub fn fit_to_cluster(self, used: impl FnOnce() -> u64, observer: &dyn Observer) -> Choice {
        let Some(limit) = self.default_metadata_limit else { return self };
        let used = used();
        if used < limit / 2 {
            return self;
        }
        observer.warn(&format!(
            "this host keeps the default caches, because a memory budget would allow for only {} of metadata, and the cluster \
             has {}. Add memory, or set `mds.memory.limit` and run `pstorage host memory auto`",
            units::bytes(limit),
            units::bytes(used)
        ));
        Choice { budget: None, default_metadata_limit: None }
    }

    pub fn store(self) -> Result<()> {
        self.budget.into_iter().try_for_each(set)
    }
}

/// Warns if the host is too small, and chooses its budget.
pub(crate) fn confirm_host(
    config: &HostConfig,
    disks: &[Disk],
    options: &HostOptions,
    observer: &dyn Observer,
) -> Result<Choice> {
    let is_witness = options.location.clone().or_else(session::location::of_this_host) == Some(Location::Witness);
    let role = Role::new(config.is_storage_host(), config.container.is_some(), is_witness);
    let budget = budget_to_store(options.memory)?;
    let plan = plan_with(disks, budget, Some(role))?;
    confirm(&plan, options.assumes_yes, observer)?;
    let is_default = budget.is_some() && options.memory.is_none();
    Ok(Choice { budget, default_metadata_limit: plan.limits.metadata.filter(|_| is_default) })
}

/// A host that ran servers before keeps its limits.
fn budget_to_store(given: Option<Budget>) -> Result<Option<Budget>> {
    let is_new =
        || anyhow::Ok(Budget::read()?.is_none() && HostConfig::read()?.is_none() && registry::read()?.is_empty());
    Ok(if given.is_none() && is_new()? { Some(Budget::Auto) } else { given })
}

/// Returns the plan for this host once it has these disks. `budget` and `role` replace the present ones.
pub(crate) fn plan_with(disks: &[Disk], budget: Option<Budget>, role: Option<Role>) -> Result<Plan> {
    let budget = if budget.is_some() { budget } else { Budget::read()? };
    let (now, new) = (machine()?, disks.iter().filter(|disk| disk.is_new()).count() as u64);
    Ok(Plan::new(
        budget.unwrap_or(Budget::Off),
        Machine { disks: now.disks + new, role: role.unwrap_or(now.role), ..now },
    ))
}

fn confirm(plan: &Plan, assumes_yes: bool, observer: &dyn Observer) -> Result<()> {
    let Some(shortage) = plan.shortage() else { return Ok(()) };
    observer.warn(&shortage);
    if assumes_yes { Ok(()) } else { observer.confirm("Continue anyway?") }
}

/// Asks before these disks are added to a host that has too little memory for them.
pub fn confirm_disks(disks: &[Disk], assumes_yes: bool, observer: &dyn Observer) -> Result<()> {
    match plan_with(disks, None, None) {
        Ok(plan) if disks.iter().any(Disk::is_new) => confirm(&plan, assumes_yes, observer),
        Ok(_) => Ok(()),
        Err(e) => {
            observer.warn(&format!("ignoring this host's memory budget: {e:#}"));
            Ok(())
        }
    }
}

/// Stores the budget. Running chunk servers follow it by themselves.
pub fn set(budget: Budget) -> Result<()> {
    set_default_umask();
    budget.write(&config_dir())
}

/// Returns 0 if the cluster does not respond.
pub fn metadata_bytes(at: &ClusterSpec) -> u64 {
    Cluster::new(at.clone()).upgrade().status().map_or(0, |status| status.usage.memory)
}

/// Warns if the cluster has more metadata than the plan allows for. `used` returns the size of the metadata.
pub fn warn_of_metadata(used: impl FnOnce() -> u64, plan: &Plan, observer: &dyn Observer) {
    let Some(limit) = plan.limits.metadata else { return };
    let used = used();
    if used >= limit {
        observer.warn(&format!(
            "the cluster has {} of metadata, but this host's budget allows for {}. While this host has the leader, creating \
             files fails unless `mds.memory.limit` is set. Add memory to this host",
            units::bytes(used),
            units::bytes(limit)
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use session::observer::Unattended;

    #[test]
    fn only_a_default_budget_gives_way_to_the_clusters_metadata() {
        let is_kept = |default_metadata_limit, used: &dyn Fn() -> u64| {
            let choice = Choice { budget: Some(Budget::Auto), default_metadata_limit };
            choice.fit_to_cluster(used, &Unattended).budget.is_some()
        };
        assert!(is_kept(Some(100), &|| 49) && !is_kept(Some(100), &|| 50));
        assert!(is_kept(None, &|| panic!("the cluster was asked although the user has chosen the budget")));
    }
}
