//! Has the store follow the cluster's settings: upgrades its format, and returns its unused space. Also runs its timer.

use super::Storage;
use chunk_store::{CHAINED_FORMAT, INDIRECT_FORMAT};
use types::Nanos;
use wire::settings::{RESERVE_LIMIT, RETURN_SPACE, STORE_UPGRADE, WRITE_INTENTS};

/// The feature level of the chunk store's format 5.
const CHAINED_FORMAT_LEVEL: u16 = 18;
/// Space is returned once it has not been needed for this long.
const RETURN_INTERVAL: Nanos = Nanos::from_secs(20);
const TICK_INTERVAL: Nanos = Nanos::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct UpkeepTimers {
    next_return: Nanos,
    next_tick: Nanos,
}

impl Storage {
    /// Call it at least once per second.
    pub fn tick(&mut self, now: Nanos) {
        if now >= self.upkeep.next_tick {
            self.upkeep.next_tick = now + TICK_INTERVAL;
            self.store.retry_failed_reads(&mut self.effects);
            self.store.checkpoint_if_quiet();
        }
    }

    /// Call it for each heartbeat reply.
    pub fn apply_settings(&mut self, now: Nanos, settings: &[(String, String)]) {
        self.set_reserve_limit(RESERVE_LIMIT.value_in(settings));
        let hint = |hint: &str| settings.iter().find(|(name, _)| name == hint).map(|(_, value)| value);
        // The value is the cluster's feature level. Leaders up to release 0.4 send 1 instead.
        let level = hint(STORE_UPGRADE).and_then(|value| value.parse::<u16>().ok());
        if level >= Some(CHAINED_FORMAT_LEVEL) {
            self.store.upgrade_to(CHAINED_FORMAT, &mut self.effects);
        } else if hint(WRITE_INTENTS).is_some() {
            self.store.upgrade_to(INDIRECT_FORMAT, &mut self.effects);
        } else if hint(STORE_UPGRADE).is_some() {
            self.store.upgrade(&mut self.effects);
        }
        if now >= self.upkeep.next_return && RETURN_SPACE.value_in(settings) == 1 {
            self.upkeep.next_return = now + RETURN_INTERVAL;
            self.store.return_free_space(&mut self.effects);
        }
    }
}
