//! Deletes objects in parallel.

use crate::monitor::Meter;
use crate::storage::lock::Lock;
use crate::storage::objects::Kind;
use crate::storage::store::Store;
use crate::{Id, Monitor, Phase, Result, parallel};

pub fn objects(store: &Store, lock: Option<&Lock>, kind: Kind, ids: &[Id], monitor: &dyn Monitor) -> Result<()> {
    let meter = Meter::start(monitor, Phase::Delete, ids.len())?;
    parallel::for_each(store.options.threads, ids.iter(), |&id| {
        lock.map_or(Ok(()), Lock::check)?;
        store.objects.delete(kind, id)?;
        meter.advance(1)
    })
}
