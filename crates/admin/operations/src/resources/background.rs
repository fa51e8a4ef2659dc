//! The requests that copy data in the background, and their operations.

use super::backups::BackupReport;
use super::identity::SameSnapshot;
use super::snapshots::InSnapshot;
use super::volumes::{InVolume, require_complete};
use crate::caller::Needs;
use crate::input::{Body, Path, Query, Retry};
use crate::output::{Accepted, Local};
use crate::paging::{Limit, Page, Paging};
use crate::running::{Entry, Status};
use crate::table::{MANAGE, WRITE_AND_SNAPSHOT};
use crate::values::{Cursor, FullSnapshotName, Int, OperationId, Time, VolumeName};
use crate::{Call, Destruction, Error, destructive};
use manage::snapshots::VolumeSnapshots;
use manage::volumes::RecoverOptions;
use manage::{Cluster, ErrorKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use types::plural;

/// How long a request waits for the checks of its operation, so that a refusal can be its response.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum OperationState {
    Running,
    Succeeded,
    Failed,
    Cancelled,
}

/// Work in the background. Only the server that runs it knows it, and only until that restarts.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Operation")]
pub struct BackgroundOperation {
    pub id: String,
    /// The request that has started it.
    request: String,
    volume: Option<String>,
    state: OperationState,
    started: Time,
    ended: Option<Time>,
    /// The bytes that have been processed, if that is known.
    done: Option<u64>,
    total: Option<u64>,
    /// The bytes of an import that have arrived.
    received: Option<u64>,
    /// What a conversion or a recovery has done.
    results: Vec<String>,
    /// What an operation on backups has done or found. A verification that has failed also has it.
    backup_report: Option<BackupReport>,
    warnings: Vec<String>,
    error: Option<Error>,
}

impl BackgroundOperation {
    pub(super) fn new(
        entry: &Entry,
        Status { warnings, progress, result, is_cancelled, backup_report, .. }: Status,
    ) -> BackgroundOperation {
        let upload = entry.monitor.upload.get().map(|pipe| (pipe.received(), pipe.length));
        let (received, progress) = (upload.map(|(received, _)| received), upload.or(progress));
        let ((ended, result), (done, total)) = (result.unzip(), progress.unzip());
        let (state, done, results, error) = match result {
            None => (OperationState::Running, done, Vec::new(), None),
            Some(Ok(results)) => (OperationState::Succeeded, total, results, None),
            Some(Err(e)) if is_cancelled => (OperationState::Cancelled, done, Vec::new(), Some(e)),
            Some(Err(e)) => (OperationState::Failed, done, Vec::new(), Some(e)),
        };
        let (id, request, volume, started) =
            (entry.id.clone(), entry.request.clone(), entry.volume.clone(), entry.started);
        BackgroundOperation {
            id,
            request,
            volume,
            state,
            started,
            ended,
            done,
            total,
            received,
            results,
            backup_report,
            warnings,
            error,
        }
    }
}

/// `needs` is that of the route. It decides who sees the operation.
pub(super) fn start(
    call: Call,
    (needs, volume): (Needs, Option<VolumeName>),
    Retry(fingerprint): Retry,
    work: impl FnOnce(&Cluster) -> Result<Vec<String>, Error> + Send + 'static,
) -> Result<Accepted, Error> {
    let (Call { cluster, caller, monitor, running, description: request }, started) = (call, Time::now());
    let (id, volume) = (format!("{:08x}{:016x}", started.0, host::random::nonzero_u64()?), volume.map(|name| name.0));
    let (entry, slot) = running.admit(Entry { id, request, fingerprint, volume, needs, started, monitor })?;
    if let Some(slot) = slot {
        let own = entry.clone();
        let run = move || {
            let result = work(&cluster.without_timeout());
            let outcome = result.as_ref().map_or_else(|e| format!("failed: {}", e.message()), |_| "done".into());
            tracing::info!("{}: operation {} (`{}`): {outcome}", caller.name, own.id, own.request);
            caller.report_end(&result);
            drop(slot);
            own.monitor.finish(result);
        };
        if let Err(e) = std::thread::Builder::new().name("operation".into()).spawn(run) {
            entry.monitor.finish(Err(e.into()));
        }
    }
    match entry.monitor.wait(CHECK_TIMEOUT, |status| status.has_begun || status.result.is_some()) {
        Status { has_begun: false, result: Some((_, Err(refusal))), .. } => {
            running.forget(&entry.id);
            Err(refusal)
        }
        status => Ok(Accepted(BackgroundOperation::new(&entry, status))),
    }
}

pub fn flatten(call: Call, (Path(at), retry): (Path<InVolume>, Retry)) -> Result<Accepted, Error> {
    start(call, (MANAGE, Some(at.volume.clone())), retry, move |cluster| {
        // An earlier attempt may have finished.
        if let VolumeSnapshots { is_clone: true, incomplete, .. } = cluster.snapshots().list(&at.volume)? {
            require_complete(&at.volume, incomplete)?;
            cluster.snapshots().flatten(&at.volume)?;
        }
        Ok(Vec::new())
    })
}

