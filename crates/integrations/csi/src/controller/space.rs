//! Warns the users of claims before the cluster is full.

use super::Controller;
use crate::operations::repeat_every;
use crate::plan::condition;
use crate::plan::release::{bound_volumes, items};
use anyhow::Result;
use kube_api::Api;
use kube_api::Events;
use std::collections::BTreeMap;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(60);

impl Controller {
    pub fn watch_space(&self, api: &Api) -> ! {
        let mut events = Events::new(self.driver.as_str());
        repeat_every(INTERVAL, "events", || {
            self.warn_of_space(api, &mut events).unwrap_or_else(|e| vec![format!("{e:#}")])
        })
    }

    /// The claims of a class have the same replicas and tier, so one of them stands for all. Returns the failures.
    fn warn_of_space(&self, api: &Api, events: &mut Events) -> Result<Vec<String>> {
        let (volumes, mut by_class) = (api.get("/api/v1/persistentvolumes?resourceVersion=0")?, BTreeMap::new());
        let mut failure = None;
        for spec in bound_volumes(self.driver.as_str(), items(&volumes["items"])) {
            let Some(storage) = spec["csi"]["volumeHandle"].as_str().and_then(|id| self.prefix.storage(id)) else {
                continue;
            };
            let class = [&spec["storageClassName"], &spec["volumeAttributesClassName"]].map(|name| name.as_str());
            if !by_class.contains_key(&class) {
                let space = crate::space::of(&self.cluster, storage)?;
                by_class.extend(space.map(|space| (class, condition::space_warning(space.total, space.free))));
            }
            if let Some(Some((reason, message))) = by_class.get(&class) {
                failure =
                    events.warn(api, ("PersistentVolumeClaim", &spec["claimRef"]), reason, message).err().or(failure);
            }
        }
        Ok(failure.iter().map(|e| format!("{e:#}")).collect())
    }
}
