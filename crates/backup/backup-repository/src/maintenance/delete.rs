//! Deletes objects under an exclusive lock.

use crate::monitor::Meter;
use crate::storage::lock::Lock;
use crate::storage::objects::Kind;
use crate::storage::store::Store;
use crate::{Id, Monitor, Phase, Result, parallel};

pub fn objects(store: &Store, lock: &Lock, kind: Kind, ids: &[Id], monitor: &dyn Monitor) -> Result<()> {
    let meter = Meter::start(monitor, Phase::Delete, ids.len())?;
    parallel::for_each(store.options.threads, ids.iter(), |&id| {
        lock.check()?;
        store.objects.delete(kind, id)?;
        meter.advance(1)
    })
}
