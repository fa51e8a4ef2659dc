//! What a process that runs for long shows of itself, be it a server or a mount: a log whose level follows the settings of the
//! cluster, and metrics.

mod endpoint;
mod figures;

pub use endpoint::Ports;
pub use figures::Observed;

use crate::units;
use endpoint::Endpoint;
use net::Loop;
use std::sync::atomic::{AtomicU8, Ordering};
use types::Nanos;

/// The level at which a log has what happens. Below it there are only starts and failures.
pub const USUAL: u8 = 2;
/// It has the load too.
const LOAD: u8 = 3;
/// And every message: the highest level.
pub const MESSAGES: u8 = 4;

/// Between looks at the settings, and between lines about the load.
const LOOK: Nanos = Nanos::from_secs(1);
const LOAD_EVERY: Nanos = Nanos::from_secs(10);

/// One for the process: its threads share a log.
static LEVEL: AtomicU8 = AtomicU8::new(USUAL);

/// Does the log take what nodes and connections say?
pub fn logs() -> bool {
    LEVEL.load(Ordering::Relaxed) >= USUAL
}

/// Looks at a loop after each of its turns.
pub struct Observer {
    cluster: String,
    /// The level that counts while the cluster sets none.
    pub own_level: u8,
    endpoint: Option<Endpoint>,
    next_look: Nanos,
    next_load: Nanos,
}

impl Observer {
    /// Metrics are served at the first free one of `ports`. If there is none, the log says so: storage goes on without metrics.
    pub fn new<N: Observed>(looped: &mut Loop<N>, cluster: &str, own_level: u8, ports: Option<&Ports>) -> Observer {
        let endpoint = ports.and_then(|ports| {
            let opened = Endpoint::open(ports, looped.stop_handle());
            looped.log(&match &opened {
                Ok(e) => format!("metrics are at http://{}/metrics", e.address),
                Err(e) => format!("no metrics: {e:#}"),
            });
            opened.ok()
        });
        Observer { cluster: cluster.into(), own_level, endpoint, next_look: Nanos::ZERO, next_load: Nanos::ZERO }
    }

    /// To be called after each turn.
    pub fn turned<N: Observed>(&mut self, looped: &mut Loop<N>) {
        let level = LEVEL.load(Ordering::Relaxed);
        if let Some(endpoint) = &self.endpoint {
            endpoint.answer(|| figures::page(looped, &self.cluster, level));
        }
        let now = host::clock::now();
        if now < self.next_look {
            return;
        }
        self.next_look = now + LOOK;
        let wanted = u8::try_from(looped.node().log_level()).ok().filter(|l| *l > 0).unwrap_or(self.own_level);
        if wanted != level {
            // This line is written whichever way it changes.
            LEVEL.store(USUAL, Ordering::Relaxed);
            looped.log(&format!("log level is {wanted} now"));
            LEVEL.store(wanted, Ordering::Relaxed);
            looped.set_trace(wanted >= MESSAGES);
        }
        if wanted >= LOAD && now >= self.next_load {
            self.next_load = now + LOAD_EVERY;
            let (l, connections) = (N::load(looped), looped.connections());
            let [read, written] = [l.read_bytes, l.write_bytes].map(|b| units::bytes(l.rate(b) as u64));
            looped.log(&format!(
                "load: read {read}/s, write {written}/s, {:.0} flushes/s, {} us on average, {} us at most; {connections} connections",
                l.rate(l.flushes),
                l.average(),
                l.slowest
            ));
        }
    }
}
