//! The web dashboard: an HTTP server with the pages, a JSON API and the cluster's metrics.
//!
//! The status comes from a connection that the program keeps. Everything else in the API calls the `manage` crate, and `overview`
//! presents the result. The commands do the same, so both have the same checks and the same output.
#![forbid(unsafe_code)]

mod access;
mod actions;
mod api;
mod assets;
mod attempts;
mod audience;
mod audit;
mod cluster;
mod downloads;
mod error;
mod exposure;
mod history;
mod http;
mod notifications;
mod observer;
mod queries;
mod rest;
mod routes;
mod runner;
mod tokens;
mod users;
mod volumes;

pub use cluster::Cluster;
pub use http_server::Tls;
pub use rest_api::document as openapi_document;

use access::{Access, Readers};
use anyhow::{Context, Result};
use cluster::{Observation, PasswordFailure};
use notifications::Notifications;
use observer::Observer;
use routes::Site;
use runner::Runner;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

pub struct Config {
    pub listen: SocketAddr,
    pub tls: Option<Tls>,
    /// A reverse proxy ends TLS, and marks the requests that it has received that way.
    pub has_tls_proxy: bool,
    /// Reading needs a login too.
    pub requires_login: bool,
    /// A token that only this server accepts, besides those of the cluster.
    pub own_token: Option<web_access::tokens::WebToken>,
    /// The directory in which the charts' history and the copy of the notification channels survive restarts.
    pub state_dir: Option<PathBuf>,
}

/// A running dashboard. Its threads end with the process.
pub struct Dashboard {
    scheme: &'static str,
    address: SocketAddr,
    site: Arc<Site>,
}

impl Dashboard {
    pub fn start(cluster: Arc<Cluster>, config: Config) -> Result<Dashboard> {
        let Config { listen, tls, has_tls_proxy, requires_login, own_token, state_dir } = config;
        let socket = TcpListener::bind(listen).with_context(|| format!("failed to listen on {listen}"))?;
        let (scheme, address) = (if tls.is_some() { "https" } else { "http" }, socket.local_addr()?);
        let readers = match requires_login {
            true => Readers::None,
            false if listen.ip().to_canonical().is_loopback() => Readers::ThisHost,
            false => Readers::All,
        };
        let observer = Arc::new(Observer::new(cluster.clone(), state_dir.clone())?);
        let tokens = Arc::new(tokens::Tokens::new(cluster.management(), own_token));
        let notifications = Notifications::start(
            cluster.clone(),
            observer.clone(),
            tokens.clone(),
            address.port(),
            state_dir.as_deref(),
        )?;
        let users = Arc::new(users::Users::new(cluster.management(), tokens.clone()));
        let audit = Arc::new(audit::Audit::new(cluster.management()));
        let site = Arc::new(Site {
            access: Access::new(cluster.clone(), observer.clone(), tokens.clone(), users.clone(), has_tls_proxy),
            audit: audit.clone(),
            observer,
            notifications,
            rest: operations::Server::default(),
            runner: Runner::new(cluster.management()),
            tickets: downloads::Tickets::default(),
            volumes: volumes::Volumes::start(cluster.management())?,
            cluster,
        });
        let (sampled, served) = (site.clone(), site.clone());
        std::thread::Builder::new().name("history".into()).spawn(move || sampled.observer.record_history())?;
        std::thread::Builder::new().name("tokens".into()).spawn(move || tokens.keep_current())?;
        std::thread::Builder::new().name("users".into()).spawn(move || users.keep_current())?;
        std::thread::Builder::new().name("audit".into()).spawn(move || audit.send_events())?;
        exposure::start(site.clone())?;
        let serve = move || http::serve(socket, tls, |request| served.respond(request, readers));
        std::thread::Builder::new().name("http".into()).spawn(serve)?;
        Ok(Dashboard { scheme, address, site })
    }

    /// `host` is a name to show instead of the IP address.
    pub fn url(&self, host: Option<&str>) -> String {
        let authority = host.map_or(self.address.to_string(), |host| format!("{host}:{}", self.address.port()));
        format!("{}://{authority}", self.scheme)
    }
}

impl Drop for Dashboard {
    fn drop(&mut self) {
        self.site.observer.save_history();
        self.site.audit.flush();
    }
}

/// No lock here guards an invariant that a panic could leave broken.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs())
}
