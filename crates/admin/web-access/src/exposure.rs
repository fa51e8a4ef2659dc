//! Makes this host's dashboard reachable from other machines, on a second port that needs TLS and a login.
//!
//! The command writes the setting and the certificate to the cluster's configuration directory. The dashboard polls the setting,
//! and reports in another file. That works however the dashboard was started, and needs no restart.

mod authority;
mod names;

pub use authority::fingerprint;

use crate::records::HostFiles;
use anyhow::anyhow;
use authority::{Authority, Issued};
use manage::{Cluster, Result};
use serde::{Deserialize, Serialize};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const SETTING_FILE: &str = "web-exposure.json";
const REPORT_FILE: &str = "web-exposure-report.json";
/// The chain and the key share a file, so that they are replaced together.
const CERTIFICATE_FILE: &str = "web-certificate.pem";
/// How long a running dashboard may take to apply the setting.
const APPLY_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub struct ExposeOptions {
    pub listen: SocketAddr,
    /// DNS names or IP addresses, besides the host's own.
    pub names: Vec<String>,
    /// The PEM files of a certificate chain and its key, which are copied. By default, the cluster issues a certificate.
    pub own_files: Option<(PathBuf, PathBuf)>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Setting {
    /// Random. It tells the dashboard's report on this setting from earlier ones.
    id: u64,
    pub listen: SocketAddr,
    names: Vec<String>,
    /// Of the host's certificate.
    pub fingerprint: String,
    /// `None` for the user's own certificate.
    issued: Option<Issued>,
}

impl Setting {
    pub fn urls(&self) -> Vec<String> {
        let port = self.listen.port();
        let url = |name: &String| match name.parse() {
            Ok(ip) => format!("https://{}", SocketAddr::new(ip, port)),
            Err(_) => format!("https://{name}:{port}"),
        };
        self.names.iter().map(url).collect()
    }
}

#[derive(Serialize, Deserialize)]
struct Report {
    id: u64,
    failure: Option<String>,
}

#[derive(Clone, Debug)]
pub struct Exposed {
    pub setting: Setting,
    /// `None` for the user's own certificate.
    pub authority_fingerprint: Option<String>,
    /// False if no running dashboard has confirmed the setting.
    pub is_serving: bool,
}

/// See [`crate::WebAccess::web_exposure`].
pub struct WebExposure<'a>(pub(crate) &'a Cluster);

