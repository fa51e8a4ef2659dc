//! Makes the log level follow the cluster's settings.

use super::Role;
use crate::logging;
use net::Loop;
use terminal::units;
use types::Nanos;
use types::plural;

/// Intervals between checks of the log level setting, and between load statistics lines.
const SETTINGS_INTERVAL: Nanos = Nanos::from_secs(1);
const LOAD_INTERVAL: Nanos = Nanos::from_secs(10);

pub struct LogLevel {
    /// The log level to use unless the cluster sets one.
    pub own_level: u8,
    next_settings_check: Nanos,
    next_load: Nanos,
}

impl LogLevel {
    pub fn new(own_level: u8) -> LogLevel {
        LogLevel { own_level, next_settings_check: Nanos::ZERO, next_load: Nanos::ZERO }
    }

    /// Must be called after each event loop iteration.
    pub fn follow<R: Role>(&mut self, event_loop: &mut Loop<R::Node>) {
        let now = host::clock::now();
        let level = logging::level();
        if now < self.next_settings_check {
            return;
        }
        self.next_settings_check = now + SETTINGS_INTERVAL;
        let wanted = u8::try_from(R::log_level(event_loop.node())).ok().filter(|l| *l > 0).unwrap_or(self.own_level);
        if wanted != level {
            // A warning is logged at every level.
            tracing::warn!("log level changed to {wanted}");
            logging::set_level(wanted);
            event_loop.set_trace(wanted >= logging::MAX_LEVEL);
        }
        if tracing::enabled!(tracing::Level::DEBUG) && now >= self.next_load {
            self.next_load = now + LOAD_INTERVAL;
            let l = R::load(event_loop);
            let connections = event_loop.connections();
            let [read, written] = [l.read_bytes, l.write_bytes].map(|b| units::bytes(l.rate(b) as u64));
            tracing::debug!(
                "load: read {read}/s, write {written}/s, {:.0} flushes/s, latency avg {} us, max {} us; \
                 {}",
                l.rate(l.flushes),
                l.average(),
                l.slowest,
                plural::count(connections, "connection")
            );
        }
    }
}
