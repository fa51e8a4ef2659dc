//! The buckets and directories that hold backups. The API uses only those that the cluster stores, so all its servers agree.

use super::background;
use crate::caller::Needs;
use crate::input::{Body, Path, Query, Retry};
use crate::output::{Accepted, Created, Json};
use crate::paging::{Page, Paging};
use crate::secrets::{Password, S3Variables};
use crate::values::{BackupLocation, BackupTargetName, VolumeName};
use crate::{Call, Destruction, Error, destructive};
use manage::backups::{Added, NewTarget, Placement, Secret, Target, TargetSummary};
use manage::{Cluster, ErrorKind, Observer};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// An unreachable target would otherwise keep one of the server's few slots for minutes. This is less than the time limit of a
/// query, so that the response can name the cause.
pub(super) const TARGET_TIMEOUT: Duration = Duration::from_secs(25);

#[derive(Deserialize, JsonSchema)]
pub struct InBackupTarget {
    pub target: BackupTargetName,
}

#[derive(Serialize, JsonSchema)]
pub struct BackupTarget {
    name: String,
    /// In restic's notation.
    location: String,
}

impl From<TargetSummary> for BackupTarget {
    fn from(TargetSummary { name, location, .. }: TargetSummary) -> BackupTarget {
        BackupTarget { name, location }
    }
}

fn all(cluster: &Cluster) -> Result<impl Iterator<Item = BackupTarget> + use<>, Error> {
    let shared = cluster.backups().targets().list()?.into_iter().filter(|target| target.is_shared);
    Ok(shared.map(BackupTarget::from))
}

pub(super) fn find(cluster: &Cluster, name: &str) -> Result<BackupTarget, Error> {
    let found = all(cluster)?.find(|target| target.name == name);
    found.ok_or_else(|| Error::not_found(format!("backup target `{name}` does not exist")))
}

pub(super) fn with_open<T>(
    cluster: &Cluster,
    name: &str,
    work: impl FnOnce(Target) -> Result<T, Error>,
) -> Result<T, Error> {
    work(cluster.backups().targets().open_shared(name, None)?)
}

pub(super) fn within_timeout<T>(call: &Call, name: &str, work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    call.monitor.cancel_after(TARGET_TIMEOUT);
    work().map_err(|e| match call.monitor.is_cancelled() {
        true => {
            let (limit, cause) = (TARGET_TIMEOUT.as_secs(), e.message());
            let message = format!("backup target `{name}` has been unavailable, slow or locked for {limit} s: {cause}");
            Error::of(ErrorKind::TimedOut, message)
        }
        false => e,
    })
}

/// Opens a target for work that the request waits for.
pub(super) fn with_target<T>(
    call: &Call,
    name: &str,
    work: impl FnOnce(Target) -> Result<T, Error>,
) -> Result<T, Error> {
    within_timeout(call, name, || with_open(&call.cluster, name, work))
}

/// Opens a target for an operation in the background.
pub(super) fn start(
    call: Call,
    (name, volume): (BackupTargetName, Option<VolumeName>),
    retry: Retry,
    work: impl FnOnce(&Cluster, Target) -> Result<(), Error> + Send + 'static,
) -> Result<Accepted, Error> {
    background::start(call, (Needs::NoScope, volume), retry, move |cluster| {
        with_open(cluster, &name, |target| work(cluster, target)).map(|()| Vec::new())
    })
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<BackupTarget>>, Error> {
    Ok(Json(paging.page(all(&call.cluster)?, |target| &target.name)))
}

pub fn get(call: Call, Path(at): Path<InBackupTarget>) -> Result<Json<BackupTarget>, Error> {
    find(&call.cluster, &at.target).map(Json)
}

/// Nothing is taken from the server's environment, and no response contains the password or the variables.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewBackupTarget {
    /// An existing bucket as `s3:https://HOST/BUCKET[/PREFIX]` or `s3://BUCKET[/PREFIX]`, or an existing directory.
    location: BackupLocation,
    /// It encrypts the backups. Keep a copy outside the cluster, because nothing can be restored without it.
    password: Password,
    /// S3 needs at least `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.
    variables: Option<S3Variables>,
    /// The certificates of a private CA, in PEM format.
    ca_certificates: Option<String>,
    /// Addresses the bucket as BUCKET.HOST.
    #[serde(default)]
    host_style: bool,
}

#[derive(Serialize, JsonSchema)]
pub struct StoredBackupTarget {
    #[serde(flatten)]
    target: BackupTarget,
    /// This request has created the repository, so the target has no backups yet.
    repository_created: bool,
    warnings: Vec<String>,
}

pub fn set(
    call: Call,
    (Path(at), Body(new)): (Path<InBackupTarget>, Body<NewBackupTarget>),
) -> Result<Created<StoredBackupTarget>, Error> {
    let (is_new, variables) =
        (all(&call.cluster)?.all(|old| old.name != *at.target), new.variables.unwrap_or_default());
    let wanted = NewTarget {
        name: &at.target,
        location: &new.location,
        is_host_style: new.host_style,
        password: &|_| Ok(Secret::new(&new.password.0)),
        variables: &|name| variables.0.get(name).cloned(),
        ca_certificates: new.ca_certificates.as_deref(),
        placement: Placement::Cluster,
    };
    let add = || call.cluster.backups().add_target(&wanted).map_err(Error::from);
    let Added { target: TargetSummary { name, location, .. }, is_new: repository_created, .. } =
        within_timeout(&call, &at.target, add)?;
    let (target, warnings) = (BackupTarget { name, location }, call.monitor.status().warnings);
    Ok(Created { value: StoredBackupTarget { target, repository_created, warnings }, is_new })
}

pub fn removal(Path(at): &Path<InBackupTarget>) -> Destruction {
    destructive::backups::target_removal(&at.target, Placement::Cluster)
}

pub fn delete(call: Call, Path(at): Path<InBackupTarget>) -> Result<(), Error> {
    Ok(call.cluster.backups().remove_target(&at.target, Placement::Cluster)?)
}
