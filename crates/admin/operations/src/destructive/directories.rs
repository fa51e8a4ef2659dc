//! The operations that destroy the snapshots of a directory, or what has changed since one. The commands also use them for the
//! snapshots of a file.

use super::{count, list, time};
use crate::values::Time;
use crate::{Destruction, Impact};
use manage::Cluster;
use manage::files::SnapshotName;
use manage::snapshots::{Retention, interval_text};
use manage::volumes::Identity;

/// `loss` gets the snapshot's time as text.
fn of_snapshot(
    operation: &'static str,
    action: String,
    snapshot: SnapshotName,
    loss: fn(SnapshotName, &str) -> String,
) -> Destruction {
    let path = snapshot.path.to_owned();
    let name = snapshot.name.to_owned();
    Destruction::new(operation, action, move |cluster: &Cluster| {
        let name = SnapshotName { path: &path, name: &name };
        let found = cluster.files().snapshot(name)?;
        let identity = Identity { snapshot: Some(found.uuid), ..Identity::default() };
        Ok(Impact::new(found.uuid, Some(loss(name, &time(found.created)))).with_identity(identity))
    })
}

pub fn snapshot_deletion(name: SnapshotName) -> Destruction {
    let action = format!("Delete snapshot `{name}`");
    of_snapshot("delete_directory_snapshot", action, name, |name, time| format!("snapshot `{name}` of {time}"))
}

pub fn rollback(name: SnapshotName) -> Destruction {
    let action = format!("Roll directory `{}` back to `{name}`", name.path);
    of_snapshot("roll_back_directory", action, name, |name, time| {
        format!("what has changed in directory `{}` after {time}, unless a later snapshot has it", name.path)
    })
}

/// Sets a schedule, which deletes its existing snapshots if it now keeps fewer. `interval` is in seconds.
pub fn schedule_change(path: &str, interval: u64, retention: Retention) -> Destruction {
    let action = format!("Take a snapshot of `{path}` every {}, and keep {retention}", interval_text(interval));
    let path = path.to_owned();
    Destruction::new("set_directory_schedule", action, move |cluster: &Cluster| {
        let history = cluster.files().snapshot_history(&path)?;
        let scheduled = Vec::from_iter(history.snapshots.iter().filter(|snapshot| snapshot.schedule == Some(interval)));
        let times = Vec::from_iter(scheduled.iter().map(|snapshot| snapshot.created));
        let expired = retention.expired(&times, Time::now().0);
        let names = Vec::from_iter(expired.into_iter().map(|position| format!("`{}`", scheduled[position].name)));
        let loss = format!("{} of `{path}`: {}", count(names.len(), "snapshot"), list(&names));
        Ok(Impact::new(history.ino, (!names.is_empty()).then_some(loss)))
    })
}
