//! Observability for servers and mounts: a log level that follows the cluster's settings, and a metrics endpoint.

mod endpoint;
mod figures;

pub use endpoint::Ports;
pub use figures::Observed;

use crate::units;
use endpoint::Endpoint;
use net::Loop;
use std::sync::atomic::{AtomicU8, Ordering};
use types::Nanos;

/// The default log level, which covers normal operation. Below it, only startup and failures are logged.
pub const USUAL: u8 = 2;
/// The log level that adds load statistics.
const LOAD: u8 = 3;
/// The highest log level, which adds every network message.
pub const MESSAGES: u8 = 4;

/// Intervals between checks of the log level setting, and between load statistics lines.
const LOOK: Nanos = Nanos::from_secs(1);
const LOAD_EVERY: Nanos = Nanos::from_secs(10);

/// The process-wide log level. All threads share one log.
static LEVEL: AtomicU8 = AtomicU8::new(USUAL);

/// Whether log lines from nodes and connections are enabled.
pub fn logs() -> bool {
    LEVEL.load(Ordering::Relaxed) >= USUAL
}

/// Serves metrics and updates the log level after each event loop iteration.
pub struct Observer {
    cluster: String,
    /// The log level to use unless the cluster sets one.
    pub own_level: u8,
    endpoint: Option<Endpoint>,
    next_look: Nanos,
    next_load: Nanos,
}

impl Observer {
    /// Serves metrics on the first free port of `ports`. If none is free, logs the error and continues without metrics.
    pub fn new<N: Observed>(event_loop: &mut Loop<N>, cluster: &str, own_level: u8, ports: Option<&Ports>) -> Observer {
        let endpoint = ports.and_then(|ports| {
            let opened = Endpoint::open(ports, event_loop.stop_handle());
            event_loop.log(&match &opened {
                Ok(e) => format!("serving metrics at http://{}/metrics", e.address),
                Err(e) => format!("metrics are disabled: {e:#}"),
            });
            opened.ok()
        });
        Observer { cluster: cluster.into(), own_level, endpoint, next_look: Nanos::ZERO, next_load: Nanos::ZERO }
    }

    /// Must be called after each event loop iteration.
    pub fn turned<N: Observed>(&mut self, event_loop: &mut Loop<N>) {
        let level = LEVEL.load(Ordering::Relaxed);
        if let Some(endpoint) = &self.endpoint {
            endpoint.answer(|| figures::page(event_loop, &self.cluster, level));
        }
        let now = host::clock::now();
        if now < self.next_look {
            return;
        }
        self.next_look = now + LOOK;
        let wanted = u8::try_from(event_loop.node().log_level()).ok().filter(|l| *l > 0).unwrap_or(self.own_level);
        if wanted != level {
            // Log the change whether the level goes up or down.
            LEVEL.store(USUAL, Ordering::Relaxed);
            event_loop.log(&format!("log level changed to {wanted}"));
            LEVEL.store(wanted, Ordering::Relaxed);
            event_loop.set_trace(wanted >= MESSAGES);
        }
        if wanted >= LOAD && now >= self.next_load {
            self.next_load = now + LOAD_EVERY;
            let (l, connections) = (N::load(event_loop), event_loop.connections());
            let [read, written] = [l.read_bytes, l.write_bytes].map(|b| units::bytes(l.rate(b) as u64));
            event_loop.log(&format!(
                "load: read {read}/s, write {written}/s, {:.0} flushes/s, latency avg {} us, max {} us; \
                 {connections} connections",
                l.rate(l.flushes),
                l.average(),
                l.slowest
            ));
        }
    }
}
