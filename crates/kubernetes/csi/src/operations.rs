//! Keeps two calls from working on one object, and logs the steps that they take.

use crate::error::Result;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// If this variable is set, the process exits after its first step. Tests use it to crash the driver between any two steps.
const EXIT_AFTER_STEP: &str = "PSTORAGE_CSI_EXIT_AFTER_STEP";

/// Reports that something in the cluster or on this host has been changed.
pub fn step(description: std::fmt::Arguments) {
    tracing::info!("{description}");
    if std::env::var_os(EXIT_AFTER_STEP).is_some() {
        std::process::exit(1);
    }
}

/// The ids of the objects that calls are working on. A call goes on when its client has given up, so a retry can meet it.
#[derive(Default)]
pub struct InProgress(Mutex<BTreeSet<String>>);

pub struct Guard<'a>(&'a InProgress, String);

impl InProgress {
    pub fn begin(&self, id: &str) -> Result<Guard<'_>> {
        let is_new = self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(id.into());
        require!(is_new, Aborted, "another operation on `{id}` is in progress");
        Ok(Guard(self, id.into()))
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.1);
    }
}
