//! `web`: runs the dashboard, and manages its tokens.

use crate::volumes::volume::Outcome;
use anyhow::{Context, Result, ensure};
use connect::cluster::{ClusterSpec, config_dirs};
use daemon::{logging, notify};
use dashboard::tokens::{Token, TokenFile};
use dashboard::{Cluster, Config, Dashboard, Tls};
use host_setup::auth;
use input::address::Address;
use manage::access::{Rights, Scope};
use serde_json::json;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use terminal::table::{Cell, Table};
use terminal::units;

pub const DEFAULT_PORT: u16 = 2520;
/// Interval between checks for a signal.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The token that `dev` replaces at each start.
const DEV_TOKEN: &str = "pstorage-dev";

/// Serve the dashboard, its JSON API and the cluster's Prometheus metrics.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl web                             serve on http://localhost:2520
  pstorage -c mycl web token create alice          print a token for logging in
  curl -s localhost:2520/metrics
  curl -s localhost:2520/api/v2/volumes -H \"Authorization: Bearer $TOKEN\" -d '{\"name\": \"vm1\", \"size\": 1073741824}'
  openssl req -x509 -newkey rsa:3072 -nodes -days 365 -subj /CN=host1 -addext subjectAltName=DNS:host1 -keyout web.key -out web.crt
  pstorage -c mycl web --listen 0.0.0.0 --tls-cert web.crt --tls-key web.key --require-login

`/` is the dashboard, `/metrics` serves Prometheus metrics, and `/status.json` is the `report` object of `status --json`. The
server keeps running while the cluster is down. SIGHUP reloads the certificate.

Without --require-login, any client that can reach the server sees host names, mount points, volume names, events and the names
of unreadable files. Actions always need a login, with the cluster password or a token. Logins from other hosts need TLS.

The REST API below /api/v2/ manages volumes, snapshots, attachments and iSCSI targets. `pstorage web openapi` describes it.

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
    /// Require a login for reading too, including /metrics.
    #[arg(long)]
    require_login: bool,
    /// Keep the history of the charts in this directory. Otherwise it starts again with the server.
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Manage the tokens for logging in to the dashboard and its API on this host.
    #[command(after_help = "Examples:
  pstorage -c mycl web token create alice
  pstorage -c mycl web token list
  pstorage -c mycl web token revoke alice

A token is valid until it is revoked. Run these commands as the user that runs `pstorage web`.")]
    Token {
        #[command(subcommand)]
        command: TokenCommand,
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

#[derive(clap::Subcommand)]
enum TokenCommand {
    /// Create a token and print it. It cannot be shown again.
    #[command(after_help = "Examples:
  TOKEN=$(pstorage -c mycl web token create alice)
  pstorage -c mycl web token create team-a --volumes 'team-a-*' --allow manage,snapshot
  pstorage -c mycl web token create prometheus --allow monitor

Without --volumes and --allow, a token allows everything. The rights of a scoped token are:
  read      List and download the volumes and their snapshots.
  write     Read, and with snapshot also roll back.
  snapshot  Read, and take, schedule and delete snapshots.
  manage    Write, and create, import, clone, resize, rename, attach and delete volumes.
  monitor   Read the status, the metrics and the events of the whole cluster, which name all its volumes.

A scoped token reaches its volumes below /api/v2/, and no iSCSI target. Unless the server runs with --require-login, clients
without any token can still list all volumes below /api/v1/.")]
    Create {
        name: String,
        /// Limit it to these volumes, in whose names `*` stands for any text. Repeat the option, or separate patterns with commas.
        #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
        volumes: Vec<String>,
        /// Limit it to these rights, separated by commas. With --volumes, the default is read,write.
        #[arg(long, value_name = "RIGHTS")]
        allow: Option<Rights>,
    },
    /// List the names and scopes of the tokens.
    #[command(visible_alias = "ls", after_help = "Example:\n  pstorage -c mycl web token list")]
    List,
    /// Revoke a token, and end the sessions that were opened with it.
    #[command(after_help = "Example:\n  pstorage -c mycl web token revoke alice")]
    Revoke { name: String },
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
    if let Some(Command::Token { command, json }) = &a.command {
        return manage_tokens(at, command, *json);
    } else if let Some(Command::Openapi) = a.command {
        terminal::output::write_raw(dashboard::openapi_document().as_bytes());
        return Ok(());
    }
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
        tls.is_some() || !(is_exposed && a.require_login),
        "other hosts could not log in, because that needs TLS; add --tls-cert and --tls-key"
    );
    let stop = net::SignalFlag::install().context("failed to install signal handlers")?;
    let hangup = net::HangupFlag::install().context("failed to install signal handlers")?;
    let (tokens, state_dir) = (token_file(name)?, a.state_dir.clone());
    let config = Config { listen, tls: tls.clone(), requires_login: a.require_login, tokens, state_dir };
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
    let tokens = token_file(at.name()?)?;
    tokens.revoke(DEV_TOKEN)?;
    let secret = tokens.create(DEV_TOKEN, None)?;
    let config = Config { listen, tls: None, requires_login: false, tokens, state_dir: Some(dir.into()) };
    let dashboard = Dashboard::start(Arc::new(Cluster::open(at, auth::is_password)?), config)?;
    let url = format!("{}/#token={secret}", dashboard.url(None));
    Ok((dashboard, url))
}

