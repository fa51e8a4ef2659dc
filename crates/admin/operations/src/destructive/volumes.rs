//! The operations that destroy the content of volumes.

use super::{count, list, missing};
use crate::{Destruction, Impact};
use manage::Cluster;
use manage::volumes::{DeleteOptions, DeletedSummary, Identity, InodeId, Irrecoverable, NewSize, Selection};
use std::fmt::Debug;
use terminal::units;

/// `extent` changes when the loss grows.
fn impact(id: InodeId, extent: impl Debug, loss: Option<String>) -> Impact {
    Impact::new((id, loss.is_some().then_some(extent)), loss)
        .with_identity(Identity { volume: Some(id), snapshot: None })
}

fn find(cluster: &Cluster, name: &str) -> manage::Result<(InodeId, u64)> {
    cluster.volumes().peek(name)?.ok_or_else(|| missing(&format!("volume `{name}`")))
}

pub fn deletion(name: &str, options: DeleteOptions) -> Destruction {
    let mut action = format!("Delete volume `{name}`");
    if options.with_snapshots {
        action += " with its snapshots";
    }
    if options.purge {
        action += " for good";
    }
    let volume = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let plan = cluster.volumes().plan_deletion(&volume, options)?;
        let content = format!("volume `{volume}` of {}", units::bytes(plan.size));
        let snapshots = count(plan.snapshots, "snapshot");
        let loss = match plan.irrecoverable {
            _ if plan.is_space_short => {
                Some(format!("{content}, because the cluster is so full that it may purge deleted volumes at once"))
            }
            Irrecoverable::Nothing => None,
            Irrecoverable::Snapshots => Some(format!("{snapshots} of {content}")),
            Irrecoverable::Everything if plan.snapshots == 0 => Some(content),
            Irrecoverable::Everything => Some(format!("{content}, with {snapshots}")),
        };
        Ok(impact(plan.id, (plan.irrecoverable, plan.newest_manual_snapshot), loss))
    };
    Destruction::new("delete_volume", action, examine).of_volume(name)
}

fn impact_of_purge(all: &[DeletedSummary]) -> Impact {
    let describe = |volume: &DeletedSummary| {
        let name = String::from_utf8_lossy(&volume.name.volume);
        let snapshots = count(volume.snapshots as usize, "snapshot");
        format!(
            "`{name}` ({}, {snapshots}, deleted at {} UTC)",
            units::bytes(volume.size),
            units::time(volume.name.time)
        )
    };
    let volumes = list(&Vec::from_iter(all.iter().map(describe)));
    let loss = (!all.is_empty()).then(|| format!("{}: {volumes}", count(all.len(), "deleted volume")));
    Impact::new(Vec::from_iter(all.iter().map(|volume| (volume.ino, volume.name.time))), loss)
}

/// Without an id, it purges all deleted volumes that had the name.
pub fn purge(name: &str, id: Option<u64>) -> Destruction {
    let volume = name.to_owned();
    let examine =
        move |cluster: &Cluster| Ok(impact_of_purge(&cluster.volumes().find_deleted(Selection { name: &volume, id })?));
    Destruction::new("purge_volume", format!("Purge the deleted volume `{name}`"), examine).of_volume(name)
}

pub fn purge_of_all() -> Destruction {
    let examine = |cluster: &Cluster| Ok(impact_of_purge(&cluster.volumes().all_deleted()?));
    Destruction::new("purge_volume", "Purge all deleted volumes".into(), examine)
}

/// A resize that may make the volume smaller.
pub fn shrinking(name: &str, size: NewSize) -> Destruction {
    let action = match size {
        NewSize::Absolute(bytes) => {
            format!("Resize volume `{name}` to {}, even if that shrinks it", units::bytes(bytes))
        }
        _ => format!("Grow volume `{name}`"),
    };
    let volume = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let (id, old_size) = find(cluster, &volume)?;
        let cut = old_size.saturating_sub(size.starting_from(old_size));
        Ok(impact(id, cut, (cut > 0).then(|| format!("the last {} of volume `{volume}`", units::bytes(cut)))))
    };
    Destruction::new("resize_volume", action, examine).of_volume(name).asking_and_warning_itself()
}

/// An import that may replace the content of an existing volume.
pub fn import(name: &str) -> Destruction {
    let volume = name.to_owned();
    let examine = move |cluster: &Cluster| match cluster.volumes().peek(&volume)? {
        Some((id, size)) => {
            let loss = format!("the content that volume `{volume}` of {} had before the import", units::bytes(size));
            // The import gives the volume another id, so later steps must not expect this one.
            Ok(Impact::new(id, Some(loss)))
        }
        None => Ok(Impact::new((), None)),
    };
    Destruction::new("import_volume", format!("Import an image into volume `{name}`"), examine).of_volume(name)
}

/// A recovery that accepts the loss of what cannot be read. Without a name, it takes all volumes that need it.
pub fn lossy_recovery(name: Option<&str>) -> Destruction {
    const OPERATION: &str = "recover_volumes";
    const LOSS: &str = "any snapshots and parts of clones that cannot be read";
    let Some(name) = name else {
        let action = "Recover all volumes, and accept the loss of data".into();
        return Destruction::new(OPERATION, action, |_| Ok(Impact::new((), Some(LOSS.into())))).asking_itself();
    };
    let volume = name.to_owned();
    let examine = move |cluster: &Cluster| Ok(Impact::new(find(cluster, &volume)?.0, Some(LOSS.into())));
    let action = format!("Recover volume `{name}`, and accept the loss of data");
    Destruction::new(OPERATION, action, examine).of_volume(name).asking_itself()
}
