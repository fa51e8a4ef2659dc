//! Gives the claims of a restored cluster their old volumes, and keeps them from getting empty ones.

use super::Controller;
use crate::error::{Error, Result};
use crate::operations::{repeat_every, step};
use crate::plan::claims;
use crate::plan::manifests::Manifests;
use crate::plan::release::items;
use crate::print_volumes::recorded_claims;
use anyhow::Context;
use kube_api::{Api, Method, RestorePhase};
use manage::volumes::Claim;
use serde_json::{Value, json};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);
const PERSISTENT_VOLUMES: &str = "/api/v1/persistentvolumes";
/// It marks the PersistentVolumes that a restore has created.
const LABEL: &str = "pstorage/restored";

/// The ConfigMap in which the storage pods report their restore.
pub struct RestoreState {
    api: Api,
    path: String,
    /// For a record that does not have its class.
    default_class: String,
}

impl RestoreState {
    pub fn new(name: &str, default_class: &str) -> anyhow::Result<RestoreState> {
        let path = format!("/api/v1/namespaces/{}/configmaps/{name}", Api::own_namespace()?);
        Ok(RestoreState { api: Api::in_cluster()?, path, default_class: default_class.into() })
    }

    fn read(&self) -> anyhow::Result<(RestorePhase, Value)> {
        let state = self.api.get(&self.path)?;
        Ok((RestorePhase::parse(state["data"][RestorePhase::ENTRY].as_str()), state))
    }
}

impl Controller {
    /// Kubernetes asks for a new volume until it has bound the claim, which can be seconds after the PersistentVolume has appeared.
    pub(super) fn check_not_restored(&self, claim: Option<&Claim>) -> Result<()> {
        let Some(state) = &self.restore else { return Ok(()) };
        let (phase, _) = state.read().map_err(Error::pending)?;
        require!(
            phase == RestorePhase::Done,
            FailedPrecondition,
            "new claims wait while `backups.restore` restores the earlier ones; see `kubectl get events -n default`"
        );
        let Some(claim) = claim else { return Ok(()) };
        // The API server's cache may not have the newest PersistentVolumes yet.
        let volumes = state.api.get(&format!("{PERSISTENT_VOLUMES}?labelSelector={LABEL}")).map_err(Error::pending)?;
        match claims::reserved_volume(self.driver.as_str(), items(&volumes["items"]), claim) {
            None => Ok(()),
            Some(name) => Err(error!(
                FailedPrecondition,
                "the PersistentVolume {name} has this claim's earlier data. If the two are not bound within a minute, give the claim \
                 that volume's access modes, and at most its size"
            )),
        }
    }

    pub fn watch_restore(&self) -> ! {
        repeat_every(INTERVAL, "restore", || {
            let result = self.restore.as_ref().map(|state| self.create_persistent_volumes(state));
            Vec::from_iter(result.and_then(|result| Some(format!("{:#}", result.err()?))))
        })
    }

    /// Both controllers may do this at once. A PersistentVolume that exists is left alone.
    fn create_persistent_volumes(&self, state: &RestoreState) -> anyhow::Result<()> {
        let (RestorePhase::PersistentVolumes, read) = state.read()? else { return Ok(()) };
        let manifests =
            Manifests { driver: self.driver.as_str(), default_class: &state.default_class, has_claims: false };
        let recorded = recorded_claims(&self.cluster, &self.prefix, |warning| tracing::warn!("{warning}"))?;
        for mut volume in manifests.objects(recorded) {
            volume["metadata"]["labels"][LABEL] = "true".into();
            let name = volume["metadata"]["name"].as_str().unwrap_or_default();
            let created = state.api.change(Method::POST, PERSISTENT_VOLUMES, &volume);
            if created.with_context(|| format!("failed to create the PersistentVolume {name}"))? {
                step(format_args!("created the PersistentVolume {name}"));
            }
        }
        let metadata = json!({ "resourceVersion": read["metadata"]["resourceVersion"] });
        let patch = json!({ "metadata": metadata, "data": { RestorePhase::ENTRY: RestorePhase::Done.name() } });
        state.api.change(Method::PATCH, &state.path, &patch).map(drop)
    }
}
