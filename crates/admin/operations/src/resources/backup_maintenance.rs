//! Verifies, prunes and unlocks a backup target.

use super::backup_targets::{InBackupTarget, start, with_target};
use super::backups::{Backup, BackupReport};
use crate::input::{Body, Path, Retry};
use crate::output::{Accepted, Json};
use crate::values::{Age, Int, RetentionPolicy, Time};
use crate::{Call, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::backups::{Depth, LockInfo, Policy, advice_on_damage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Verification {
    /// Downloads and checks all data. Otherwise only its presence and size are checked.
    #[serde(default)]
    read_data: bool,
    /// Without `read_data`, downloads and checks the new data, and this percentage of all, from what was read longest ago.
    read_back: Option<Int<0, 100>>,
}

#[derive(Clone, Serialize, JsonSchema)]
pub struct VerifyResult {
    /// The number of backups that were checked.
    backups: usize,
    damaged_objects: Vec<BackupDamage>,
    /// The backups that cannot be restored completely.
    unrestorable: Vec<BackupDamage>,
}

#[derive(Clone, Serialize, JsonSchema)]
struct BackupDamage {
    /// The name of the object in the target, or the id of the backup.
    name: String,
    cause: String,
}

fn damage((name, cause): (impl ToString, impl ToString)) -> BackupDamage {
    BackupDamage { name: name.to_string(), cause: cause.to_string() }
}

pub fn verify(
    call: Call,
    (Path(at), Body(how), retry): (Path<InBackupTarget>, Body<Verification>, Retry),
) -> Result<Accepted, Error> {
    let monitor = call.monitor.clone();
    start(call, (at.target, None), retry, move |cluster, target| {
        let depth = Depth::new(how.read_data, how.read_back.map(|percent| percent.get()));
        let found = cluster.backups().verify(&target, depth)?;
        let verified = Some(VerifyResult {
            backups: found.snapshots,
            damaged_objects: found.damaged_objects.iter().map(damage).collect(),
            unrestorable: found.unrestorable.iter().map(damage).collect(),
        });
        monitor.report(BackupReport { verified, ..BackupReport::default() });
        if found.is_healthy() {
            return Ok(());
        }
        let advice = advice_on_damage(&found);
        Err(Error::of(ErrorKind::Other, format!("backup target `{}` is damaged; {advice}", target.name())))
    })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Pruning {
    /// Keeps a volume's last backup of each of so many hours, days, weeks, months and years, and deletes the others. It applies
    /// to all clusters and schedules that use the target. By default, no backup is deleted.
    retention: Option<RetentionPolicy>,
    /// Also keeps every backup that is younger than so many seconds.
    keep_within: Option<Age>,
    /// Only reports the backups that would be deleted.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Clone, Serialize, JsonSchema)]
pub struct PruneResult {
    /// The backups that were deleted, or that a dry run would delete.
    expired: Vec<Backup>,
    /// In bytes. It is null after a dry run, and until the space has been freed.
    freed: Option<u64>,
    /// The deleted bytes that a versioned bucket keeps until a lifecycle rule expires them. It is null when `freed` is.
    in_old_versions: Option<u64>,
}

impl Pruning {
    fn policy(&self) -> Result<Option<Policy>, Error> {
        let keep = self.retention.as_ref().map(RetentionPolicy::get).transpose()?;
        Ok(keep.map(|keep| Policy { keep, minimum_age: self.keep_within.map_or(0, Int::get) }))
    }
}

pub fn pruning((Path(at), Body(how), _): &(Path<InBackupTarget>, Body<Pruning>, Retry)) -> Option<Destruction> {
    let policy = how.policy().ok()?.filter(|_| !how.dry_run)?;
    Some(destructive::backups::pruning(&at.target, policy))
}

pub fn prune(
    call: Call,
    (Path(at), Body(how), retry): (Path<InBackupTarget>, Body<Pruning>, Retry),
) -> Result<Accepted, Error> {
    let monitor = call.monitor.clone();
    let policy = how.policy()?;
    start(call, (at.target, None), retry, move |_, target| {
        let expired = policy.map_or(Ok(Vec::new()), |policy| target.expired(&policy))?;
        let report = |space: Option<manage::backups::PrunedSpace>| {
            let pruned = Some(PruneResult {
                expired: expired.iter().map(Backup::from).collect(),
                freed: space.map(|space| space.freed),
                in_old_versions: space.map(|space| space.in_old_versions),
            });
            monitor.report(BackupReport { pruned, ..BackupReport::default() });
        };
        if !how.dry_run && !expired.is_empty() {
            target.delete(&Vec::from_iter(expired.iter().map(|backup| backup.id)))?;
        }
        report(None);
        if !how.dry_run {
            report(Some(target.space_after(&target.prune()?)));
        }
        Ok(())
    })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Unlocking {
    /// Also removes the locks that may be in use. If a backup is still running, pruning can then damage it.
    #[serde(default)]
    all: bool,
}

#[derive(Serialize, JsonSchema)]
pub struct BackupLocks {
    removed: Vec<BackupLock>,
    /// Their holders may still be running.
    kept: Vec<BackupLock>,
}

#[derive(Serialize, JsonSchema)]
struct BackupLock {
    host: String,
    pid: i64,
    exclusive: bool,
    /// When it was last refreshed.
    time: Time,
}

impl From<LockInfo> for BackupLock {
    fn from(LockInfo { hostname, pid, is_exclusive, time, .. }: LockInfo) -> BackupLock {
        BackupLock {
            host: hostname,
            pid,
            exclusive: is_exclusive,
            time: Time(time.as_second().try_into().unwrap_or(0)),
        }
    }
}

pub fn unlock(
    call: Call,
    (Path(at), Body(how)): (Path<InBackupTarget>, Body<Unlocking>),
) -> Result<Json<BackupLocks>, Error> {
    let found = with_target(&call, &at.target, |target| Ok(target.unlock(how.all)?))?;
    let [removed, kept] = [found.removed, found.kept].map(|all| all.into_iter().map(BackupLock::from).collect());
    Ok(Json(BackupLocks { removed, kept }))
}
