//! The operations that destroy snapshots, or what was written since one.

use super::{count, list, time};
use crate::resources::volumes::volume_of;
use crate::values::Time;
use crate::{Destruction, Impact};
use manage::Cluster;
use manage::snapshots::{Retention, Snapshot, interval_text};
use manage::volumes::{Identity, VolumeFile};

fn impact(file: &VolumeFile, snapshot: &Snapshot, loss: String) -> Impact {
    Impact::new((file.ino, snapshot.uuid), Some(loss)).with_identity(Identity::of_snapshot(file, snapshot))
}

/// `name` is `VOLUME@NAME`.
pub fn deletion(name: &str) -> Destruction {
    let full_name = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let (file, snapshot) = cluster.snapshots().get(&full_name)?;
        Ok(impact(&file, &snapshot, format!("snapshot `{full_name}` of {}", time(snapshot.created))))
    };
    Destruction::new("delete_snapshot", format!("Delete snapshot `{name}`"), examine).of_volume(volume_of(name))
}

/// `name` is `VOLUME@NAME`.
pub fn rollback(name: &str) -> Destruction {
    let full_name = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let (file, snapshot) = cluster.snapshots().get(&full_name)?;
        let since = time(snapshot.created);
        let loss = format!("what was written to volume `{}` after {since}, unless a later snapshot has it", file.name);
        Ok(impact(&file, &snapshot, loss))
    };
    let volume = volume_of(name);
    let action = format!("Roll volume `{volume}` back to `{name}`");
    Destruction::new("roll_back", action, examine).of_volume(volume).asking_itself()
}

/// Sets a schedule, which deletes its existing snapshots if it now keeps fewer. `interval` is in seconds.
pub fn schedule_change(name: &str, interval: u64, retention: Retention) -> Destruction {
    let volume = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let (file, mut scheduled) = cluster.snapshots().history(&volume)?;
        scheduled.retain(|snapshot| snapshot.schedule == Some(interval));
        let times = Vec::from_iter(scheduled.iter().map(|snapshot| snapshot.created));
        let expired = retention.expired(&times, Time::now().0);
        let names = Vec::from_iter(expired.into_iter().map(|position| format!("`{}`", scheduled[position].name)));
        let loss = format!("{} of volume `{volume}`: {}", count(names.len(), "snapshot"), list(&names));
        Ok(Impact::new(file.ino, (!names.is_empty()).then_some(loss)))
    };
    let action = format!("Take a snapshot of volume `{name}` every {}, and keep {retention}", interval_text(interval));
    Destruction::new("set_schedule", action, examine).of_volume(name)
}
