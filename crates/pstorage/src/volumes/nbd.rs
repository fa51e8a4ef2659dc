//! `nbd`: serves volumes over the Network Block Device protocol.

use crate::volumes::serve::GatewayArgs;
use anyhow::{Result, ensure};
use csnap_engine::ENGINES;
use gateway::Listener;
use gatewayd::{Ready, Return, SHUTDOWN_TIMEOUT, Threads};
use libvirt::{GatewayRecord, Published};
use nbd::{ClientCertificates, Config, NbdServer, Tls};
use serde_json::json;
use session::cluster::ClusterSpec;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use volume_admin::snapshots::devices;
use volume_admin::volumes::attachment;

/// Serve volumes over NBD, each under its name.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl nbd --socket /run/pstorage-nbd.sock
  qemu-img info 'nbd+unix:///vm1?socket=/run/pstorage-nbd.sock'
  pstorage -c mycl nbd --listen 127.0.0.1                          port 10809, for this host only
  pstorage -c mycl nbd --listen 10.0.0.1 --tls /etc/pki/pstorage-nbd

The gateway runs in the foreground until it receives SIGTERM or SIGINT. Run one on each host that has guests. Every client can read
and write every exported volume, so a TCP address beyond loopback needs --tls or --insecure. Access to a Unix socket follows its
file permissions.

The directory of --tls has QEMU's layout: server-cert.pem, server-key.pem and ca-cert.pem. Clients must present a certificate
signed by that authority.")]
#[command(group = clap::ArgGroup::new("place").required(true).multiple(true))]
pub struct Nbd {
    /// Listen on this Unix socket. The file PATH.json describes it to the libvirt hook.
    #[arg(long, value_name = "PATH", group = "place")]
    socket: Option<PathBuf>,
    /// Listen on this TCP address. Can be repeated.
    #[arg(long, value_name = "ADDR[:PORT]", group = "place")]
    listen: Vec<String>,
    /// Require TLS, with the certificates in this directory.
    #[arg(long, value_name = "DIR")]
    tls: Option<PathBuf>,
    /// With --tls, accept clients without a certificate.
    #[arg(long, requires = "tls")]
    no_client_certificates: bool,
    /// Allow unencrypted and unauthenticated connections from other hosts.
    #[arg(long)]
    insecure: bool,
    /// Export only this volume. Can be repeated.
    #[arg(long, value_name = "NAME")]
    export: Vec<String>,
    /// Refuse all writes.
    #[arg(long)]
    read_only: bool,
    /// Divide the volumes between this many threads, each with its own session. The default is one per CPU, at most 8, and
    /// fewer on a host with little memory.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=64))]
    threads: Option<u8>,
    #[command(flatten)]
    gateway: GatewayArgs,
}

/// Only the libvirt hook needs the record.
pub(super) fn publish(record: GatewayRecord, socket: &Path) -> Option<Published> {
    let warn =
        |e: &_| tracing::warn!("cannot create `{}.json`: {e}; the libvirt hook ignores this gateway", socket.display());
    record.publish(socket).inspect_err(warn).ok()
}

pub fn nbd(at: &ClusterSpec, a: &Nbd) -> Result<()> {
    let is_read_only = at.name().is_ok_and(session::keys::is_read_only);
    let clients = if a.no_client_certificates { ClientCertificates::Ignore } else { ClientCertificates::Verify };
    let tls = a.tls.as_deref().map(|dir| Tls::load(dir, clients)).transpose()?;
    ensure!(
        a.no_client_certificates || tls.as_ref().is_none_or(Tls::verifies_clients),
        "the directory of --tls has no ca-cert.pem, so clients cannot be verified; add it, or accept every client with \
         --no-client-certificates"
    );
    let limits = daemon::memory::limits();
    let config = Config {
        exports: a.export.iter().cloned().collect(),
        read_only: a.read_only || is_read_only,
        tls,
        shared_bytes: limits.nbd_buffers as usize,
        ..Config::default()
    };
    let parse = |text: &String| input::address::listen(text, nbd::DEFAULT_PORT).map_err(anyhow::Error::msg);
    let (name, addresses) = (at.name()?, a.listen.iter().map(parse).collect::<Result<Vec<_>>>()?);
    addresses.iter().try_for_each(|address| config.check_listen_address(*address, a.insecure))?;
    let socket = a.socket.as_deref().map(std::path::absolute).transpose()?.map(|path| path.display().to_string());
    let describe = |addresses: &[SocketAddr]| {
        addresses.iter().map(SocketAddr::to_string).chain(socket.clone()).collect::<Vec<_>>().join(", ")
    };
    let threads = a.threads.map_or(gatewayd::default_thread_count().min(limits.nbd_threads as usize), usize::from);
    let threads = if config.exports.is_empty() { threads } else { threads.min(config.exports.len()) };
    let serve = |own: &mut Return| {
        let mut listeners = addresses.iter().map(|address| own.listen_tcp(*address)).collect::<Result<Vec<_>>>()?;
        let actual = Vec::from_iter(listeners.iter().filter_map(Listener::address));
        let options = a.gateway.options(actual.iter().all(|address| address.ip().is_loopback()));
        let purpose = format!("nbd {}", describe(&actual));
        let mut link = own.connect(&options, &purpose)?;
        a.export.iter().try_for_each(|volume| devices::get_device(ENGINES, &mut link, volume).map(drop))?;
        own.admit_remaining_writers(&mut link, |_| true);
        let links = options.connect_more(at, &purpose, threads - 1);
        listeners.extend(a.socket.as_deref().map(|path| own.listen_unix(path)).transpose()?);
        let owner = options.owner.clone().unwrap_or_else(|| attachment::identity(&link).owner);
        let _record = a
            .socket
            .as_deref()
            .and_then(|socket| publish(GatewayRecord { cluster: name.into(), owner, volume: None }, socket));
        let text = format!("Serving the volumes of cluster `{name}` over NBD on {}", describe(&actual));
        let mut ready = Some(Ready { text, json: json!({ "listen": actual, "socket": socket }) });
        let (first, others) = NbdServer::group(config, listeners, links.len())?;
        options.serve_with(
            at,
            (first, link),
            Threads::new(others.into_iter().zip(links)),
            SHUTDOWN_TIMEOUT,
            |gateway| {
                own.tick(gateway.storage.link());
                Ok(ready.take())
            },
        )
    };
    Return::new(at, format!("nbd {}", describe(&addresses)))?.run(serve, |_| ())
}
