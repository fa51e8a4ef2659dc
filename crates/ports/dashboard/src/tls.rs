//! The server's certificate and key.

use crate::lock;
use anyhow::{Context, Result, anyhow, ensure};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// A TLS configuration from two PEM files. Clones share it.
#[derive(Clone)]
pub struct Tls {
    certificate: PathBuf,
    key: PathBuf,
    config: Arc<Mutex<Arc<ServerConfig>>>,
}

impl Tls {
    pub fn load(certificate: &Path, key: &Path) -> Result<Tls> {
        let config = Arc::new(Mutex::new(configure(certificate, key)?));
        Ok(Tls { certificate: certificate.into(), key: key.into(), config })
    }

    /// Reads the files again. After a failure, the previous certificate stays in use.
    pub fn reload(&self) -> Result<()> {
        configure(&self.certificate, &self.key).map(|config| *lock(&self.config) = config)
    }

    pub(crate) fn accept(&self) -> std::io::Result<ServerConnection> {
        ServerConnection::new(lock(&self.config).clone()).map_err(std::io::Error::other)
    }
}

fn read(path: &Path) -> Result<String> {
    let text = input::config::read(path).map_err(|why| anyhow!("failed to read `{}`: {why}", path.display()))?;
    text.with_context(|| format!("`{}` does not exist; see `pstorage web --help` for how to create it", path.display()))
}

fn configure(certificate: &Path, key: &Path) -> Result<Arc<ServerConfig>> {
    let chain: Vec<_> =
        CertificateDer::pem_slice_iter(read(certificate)?.as_bytes()).collect::<Result<_, _>>().unwrap_or_default();
    ensure!(!chain.is_empty(), "`{}` holds no valid certificate in PEM format", certificate.display());
    let secret = PrivateKeyDer::from_pem_slice(read(key)?.as_bytes()).ok();
    let secret =
        secret.with_context(|| format!("`{}` holds no unencrypted private key in PEM format", key.display()))?;
    #[expect(deprecated, reason = "see docs/internals/decisions/0020-trust.md for why this provider is used")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let config = builder.with_no_client_auth().with_single_cert(chain, secret).with_context(|| {
        let (key, certificate) = (key.display(), certificate.display());
        format!("`{key}` must be the RSA, ECDSA or Ed25519 key of the first certificate in `{certificate}`")
    })?;
    Ok(Arc::new(config))
}
