//! Opens a backup so that another cluster can take over its definitions.

use crate::backup_file;
use anyhow::Result;
use manage::definitions::SavedMetadata;
use meta_state::State;
use session::observer::Observer;
use std::path::Path;
use wire::details::{Space, Usage};
use wire::names::{MetaError, MetaOp, MetaOutcome};

struct Saved(State);

/// Reads the whole backup into memory.
pub fn open(path: &Path, observer: &dyn Observer) -> Result<impl SavedMetadata + use<>> {
    Ok(Saved(backup_file::read(path, observer)?.state))
}

impl SavedMetadata for Saved {
    fn query(&self, op: &MetaOp) -> Result<MetaOutcome, MetaError> {
        match *op {
            // Only a leader knows the space of the servers.
            MetaOp::Space { ino } => Ok(MetaOutcome::Space(Space {
                total: 0,
                free: 0,
                files: 0,
                used: Usage::default(),
                quotas: self.0.quotas(ino),
            })),
            _ => self.0.query(op),
        }
    }

    fn ha_configuration(&self) -> String {
        self.0.coordination().ha_update(Default::default()).configuration.map(|stored| stored.xml).unwrap_or_default()
    }
}
