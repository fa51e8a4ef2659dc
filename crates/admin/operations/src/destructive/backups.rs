//! The operations that destroy backups, or the means to make and read them.

use super::{count, list, missing, time};
use crate::{Destruction, Impact};
use manage::Cluster;
use manage::backups::{Backup, Id, Placement, Policy, ScheduleOptions, short_id};

/// `readable` lacks those of the `ids` that cannot be read.
fn impact(ids: &[Id], readable: &[Backup]) -> Impact {
    let describe = |id: &Id| match readable.iter().find(|backup| backup.id == *id) {
        Some(backup) => format!("{} of {}", short_id(id), time(backup.time.as_second().try_into().unwrap_or(0))),
        None => short_id(id).to_string(),
    };
    let loss = format!("{}: {}", count(ids.len(), "backup"), list(&Vec::from_iter(ids.iter().map(describe))));
    Impact::new(Vec::from_iter(ids.iter().map(Id::to_string)), (!ids.is_empty()).then_some(loss))
}

fn impact_of_all(backups: &[Backup]) -> Impact {
    impact(&Vec::from_iter(backups.iter().map(|backup| backup.id)), backups)
}

/// Deletes a backup from one of the cluster's targets. `id` may be the start of an id.
pub(crate) fn deletion(target: &str, id: &str) -> Destruction {
    let action = format!("Delete backup {id} from target `{target}`");
    let target = target.to_owned();
    let wanted = [id.to_owned()];
    Destruction::new("delete_backup", action, move |cluster: &Cluster| {
        let (ids, readable) = cluster.backups().targets().open_shared(&target, None)?.find(&wanted)?;
        Ok(impact(&ids, &readable))
    })
}

/// Deletes the expired backups of one of the cluster's targets.
pub(crate) fn pruning(target: &str, policy: Policy) -> Destruction {
    let action = format!("Prune backup target `{target}`, and keep {}", policy.keep);
    let target = target.to_owned();
    Destruction::new("prune_backups", action, move |cluster: &Cluster| {
        Ok(impact_of_all(&cluster.backups().targets().open_shared(&target, None)?.expired(&policy)?))
    })
}

/// Deletes backups that a command has found. Their ids are hashes of their content, so they cannot come to stand for others.
pub fn deletion_of_found(target: &str, ids: &[Id], readable: &[Backup]) -> Destruction {
    let impact = impact(ids, readable);
    let short_ids = list(&Vec::from_iter(ids.iter().map(|id| short_id(id).to_string())));
    let action = format!("Delete {} from target `{target}` ({short_ids})", count(ids.len(), "backup"));
    Destruction::new("delete_backup", action, move |_| Ok(impact.clone()))
}

/// Like [`deletion_of_found`], for the backups that a policy lets expire.
pub fn pruning_of_found(target: &str, expired: &[Backup]) -> Destruction {
    let impact = impact_of_all(expired);
    let action = format!("Delete {} from target `{target}`", count(expired.len(), "expired backup"));
    Destruction::new("prune_backups", action, move |_| Ok(impact.clone()))
}

pub fn target_removal(name: &str, placement: Placement) -> Destruction {
    let target = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let secrets = "the stored password and credentials";
        // A host's own target can be removed while no cluster responds.
        if placement == Placement::Host {
            return Ok(Impact::new((), Some(format!("{secrets} of backup target `{target}` on this host"))));
        }
        let found = cluster.backups().targets().list()?.into_iter().find(|found| found.name == target);
        let location = found.ok_or_else(|| missing(&format!("backup target `{target}`")))?.location;
        let loss =
            format!("{secrets} of backup target `{target}`, without which its backups at {location} are unreadable");
        Ok(Impact::new(&location, Some(loss)))
    };
    Destruction::new("delete_backup_target", format!("Remove backup target `{name}`"), examine)
}

/// Sets a schedule, which deletes its existing backups if it now keeps fewer.
pub fn schedule_change(name: &str, options: &ScheduleOptions) -> Destruction {
    let schedule = name.to_owned();
    let options = options.clone();
    let keeps = options.retention.map_or("all backups".into(), |retention| retention.to_string());
    let examine =
        move |cluster: &Cluster| Ok(impact_of_all(&cluster.backups().preview_schedule(&schedule, &options)?.expiring));
    let action = format!("Set backup schedule `{name}`, and keep {keeps}");
    Destruction::new("set_backup_schedule", action, examine).asking_and_warning_itself()
}

pub fn schedule_removal(name: &str) -> Destruction {
    let schedule = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let listing = cluster.backups().schedules()?;
        let definition = &listing.get(&schedule)?.definition;
        let loss =
            format!("backup schedule `{schedule}`, and so all further backups to target `{}` by it", definition.target);
        let facts = (&definition.target, definition.interval, &definition.volumes, definition.retention);
        Ok(Impact::new(facts, Some(loss)))
    };
    Destruction::new("delete_backup_schedule", format!("Remove backup schedule `{name}`"), examine)
}
