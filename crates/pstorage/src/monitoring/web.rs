//! `web`: runs the dashboard.

mod expose;
mod token;
mod user;

use anyhow::{Context, Result, ensure};
use dashboard::{Cluster, Config, Dashboard, Tls};
use host_setup::auth;
use input::address::Address;
use lifecycle::{logging, notify};
use session::cluster::ClusterSpec;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use web_access::WebAccess;
use web_access::tokens::{self as web_tokens, WebTokenOptions};

pub const DEFAULT_PORT: u16 = 2520;
/// Interval between checks for a signal.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The token that `dev` generates at each start.
const DEV_TOKEN: &str = "pstorage-dev";

/// Serve the dashboard, its JSON API and the cluster's Prometheus metrics.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl web                             serve on http://localhost:2520
  pstorage -c mycl web expose                      let other machines reach the running dashboard
  pstorage -c mycl web user add ops --role operator
  pstorage -c mycl web token create script         print a token for the API
  curl -s localhost:2520/metrics
  curl -s localhost:2520/api/v2/volumes -H \"Authorization: Bearer $TOKEN\" -d '{\"name\": \"vm1\", \"size\": 1073741824}'
  openssl req -x509 -newkey rsa:3072 -nodes -days 365 -subj /CN=host1 -addext subjectAltName=DNS:host1 -keyout web.key -out web.crt
  pstorage -c mycl web --listen 0.0.0.0 --tls-cert web.crt --tls-key web.key --require-login

`/` is the dashboard, `/metrics` serves Prometheus metrics, and `/status.json` is the `report` object of `status --json`. The
server keeps running while the cluster is down. SIGHUP reloads the certificate.

Without --require-login, any client that can reach the server sees host names, mount points, volume names, events and the names
of unreadable files. Actions always need a login: as a user, with a token, or with the cluster password. Logins from other hosts
need TLS.

The REST API below /api/v2/ manages volumes, snapshots, attachments, backups, mirrors and iSCSI targets. `pstorage web openapi` describes it.

Below /api/v1/, GET serves status, history, events, jobs, volumes, volumes/NAME, volumes/NAME/snapshots, iscsi/targets, ha,
ha/resources/NAME/placement and hosts/NAME/ok-to-stop. POST to volumes, volumes/NAME/resize, volumes/NAME/snapshots or
ha/resources/NAME/move runs that action. POST begins, and DELETE ends, session, maintenance/HOST, chunk-servers/ID/drain,
ha/nodes/NAME/standby and jobs/NAME/pause.")]
pub struct Web {
    /// Listen address. The default port is 2520.
    #[arg(long, value_name = "ADDR[:PORT]", default_value = "127.0.0.1:2520", value_parser = Listen::parse)]
    listen: Listen,
    /// Serve HTTPS with the certificate chain in this PEM file.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The certificate's private key.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Accept logins through a reverse proxy that ends TLS, and that sets `X-Forwarded-Proto: https`.
    #[arg(long)]
    tls_proxy: bool,
    /// Require a login for reading too, including /metrics.
    #[arg(long)]
    require_login: bool,
    /// Keep the history of the charts and a copy of the notification channels in this directory, so that they survive a restart.
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Subcommand)]
enum Command {
    Expose(expose::Expose),
    /// Print the certificate of the authority that signs the certificates of `web expose`.
    #[command(after_help = "Examples:
  pstorage -c mycl web certificate > mycl-dashboards.crt
  curl --cacert mycl-dashboards.crt https://host1:2443/metrics -H \"Authorization: Bearer $TOKEN\"

All hosts share the authority. A change of the cluster password replaces it. A browser that imports it trusts the cluster's
administrators for every web site, so use a separate browser profile or your own certificate if that is too much.")]
    Certificate {
        /// Print JSON, with the SHA-256 fingerprint.
        #[arg(long)]
        json: bool,
    },
    /// Manage the named users of the dashboard.
    #[command(after_help = "Examples:
  pstorage -c mycl web user add ops --role operator
  pstorage -c mycl web user list
  pstorage -c mycl web user remove ops

The roles are:
  viewer         Read everything except secrets and the content of volumes.
  operator       Also manage volumes, snapshots, backups, mirrors, iSCSI targets, HA resources, jobs and maintenance.
  administrator  Also manage hosts, disks, settings, upgrades, backup targets, mirror peers, notifications and access.

Users belong to the cluster, and can log in on every storage host. While the cluster has no quorum, they still see the status and
the events. A change of the cluster password locks all users until they are given new passwords.")]
    User {
        #[command(subcommand)]
        command: user::Command,
        /// Print JSON.
        #[arg(long, global = true)]
        json: bool,
    },
    /// Manage the tokens for logging in to the dashboard and its API.
    #[command(after_help = "Examples:
  pstorage -c mycl web token create admin
  pstorage -c mycl web token list
  pstorage -c mycl web token revoke admin

Tokens belong to the cluster, and work on the dashboard of every storage host. A token ends when it expires, when it is revoked,
or when the cluster password changes. While the cluster has no quorum, tokens still show the status and the events.

A host without a server key has tokens of its own. There, run these commands as the user that runs `pstorage web`.")]
    Token {
        #[command(subcommand)]
        command: token::Command,
        /// Print JSON.
        #[arg(long, global = true)]
        json: bool,
    },
    /// Print the OpenAPI document of the REST API. It needs no cluster.
    #[command(
        after_help = "Example:\n  pstorage web openapi > pstorage.json\n\nThe server has it at /api/v2/openapi.json."
    )]
    Openapi,
}

