//! Sets up the HTTP client: TLS, the proxy and the timeouts.
//!
//! At trace level, `ureq` passes signed URLs to the `log` crate. A program must not forward those records.

use super::S3Config;
use crate::{Error, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig};
use ureq::{Agent, Proxy, ProxyProtocol};

/// Where Debian, Red Hat, SUSE and Alpine keep their CA certificates.
const SYSTEM_CA_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
const MAX_IDLE_CONNECTIONS: usize = 16;

pub fn build(config: &S3Config, is_https: bool) -> Result<Agent, Error> {
    let proxy = config.proxy.as_ref().map(|url| parse_proxy(url.expose())).transpose()?;
    let has_tls = is_https || proxy.as_ref().is_some_and(|proxy| proxy.protocol() == ProxyProtocol::Https);
    let roots = match &config.ca_certificates {
        _ if !has_tls => Vec::new(),
        Some(pem) => parse_roots(pem.as_bytes(), "CA certificates")?,
        None => load_roots(config.ca_file.as_deref())?,
    };
    #[expect(deprecated, reason = "see docs/internals/decisions/0020-trust.md for why this provider is used")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls =
        TlsConfig::builder().unversioned_rustls_crypto_provider(provider).root_certs(RootCerts::new_with_certs(&roots));
    let timeout = Some(config.timeout);
    let agent = Agent::config_builder()
        .tls_config(tls.build())
        .proxy(proxy)
        .http_status_as_error(false)
        // A signature is valid for one host only, and must not be sent to another.
        .max_redirects(0)
        .user_agent(concat!("pstorage/", env!("CARGO_PKG_VERSION")))
        .max_idle_connections(MAX_IDLE_CONNECTIONS)
        .max_idle_connections_per_host(MAX_IDLE_CONNECTIONS)
        .timeout_resolve(timeout)
        .timeout_connect(timeout)
        .timeout_per_read(timeout)
        .timeout_per_write(timeout);
    Ok(agent.build().new_agent())
}

fn parse_proxy(url: &str) -> Result<Proxy, Error> {
    Proxy::new(url)
        .ok()
        .filter(|proxy| matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https))
        .ok_or_else(|| ErrorKind::InvalidSetting("expected http[s]://[USER:PASSWORD@]HOST[:PORT]").at("proxy"))
}

fn load_roots(ca_file: Option<&Path>) -> Result<Vec<Certificate<'static>>, Error> {
    let Some(path) = ca_file.or_else(|| SYSTEM_CA_FILES.iter().map(Path::new).find(|path| path.exists())) else {
        let reason = "none were found; install the package ca-certificates, or set AWS_CA_BUNDLE";
        return Err(ErrorKind::InvalidSetting(reason).at("CA certificates"));
    };
    let pem = std::fs::read(path).map_err(|error| ErrorKind::Io(error).at(path.display()))?;
    parse_roots(&pem, path.display())
}

fn parse_roots(pem: &[u8], origin: impl std::fmt::Display) -> Result<Vec<Certificate<'static>>, Error> {
    let roots: Vec<_> = ureq::tls::parse_pem(pem)
        .map_while(Result::ok)
        .filter_map(|item| if let PemItem::Certificate(certificate) = item { Some(certificate) } else { None })
        .collect();
    if roots.is_empty() {
        return Err(ErrorKind::InvalidSetting("the file contains no PEM certificate").at(origin));
    }
    Ok(roots)
}
