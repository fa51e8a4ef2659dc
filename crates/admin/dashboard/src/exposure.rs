//! Opens and closes the port of `web expose`, and renews its certificate.

use crate::access::Readers;
use crate::routes::Site;
use crate::{Tls, http};
use anyhow::{Result, anyhow};
use std::io::ErrorKind;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use web_access::WebAccess;
use web_access::exposure::Setting;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the threads that follow this host's setting for the life of the process.
pub fn start(site: Arc<Site>) -> Result<()> {
    let (cluster, mut port) = (site.cluster.management(), None);
    repeat("exposure", "cannot serve other machines", move || follow_setting(&site, &mut port))?;
    // A renewal waits for the cluster, which must not delay the port.
    repeat("renewal", "cannot renew the certificate", move || Ok(cluster.web_exposure().renew()?))
}

fn repeat(name: &str, warning: &'static str, mut step: impl FnMut() -> Result<()> + Send + 'static) -> Result<()> {
    let mut is_failing = false;
    std::thread::Builder::new().name(name.into()).spawn(move || {
        loop {
            let failure = step().err();
            if let Some(e) = failure.as_ref().filter(|_| !is_failing) {
                tracing::warn!("{warning}: {e:#}");
            }
            is_failing = failure.is_some();
            std::thread::sleep(POLL_INTERVAL);
        }
    })?;
    Ok(())
}

/// After a failure, the next call tries again. At boot, the address may not exist yet.
fn follow_setting(site: &Arc<Site>, port: &mut Option<Port>) -> Result<()> {
    let cluster = site.cluster.management();
    let wanted = cluster.web_exposure().setting()?;
    port.take_if(|port| wanted.as_ref().is_none_or(|wanted| wanted.listen != port.setting.listen));
    let Some(wanted) = wanted else { return Ok(()) };
    let result = match port {
        Some(port) if port.setting == wanted => return Ok(()),
        Some(port) => port.tls.reload().map(|()| port.setting = wanted.clone()),
        None => Port::open(site.clone(), wanted.clone()).map(|open| *port = Some(open)),
    };
    let reported = cluster.web_exposure().report(&wanted, result.as_ref().err().map(|e| format!("{e:#}")));
    result?;
    tracing::info!("serving https://{} with the certificate {}", wanted.listen, wanted.fingerprint);
    Ok(reported?)
}

struct Port {
    setting: Setting,
    tls: Tls,
    /// The listening socket. Only this type has `shutdown`, which interrupts the server's `accept`.
    socket: TcpStream,
}

impl Port {
    fn open(site: Arc<Site>, setting: Setting) -> Result<Port> {
        let file = site.cluster.management().web_exposure().certificate_file()?;
        let listener = TcpListener::bind(setting.listen).map_err(|e| {
            let remedy = match e.kind() {
                ErrorKind::PermissionDenied => "a port above 1023",
                ErrorKind::AddrInUse => "another port",
                _ => "an address of this host",
            };
            anyhow!("failed to listen on {}: {e}; choose {remedy} with `pstorage web expose --listen`", setting.listen)
        })?;
        let tls = Tls::load(&file, &file)?;
        let port = Port { setting, tls: tls.clone(), socket: OwnedFd::from(listener.try_clone()?).into() };
        let serve = move || http::serve(listener, Some(tls), |request| site.respond(request, Readers::None));
        std::thread::Builder::new().name("https".into()).spawn(serve)?;
        Ok(port)
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        match self.socket.shutdown(Shutdown::Both) {
            Ok(()) => tracing::info!("stopped serving https://{}", self.setting.listen),
            Err(e) => tracing::warn!("failed to close {}: {e}; restart the dashboard", self.setting.listen),
        }
    }
}
