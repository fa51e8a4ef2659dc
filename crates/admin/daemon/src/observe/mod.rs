//! Observability for servers and mounts: a log level that follows the cluster's settings, and a metrics endpoint.

mod endpoint;
mod metrics;

pub use endpoint::{Ports, serve_metrics};
pub use metrics::Observed;

use crate::logging;
use connect::ClusterStorage;
use endpoint::Endpoint;
use gateway::{Gateway, Server};
use net::Loop;
use terminal::units;
use types::Nanos;

/// Intervals between checks of the log level setting, and between load statistics lines.
const SETTINGS_INTERVAL: Nanos = Nanos::from_secs(1);
const LOAD_INTERVAL: Nanos = Nanos::from_secs(10);

/// Serves metrics and updates the log level after each event loop iteration.
pub struct Observer {
    cluster: String,
    /// The log level to use unless the cluster sets one.
    pub own_level: u8,
    endpoint: Option<Endpoint>,
    next_settings_check: Nanos,
    next_load: Nanos,
}

impl Observer {
    /// Serves metrics on the first free port of `ports`. If none is free, logs the error and continues without metrics.
    pub fn new<N: Observed>(event_loop: &mut Loop<N>, cluster: &str, own_level: u8, ports: Option<&Ports>) -> Observer {
        let endpoint = ports.and_then(|ports| {
            let opened = Endpoint::open(ports, event_loop.stop_handle());
            match &opened {
                Ok(e) => tracing::info!("serving metrics at http://{}/metrics", e.address),
                Err(e) => tracing::info!("metrics are disabled: {e:#}"),
            }
            opened.ok()
        });
        Observer {
            cluster: cluster.into(),
            own_level,
            endpoint,
            next_settings_check: Nanos::ZERO,
            next_load: Nanos::ZERO,
        }
    }

    /// Must be called after each event loop iteration.
    pub fn tick<N: Observed>(&mut self, event_loop: &mut Loop<N>) {
        if let Some(endpoint) = &self.endpoint {
            endpoint.respond(|| metrics::page(event_loop, &self.cluster, logging::level()));
        }
        self.follow_log_level(event_loop);
    }

    /// Like [`Self::tick`], for a process that serves volumes.
    pub fn tick_gateway(&mut self, gateway: &mut Gateway<impl Server, ClusterStorage>) {
        let Gateway { server, storage, .. } = gateway;
        if let Some(endpoint) = &self.endpoint {
            endpoint.respond(|| metrics::gateway_page(storage, server, &self.cluster, logging::level()));
        }
        self.follow_log_level(storage.link().event_loop());
    }

    fn follow_log_level<N: Observed>(&mut self, event_loop: &mut Loop<N>) {
        let (now, level) = (host::clock::now(), logging::level());
        if now < self.next_settings_check {
            return;
        }
        self.next_settings_check = now + SETTINGS_INTERVAL;
        let wanted = u8::try_from(event_loop.node().log_level()).ok().filter(|l| *l > 0).unwrap_or(self.own_level);
        if wanted != level {
            // A warning is logged at every level.
            tracing::warn!("log level changed to {wanted}");
            logging::set_level(wanted);
            event_loop.set_trace(wanted >= logging::MAX_LEVEL);
        }
        if tracing::enabled!(tracing::Level::DEBUG) && now >= self.next_load {
            self.next_load = now + LOAD_INTERVAL;
            let (l, connections) = (N::load(event_loop), event_loop.connections());
            let [read, written] = [l.read_bytes, l.write_bytes].map(|b| units::bytes(l.rate(b) as u64));
            tracing::debug!(
                "load: read {read}/s, write {written}/s, {:.0} flushes/s, latency avg {} us, max {} us; \
                 {connections} connections",
                l.rate(l.flushes),
                l.average(),
                l.slowest
            );
        }
    }
}
