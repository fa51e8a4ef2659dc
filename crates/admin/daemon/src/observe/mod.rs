//! Observability for servers and mounts: a log level that follows the cluster's settings, and a metrics endpoint.

mod endpoint;
mod gateway;
mod log_level;
mod metrics;
mod samples;

pub use endpoint::{Ports, serve_metrics};
pub use gateway::GatewayObserver;
pub use log_level::LogLevel;
pub use metrics::Observed;

use endpoint::Endpoint;
use net::Loop;

/// Serves metrics and updates the log level after each event loop iteration.
pub struct Observer {
    cluster: String,
    pub log_level: LogLevel,
    endpoint: Endpoint<String>,
}

impl Observer {
    /// Serves metrics on the first free port of `ports`. If none is free, logs the error and continues without metrics.
    pub fn new<N: Observed>(event_loop: &mut Loop<N>, cluster: &str, own_level: u8, ports: Option<&Ports>) -> Observer {
        let endpoint =
            Endpoint::open(ports, vec![event_loop.stop_handle()], |pages: Vec<String>| pages.concat()).remove(0);
        Observer { cluster: cluster.into(), log_level: LogLevel::new(own_level), endpoint }
    }

    /// Must be called after each event loop iteration.
    pub fn tick<N: Observed>(&mut self, event_loop: &mut Loop<N>) {
        self.endpoint.respond(|| metrics::page(event_loop, &self.cluster));
        self.log_level.follow(event_loop);
    }
}
