//! The web dashboard: an HTTP server with the pages, a JSON API and the cluster's metrics.
//!
//! It knows a cluster only through [`Cluster`]. The status comes from a connection that the program keeps. Everything else in
//! the API runs the command that an operator would type, so both have the same checks and the same output.
#![forbid(unsafe_code)]

mod access;
mod api;
mod commands;
mod history;
mod http;
mod observer;
mod routes;
pub mod tokens;

pub use history::Measurement;
pub use http_server::Tls;

use access::{Access, Readers};
use anyhow::{Context, Result};
use commands::Commands;
use observer::Observer;
use routes::Site;
use serde_json::Value;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

pub trait Cluster: Send + Sync {
    fn name(&self) -> &str;
    /// Polls the cluster. It returns within seconds even if the cluster is down.
    fn observe(&self) -> Arc<dyn Observation>;
    /// Returns `pstorage` with the options that select the cluster.
    fn command(&self) -> std::process::Command;
    /// Returns a value that changes with the password, or `None` if the cluster has no password.
    fn password_id(&self) -> Option<Vec<u8>>;
    fn check_password(&self, password: &str) -> Result<(), PasswordFailure>;
}

pub enum PasswordFailure {
    Wrong,
    /// The password could not be checked, for this reason.
    Unavailable(String),
}

/// The cluster at one moment, in each form that is served.
pub trait Observation: Send + Sync {
    /// Says why the cluster cannot serve requests, if it has no leader.
    fn outage(&self) -> Option<String>;
    /// The output of `status --json`.
    fn status(&self) -> Value;
    /// The body of `/status.json`. Fails if no metadata server responds, as does [`Self::html`].
    fn report(&self) -> Result<String, String>;
    /// A summary for browsers without JavaScript. The error is HTML too.
    fn html(&self) -> Result<String, String>;
    fn metrics(&self) -> String;
    /// `None` without a leader.
    fn measurement(&self) -> Option<Measurement>;
}

pub struct Config {
    pub listen: SocketAddr,
    pub tls: Option<Tls>,
    /// Reading needs a login too.
    pub requires_login: bool,
    pub tokens: tokens::TokenFile,
    /// The directory in which the charts' history survives restarts.
    pub state_dir: Option<PathBuf>,
}

/// A running dashboard. Its threads end with the process.
pub struct Dashboard {
    scheme: &'static str,
    address: SocketAddr,
    site: Arc<Site>,
}

impl Dashboard {
    pub fn start(cluster: Arc<dyn Cluster>, config: Config) -> Result<Dashboard> {
        let Config { listen, tls, requires_login, tokens, state_dir } = config;
        let socket = TcpListener::bind(listen).with_context(|| format!("failed to listen on {listen}"))?;
        let (scheme, address) = (if tls.is_some() { "https" } else { "http" }, socket.local_addr()?);
        let readers = match requires_login {
            true => Readers::None,
            false if listen.ip().to_canonical().is_loopback() => Readers::ThisHost,
            false => Readers::All,
        };
        let site = Arc::new(Site {
            observer: Observer::new(cluster.clone(), state_dir)?,
            access: Access::new(cluster.clone(), tokens, readers),
            commands: Commands::new(cluster.clone()),
            cluster,
        });
        let (sampled, served) = (site.clone(), site.clone());
        std::thread::Builder::new().name("history".into()).spawn(move || sampled.observer.record_history())?;
        let serve = move || http::serve(socket, tls, |request| served.respond(request));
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
    }
}

/// No lock here guards an invariant that a panic could leave broken.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs())
}