#[derive(Clone)]
struct Listen {
    address: SocketAddr,
    /// The host name that was typed, which a certificate has to match.
    name: Option<String>,
}

impl Listen {
    fn parse(text: &str) -> Result<Listen, String> {
        let name = match Address::parse(text, DEFAULT_PORT) {
            Ok(Address::Named(name, _)) => Some(name),
            _ => None,
        };
        Ok(Listen { address: parse_listen(text)?, name })
    }
}

pub fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    input::address::listen(text, DEFAULT_PORT)
}

pub fn web(at: &ClusterSpec, a: &Web) -> Result<()> {
    match &a.command {
        Some(Command::Expose(expose)) => {
            // Ignoring an address here would expose the dashboard on all of them.
            let has_options = a.listen.address != host_setup::host_config::DASHBOARD_ADDRESS || a.tls_cert.is_some();
            ensure!(
                !has_options,
                "options before `expose` are for the main port; put --listen and --tls-cert after it"
            );
            expose.run(at)
        }
        Some(Command::Certificate { json }) => expose::print_certificate(at, *json),
        Some(Command::User { command, json }) => user::run(at, command, *json),
        Some(Command::Token { command, json }) => token::run(at, command, *json),
        Some(Command::Openapi) => {
            terminal::output::write_raw(dashboard::openapi_document().as_bytes());
            Ok(())
        }
        None => serve(at, a),
    }
}

fn serve(at: &ClusterSpec, a: &Web) -> Result<()> {
    let Listen { address: listen, name: host } = a.listen.clone();
    let (name, is_exposed) = (at.name()?, !listen.ip().to_canonical().is_loopback());
    let tls_files: Vec<&Path> = a.tls_cert.iter().chain(&a.tls_key).map(PathBuf::as_path).collect();
    daemon::switch_dashboard(name, a.state_dir.as_deref(), listen.port(), &tls_files)?;
    let tls = a
        .tls_cert
        .as_ref()
        .zip(a.tls_key.as_ref())
        .map(|(certificate, key)| Tls::load(certificate, key))
        .transpose()?;
    ensure!(
        tls.is_some() || a.tls_proxy || !(is_exposed && a.require_login),
        "other hosts could not log in, because that needs TLS; add --tls-cert and --tls-key"
    );
    let stop = net::SignalFlag::install().context("failed to install signal handlers")?;
    let hangup = net::HangupFlag::install().context("failed to install signal handlers")?;
    let state_dir = a.state_dir.clone();
    let config = Config {
        listen,
        tls: tls.clone(),
        has_tls_proxy: a.tls_proxy,
        requires_login: a.require_login,
        own_token: None,
        state_dir,
    };
    let dashboard = Dashboard::start(Arc::new(Cluster::open(at, auth::is_password)?), config)?;
    if is_exposed && !a.require_login {
        eprintln!(
            "pstorage: warning: any host that can reach {listen} can read the cluster's status without a login; to prevent \
             that, add --require-login and a TLS certificate"
        );
    }
    // Debian maps a host's own name to 127.0.1.1.
    if let Some(host) = host.as_ref().filter(|host| !is_exposed && !host.eq_ignore_ascii_case("localhost")) {
        eprintln!(
            "pstorage: warning: `{host}` is {} here, which other hosts cannot reach; to serve them, use --listen 0.0.0.0",
            listen.ip()
        );
    }
    let banner = format!("Serving the status of cluster `{name}` at {}", dashboard.url(host.as_deref()));
    println!("{banner}");
    logging::log_as_server("web".into());
    notify::ready(&banner);
    while !stop.is_set() {
        match tls.as_ref().filter(|_| hangup.take()).map(Tls::reload) {
            Some(Ok(())) => tracing::info!("reloaded the certificate"),
            Some(Err(e)) => tracing::warn!("keeping the previous certificate: {e:#}"),
            None => std::thread::sleep(SIGNAL_POLL_INTERVAL),
        }
    }
    Ok(())
}

/// Starts the dashboard of a development cluster. Also returns an address that logs in.
pub fn start_for_dev(at: &ClusterSpec, listen: SocketAddr, dir: &Path) -> Result<(Dashboard, String)> {
    manage::Cluster::new(at.clone()).web_tokens().discard_old(DEV_TOKEN)?;
    let (token, secret) = web_tokens::generate(DEV_TOKEN, &WebTokenOptions::default())?;
    let config = Config {
        listen,
        tls: None,
        has_tls_proxy: false,
        requires_login: false,
        own_token: Some(token),
        state_dir: Some(dir.into()),
    };
    let dashboard = Dashboard::start(Arc::new(Cluster::open(at, auth::is_password)?), config)?;
    let url = format!("{}/#token={secret}", dashboard.url(None));
    Ok((dashboard, url))
}