pub fn rollback_destruction((Path(at), ..): &(Path<InSnapshot>, Query<SameSnapshot>, Retry)) -> Destruction {
    destructive::snapshots::rollback(&at.full_name())
}

pub fn roll_back(
    call: Call,
    (Path(at), Query(same), retry): (Path<InSnapshot>, Query<SameSnapshot>, Retry),
) -> Result<Accepted, Error> {
    start(call.expecting(same), (WRITE_AND_SNAPSHOT, Some(at.volume.clone())), retry, move |cluster| {
        cluster.snapshots().rollback(&at.full_name())?;
        Ok(Vec::new())
    })
}

pub fn convert(call: Call, (Path(at), retry): (Path<InVolume>, Retry)) -> Result<Accepted, Error> {
    start(call, (Needs::NoScope, Some(at.volume.clone())), retry, move |cluster| {
        let all = cluster.snapshots().convert(&at.volume)?.into_iter();
        Ok(all
            .map(|done| format!("{}: converted with {}", done.volume.name, plural::count(done.snapshots, "snapshot")))
            .collect())
    })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Recovery {
    /// By default, all volumes that need it.
    volume: Option<VolumeName>,
    /// The snapshot that the volume was cloned from, if that is no longer known.
    base: Option<FullSnapshotName>,
    /// The clone was flattened after the backup, so its empty parts are not filled from its base.
    #[serde(default)]
    flattened: bool,
    /// Gives up the snapshots and the parts of clones that cannot be read.
    #[serde(default)]
    accept_loss: bool,
}

pub fn recovery_destruction((Body(how), _): &(Body<Recovery>, Retry)) -> Option<Destruction> {
    how.accept_loss.then(|| destructive::volumes::lossy_recovery(how.volume.as_deref()))
}

pub fn recover(call: Call, (Body(how), retry): (Body<Recovery>, Retry)) -> Result<Accepted, Error> {
    let Recovery { volume, base, flattened, accept_loss } = how;
    if volume.is_none() && (base.is_some() || flattened || accept_loss) {
        return Err(Error::of(ErrorKind::InvalidInput, "`base`, `flattened` and `accept_loss` need a `volume`"));
    }
    start(call, (Needs::NoScope, volume.clone()), retry, move |cluster| {
        let options = RecoverOptions { base: base.map(|name| name.0), flattened, accept_loss };
        let all = cluster.volumes().recover(volume.as_deref(), &options)?;
        let causes = Vec::from_iter(all.failures.iter().map(|(_, e)| format!("{e:#}")));
        match all.failures.first() {
            Some((_, first)) => Err(Error::of(first.kind(), causes.join("; "))),
            None => Ok(all.actions.into_iter().map(|(volume, action)| format!("{volume}: {action}")).collect()),
        }
    })
}

#[derive(Deserialize, JsonSchema)]
pub struct InOperation {
    pub id: OperationId,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Wait {
    /// Waits up to this many seconds for the operation to end.
    wait: Option<Int<0, 60>>,
}

pub(super) fn find(call: &Call, id: &str) -> Result<Arc<Entry>, Error> {
    let missing = || format!("there is no operation {id}; if the server has restarted, repeat the request");
    let found = call.running.visible_to(&call.caller).into_iter().find(|entry| entry.id == id);
    found.ok_or_else(|| Error::not_found(missing()))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Selection {
    /// Leaves out those that have ended.
    #[serde(default)]
    running: bool,
    /// The `next` of the previous page.
    after: Option<Cursor>,
    /// The most items in the page. The default is 1000.
    limit: Option<Limit>,
}

pub fn list(
    call: Call,
    Query(Selection { running, after, limit }): Query<Selection>,
) -> Result<Local<Page<BackgroundOperation>>, Error> {
    let all = call
        .running
        .visible_to(&call.caller)
        .into_iter()
        .map(|entry| BackgroundOperation::new(&entry, entry.monitor.status()));
    let selected = all.filter(|operation| !running || operation.ended.is_none());
    Ok(Local(Paging { after, limit }.page(selected, |operation| &operation.id)))
}

pub fn get(
    call: Call,
    (Path(at), Query(how)): (Path<InOperation>, Query<Wait>),
) -> Result<Local<BackgroundOperation>, Error> {
    let (entry, limit) = (find(&call, &at.id)?, Duration::from_secs(how.wait.map_or(0, Int::get)));
    Ok(Local(BackgroundOperation::new(&entry, entry.monitor.wait(limit, |status| status.result.is_some()))))
}

pub fn cancel(call: Call, Path(at): Path<InOperation>) -> Result<Local<BackgroundOperation>, Error> {
    let entry = find(&call, &at.id)?;
    entry.monitor.cancel();
    Ok(Local(BackgroundOperation::new(&entry, entry.monitor.status())))
}
