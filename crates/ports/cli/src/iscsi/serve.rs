//! `iscsi serve`: the gateway of one target. It follows the target's configuration, and is the target's only gateway.

use super::store::{self, GATEWAY_LOCK, StoredTarget};
use crate::cluster::{ClusterSpec, parse_address};
use crate::serve::GatewayArgs;
use crate::volume::Outcome;
use anyhow::{Result, bail};
use client::{ClientAnswer, ClientError};
use connect::ClusterStorage;
use connect::volumes::{self, RELEASE_TIMEOUT};
use gateway::{Gateway, Server as _};
use serde_json::json;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use wire::locks::LockResult;
use wire::names::MetaOutcome;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Run a target's gateway in the foreground.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl iscsi serve -t store --portal 127.0.0.1
  pstorage -c mycl iscsi serve -t store --portal 10.0.0.1 --portal 10.0.1.1:3260

A portal beyond loopback needs a CHAP account, an ACL or --insecure. A target has one gateway at a time, which can have several
portals. Changes to the target apply within a second.")]
pub struct Serve {
    /// The target's name or IQN.
    #[arg(short, long, value_name = "NAME")]
    target: String,
    /// Listen on this address. The default port is 3260. Can be repeated.
    #[arg(long, value_name = "ADDR[:PORT]", required = true)]
    portal: Vec<String>,
    /// Let any initiator that reaches a portal log in.
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    gateway: GatewayArgs,
}

/// The operation by which the gateway keeps track of its target.
#[derive(Clone, Copy)]
enum Query {
    Idle { until: Instant },
    Reading(u64),
    Locking(u64),
}

struct Follower {
    target: StoredTarget,
    query: Query,
    /// [`ClusterStorage::sessions_lost`] at the time of the last lock request.
    locked_after: u64,
    last_error: String,
}

impl Follower {
    fn tick(&mut self, Gateway { server, storage, .. }: &mut Gateway<iscsi::Server, ClusterStorage>) -> Result<()> {
        let (name, ino) = (self.target.config.name().to_owned(), self.target.ino);
        let idle = || Query::Idle { until: Instant::now() + POLL_INTERVAL };
        let replaced = "this gateway was cut off from the cluster";
        match self.query {
            Query::Idle { .. } if self.locked_after != storage.sessions_lost() => {
                self.locked_after = storage.sessions_lost();
                self.query = Query::Locking(storage.link().submit(volumes::lock_operation(ino, GATEWAY_LOCK, false)));
            }
            Query::Idle { until } if Instant::now() >= until => {
                if let Some(volume) = storage.volumes().fenced() {
                    bail!(
                        "{replaced}, and volume `{volume}` was written elsewhere in the meantime; start the gateway again"
                    );
                }
                self.query = Query::Reading(storage.link().submit(store::read_operation(ino)));
            }
            Query::Idle { .. } => {}
            Query::Locking(ticket) => match storage.link().take_result(ticket) {
                None => {}
                Some(Ok(ClientAnswer::Meta(MetaOutcome::Lock(LockResult::Held))) | Err(ClientError::SessionLost)) => {
                    self.query = idle();
                }
                Some(_) => bail!("{replaced}, and iSCSI target `{name}` now has another gateway or has been deleted"),
            },
            Query::Reading(ticket) => {
                let Some(result) = storage.link().take_result(ticket) else { return Ok(()) };
                self.query = idle();
                if result == Err(ClientError::SessionLost) {
                    return Ok(());
                }
                match store::decode(&name, result) {
                    Ok(None) => bail!("iSCSI target `{name}` has been deleted"),
                    Ok(Some(config)) if config != self.target.config => {
                        tracing::info!("the configuration of the target has changed");
                        server.reconfigure(storage, config.clone());
                        self.target.config = config;
                    }
                    Err(e) if e.to_string() != self.last_error => {
                        self.last_error = e.to_string();
                        tracing::warn!("keeping the previous configuration: {e}");
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

pub fn serve(at: &ClusterSpec, a: &Serve) -> Result<()> {
    let list = |portals: &[SocketAddr]| portals.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(", ");
    let portals = a.portal.iter().map(|text| parse_address(text, iscsi::DEFAULT_PORT)).collect::<Result<Vec<_>>>()?;
    let mut link = a.gateway.connect(at, &format!("iscsi {} {}", a.target, list(&portals)))?;
    let target = store::get(&mut link, &a.target)?;
    portals.iter().try_for_each(|portal| target.config.check_portal(*portal, a.insecure))?;
    if let Err(holders) = volumes::lock(&mut link, target.ino, GATEWAY_LOCK, RELEASE_TIMEOUT)? {
        bail!(
            "iSCSI target `{}` already has a gateway ({}), and can have only one; stop it first. A gateway whose host has \
             failed is given up within 35 s",
            a.target,
            holders.join(", ")
        );
    }
    let config = iscsi::Config { insecure: a.insecure, ..iscsi::Config::new(target.config.clone(), portals) };
    let server = iscsi::Server::new(config)?;
    let (iqn, portals) = (target.config.iqn(), server.portals());
    let text = format!("Serving iSCSI target {iqn} on {}", list(&portals));
    let mut ready = Some(Outcome { text, json: json!({ "iqn": iqn, "portals": portals }) });
    let query = Query::Idle { until: Instant::now() };
    let mut follower = Follower { target, query, locked_after: 0, last_error: String::new() };
    a.gateway.serve(at, server, link, |gateway| {
        if !gateway.server.is_finished() {
            follower.tick(gateway)?;
        }
        Ok(ready.take())
    })
}
