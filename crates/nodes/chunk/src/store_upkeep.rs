//! Has the store follow the cluster's settings: upgrades its format, and returns its unused space. Also runs its timer.

use chunk_store::{ChunkStore, Effects};
use types::Nanos;
use wire::settings::{RETURN_SPACE, STORE_UPGRADE};

/// Space is returned once it has not been needed for this long.
const RETURN_INTERVAL: Nanos = Nanos::from_secs(20);
const RETRY_INTERVAL: Nanos = Nanos::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct StoreUpkeep {
    next_return: Nanos,
    next_retry: Nanos,
}

impl StoreUpkeep {
    /// Call it at least once per second.
    pub fn tick(&mut self, now: Nanos, store: &mut ChunkStore, fx: &mut Effects) {
        if now >= self.next_retry {
            self.next_retry = now + RETRY_INTERVAL;
            store.retry_page_reads(fx);
        }
    }

    /// Call it for each heartbeat reply.
    pub fn on_settings(&mut self, now: Nanos, settings: &[(String, String)], store: &mut ChunkStore, fx: &mut Effects) {
        if settings.iter().any(|(name, _)| name == STORE_UPGRADE) {
            store.upgrade(fx);
        }
        if now >= self.next_return && RETURN_SPACE.value_in(settings) == 1 {
            self.next_return = now + RETURN_INTERVAL;
            store.return_free_space(fx);
        }
    }
}
