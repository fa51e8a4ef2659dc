//! Posts a message as JSON.

use crate::{Message, TIMEOUT, certificates, connection_failed, timed_out};
use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Proxy};
use url::{Host, Url};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    pub url: String,
    /// The value of the `Authorization` header.
    pub authorization: Option<String>,
    /// In PEM format. They replace the system's authorities.
    pub ca_certificates: Option<String>,
}

impl Webhook {
    fn url(&self) -> Result<Url> {
        let is_valid =
            |url: &Url| matches!(url.scheme(), "http" | "https") && url.as_str().parse::<ureq::http::Uri>().is_ok();
        Url::parse(&self.url).ok().filter(is_valid).context("invalid webhook URL; expected http[s]://HOST[:PORT]/PATH")
    }

    /// The scheme, host and port, which are not secret.
    pub(crate) fn origin(&self) -> String {
        self.url().map(|url| url.origin().ascii_serialization()).unwrap_or_default()
    }

    pub(crate) fn validate(&self) -> Result<()> {
        let is_header = |value: &String| !value.is_empty() && value.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        ensure!(
            self.authorization.iter().all(is_header),
            "invalid authorization; expected one line such as `Bearer TOKEN`"
        );
        ensure!(self.url()?.scheme() == "https" || self.ca_certificates.is_none(), "CA certificates need an https URL");
        self.ca_certificates.iter().try_for_each(|pem| certificates::parse(pem).map(drop))
    }

    fn agent(&self, url: &Url) -> Result<Agent> {
        let is_local = match url.host() {
            Some(Host::Ipv4(ip)) => ip.is_loopback(),
            Some(Host::Ipv6(ip)) => ip.is_loopback(),
            host => host == Some(Host::Domain("localhost")),
        };
        let roots =
            if url.scheme() == "https" { certificates::roots(self.ca_certificates.as_deref())? } else { Vec::new() };
        let roots = Vec::from_iter(roots.iter().map(|root| Certificate::from_der(root).to_owned()));
        #[expect(deprecated, reason = "see docs/internals/decisions/0020-trust.md for why this provider is used")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(provider)
            .root_certs(RootCerts::new_with_certs(&roots));
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .proxy(Proxy::try_from_env().filter(|_| !is_local))
            .http_status_as_error(false)
            .max_redirects(0)
            .user_agent(concat!("pstorage/", env!("CARGO_PKG_VERSION")))
            .timeout_global(Some(TIMEOUT));
        Ok(config.build().new_agent())
    }

    pub(crate) fn send(&self, message: &Message) -> Result<()> {
        let (url, origin) = (self.url()?, self.origin());
        let mut request = self.agent(&url)?.post(url.as_str()).content_type("application/json");
        if let Some(value) = &self.authorization {
            request = request.header("Authorization", value);
        }
        let response = request.send(message.to_json().to_string()).map_err(|error| match error {
            ureq::Error::Timeout(_) => timed_out(&origin),
            ureq::Error::Io(error) => connection_failed(&origin, &error),
            ureq::Error::Rustls(error) => connection_failed(&origin, &std::io::Error::other(error)),
            ureq::Error::HostNotFound => anyhow!("cannot resolve the host name of {origin}; check the URL"),
            ureq::Error::ConnectProxyFailed(_) => anyhow!("the proxy did not connect to {origin}; check HTTPS_PROXY"),
            // The other errors can quote the URL or the response.
            _ => anyhow!("{origin} sent no valid HTTP response; check the scheme and the port"),
        })?;
        let advice = match response.status().as_u16() {
            200..=299 => return Ok(()),
            300..=399 => "redirects are not followed, so use the final URL",
            401 | 403 | 404 | 410 => "check the URL and the authorization",
            _ => "see the receiver's log",
        };
        bail!("{origin} responded with HTTP status {}; {advice}", response.status().as_u16())
    }
}
