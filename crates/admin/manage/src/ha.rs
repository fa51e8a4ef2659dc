//! HA resources, and the nodes that run them.
//!
//! `wait` is the time for which an operation waits for its effect. With `None` it returns once the change is saved. Changes need
//! a server key, or in a cluster without a password root on the host of a metadata server.

use crate::{Cluster, Result};
use ha_control::operations;
use ha_control::store::Store;
use std::time::Duration;

pub use ::ha::status::{Member, Service, State, Status};
pub use ha_control::new_service::{self, NewService};
pub use ha_control::operations::{NodeMode, Outcome};
pub use ha_policy::Explanation;
pub use ha_policy::model::Resource;

/// See [`Cluster::ha`].
pub struct Ha<'a>(pub(crate) &'a Cluster);

impl Ha<'_> {
    /// Returns where the resources run, and what has failed. It is empty if the cluster has no HA configuration.
    pub fn status(&self) -> Result<Status> {
        Ok(operations::settle(&mut Store::open(&self.0.at)?, None, None)?)
    }

    /// Returns the scores that place each instance of a resource.
    pub fn explain(&self, resource: &str) -> Result<Vec<Explanation>> {
        Ok(operations::explain(&self.store()?.simulation(ha_control::present(), None).0, resource)?)
    }

    /// Returns the configuration of a resource, or that of the group or clone which contains it.
    pub fn resource(&self, name: &str) -> Result<Resource> {
        Ok(ha_control::edits::find(&self.store()?.view.configuration, name)?.clone())
    }

    pub fn add(&self, service: &NewService, wait: Option<Duration>) -> Result<Outcome> {
        let mut store = Store::open(&self.0.at)?;
        service.add(&mut store)?;
        Ok(operations::outcome(&mut store, &service.name, Some(State::Running), wait, &mut self.warn())?)
    }

    pub fn start(&self, resource: &str, wait: Option<Duration>) -> Result<Outcome> {
        Ok(operations::set_running(&mut self.store()?, resource, true, wait, &mut self.warn())?)
    }

    /// The resource stays stopped until [`Self::start`].
    pub fn stop(&self, resource: &str, wait: Option<Duration>) -> Result<Outcome> {
        Ok(operations::set_running(&mut self.store()?, resource, false, wait, &mut self.warn())?)
    }

    /// Stops a resource and all that depends on it, and starts them again. `node` selects one instance of a clone.
    pub fn restart(&self, resource: &str, node: Option<&str>, timeout: Duration) -> Result<Outcome> {
        Ok(operations::restart(&mut self.store()?, resource, node, timeout, &mut self.warn())?)
    }

    /// Moves a resource to `node`, or to the best other one. No constraint is left behind.
    pub fn move_to(&self, resource: &str, node: Option<&str>, wait: Option<Duration>) -> Result<Outcome> {
        let mut store = self.store()?;
        let target = operations::request_move(&mut store, resource, node)?;
        let outcome = operations::outcome(&mut store, resource, Some(State::Running), wait, &mut self.warn())?;
        if wait.is_some() {
            operations::check_arrival(&store, resource, &target)?;
        }
        Ok(outcome)
    }

    /// Stops a resource, and deletes it with its constraints. Returns whether it is still stopping.
    pub fn remove(&self, resource: &str, wait: Option<Duration>) -> Result<bool> {
        Ok(operations::remove(&mut self.store()?, resource, wait)?)
    }

    /// Forgets the failures of a resource, or of all, on one node or on all, and checks again where they run.
    pub fn cleanup(&self, resource: Option<&str>, node: Option<&str>, wait: Option<Duration>) -> Result<Status> {
        let mut store = self.store()?;
        operations::request_cleanup(&mut store, resource, node)?;
        let top =
            resource.map(|id| ha_control::edits::find(&store.view.configuration, id).map(|top| top.id().to_owned()));
        Ok(operations::settle(&mut store, top.transpose()?.as_deref(), wait)?)
    }

    pub fn set_node_mode(&self, node: &str, mode: NodeMode, wait: Option<Duration>) -> Result<Status> {
        Ok(operations::set_node_mode(&mut self.store()?, node, mode, wait)?)
    }

    fn store(&self) -> anyhow::Result<Store> {
        Store::open_configured(&self.0.at)
    }

    fn warn(&self) -> impl FnMut(&str) {
        |message| self.0.observer.warn(message)
    }
}
