//! Whether the store is recovering, serving requests, stopping or has failed.

use crate::error::StoreError;
use crate::request::Ticket;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    Recovering,
    Running,
    /// With the request that completes when the store has stopped.
    Stopping(Ticket),
    Stopped,
}

#[derive(Default)]
pub(crate) struct Lifecycle {
    stage: Stage,
    failure: Option<String>,
}

impl Lifecycle {
    /// Returns an error if the store accepts no more requests.
    pub fn check_usable(&self) -> Result<(), StoreError> {
        match (&self.failure, self.stage) {
            (Some(reason), _) => Err(StoreError::Failed(reason.clone())),
            (None, Stage::Stopping(_) | Stage::Stopped) => Err(StoreError::Stopped),
            (None, Stage::Recovering | Stage::Running) => Ok(()),
        }
    }

    pub fn is_recovering(&self) -> bool {
        self.stage == Stage::Recovering
    }

    pub fn is_stopping(&self) -> bool {
        self.stop_request().is_some()
    }

    pub fn is_stopped(&self) -> bool {
        self.stage == Stage::Stopped
    }

    pub fn stop_request(&self) -> Option<Ticket> {
        if let Stage::Stopping(ticket) = self.stage { Some(ticket) } else { None }
    }

    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    pub fn finish_recovery(&mut self) {
        self.stage = Stage::Running;
    }

    pub fn begin_stop(&mut self, ticket: Ticket) {
        self.stage = Stage::Stopping(ticket);
    }

    pub fn finish_stop(&mut self) {
        self.stage = Stage::Stopped;
    }

    /// Records a failure. Returns false if the store had failed before.
    pub fn fail(&mut self, reason: &str) -> bool {
        let is_first = self.failure.is_none();
        self.failure.get_or_insert_with(|| reason.into());
        is_first
    }
}
