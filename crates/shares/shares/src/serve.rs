//! The process that serves one share on one node. It mounts the directory, runs the protocol's server, and applies changes of
//! the definition. It exits when any part fails or hangs, and leaves the recovery to the HA manager.
//!
//! It has a private mount namespace, so the host never sees its mounts and files, and none of them outlasts it.

mod connections;
mod ganesha;
mod heartbeats;
mod processes;
mod samba;
mod sandbox;
mod watchdog;

use crate::{Server, Share, missing_package, store};
use agentd::signals::{self, Caught};
use anyhow::{Context, Result, bail, ensure};
use client::{ClientAnswer, ClientError, ClientOp};
use connections::Connections;
use processes::Process;
use session::cluster::ClusterSpec;
use session::link::{CONNECT_TIMEOUT, Link};
use session::records::Record;
use std::path::Path;
use std::time::{Duration, Instant};
use types::InodeId;
use watchdog::Watchdog;
use wire::LeaseKind;
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// The content of the status file once clients can connect. Any other content is the reason for an exit.
pub const READY: &str = "ready";
const TURN: Duration = Duration::from_millis(50);
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// A protocol's server with its mounts.
trait Service {
    /// Fails if the service has to be restarted. It must not wait for the cluster.
    fn poll(&mut self, link: &mut Link, is_listening: bool) -> Result<()>;
    fn reconfigure(&mut self, share: &Share) -> Result<()>;
    fn stop(self: Box<Self>, link: &mut Link);
}

/// An operation that is repeated at an interval, without waiting for the cluster.
struct Repeated {
    ticket: Option<u64>,
    next: Instant,
}

impl Repeated {
    fn new() -> Repeated {
        Repeated { ticket: None, next: Instant::now() }
    }

    /// Returns a result if one has arrived. Otherwise it sends the next operation, if that is due and there is one.
    fn poll(&mut self, link: &mut Link, op: impl FnOnce() -> Option<MetaOp>) -> Option<Result<MetaOutcome, MetaError>> {
        let Some(ticket) = self.ticket else {
            if Instant::now() >= self.next {
                self.next = Instant::now() + REFRESH_INTERVAL;
                self.ticket = op().map(|op| link.submit(ClientOp::Meta { op, want: LeaseKind::None }));
            }
            return None;
        };
        let result = link.take_result(ticket)?;
        self.ticket = None;
        match result {
            Ok(ClientAnswer::Meta(outcome)) => Some(Ok(outcome)),
            Err(ClientError::Meta(e)) if e != MetaError::SessionGone => Some(Err(e)),
            _ => None,
        }
    }
}

/// Serves the share until SIGTERM arrives, and reports its progress in the file `status`.
pub fn run(at: &ClusterSpec, name: &str, status: &Path) -> Result<()> {
    let report = |text: &str| {
        let temporary = status.with_added_extension("new");
        std::fs::write(&temporary, text).and_then(|()| std::fs::rename(&temporary, status))
    };
    let result = serve(at, name, &|| report(READY).context("cannot write the status file"));
    result.inspect_err(|e| _ = report(&format!("{e:#}")))
}

fn serve(at: &ClusterSpec, name: &str, on_ready: &dyn Fn() -> Result<()>) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "only root can serve a share; run the agent as root");
    let signals = Caught::install(signals::TERMINATING).context("failed to install signal handlers")?;
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let (record, share) = store::get(&mut link, name)?;
    if let Some(reason) = missing_package(share.protocol()) {
        bail!("{reason}");
    }
    transfer::path::resolve(&mut link, &share.path).context("cannot find the shared directory")?;
    connections::check_port(&share)?;
    let connections = Connections::load(&mut link, record, share.address)?;
    sandbox::enter().context("cannot create a mount namespace")?;
    let mut service: Box<dyn Service> = match &share.server {
        Server::Nfs(_) => Box::new(ganesha::Ganesha::start(&mut link, &share)?),
        Server::Smb(_) => Box::new(samba::Samba::start(at, &share)?),
    };
    let result = supervise(&mut link, &mut *service, (record, share), connections, &signals, on_ready);
    service.stop(&mut link);
    result.and(link.close())
}

fn supervise(
    link: &mut Link,
    service: &mut dyn Service,
    (record, mut share): (InodeId, Share),
    mut connections: Connections,
    signals: &Caught,
    on_ready: &dyn Fn() -> Result<()>,
) -> Result<()> {
    // It starts once the server listens.
    let (mut definition, mut watchdog) = (Repeated::new(), None::<Watchdog>);
    while !signals.take() {
        link.poll(TURN)?;
        service.poll(link, watchdog.is_some())?;
        let Some(running) = &watchdog else {
            if connections.has_listener() {
                watchdog = Some(Watchdog::start(share.protocol(), share.address));
                tracing::info!("serving {} as {}", share.path, share.location());
                on_ready()?;
            }
            continue;
        };
        running.check()?;
        connections.poll(link);
        if let Some(result) = definition.poll(link, || Some(store::ShareRecord::read_operation(record))) {
            let new =
                store::ShareRecord::decode_reply(&share.name, result)?.context("the share has been removed")?.share;
            if new != share {
                service.reconfigure(&new)?;
                tracing::info!("applied a change of share {}", share.name);
                share = new;
            }
        }
    }
    Ok(())
}