fn token_file(cluster: &str) -> Result<TokenFile> {
    let dir = config_dirs().into_iter().next().context("no configuration directory; set HOME or XDG_CONFIG_HOME")?;
    Ok(TokenFile::new(&dir.join("clusters").join(cluster)))
}

/// Returns the patterns and the rights.
fn describe(scope: &Option<Scope>) -> (Option<Vec<&str>>, Option<Vec<&str>>) {
    scope.as_ref().map(|scope| (scope.volumes.iter().map(String::as_str).collect(), scope.rights.names())).unzip()
}

fn manage_tokens(at: &ClusterSpec, command: &TokenCommand, as_json: bool) -> Result<()> {
    let tokens = token_file(at.name()?)?;
    match command {
        TokenCommand::Create { name, volumes, allow } => {
            // A misspelt cluster would get a token that works nowhere.
            connect::monitor::Monitor::open_even_if_down(at)?;
            let scope = (allow.is_some() || !volumes.is_empty()).then(|| Scope {
                volumes: volumes.iter().map(|pattern| pattern.trim().into()).collect(),
                rights: allow.unwrap_or(Rights::WRITE),
            });
            let (secret, (volumes, allow)) = (tokens.create(name, scope.clone())?, describe(&scope));
            let json = json!({ "name": name, "token": secret, "volumes": volumes, "allow": allow });
            Outcome { json, text: secret }.print(as_json);
        }
        TokenCommand::Revoke { name } => {
            let is_known = tokens.list()?.iter().any(|token| token.name == *name);
            ensure!(is_known, "this host has no token `{name}`; `pstorage web token list` shows the existing ones");
            tokens.revoke(name)?;
            Outcome { text: format!("Revoked token `{name}`."), json: json!({ "name": name }) }.print(as_json);
        }
        TokenCommand::List => {
            let created = |token: &Token| units::time(token.created.cast_signed().saturating_mul(1_000_000_000));
            let all = tokens.list()?;
            if as_json {
                let to_json = |token: &Token| {
                    let (volumes, allow) = describe(&token.scope);
                    json!({ "name": token.name, "created": created(token), "volumes": volumes, "allow": allow })
                };
                println!("{}", json!({ "tokens": Vec::from_iter(all.iter().map(to_json)) }));
            } else if all.is_empty() {
                println!("No tokens. Create one with `pstorage web token create NAME`.");
            } else {
                let list = |items: Option<Vec<&str>>| match items {
                    Some(items) => Cell::text(if items.is_empty() { "-".into() } else { items.join(",") }),
                    None => Cell::text("(all)"),
                };
                let row = |token: &Token| {
                    let (volumes, allow) = describe(&token.scope);
                    vec![Cell::text(&token.name), Cell::text(created(token)), list(volumes), list(allow)]
                };
                Table { columns: &["TOKEN", "CREATED", "VOLUMES", "RIGHTS"], rows: all.iter().map(row).collect() }
                    .print();
            }
        }
    }
    Ok(())
}
