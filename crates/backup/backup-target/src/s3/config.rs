//! The settings of an S3 target, and the environment variables that supply them.

use crate::{Error, ErrorKind, Secret, name};
use rusty_s3::{Bucket, UrlStyle};
use std::path::PathBuf;
use std::time::Duration;
use url::Url;

#[derive(Clone, Debug)]
pub struct Credentials {
    pub access_key: Secret,
    pub secret_key: Secret,
    pub session_token: Option<Secret>,
}

impl Credentials {
    /// Returns when the session token expires, if it says so. Those of MinIO are JSON Web Tokens, which do.
    pub fn expiry(&self) -> Option<jiff::Timestamp> {
        let claims = self.session_token.as_ref()?.expose().split('.').nth(1)?;
        let claims = data_encoding::BASE64URL_NOPAD.decode(claims.as_bytes()).ok()?;
        let (_, rest) = str::from_utf8(&claims).ok()?.split_once("\"exp\":")?;
        jiff::Timestamp::from_second(rest.split([',', '}']).next()?.trim().parse().ok()?).ok()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addressing {
    /// `https://HOST/BUCKET/OBJECT`
    Path,
    /// `https://BUCKET.HOST/OBJECT`
    Host,
}

#[derive(Clone, Debug)]
pub struct S3Config {
    /// For example `https://s3.example.org:9000`.
    pub endpoint: String,
    pub region: String,
    pub bucket: String,
    /// The directory within the bucket. It may be empty.
    pub prefix: String,
    pub addressing: Addressing,
    pub credentials: Credentials,
    /// A PEM file that replaces the system's CA certificates.
    pub ca_file: Option<PathBuf>,
    /// Certificates in PEM format, which replace those of `ca_file`.
    pub ca_certificates: Option<String>,
    /// The URL of an HTTP proxy, which may contain a password.
    pub proxy: Option<Secret>,
    /// How long a connection may make no progress.
    pub timeout: Duration,
    /// How often a request is repeated after a failure that may pass.
    pub retries: u32,
    /// The delay before the first retry. It doubles with each further one, up to 30 seconds.
    pub retry_delay: Duration,
}

impl S3Config {
    pub fn new(endpoint: &str, bucket: &str, credentials: Credentials) -> Self {
        Self {
            endpoint: endpoint.into(),
            region: DEFAULT_REGION.into(),
            bucket: bucket.into(),
            prefix: String::new(),
            addressing: Addressing::Path,
            credentials,
            ca_file: None,
            ca_certificates: None,
            proxy: None,
            timeout: Duration::from_secs(60),
            retries: 7,
            retry_delay: Duration::from_millis(500),
        }
    }

    /// Reads the `AWS_*` and proxy variables. Profiles and the instance metadata service are never consulted.
    pub fn from_environment(endpoint: Option<&str>, bucket: &str) -> Result<Self, Error> {
        Self::from_variables(endpoint, bucket, &|name| std::env::var(name).ok())
    }

    /// Like [`Self::from_environment`], with variables from another source. `endpoint` overrides the variables.
    pub fn from_variables(
        endpoint: Option<&str>,
        bucket: &str,
        lookup: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, Error> {
        let first = |names: &[&str]| names.iter().find_map(|name| lookup(name).filter(|value| !value.is_empty()));
        let secret = |name: &str| first(&[name]).map(Secret::new);
        let required = |name| secret(name).ok_or_else(|| ErrorKind::InvalidSetting("the variable is not set").at(name));
        let credentials = Credentials {
            access_key: required("AWS_ACCESS_KEY_ID")?,
            secret_key: required("AWS_SECRET_ACCESS_KEY")?,
            session_token: secret("AWS_SESSION_TOKEN"),
        };
        let endpoint = endpoint.map(String::from).or_else(|| first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        let region = first(&["AWS_REGION", "AWS_DEFAULT_REGION"]).or_else(|| region_in(endpoint.as_ref()?));
        let region = region.unwrap_or(DEFAULT_REGION.into());
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        // Amazon's wildcard certificates do not cover bucket names that contain dots.
        let addressing = if endpoint.is_none() && !bucket.contains('.') { Addressing::Host } else { Addressing::Path };
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.{domain}"));
        let ca_file = first(&["AWS_CA_BUNDLE", "SSL_CERT_FILE"]).map(PathBuf::from);
        let mut config = Self { region, addressing, ca_file, ..Self::new(&endpoint, bucket, credentials) };

        let url = config.bucket_url()?;
        if !first(&["no_proxy", "NO_PROXY"]).is_some_and(|list| is_exempt_from_proxy(&url, &list)) {
            let name = format!("{}_proxy", url.scheme());
            config.proxy = first(&[&name, &name.to_uppercase(), "all_proxy", "ALL_PROXY"]).map(Secret::new);
        }
        Ok(config)
    }

    /// The result ends in a slash. Errors do not quote the endpoint, because an invalid one may contain a password.
    pub(super) fn bucket_url(&self) -> Result<Url, Error> {
        let invalid = |reason| ErrorKind::InvalidSetting(reason).at("S3 endpoint");
        let is_plain = |url: &Url| url.as_str() == format!("{}/", url.origin().ascii_serialization());
        let endpoint = Url::parse(&self.endpoint)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https") && is_plain(url))
            .ok_or_else(|| invalid("expected https://HOST[:PORT] or http://HOST[:PORT]"))?;
        if self.bucket.contains('/') || name::check(&self.bucket).is_err() {
            return Err(ErrorKind::InvalidSetting("expected letters, digits, `.`, `_` and `-`").at("S3 bucket"));
        }
        let style = match self.addressing {
            Addressing::Path => UrlStyle::Path,
            Addressing::Host if endpoint.domain().is_some() => UrlStyle::VirtualHost,
            Addressing::Host => return Err(invalid("an IP address needs path-style addressing")),
        };
        let bucket = Bucket::new(endpoint, style, self.bucket.clone(), self.region.clone());
        Ok(bucket.map_err(|_| invalid("it does not form a valid URL with the bucket's name"))?.base_url().clone())
    }
}

const DEFAULT_REGION: &str = "us-east-1";

/// Returns the region in an endpoint of the form `s3.REGION.PROVIDER`, for the providers that are known to use it.
fn region_in(endpoint: &str) -> Option<String> {
    let url = Url::parse(endpoint).ok()?;
    let rest = url.domain()?.strip_prefix("s3.")?;
    let (region, provider) = rest.strip_prefix("dualstack.").unwrap_or(rest).split_once('.')?;
    let providers = ["amazonaws.com", "amazonaws.com.cn", "backblazeb2.com", "wasabisys.com"];
    (providers.contains(&provider) && region.contains('-')).then(|| region.into())
}

fn is_exempt_from_proxy(url: &Url, list: &str) -> bool {
    let host = format!(".{}", url.host_str().unwrap_or_default().trim_matches(['[', ']']));
    let with_port = format!("{host}:{}", url.port_or_known_default().unwrap_or_default());
    list.split(',').map(str::trim).any(|entry| {
        let suffix = format!(".{}", entry.trim_start_matches(['*', '.']).to_lowercase());
        entry == "*" || host.ends_with(&suffix) || with_port.ends_with(&suffix)
    })
}
