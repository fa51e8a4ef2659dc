//! A blocking client of the Kubernetes API, with the credentials of the pod's service account.

use anyhow::{Context, Result, anyhow, ensure};
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(15);
/// Only requests in quick succession share a connection, so that none waits on an API server that has failed with a node.
const REUSE_TIME: Duration = Duration::from_millis(200);

type Body = Full<Bytes>;

/// The context of an error after which the API server's answer is unknown.
#[derive(Debug)]
pub struct Unreachable(String);

impl std::fmt::Display for Unreachable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "cannot reach the Kubernetes API at {}", self.0)
    }
}

pub struct Api {
    host: String,
    port: u16,
    tls: TlsConnector,
    runtime: Runtime,
    /// The last request's connection, and the time of its reply.
    connection: Mutex<Option<(SendRequest<Body>, Instant)>>,
}

fn parse<T: DeserializeOwned>(path: &str, body: &[u8]) -> Result<T> {
    serde_json::from_slice(body).with_context(|| format!("GET {path}: unexpected reply"))
}

fn message_of(failure: &[u8]) -> Value {
    serde_json::from_slice::<Value>(failure).unwrap_or_default().get("message").cloned().unwrap_or_default()
}

impl Api {
    pub fn in_cluster() -> Result<Api> {
        let variable =
            |name| std::env::var(name).with_context(|| format!("{name} is not set; this option works only in a pod"));
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?.parse()?);
        let (path, mut roots) = (format!("{ACCOUNT}/ca.crt"), rustls::RootCertStore::empty());
        let pem = std::fs::read(&path).with_context(|| format!("failed to read `{path}`"))?;
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
        #[expect(deprecated, reason = "see docs/internals/decisions/0020-trust.md for why this provider is used")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".into()];
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Api { host, port, tls: Arc::new(config).into(), runtime, connection: Mutex::default() })
    }

    pub fn own_namespace() -> Result<String> {
        Ok(std::fs::read_to_string(format!("{ACCOUNT}/namespace"))
            .context("failed to read the pod's namespace")?
            .trim()
            .into())
    }

    pub fn get(&self, path: &str) -> Result<Value> {
        let (status, body) = self.request(Method::GET, path, Body::default())?;
        ensure!(status.is_success(), "GET {path}: {status}: {}", message_of(&body));
        parse(path, &body)
    }

    /// Returns `None` if the object does not exist.
    pub fn find<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>> {
        let (status, body) = self.request(Method::GET, path, Body::default())?;
        if status == StatusCode::NOT_FOUND {
            return Ok(None);
        } else if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            let error = anyhow!("GET {path}: {status}: {}", message_of(&body));
            return Err(error.context(Unreachable(self.host.clone())));
        }
        ensure!(status.is_success(), "GET {path}: {status}: {}", message_of(&body));
        parse(path, &body).map(Some)
    }

    /// Returns false if the object has changed, is gone, or already exists.
    pub fn change(&self, method: Method, path: &str, body: &Value) -> Result<bool> {
        let (status, body) = self.request(method.clone(), path, body.to_string().into())?;
        let is_outdated = matches!(status, StatusCode::NOT_FOUND | StatusCode::CONFLICT);
        ensure!(status.is_success() || is_outdated, "{method} {path}: {status}: {}", message_of(&body));
        Ok(!is_outdated)
    }

    async fn connect(&self) -> Result<SendRequest<Body>> {
        let stream = tokio::net::TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        let stream = self.tls.connect(ServerName::try_from(self.host.clone())?, stream).await?;
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(sender)
    }

    fn last_connection(&self) -> MutexGuard<'_, Option<(SendRequest<Body>, Instant)>> {
        self.connection.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn request(&self, method: Method, path: &str, body: Body) -> Result<(StatusCode, Bytes)> {
        // The kubelet replaces the token before it expires.
        let token =
            std::fs::read_to_string(format!("{ACCOUNT}/token")).context("failed to read the account's token")?;
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        let request = Request::builder()
            .method(method)
            .uri(format!("https://{host}:{}{path}", self.port))
            .header(AUTHORIZATION, format!("Bearer {}", token.trim()))
            .header(CONTENT_TYPE, content_type)
            .body(body)?;
        let recent = self.last_connection().take().filter(|(_, used)| used.elapsed() < REUSE_TIME);
        let exchange = async {
            let mut sender = if let Some((sender, _)) = recent { sender } else { self.connect().await? };
            sender.ready().await?;
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = body.collect().await?.to_bytes();
            *self.last_connection() = Some((sender, Instant::now()));
            anyhow::Ok((head.status, body))
        };
        let result = self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, exchange).await? });
        result.with_context(|| Unreachable(format!("{host}:{}", self.port)))
    }
}