impl WebExposure<'_> {
    /// Returns the certificate of the cluster's authority for dashboards, in PEM format. The first use creates the authority.
    pub fn authority_certificate(&self) -> Result<String> {
        Ok(Authority::of(self.0)?.certificate)
    }

    /// Replaces this host's setting. If the running dashboard cannot apply the new one, the previous one is restored.
    pub fn enable(&self, ExposeOptions { listen, names, own_files }: &ExposeOptions) -> Result<Exposed> {
        let files = self.files()?;
        if listen.port() == 0 {
            Err(session::error_as!(InvalidInput, "port 0 would change at every start; choose a fixed port"))?;
        }
        let host_names = match own_files {
            None => names::of_this_host(listen.ip())?,
            Some(_) => Vec::from_iter(names.is_empty().then(session::system_host_name)),
        };
        let names = names::combine(names, host_names)?;
        let (pem, issued, authority_fingerprint) = match own_files {
            Some((certificate, key)) => (read_own_files(certificate, key)?, None, None),
            None => {
                let authority = Authority::of(self.0)?;
                let (pem, issued) = authority.issue(&names)?;
                (pem, Some(issued), Some(fingerprint(&authority.certificate)?))
            }
        };
        let id = host::random::nonzero_u64().map_err(anyhow::Error::from)?;
        let setting = Setting { id, listen: *listen, names, fingerprint: fingerprint(&pem)?, issued };

        let lock = files.lock()?;
        let previous = self.setting().unwrap_or_default().zip(files.read_bytes(CERTIFICATE_FILE)?);
        store(&files, &setting, pem.as_bytes())?;
        drop(lock);
        // A failure is not final, because a second dashboard on this host may have lost the race for the port.
        let is_serving = wait_until(|| read_report(&files, &setting).is_some_and(|report| report.failure.is_none()));
        if let Some(Report { failure: Some(why), .. }) = read_report(&files, &setting) {
            let _lock = files.lock()?;
            previous.map_or_else(|| remove(&files), |(setting, pem)| store(&files, &setting, &pem))?;
            Err(anyhow!("the dashboard keeps its previous setting: {why}"))?;
        }
        Ok(Exposed { setting, authority_fingerprint, is_serving })
    }

    /// Closes the port and deletes this host's certificate. Returns the address, if the dashboard was exposed.
    pub fn disable(&self) -> Result<Option<SocketAddr>> {
        let (files, listen) = (self.files()?, self.setting().unwrap_or_default().map(|setting| setting.listen));
        files.lock().and_then(|_lock| remove(&files))?;
        let is_in_use = |listen| TcpListener::bind(listen).is_err_and(|e| e.kind() == std::io::ErrorKind::AddrInUse);
        if let Some(listen) = listen.filter(|listen| !wait_until(|| !is_in_use(*listen))) {
            self.0.observer().warn(&format!("{listen} is still open; `ss -ltnp` shows which process uses it"));
        }
        Ok(listen)
    }

    /// Returns this host's setting, without contacting the cluster.
    pub fn setting(&self) -> Result<Option<Setting>> {
        Ok(self.files()?.read(SETTING_FILE)?)
    }

    /// Returns the path of the PEM file with this host's certificate chain and key.
    pub fn certificate_file(&self) -> Result<PathBuf> {
        Ok(self.files()?.dir.join(CERTIFICATE_FILE))
    }

    /// Lets [`Self::enable`] know whether a dashboard serves the setting. A failure does not replace another report.
    pub fn report(&self, setting: &Setting, failure: Option<String>) -> Result<()> {
        let files = self.files()?;
        let _lock = files.lock()?;
        if failure.is_none() || read_report(&files, setting).is_none() {
            files.write(REPORT_FILE, &Report { id: setting.id, failure })?;
        }
        Ok(())
    }

    /// Replaces a certificate that the cluster has issued, if it is old or the authority has changed. Only then does it
    /// contact the cluster.
    pub fn renew(&self) -> Result<()> {
        let files = self.files()?;
        let is_due = |issued: &Issued| issued.needs_renewal(session::keys::unix_time(), files.password.as_ref());
        let Some(old) = self.setting()?.filter(|old| old.issued.as_ref().is_some_and(is_due)) else { return Ok(()) };
        let (pem, issued) = Authority::of(self.0)?.issue(&old.names)?;
        let _lock = files.lock()?;
        if self.setting()?.as_ref() == Some(&old) {
            store(&files, &Setting { fingerprint: fingerprint(&pem)?, issued: Some(issued), ..old }, pem.as_bytes())?;
        }
        Ok(())
    }

    fn files(&self) -> Result<HostFiles> {
        Ok(HostFiles::open(self.0.name()?)?)
    }
}

fn read_own_files(certificate: &Path, key: &Path) -> anyhow::Result<String> {
    http_server::Tls::load(certificate, key)?;
    let read = |path| std::fs::read(path).map(|bytes| input::config::decode(&bytes) + "\n");
    Ok(if certificate == key { read(key)? } else { read(certificate)? + &read(key)? })
}

/// The dashboard loads the certificate when the setting changes, so the certificate is written first.
fn store(files: &HostFiles, setting: &Setting, pem: &[u8]) -> anyhow::Result<()> {
    files.write_bytes(CERTIFICATE_FILE, pem)?;
    files.write(SETTING_FILE, setting)
}

fn remove(files: &HostFiles) -> anyhow::Result<()> {
    [SETTING_FILE, CERTIFICATE_FILE, REPORT_FILE].into_iter().try_for_each(|name| files.remove(name))
}

fn read_report(files: &HostFiles, setting: &Setting) -> Option<Report> {
    files.read::<Report>(REPORT_FILE).ok()?.filter(|report| report.id == setting.id)
}

fn wait_until(is_done: impl Fn() -> bool) -> bool {
    let started = Instant::now();
    while !is_done() {
        if started.elapsed() > APPLY_TIMEOUT {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}
